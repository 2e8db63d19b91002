//! A plaintext password from the configuration.

use super::{Defaults, Password};
use base::text_file::strip_bom;
use std::path::Path;
use std::{fmt, fs};
use zeroize::Zeroizing;

/// A password. Never printed.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(Box<[u8]>);

impl Secret {
    /// Wraps a password.
    pub fn new(bytes: &[u8]) -> Secret {
        Secret(bytes.into())
    }

    /// Reads the first line of a file.
    ///
    /// # Errors
    /// If the file is unreadable or the line is empty.
    pub fn read(path: &Path) -> Result<Secret, String> {
        let text = Zeroizing::new(fs::read(path).map_err(|error| format!("cannot read {}: {error}", path.display()))?);
        let text = strip_bom(&text).map_err(|reason| format!("{}: {reason}", path.display()))?;
        let line = text.split(|byte| *byte == b'\n').next().unwrap_or_default();
        let line = line.strip_suffix(b"\r").unwrap_or(line);
        if line.is_empty() {
            return Err(format!("{}: the first line, which is the password, is empty", path.display()));
        }
        Ok(Secret::new(line))
    }

    /// The plaintext.
    pub fn bytes(&self) -> &[u8] {
        &self.0
    }

    /// Hashes the password with the configured algorithm.
    pub fn hash(&self, defaults: Defaults) -> Password {
        if defaults.slow_passwords { Password::argon2id(&self.0) } else { Password::sha256(&self.0) }
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(hidden)")
    }
}
