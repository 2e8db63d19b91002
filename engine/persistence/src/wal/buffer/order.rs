//! The entries that count only up to a [cut](crate::wal::cut).

use super::WalBuffer;
use crate::wal::cut::{CUT_AGE_NS, WalCut};
use base::slot_map::CoreId;
use netio::MonotonicNs;
use shards::Db;
use shards::wal::{Body, Lsn, Lsns, PARTITION_ALL};

#[derive(Debug, Default)]
pub(super) struct Order {
    is_on: bool,
    /// The next entry is the first since a cut or a barrier.
    awaits_entry: bool,
    /// When the entries after the last cut need the next.
    cut_due: Option<MonotonicNs>,
    /// There are such entries after the last barrier.
    has_uncovered: bool,
}

impl Order {
    pub(super) fn is_on(&self) -> bool {
        self.is_on
    }

    #[inline]
    pub(super) fn awaits_entry(&self) -> bool {
        self.awaits_entry
    }

    pub(super) fn note_barrier(&mut self) {
        self.has_uncovered = false;
        self.awaits_entry = self.is_on;
    }
}

impl WalBuffer {
    /// Sets whether the entries from now on need a cut.
    pub fn set_ordered(&mut self, is_on: bool) {
        if is_on == self.order.is_on {
            return;
        }
        if self.filling.count > 0 {
            self.close_frame();
        }
        self.order.is_on = is_on;
        self.order.awaits_entry = is_on;
    }

    pub(crate) fn is_ordered(&self) -> bool {
        self.order.is_on
    }

    #[cold]
    pub(super) fn note_ordered_entry(&mut self) {
        self.order.awaits_entry = false;
        self.order.has_uncovered = true;
        if self.logs_cuts() {
            let due = MonotonicNs(self.now.0 + CUT_AGE_NS);
            self.order.cut_due.get_or_insert(due);
        }
        self.cuts.open_at(self.last, self.now);
    }

    /// A replicated log needs no record of a cut, because its batches end at barriers.
    fn logs_cuts(&self) -> bool {
        !self.cuts.has_framing()
    }

    /// Whether only a barrier with a cut can commit the entries after the last barrier.
    pub fn needs_barrier_with_cut(&self) -> bool {
        self.order.has_uncovered
    }

    /// When this core should start a cut; `None` if no entry needs one.
    #[inline]
    pub fn cut_due(&self) -> Option<MonotonicNs> {
        self.order.cut_due
    }

    /// Call when a cut is on its way. Another one follows if that has passed this core already.
    pub fn postpone_cut(&mut self) {
        self.order.cut_due = Some(MonotonicNs(self.now.0 + CUT_AGE_NS));
    }

    /// Places a cut after the newest entry of `core`, and logs it if all other cores have placed
    /// it.
    pub fn place_cut(&mut self, core: CoreId, cut: &WalCut) {
        if !self.logs_cuts() {
            return;
        }
        self.order.cut_due = None;
        // The cut covers its own entry, which therefore needs no further one.
        self.order.awaits_entry = false;
        if let Some(mut lsns) = cut.place(core, self.last) {
            lsns[usize::from(core.0)] = Lsn(self.last.0 + 1);
            let mut encoded = Vec::new();
            let body = Body::Cut(Lsns::write(&lsns, &mut encoded));
            self.append(PARTITION_ALL, Db(0), self.clock_ms, body, false);
        }
        self.order.awaits_entry = self.order.is_on;
    }

    /// Leaves the newest entries without a cut, because the WAL is about to be closed.
    pub fn skip_cut(&mut self) {
        self.order.cut_due = None;
    }
}
