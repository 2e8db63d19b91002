//! The journal's state that all cores share: who syncs alone, the batch that is filling, and who
//! still depends on the file.

use base::mesh::core_set::CoreSet;
use base::slot_map::CoreId;
use netio::MonotonicNs;
use netio::file::FILE_ALIGN_BYTES;
use shards::wal::{FRAME_HEADER_BYTES, SEGMENT_HEADER_BYTES};
use std::sync::{Mutex, MutexGuard};

/// The cores that may sync their own segments at the same time. Sharing so few syncs would not pay
/// for writing the frames twice, and a lone write to two shards would wait longer.
pub(super) const OWN_SYNCS_MAX: u16 = 2;

/// For this long after a batch that several cores needed, none syncs alone.
const CONTENDED_NS: u64 = 20_000_000;

/// The longest that a batch waits for more cores: in all, and after the latest one.
const GATHER_NS_MAX: u64 = 2_000_000;
const QUIET_NS_MAX: u64 = 1_000_000;

/// A batch is overdue after this time plus a multiple of the previous one's duration. Its owner may
/// be running a long command.
const TIMEOUT_NS_MIN: u64 = 25_000_000;
const TIMEOUT_NS_MAX: u64 = 500_000_000;
const TIMEOUT_DURATIONS: u64 = 4;
/// The first batch also waits while the file is created, which takes several syncs of unknown
/// duration.
const FIRST_TIMEOUT_NS: u64 = 100_000_000;

/// The delay before a journal that ran out of disk space is created again.
const RETRY_NS: u64 = 10_000_000_000;

/// The most that a batch needs in the file besides its records.
const BATCH_OVERHEAD_BYTES: u64 = (FRAME_HEADER_BYTES + FILE_ALIGN_BYTES) as u64;

/// The journal's shared state.
#[derive(Default)]
pub struct JournalQueue(Mutex<Queue>);

impl JournalQueue {
    pub(super) fn lock(&self) -> MutexGuard<'_, Queue> {
        self.0.lock().expect("the lock is not poisoned")
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Absent,
    /// The file exists, or its owner is creating it.
    Open {
        free_bytes: u64,
    },
    /// It takes no more batches, and its users are syncing their segments.
    Retiring,
    Deleting,
}

/// The frames that one write makes durable.
#[derive(Default)]
pub(super) struct Batch {
    pub(super) records: Vec<u8>,
    /// An upper bound on the timestamps of its entries.
    pub(super) clock_ms: u64,
    members: CoreSet,
    first_at: MonotonicNs,
    last_at: MonotonicNs,
}

/// The batch that is being written.
#[derive(Clone, Copy)]
struct Writing {
    members: CoreSet,
    first_at: MonotonicNs,
    started_at: MonotonicNs,
}

/// What the last durable batch predicts about the next.
#[derive(Clone, Copy, Default)]
struct Forecast {
    /// Its members and those that arrived while it was written, or somewhat fewer than before.
    cores: u16,
    duration_ns: u64,
    ended_at: MonotonicNs,
}

/// A core's frames that are not durable.
pub(super) struct Submission<'a> {
    pub(super) core: CoreId,
    pub(super) records: &'a [u8],
    pub(super) clock_ms: u64,
    /// The size of the journal, if it has to be created.
    pub(super) file_bytes: u64,
}

/// The result of [`Queue::submit`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Admission {
    /// The core syncs its segment, and then calls [`Queue::end_own_sync`].
    OwnSync,
    /// The core waits until `batch` is durable, but not beyond `deadline`.
    Queued { batch: u64, deadline: MonotonicNs },
}

#[derive(Default)]
pub(super) struct Queue {
    phase: Phase,
    /// The core that has the file open.
    owner: Option<CoreId>,
    /// The cores with frames that are in the journal, but not durable in their segments.
    users: CoreSet,
    own_syncs: u16,
    filling: Batch,
    writing: Option<Writing>,
    /// Batches are numbered from 1. This is the last one that was taken.
    taken: u64,
    durable: u64,
    forecast: Forecast,
    retry_at: MonotonicNs,
    /// The next sync that a periodic durability level needs on some core.
    periodic_sync_at: MonotonicNs,
}

impl Queue {
    /// Decides how a core's frames become durable. Adds the cores that must be told to `signals`.
    pub(super) fn submit(
        &mut self,
        frames: &Submission<'_>,
        now: MonotonicNs,
        signals: &mut CoreSet,
    ) -> Admission {
        let may_sync_alone = self.own_syncs < OWN_SYNCS_MAX && !self.is_contended(now);
        if may_sync_alone || self.is_overdue(now) || !self.reserve(frames, now, signals) {
            self.own_syncs += 1;
            return Admission::OwnSync;
        }
        let batch = &mut self.filling;
        let is_first = batch.members.is_empty();
        if is_first {
            batch.first_at = now;
        }
        batch.last_at = now;
        batch.members.insert(frames.core);
        batch.records.extend_from_slice(frames.records);
        batch.clock_ms = batch.clock_ms.max(frames.clock_ms);
        self.users.insert(frames.core);
        // The owner looks at the batch anyway when its write ends, or when the batch is due.
        let is_complete = batch.members.count() == self.forecast.cores;
        if self.writing.is_none() && (is_first || is_complete) {
            signals.insert(self.owner.expect("an open journal has an owner"));
        }
        Admission::Queued {
            batch: self.taken + 1,
            deadline: MonotonicNs(now.0 + self.timeout_ns()),
        }
    }

    fn is_contended(&self, now: MonotonicNs) -> bool {
        let is_active = self.writing.is_some()
            || !self.filling.members.is_empty()
            || now.since(self.forecast.ended_at) < CONTENDED_NS;
        is_active && self.forecast.cores > 1
    }

    fn timeout_ns(&self) -> u64 {
        if self.durable == 0 {
            return FIRST_TIMEOUT_NS;
        }
        (TIMEOUT_NS_MIN + TIMEOUT_DURATIONS * self.forecast.duration_ns).min(TIMEOUT_NS_MAX)
    }

    fn is_overdue(&self, now: MonotonicNs) -> bool {
        let filling_since = (!self.filling.members.is_empty()).then_some(self.filling.first_at);
        let oldest = self.writing.map(|writing| writing.first_at);
        oldest
            .or(filling_since)
            .is_some_and(|since| now.since(since) >= self.timeout_ns())
    }

    /// Takes space in the file. If there is no file, the core becomes its owner.
    fn reserve(
        &mut self,
        frames: &Submission<'_>,
        now: MonotonicNs,
        signals: &mut CoreSet,
    ) -> bool {
        let mut bytes = frames.records.len() as u64;
        if self.filling.members.is_empty() {
            bytes += BATCH_OVERHEAD_BYTES;
        }
        let free_bytes = match self.phase {
            Phase::Open { free_bytes } => free_bytes,
            Phase::Absent if now >= self.retry_at => {
                frames.file_bytes - SEGMENT_HEADER_BYTES as u64
            }
            Phase::Absent | Phase::Retiring | Phase::Deleting => return false,
        };
        let Some(free_bytes) = free_bytes.checked_sub(bytes) else {
            self.retire(signals);
            return false;
        };
        self.phase = Phase::Open { free_bytes };
        self.owner.get_or_insert(frames.core);
        true
    }

    pub(super) fn end_own_sync(&mut self) {
        self.own_syncs -= 1;
    }

    pub(super) fn is_owner(&self, core: CoreId) -> bool {
        self.owner == Some(core)
    }

    /// When the owner should write the batch that is filling. `None` if it is empty.
    pub(super) fn batch_due(&self) -> Option<MonotonicNs> {
        let batch = &self.filling;
        if batch.members.is_empty() {
            return None;
        }
        if batch.members.count() >= self.forecast.cores {
            return Some(MonotonicNs(0));
        }
        // A core that misses this batch waits for a whole write, so that long is worth waiting.
        let quiet_ns = self.forecast.duration_ns.min(QUIET_NS_MAX);
        let due_ns = (batch.last_at.0 + quiet_ns).min(batch.first_at.0 + GATHER_NS_MAX);
        Some(MonotonicNs(due_ns))
    }

    /// Gives the owner the batch to write, and its number.
    pub(super) fn take_batch(&mut self, now: MonotonicNs) -> (u64, Batch) {
        assert!(self.writing.is_none(), "one batch is written at a time");
        let batch = std::mem::take(&mut self.filling);
        self.writing = Some(Writing {
            members: batch.members,
            first_at: batch.first_at,
            started_at: now,
        });
        self.taken += 1;
        (self.taken, batch)
    }

    /// Records that the batch being written is durable.
    pub(super) fn complete_batch(&mut self, now: MonotonicNs, signals: &mut CoreSet) {
        let written = self.writing.take().expect("a batch was taken");
        self.durable = self.taken;
        let seen = written.members.union(self.filling.members).count();
        self.forecast = Forecast {
            // A batch of stragglers says little about the next.
            cores: seen.max(self.forecast.cores * 3 / 4),
            duration_ns: now.since(written.started_at),
            ended_at: now,
        };
        *signals = signals.union(written.members);
    }

    /// Whether a batch is durable. Only meaningful to a user, because it is also true for a batch
    /// that an earlier file discarded.
    pub(super) fn is_durable(&self, batch: u64) -> bool {
        batch <= self.durable
    }

    /// Starts to get rid of the file. Batches that are not being written are discarded.
    pub(super) fn retire(&mut self, signals: &mut CoreSet) {
        if !matches!(self.phase, Phase::Open { .. }) {
            return;
        }
        self.phase = Phase::Retiring;
        self.filling = Batch::default();
        *signals = signals.union(self.users);
        signals.insert(self.owner.expect("an open journal has an owner"));
    }

    /// Like [`Queue::retire`], after the file could not be created or written for lack of space.
    pub(super) fn fail(&mut self, now: MonotonicNs, signals: &mut CoreSet) {
        self.retire(signals);
        self.writing = None;
        self.retry_at = MonotonicNs(now.0 + RETRY_NS);
    }

    pub(super) fn is_retiring(&self) -> bool {
        self.phase == Phase::Retiring
    }

    /// Records that a core has synced its segment.
    pub(super) fn remove_user(&mut self, core: CoreId) {
        self.users.remove(core);
    }

    /// Records that the owner has closed the file.
    pub(super) fn remove_owner(&mut self) {
        assert!(self.is_retiring() && self.writing.is_none());
        self.owner = None;
    }

    /// Whether the caller must delete the file, and then call [`Queue::end_deletion`].
    pub(super) fn begin_deletion(&mut self, ignores_users: bool) -> bool {
        let is_unused = self.owner.is_none() && (self.users.is_empty() || ignores_users);
        let may_delete = self.is_retiring() && is_unused;
        if may_delete {
            self.phase = Phase::Deleting;
        }
        may_delete
    }

    pub(super) fn end_deletion(&mut self) {
        self.phase = Phase::Absent;
    }

    /// Moves a periodic sync forward to that of another core, so that they share a batch.
    pub(super) fn align_periodic_sync(
        &mut self,
        due: MonotonicNs,
        now: MonotonicNs,
    ) -> MonotonicNs {
        if self.periodic_sync_at <= now || due < self.periodic_sync_at {
            self.periodic_sync_at = due;
        }
        self.periodic_sync_at
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000_000;

    fn submit(queue: &mut Queue, core: u16, now_ns: u64) -> Admission {
        let frames = Submission {
            core: CoreId(core),
            records: &[0; 1000],
            clock_ms: 0,
            file_bytes: 32 << 10,
        };
        queue.submit(&frames, MonotonicNs(now_ns), &mut CoreSet::default())
    }

    fn is_queued(admission: Admission) -> bool {
        matches!(admission, Admission::Queued { .. })
    }

    /// Cores 0 and 1 sync alone, and 2 to 4 are in the first batch.
    fn contended() -> Queue {
        let mut queue = Queue::default();
        let queued = [0, 1, 2, 3, 4].map(|core| is_queued(submit(&mut queue, core, 0)));
        assert_eq!(queued, [false, false, true, true, true]);
        assert!(queue.is_owner(CoreId(2)));
        queue
    }

    #[test]
    fn cores_share_syncs_only_while_they_contend() {
        let mut queue = contended();
        queue.end_own_sync();
        queue.end_own_sync();
        assert_eq!(queue.take_batch(MonotonicNs(0)).0, 1);
        let mut signals = CoreSet::default();
        queue.complete_batch(MonotonicNs(MS), &mut signals);
        assert!(queue.is_durable(1) && signals.count() == 3);

        for start in [2 * MS, 4 * MS] {
            assert!(is_queued(submit(&mut queue, 0, start)));
            assert_eq!(queue.batch_due(), Some(MonotonicNs(start + MS)));
            queue.take_batch(MonotonicNs(start + MS));
            queue.complete_batch(MonotonicNs(start + 2 * MS), &mut signals);
        }
        assert_eq!(submit(&mut queue, 0, 6 * MS), Admission::OwnSync);
    }

    #[test]
    fn no_core_joins_an_overdue_batch() {
        let mut queue = contended();
        assert!(is_queued(submit(&mut queue, 5, FIRST_TIMEOUT_NS - 1)));
        assert_eq!(submit(&mut queue, 6, FIRST_TIMEOUT_NS), Admission::OwnSync);

        let start = FIRST_TIMEOUT_NS;
        queue.take_batch(MonotonicNs(start));
        queue.complete_batch(MonotonicNs(start + MS), &mut CoreSet::default());
        assert!(is_queued(submit(&mut queue, 2, start + MS)));
        let overdue = start + MS + TIMEOUT_NS_MIN + TIMEOUT_DURATIONS * MS;
        assert!(is_queued(submit(&mut queue, 3, overdue - 1)));
        assert_eq!(submit(&mut queue, 4, overdue), Admission::OwnSync);
    }

    #[test]
    fn a_full_journal_is_deleted_after_its_last_user() {
        let mut queue = contended();
        let first_refused = (5..).find(|core| !is_queued(submit(&mut queue, *core, 0)));
        assert_eq!(first_refused, Some(26));
        assert!(queue.is_retiring());
        queue.remove_owner();
        for core in 2..26 {
            assert!(!queue.begin_deletion(false));
            queue.remove_user(CoreId(core));
        }
        assert!(queue.begin_deletion(false) && !queue.begin_deletion(false));
        assert_eq!(submit(&mut queue, 2, 0), Admission::OwnSync);
        queue.end_deletion();
        assert!(is_queued(submit(&mut queue, 3, 0)));
        assert!(queue.is_owner(CoreId(3)));
    }

    #[test]
    fn a_periodic_sync_is_never_postponed() {
        let mut queue = Queue::default();
        let mut align = |due, now| {
            queue
                .align_periodic_sync(MonotonicNs(due), MonotonicNs(now))
                .0
        };
        assert_eq!(align(500, 0), 500);
        assert_eq!(align(600, 100), 500);
        assert_eq!(align(250, 200), 250);
        assert_eq!(align(800, 300), 800);
    }
}
