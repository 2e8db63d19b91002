//! Recovery errors, with advice for the operator.

use netio::FileFailure;
use shards::wal::{Lsn, StreamId};
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};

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
    /// What is damaged.
    pub kind: DamageKind,
    /// The file.
    pub file: PathBuf,
    /// The offset of the corruption.
    pub at: u64,
    /// A description of the corruption.
    pub why: String,
    /// The data directory, for the repair advice.
    pub directory: Box<Path>,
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
    /// A snapshot or its spill segment is damaged, and the WAL may not be able to replace it.
    UnloggedData,
    /// A logged command fails on replay.
    FailedEntry,
    /// Any other corrupt or missing file.
    Other,
}

impl DamageKind {
    fn advice(self) -> Option<&'static str> {
        match self {
            DamageKind::ColdData => {
                Some("restore a backup, or delete these keys and run BGREWRITEAOF")
            }
            DamageKind::UnloggedData => Some(
                "the WAL may lack this snapshot's data, so restore the file, or remove its folder \
                 to accept the loss",
            ),
            DamageKind::FailedEntry => {
                Some("`corewheel repair --skip` lets the server start without such entries")
            }
            DamageKind::Other => None,
        }
    }
}

impl RecoveryError {
    /// Whether a start that meets this error in a snapshot tries the previous one.
    pub(crate) fn allows_fallback(&self) -> bool {
        let RecoveryError::Damaged(damage) = self else {
            return false;
        };
        !matches!(damage.kind, DamageKind::ColdData | DamageKind::UnloggedData)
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
            kind: DamageKind::Other,
            file,
            at,
            why: why.into(),
            directory: directory.into(),
            loss: None,
        })
    }

    /// Sets the kind of a [`Damage`], and adds the advice for that kind to its description.
    pub(crate) fn with_kind(mut self, kind: DamageKind) -> RecoveryError {
        if let RecoveryError::Damaged(damage) = &mut self {
            damage.kind = kind;
            if let Some(advice) = kind.advice() {
                damage.why = format!("{}; {advice}", damage.why);
            }
        }
        self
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
            kind: DamageKind::Other,
            file,
            at,
            why: why.into(),
            directory: directory.into(),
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
                kind: _,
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
    fn the_kind_decides_the_fallback_for_any_description() {
        let damaged = |why: &str| RecoveryError::damaged(Path::new("/data"), "f".into(), 0, why);
        for kind in [DamageKind::ColdData, DamageKind::UnloggedData] {
            assert!(!damaged("bad").with_kind(kind).allows_fallback());
            assert!(damaged(kind.advice().unwrap()).allows_fallback());
        }
    }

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
