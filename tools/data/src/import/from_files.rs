//! Imports from RDB, AOF, CSV and JSON Lines files.

use super::checkpoint::{Position, PositionFile};
use super::commands::{Commands, Replay, keys_of_args, request, with_args};
use super::duplicates::{Duplicates, hash_key};
use super::files::{self, Input, Parts};
use super::pipeline::Purpose;
use super::text::{self, Layout};
use super::verify::KeyState;
use super::{Go, Import, ImportOptions, TRUNCATED_COMMAND, UNFINISHED_COMMAND};
use crate::deployment::Scan;
use crate::{Outcome, Stop, ToolError};
use shards::rdb::Entry;
use shards::rdb::{self, Reader};
use std::cell::Cell;
use std::io::{self, BufRead, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use upstream::{Next, Requests};
use wire::Args;

/// How often a file of keys is sent if the target fails over meanwhile.
const PASSES_MAX: usize = 3;

pub(super) fn run(options: &ImportOptions, stop: Stop) -> Result<Outcome, ToolError> {
    let source = Path::new(&options.source);
    let parts = Parts::of(source)?;
    let path = options.position.clone();
    let file = PositionFile::new(Some(path.unwrap_or_else(|| position_beside(source))));
    let position = begin(&file, options, &parts)?;
    let mut import = Import::connect(options, stop, file, position, Some(parts.bytes))?;
    let first = &parts.files[0];
    let head = files::open(first)?
        .fill_buf()
        .map_err(ToolError::step("cannot read the source"))?
        .to_vec();
    let layout = match (&options.hash_key, text::detect(first, &head)) {
        (Some(_), _) if files::is_redis_data(&head) => {
            return Err(ToolError::usage(
                "--hash-key needs a CSV file as the source",
            ));
        }
        (Some(template), _) => Some(Layout::Table(template, options.csv)),
        (None, format) => format.map(|format| Layout::Keys(format, options.csv)),
    };
    let whole = match layout {
        Some(layout) => import.text_file(layout, first, !options.no_verify)?,
        None => {
            files::require_redis_data(first, &head)?;
            import.until_undisturbed(|import| import.replay_files(&parts))?
                && (options.no_verify || import.verify_files(&parts)?)
        }
    };
    import.conclude(whole, !options.no_verify)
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
        let mut position = Position::start(parts.identity.clone());
        position.filter = options.filter_identity();
        return Ok(position);
    };
    if found.source != parts.identity {
        return Err(ToolError::new(format!(
            "{} does not match the source files; start over with --restart",
            shown()
        )));
    }
    found.check_filter(&options.filter_identity())?;
    // The target has restored the expiry times of a killed run, so keys that the rest of the files
    // renew may be gone, unless they are in the stash.
    let is_cut_short = found.suspension.is_guarded
        && found.suspension.stashed_keys.is_none()
        && found.part < parts.files.len();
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

/// Counts the bytes that are read through it.
struct Counting<'a>(Input, &'a Cell<u64>);

impl Read for Counting<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.0.read(buffer)?;
        self.1.set(self.1.get() + read as u64);
        Ok(read)
    }
}

impl Import {
    /// Runs `load` again if the target has failed over meanwhile, and so may have lost keys that it
    /// had acknowledged. Commands cannot be repeated; verification finds those that were lost.
    fn until_undisturbed(
        &mut self,
        mut load: impl FnMut(&mut Import) -> Result<bool, ToolError>,
    ) -> Result<bool, ToolError> {
        for pass in 1..=PASSES_MAX {
            let before = self.pipeline.layout().interruptions();
            if !load(self)? {
                return Ok(false);
            }
            let target = self.pipeline.target(&mut self.position.tally)?;
            target.await_layout()?;
            let may_repeat = pass < PASSES_MAX && self.position.tally.commands() == 0;
            if target.interruptions() == before {
                break;
            } else if !may_repeat {
                eprintln!("warning: the target failed over, and may have lost imported writes");
                break;
            }
            eprintln!("the target failed over; sending the keys again");
            self.position = self.position.clone().rewind();
            self.replace |= self.position.started_empty;
            self.bytes_before = 0;
        }
        Ok(true)
    }

    /// Imports a CSV or JSON Lines file. The position counts records. Returns false if a signal
    /// interrupted it.
    fn text_file(
        &mut self,
        layout: Layout<'_>,
        path: &Path,
        verify: bool,
    ) -> Result<bool, ToolError> {
        // Validate first, so that a mistake in the last row does not leave a partial import.
        let whole = self.validate_text(layout, path)?
            && self.until_undisturbed(|import| {
                import.records(layout, path, |import, entry, number| {
                    if number > import.position.at {
                        import.store(entry, rdb::KeyUsage::default(), Purpose::Key)?;
                        import.position.at = number;
                    }
                    Ok(())
                })
            })?;
        self.pause()?;
        if !(whole && verify) {
            return Ok(whole);
        }
        let whole = self.records(layout, path, |import, entry, _| {
            import.expect(
                entry.db,
                entry.key,
                KeyState::of(&entry.value, entry.expires_at_ms),
            )
        })?;
        self.compare_queued().map(|()| whole)
    }

    /// Reads all records, and fails if two have the same key. Returns false if a signal
    /// interrupted it.
    fn validate_text(&mut self, layout: Layout<'_>, path: &Path) -> Result<bool, ToolError> {
        let failed = || ToolError::step("cannot use a temporary file (see TMPDIR)");
        let mut duplicates = Duplicates::default();
        let whole = self.records(layout, path, |_, Entry { db, key, .. }, _| {
            duplicates
                .add(hash_key(db, key))
                .map_err(|error| failed()(error))
        })?;
        let Some(duplicate) = duplicates.find().map_err(failed())?.filter(|_| whole) else {
            return Ok(whole);
        };
        // Another pass finds its line.
        let mut is_seen = false;
        self.records(layout, path, |_, Entry { db, key, .. }, _| {
            if hash_key(db, key) == duplicate && std::mem::replace(&mut is_seen, true) {
                return Err(ToolError::new(format!(
                    "key \"{}\" appears twice in database {db}",
                    key.escape_ascii()
                )));
            }
            Ok(())
        })
    }

    /// Visits each record of a text file with its number, counted from 1.
    fn records(
        &mut self,
        layout: Layout<'_>,
        path: &Path,
        mut visit: impl FnMut(&mut Import, Entry<'_>, u64) -> Result<(), ToolError>,
    ) -> Result<bool, ToolError> {
        let at = Cell::new(0);
        let input = Counting(files::open(path)?, &at);
        let mut number = 0u64;
        let read = text::read(layout, input, &mut |entry| {
            number += 1;
            visit(self, entry, number).map_err(|error| error.text)?;
            Ok(self.check_progress(at.get()) != Go::Stop)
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
        let replayed = self.unstash().and_then(|()| {
            let is_whole = self.files(parts)?;
            if !is_whole {
                self.stash()?;
            }
            Ok(is_whole)
        });
        match replayed {
            Ok(is_whole) => self
                .pause()
                .and_then(|()| self.resume_expiry())
                .and_then(|()| self.save())
                .map(|()| is_whole)
                .inspect_err(|error| {
                    if self.position.suspension.in_use {
                        self.guard.warn_not_restored(error);
                    }
                }),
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
    pub(super) fn files(&mut self, parts: &Parts) -> Result<bool, ToolError> {
        let first = self.position.part;
        for (index, path) in parts.files.iter().enumerate() {
            let failed = |error| ToolError::new(format!("cannot read {}: {error}", path.display()));
            let mut input = files::open(path)?;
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
            self.bytes_before += parts.sizes[index];
        }
        Ok(true)
    }

    /// Imports one file from the current position: its RDB keys, then its commands.
    fn one_file(&mut self, mut input: Input, last: bool) -> Result<bool, ToolError> {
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
    fn keys<R: BufRead>(&mut self, reader: &mut Reader<R>) -> Result<bool, ToolError> {
        loop {
            let place = reader.position();
            let go = self.check_progress(place.at);
            if go != Go::On {
                self.pipeline.drain(&mut self.position.tally)?;
                self.position.set_keys(place);
                self.save()?;
            }
            if go == Go::Stop {
                return Ok(false);
            }
            match self.one_item(reader, |_, _| true) {
                Ok(true) => {}
                Ok(false) => break,
                Err(failure) => {
                    // The items read so far stay imported, and a retry resumes after them.
                    self.pipeline.drain(&mut self.position.tally)?;
                    return Err(failure.into());
                }
            }
        }
        self.pipeline.drain(&mut self.position.tally)?;
        Ok(true)
    }

    /// Replays commands up to the end of the file.
    fn commands(&mut self, input: Input, last: bool) -> Result<bool, ToolError> {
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

    /// Prints the report of a file import.
    fn conclude(self, whole: bool, verifies: bool) -> Result<Outcome, ToolError> {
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
        let outcome = self.print_judgment(verifies)?;
        self.file.remove()?;
        Ok(outcome)
    }

    /// Deletes the keys that the filter includes, in one database or in all.
    fn flush_included(&mut self, db: Option<u32>) -> Result<(), ToolError> {
        let mut scan = db.map_or_else(Scan::default, Scan::of_database);
        loop {
            let tally = &mut self.position.tally;
            let Some((db, keys)) = scan.next_page(self.pipeline.target(tally)?)? else {
                return Ok(());
            };
            for key in keys.iter().filter(|key| self.filter.includes(key)) {
                self.pipeline
                    .send(Purpose::Required, (db, key), &[b"UNLINK", key], tally)?;
            }
        }
    }
}

impl Replay for Import {
    fn write(&mut self, db: u32, args: Args<'_>) -> Result<(), ToolError> {
        self.note_databases(args);
        let keys = keys_of_args(args);
        let is_one_of = |names: &[&str]| {
            let mut names = names.iter();
            names.any(|name| args.get(0).eq_ignore_ascii_case(name.as_bytes()))
        };
        if self.filter.is_set() && is_one_of(&["FLUSHALL", "FLUSHDB"]) {
            return self.flush_included(is_one_of(&["FLUSHDB"]).then_some(db));
        }
        let included = keys.iter().filter(|key| self.filter.includes(key)).count();
        let is_whole = included == keys.len() && !(self.filter.is_set() && is_one_of(&["SWAPDB"]));
        if is_whole && self.pipeline.layout().accepts_together(&keys) {
            return self.replay(db, args, keys.first().copied());
        }
        if included == 0 && !keys.is_empty() {
            return Ok(());
        }
        // `MSETNX` is logged only if it has set its keys.
        let (name, width): (&[u8], usize) = if is_one_of(&["DEL", "UNLINK"]) {
            (b"UNLINK", 1)
        } else if is_one_of(&["MSET", "MSETNX"]) {
            (b"SET", 2)
        } else if is_whole {
            // The keys may still be in one group. Otherwise the target's error is reported.
            return self.replay(db, args, keys.first().copied());
        } else {
            self.skip(db, args, "it also names keys that the filter leaves out");
            return Ok(());
        };
        let arguments: Vec<&[u8]> = args.iter_from(1).collect();
        for own in arguments.chunks_exact(width) {
            let single = request(&[&[name], own].concat());
            with_args(&single, |single| self.write(db, single))?;
        }
        Ok(())
    }

    fn define(&mut self, db: u32, command: &[&[u8]]) -> Result<(), ToolError> {
        self.change_definition(db, command)
    }

    fn skip(&mut self, db: u32, args: Args<'_>, reason: &str) {
        let place = format!("database {db}, offset {}", self.position.at);
        self.skip_command(args, &place, reason);
    }
}
