//! `corewheel import`: loads RDB, AOF, CSV or JSON Lines files, or a live server's data, into a
//! running server.

pub mod abandoned;
pub(crate) mod checkpoint;
pub(crate) mod commands;
mod etcd;
mod expiry;
pub(crate) mod files;
mod guard;
pub(crate) mod pipeline;
pub(crate) mod probe;
pub(crate) mod psync;
mod reference;
pub(crate) mod report;
pub mod staging;
pub mod startup;
mod text;
pub(crate) mod verify;
mod verify_files;

use super::export::formats::Format;
use super::progress::Progress;
use super::{Outcome, Stop, ToolError, conclude};
use crate::server::{ADDRESS_FLAGS, OwnFlags, PASSWORD_FLAGS, Server};
use crate::value::{Entry, extension_of};
use checkpoint::{Position, PositionFile};
use clap::{Args, ValueEnum};
use client::TlsConfig;
use client::target::TargetOptions;
use commands::{Commands, Replay};
use files::Parts;
use guard::Guard;
use pipeline::Pipeline;
use probe::{ExpiryRules, Scan};
use shards::rdb::{self, Item, Reader};
use std::collections::HashSet;
use std::ffi::OsString;
use std::fs::File;
use std::io::{BufRead, BufReader, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};
use upstream::{Address, Next, Password, Peer, Requests, stream_database};
use verify::{KeyState, Verification};

/// Environment variables for the passwords, as an alternative to files.
const TO_PASSWORD: &str = "COREWHEEL_TO_PASSWORD";
const FROM_PASSWORD: &str = "COREWHEEL_FROM_PASSWORD";
/// How often the position is saved. After an interruption, anything imported since then is imported
/// again.
const SAVE_EVERY: Duration = Duration::from_secs(1);
/// Items between progress checks.
const ITEMS_PER_CHECK: u32 = 256;
/// What the report calls the commands at the end of an AOF that a crash has cut off.
const TRUNCATED_COMMAND: &str = "truncated command";
const UNFINISHED_COMMAND: &str = "command of an unfinished transaction";

/// Import data from a file or from a running Redis, Valkey or etcd server.
///
/// Data is written through a client connection, so the target's durability setting applies. Run the
/// same command again to resume an interrupted import.
#[derive(Args)]
#[command(
    after_help = EXAMPLES,
    disable_help_flag = true,
    mut_arg("db", |flag| flag.hide(true))
)]
pub struct ImportOptions {
    /// An RDB, AOF, CSV or JSON Lines file, an AOF directory or manifest, redis://HOST:PORT or
    /// etcd[s]://[USER@]HOST:PORT[,...].
    #[arg(value_name = "SOURCE")]
    source: OsString,

    /// The running server to import into, instead of --host and --port.
    #[arg(long, value_name = "HOST:PORT", conflicts_with_all = ADDRESS_FLAGS)]
    to: Option<String>,

    /// How to treat keys that already exist. AOF files and live sources need an empty target or
    /// `replace`.
    #[arg(long, value_enum, default_value_t = Existing::Keep)]
    existing: Existing,

    /// Keep replicating from a live source until interrupted.
    #[arg(long)]
    pub(super) follow: bool,

    /// Accept a live source that holds only part of a cluster's keys.
    #[arg(long)]
    partial: bool,

    /// The namespace that receives the keys of an etcd source [default: 0].
    #[arg(long, value_name = "NAME")]
    namespace: Option<String>,

    /// The same as --password-file. COREWHEEL_TO_PASSWORD may hold the password instead.
    #[arg(long, value_name = "FILE", conflicts_with_all = PASSWORD_FLAGS)]
    to_password_file: Option<PathBuf>,

    /// File containing the source's password (alternatively, set COREWHEEL_FROM_PASSWORD).
    #[arg(long, value_name = "FILE")]
    from_password_file: Option<PathBuf>,

    /// File that records progress [default: SOURCE.position; none for a live source].
    #[arg(long, value_name = "FILE")]
    position: Option<PathBuf>,

    /// Ignore the position file, or discard an unfinished import from etcd, and start over.
    #[arg(long)]
    pub(super) restart: bool,

    /// Skip comparing the target with the source.
    #[arg(long)]
    pub(super) no_verify: bool,

    /// Hide the progress display.
    #[arg(long, short)]
    quiet: bool,

    #[command(flatten)]
    target: TargetOptions,
}

/// How to treat keys that already exist in the target.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Existing {
    /// Keep the existing value.
    Keep,
    /// Overwrite the existing value.
    Replace,
}

const EXAMPLES: &str = "Examples:
  corewheel import /var/lib/redis/dump.rdb -p 6380
  corewheel import /var/lib/redis/appendonlydir -p 6380 --existing replace
  corewheel import redis://10.0.0.5:6379 --to 127.0.0.1:6380 --follow
  corewheel import etcd://10.0.0.5:2379 --to 127.0.0.1:6380 --follow    # to cut over, run it \
    again without --follow

Exit codes: 0 success; 1 import or verification failed; 2 usage error; 3 finished, but some items \
    were skipped (see the report);
4 interrupted by a signal (run the same command to resume).";

/// Runs `corewheel import`.
pub fn run(options: ImportOptions) -> ExitCode {
    conclude(|stop| {
        if let Some(source) = options
            .source
            .to_str()
            .filter(|source| source.starts_with("etcd://") || source.starts_with("etcds://"))
        {
            return etcd::run(&options, source, &stop);
        } else if options
            .source
            .to_str()
            .is_some_and(|source| source.starts_with("http://") || source.starts_with("https://"))
        {
            return Err(ToolError::usage(
                "SOURCE cannot be an HTTP URL; for etcd, write etcd:// or etcds://",
            ));
        } else if options.namespace.is_some() {
            return Err(ToolError::usage(
                "--namespace needs an etcd:// source; other sources name their own databases",
            ));
        }
        if let Some(address) = options.live_source() {
            let (address, tls) = options.source_server(address)?;
            let password = Password::find(options.from_password_file.as_deref(), FROM_PASSWORD)?;
            return psync::run(
                &options,
                &address,
                password.as_ref(),
                tls.as_ref(),
                PositionFile::new(options.position.clone()),
                stop,
            );
        }
        if options.follow {
            return Err(ToolError::usage(
                "--follow needs a running server as the source: redis://host:port or \
                 etcd://host:port",
            ));
        }
        let source = Path::new(&options.source);
        let ends_with_port = |text: &str| {
            text.rsplit_once(':')
                .is_some_and(|(_, port)| port.parse::<u16>().is_ok())
        };
        if !source.exists() && source.to_str().is_some_and(ends_with_port) {
            return Err(ToolError::usage(
                "SOURCE is not a file; for a running server, write redis://HOST:PORT",
            ));
        }
        let parts = Parts::of(source)?;
        let file = PositionFile::new(Some(
            options
                .position
                .clone()
                .unwrap_or_else(|| position_beside(source)),
        ));
        let position = begin(&file, &options, &parts)?;
        let mut import = Import::connect(&options, stop, file, position, Some(parts.bytes))?;
        let first = &parts.files[0];
        let head = files::open(first)?
            .fill_buf()
            .map_err(ToolError::step("cannot read the source"))?
            .to_vec();
        let whole = match text::detect(first, &head) {
            Some(format) => import.text_file(format, first, !options.no_verify)?,
            None => {
                files::require_redis_data(first, &head)?;
                import.replay_files(&parts)?
                    && (options.no_verify || import.verify_files(&parts)?)
            }
        };
        import.conclude(whole, !options.no_verify)
    })
}

impl ImportOptions {
    /// Parses the address of a live source. If only the target uses TLS, the TLS options are meant
    /// for that.
    fn source_server(&self, address: &str) -> Result<(Address, Option<TlsConfig>), ToolError> {
        let tls = &self.target.tls;
        if !tls.tls && !address.starts_with("rediss://") && self.target_wants_tls() {
            return Ok((Address::parse("SOURCE", address)?, None));
        }
        Ok(Address::parse_with_tls("SOURCE", address, tls)?)
    }

    fn target_wants_tls(&self) -> bool {
        self.own_flags().wants_tls(&self.target)
    }

    fn own_flags(&self) -> OwnFlags<'_> {
        OwnFlags {
            flag: "--to",
            address: self.to.as_deref(),
            password_file: self.to_password_file.as_deref(),
            password_variable: TO_PASSWORD,
        }
    }

    fn target_server(&self) -> Result<Server, ToolError> {
        let source_wants_tls = self
            .live_source()
            .is_some_and(|source| source.starts_with("rediss://"));
        self.own_flags().resolve(&self.target, source_wants_tls)
    }

    fn live_source(&self) -> Option<&str> {
        self.source
            .to_str()
            .filter(|source| source.starts_with("redis://") || source.starts_with("rediss://"))
    }
}

fn position_beside(source: &Path) -> PathBuf {
    let mut name = source.as_os_str().to_owned();
    while name.as_encoded_bytes().ends_with(b"/") {
        name = name.to_string_lossy().trim_end_matches('/').into();
    }
    name.push(".position");
    name.into()
}

/// The starting position: the beginning, or where an interrupted import of the same files stopped.
fn begin(
    file: &PositionFile,
    options: &ImportOptions,
    parts: &Parts,
) -> Result<Position, ToolError> {
    let shown = || file.path().unwrap_or(Path::new("")).display().to_string();
    let Some(mut found) = file.load()?.filter(|_| !options.restart) else {
        return Ok(Position::start(parts.identity.clone()));
    };
    if found.source != parts.identity {
        return Err(ToolError::new(format!(
            "{} does not match the source files; start over with --restart",
            shown()
        )));
    }
    // The target has restored the expiry times of a killed run, so keys that the rest of the files
    // renew may be gone.
    let is_cut_short = found.suspension.is_guarded && found.part < parts.files.len();
    let may_lack_keys = is_cut_short && found.suspension.in_use;
    let is_in_base = found.keys.is_some();
    if found.unsure || (may_lack_keys && !is_in_base) {
        return Err(ToolError::new(format!(
            "the previous import ended during command replay and cannot be resumed; empty the \
             target and use --restart ({})",
            shown()
        )));
    }
    // Keys that it sent after its last save must be suspended again, even if nothing was before.
    found.replaces_own_keys |= is_cut_short && found.started_empty;
    if may_lack_keys {
        eprintln!(
            "starting over, because the previous import was killed and its keys may have expired"
        );
        return Ok(found.rewind());
    }
    eprintln!("resuming at offset {} of file {}", found.at, found.part + 1);
    Ok(found)
}

/// An import in progress.
pub(crate) struct Import {
    pub(super) pipeline: Pipeline,
    pub(super) position: Position,
    pub(super) file: PositionFile,
    pub(super) progress: Progress,
    pub(super) stop: Stop,
    pub(super) replace: bool,
    /// The target held keys before anything was imported.
    pub(super) occupied: bool,
    /// The source is a server, so its snapshot cannot be resumed midway.
    live: bool,
    /// It runs at a server's [first start](startup). No client sees the target, and the log must
    /// not name keys.
    is_startup: bool,
    rules: ExpiryRules,
    guard: Guard,
    /// The scan that suspends the expiry times before a new horizon.
    horizon_scan: Option<Scan>,
    verification: Verification,
    items_seen: u32,
    saved: Instant,
    /// The total size of the completed files.
    bytes_before: u64,
}

/// The result of the periodic progress check.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Go {
    On,
    Save,
    Stop,
}

impl Import {
    /// `bytes` is the total size of the source files, or `None` for a live source.
    pub(super) fn connect(
        options: &ImportOptions,
        stop: Stop,
        file: PositionFile,
        position: Position,
        bytes: Option<u64>,
    ) -> Result<Import, ToolError> {
        let peer = options.target_server()?.open("target")?;
        let import = Import::over(
            peer,
            stop,
            file,
            position,
            Progress::new("import", bytes, options.quiet),
        )?;
        let replace = options.existing == Existing::Replace || import.position.replaces_own_keys;
        Ok(Import {
            replace,
            live: bytes.is_none(),
            ..import
        })
    }

    /// An import of files into the target `peer`, which keeps existing keys.
    fn over(
        mut peer: Peer,
        stop: Stop,
        file: PositionFile,
        mut position: Position,
        progress: Progress,
    ) -> Result<Import, ToolError> {
        let occupied =
            position.tally.total() == 0 && peer.key_counts()?.iter().any(|(_, keys)| *keys > 0);
        position.started_empty |= position.tally.total() == 0 && !occupied;
        Ok(Import {
            rules: ExpiryRules::fetch(&mut peer)?,
            guard: Guard::NotRequested,
            horizon_scan: None,
            verification: Verification::default(),
            pipeline: Pipeline::new(peer),
            position,
            file,
            progress,
            stop,
            replace: false,
            occupied,
            live: false,
            is_startup: false,
            items_seen: 0,
            saved: Instant::now(),
            bytes_before: 0,
        })
    }

    /// Imports a CSV or JSON Lines file. The position counts records. Returns false if a signal
    /// interrupted it.
    fn text_file(&mut self, format: Format, path: &Path, verify: bool) -> Result<bool, ToolError> {
        // Validate first, so that a mistake in the last row does not leave a partial import.
        let mut seen = HashSet::new();
        let is_valid = self.records(format, path, move |_, Entry { db, key, .. }, _| {
            if seen.insert([0, 1].map(|half| verify::hash((half, db, key)))) {
                return Ok(());
            }
            Err(ToolError::new(format!(
                "key \"{}\" appears twice in database {db}",
                key.escape_ascii()
            )))
        })?;
        let whole = is_valid
            && self.records(format, path, |import, entry, number| {
                if number > import.position.at {
                    import.store(entry, rdb::KeyUsage::default(), import.replace)?;
                    import.position.at = number;
                }
                Ok(())
            })?;
        self.pause()?;
        if !(whole && verify) {
            return Ok(whole);
        }
        let whole = self.records(format, path, |import, entry, _| {
            import.expect(
                entry.db,
                entry.key,
                KeyState::of(&entry.value, entry.expires_at_ms),
            )
        })?;
        self.compare_queued().map(|()| whole)
    }

    /// Visits each record of a text file with its number, counted from 1.
    fn records(
        &mut self,
        format: Format,
        path: &Path,
        mut visit: impl FnMut(&mut Import, Entry<'_>, u64) -> Result<(), ToolError>,
    ) -> Result<bool, ToolError> {
        let input = files::open(path)?;
        let mut handle = input
            .get_ref()
            .try_clone()
            .map_err(ToolError::step("cannot read the source"))?;
        let mut number = 0u64;
        let mut at = 0;
        let read = text::read(format, input, &mut |entry| {
            number += 1;
            if number.is_multiple_of(ITEMS_PER_CHECK.into()) {
                at = handle.stream_position().unwrap_or(at);
            }
            visit(self, entry, number).map_err(|error| error.text)?;
            Ok(self.check_progress(at) != Go::Stop)
        });
        read.map_err(|error| ToolError::new(format!("{}: {error}", path.display())))
    }

    /// Imports RDB and AOF files, with expiry suspended if commands may follow. Returns false if a
    /// signal interrupted it.
    fn replay_files(&mut self, parts: &Parts) -> Result<bool, ToolError> {
        if parts.ends_with_command() {
            // Before the base is loaded: without the commands that follow, its keys are outdated.
            self.check_may_overwrite()?;
        }
        if !parts.is_snapshot() || self.position.suspension.horizon_ms > 0 {
            self.begin_suspension()?;
        }
        match self.files(parts) {
            Ok(true) => self
                .pause()
                .and_then(|()| self.resume_expiry())
                .map(|()| true)
                .inspect_err(|error| {
                    if self.position.suspension.in_use {
                        self.guard.warn_not_restored(error);
                    }
                }),
            Ok(false) => {
                self.release_guard()?;
                self.save()?;
                if self.position.suspension.in_use {
                    eprintln!(
                        "imported keys do not expire until the import is resumed and completes"
                    );
                }
                Ok(false)
            }
            Err(error) => {
                self.abort_replay();
                if error.usage {
                    self.file.remove()?;
                }
                Err(error)
            }
        }
    }

    /// Imports all files from the current position. Returns false if a signal interrupted it.
    fn files(&mut self, parts: &Parts) -> Result<bool, ToolError> {
        let first = self.position.part;
        for (index, path) in parts.files.iter().enumerate() {
            let failed = |error| ToolError::new(format!("cannot read {}: {error}", path.display()));
            let mut input = files::open(path)?;
            let bytes = input.get_ref().metadata().map_err(failed)?.len();
            if index >= first {
                input
                    .seek(SeekFrom::Start(self.position.at))
                    .map_err(failed)?;
                let last = index + 1 == parts.files.len();
                let read = self.one_file(input, last).map_err(|error| ToolError {
                    text: format!("{}: {error}", path.display()),
                    ..error
                })?;
                if !read {
                    return Ok(false);
                }
                self.position.part = index + 1;
                self.position.at = 0;
                self.position.db = 0;
            }
            self.bytes_before += bytes;
        }
        Ok(true)
    }

    /// Imports one file from the current position: its RDB keys, then its commands.
    fn one_file(&mut self, mut input: BufReader<File>, last: bool) -> Result<bool, ToolError> {
        let mut reader = match self.position.keys() {
            Some(place) => Reader::resume_in_file(input, place)
                .map_err(|error| ToolError::new(error.to_string()))?,
            None if self.position.at == 0 && files::starts_with_rdb(&mut input)? => {
                Reader::begin(input).map_err(|error| ToolError::new(error.to_string()))?
            }
            None => return self.commands(input, last),
        };
        if !self.keys(&mut reader)? {
            return Ok(false);
        }
        let at = reader.position().at;
        self.position.at = at;
        self.position.db = 0;
        self.position.keys = None;
        self.commands(reader.into_input(), last)
    }

    /// Imports the remaining keys of an RDB file.
    pub(super) fn keys<R: BufRead>(&mut self, reader: &mut Reader<R>) -> Result<bool, ToolError> {
        loop {
            let place = reader.position();
            let go = self.check_progress(place.at);
            if go != Go::On && !self.live {
                self.pipeline.drain(&mut self.position.tally)?;
                self.position.set_keys(place);
                self.save()?;
            }
            if go == Go::Stop {
                return Ok(false);
            }
            match self.one_item(reader) {
                Ok(true) => {}
                Ok(false) => break,
                Err(error) => {
                    // The items read so far stay imported, and a retry resumes after them.
                    self.pipeline.drain(&mut self.position.tally)?;
                    return Err(error);
                }
            }
        }
        self.pipeline.drain(&mut self.position.tally)?;
        Ok(true)
    }

    /// Imports the next RDB item. Returns false at the end.
    fn one_item<R: BufRead>(&mut self, reader: &mut Reader<R>) -> Result<bool, ToolError> {
        let tally = &mut self.position.tally;
        let (item, usage) = match reader.next_with_usage() {
            Ok(found) => found,
            Err(error) if self.is_startup => return Err(ToolError::new(error.to_string())),
            Err(error) => return Err(ToolError::new(reader.describe(&error))),
        };
        match item {
            Item::About { name, value } if self.live => {
                self.position.db = stream_database(name, value).unwrap_or(self.position.db)
            }
            Item::About {
                name: b"aof-preamble" | b"aof-base",
                value: b"1",
            } => self.begin_suspension()?,
            // A later `EVALSHA` may name it.
            Item::About {
                name: b"lua",
                value,
            } if self.position.suspension.horizon_ms > 0 => {
                self.pipeline
                    .command(self.position.db, &[b"SCRIPT", b"LOAD", value], tally)?
            }
            Item::About { .. } | Item::Sizes { .. } => {}
            Item::Library(code) => self.pipeline.library(code, self.replace, tally)?,
            Item::ModuleData => tally.skip("module data", "modules are not supported"),
            Item::Key(rdb::Entry {
                db,
                value: rdb::Value::Other(kind),
                expires_at_ms,
                ..
            }) => {
                if let Some((key, value)) = extension_of(reader) {
                    return self
                        .store(
                            Entry {
                                db,
                                key,
                                value: value.value(),
                                expires_at_ms,
                            },
                            usage,
                            self.replace,
                        )
                        .map(|()| true);
                }
                let counts = tally.db(db);
                counts.read += 1;
                counts.skipped += 1;
                if self.is_startup {
                    tally.skip(reader.type_name(kind), kind.reason());
                } else {
                    tally.skip_named(reader.type_name(kind), &reader.key_label(), kind.reason());
                }
            }
            Item::Key(entry) => self.store(entry.into(), usage, self.replace)?,
            Item::End => return Ok(false),
        }
        Ok(true)
    }

    /// Replays commands up to the end of the file.
    fn commands(&mut self, input: BufReader<File>, last: bool) -> Result<bool, ToolError> {
        let mut requests = Requests::new(input, self.position.at);
        let mut commands = Commands::new(self.position.db);
        let mut begun = false;
        loop {
            if self.check_progress(requests.at()) == Go::Stop {
                return self.pause().map(|()| false);
            }
            match requests.read_next()? {
                Next::Command => {
                    if !begun {
                        self.begin_commands()?;
                        begun = true;
                    }
                    commands.take(requests.raw(), requests.args(), self)?;
                    if !commands.in_transaction() {
                        self.position.at = requests.at();
                        self.position.db = commands.db;
                    }
                }
                Next::Quiet => {}
                Next::End(left) => {
                    self.pipeline.drain(&mut self.position.tally)?;
                    return self
                        .end_of_commands(left, commands.abandon(), last)
                        .map(|()| true);
                }
            }
        }
    }

    fn check_may_overwrite(&self) -> Result<(), ToolError> {
        if self.occupied && !self.replace {
            return Err(ToolError::usage(
                "the target is not empty and replayed commands may overwrite its keys; empty it or \
                 pass --existing replace",
            ));
        }
        Ok(())
    }

    /// Marks the position as not resumable after a crash, because commands must not be applied
    /// twice.
    pub(super) fn begin_commands(&mut self) -> Result<(), ToolError> {
        self.check_may_overwrite()?;
        if !self.live {
            self.begin_suspension()?;
        }
        self.position.unsure = true;
        self.save()
    }

    pub(super) fn pause(&mut self) -> Result<(), ToolError> {
        self.pipeline.drain(&mut self.position.tally)?;
        self.position.unsure = false;
        self.save()
    }

    /// The last file may end inside a command or transaction if its server was killed. Redis
    /// tolerates that too.
    fn end_of_commands(
        &mut self,
        left: usize,
        abandoned: usize,
        last: bool,
    ) -> Result<(), ToolError> {
        if left > 0 && !last {
            return Err(ToolError::new(format!(
                "truncated {left} bytes into a command"
            )));
        }
        let tally = &mut self.position.tally;
        if left > 0 {
            tally.skip(TRUNCATED_COMMAND, "the file ends inside it");
        }
        for _ in 0..abandoned {
            tally.skip(UNFINISHED_COMMAND, "the file ends before EXEC");
        }
        Ok(())
    }

    /// Periodically updates the progress display, and returns whether to continue, save the
    /// position or stop.
    pub(super) fn check_progress(&mut self, at: u64) -> Go {
        self.items_seen += 1;
        if !self.items_seen.is_multiple_of(ITEMS_PER_CHECK) {
            return Go::On;
        }
        self.progress
            .set(self.bytes_before + at, self.position.tally.total());
        if self.stop.is_wanted() {
            Go::Stop
        } else if self.saved.elapsed() >= SAVE_EVERY {
            Go::Save
        } else {
            Go::On
        }
    }

    pub(super) fn save(&mut self) -> Result<(), ToolError> {
        self.saved = Instant::now();
        self.file.save(&self.position)
    }

    /// Prints the report of a file import.
    fn conclude(self, whole: bool, verified: bool) -> Result<Outcome, ToolError> {
        self.progress.end();
        print!("{}", self.position.tally.text());
        if !whole {
            let path = self
                .file
                .path()
                .unwrap_or(Path::new(""))
                .display()
                .to_string();
            println!("interrupted; progress is saved in {path}");
            return Ok(Outcome::Stopped);
        }
        self.print_verification(verified)?;
        self.file.remove()?;
        Ok(self.outcome())
    }

    pub(super) fn outcome(&self) -> Outcome {
        if self.position.tally.skipped.is_empty() {
            Outcome::Whole
        } else {
            Outcome::Skipped
        }
    }

    fn print_verification(&self, verified: bool) -> Result<(), ToolError> {
        println!(
            "{}",
            if verified {
                self.verification.summary()?
            } else {
                "not verified".into()
            }
        );
        Ok(())
    }
}

impl Replay for Import {
    fn write(&mut self, db: u32, args: wire::Args<'_>) -> Result<(), ToolError> {
        // Databases that are only named as a destination must appear in the report, which also
        // sizes the verification.
        if ["MOVE", "COPY", "SWAPDB"]
            .iter()
            .any(|name| args.get(0).eq_ignore_ascii_case(name.as_bytes()))
        {
            let first = match args.get(0)[0].to_ascii_uppercase() {
                b'S' => 1,
                b'M' => 2,
                _ => 3,
            };
            for other in args
                .iter_from(first)
                .filter_map(wire::number::parse_u64)
                .filter(|db| *db < u16::MAX.into())
            {
                self.position.tally.db(other as u32);
            }
        }
        self.replay(db, args)
    }

    fn skip(&mut self, db: u32, args: wire::Args<'_>, reason: &str) {
        let what = format!(
            "command {}",
            args.get(0).to_ascii_uppercase().escape_ascii()
        );
        self.position.tally.skip_named(
            &what,
            &format!("database {db}, offset {}", self.position.at),
            reason,
        );
    }
}
