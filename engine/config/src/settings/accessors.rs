//! Getters and setters for the table of settings.
//!
//! The macros declare a setting that is stored in one field of [`Settings`]. Their expansions use
//! names that the caller imports.

use super::{OutputLimit, Setting, Settings, parse_bytes, read_keys};
use std::path::PathBuf;

/// A setting whose field implements `Display` and `FromStr`.
macro_rules! field {
    ($name:literal, $($field:tt).+, $kind:expr) => {
        Setting {
            name: $name,
            summary: "",
            kind: $kind,
            get: |s| s.$($field).+.to_string(),
            set: Some(|s, text| put(&mut s.$($field).+, text)),
        }
    };
}

/// A setting whose field is a `bool`.
macro_rules! switch {
    ($name:literal, $($field:ident).+) => {
        Setting {
            name: $name,
            summary: "",
            kind: Switch,
            get: |s| yes(s.$($field).+),
            set: Some(|s, text| keep(&mut s.$($field).+, text == "yes")),
        }
    };
}

/// A setting whose field is an `Option<PathBuf>`. An empty value clears it.
macro_rules! optional_path {
    ($name:literal, $($field:ident).+) => {
        Setting {
            name: $name,
            summary: "",
            kind: Text("a path"),
            get: |s| shown_path(s.$($field).+.as_ref()),
            set: Some(|s, text| keep(&mut s.$($field).+, path_of(text))),
        }
    };
}

pub(super) use {field, optional_path, switch};

impl Setting {
    /// Completes a setting that a macro declared.
    pub(super) const fn summary(self, summary: &'static str) -> Setting {
        Setting { summary, ..self }
    }
}

pub(super) fn keep<T>(place: &mut T, value: T) -> Result<(), String> {
    *place = value;
    Ok(())
}

pub(super) fn reload_keys(settings: &mut Settings) -> Result<(), String> {
    let Some(path) = &settings.encryption_key_file else {
        return Err(
            "no key file to reload: the server was started without --encryption-key-file".into(),
        );
    };
    settings.keys = read_keys(path)?
        .follow(&settings.keys)
        .map_err(|why| format!("{}: {why}", path.display()))?;
    Ok(())
}

pub(super) fn shown_path(path: Option<&PathBuf>) -> String {
    path.map_or_else(String::new, |path| path.display().to_string())
}

pub(super) fn path_of(text: &str) -> Option<PathBuf> {
    (!text.is_empty()).then(|| text.into())
}

pub(super) fn yes(value: bool) -> String {
    (if value { "yes" } else { "no" }).to_owned()
}

pub(super) fn parse_output_limits(
    current: &[OutputLimit; 3],
    text: &str,
) -> Result<[OutputLimit; 3], String> {
    let words: Vec<&str> = text.split_ascii_whitespace().collect();
    if words.is_empty() || !words.len().is_multiple_of(4) {
        return Err("Wrong number of arguments in buffer limit configuration.".into());
    }
    let mut limits = *current;
    for group in words.as_chunks::<4>().0 {
        let class = match group[0].to_ascii_lowercase().as_str() {
            "normal" => 0,
            "slave" | "replica" => 1,
            "pubsub" => 2,
            _ => {
                return Err("Invalid client class specified in buffer limit configuration.".into());
            }
        };
        let wrong = |_| {
            "Error in hard, soft or soft_seconds setting in buffer limit configuration.".to_owned()
        };
        limits[class] = OutputLimit {
            hard_bytes: parse_bytes(group[1]).map_err(wrong)? as usize,
            soft_bytes: parse_bytes(group[2]).map_err(wrong)? as usize,
            soft_s: group[3].parse().map_err(|_| wrong(String::new()))?,
        };
    }
    Ok(limits)
}
