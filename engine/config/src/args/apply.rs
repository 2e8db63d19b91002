//! Applies the entries of [`ConfigSources`] to the startup options and the settings.

use super::sources::{Entry, Syntax, is_same_name};
use super::{
    ConfigSources, FIXED, IoChoice, ServerOptions, Source, Switch, collector_url, permission_bits,
};
use crate::redis_conf::directives::{DISCARDED, UNSUPPORTED, is_path};
use crate::replica_set::options;
use crate::replica_set::options::OPTIONS;
use crate::settings::{INERT, SETTINGS, Settings, bind_words};
use crate::{ConfigError, SettingError};
use clap::ValueEnum;
use std::path::PathBuf;

/// The snapshot rules of a Redis server without a `save` directive.
const REDIS_DEFAULT_SAVE: &str = "3600 1 300 100 60 10000";

/// What the memcached port changes on a server that stores nothing: its clients expect eviction.
pub(super) const EVICTING_DEFAULT: (&str, &str) = ("maxmemory-policy", "allkeys-adaptive");

/// What `cache yes` changes. Any other source overrides these.
pub(super) const CACHE_DEFAULTS: [(&str, &str); 3] = [
    EVICTING_DEFAULT,
    ("stop-writes-on-bgsave-error", "no"),
    ("value-compression", "auto"),
];

/// Every name that a configuration may contain.
pub(crate) fn known_names() -> impl Iterator<Item = &'static str> {
    let settings = SETTINGS
        .iter()
        .map(|setting| setting.name)
        .chain(FIXED.iter().map(|fixed| fixed.name));
    let directives = INERT
        .iter()
        .map(|inert| inert.0)
        .chain(UNSUPPORTED.iter().map(|directive| directive.name));
    settings
        .chain(directives)
        .chain(DISCARDED.iter().copied())
        .chain(OPTIONS.iter().map(|option| option.name))
        .chain(["role", "user"])
}

/// The runtime settings that `sources` alone produce. Opens no files.
pub(crate) fn settings_from(
    sources: &ConfigSources,
    dir: Option<PathBuf>,
) -> Result<Settings, ConfigError> {
    let mut options = ServerOptions {
        dir,
        ..ServerOptions::default()
    };
    let mut settings = Settings::default();
    options.apply(&mut settings, sources)?;
    settings.port = options.port.unwrap_or(settings.port);
    if !options.bind.is_empty() {
        settings.bind = options.bind;
    }
    Ok(settings)
}

impl ServerOptions {
    /// Fills in the options that no flag has set, and applies everything else to `settings`.
    pub(super) fn apply(
        &mut self,
        settings: &mut Settings,
        sources: &ConfigSources,
    ) -> Result<(), ConfigError> {
        let is_redis_style = sources
            .directive("appendonly")
            .or(sources.directive("save"))
            .is_some();
        // A configuration written for Redis relies on Redis's stricter defaults.
        settings.stops_writes_on_save_error |= is_redis_style || sources.has_redis_conf();
        if sources.has_redis_conf() {
            settings.debug_command = "no".to_owned();
        }
        // Redis persists to the working directory, and has `save` rules by default.
        let has_save_rules = match sources.has_redis_conf() {
            true => sources.text("save") != Some(""),
            false => sources
                .directive("save")
                .is_some_and(|rules| !rules.is_empty()),
        };
        let wants_persistence = has_save_rules
            || sources
                .directive("appendonly")
                .is_some_and(|value| value.eq_ignore_ascii_case("yes"));
        if wants_persistence && sources.get("dir").is_none() {
            keep(&mut self.dir, ".".into());
        }
        settings.dir.clone_from(&self.dir);
        for (name, entry) in sources.in_order() {
            // A password and its file are two forms of one setting.
            if let Some(password @ ("requirepass" | "masterauth")) = name.strip_suffix("-file")
                && sources.overrides(password, name)
            {
                continue;
            }
            if let Err(error) = self.apply_entry(settings, name, entry) {
                // The text comes first, because `off` is a word of its own for settings such as
                // `log-levels`.
                let is_boolean = entry
                    .as_boolean()
                    .is_some_and(|boolean| self.apply_entry(settings, name, &boolean).is_ok());
                if !is_boolean {
                    return Err(ConfigError::Setting {
                        location: entry.location(name),
                        error,
                    });
                }
            }
            settings.dir.clone_from(&self.dir);
        }
        let defaults: &[_] = match (settings.is_cache, settings.memcached.port) {
            (true, _) => &CACHE_DEFAULTS,
            (false, 1..) if settings.is_disposable() => &[EVICTING_DEFAULT],
            (false, _) => &[],
        };
        for (name, value) in defaults {
            if sources.get(name).is_none() {
                settings.set(name, value).expect("the defaults are valid");
            }
        }
        for (name, value) in self.flags_of_settings() {
            settings
                .set(name, &value)
                .map_err(|error| ConfigError::Setting {
                    location: format!("--{name} {value}"),
                    error,
                })?;
        }
        if settings.is_replica_set() && sources.get("sentinel-master-name").is_none() {
            settings.sentinel_master_name = "mymaster".to_owned();
        }
        let has_interval =
            self.snapshot_interval_s.is_some() || sources.get("snapshot-interval-s").is_some();
        if is_redis_style
            && !has_interval
            && settings.dir.is_some()
            && !settings.durability_policy().logs()
        {
            if sources.get("save").is_none() {
                settings.save = REDIS_DEFAULT_SAVE.to_owned();
            }
            // Snapshots are the only copy, so the shortest interval applies: a crash must not lose
            // more than it would in Redis.
            settings.snapshot_interval_s = settings
                .save
                .split(' ')
                .step_by(2)
                .filter_map(|seconds| seconds.parse().ok())
                .min()
                .unwrap_or(0);
        }
        Ok(())
    }

    fn apply_entry(
        &mut self,
        settings: &mut Settings,
        name: &str,
        entry: &Entry,
    ) -> Result<(), SettingError> {
        if let "user" | "role" = name {
            return add_rules(
                if name == "user" {
                    &mut self.user
                } else {
                    &mut self.role
                },
                entry,
            );
        }
        let mut text = entry.text().ok_or_else(|| {
            SettingError::Invalid("expected a string, an integer, a boolean or a list".into())
        })?;
        // Native configurations have always accepted the inert parameters, so those only get a
        // warning.
        let is_tolerated =
            entry.syntax == Syntax::Native && INERT.iter().any(|inert| inert.0 == name);
        if let Some(directive) = UNSUPPORTED
            .iter()
            .find(|directive| directive.name == name && !is_tolerated)
        {
            return if text.eq_ignore_ascii_case(directive.default) {
                Ok(())
            } else {
                Err(SettingError::Unsupported(directive.advice))
            };
        }
        match (entry.syntax, &entry.source, &self.dir) {
            _ if DISCARDED.contains(&name) => return Ok(()),
            (Syntax::Native, Source::File(_), _)
                if ["requirepass", "masterauth"].contains(&name) =>
            {
                return Err(SettingError::Invalid(format!(
                    "passwords are not allowed in this file format; use {name}-file"
                )));
            }
            (Syntax::Redis, Source::File(_), Some(dir)) if is_path(name) && !text.is_empty() => {
                text = dir.join(text).display().to_string()
            }
            _ => {}
        }
        if let Some(option) = options::find(name) {
            return option
                .set(&mut settings.peers, &text)
                .map_err(SettingError::Invalid);
        }
        if self
            .set_option(name, &text)
            .map_err(SettingError::Invalid)?
        {
            Ok(())
        } else {
            settings.set_at_startup(name, &text)
        }
    }

    /// Sets a startup option unless its flag was given. Returns false if `name` is not such an
    /// option.
    fn set_option(&mut self, name: &str, text: &str) -> Result<bool, String> {
        let port = || {
            text.parse::<u16>()
                .map_err(|_| "expected a port number below 65536")
        };
        match name {
            // These values mean "unset", as in the output of `CONFIG GET`.
            "aclfile" | "encryption-key-file" | "unixsocket" | "unixsocketperm"
                if text.is_empty() => {}
            "unixsocketperm" if text == "0" => {}
            "dir" => keep(&mut self.dir, text.into()),
            "port" => keep(&mut self.port, port()?),
            "cores" => keep(&mut self.cores, text.parse()?),
            "tls-port" => keep(&mut self.tls_port, port()?),
            "unixsocket" => keep(&mut self.unixsocket, text.into()),
            "unixsocketperm" => keep(&mut self.unixsocketperm, permission_bits(text)?),
            "requirepass-file" => keep(&mut self.requirepass_file, text.into()),
            "masterauth-file" => keep(&mut self.masterauth_file, text.into()),
            "aclfile" => keep(&mut self.aclfile, text.into()),
            "encryption-key-file" => keep(&mut self.encryption_key_file, text.into()),
            "archive" => keep(&mut self.archive.store, text.into()),
            "archive-every-s" => keep(
                &mut self.archive.every_s,
                text.parse().map_err(|_| "expected a number of seconds")?,
            ),
            "archive-kept-bytes" => keep(&mut self.archive.kept_bytes, text.into()),
            "backup-to" => keep(&mut self.backup_to, text.into()),
            "access-log" => keep(&mut self.access_log, text.into()),
            "otlp-endpoint" => keep(&mut self.otlp_endpoint, collector_url(text)?),
            "audit-log" => keep(&mut self.audit_log, text.into()),
            "http-port" => keep(&mut self.http_port, text.parse()?),
            "grpc-port" => keep(&mut self.grpc_port, text.parse()?),
            "etcd-port" => keep(&mut self.etcd_port, text.parse()?),
            "sql-port" => keep(&mut self.sql_port, text.parse()?),
            "sql-max-connections" => keep(
                &mut self.sql_max_connections,
                text.parse()
                    .map_err(|_| "expected a number from 1 to 65535")?,
            ),
            "sql-query-memory-mb" => keep(
                &mut self.sql_query_memory_mb,
                text.parse()
                    .map_err(|_| "expected a number from 1 to 65535")?,
            ),
            "sql-statement-timeout" => keep(
                &mut self.sql_statement_timeout,
                text.parse().map_err(|_| "expected 0 to 65535 seconds")?,
            ),
            "rcp-port" => keep(&mut self.rcp_port, text.parse()?),
            "rcp-namespace" => keep(&mut self.rcp_namespace, text.into()),
            "rcp-max-connections" => keep(
                &mut self.rcp_max_connections,
                text.parse()
                    .map_err(|_| "expected a number from 1 to 65535")?,
            ),
            "rcp-idle-timeout" => keep(
                &mut self.rcp_idle_timeout,
                text.parse().map_err(|_| "expected 0 to 65535 seconds")?,
            ),
            "gateway-threads" => keep(
                &mut self.gateway_threads,
                text.parse()
                    .map_err(|_| "expected a number from 1 to 255")?,
            ),
            "cluster-port-first" => keep(&mut self.cluster_port_first, port()?),
            "http-plain" => keep(&mut self.http_plain, parse_switch(text)?),
            "io" => keep(
                &mut self.io,
                IoChoice::from_str(text, true).map_err(|_| "expected auto, uring or epoll")?,
            ),
            "cluster-ports" => keep(&mut self.cluster_ports, parse_switch(text)?),
            "bind" if self.bind.is_empty() => self.bind = bind_words(text)?,
            "bind" => {}
            _ => return Ok(false),
        }
        Ok(true)
    }
}

/// Adds user or role definitions to those of the flags. A flag overrides a line of the same name,
/// which `CONFIG REWRITE` may have written.
fn add_rules(rules: &mut Vec<String>, entry: &Entry) -> Result<(), SettingError> {
    let values = entry
        .value
        .as_array()
        .map_or(std::slice::from_ref(&entry.value), Vec::as_slice);
    let lines: Option<Vec<String>> = values
        .iter()
        .map(|line| line.as_str().map(str::to_owned))
        .collect();
    let mut lines = lines
        .ok_or_else(|| SettingError::Invalid("expected a string or a list of strings".into()))?;
    lines.retain(|line| !rules.iter().any(|flag| is_same_name(line, flag)));
    rules.splice(0..0, lines);
    Ok(())
}

/// Sets an option unless a flag has already set it.
fn keep<T>(option: &mut Option<T>, value: T) {
    option.get_or_insert(value);
}

fn parse_switch(text: &str) -> Result<Switch, &'static str> {
    match text {
        "yes" => Ok(Switch::On),
        "no" => Ok(Switch::Off),
        _ => Switch::from_str(text, true).map_err(|_| "expected on or off"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;

    fn load(path: &str, text: &str) -> Result<(ServerOptions, Settings), ConfigError> {
        let mut options = ServerOptions::default();
        let mut settings = Settings::default();
        options.apply(&mut settings, &ConfigSources::of(Path::new(path), text)?)?;
        Ok((options, settings))
    }

    #[test]
    fn every_spelling_of_a_socket_mode_is_octal() {
        let toml = [
            "660",
            "0o660",
            "0o0660",
            "0o6_60",
            "0x1b0",
            "'660'",
            "660 # not 0o1224",
        ]
        .map(|mode| ("a.toml", format!("unixsocketperm = {mode}")));
        let yaml = ["660", "0o660", "0x1b0", "'0660'"]
            .map(|mode| ("a.yaml", format!("# é\nunixsocketperm: {mode}")));
        for (path, text) in toml.iter().chain(&yaml) {
            assert_eq!(
                load(path, text).unwrap().0.unixsocketperm,
                Some(0o660),
                "{text}"
            );
        }
        // YAML's versions disagree on a leading zero.
        let leading_zero = load("a.yaml", "unixsocketperm: 0660");
        assert!(
            leading_zero
                .ok()
                .is_none_or(|(options, _)| options.unixsocketperm == Some(0o660))
        );
    }

    #[test]
    fn a_word_is_a_boolean_only_for_a_switch() {
        for (word, flag) in [
            ("true", true),
            ("On", true),
            ("y", true),
            ("false", false),
            ("off", false),
            ("no", false),
        ] {
            let yaml = load("a.yaml", &format!("protected-mode: {word}")).unwrap();
            let xml = load(
                "a.xml",
                &format!("<a><protected-mode>{word}</protected-mode></a>"),
            )
            .unwrap();
            assert_eq!(
                [yaml.1.protected_mode, xml.1.protected_mode],
                [flag; 2],
                "{word}"
            );
        }
        let (_, settings) = load("a.yaml", "log-levels: off\nsentinel-master-name: on").unwrap();
        assert_eq!(settings.sentinel_master_name, "on");
        assert!(load("a.yaml", "timeout: off").is_err());
    }
}
