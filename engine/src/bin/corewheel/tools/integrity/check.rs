//! Reports the state of a data directory and whether a server can start on it.

use super::IntegrityError;
use super::inventory::{Fault, Inventory};
use super::log_scan::{LogScan, State, survey};
use engine::config::args::human_bytes;
use engine::persistence::recovery::{RecoveryError, ReplayReport};
use engine::runtime::dry_run::dry_run;
use shards::Db;
use shards::wal::{FoundPart, Lsn, Manifest, PartMode, Plan, StreamId};
use std::fmt::Write;

/// The overall result of a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Verdict {
    /// No damage.
    Clean,
    /// A crash left an incomplete write, which the next start discards.
    Torn,
    /// Durable data is unreadable or cannot be replayed exactly.
    Damaged,
}

/// The findings for a data directory.
pub(super) struct Examined<'a> {
    pub(super) home: &'a Inventory,
    /// The WALs that recovery would read.
    pub(super) view: View,
    /// WALs needed only by older snapshots.
    older: Vec<LogScan>,
    older_faults: Vec<Fault>,
    /// The entries that replay differently than they ran.
    pub(super) replay: ReplayReport,
    /// An error that only replay finds.
    pub(super) replay_fault: Option<Fault>,
    /// Why replay was not possible.
    not_replayed: Option<String>,
}

/// The WALs that recovery reads after a given snapshot, or from the beginning.
pub(super) struct View {
    pub(super) surveys: Vec<LogScan>,
    /// Errors outside the WAL contents, such as missing files.
    pub(super) faults: Vec<Fault>,
}

impl View {
    pub(super) fn of(home: &Inventory, base: Option<&Manifest>) -> View {
        let (needed, mut faults) = home.needed(base);
        let mut surveys: Vec<LogScan> = needed.iter().map(|needed| survey(home, needed)).collect();
        surveys.iter_mut().for_each(|survey| survey.look_for_base(home));
        let robbed = home.history.robbed(surveys.iter().map(|survey| (survey.id(), survey.end)));
        faults.extend(robbed.map(|missing| home.fault_of(missing)));
        View { surveys, faults }
    }

    /// Where the WALs end together. An incomplete cross-shard write that `is_skipped` is dropped without the entries after it.
    pub(super) fn plan(&self, is_skipped: impl Fn(&FoundPart) -> bool) -> Plan {
        let starts: Vec<(StreamId, Lsn)> = self.surveys.iter().map(|survey| (survey.id(), survey.needed.replay_from)).collect();
        let ends = self.surveys.iter().map(|survey| (survey.id(), survey.end)).collect();
        let mut parts: Vec<_> = self.surveys.iter().flat_map(|survey| survey.parts.iter().cloned()).collect();
        parts.iter_mut().filter(|part| !part.is_gap() && is_skipped(part)).for_each(|part| part.mode = PartMode::Held);
        Plan::since(&starts, ends, &parts)
    }

    /// What one namespace did from an entry on, where that is what a plan leaves out under this name.
    pub(super) fn gap(&self, name: &(StreamId, u16, u64)) -> Option<(Db, Lsn)> {
        let mut parts = self.surveys.iter().flat_map(|survey| &survey.parts);
        let part = parts.find(|part| part.name() == *name)?;
        Some((part.gap_db()?, part.lsn))
    }

    fn all_faults(&self, home: &Inventory) -> Vec<Fault> {
        self.faults.iter().cloned().chain(self.surveys.iter().filter_map(|survey| survey.fault(home))).collect()
    }
}

/// Reads everything.
pub(super) fn examine(home: &Inventory) -> Examined<'_> {
    let view = View::of(home, home.snapshots.first());
    let (mut older, mut older_faults) = (Vec::new(), Vec::new());
    for base in home.snapshots.iter().skip(1) {
        let (needed, faults) = home.needed(Some(base));
        let is_known = |survey: &LogScan, id, from| survey.id() == id && survey.needed.from <= from;
        let fresh = needed.iter().filter(|needed| !view.surveys.iter().any(|survey| is_known(survey, needed.id, needed.from)));
        older.extend(fresh.map(|needed| survey(home, needed)));
        older_faults.extend(faults.into_iter().filter(|fault| !view.faults.contains(fault)));
    }
    Examined { home, view, older, older_faults, replay: ReplayReport::default(), replay_fault: None, not_replayed: None }
}

impl Examined<'_> {
    /// Adds the result of the server's own recovery, unless the scan has already shown that it would fail.
    pub(super) fn replayed(mut self) -> Result<Self, IntegrityError> {
        if self.refusals().is_empty() {
            match dry_run(&self.home.directory, &self.home.keys) {
                Ok(report) => self.replay = report,
                Err(RecoveryError::Damaged(damage)) => self.replay_fault = Some(Fault::new(damage.file, damage.at, damage.why)),
                Err(RecoveryError::Key { file, why }) => self.not_replayed = Some(format!("not replayed: {}: {why}", file.display())),
                Err(error) => return Err(IntegrityError(error.to_string())),
            }
        }
        Ok(self)
    }

    /// Why a server would not start.
    pub(super) fn refusals(&self) -> Vec<Fault> {
        self.home.faults.iter().chain(&self.replay_fault).cloned().chain(self.view.all_faults(self.home)).collect()
    }

    /// What is damaged, though a server starts without it.
    fn spares(&self) -> Vec<Fault> {
        let streams = self.older.iter().filter_map(|survey| survey.fault(self.home));
        let mut spares: Vec<Fault> = self.home.snapshot_faults.iter().chain(&self.older_faults).cloned().chain(streams).collect();
        let refusals = self.refusals();
        spares.retain(|fault| !refusals.contains(fault));
        spares
    }

    pub(super) fn verdict(&self) -> Verdict {
        if !self.refusals().is_empty() || !self.spares().is_empty() || self.replay.is_lossy() {
            return Verdict::Damaged;
        }
        let is_torn = self.view.surveys.iter().any(|survey| matches!(survey.state, State::Torn { .. }));
        if is_torn { Verdict::Torn } else { Verdict::Clean }
    }

    /// A line for each file that was read, then what it comes to.
    pub(super) fn report(&self) -> String {
        let mut out = String::new();
        for manifest in &self.home.snapshots {
            let records: u64 = manifest.sections.iter().map(|section| section.count).sum();
            let bytes: u64 = manifest.files.iter().map(|(_, bytes)| bytes).sum();
            let path = self.home.directory.snapshot(manifest.id);
            let _ = writeln!(out, "{}: {records} records, {}: ok", path.display(), human_bytes(bytes));
        }
        for generation in self.home.history.openings.keys() {
            let _ = writeln!(out, "{}: ok", self.home.directory.opening(*generation).display());
        }
        for survey in self.view.surveys.iter().chain(&self.older) {
            self.report_stream(survey, &mut out);
        }
        self.report_plan(&mut out);
        out.extend(self.replay.lines().chain(self.not_replayed.clone()).map(|line| line + "\n"));
        for fault in self.spares() {
            let _ = writeln!(out, "{fault}\n  The server can start without it.");
        }
        let refusals = self.refusals();
        for fault in &refusals {
            let _ = writeln!(out, "{fault}");
        }
        let root = self.home.directory.root().display();
        let _ = match (self.verdict(), refusals.is_empty()) {
            (Verdict::Clean, _) => writeln!(out, "clean: no damage found"),
            (Verdict::Torn, _) => {
                writeln!(out, "torn: the next start will discard an incomplete last write; corruption of the last write looks the same")
            }
            (Verdict::Damaged, true) => writeln!(out, "damaged: the server can start; review the problems above, then take a snapshot"),
            (Verdict::Damaged, false) => {
                writeln!(out, "damaged: the server cannot start. Copy {root} first, then see `corewheel repair --help`")
            }
        };
        out
    }

    fn report_stream(&self, survey: &LogScan, out: &mut String) {
        for segment in &survey.segments {
            let path = self.home.directory.segment(survey.id(), segment.seq);
            let _ = write!(out, "{}: ", path.display());
            let _ = match segment.first {
                Some(first) => write!(out, "{} entries starting at {}", segment.entries, first.0),
                None => write!(out, "no entries"),
            };
            let _ = match &survey.state {
                State::Torn { segment: torn, at, bytes } if *torn == segment.seq => {
                    writeln!(out, "; torn: {bytes} bytes at offset {at}, after entry {}", survey.end.0 - 1)
                }
                State::Lost { segment: lost, at, .. } if *lost == segment.seq => writeln!(out, "; damaged at byte {at}"),
                _ => writeln!(out),
            };
        }
        if let Some((seq, number)) = survey.locked {
            let path = self.home.directory.segment(survey.id(), seq);
            let _ = writeln!(out, "{}: encrypted with key {number}, which was not given: only checksums were verified", path.display());
        }
        if survey.stray_bytes > 0 {
            let _ = writeln!(out, "{}: {} corrupt bytes in unused space; no entries are missing", survey.id(), survey.stray_bytes);
        }
    }

    /// What a crash took of commands over several cores.
    fn report_plan(&self, out: &mut String) {
        let plan = self.view.plan(|part| self.home.history.has_dropped(part));
        for survey in &self.view.surveys {
            if let Some(end) = plan.end(survey.id()).filter(|end| *end < survey.end) {
                let last = survey.end.0 - 1;
                let _ = writeln!(out, "{}: entries {} to {last} follow an incomplete cross-shard command", survey.id(), end.0);
            }
        }
        let known = |part: &&(StreamId, u16, u64)| self.home.history.openings.values().any(|opening| opening.plan.dropped.contains(part));
        let (gaps, parts): (Vec<_>, Vec<_>) =
            plan.dropped.iter().filter(|part| !known(part)).partition(|part| self.view.gap(part).is_some());
        if !parts.is_empty() {
            let _ = writeln!(out, "{} parts of incomplete cross-shard commands will be discarded; none was acknowledged", parts.len());
        }
        for part in gaps {
            let Some((db, from)) = self.view.gap(part) else { continue };
            let _ = writeln!(out, "{}: writes to namespace {} from entry {} depend on a missing snapshot", part.0, db.0, from.0);
        }
    }
}
