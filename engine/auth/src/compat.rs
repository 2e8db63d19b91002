//! Conversions to the types of earlier releases, and their public items that are kept only so that
//! code written against them still compiles.

use crate::password::{Scheme, SlowHash};
use crate::{Password, Secret};
use base::text_file::strip_bom;
use std::fs;
use std::path::Path;
use zeroize::Zeroizing;

/// The contents of [`Password::Argon2id`]. The released enum has no variant for a SCRAM verifier,
/// so that one holds either slow hash.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Argon2Hash(SlowHash);

impl Password {
    pub(crate) fn slow(hash: SlowHash) -> Password {
        Password::Argon2id(Argon2Hash(hash))
    }

    pub(crate) fn scheme(&self) -> Scheme<'_> {
        match self {
            Password::Sha256(hash) => Scheme::Sha256(hash),
            Password::Argon2id(Argon2Hash(SlowHash::Argon2(parts))) => Scheme::Argon2id(parts),
            Password::Argon2id(Argon2Hash(SlowHash::Scram(verifier))) => Scheme::Scram(verifier),
        }
    }
}

impl Secret {
    /// Reads the first line of a file.
    ///
    /// # Errors
    /// If the file is unreadable or the line is empty.
    pub fn read(path: &Path) -> Result<Secret, String> {
        let text = Zeroizing::new(
            fs::read(path).map_err(|error| format!("cannot read {}: {error}", path.display()))?,
        );
        let text = strip_bom(&text).map_err(|reason| format!("{}: {reason}", path.display()))?;
        let line = text.split(|byte| *byte == b'\n').next().unwrap_or_default();
        let line = line.strip_suffix(b"\r").unwrap_or(line);
        if line.is_empty() {
            return Err(format!(
                "{}: the first line, which is the password, is empty",
                path.display()
            ));
        }
        Ok(Secret::new(line))
    }
}
