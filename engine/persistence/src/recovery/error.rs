//! Recovery errors, with advice for the operator.

use super::report::FAILED_ENTRY_ADVICE;
use netio::FileFailure;
use shards::wal::{Lsn, StreamId};
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};

/// Ends the description of damage to cold data that only a dry run finds.
pub(crate) const COLD_DAMAGE_ADVICE: &str =
    "restore a backup, or delete these keys and run BGREWRITEAOF";
/// Ends the description of a damaged spill segment whose snapshot has unlogged data.
pub(crate) const UNLOGGED_ADVICE: &str = "the WAL lacks this snapshot's data, so restore the file, \
    or remove its folder to accept the loss";

/// Why recovery failed. No existing file was changed, except that incomplete ones may have been
/// deleted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RecoveryError {
    /// Another process has locked the directory.
    InUse(PathBuf),
    /// An operating system error.
    Machine(String),
    /// A file's encryption key is missing or wrong.
    Key {
        /// The file.
        file: PathBuf,
        /// Which key is missing or wrong, by its number.
        why: String,
    },
    /// Acknowledged data is corrupt or missing.
    Damaged(Damage),
}

/// A damaged file, and what cannot be read because of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Damage {
    /// The file.
    pub file: PathBuf,
    /// The offset of the corruption.
    pub at: u64,
    /// A description of the corruption.
    pub why: String,
    /// The data directory, for the repair advice.
    pub directory: PathBuf,
    /// What would be lost without it, where that is known.
    pub loss: Option<Loss>,
}

/// Entries of a stream that were durable but are unreadable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Loss {
    /// The WAL.
    pub stream: StreamId,
    /// The first lost entry.
    pub from: Lsn,
    /// The last entry known to be committed. There may be more.
    pub known: Lsn,
}

/// Decides how recovery and `corewheel repair` deal with a [`Damage`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DamageKind {
    /// Cold data is unreadable, which only a dry run finds.
    ColdData,
    /// A spill segment is damaged, and the WAL cannot replace it.
    UnloggedData,
    /// A logged command fails on replay.
    FailedEntry,
    /// Any other corrupt or missing file.
    Other,
}

impl Damage {
    /// The released struct has no field for the kind. This is the only code that derives it from
    /// the advice.
    #[doc(hidden)]
    pub fn kind(&self) -> DamageKind {
        if self.why.ends_with(COLD_DAMAGE_ADVICE) {
            DamageKind::ColdData
        } else if self.why.ends_with(UNLOGGED_ADVICE) {
            DamageKind::UnloggedData
        } else if self.why.ends_with(FAILED_ENTRY_ADVICE) {
            DamageKind::FailedEntry
        } else {
            DamageKind::Other
        }
    }
}

impl RecoveryError {
    /// Whether a start that meets this error in a snapshot tries the previous one.
    pub(crate) fn allows_fallback(&self) -> bool {
        let RecoveryError::Damaged(damage) = self else {
            return false;
        };
        !matches!(
            damage.kind(),
            DamageKind::ColdData | DamageKind::UnloggedData
        )
    }

    /// The first line, without the advice for a start that has failed.
    pub(crate) fn summary(&self) -> String {
        self.to_string()
            .lines()
            .next()
            .unwrap_or_default()
            .to_owned()
    }

    /// A corrupt or missing file.
    pub(crate) fn damaged(
        directory: &Path,
        file: PathBuf,
        at: u64,
        why: impl Into<String>,
    ) -> RecoveryError {
        RecoveryError::Damaged(Damage {
            file,
            at,
            why: why.into(),
            directory: directory.to_owned(),
            loss: None,
        })
    }

    /// Committed entries are missing.
    pub(crate) fn lost(
        directory: &Path,
        file: PathBuf,
        at: u64,
        why: impl Into<String>,
        loss: Loss,
    ) -> RecoveryError {
        RecoveryError::Damaged(Damage {
            file,
            at,
            why: why.into(),
            directory: directory.to_owned(),
            loss: Some(loss),
        })
    }

    /// A failure to lock the directory.
    pub(crate) fn locking(directory: &Path, failure: FileFailure) -> RecoveryError {
        if failure.cause.kind() == io::ErrorKind::WouldBlock {
            RecoveryError::InUse(directory.to_owned())
        } else {
            failure.into()
        }
    }
}

impl From<FileFailure> for RecoveryError {
    fn from(failure: FileFailure) -> RecoveryError {
        RecoveryError::Machine(failure.to_string())
    }
}

impl fmt::Display for RecoveryError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RecoveryError::InUse(path) => write!(
                f,
                "another process is using {}; stop it, or choose another --dir",
                path.display()
            ),
            RecoveryError::Machine(text) => f.write_str(text),
            RecoveryError::Key { file, why } => write!(
                f,
                "{} cannot be read: {why}\n  The server did not start and changed nothing. Provide \
                 the encryption keys with --encryption-key-file or COREWHEEL_ENCRYPTION_KEY.",
                file.display()
            ),
            RecoveryError::Damaged(Damage {
                file,
                at,
                why,
                directory,
                loss,
            }) => {
                write!(f, "{} is damaged at byte {at}: {why}", file.display())?;
                if let Some(Loss {
                    stream,
                    from,
                    known,
                }) = loss
                {
                    let count = (known.0 + 1).saturating_sub(from.0);
                    write!(
                        f,
                        "\n  Entries {} to {} of {stream} were durable but are unreadable: at \
                         least {count}.",
                        from.0, known.0
                    )?;
                }
                write!(
                    f,
                    "\n  The server did not start and changed nothing. Keep a copy of {0}, then \
                     run: corewheel check {0}",
                    directory.display()
                )
            }
        }
    }
}

impl std::error::Error for RecoveryError {}

#[cfg(test)]
mod tests {
    use super::*;
    use shards::wal::Generation;

    #[test]
    fn error_reports_offset_and_lost_entries() {
        let loss = Loss {
            stream: StreamId {
                generation: Generation(2),
                core: 1,
            },
            from: Lsn(17),
            known: Lsn(41),
        };
        let rejection = RecoveryError::lost(
            Path::new("/data"),
            PathBuf::from("/data/log/x.log"),
            8192,
            "the checksum does not hold",
            loss,
        );
        let text = rejection.to_string();
        for words in [
            "/data/log/x.log is damaged at byte 8192",
            "Entries 17 to 41 of generation 2 core 1",
            "at least 25",
            "Keep a copy of /data",
        ] {
            assert!(text.contains(words), "{text}");
        }
    }
}
