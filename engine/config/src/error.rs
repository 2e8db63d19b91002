//! Errors from loading a configuration and from changing a setting.

use std::path::{Path, PathBuf};

/// An unusable configuration. A `location` is a file and line, an environment variable or a flag.
/// Messages never contain passwords.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    /// A configuration file cannot be read.
    #[error("cannot read {}: {reason}", path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// The I/O or encoding error.
        reason: String,
    },
    /// A file or flag cannot be parsed.
    #[error("{location}: {reason}")]
    Syntax {
        /// Where the error is.
        location: String,
        /// The parser's message.
        reason: String,
    },
    /// A setting was rejected.
    #[error("{location}: {error}")]
    Setting {
        /// Where it was set.
        location: String,
        /// Why it was rejected.
        error: SettingError,
    },
    /// Settings contradict each other, the machine or the data directory.
    #[error("{0}")]
    Conflict(String),
    /// Passwords, ACL rules, certificates or keys cannot be loaded.
    #[error("{0}")]
    Credentials(String),
}

impl ConfigError {
    pub(super) fn read(path: &Path, reason: impl ToString) -> ConfigError {
        ConfigError::Read {
            path: path.to_owned(),
            reason: reason.to_string(),
        }
    }

    pub(crate) fn syntax(location: impl ToString, reason: impl ToString) -> ConfigError {
        ConfigError::Syntax {
            location: location.to_string(),
            reason: reason.to_string(),
        }
    }
}

/// Why one setting was rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SettingError {
    /// No setting has this name.
    #[error("no such setting{}", suggestion(.0))]
    Unknown(String),
    /// The setting cannot be changed.
    #[error("can't set immutable config")]
    Immutable,
    /// The value is invalid.
    #[error("{0}")]
    Invalid(String),
    /// A Redis directive that would be unsafe to ignore, with advice on what to use instead.
    #[error("not supported; {0}")]
    Unsupported(&'static str),
}

fn suggestion(name: &str) -> String {
    // A few edits turn any short name into an unrelated one.
    let edits_max = (name.len() / 3).clamp(1, 3);
    match super::args::known_names()
        .map(|candidate| (strsim::levenshtein(name, candidate), candidate))
        .min()
    {
        Some((edits, candidate)) if edits <= edits_max => format!("; did you mean {candidate}?"),
        _ => String::new(),
    }
}
