//! Parts of cross-shard writes, and the durability barriers that commit them. See
//! [`crate::wal::barrier`].

use super::WalBuffer;
use crate::wal::barrier::barrier_delay_ns;
use base::fault_injection::{Bug, is_injected};
use base::request::TxnId;
use base::slot_map::CoreId;
use netio::MonotonicNs;
use shards::Db;
use shards::wal::{Body, Lsn, PARTITION_ALL, PartMode};
use std::ops::RangeInclusive;
use std::sync::Arc;

/// Marks an entry as one core's part of a cross-shard write.
#[derive(Clone, Debug)]
pub struct PartTag {
    /// The operation.
    pub joint: TxnId,
    /// How recovery treats the write if parts are missing.
    pub mode: PartMode,
    /// Every core that has a part.
    pub participants: Arc<[CoreId]>,
    /// The latest barrier when the tag was made. Not logged.
    pub line: u64,
}

/// The points at which recovery could truncate this WAL, because another core's part may be
/// missing. An entry that needs a [cut](crate::wal::cut) counts as a part.
#[derive(Debug, Default)]
pub(super) struct Cuts {
    /// The LSN and append time of the first part that the barrier in progress will commit.
    covered: Option<(Lsn, MonotonicNs)>,
    /// The same for the first part after the last barrier.
    uncovered: Option<(Lsn, MonotonicNs)>,
    last_barrier: (u64, Lsn),
    framing: Option<Framing>,
}

/// Barrier positions for a replicated log.
#[derive(Debug, Default)]
struct Framing {
    /// How long entries that need a cut wait for its barrier.
    cut_age_ns: u64,
    unreported: Vec<(u64, Lsn)>,
    /// For each barrier, the entries from its first part on. Dropped once they have been taken.
    spans: Vec<(u64, RangeInclusive<Lsn>)>,
}

impl Cuts {
    /// The oldest uncommitted part.
    #[inline]
    pub(super) fn first(&self) -> Option<&(Lsn, MonotonicNs)> {
        self.covered.as_ref().or(self.uncovered.as_ref())
    }

    pub(super) fn has_framing(&self) -> bool {
        self.framing.is_some()
    }

    /// Makes the entries from `lsn` on wait for the next barrier.
    pub(super) fn open_at(&mut self, lsn: Lsn, now: MonotonicNs) {
        self.uncovered.get_or_insert((lsn, now));
    }
}

impl WalBuffer {
    /// Tags the entries appended until [`WalBuffer::end_part`].
    pub fn begin_part(&mut self, part: PartTag) {
        if part.mode == PartMode::Cut && self.cuts.uncovered.is_none() {
            self.align_frame();
            self.cuts.uncovered = Some((Lsn(self.last.0 + 1), self.now));
        }
        self.part = Some(part);
        self.part_appended = false;
    }

    /// Ends the part and returns its last LSN. An empty part is logged as a `Tick`, so that
    /// recovery finds it.
    pub fn end_part(&mut self, now: u64) -> Lsn {
        if !self.part_appended {
            self.append(PARTITION_ALL, Db(0), now, Body::Tick, false);
        }
        self.part = None;
        self.last
    }

    /// The highest LSN that is synced and that recovery cannot truncate.
    #[inline]
    pub fn safe(&self) -> Lsn {
        match self.cuts.first() {
            Some((first, _)) if *first <= self.synced && !is_injected(Bug::CutTakenForSafe) => {
                Lsn(first.0 - 1)
            }
            _ => self.synced,
        }
    }

    /// Whether any part is uncommitted.
    pub fn has_open_cut(&self) -> bool {
        self.cuts.first().is_some()
    }

    /// Whether the parts before `end` are all committed.
    pub(crate) fn has_committed_parts_before(&self, end: Lsn) -> bool {
        self.cuts.first().is_none_or(|(first, _)| *first >= end)
    }

    /// Requests a commit of the parts before `end`. Returns whether they are all committed.
    pub(crate) fn commit_parts_before(&mut self, end: Lsn) -> bool {
        let is_done = self.has_committed_parts_before(end);
        if !is_done {
            self.requested = self.requested.max(Lsn(end.0 - 1));
        }
        is_done
    }

    /// The first part after the last barrier.
    pub fn needs_barrier_from(&self) -> Option<Lsn> {
        self.cuts.uncovered.map(|(lsn, _)| lsn)
    }

    /// The number of the last barrier placed, and the last LSN before it.
    pub fn last_barrier(&self) -> (u64, Lsn) {
        self.cuts.last_barrier
    }

    /// When the durability policy requires the next barrier; `None` if no part needs one.
    pub fn barrier_due(&self) -> Option<MonotonicNs> {
        let (_, since) = self.cuts.uncovered?;
        let delay_ns = match &self.cuts.framing {
            Some(framing) if self.needs_barrier_with_cut() => framing.cut_age_ns,
            Some(_) => 0,
            None => barrier_delay_ns(self.policy.levels()),
        };
        Some(MonotonicNs(since.0 + delay_ns))
    }

    /// Places the next barrier. Returns the LSN that must be synced for it; `None` if it covers no
    /// part in this WAL.
    pub fn place_barrier(&mut self) -> Option<Lsn> {
        self.align_frame();
        self.order.note_barrier();
        let number = self.cuts.last_barrier.0 + 1;
        let taken = self.taken();
        let cuts = &mut self.cuts;
        cuts.last_barrier = (number, self.last);
        if let Some(framing) = &mut cuts.framing {
            framing.unreported.push(cuts.last_barrier);
            framing.spans.retain(|(_, span)| *span.end() > taken);
            framing
                .spans
                .extend(cuts.uncovered.map(|(first, _)| (number, first..=self.last)));
        }
        cuts.covered = cuts.covered.or(cuts.uncovered.take());
        cuts.covered.map(|_| self.last)
    }

    /// Commits the parts before the last barrier. Call once all its cores have synced up to it.
    pub fn complete_barrier(&mut self) {
        self.cuts.covered = None;
    }

    /// For a replicated log: ends frames at each barrier and before the first part after it.
    /// Barriers start without delay, except that one with a cut waits for `cut_age_ns`.
    pub fn set_barrier_framing(&mut self, cut_age_ns: u64) {
        self.cuts.framing.get_or_insert_default().cut_age_ns = cut_age_ns;
    }

    /// Whether [`WalBuffer::take_barriers`] would return any.
    #[inline]
    pub fn has_new_barriers(&self) -> bool {
        self.cuts
            .framing
            .as_ref()
            .is_some_and(|framing| !framing.unreported.is_empty())
    }

    /// With barrier framing, the barriers placed since the last call.
    pub fn take_barriers(&mut self) -> Vec<(u64, Lsn)> {
        self.cuts
            .framing
            .as_mut()
            .map(|framing| std::mem::take(&mut framing.unreported))
            .unwrap_or_default()
    }

    /// With barrier framing, the barrier that the payload just taken depends on. `first` is its
    /// first LSN.
    pub fn barrier_for(&self, first: Lsn) -> Option<u64> {
        if self.needs_barrier_from().is_some_and(|from| from <= first) {
            return Some(self.cuts.last_barrier.0 + 1);
        }
        self.cuts
            .framing
            .as_ref()?
            .spans
            .iter()
            .find(|(_, span)| span.contains(&first))
            .map(|(number, _)| *number)
    }

    fn align_frame(&mut self) {
        if self.cuts.framing.is_some() && self.filling.count > 0 {
            self.close_frame();
        }
    }
}
