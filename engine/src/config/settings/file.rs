//! `CONFIG REWRITE`: atomic file replacement, and the TOML writer.

use super::inert::{INERT, name_now};
use super::{HIDDEN, SETTINGS, Secret, Settings};
use crate::auth::{DEFAULT_USER, User, Users};
use shards::acl::OrderedMap;
use std::fs;
use std::path::Path;

/// TOML files hold no plaintext passwords, and aliases of `durability` could contradict it.
const NOT_REWRITTEN: &[&str] = &["appendfsync", "appendonly", "masterauth", "requirepass"];

/// The passwords from the startup configuration, which a restart would use again.
#[derive(Clone, Debug, Default)]
pub struct ConfiguredPasswords {
    /// `requirepass`
    pub own: Option<Secret>,
    /// `masterauth`
    pub origin: Option<Secret>,
}

impl Settings {
    /// Writes changed settings and `users` to a configuration file. Existing entries are updated in place, new ones are appended, and other
    /// lines are preserved.
    ///
    /// The default user's password is written as a hash, unless the configuration already provides it.
    ///
    /// # Errors
    /// If the file cannot be written, or a restart would lack a password that only this process has.
    pub fn rewrite(&self, path: &Path) -> Result<(), String> {
        if path.extension().is_some_and(|extension| ["json", "yaml", "yml"].iter().any(|other| extension == *other)) {
            return Err("only a file in TOML is written; change this one by hand".to_owned());
        }
        let before = fs::read_to_string(path).map_err(|error| error.to_string())?;
        let after = self.rewritten(&before)?;
        // Write and rename, so that a crash leaves one complete file. Permissions are preserved.
        let aside = path.with_extension("toml.new");
        let written = fs::write(&aside, "")
            .and_then(|()| fs::set_permissions(&aside, fs::metadata(path)?.permissions()))
            .and_then(|()| fs::write(&aside, after))
            .and_then(|()| fs::rename(&aside, path));
        written.map_err(|error| error.to_string())
    }

    pub(super) fn rewritten(&self, before: &str) -> Result<String, String> {
        if !self.is_said("masterauth", self.origin_password.as_ref(), self.said_passwords.origin.as_ref()) {
            return Err(
                "masterauth was changed at runtime and is not written in plaintext; store it in the file named by masterauth-file".into()
            );
        }
        let mut after = String::new();
        let mut wanted = self.wanted(before);
        for line in before.lines() {
            match wanted.iter().position(|(name, _)| line_names(line, name)) {
                Some(index) => {
                    let (name, value) = wanted.remove(index);
                    after += &format!("{name} = {value}\n");
                }
                None => {
                    after += line;
                    after.push('\n');
                }
            }
        }
        for (name, value) in wanted {
            after += &format!("{name} = {value}\n");
        }
        // Line-based editing would corrupt a multi-line value.
        after.parse::<toml::Table>().map_err(|_| "cannot update a multi-line value; put it on one line".to_owned())?;
        Ok(after)
    }

    /// The entries to write.
    fn wanted(&self, before: &str) -> Vec<(&'static str, toml::Value)> {
        let defaults = Settings::default();
        let mut wanted: Vec<(&str, toml::Value)> = SETTINGS
            .iter()
            .filter(|setting| setting.is_live() && !NOT_REWRITTEN.contains(&setting.name))
            // Namespaces are persisted in the data directory, unless the file defines them.
            .filter(|setting| setting.name != "namespaces" || self.dir.is_none() || names_setting(before, setting.name))
            .map(|setting| (setting.name, (setting.get)(self), (setting.get)(&defaults)))
            .chain(self.inert.iter().zip(INERT).map(|((name, value), inert)| (*name, value.clone(), inert.1.to_owned())))
            .filter(|(name, value, default)| value != HIDDEN && (value != default || names_setting(before, name)))
            .map(|(name, value, _)| (name, toml::Value::String(value)))
            .collect();
        if let Some(users) = &self.users
            && self.acl_file.is_none()
        {
            let ruled = users.iter().filter(|user| *user.name != *DEFAULT_USER || !self.makes(user));
            for (name, lines) in [("role", users.roles().lines().collect::<Vec<_>>()), ("user", ruled.map(|user| user.line()).collect())] {
                let rules = |line: &Vec<u8>| toml::Value::from(String::from_utf8_lossy(&line[name.len() + 1..]).into_owned());
                if !lines.is_empty() || names_setting(before, name) {
                    wanted.push((name, toml::Value::Array(lines.iter().map(rules).collect())));
                }
            }
        }
        wanted
    }

    /// Whether a restart would recreate this default user without a `user` entry.
    fn makes(&self, user: &User) -> bool {
        let without_passwords = |user: &User| User { passwords: OrderedMap::default(), ..user.clone() }.line();
        let has_its_password = match &self.password {
            None => user.passwords.is_empty(),
            // The stored hash may be salted.
            Some(secret) => user.passwords.len() == 1 && user.passwords.keys().all(|password| password.is_of(secret.bytes())),
        };
        has_its_password
            && self.is_said("requirepass", self.password.as_ref(), self.said_passwords.own.as_ref())
            && without_passwords(user) == without_passwords(Users::new(self).default_user())
    }

    /// Whether a restart would use this password, from the startup configuration or the current contents of its password file.
    fn is_said(&self, name: &str, password: Option<&Secret>, at_start: Option<&Secret>) -> bool {
        let in_file = || {
            let path = self.fixed.get(format!("{name}-file").as_str()).filter(|path| !path.is_empty())?;
            Secret::read(Path::new(path)).ok()
        };
        password == at_start || (password.is_some() && password == in_file().as_ref())
    }
}

/// Whether a TOML line sets `name`, under any spelling or alias.
fn line_names(line: &str, name: &str) -> bool {
    line.split_once('=').is_some_and(|(key, _)| name_now(&key.trim().trim_matches('"').replace('_', "-")) == name)
}

fn names_setting(text: &str, name: &str) -> bool {
    text.lines().any(|line| line_names(line, name))
}
