//! `corewheel export`: writes a running server's keys to a file.
//!
//! Keys are read with `SCAN`, so the file is not a point-in-time snapshot. It is synced and read
//! back before it is renamed into place.

pub(crate) mod formats;
mod lua;
mod omitted;
mod target;

use super::import::report::columns;
use super::progress::Progress;
use super::{Outcome, Stop, ToolError, conclude, now_ms};
use crate::deployment::{Deployment, Scan};
use crate::key_filter::KeyFilter;
use crate::key_reader::{self, Found, KeyReader};
use crate::search_indexes;
use crate::server::{ADDRESS_FLAGS, OwnFlags, PASSWORD_FLAGS};
use clap::Args;
use client::target::TargetOptions;
use config::args::human_bytes;
use formats::{Format, Sink, count_again};
use shards::rdb;
use shards::rdb::{Entry, Value};
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::fs::{self, File};
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use target::{Support, Target};

/// The environment variable for the source's password, as an alternative to a file.
const FROM_PASSWORD: &str = "COREWHEEL_FROM_PASSWORD";

/// Export all databases of a running server or cluster to an RDB, JSON Lines or CSV file.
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

    /// The server, any node of a cluster, or redis+sentinel://HOST:PORT/NAME, instead of --host and
    /// --port.
    #[arg(long, value_name = "HOST:PORT", conflicts_with_all = ADDRESS_FLAGS)]
    from: Option<String>,

    /// The same as --password-file. COREWHEEL_FROM_PASSWORD may hold the password instead.
    #[arg(long, value_name = "FILE", conflicts_with_all = PASSWORD_FLAGS)]
    from_password_file: Option<PathBuf>,

    /// Server that will load an RDB file, such as redis-8.8, valkey-9.1 or corewheel. What it
    /// cannot load is skipped [default: everything, encoded for redis-7.4].
    #[arg(long, value_name = "SERVER-VERSION", value_parser = Target::parse)]
    target: Option<Target>,

    /// Read only the named server, not the rest of its cluster.
    #[arg(long)]
    partial: bool,

    #[command(flatten)]
    filter: KeyFilter,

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
  corewheel export csv users.csv --match 'user:*'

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
        let extension = options.file.extension().unwrap_or_default();
        if crate::import::COMPRESSED_EXTENSIONS
            .iter()
            .any(|known| extension == *known)
        {
            return Err(ToolError::usage(format!(
                "export does not compress; name a file without .{}, and compress it afterwards",
                extension.display()
            )));
        }
        if options.file.exists() && !options.force {
            return Err(ToolError::usage(format!(
                "{} exists; replace it with --force",
                options.file.display()
            )));
        }
        let mut source = Deployment::open(server, "source", options.partial, stop.clone())?;
        let omitted = omitted::find(&mut source, options.format)?;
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
            has_skipped_definition: false,
            unsupported: Vec::new(),
            sink,
            progress,
            stop,
            counts: BTreeMap::new(),
            bytes: 0,
            name: options.file.clone(),
        };
        // Otherwise the export would make every key seem hot.
        source.set_no_touch(true)?;
        let mut reader = KeyReader::default();
        // The other formats have no place for these.
        if options.format == Format::Rdb {
            reader = KeyReader::with_usage(&mut source)?;
            export.libraries(&mut source)?;
            export.indexes(&mut source)?;
        }
        for (db, keys) in source.key_counts()? {
            export.begin_database(db, keys)?;
            if !export.database(&mut source, reader, &options.filter, db)? {
                println!("stopped; nothing was written");
                return Ok(Outcome::Stopped);
            }
        }
        let outcome = export.finish(draft, options.format)?;
        omitted
            .iter()
            .for_each(|kind| eprintln!("warning: not exported: {kind}"));
        if source.is_corewheel() {
            println!(
                "an export holds no users or namespace definitions; `corewheel backup` saves all \
                 kinds of data"
            );
        }
        Ok(outcome.unless_unassigned(source.unassigned_slots()))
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

/// 128-bit hashes of the exported keys, because a scan may return a key twice.
#[derive(Default)]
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

/// A limitation of the chosen options, reported at the first key that it affects.
#[derive(Clone, Copy)]
enum Caveat {
    Dialect,
    Metadata,
}

impl Caveat {
    fn warning(self, value: &rdb::Collection<'_>) -> Option<&'static str> {
        match self {
            Caveat::Dialect if value.has_producers() => Some(
                "loses what XADD IDMP remembers; keep it with --target redis-8.8 or --target \
                 corewheel",
            ),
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
    has_skipped_definition: bool,
    /// Skipped keys that have not been reported yet, with the reasons.
    unsupported: Vec<(Vec<u8>, &'static str)>,
    sink: Sink,
    progress: Progress,
    stop: Stop,
    counts: BTreeMap<u32, Counts>,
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

    fn write_error(&self) -> impl FnOnce(io::Error) -> ToolError + use<> {
        ToolError::step(format!("cannot write {}", self.name.display()))
    }

    fn libraries(&mut self, source: &mut Deployment) -> Result<(), ToolError> {
        for code in key_reader::read_libraries(source)? {
            if let Some(reason) = self.admit(self.target.library(&code)) {
                let header: Vec<u8> = code
                    .iter()
                    .copied()
                    .take(LIBRARY_HEADER_BYTES_MAX)
                    .take_while(|byte| *byte != b'\n')
                    .collect();
                eprintln!("skipped library \"{}\": {reason}", header.escape_ascii());
                self.has_skipped_definition = true;
                continue;
            }
            self.sink.library(&code).map_err(self.write_error())?;
        }
        Ok(())
    }

    /// Writes the search indexes in auxiliary fields, which `corewheel import` reads.
    fn indexes(&mut self, source: &mut Deployment) -> Result<(), ToolError> {
        for index in search_indexes::read(source)? {
            let name = index.name.escape_ascii();
            let Some(commands) = index.commands else {
                eprintln!("skipped search index \"{name}\": cannot read its definition");
                self.has_skipped_definition = true;
                continue;
            };
            for command in commands {
                let written = self.sink.search_command(index.db, &command);
                written.map_err(self.write_error())?;
            }
            if self.target != Target::COREWHEEL {
                eprintln!(
                    "warning: Redis and Valkey load search index \"{name}\" only through \
                     `corewheel import`"
                );
            }
        }
        Ok(())
    }

    fn begin_database(&mut self, db: u32, keys: u64) -> Result<(), ToolError> {
        self.counts.insert(db, Counts::default());
        self.conditions.extend(self.target.database_condition(db));
        self.sink.database(db, keys).map_err(self.write_error())
    }

    /// Writes the keys of a database. Returns false if a signal interrupted it.
    fn database(
        &mut self,
        source: &mut Deployment,
        reader: KeyReader,
        filter: &KeyFilter,
        db: u32,
    ) -> Result<bool, ToolError> {
        let scans_once = source.is_corewheel() && !source.can_fail_over();
        let mut seen = Seen::default();
        let mut scan = Scan::of_database(db);
        while let Some((_, mut keys)) = scan.next_page(source)? {
            keys.retain(|key| filter.includes(key) && (scans_once || seen.insert(key)));
            reader.read(source, db, &keys, |key, found| self.key(db, key, found))?;
            for (key, reason) in self.unsupported.drain(..) {
                let kind = key_reader::type_name(source, db, &key)?;
                eprintln!(
                    "skipped {kind}, key \"{}\" in database {db}: {reason}",
                    key.escape_ascii()
                );
            }
            let items = self.counts.values().map(|counts| counts.found).sum();
            self.progress.set(self.bytes, items);
            if self.stop.is_wanted() {
                return Ok(false);
            }
        }
        if !scan.is_settled() {
            eprintln!(
                "warning: slots moved during each of three scans; a key that moved every time \
                 may be missing"
            );
        }
        Ok(true)
    }

    fn key(&mut self, db: u32, key: &[u8], found: Found<'_>) -> Result<(), ToolError> {
        self.counts.entry(db).or_default().found += 1;
        match found {
            Found::Key(entry, usage, bytes)
                if entry.expires_at_ms.is_none_or(|at_ms| at_ms > now_ms()) =>
            {
                self.bytes += (key.len() + bytes) as u64;
                self.write(entry, usage)?;
            }
            Found::Key(..) | Found::Absent => self.counts.entry(db).or_default().gone += 1,
            Found::Unsupported => self.skip(db, key, "unsupported type or encoding"),
        }
        Ok(())
    }

    fn write(&mut self, entry: Entry<'_>, usage: rdb::KeyUsage) -> Result<(), ToolError> {
        let Entry {
            db,
            key,
            value,
            expires_at_ms,
        } = entry;
        if let Some(reason) = self.admit(self.target.value(&value)) {
            self.skip(db, key, reason);
            return Ok(());
        }
        if let Value::Collection(collection) = &value
            && let Some(warning) = self.caveat.and_then(|caveat| caveat.warning(collection))
        {
            eprintln!("warning: key \"{}\" {warning}", key.escape_ascii());
            self.caveat = None;
        }
        self.sink.set_usage(usage);
        let written = self.sink.value(db, key, &value, expires_at_ms);
        written.map_err(|error| self.write_error()(error))?;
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
            self.has_skipped_definition || self.counts.values().any(|counts| counts.skipped > 0);
        Ok(if has_skipped {
            Outcome::Skipped
        } else {
            Outcome::Whole
        })
    }
}
