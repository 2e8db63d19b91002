//! Carries the settings that were changed at run time across a hot restart.
//!
//! A process remembers the values that its configuration had when they last took effect: at
//! startup, at a reload, or after `CONFIG REWRITE`. A running value that differs from this
//! *baseline* is a run-time change. The next process applies each change, unless its own
//! configuration gives the setting another value than the baseline did, because the operator then
//! wants that edit.

use crate::args::{ConfigSources, ServerArgs};
use crate::settings::Settings;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// Aliases of other settings, and the namespaces, which system records carry. They carry
/// `requirepass` too.
const NOT_CARRIED: &[&str] = &["appendfsync", "appendonly", "loglevel", "namespaces"];

/// The configured values of the settings that can change at run time.
pub struct SettingsBaseline {
    args: ServerArgs,
    values: Mutex<BTreeMap<&'static str, Configured>>,
}

struct Configured {
    value: String,
    /// False for a default, which may differ in the next release without any edit.
    is_explicit: bool,
}

/// A setting whose running value is not the configured one. It has no `Debug`, because it may hold
/// `masterauth`.
#[derive(Clone, Serialize, Deserialize)]
pub struct RuntimeChange {
    /// The setting's canonical name.
    pub name: String,
    /// The running value.
    pub value: String,
    /// The value in the configuration, if that has one.
    configured: Option<String>,
}

impl SettingsBaseline {
    /// `sources` and `settings` must come from [`ServerArgs::load`].
    pub fn new(args: ServerArgs, sources: &ConfigSources, settings: &Settings) -> SettingsBaseline {
        let values = Mutex::new(configured_values(&args, sources, settings));
        SettingsBaseline { args, values }
    }

    /// Reads the configuration again, after it was applied to `running` or written from it. Blocks
    /// on the file system.
    pub fn refresh(&self, running: &Settings) {
        let loaded = match self.args.load() {
            Ok(loaded) => loaded,
            Err(error) => {
                return tracing::warn!(
                    "a restart with the current configuration would fail: {error}"
                );
            }
        };
        let running = carried_values(running);
        let configured = configured_values(&self.args, &loaded.sources, &loaded.config.settings);
        // Any other edit has not taken effect, so the next process must still see it as one.
        let in_effect = configured
            .into_iter()
            .filter(|(name, configured)| running.get(name) == Some(&configured.value));
        self.lock().extend(in_effect);
    }

    /// The settings in which `running` differs from the baseline.
    pub fn changes_in(&self, running: &Settings) -> Vec<RuntimeChange> {
        let baseline = self.lock();
        let change = |(name, value): (&str, String)| {
            let configured = baseline
                .get(name)
                .filter(|configured| configured.value != value)?;
            Some(RuntimeChange {
                name: name.to_owned(),
                value,
                configured: configured.is_explicit.then(|| configured.value.clone()),
            })
        };
        carried_values(running)
            .into_iter()
            .filter_map(change)
            .collect()
    }

    /// Whether the configuration already gave the setting this value when it last took effect.
    pub fn has_value(&self, name: &str, value: &str) -> bool {
        self.lock()
            .get(name)
            .is_some_and(|configured| configured.is_explicit && configured.value == value)
    }

    /// Applies the changes of the previous process, and logs the outcome of each. That process has
    /// stopped, so an invalid change is left out instead of failing the start.
    pub fn apply(&self, changes: &[RuntimeChange], settings: &mut Settings) {
        let mut groups: BTreeMap<(Stage, &str), Vec<(String, String)>> = BTreeMap::new();
        for change in changes {
            if self.is_edited(change) {
                tracing::warn!(
                    "hot restart: {} was edited in the configuration, which replaces its run-time \
                     value",
                    change.name
                );
            } else {
                groups
                    .entry(group_of(&change.name))
                    .or_default()
                    .push((change.name.clone(), change.value.clone()));
            }
        }
        for group in groups.values() {
            let names = group
                .iter()
                .map(|(name, _)| name.as_str())
                .collect::<Vec<_>>()
                .join(", ");
            match settings.changed_now(group) {
                Ok(mut next) => {
                    if names == "save" {
                        // Setting it also resets the interval, which is carried or configured
                        // separately.
                        next.snapshot_interval_s = settings.snapshot_interval_s;
                    }
                    *settings = next;
                    tracing::info!("hot restart: kept the run-time value of {names}");
                }
                Err(why) => {
                    tracing::error!("hot restart: cannot keep the run-time value of {names}: {why}")
                }
            }
        }
    }

    /// As in a reload, removing a setting from the configuration does not undo a run-time change.
    fn is_edited(&self, change: &RuntimeChange) -> bool {
        let baseline = self.lock();
        let explicit = baseline
            .get(change.name.as_str())
            .filter(|configured| configured.is_explicit);
        explicit.is_some_and(|configured| Some(&configured.value) != change.configured.as_ref())
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<&'static str, Configured>> {
        self.values.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The order in which changes are applied.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    /// Other settings are validated against these.
    First,
    Second,
}

/// Changes with the same result are applied together, as a certificate and its key must be.
fn group_of(name: &str) -> (Stage, &str) {
    match name {
        "port" => (Stage::First, name),
        _ if name.starts_with("tls-") && name.ends_with("-file") => (Stage::First, "tls"),
        _ if name.starts_with("jwt-") => (Stage::Second, "jwt"),
        _ => (Stage::Second, name),
    }
}

fn configured_values(
    args: &ServerArgs,
    sources: &ConfigSources,
    settings: &Settings,
) -> BTreeMap<&'static str, Configured> {
    let defaults = carried_values(&Settings::default());
    let describe = |(name, value): (&'static str, String)| {
        let is_named = args.source_of(name, sources).is_some() || sources.is_reloadable(name);
        // A setting can also follow from another one, as `log-levels` does from `loglevel`.
        let is_explicit = is_named || defaults.get(name) != Some(&value);
        (name, Configured { value, is_explicit })
    };
    carried_values(settings).into_iter().map(describe).collect()
}

fn carried_values(settings: &Settings) -> BTreeMap<&'static str, String> {
    // `CONFIG GET` hides it.
    let masterauth = settings
        .origin_password
        .as_ref()
        .map(|secret| String::from_utf8_lossy(secret.bytes()).into_owned());
    let others = settings
        .rewritable(false)
        .filter(|(name, _)| !NOT_CARRIED.contains(name));
    others
        .chain([("masterauth", masterauth.unwrap_or_default())])
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::ServerOptions;
    use std::fs;
    use std::path::PathBuf;

    /// The configuration of a server, without the server.
    struct Process {
        file: PathBuf,
        baseline: SettingsBaseline,
        settings: Settings,
    }

    impl Process {
        fn start(test: &str, text: &str) -> Process {
            let file = std::env::temp_dir().join(format!(
                "corewheel-baseline-{test}-{}.conf",
                std::process::id()
            ));
            fs::write(&file, text).unwrap();
            let (baseline, settings) = load(file.clone());
            Process {
                file,
                baseline,
                settings,
            }
        }

        fn set(&mut self, name: &str, value: &str) {
            self.settings = self
                .settings
                .changed_now(&[(name.to_owned(), value.to_owned())])
                .unwrap();
        }

        fn edit(&self, text: &str) {
            fs::write(&self.file, text).unwrap();
        }

        fn restart(&mut self) {
            let changes = self.baseline.changes_in(&self.settings);
            (self.baseline, self.settings) = load(self.file.clone());
            self.baseline.apply(&changes, &mut self.settings);
        }

        fn get(&self, name: &str) -> String {
            self.settings.value(name).unwrap()
        }
    }

    impl Drop for Process {
        fn drop(&mut self) {
            fs::remove_file(&self.file).unwrap();
        }
    }

    fn load(file: PathBuf) -> (SettingsBaseline, Settings) {
        let args = ServerArgs::from(ServerOptions {
            config: Some(file),
            ..ServerOptions::default()
        });
        let loaded = args.load().unwrap();
        (
            SettingsBaseline::new(args, &loaded.sources, &loaded.config.settings),
            loaded.config.settings,
        )
    }

    #[test]
    fn a_change_stays_until_its_setting_is_edited() {
        for (before, after, expected) in [
            ("timeout 1", "timeout 1", "2"),
            ("port 7000", "port 7001", "2"),
            ("timeout 1", "port 7000", "2"),
            ("timeout 1", "timeout 3", "3"),
            ("port 7000", "timeout 0", "0"),
        ] {
            let mut process = Process::start("edit", before);
            process.set("timeout", "2");
            process.edit(after);
            for _ in 0..2 {
                process.restart();
                assert_eq!(process.get("timeout"), expected, "{before} -> {after}");
            }
        }
    }

    #[test]
    fn a_reload_or_rewrite_moves_the_baseline() {
        let mut process = Process::start("refresh", "timeout 1\nmaxclients 50\n");
        process.set("timeout", "2");
        process.settings.rewrite(&process.file).unwrap();
        process.baseline.refresh(&process.settings);
        process.set("timeout", "3");
        process.restart();
        assert_eq!(process.get("timeout"), "3", "the rewrite is not an edit");

        process.edit("timeout 4\n");
        process.set("timeout", "4");
        process.baseline.refresh(&process.settings);
        process.edit("timeout 2\n");
        process.restart();
        assert_eq!(
            process.get("timeout"),
            "2",
            "the reload is not a run-time change"
        );
        assert_eq!(
            process.get("maxclients"),
            "10000",
            "neither is a value that a reload left in place"
        );
    }

    #[test]
    fn aliases_secrets_and_dependent_settings_are_carried() {
        let dir = std::env::temp_dir().join("corewheel-baseline-absent");
        let mut process = Process::start(
            "kinds",
            &format!(
                "dir {}\nappendonly no\nreplicaof 127.0.0.1 7000\n",
                dir.display()
            ),
        );
        for (name, value) in [
            ("appendfsync", "everysec"),
            ("appendonly", "yes"),
            ("save", "10 1"),
            ("snapshot-interval-s", "60"),
            ("loglevel", "warning"),
            ("maxmemory-policy", "allkeys-adaptive"),
            ("masterauth", "secret"),
            ("replicaof", ""),
            ("port", "7001"),
            ("bind", "127.0.0.1"),
            ("active-expire-effort", "2"),
        ] {
            process.set(name, value);
        }
        let before = process.settings.clone();
        process.restart();
        assert_eq!(
            process.settings.pairs().collect::<Vec<_>>(),
            before.pairs().collect::<Vec<_>>()
        );
        assert_eq!(
            (&process.settings.origin_password, &process.settings.listens),
            (&before.origin_password, &before.listens)
        );
    }

    #[test]
    fn an_invalid_change_does_not_affect_the_others() {
        let mut process = Process::start("invalid", "save \"\"");
        let change = |(name, value): (&str, &str)| RuntimeChange {
            name: name.to_owned(),
            value: value.to_owned(),
            configured: None,
        };
        let changes = [
            ("durability", "batch"),
            ("from-a-later-release", "yes"),
            ("maxmemory", "4096"),
        ]
        .map(change);
        process.baseline.apply(&changes, &mut process.settings);
        assert_eq!(
            [process.get("durability"), process.get("maxmemory")],
            ["none", "4096"]
        );
    }
}
