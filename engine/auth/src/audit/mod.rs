//! The audit log: one JSON line per action, with the user, client address and result.
//!
//! It records logins; changes to settings, users, functions and replication; reads of password
//! hashes; flushes and shutdowns. Workers pass entries to a writer thread through a bounded queue,
//! so a slow disk never blocks a client. Dropped entries are counted in the next line. Passwords,
//! tokens and secret settings are never logged.
//!
//! The access log is a second instance. It records reads and writes of keys that match
//! `access-log-prefixes`, without values.

pub mod key_filter;

use base::clock::timestamp;
use flume::{Receiver, Sender, TrySendError};
use serde::Serialize;
use shards::command::properties::{Attribute, properties_of};
use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};
use telemetry::logging::UserData;
use wire::tokens::redact_prefix;

/// Maximum entries queued for the writer thread.
const WAITING_MAX: usize = 4096;

/// The size at which the file is rotated.
pub const FILE_BYTES_MAX: u64 = 64 << 20;

/// How long shutdown waits for the last entries to be written.
const END_WITHIN: Duration = Duration::from_secs(5);

/// The number of rotated files to retain.
const FILES_RETAINED: u32 = 8;

/// One completed or attempted action.
#[derive(Debug, Serialize)]
pub struct Entry {
    /// The time, in UTC.
    pub at: String,
    /// The username.
    pub user: String,
    /// The client address.
    pub from: String,
    /// The database, in the access log.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub db: Option<u16>,
    /// The redacted arguments; in the access log, the command name and keys.
    pub what: Vec<String>,
    /// `ok` or the error reply; `begun` if the result is not known yet, `queued` in a transaction.
    pub result: String,
    /// Entries before this one that could not be written.
    #[serde(skip_serializing_if = "is_zero")]
    pub missing: u64,
}

fn is_zero(count: &u64) -> bool {
    *count == 0
}

/// A message to the writer thread.
#[derive(Debug)]
enum Line {
    Entry(Entry),
    /// Reopen the path, because the file may have been rotated externally.
    Reopen,
    /// Sync all earlier entries, then notify the sender.
    End(Sender<()>),
}

/// The handle through which all workers submit entries.
#[derive(Debug, Default)]
pub struct Audit {
    entries: OnceLock<Sender<Line>>,
    missing: AtomicU64,
}

/// Maximum arguments logged per request.
pub const WORDS_MAX: usize = 32;
/// Maximum bytes logged per argument, so that a client cannot rotate other entries away with long
/// arguments.
const WORD_BYTES_MAX: usize = 128;

/// An argument as it is logged: truncated, and without tokens.
pub fn cut(word: &[u8]) -> String {
    let text = String::from_utf8_lossy(&redact_prefix(word, WORD_BYTES_MAX)).into_owned();
    if word.len() > WORD_BYTES_MAX {
        text + "…"
    } else {
        text
    }
}

/// Whether a command is audited.
pub fn is_audited_command(command: u16) -> bool {
    properties_of(command).has(Attribute::Audited)
}

/// Creates the file of a log if it is missing, and writes nothing.
///
/// # Errors
/// If [`Audit::begin`] would fail.
pub fn check_writable(path: &Path) -> io::Result<()> {
    Writer::open(path).map(drop)
}

impl Audit {
    /// Starts appending to `path`.
    ///
    /// # Errors
    /// If it cannot be opened.
    pub fn begin(&self, path: &Path) -> io::Result<()> {
        let (entries, taken) = flume::bounded(WAITING_MAX);
        let writer = Writer::open(path)?;
        std::thread::Builder::new()
            .name("audit".to_owned())
            .spawn(move || writer.run(&taken))?;
        // Only the first call in a process takes effect.
        let _ = self.entries.set(entries);
        self.record_server_event("start");
        Ok(())
    }

    /// Writes the remaining entries at shutdown.
    pub fn end(&self) {
        self.record_server_event("end");
        let (done, is_done) = flume::bounded(1);
        if self
            .entries
            .get()
            .is_some_and(|entries| entries.send_timeout(Line::End(done), END_WITHIN).is_ok())
        {
            let _ = is_done.recv_timeout(END_WITHIN);
        }
    }

    /// Reopens the file by its path, after external rotation.
    pub fn reopen(&self) {
        if let Some(entries) = self.entries.get()
            && entries.send_timeout(Line::Reopen, END_WITHIN).is_err()
        {
            tracing::error!("cannot reopen the audit or access log: its disk is too slow");
        }
    }

    /// Logs the server's start or end, so that readers can identify gaps.
    fn record_server_event(&self, what: &str) {
        let now_ms = SystemTime::now()
            .duration_since(SystemTime::UNIX_EPOCH)
            .map_or(0, |since| since.as_millis() as u64);
        let what = vec![
            format!("server {what}"),
            env!("CARGO_PKG_VERSION").to_owned(),
        ];
        self.enqueue(now_ms, b"", String::new(), None, what, "ok".to_owned());
    }

    /// Whether there is an audit log.
    #[inline]
    pub fn is_on(&self) -> bool {
        self.entries.get().is_some()
    }

    /// Queues an entry without blocking.
    pub fn enqueue(
        &self,
        now_ms: u64,
        user: &[u8],
        from: String,
        db: Option<u16>,
        what: Vec<String>,
        result: String,
    ) {
        let Some(entries) = self.entries.get() else {
            return;
        };
        let missing = self.missing.swap(0, Ordering::Relaxed);
        let entry = Entry {
            at: timestamp::show(now_ms),
            user: String::from_utf8_lossy(user).into_owned(),
            from,
            db,
            what,
            result,
            missing,
        };
        if let Err(
            TrySendError::Full(Line::Entry(entry)) | TrySendError::Disconnected(Line::Entry(entry)),
        ) = entries.try_send(Line::Entry(entry))
        {
            self.missing.fetch_add(entry.missing + 1, Ordering::Relaxed);
        }
    }

    /// Dropped entries that no line has reported yet.
    pub fn missing(&self) -> u64 {
        self.missing.load(Ordering::Relaxed)
    }
}

/// The state of the writer thread.
struct Writer {
    path: PathBuf,
    file: File,
    bytes: u64,
}

impl Writer {
    fn open(path: &Path) -> io::Result<Writer> {
        let file = OpenOptions::new()
            .create(true)
            .append(true)
            .mode(0o600)
            .open(path)?;
        let bytes = file.metadata()?.len();
        Ok(Writer {
            path: path.to_owned(),
            file,
            bytes,
        })
    }

    fn run(mut self, lines: &Receiver<Line>) {
        while let Ok(line) = lines.recv() {
            match line {
                Line::Entry(entry) => {
                    if let Err(error) = self.write(&entry) {
                        tracing::error!(
                            %error,
                            "cannot write audit log entry: {}",
                            UserData(format!("{entry:?}"))
                        );
                    }
                }
                Line::Reopen => match Writer::open(&self.path) {
                    Ok(writer) => self = writer,
                    Err(error) => tracing::error!(%error, "cannot reopen {}", self.path.display()),
                },
                Line::End(done) => {
                    let _ = self.file.sync_data();
                    let _ = done.send(());
                }
            }
        }
    }

    fn write(&mut self, entry: &Entry) -> io::Result<()> {
        let mut line = serde_json::to_vec(entry)?;
        line.push(b'\n');
        if self.bytes + line.len() as u64 > FILE_BYTES_MAX {
            self.rotate()?;
        }
        self.file.write_all(&line)?;
        self.bytes += line.len() as u64;
        Ok(())
    }

    /// Rotates the files: `audit.log` becomes `audit.log.1`, and so on. The oldest is deleted.
    fn rotate(&mut self) -> io::Result<()> {
        let name = |number: u32| {
            let mut name = self.path.clone().into_os_string();
            if number > 0 {
                name.push(format!(".{number}"));
            }
            PathBuf::from(name)
        };
        for number in (0..FILES_RETAINED)
            .rev()
            .filter(|number| name(*number).exists())
        {
            std::fs::rename(name(number), name(number + 1))?;
        }
        *self = Writer::open(&self.path)?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_file_is_rotated() {
        let folder = std::env::temp_dir().join(format!("corewheel-audit-{}", std::process::id()));
        std::fs::create_dir_all(&folder).unwrap();
        let path = folder.join("audit.log");
        let mut writer = Writer::open(&path).unwrap();
        let entry = |what: &str| Entry {
            at: timestamp::show(0),
            user: "default".into(),
            from: "127.0.0.1:1".into(),
            db: None,
            what: vec!["FLUSHALL".into(), what.into()],
            result: "ok".into(),
            missing: 0,
        };
        for turn in 0..12 {
            writer.bytes = FILE_BYTES_MAX;
            writer.write(&entry(&turn.to_string())).unwrap();
        }
        let line = |name: &str| std::fs::read_to_string(folder.join(name)).unwrap_or_default();
        assert!(
            line("audit.log").contains("\"11\"")
                && line("audit.log.1").contains("\"10\"")
                && line("audit.log.8").contains("\"3\"")
        );
        assert!(!folder.join("audit.log.9").exists());
        assert_eq!(
            line("audit.log"),
            "{\"at\":\"1970-01-01T00:00:00.000Z\",\"user\":\"default\",\"from\":\"127.0.0.1:1\",\
             \"what\":[\"FLUSHALL\",\"11\"],\"result\":\"ok\"}\n"
        );
        std::fs::remove_dir_all(&folder).unwrap();
    }

    #[test]
    fn dropped_entries_are_counted_in_the_next_line() {
        let audit = Audit::default();
        let (entries, taken) = flume::bounded(1);
        audit.entries.set(entries).unwrap();
        let enqueue = || audit.enqueue(0, b"default", "?".into(), None, vec![], "ok".into());
        (0..3).for_each(|_| enqueue());
        let missing_of_next = || match taken.recv().unwrap() {
            Line::Entry(entry) => entry.missing,
            Line::Reopen | Line::End(_) => unreachable!("the test sends only entries"),
        };
        assert_eq!((audit.missing(), missing_of_next()), (2, 0));
        enqueue();
        assert_eq!((audit.missing(), missing_of_next()), (0, 2));
    }
}
