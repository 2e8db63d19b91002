//! `CONFIG REWRITE` for `redis.conf`.
//!
//! A directive is written only if loading the file would produce a different value. Redis's own
//! directives are tried first, so the file stays usable by Redis unless a Corewheel-only setting
//! has changed. Included files are never modified.

use super::directives::{VARIADIC, is_path};
use super::{Directive, quote};
use crate::ConfigError;
use crate::args::{ConfigSources, settings_from};
use crate::settings::{Secret, Settings};
use std::path::Path;

/// Settings that a Redis directive can usually express.
const HAS_REDIS_ALIAS: &[&str] = &["durability", "log-levels", "snapshot-interval-s"];

/// Returns `text`, the contents of `path`, updated to match `settings`.
pub(crate) fn rewritten(
    settings: &Settings,
    path: &Path,
    text: &str,
) -> Result<String, ConfigError> {
    let mut settings = settings.clone();
    let mut file = Document {
        path,
        lines: text.lines().map(str::to_owned).collect(),
    };
    file.update_passwords(&mut settings)?;
    settings
        .check_masterauth_is_stored()
        .map_err(ConfigError::Credentials)?;
    file.update_users(&settings)?;
    // One directive can change the effect of another, so the file is reloaded before each pass.
    for is_last_pass in [false, false, true] {
        let sources = file.load()?;
        let loaded = settings_from(&sources, settings.dir.clone())?;
        for (name, value) in settings.rewritable(sources.get("namespaces").is_some()) {
            let is_deferred =
                !is_last_pass && HAS_REDIS_ALIAS.contains(&name) && sources.get(name).is_none();
            // `--port 0` picks a free port, whereas `port 0` would disable TCP.
            let is_ephemeral_port =
                name == "port" && settings.port == 0 && settings.has_plain_port();
            if !is_deferred && !is_ephemeral_port && loaded.value(name).as_ref() != Some(&value) {
                file.set_value(name, value);
            }
        }
    }
    // Never write a file that would prevent the next start.
    settings_from(&file.load()?, settings.dir.clone())?;
    let newline = if text.contains("\r\n") { "\r\n" } else { "\n" };
    Ok(file.lines.join(newline) + newline)
}

struct Document<'a> {
    path: &'a Path,
    lines: Vec<String>,
}

impl Document<'_> {
    fn load(&self) -> Result<ConfigSources, ConfigError> {
        ConfigSources::of_redis_conf(self.path, &self.lines.join("\n"))
    }

    /// Updates the plaintext passwords that this file already contains, and marks them as stored.
    fn update_passwords(&mut self, settings: &mut Settings) -> Result<(), ConfigError> {
        let sources = self.load()?;
        for (name, file, current, stored) in [
            (
                "requirepass",
                &settings.startup.requirepass_file,
                &settings.password,
                &mut settings.said_passwords.own,
            ),
            (
                "masterauth",
                &settings.startup.masterauth_file,
                &settings.origin_password,
                &mut settings.said_passwords.origin,
            ),
        ] {
            if file.is_some() || !self.lines.iter().any(|line| sets(line, name)) {
                continue;
            }
            let password =
                String::from_utf8_lossy(current.as_ref().map_or(&[], Secret::bytes)).into_owned();
            if sources.text(name) != Some(&password) {
                self.set_value(name, password);
            }
            stored.clone_from(current);
        }
        Ok(())
    }

    fn update_users(&mut self, settings: &Settings) -> Result<(), ConfigError> {
        for (name, rules) in settings.acl_entries() {
            self.set(name, &rules);
            let loaded = self
                .load()?
                .get(name)
                .and_then(|(value, _)| value.as_array())
                .map_or(0, Vec::len);
            if loaded != rules.len() {
                return Err(ConfigError::Conflict(format!(
                    "cannot update {name} directives in an included file; use aclfile instead"
                )));
            }
        }
        Ok(())
    }

    fn set_value(&mut self, name: &str, value: String) {
        let values = match name {
            "replicaof" if value.is_empty() => vec!["no one".to_owned()],
            // Rules accumulate, so clear those of included files first.
            "save" if !value.is_empty() && self.lines.iter().any(|line| sets(line, "include")) => {
                vec![String::new(), value]
            }
            _ if is_path(name) => {
                vec![std::path::absolute(&value).map_or(value, |path| path.display().to_string())]
            }
            _ => vec![value],
        };
        self.set(name, &values);
    }

    /// Replaces every `name` directive with one line per value: in place, or at the end if an
    /// include could override that position.
    fn set(&mut self, name: &str, values: &[String]) {
        let last_include = self.lines.iter().rposition(|line| sets(line, "include"));
        let first = self
            .lines
            .iter()
            .position(|line| sets(line, name))
            .filter(|first| Some(*first) > last_include);
        self.lines.retain(|line| !sets(line, name));
        let at = first.unwrap_or(self.lines.len());
        let line = |value: &String| {
            let args: Vec<String> = if VARIADIC.contains(&name) {
                value.split(' ').map(quote).collect()
            } else {
                vec![quote(value)]
            };
            format!("{name} {}", args.join(" "))
        };
        self.lines.splice(at..at, values.iter().map(line));
    }
}

fn sets(line: &str, name: &str) -> bool {
    matches!(Directive::parse(line), Ok(Some(directive)) if directive.name == name)
}
