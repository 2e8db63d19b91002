//! The peer secrets. New connections use changed files without a restart.

use super::invalid;
use crate::ConfigError;
use crate::password_file;
use crate::settings::Secret;
use replication::PeerSecrets;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::SystemTime;

const SECRET_BYTES_MIN: usize = 16;

/// Differs after a file was written or replaced.
type Version = (u64, u64, Option<SystemTime>);

/// `None` unless it is a regular file. A pipe, for example, cannot be read again.
fn version_of(path: &Path) -> Option<Version> {
    let metadata = path.metadata().ok().filter(|metadata| metadata.is_file())?;
    Some((metadata.ino(), metadata.len(), metadata.modified().ok()))
}

fn read(option: &str, path: &Path) -> Result<Secret, ConfigError> {
    let secret = password_file::read(path)?;
    if secret.bytes().len() < SECRET_BYTES_MIN {
        let why = format!("the secret must have at least {SECRET_BYTES_MIN} bytes");
        return Err(invalid(option, why));
    }
    Ok(secret)
}

struct SecretFile {
    option: &'static str,
    path: PathBuf,
    version: Option<Version>,
    secret: Option<Secret>,
}

impl SecretFile {
    /// Reads the file if it has changed. An invalid one leaves the previous secret in force.
    fn refresh(&mut self) {
        let version = version_of(&self.path);
        if version.is_none() || std::mem::replace(&mut self.version, version) == version {
            return;
        }
        match read(self.option, &self.path) {
            Ok(secret) => self.secret = Some(secret),
            Err(error) => tracing::warn!(%error, "cannot reload a peer secret"),
        }
    }
}

struct Files {
    primary: SecretFile,
    secondary: Option<SecretFile>,
}

pub(super) struct SecretFiles(Mutex<Files>);

impl SecretFiles {
    /// The secondary file need not exist.
    pub(super) fn open(
        primary: PathBuf,
        secondary: Option<PathBuf>,
    ) -> Result<SecretFiles, ConfigError> {
        let open = |option, path: PathBuf, is_required: bool| {
            // In this order, a write between the two calls is read again.
            let version = version_of(&path);
            let secret = (is_required || path.exists()).then(|| read(option, &path));
            Ok::<_, ConfigError>(SecretFile {
                option,
                path,
                version,
                secret: secret.transpose()?,
            })
        };
        let secondary = secondary.map(|path| open("peer-secondary-secret-file", path, false));
        Ok(SecretFiles(Mutex::new(Files {
            primary: open("peer-secret-file", primary, true)?,
            secondary: secondary.transpose()?,
        })))
    }
}

impl PeerSecrets for SecretFiles {
    fn current(&self) -> Vec<Vec<u8>> {
        let Files { primary, secondary } =
            &mut *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        // In this order, renaming the secondary file over the primary never hides its secret.
        if let Some(secondary) = secondary {
            secondary.refresh();
            if secondary.version.is_some() && !secondary.path.exists() {
                secondary.version = None;
                secondary.secret = None;
            }
        }
        primary.refresh();
        let files = std::iter::once(&*primary).chain(secondary.as_ref());
        let mut secrets: Vec<Vec<u8>> = files
            .filter_map(|file| Some(file.secret.as_ref()?.bytes().to_vec()))
            .collect();
        secrets.dedup();
        secrets
    }
}
