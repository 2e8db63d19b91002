//! The setting `value-compression`: a mode for the server, and exceptions for namespaces.

use crate::settings::Settings;
use std::fmt;
use std::str::FromStr;

/// What the setting accepts.
pub(crate) const FORM: &str = "off or auto, and after it any NAMESPACE=off or NAMESPACE=auto";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mode {
    #[default]
    Off,
    /// The least used values are compressed when memory is short.
    Auto,
    /// Every value is compressed at once. For tests.
    All,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ValueCompression {
    pub mode: Mode,
    /// Names or numbers of namespaces, and whether they compress. The last one for a namespace
    /// applies.
    pub exceptions: Vec<(String, bool)>,
}

impl ValueCompression {
    /// Whether each database compresses.
    pub fn by_database(&self, settings: &Settings) -> Vec<bool> {
        let mut databases = vec![self.mode != Mode::Off; settings.db_count.into()];
        for (name, is_on) in &self.exceptions {
            if let Some(db) = settings.resolve_db(name.as_bytes()) {
                databases[usize::from(db.0)] = *is_on;
            }
        }
        databases
    }

    /// The exceptions that name no namespace. One of that name may be created later.
    pub fn unknown_names<'a>(&'a self, settings: &'a Settings) -> impl Iterator<Item = &'a str> {
        let names = self.exceptions.iter().map(|(name, _)| name.as_str());
        names.filter(|name| settings.resolve_db(name.as_bytes()).is_none())
    }
}

impl FromStr for ValueCompression {
    type Err = String;

    fn from_str(text: &str) -> Result<ValueCompression, String> {
        let invalid = |word: &str| format!("expected {FORM}, not {word:?}");
        let mut words = text.split_ascii_whitespace();
        let first = words.next().unwrap_or_default();
        let mut parsed = ValueCompression {
            mode: mode_named(first).ok_or_else(|| invalid(first))?,
            exceptions: Vec::new(),
        };
        for word in words {
            let (name, mode) = word.rsplit_once('=').ok_or_else(|| invalid(word))?;
            let mode = mode_named(mode).filter(|mode| *mode != Mode::All && !name.is_empty());
            let is_on = mode.ok_or_else(|| invalid(word))? == Mode::Auto;
            parsed.exceptions.push((name.to_owned(), is_on));
        }
        Ok(parsed)
    }
}

fn mode_named(word: &str) -> Option<Mode> {
    match word.to_ascii_lowercase().as_str() {
        "off" | "no" => Some(Mode::Off),
        "auto" | "on" | "yes" => Some(Mode::Auto),
        "all" => Some(Mode::All),
        _ => None,
    }
}

impl fmt::Display for ValueCompression {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.mode {
            Mode::Off => "off",
            Mode::Auto => "auto",
            Mode::All => "all",
        })?;
        for (name, is_on) in &self.exceptions {
            write!(f, " {name}={}", if *is_on { "auto" } else { "off" })?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exceptions_override_the_mode() {
        let settings = Settings::default();
        for (text, canonical, first_three) in [
            ("AUTO", "auto", [true; 3]),
            ("auto 1=off", "auto 1=off", [true, false, true]),
            (
                "no 2=yes  later=auto",
                "off 2=auto later=auto",
                [false, false, true],
            ),
        ] {
            let parsed: ValueCompression = text.parse().unwrap();
            assert_eq!(parsed.to_string(), canonical);
            assert_eq!(parsed.by_database(&settings)[..3], first_three);
            assert!(parsed.unknown_names(&settings).all(|name| name == "later"));
        }
        for text in ["", "zstd", "auto off", "auto =off", "auto a=all", "1=off"] {
            assert!(text.parse::<ValueCompression>().is_err(), "{text}");
        }
    }
}
