//! `CONFIG REWRITE`: atomic file replacement, and the TOML writer.

use super::inert::INERT;
use super::{SETTINGS, Secret, Settings};
use crate::redis_conf::directives::canonical_name;
use crate::text_file::Format;
use crate::{redis_conf, text_file};
use auth::{DEFAULT_USER, User, Users};
use shards::acl::OrderedMap;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// Aliases of `durability`, which could contradict it in a TOML file.
const NOT_REWRITTEN: &[&str] = &["appendfsync", "appendonly"];

/// The passwords from the startup configuration, which a restart would use again.
#[derive(Clone, Debug, Default)]
pub struct ConfiguredPasswords {
    /// `requirepass`
    pub own: Option<Secret>,
    /// `masterauth`
    pub origin: Option<Secret>,
}

impl Settings {
    /// Writes changed settings and `users` to a configuration file. Existing entries are updated in
    /// place, new ones are appended, and other lines are preserved.
    ///
    /// The default user's password is written as a hash, unless the configuration already provides
    /// it.
    ///
    /// # Errors
    /// If the file cannot be written, or a restart would lack a password that only this process
    /// has.
    pub fn rewrite(&self, path: &Path) -> Result<(), String> {
        let before = text_file::read(path).map_err(|error| error.to_string())?;
        let after = match Format::of(path, self.startup.config_format) {
            Format::Toml => self.rewritten(&before)?,
            Format::Redis => redis_conf::rewrite::rewritten(self, path, &before)
                .map_err(|error| error.to_string())?,
            Format::Json | Format::Yaml | Format::Xml => {
                return Err("only TOML and redis.conf files can be rewritten".to_owned());
            }
        };
        replace_file(path, &after).map_err(|error| error.to_string())
    }

    /// Fails if a restart would lose the current `masterauth`.
    pub(crate) fn check_masterauth_is_stored(&self) -> Result<(), String> {
        if !is_stored(
            self.startup.masterauth_file.as_deref(),
            self.origin_password.as_ref(),
            self.said_passwords.origin.as_ref(),
        ) {
            return Err(
                "masterauth was changed at runtime and is not written in plaintext; store it in \
                 the file named by masterauth-file"
                    .into(),
            );
        }
        Ok(())
    }

    pub(super) fn rewritten(&self, before: &str) -> Result<String, String> {
        self.check_masterauth_is_stored()?;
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
        after
            .parse::<toml::Table>()
            .map_err(|_| "cannot update a multi-line value; put it on one line".to_owned())?;
        Ok(after)
    }

    /// The entries to write.
    fn wanted(&self, before: &str) -> Vec<(&'static str, toml::Value)> {
        let defaults = Settings::default();
        let settings = self
            .rewritable(names_setting(before, "namespaces"))
            .filter(|(name, _)| !NOT_REWRITTEN.contains(name))
            .filter(|(name, value)| {
                defaults.value(name).as_ref() != Some(value) || names_setting(before, name)
            });
        let acl = self
            .acl_entries()
            .into_iter()
            .filter(|(name, rules)| !rules.is_empty() || names_setting(before, name));
        settings
            .map(|(name, value)| (name, value.into()))
            .chain(acl.map(|(name, rules)| (name, rules.into())))
            .collect()
    }

    /// The settings that can change at runtime, except passwords.
    pub(crate) fn rewritable(
        &self,
        file_has_namespaces: bool,
    ) -> impl Iterator<Item = (&'static str, String)> {
        SETTINGS
            .iter()
            .filter(|setting| {
                setting.is_live() && !["masterauth", "requirepass"].contains(&setting.name)
            })
            // Namespaces are persisted in the data directory, unless the file defines them.
            .filter(move |setting| {
                setting.name != "namespaces" || self.dir.is_none() || file_has_namespaces
            })
            .map(|setting| (setting.name, (setting.get)(self)))
            .chain(
                self.inert
                    .iter()
                    .zip(INERT)
                    .filter(|(_, inert)| inert.2.is_some())
                    .map(|(pair, _)| pair.clone()),
            )
    }

    /// The `role` and `user` definitions that belong in the configuration file.
    pub(crate) fn acl_entries(&self) -> Vec<(&'static str, Vec<String>)> {
        let Some(users) = self.users.as_ref().filter(|_| self.acl_file.is_none()) else {
            return Vec::new();
        };
        let explicit = users
            .iter()
            .filter(|user| *user.name != *DEFAULT_USER || !self.recreates_default_user(user));
        let entry = |name: &'static str, lines: Vec<Vec<u8>>| {
            (
                name,
                lines
                    .iter()
                    .map(|line| String::from_utf8_lossy(&line[name.len() + 1..]).into_owned())
                    .collect(),
            )
        };
        vec![
            entry("role", users.roles().lines().collect()),
            entry("user", explicit.map(|user| user.line()).collect()),
        ]
    }

    /// Whether a restart would recreate this default user without a `user` entry.
    pub fn recreates_default_user(&self, user: &User) -> bool {
        let without_passwords = |user: &User| {
            User {
                passwords: OrderedMap::default(),
                ..user.clone()
            }
            .line()
        };
        let has_its_password = match &self.password {
            None => user.passwords.is_empty(),
            // The stored hash may be salted.
            Some(secret) => {
                user.passwords.len() == 1
                    && user
                        .passwords
                        .keys()
                        .all(|password| password.is_of(secret.bytes()))
            }
        };
        has_its_password
            && is_stored(
                self.startup.requirepass_file.as_deref(),
                self.password.as_ref(),
                self.said_passwords.own.as_ref(),
            )
            && without_passwords(user) == without_passwords(Users::new(self).default_user())
    }
}

/// Whether a restart would use this password, from the startup configuration or the current
/// contents of its password file.
fn is_stored(file: Option<&Path>, password: Option<&Secret>, at_start: Option<&Secret>) -> bool {
    let in_file = || crate::password_file::read(file?).ok();
    password == at_start || (password.is_some() && password == in_file().as_ref())
}

/// Replaces a file atomically and preserves its permissions.
fn replace_file(path: &Path, text: &str) -> io::Result<()> {
    let temporary = base::temporary::beside(path);
    let mut file = File::options()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(&temporary)?;
    file.set_permissions(fs::metadata(path)?.permissions())?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    fs::rename(temporary, path)?;
    File::open(path.with_file_name("."))?.sync_all()
}

/// Whether a TOML line sets `name`, under any spelling or alias.
fn line_names(line: &str, name: &str) -> bool {
    line.split_once('=')
        .is_some_and(|(key, _)| canonical_name(key.trim().trim_matches('"')) == name)
}

fn names_setting(text: &str, name: &str) -> bool {
    text.lines().any(|line| line_names(line, name))
}
