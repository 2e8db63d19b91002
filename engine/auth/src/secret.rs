//! A plaintext password from the configuration.

use super::{Defaults, Password};
use std::fmt;

/// A password. Never printed.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(Box<[u8]>);

impl Secret {
    /// Wraps a password.
    pub fn new(bytes: &[u8]) -> Secret {
        Secret(bytes.into())
    }

    /// The plaintext.
    pub fn bytes(&self) -> &[u8] {
        &self.0
    }

    /// Hashes the password with the configured algorithm.
    pub fn hash(&self, defaults: Defaults) -> Password {
        if defaults.slow_passwords {
            Password::argon2id(&self.0)
        } else {
            Password::sha256(&self.0)
        }
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(hidden)")
    }
}
