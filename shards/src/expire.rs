//! Active expiry: the timers of the records that have an expiry time.
//!
//! Every *armed* record has exactly one wheel entry, its handle, and entries cannot be cancelled.
//! Extending a TTL therefore changes only the record, and the entry is rescheduled when it fires.
//! Deleting an armed record leaves a *dead* slot until a new record takes it over, its entry fires
//! or a sweep finds it. A sweep starts when dead slots exceed an eighth of the wheel's entries.
//!
//! A hash with field TTLs is armed for the earliest expiry time of the key or any field.
//!
//! The [`Expirer`] finds the records that are due. The shard removes them, in `shard/expiry.rs`.

mod dead;
mod reports;

pub use reports::ExpiredField;
pub(crate) use reports::ExpiryReports;

use crate::key::{Db, Key, KeySeed, PartitionId};
use crate::keyspace::Keyspace;
use crate::storage::heap::{Handle, Heap, Relocation};
use crate::storage::record::{self, Deadline};
use crate::storage::table::Place;
use crate::wheel::{BATCH, Batch, Wheel};
use dead::DeadSlots;

/// A sweep starts when the number of dead slots exceeds this slack plus this fraction of the
/// wheel's entries.
const DEAD_COUNT_SLACK: usize = 4096;
const DEAD_COUNT_DIVISOR: usize = 8;
/// The same for their size, as a fraction of all records.
const DEAD_BYTES_SLACK: usize = 1 << 20;
const DEAD_BYTES_DIVISOR: usize = 16;

/// A shard's timers, and what they have expired.
pub(crate) struct Expirer {
    wheel: Wheel,
    /// Slots of deleted records whose handles are still in the wheel.
    dead: DeadSlots,
    /// Expired keys are hidden instead of removed, because a primary decides when they go.
    keeps_expired: bool,
    reports: ExpiryReports,
}

/// The outcome of firing one batch of timers.
pub(crate) struct Fired {
    /// The number of timers, including those that were only rescheduled or dropped.
    pub(crate) timer_count: usize,
    due: [Option<DueRecord>; BATCH],
}

/// A disarmed record in which the key or a field has expired.
#[derive(Clone, Copy)]
pub(crate) struct DueRecord {
    pub(crate) handle: Handle,
    pub(crate) partition: PartitionId,
    hash: u32,
}

impl Expirer {
    pub(crate) fn new() -> Expirer {
        Expirer {
            wheel: Wheel::new(),
            dead: DeadSlots::default(),
            keeps_expired: false,
            reports: ExpiryReports::default(),
        }
    }

    #[inline(always)]
    pub(crate) fn keeps_expired(&self) -> bool {
        self.keeps_expired
    }

    pub(crate) fn set_keeps_expired(&mut self, keeps_expired: bool) {
        self.keeps_expired = keeps_expired;
    }

    /// For measuring and sampling.
    #[inline(always)]
    pub(crate) fn wheel(&self) -> &Wheel {
        &self.wheel
    }

    /// The memory of dead slots, which counts as free.
    #[inline(always)]
    pub(crate) fn dead_bytes(&self) -> usize {
        self.dead.bytes
    }

    #[cfg(test)]
    pub(crate) fn dead_count(&self) -> usize {
        self.dead.count
    }

    #[inline(always)]
    pub(crate) fn reports(&self) -> &ExpiryReports {
        &self.reports
    }

    #[inline(always)]
    pub(crate) fn reports_mut(&mut self) -> &mut ExpiryReports {
        &mut self.reports
    }

    /// A lower bound on the expiry times that have yet to fire.
    #[inline]
    pub(crate) fn next_expiry(&self) -> Option<u64> {
        if self.keeps_expired || self.wheel.is_empty() {
            None
        } else {
            self.wheel.next_at()
        }
    }

    /// A cheaper [`Expirer::next_expiry`], which may be earlier still.
    #[inline(always)]
    pub(crate) fn next_expiry_min(&self) -> u64 {
        if self.keeps_expired {
            u64::MAX
        } else {
            self.wheel.next_at_min()
        }
    }

    /// The number of timers that are due and will fire.
    #[inline]
    pub(crate) fn overdue_count(&self) -> usize {
        if self.keeps_expired {
            0
        } else {
            self.wheel.due_len()
        }
    }

    /// The number of timers that have yet to fire or to cascade.
    #[inline]
    pub(crate) fn backlog(&self) -> usize {
        self.wheel.due_len() + self.wheel.opening_len()
    }

    /// Asserts the invariants, given the number of armed records.
    pub(crate) fn check(&self, heap: &Heap, armed_count: usize) {
        assert_eq!(
            self.wheel.len(),
            armed_count + self.dead.count,
            "one entry for each armed or dead handle"
        );
        self.dead.check(heap);
    }
}

// The life of a record's timer.
impl Expirer {
    /// Allocates memory for a record. Also returns whether it comes with a timer that fires by
    /// `first_expiry`.
    #[inline]
    pub(crate) fn allocate(
        &mut self,
        heap: &mut Heap,
        bytes: usize,
        first_expiry: Option<Deadline>,
        now: u64,
    ) -> (Handle, bool) {
        match self.dead.reuse(heap, bytes, first_expiry, now) {
            Some(handle) => (handle, true),
            None => (heap.take(bytes), false),
        }
    }

    /// Adds a record with an expiry time to the wheel, unless it is already armed.
    #[inline]
    pub(crate) fn arm(&mut self, heap: &mut Heap, handle: Handle, now: u64) {
        let record = heap.record(handle);
        if !record.is_armed()
            && let Some(deadline) = record.first_expiry()
        {
            self.arm_at(heap, handle, deadline, now);
        }
    }

    /// Adds an unarmed record to the wheel.
    pub(crate) fn arm_at(&mut self, heap: &mut Heap, handle: Handle, deadline: Deadline, now: u64) {
        // An empty wheel may not have been advanced for a long time.
        if self.wheel.is_empty() {
            self.wheel.advance(now);
        }
        self.schedule_at(heap, handle, deadline.0);
    }

    /// Arms a record whose timer has fired, for any time.
    #[inline(always)]
    pub(crate) fn schedule_at(&mut self, heap: &mut Heap, handle: Handle, at_ms: u64) {
        self.wheel.insert(handle.bits(), at_ms);
        record::set_armed(heap.head_mut(handle), true);
    }

    /// Frees a record that is no longer in any table. If it is armed, its slot becomes dead.
    #[inline]
    pub(crate) fn release(&mut self, heap: &mut Heap, handle: Handle) {
        if !heap.record(handle).is_armed() {
            return heap.free(handle);
        }
        let first_expiry = heap.record(handle).first_expiry();
        self.dead.add(heap, handle, first_expiry);
        if self.dead.count > DEAD_COUNT_SLACK + self.wheel.len() / DEAD_COUNT_DIVISOR
            || self.dead.bytes > DEAD_BYTES_SLACK + heap.bytes_records() / DEAD_BYTES_DIVISOR
        {
            self.wheel.start_sweep();
        }
    }

    /// Call when `new` has replaced `old` in its table.
    #[inline(always)]
    pub(crate) fn replace(&mut self, heap: &mut Heap, old: Handle, new: Handle, now: u64) {
        self.arm(heap, new, now);
        self.release(heap, old);
    }

    /// Offers the records of a few timers to `relocate`, which returns the handle that a record has
    /// afterwards, and moves dead slots itself. Returns the next cursor, or `None` at the end.
    pub(crate) fn relocate_armed(
        &mut self,
        heap: &mut Heap,
        pass: &mut Relocation,
        cursor: u64,
        relocate: impl FnOnce(&mut Heap, &mut Relocation, Handle) -> Handle,
    ) -> Option<u64> {
        self.wheel.update_at(cursor, |id| {
            let handle = handle_of(*id);
            if pass.skips(handle) {
                return;
            }
            let moved = match record::is_dead(heap.bytes(handle)) {
                true => self.dead.relocate(heap, pass, handle),
                false => relocate(heap, pass, handle),
            };
            *id = moved.bits();
        })
    }
}

// The steps of a tick.
impl Expirer {
    /// Moves the wheel to `now`. Returns whether any timers have to fire or to cascade. Call
    /// [`Expirer::end_tick`] afterwards.
    #[inline]
    pub(crate) fn begin_tick(&mut self, now: u64) -> bool {
        self.wheel.advance(now);
        self.backlog() > 0
    }

    #[inline]
    pub(crate) fn end_tick(&mut self) {
        self.wheel.refresh_next_at();
    }

    /// Lets the next tick continue from an earlier time than the last.
    pub(crate) fn rewind(&mut self) {
        self.wheel.rewind();
    }

    /// Fires one batch of at most `budget` due timers, or returns `None` if there are none. The
    /// caller must remove or rearm each due record.
    pub(crate) fn fire(
        &mut self,
        heap: &mut Heap,
        dbs: &[Keyspace],
        key_seed: &KeySeed,
        budget: usize,
        now: u64,
    ) -> Option<Fired> {
        let mut batch = Batch::EMPTY;
        if !self.wheel.take_due(&mut batch, budget) {
            return None;
        }
        prefetch_records(heap, &batch);
        let mut due = [None; BATCH];
        for (index, &id) in batch.ids().iter().enumerate() {
            let handle = handle_of(id);
            if !self.disarm(heap, handle) {
                continue;
            }
            // The TTL was extended or cleared after the timer was set.
            let first_expiry = heap.record(handle).first_expiry();
            if first_expiry.is_none_or(|at| at.0 > now) {
                self.schedule(heap, handle);
                continue;
            }
            // All buckets of the batch are prefetched before the caller reads the first.
            let key = Key::new(heap.record(handle).key(), key_seed);
            for keyspace in dbs.iter().filter(|keyspace| keyspace.len() > 0) {
                if let Some(table) = keyspace.table(key.partition()) {
                    table.prefetch(key.hash);
                }
            }
            due[index] = Some(DueRecord {
                handle,
                partition: key.partition(),
                hash: key.hash,
            });
        }
        Some(Fired {
            timer_count: batch.ids().len(),
            due,
        })
    }

    /// Moves timers from a coarse level of the wheel to finer ones. Returns the remaining budget.
    pub(crate) fn cascade(&mut self, heap: &mut Heap, mut budget: usize) -> usize {
        let mut batch = Batch::EMPTY;
        while budget > 0 && self.wheel.take_opening(&mut batch, budget) {
            budget -= batch.ids().len();
            self.reschedule(heap, &batch);
        }
        budget
    }

    pub(crate) fn start_sweep(&mut self) {
        self.wheel.start_sweep();
    }

    #[inline(always)]
    pub(crate) fn is_sweeping(&self) -> bool {
        self.wheel.is_sweeping()
    }

    /// Continues a running sweep, which frees dead slots.
    pub(crate) fn sweep(&mut self, heap: &mut Heap, mut budget: usize) {
        let mut batch = Batch::EMPTY;
        while budget > 0 && self.wheel.take_sweep(&mut batch, budget) {
            budget -= batch.ids().len();
            self.reschedule(heap, &batch);
        }
    }

    fn reschedule(&mut self, heap: &mut Heap, batch: &Batch) {
        prefetch_records(heap, batch);
        for &id in batch.ids() {
            let handle = handle_of(id);
            if self.disarm(heap, handle) {
                self.schedule(heap, handle);
            }
        }
    }

    /// Handles an entry that has left the wheel: disarms its record, or frees its slot if it is
    /// dead. Returns whether the record exists.
    fn disarm(&mut self, heap: &mut Heap, handle: Handle) -> bool {
        if record::is_dead(heap.bytes(handle)) {
            self.dead.remove(heap, handle);
            heap.free(handle);
            return false;
        }
        record::set_armed(heap.head_mut(handle), false);
        true
    }

    fn schedule(&mut self, heap: &mut Heap, handle: Handle) {
        if let Some(deadline) = heap.record(handle).first_expiry() {
            self.schedule_at(heap, handle, deadline.0);
        }
    }
}

impl Fired {
    pub(crate) fn due_records(&self) -> impl Iterator<Item = DueRecord> {
        self.due[..self.timer_count].iter().flatten().copied()
    }
}

impl DueRecord {
    /// The record's database and position, or `None` if it is in none of `dbs`. A record does not
    /// store its database, but the tables reveal it without another memory access.
    pub(crate) fn locate(self, dbs: &[Keyspace]) -> Option<(Db, Place)> {
        dbs.iter()
            .enumerate()
            .filter(|(_, keyspace)| keyspace.len() > 0)
            .find_map(|(db, keyspace)| {
                let table = keyspace.table(self.partition)?;
                let (place, _) = table.find(self.hash, |other| other == self.handle)?;
                Some((Db(db as u16), place))
            })
    }
}

fn prefetch_records(heap: &Heap, batch: &Batch) {
    for &id in batch.ids() {
        heap.prefetch(handle_of(id));
    }
}

/// The record that a wheel entry refers to.
pub(crate) fn handle_of(id: u32) -> Handle {
    Handle::from_bits(id).expect("only handles are armed")
}
