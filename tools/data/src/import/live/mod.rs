//! Imports from running servers: a copy of their keys, then their writes.
//!
//! A primary disconnects an importer that falls behind by more than its
//! `client-output-buffer-limit`.

mod changes;
mod compare;
mod link;
mod preflight;
mod primaries;

use super::checkpoint::{Position, PositionFile};
use super::pipeline::{Purpose, key_label};
use super::{Import, ImportOptions};
use crate::deployment::{Deployment, Scan};
use crate::export::omitted;
use crate::key_reader::{self, Found, KeyReader};
use crate::server::field;
use crate::{Outcome, Stop, ToolError, search_indexes};
use changes::Changes;
use config::args::human_bytes;
use primaries::Primary;
use std::time::{Duration, Instant};

/// How long `--follow` applies writes before it copies the pending keys. A large key that keeps
/// changing is copied no more often.
const COPY_EVERY: Duration = Duration::from_millis(200);
/// Keys per read of the source, between two polls of the links.
const PAGE_KEYS: usize = 1000;
/// How often the pending keys are copied before an import ends although more have changed.
const FINAL_COPIES_MAX: usize = 5;

/// How the source's writes become known.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Method {
    Replication,
    /// A scan, and then a copy of each key that the source reports as changed.
    Tracking,
    /// A scan, and then a comparison.
    Scan,
}

/// Imports from `source` until it is caught up, or with `--follow` until interrupted.
pub(super) fn run(
    options: &ImportOptions,
    mut source: Deployment,
    identity: String,
    stop: Stop,
) -> Result<Outcome, ToolError> {
    let file = PositionFile::new(options.position.clone());
    let saved = file.load()?.filter(|_| !options.restart);
    if let Some(saved) = &saved {
        check_resumable(saved, &identity, options)?;
    }
    let resumed = saved.is_some();
    let position = saved.unwrap_or_else(|| {
        let mut position = Position::start(identity);
        position.filter = options.filter_identity();
        position
    });
    let mut import = Import::connect(options, stop, file, position, None)?;
    let target = import.pipeline.target(&mut import.position.tally)?;
    preflight::check_distinct(&mut source, target)?;
    if !options.filter.is_set() {
        preflight::check_databases(&mut source, target)?;
    }
    if import.occupied && !resumed && !import.replace {
        return Err(ToolError::usage(
            "the target is not empty and replicated commands may overwrite its keys; empty it or \
             pass --existing replace",
        ));
    }
    if !options.filter.selects() {
        let kinds = omitted::beside_keys(&mut source)?.into_iter();
        import
            .gaps
            .extend(kinds.map(|kind| format!("not copied: {kind}")));
    }
    import.pipeline.report_doubts();
    // An import that scanned has no stream to continue.
    let scans = options.scan || (resumed && import.position.streams.is_empty());
    source.set_no_touch(true)?;
    let now = Instant::now();
    let live = Live {
        import: &mut import,
        options,
        reader: KeyReader::with_usage(&mut source)?,
        adopted_version: source.layout_version(),
        source,
        method: if scans {
            Method::Tracking
        } else {
            Method::Replication
        },
        primaries: Vec::new(),
        changes: Changes::default(),
        resumed,
        has_replicated: false,
        has_scanned: false,
        is_finishing: false,
        target_interruptions: 0,
        swap_count: None,
        lag_bytes: 0,
        polled: now,
        refreshed: now,
        idle_delay: Duration::ZERO,
    };
    live.run().inspect_err(|_| import.abort_replay())
}

fn check_resumable(
    saved: &Position,
    identity: &str,
    options: &ImportOptions,
) -> Result<(), ToolError> {
    if saved.source != identity {
        return Err(ToolError::new(
            "the position file belongs to another source; start over with --restart",
        ));
    }
    if saved.unsure {
        return Err(ToolError::new(
            "the previous import ended during command replay and cannot be resumed; empty the \
             target and use --restart",
        ));
    }
    saved.check_filter(&options.filter_identity())
}

struct Live<'a> {
    import: &'a mut Import,
    options: &'a ImportOptions,
    source: Deployment,
    reader: KeyReader,
    method: Method,
    primaries: Vec<Primary>,
    changes: Changes,
    /// An earlier run was stopped, so keys that the source renewed may have expired in the target
    /// since.
    resumed: bool,
    has_replicated: bool,
    has_scanned: bool,
    /// A signal has ended `--follow`, and the last writes are being applied.
    is_finishing: bool,
    /// The version of the source's layout whose owners [`Changes`] has.
    adopted_version: u64,
    /// How many of the target's interruptions have been handled.
    target_interruptions: u64,
    /// How often the source had run `SWAPDB` when it was last asked.
    swap_count: Option<u64>,
    /// How far the source was ahead when it was last asked.
    lag_bytes: u64,
    polled: Instant,
    refreshed: Instant,
    idle_delay: Duration,
}

impl Live<'_> {
    fn run(mut self) -> Result<Outcome, ToolError> {
        if !self.copy_all()? {
            self.import.resume_expiry()?;
            self.import.progress.end();
            print!("{}", self.import.position.tally.text());
            println!("interrupted during the first copy; the import must start over");
            return Ok(Outcome::Stopped);
        }
        let verifies = !self.options.no_verify;
        let mut is_whole = self.converge(verifies)?;
        if is_whole {
            self.copy_definitions()?;
        }
        if is_whole
            && self.options.follow
            && let Ok(judgment) = self.import.judge(verifies)
        {
            if judgment.outcome == Outcome::Skipped {
                eprintln!("so far {}", judgment.summary);
            }
            self.follow()?;
            is_whole = self.finish()?;
        }
        self.conclude(is_whole)
    }

    fn target(&mut self) -> Result<&mut Deployment, ToolError> {
        self.import.pipeline.target(&mut self.import.position.tally)
    }

    fn is_stopping(&self) -> bool {
        self.import.stop.is_wanted() && !self.is_finishing
    }

    fn show(&mut self, note: &str) {
        let items = self.import.position.tally.total();
        self.import.progress.set_note(note);
        self.import.progress.set(self.changes.received_bytes, items);
    }

    /// Links the primaries and copies their keys. Returns false if a signal interrupted it.
    fn copy_all(&mut self) -> Result<bool, ToolError> {
        self.adopt_layout();
        // An earlier run restored all expiry times when it stopped.
        self.import.position.suspension.horizon_ms = 0;
        if self.method == Method::Replication {
            self.import.request_guard()?;
            self.import.advance_horizon()?;
        }
        if !self.link_all()? {
            return Ok(false);
        }
        if self.method == Method::Replication {
            return Ok(true);
        }
        // No command is replayed, and a key that is renewed is copied again.
        self.import.position.suspension.horizon_ms = 0;
        self.has_scanned = true;
        self.note_swaps();
        eprintln!("{}", self.scan_warning());
        let mut scan = Scan::default();
        while let Some((db, mut keys)) = scan.next_page(&mut self.source)? {
            let scanned = keys.len();
            keys.retain(|key| self.import.filter.includes(key));
            self.import.position.tally.filtered += (scanned - keys.len()) as u64;
            self.copy(db, &keys, Purpose::Key)?;
            self.show("scanning");
            if self.is_stopping() {
                return Ok(false);
            }
        }
        if !scan.is_settled() {
            // The comparison then copies the keys that the scan has missed.
            self.changes.needs_repair = true;
        }
        Ok(true)
    }

    fn scan_warning(&self) -> &'static str {
        match self.method {
            Method::Tracking => {
                "note: keys are copied one by one, and again when they change, so the target may \
                 show part of a transaction until writes stop"
            }
            _ => {
                "warning: the source does not report its writes, so those made during this import \
                 may be missing; stop them first for an exact copy"
            }
        }
    }

    fn copy(&mut self, db: u32, keys: &[Vec<u8>], purpose: Purpose) -> Result<(), ToolError> {
        let import = &mut *self.import;
        let mut unsupported = Vec::new();
        self.reader
            .read(&mut self.source, db, keys, |key, found| match found {
                Found::Key(entry, usage, bytes) => {
                    self.changes.received_bytes += (key.len() + bytes) as u64;
                    import.store(entry, usage, purpose)
                }
                Found::Absent if purpose == Purpose::Key => Ok(()),
                Found::Absent => import.delete(db, key),
                Found::Unsupported => {
                    unsupported.push(key.to_vec());
                    Ok(())
                }
            })?;
        for key in unsupported {
            let kind = key_reader::type_name(&mut self.source, db, &key)?;
            let label = Some(key_label(db, &key));
            self.import
                .skip_key(db, &kind, label, "unsupported type or encoding");
            // It may have replaced a value that was copied.
            if purpose == Purpose::KeyAgain {
                self.import.delete(db, &key)?;
            }
        }
        self.poll_if_due()
    }

    /// Copies the pending keys and catches up. Returns false if a signal interrupted it.
    fn copy_pending(&mut self) -> Result<bool, ToolError> {
        for (db, keys) in self.changes.begin_copies() {
            for page in Vec::from_iter(keys).chunks(PAGE_KEYS) {
                self.copy(db, page, Purpose::KeyAgain)?;
            }
        }
        let is_caught_up = self.catch_up()?;
        if is_caught_up {
            self.changes.release_copied();
        }
        Ok(is_caught_up)
    }

    /// Makes the target equal to the source, apart from keys that keep changing. Returns false if a
    /// signal interrupted it.
    fn converge(&mut self, mut must_compare: bool) -> Result<bool, ToolError> {
        loop {
            self.refresh_layouts()?;
            for _ in 0..FINAL_COPIES_MAX {
                if !self.copy_pending()? {
                    return Ok(false);
                }
                if !self.changes.has_pending() {
                    break;
                }
            }
            let needs_repair = std::mem::take(&mut self.changes.needs_repair);
            if !needs_repair && !std::mem::take(&mut must_compare) {
                return Ok(true);
            }
            must_compare = false;
            if needs_repair {
                self.announce_repair();
            }
            // Any other difference is a fault, which must not be hidden, or the write of a client
            // that has moved to the target, which must not be undone.
            let expects_differences =
                (self.resumed && !self.is_finishing) || self.method == Method::Scan;
            if !self.compare_all(needs_repair || expects_differences)? {
                self.changes.needs_repair |= needs_repair;
                return Ok(false);
            }
        }
    }

    fn announce_repair(&mut self) {
        eprintln!("some writes could not be replayed; comparing all keys to correct the target");
        let position = &mut self.import.position;
        if !position.started_empty || (self.resumed && !self.changes.has_flushed) {
            position.tally.skip(
                "search for deleted keys",
                "the target may have keys of its own, which look the same",
            );
        }
    }

    /// Copies what no snapshot or stream has brought.
    fn copy_definitions(&mut self) -> Result<(), ToolError> {
        if self.method != Method::Replication {
            let libraries = key_reader::read_libraries(&mut self.source)?
                .inspect_err(|denial| eprintln!("functions are not copied: {denial}"))
                .unwrap_or_default();
            for code in &libraries {
                self.import.library(code)?;
            }
            let has_some = |info: &String| field(info, "number_of_libraries").unwrap_or("0") != "0";
            if libraries.is_empty() && self.source.info_of_each("memory")?.iter().any(has_some) {
                let tally = &mut self.import.position.tally;
                tally.skip("function libraries", "the source denies FUNCTION DUMP");
            }
        }
        for index in search_indexes::read(&mut self.source)? {
            match index.commands {
                Some(commands) => self.import.search_definitions(index.db, &commands)?,
                None => {
                    let label = format!("\"{}\"", index.name.escape_ascii());
                    let tally = &mut self.import.position.tally;
                    tally.skip_named("search index", &label, "cannot read its definition");
                }
            }
        }
        Ok(())
    }

    /// Applies writes until a signal arrives.
    fn follow(&mut self) -> Result<(), ToolError> {
        eprintln!("caught up; following until interrupted");
        loop {
            let started = Instant::now();
            while started.elapsed() < COPY_EVERY && self.changes.stale_count() < PAGE_KEYS {
                if !self.step()? {
                    return Ok(());
                }
            }
            if !self.copy_pending()? {
                return Ok(());
            }
            self.show(&format!("{} behind", human_bytes(self.lag_bytes)));
            if self.changes.needs_repair {
                if !self.converge(false)? {
                    return Ok(());
                }
                self.import.judge(true)?;
                eprintln!("caught up again");
            }
        }
    }

    /// Applies the writes that preceded the signal. Returns false if some are missing.
    fn finish(&mut self) -> Result<bool, ToolError> {
        self.is_finishing = true;
        let must_compare = self.options.final_comparison
            || (self.import.verification.is_unsettled && !self.options.no_verify);
        let finished = self
            .converge(must_compare)
            .and_then(|_| self.compare_changing_keys())
            .and_then(|()| self.copy_definitions());
        match finished {
            Ok(()) => Ok(true),
            // The source may have been shut down already, once its clients had left.
            Err(error) if !self.options.final_comparison && !self.is_source_reachable() => {
                let gap = format!("cannot ask the source for its last writes: {error}");
                self.import.gaps.push(gap);
                Ok(!self.changes.has_pending() && !self.changes.needs_repair)
            }
            Err(error) => Err(error),
        }
    }

    fn is_source_reachable(&mut self) -> bool {
        self.source.call_each(None, &[b"PING"]).is_ok()
    }

    fn conclude(mut self, is_whole: bool) -> Result<Outcome, ToolError> {
        self.drain()?;
        self.import.position.streams = self.stream_positions();
        // A later run would not know which keys were pending.
        let is_resumable = is_whole || !(self.changes.has_pending() || self.changes.needs_repair);
        self.import.position.unsure = !is_resumable;
        self.import.save()?;
        self.acknowledge_all();
        self.import.resume_expiry()?;
        self.import.progress.end();
        print!("{}", self.import.position.tally.text());
        if !is_whole {
            println!("interrupted before catching up");
            return Ok(Outcome::Stopped);
        }
        self.import.gaps.extend(self.source.unassigned_slots_gap());
        let outcome = self.import.print_judgment(!self.options.no_verify)?;
        if self.options.follow && !self.options.no_verify && !self.options.final_comparison {
            println!("later writes were applied but not compared; see --final-comparison");
        }
        Ok(outcome)
    }
}
