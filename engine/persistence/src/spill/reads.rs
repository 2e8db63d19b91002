//! Prefetched entries, from the request to read one until its value is taken.
//!
//! ```text
//! request --> queued --next_queued--> in flight --complete--> has a value --take--> gone
//! ```
//!
//! [`Reads::take`] cancels a read at any earlier stage. A failed read stays incomplete until its
//! entry is released.
//!
//! The log does not know who waits. It only reports when [a retry is due](Reads::take_retry), and
//! every waiter then prefetches its entries again.

use shards::cold::{Reader, SpillId};
use std::collections::{BTreeMap, VecDeque};

/// What a read takes of its budget at least, which bounds their number.
const CHARGE_BYTES_MIN: usize = 512;
/// Periodic ticks after which a value that has not been requested again is dropped.
const IDLE_TICKS_MAX: u8 = 10;

/// Waiters retry once this fraction of the incomplete reads is done. Each prefetches all its
/// values, so doing it after every read would take quadratic time.
const RETRY_DIVISOR: usize = 4;

/// Names one read. An entry's ID alone does not: entry 7 may be released while its read is in
/// flight, and a new entry 7 be requested. The old completion then has the wrong serial number.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct ReadId {
    pub(super) entry: SpillId,
    serial: u64,
}

struct Read {
    serial: u64,
    reader: Reader,
    charge_bytes: usize,
    idle_ticks: u8,
    /// `None` until the read has completed.
    value: Option<Vec<u8>>,
}

#[derive(Default)]
pub(super) struct Reads {
    reads: BTreeMap<SpillId, Read>,
    /// Not yet submitted. Some may have been cancelled.
    queue: VecDeque<ReadId>,
    /// By [`Reader`].
    charged_bytes: [usize; 2],
    /// Reads without a value.
    incomplete: usize,
    /// That of the newest read.
    serial: u64,
    /// Reads that have completed or were cancelled since the last retry.
    ended: usize,
    /// There has been a retry since the last tick.
    has_retried: bool,
}

impl Reads {
    pub(super) fn memory_bytes(&self) -> usize {
        self.charged_bytes.iter().sum()
    }

    /// Whether an entry's value is here, or `None` if it has not been requested.
    pub(super) fn is_complete(&mut self, entry: SpillId) -> Option<bool> {
        let read = self.reads.get_mut(&entry)?;
        read.idle_ticks = 0;
        Some(read.value.is_some())
    }

    /// Whether a read has yet to end, so that a retry will follow.
    pub(super) fn has_incomplete(&self) -> bool {
        self.incomplete > 0
    }

    /// Queues a read of an entry that has none, if the reader's budget allows it.
    pub(super) fn request(
        &mut self,
        entry: SpillId,
        len: usize,
        reader: Reader,
        budget_bytes: usize,
    ) {
        let charged_bytes = &mut self.charged_bytes[reader as usize];
        let charge_bytes = len.max(CHARGE_BYTES_MIN);
        // A first read is always allowed, since an entry may be larger than the whole budget.
        if *charged_bytes > 0 && *charged_bytes + charge_bytes > budget_bytes {
            return;
        }
        *charged_bytes += charge_bytes;
        self.serial += 1;
        self.incomplete += 1;
        let serial = self.serial;
        let read = Read {
            serial,
            reader,
            charge_bytes,
            idle_ticks: 0,
            value: None,
        };
        let earlier = self.reads.insert(entry, read);
        debug_assert!(earlier.is_none(), "an entry has one read at a time");
        self.queue.push_back(ReadId { entry, serial });
    }

    /// The next read to submit.
    pub(super) fn next_queued(&mut self) -> Option<ReadId> {
        while let Some(id) = self.queue.pop_front() {
            if self.is_wanted(id) {
                return Some(id);
            }
        }
        None
    }

    /// Whether the read has not been cancelled.
    pub(super) fn is_wanted(&self, id: ReadId) -> bool {
        self.reads
            .get(&id.entry)
            .is_some_and(|read| read.serial == id.serial)
    }

    /// Stores the result of a read that [is wanted](Reads::is_wanted).
    pub(super) fn complete(&mut self, id: ReadId, value: Vec<u8>) {
        let read = self.reads.get_mut(&id.entry).expect("the read is wanted");
        debug_assert_eq!(read.serial, id.serial, "a cancelled read is not used");
        debug_assert!(read.value.is_none(), "a read completes once");
        read.value = Some(value);
        self.incomplete -= 1;
        self.ended += 1;
    }

    /// Takes an entry's value if it is here, and otherwise cancels its read.
    pub(super) fn take(&mut self, entry: SpillId) -> Option<Vec<u8>> {
        let read = self.reads.remove(&entry)?;
        self.charged_bytes[read.reader as usize] -= read.charge_bytes;
        // A cancellation counts as an end too: the waiters of a deleted key can run now.
        if read.value.is_none() {
            self.incomplete -= 1;
            self.ended += 1;
        }
        read.value
    }

    /// Drops the values that were read for requests. Call it when no request waits.
    pub(super) fn drop_unclaimed(&mut self) {
        if self.charged_bytes[Reader::Request as usize] > 0 {
            self.drop_values(|read| read.reader == Reader::Request);
        }
    }

    /// Whether the waiters should retry. Resets the count of ended reads if so.
    pub(super) fn take_retry(&mut self) -> bool {
        if self.ended == 0 || self.ended < self.incomplete / RETRY_DIVISOR {
            return false;
        }
        self.ended = 0;
        self.has_retried = true;
        true
    }

    /// Drops the values that no waiter has prefetched again for a while.
    pub(super) fn tick(&mut self) {
        // A value is not idle while its waiter has had no reason to retry.
        if !std::mem::take(&mut self.has_retried) && self.incomplete > 0 {
            return;
        }
        self.drop_values(|read| {
            read.idle_ticks += 1;
            read.idle_ticks > IDLE_TICKS_MAX
        });
    }

    fn drop_values(&mut self, mut is_unused: impl FnMut(&mut Read) -> bool) {
        self.reads.retain(|_, read| {
            let is_dropped = read.value.is_some() && is_unused(read);
            if is_dropped {
                self.charged_bytes[read.reader as usize] -= read.charge_bytes;
            }
            !is_dropped
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiters_retry_a_logarithmic_number_of_times() {
        let mut reads = Reads::default();
        let mut retries = 0;
        let mut is_retry_due = false;
        for entry in 0..10_000 {
            reads.request(SpillId(entry), 1, Reader::Request, usize::MAX);
            assert!(reads.has_incomplete());
        }
        while let Some(id) = reads.next_queued() {
            reads.complete(id, Vec::new());
            is_retry_due = reads.take_retry();
            retries += usize::from(is_retry_due);
        }
        assert!(is_retry_due && retries < 50, "{retries}");
    }

    #[test]
    fn a_cancelled_read_does_not_serve_the_next_owner_of_its_id() {
        let mut reads = Reads::default();
        reads.request(SpillId(7), 1, Reader::Request, usize::MAX);
        let old = reads.next_queued().unwrap();
        assert_eq!(reads.take(SpillId(7)), None);
        assert!(reads.take_retry(), "the waiters learn of the cancellation");
        reads.request(SpillId(7), 1, Reader::Request, usize::MAX);
        let new = reads.next_queued().unwrap();
        assert!(!reads.is_wanted(old) && reads.is_wanted(new));
    }

    #[test]
    fn only_a_first_read_may_exceed_the_budget_of_its_reader() {
        let mut reads = Reads::default();
        reads.request(SpillId(1), 2000, Reader::Request, 1000);
        reads.request(SpillId(2), 1, Reader::Request, 1000);
        reads.request(SpillId(3), 1, Reader::Background, 1000);
        let states = [1, 2, 3].map(|entry| reads.is_complete(SpillId(entry)));
        assert_eq!(states, [Some(false), None, Some(false)]);
    }
}
