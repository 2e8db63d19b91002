//! `corewheel export`: writes a running server's keys to a file.
//!
//! Keys are read with `SCAN`, so the file is not a point-in-time snapshot. It is synced and read
//! back before it is renamed into place.

pub(crate) mod formats;
mod lua;
mod omitted;
mod target;
mod usage;

use super::import::probe::scan_page;
use super::import::report::columns;
use super::progress::Progress;
use super::{Outcome, Stop, ToolError, conclude, now_ms, partial};
use crate::server::{ADDRESS_FLAGS, OwnFlags, PASSWORD_FLAGS};
use crate::value::{Decoded, Value};
use clap::Args;
use client::target::TargetOptions;
use config::args::human_bytes;
use formats::{Format, Sink, count_again};
use shards::rdb;
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::fs::{self, File};
use std::hash::{BuildHasher, RandomState};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use target::{Support, Target};
use upstream::{Answer, Peer};
use usage::UsageQuery;
use wire::error::is_unknown_command;
use wire::{Code, put_request};

/// The environment variable for the source's password, as an alternative to a file.
const FROM_PASSWORD: &str = "COREWHEEL_FROM_PASSWORD";
/// Limits on one pipelined batch. It must fit in the socket buffers, or both sides could block on
/// writing.
const GROUP_BYTES: usize = 16 * 1024;
const GROUP_KEYS: usize = 128;
/// An upper bound on a request's size without its key.
const REQUEST_OVERHEAD_BYTES: usize = 64;

/// Export all databases of a running server to an RDB, JSON Lines or CSV file.
///
/// The server keeps serving, so the file is not a point-in-time snapshot. Only its owner can read
/// the file.
#[derive(Args)]
#[command(
    after_help = EXAMPLES,
    disable_help_flag = true,
    mut_arg("db", |flag| flag.hide(true))
)]
pub struct ExportOptions {
    /// Output format.
    #[arg(value_enum)]
    format: Format,

    /// The file to write.
    #[arg(value_name = "FILE")]
    file: PathBuf,

    /// The running server to read, instead of --host and --port.
    #[arg(long, value_name = "HOST:PORT", conflicts_with_all = ADDRESS_FLAGS)]
    from: Option<String>,

    /// The same as --password-file. COREWHEEL_FROM_PASSWORD may hold the password instead.
    #[arg(long, value_name = "FILE", conflicts_with_all = PASSWORD_FLAGS)]
    from_password_file: Option<PathBuf>,

    /// Server that will load an RDB file, such as redis-8.8, valkey-9.1 or corewheel. What it
    /// cannot load is skipped [default: everything, encoded for redis-7.4].
    #[arg(long, value_name = "SERVER-VERSION", value_parser = Target::parse)]
    target: Option<Target>,

    /// Accept a server that holds only part of a cluster's keys.
    #[arg(long)]
    partial: bool,

    /// Add a `dump` column to CSV, which preserves hash field expiry and stream consumer groups.
    #[arg(long)]
    dump_column: bool,

    /// Replace the file if it exists.
    #[arg(long)]
    force: bool,

    /// Hide the progress display.
    #[arg(long, short)]
    quiet: bool,

    #[command(flatten)]
    server: TargetOptions,
}

const EXAMPLES: &str = "Examples:
  corewheel export rdb dump.rdb
  corewheel export jsonl keys.jsonl -h cache-1.example -p 6380 --askpass

Exit codes: 0 success; 1 failure; 2 usage error; 3 finished, but incomplete (see the report); 4 \
    interrupted by a signal.
The file is only created with code 0 or 3.";

/// How much of a skipped library's first line, which has its name, is shown.
const LIBRARY_HEADER_BYTES_MAX: usize = 200;
/// How many skipped keys are named per database.
const NAMED_MAX: u64 = 20;

/// Runs `corewheel export`.
pub fn run(options: ExportOptions) -> ExitCode {
    conclude(|stop| {
        let own_flags = OwnFlags {
            flag: "--from",
            address: options.from.as_deref(),
            password_file: options.from_password_file.as_deref(),
            password_variable: FROM_PASSWORD,
        };
        let server = own_flags.resolve(&options.server, false)?;
        let is_special = fs::metadata(&options.file).is_ok_and(|file| !file.is_file());
        if is_special
            || ["-", "/dev/stdout"]
                .map(Path::new)
                .contains(&options.file.as_path())
        {
            let name = options.file.display();
            return Err(ToolError::usage(format!(
                "cannot export to {name}: name a regular file, which is read back for verification"
            )));
        }
        if options.file.exists() && !options.force {
            return Err(ToolError::usage(format!(
                "{} exists; replace it with --force",
                options.file.display()
            )));
        }
        let mut peer = server.open("source")?;
        let is_partial = partial::detect(&mut peer)?;
        let is_corewheel = peer
            .info("server")?
            .lines()
            .any(|line| line.starts_with("corewheel_version:"));
        let omitted = if is_corewheel {
            omitted::find(&mut peer, options.format)?
        } else {
            Vec::new()
        };
        let draft = Draft::of(&options.file);
        let output = draft.open()?;
        let progress = Progress::new("export", None, options.quiet);
        // Only Corewheel loads the text formats.
        let target = if options.format == Format::Rdb {
            options.target.unwrap_or(Target::DEFAULT)
        } else {
            Target::COREWHEEL
        };
        let sink =
            Sink::begin(options.format, target.dialect, options.dump_column, output).map_err(
                ToolError::step(format_args!("cannot write {}", options.file.display())),
            )?;
        let caveat = match options.format {
            Format::Rdb if options.target.is_none() => Some(Caveat::Dialect),
            Format::Csv if !options.dump_column => Some(Caveat::Metadata),
            _ => None,
        };
        let mut export = Export {
            caveat,
            target,
            is_target_named: options.target.is_some(),
            conditions: BTreeSet::new(),
            has_skipped_library: false,
            unsupported: Vec::new(),
            usage_query: None,
            peer,
            sink,
            progress,
            stop,
            counts: BTreeMap::new(),
            seen: None,
            bytes: 0,
            name: options.file.clone(),
        };
        // Otherwise the export would make every key seem hot. Redis before 7.2 refuses this.
        export.peer.call(&[b"CLIENT", b"NO-TOUCH", b"ON"])?;
        // The other formats have no place for these.
        if options.format == Format::Rdb {
            export.usage_query = UsageQuery::for_source(&mut export.peer)?;
            export.libraries()?;
        }
        if !export.databases(is_corewheel)? {
            println!("stopped; nothing was written");
            return Ok(Outcome::Stopped);
        }
        let outcome = export.finish(draft, options.format)?;
        omitted
            .iter()
            .for_each(|kind| eprintln!("warning: not exported: {kind}"));
        if is_corewheel {
            println!(
                "an export holds no users or namespace definitions; `corewheel backup` saves all \
                 kinds of data"
            );
        }
        Ok(if is_partial && !options.partial {
            partial::incomplete(outcome)
        } else {
            outcome
        })
    })
}

/// The temporary output file, removed unless it is renamed into place.
struct Draft {
    place: PathBuf,
    draft: PathBuf,
}

impl Draft {
    fn of(place: &Path) -> Draft {
        Draft {
            place: place.to_owned(),
            draft: base::temporary::beside(place),
        }
    }

    fn open(&self) -> Result<File, ToolError> {
        // A leftover file would keep its permissions.
        let _ = fs::remove_file(&self.draft);
        File::options()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&self.draft)
            .map_err(ToolError::step(format_args!(
                "cannot write {}",
                self.draft.display()
            )))
    }

    /// Renames the file into place and syncs the directory.
    fn keep(self) -> Result<(), ToolError> {
        let folder = self
            .place
            .parent()
            .filter(|folder| !folder.as_os_str().is_empty())
            .unwrap_or(Path::new("."));
        let moved =
            fs::rename(&self.draft, &self.place).and_then(|()| File::open(folder)?.sync_all());
        moved.map_err(ToolError::step(format_args!(
            "cannot write {}",
            self.place.display()
        )))
    }
}

impl Drop for Draft {
    fn drop(&mut self) {
        // After `keep`, the temporary file no longer exists.
        let _ = fs::remove_file(&self.draft);
    }
}

/// Counts of one database.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Counts {
    found: u64,
    written: u64,
    /// Deleted or expired between the scan and the read.
    gone: u64,
    skipped: u64,
}

/// 128-bit hashes of the exported keys, because Redis' `SCAN` may return a key twice.
struct Seen {
    keyed: [RandomState; 2],
    keys: HashSet<(u64, u64)>,
}

impl Seen {
    /// Returns true if the key is new.
    fn insert(&mut self, key: &[u8]) -> bool {
        let [first, second] = &self.keyed;
        self.keys
            .insert((first.hash_one(key), second.hash_one(key)))
    }
}

/// The command that reads a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reading {
    /// Reads a string value.
    Get,
    /// Reads any value, as a `RESTORE` payload.
    Dump,
}

impl Reading {
    fn name(self) -> &'static [u8] {
        match self {
            Reading::Get => b"GET",
            Reading::Dump => b"DUMP",
        }
    }
}

/// A limitation of the chosen options, reported at the first key that it affects.
#[derive(Clone, Copy)]
enum Caveat {
    Dialect,
    Metadata,
}

impl Caveat {
    fn warning(self, value: &rdb::Collection<'_>) -> Option<&'static str> {
        match self {
            Caveat::Dialect => value.depends_on_dialect().then_some(
                "is encoded for Redis 7.4 to 8.6; other servers may reject it or crash, so name \
                 yours with --target",
            ),
            Caveat::Metadata => value.has_metadata().then_some(
                "has field expiry times or stream metadata, which CSV keeps only with \
                 --dump-column",
            ),
        }
    }
}

/// An export in progress.
struct Export {
    caveat: Option<Caveat>,
    target: Target,
    is_target_named: bool,
    /// Why the target may be unable to load the file.
    conditions: BTreeSet<&'static str>,
    has_skipped_library: bool,
    /// Skipped keys that have not been reported yet, with the reasons.
    unsupported: Vec<(Vec<u8>, &'static str)>,
    usage_query: Option<UsageQuery>,
    peer: Peer,
    sink: Sink,
    progress: Progress,
    stop: Stop,
    counts: BTreeMap<u32, Counts>,
    /// `None` if the source's `SCAN` never repeats a key.
    seen: Option<Seen>,
    /// Bytes read so far.
    bytes: u64,
    name: PathBuf,
}

impl Export {
    /// Returns the reason to skip an item, if there is one.
    fn admit(&mut self, support: Support) -> Option<&'static str> {
        match support {
            Support::Always => None,
            Support::Never(reason) if self.is_target_named => Some(reason),
            // Without `--target`, the file may be meant for Corewheel, so nothing is left out.
            Support::Never(reason) | Support::Conditional(reason) => {
                self.conditions.insert(reason);
                None
            }
        }
    }

    /// Writes the server's function libraries, if the format supports them.
    fn libraries(&mut self) -> Result<(), ToolError> {
        let payload = match self.peer.call(&[b"FUNCTION", b"DUMP"])? {
            Answer::Bulk(payload) => payload,
            // Functions were added in Redis 7.0.
            Answer::Error(text) if is_unknown_command(&text) => return Ok(()),
            Answer::Error(text) if Code::of(&text) == Code::NoPerm => {
                eprintln!("functions are not exported: {text}");
                return Ok(());
            }
            Answer::Error(text) => return Err(self.peer.refused(&text).into()),
            _ => return Err(self.peer.nonsense().into()),
        };
        for code in rdb::decode_functions(&payload).map_err(|_| self.peer.nonsense())? {
            if let Some(reason) = self.admit(self.target.library(&code)) {
                let header: Vec<u8> = code
                    .iter()
                    .copied()
                    .take(LIBRARY_HEADER_BYTES_MAX)
                    .take_while(|byte| *byte != b'\n')
                    .collect();
                eprintln!("skipped library \"{}\": {reason}", header.escape_ascii());
                self.has_skipped_library = true;
                continue;
            }
            self.sink
                .library(&code)
                .map_err(ToolError::step(format_args!(
                    "cannot write {}",
                    self.name.display()
                )))?;
        }
        Ok(())
    }

    /// Writes every database. Returns false if a signal interrupted it.
    fn databases(&mut self, scans_once: bool) -> Result<bool, ToolError> {
        for (db, keys) in self.peer.key_counts()? {
            self.seen = (!scans_once).then(|| Seen {
                keyed: Default::default(),
                keys: HashSet::new(),
            });
            self.peer.demand(&[b"SELECT", db.to_string().as_bytes()])?;
            self.counts.insert(db, Counts::default());
            self.conditions.extend(self.target.database_condition(db));
            self.sink
                .database(db, keys)
                .map_err(ToolError::step(format_args!(
                    "cannot write {}",
                    self.name.display()
                )))?;
            let mut cursor = b"0".to_vec();
            loop {
                let (next, keys) = self.scan(&cursor)?;
                self.keys(db, keys)?;
                if self.stop.is_wanted() {
                    return Ok(false);
                }
                cursor = next;
                if cursor == b"0" {
                    break;
                }
            }
        }
        Ok(true)
    }

    fn scan(&mut self, cursor: &[u8]) -> Result<(Vec<u8>, Vec<Vec<u8>>), ToolError> {
        let (next, mut keys) = scan_page(&mut self.peer, cursor)?;
        keys.retain(|key| self.seen.as_mut().is_none_or(|seen| seen.insert(key)));
        Ok((next, keys))
    }

    /// Exports keys in batches. Most are strings and are read with `GET`; the rest are read again
    /// with `DUMP`.
    fn keys(&mut self, db: u32, keys: Vec<Vec<u8>>) -> Result<(), ToolError> {
        let requests_per_key = 2 + usize::from(self.usage_query.is_some());
        let mut rest = &keys[..];
        while !rest.is_empty() {
            let mut bytes = 0;
            let mut group = Vec::new();
            for key in rest.iter().take(GROUP_KEYS) {
                bytes += requests_per_key * (key.len() + REQUEST_OVERHEAD_BYTES);
                // A key that exceeds the batch size is sent alone, without pipelining.
                if !group.is_empty() && bytes > GROUP_BYTES {
                    break;
                }
                group.push(&key[..]);
            }
            rest = &rest[group.len()..];
            let others = self.group(db, &group, Reading::Get)?;
            self.group(db, &others, Reading::Dump)?;
            for (key, reason) in self.unsupported.drain(..) {
                let kind = if let Answer::Status(kind) = self.peer.call(&[b"TYPE", &key])? {
                    kind
                } else {
                    "value".into()
                };
                eprintln!(
                    "skipped {kind}, key \"{}\" in database {db}: {reason}",
                    key.escape_ascii()
                );
            }
        }
        Ok(())
    }

    /// Exports one batch of keys. Returns those that `GET` rejected as not being strings.
    fn group<'k>(
        &mut self,
        db: u32,
        keys: &[&'k [u8]],
        reading: Reading,
    ) -> Result<Vec<&'k [u8]>, ToolError> {
        let mut requests = Vec::new();
        for key in keys {
            if let Some(query) = self.usage_query {
                put_request(&mut requests, &query.request(key));
            }
            put_request(&mut requests, &[b"PEXPIRETIME", key]);
            put_request(&mut requests, &[reading.name(), key]);
        }
        let one_by_one = requests.len() > GROUP_BYTES;
        if !one_by_one {
            self.peer.send(&requests)?;
        }
        let mut others = Vec::new();
        for key in keys {
            if let Some(query) = self.usage_query {
                let answer = if one_by_one {
                    self.peer.call(&query.request(key))?
                } else {
                    self.peer.answer()?
                };
                self.sink.set_usage(query.usage(&answer));
            }
            let (expiry, value) = if one_by_one {
                (
                    self.peer.call(&[b"PEXPIRETIME", key])?,
                    self.peer.call(&[reading.name(), key])?,
                )
            } else {
                (self.peer.answer()?, self.peer.answer()?)
            };
            if matches!(&value, Answer::Error(text) if Code::of(text) == Code::WrongType) {
                others.push(*key);
            } else {
                self.key(db, key, &expiry, value, reading)?;
            }
        }
        Ok(others)
    }

    fn key(
        &mut self,
        db: u32,
        key: &[u8],
        expiry: &Answer,
        value: Answer,
        reading: Reading,
    ) -> Result<(), ToolError> {
        self.counts.entry(db).or_default().found += 1;
        let expires_at_ms = match expiry {
            Answer::Integer(-1) => None,
            Answer::Integer(-2) => Some(0),
            Answer::Integer(at_ms @ 0..) => Some(*at_ms as u64),
            Answer::Error(text) => return Err(self.peer.refused(text).into()),
            _ => return Err(self.peer.nonsense().into()),
        };
        match value {
            Answer::Bulk(value) if expires_at_ms.is_none_or(|at_ms| at_ms > now_ms()) => {
                self.bytes += (key.len() + value.len()) as u64;
                match reading {
                    Reading::Get => self.write(db, key, &Value::String(&value), expires_at_ms)?,
                    Reading::Dump => match Decoded::of(&value) {
                        Some(decoded) => self.write(db, key, &decoded.value(), expires_at_ms)?,
                        None => self.skip(db, key, "unsupported type or encoding"),
                    },
                }
            }
            Answer::Bulk(_) | Answer::Null => self.counts.entry(db).or_default().gone += 1,
            Answer::Error(text) => return Err(self.peer.refused(&text).into()),
            _ => return Err(self.peer.nonsense().into()),
        }
        let items = self.counts.values().map(|counts| counts.found).sum();
        self.progress.set(self.bytes, items);
        Ok(())
    }

    fn write(
        &mut self,
        db: u32,
        key: &[u8],
        value: &Value<'_>,
        expires_at_ms: Option<u64>,
    ) -> Result<(), ToolError> {
        if let Some(reason) = self.admit(self.target.value(value)) {
            self.skip(db, key, reason);
            return Ok(());
        }
        if let Value::Collection(collection) = value
            && let Some(warning) = self.caveat.and_then(|caveat| caveat.warning(collection))
        {
            eprintln!("warning: key \"{}\" {warning}", key.escape_ascii());
            self.caveat = None;
        }
        self.sink
            .value(db, key, value, expires_at_ms)
            .map_err(ToolError::step(format_args!(
                "cannot write {}",
                self.name.display()
            )))?;
        self.counts.entry(db).or_default().written += 1;
        Ok(())
    }

    fn skip(&mut self, db: u32, key: &[u8], reason: &'static str) {
        let counts = self.counts.entry(db).or_default();
        counts.skipped += 1;
        if counts.skipped <= NAMED_MAX {
            self.unsupported.push((key.to_vec(), reason));
        }
    }

    /// Finishes and syncs the file, verifies it by reading it back, and renames it into place.
    fn finish(self, draft: Draft, format: Format) -> Result<Outcome, ToolError> {
        let failed = || ToolError::step(format!("cannot write {}", self.name.display()));
        let file = self.sink.end().map_err(failed())?;
        file.sync_all().map_err(failed())?;
        let bytes = file.metadata().map_err(failed())?.len();
        let again = count_again(format, &draft.draft)?;
        let written: BTreeMap<u32, u64> = self
            .counts
            .iter()
            .filter(|(_, counts)| counts.written > 0)
            .map(|(db, counts)| (*db, counts.written))
            .collect();
        if again != written {
            return Err(ToolError::new(format!(
                "verification failed: key counts per database are {again:?}, expected {written:?}"
            )));
        }
        draft.keep()?;
        self.progress.end();
        let mut rows = vec![
            [
                "database",
                "keys found",
                "written",
                "deleted or expired",
                "unsupported",
            ]
            .map(str::to_owned),
        ];
        rows.extend(self.counts.iter().map(|(db, counts)| {
            [
                u64::from(*db),
                counts.found,
                counts.written,
                counts.gone,
                counts.skipped,
            ]
            .map(|count| count.to_string())
        }));
        print!("{}", columns(&rows, 5));
        let state = if self.conditions.is_empty() {
            "verified"
        } else {
            "written"
        };
        println!(
            "{state}: {} keys in {}, {}",
            written.values().sum::<u64>(),
            self.name.display(),
            human_bytes(bytes)
        );
        let hint = if self.is_target_named {
            ""
        } else {
            "; see --target"
        };
        for condition in &self.conditions {
            eprintln!("warning: Redis or Valkey may refuse the whole file: {condition}{hint}");
        }
        let has_skipped =
            self.has_skipped_library || self.counts.values().any(|counts| counts.skipped > 0);
        Ok(if has_skipped {
            Outcome::Skipped
        } else {
            Outcome::Whole
        })
    }
}
