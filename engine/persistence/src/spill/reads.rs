//! Prefetched entries, from the request to read one until its value is taken.

use shards::cold::{Reader, SpillId};
use std::collections::{BTreeMap, VecDeque};

/// What a read takes of its budget at least, which bounds their number.
const CHARGE_BYTES_MIN: usize = 512;
/// Periodic ticks after which a value that has not been requested again is dropped.
const IDLE_TICKS_MAX: u8 = 10;

/// Waiters ask again once this fraction of the incomplete reads is done. Each asks for all its
/// values, so doing it after every read would take quadratic time.
const NEWS_DIVISOR: usize = 4;

/// Names one read. An ID alone does not, because it may be released and reused while the read is in
/// flight.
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
    incomplete: usize,
    serial: u64,
    /// Reads that have completed or were cancelled since [`Reads::take_news`] last returned `true`.
    news: usize,
    /// It has done so since the last tick.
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

    /// Queues a read if the reader's budget allows it. Returns whether any read is incomplete, so
    /// that there will be news.
    pub(super) fn request(
        &mut self,
        entry: SpillId,
        len: usize,
        reader: Reader,
        budget_bytes: usize,
    ) -> bool {
        let charged = &mut self.charged_bytes[reader as usize];
        let charge_bytes = len.max(CHARGE_BYTES_MIN);
        if *charged == 0 || *charged + charge_bytes <= budget_bytes {
            *charged += charge_bytes;
            self.serial += 1;
            self.incomplete += 1;
            self.reads.insert(
                entry,
                Read {
                    serial: self.serial,
                    reader,
                    charge_bytes,
                    idle_ticks: 0,
                    value: None,
                },
            );
            self.queue.push_back(ReadId {
                entry,
                serial: self.serial,
            });
        }
        self.incomplete > 0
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
        self.reads
            .get_mut(&id.entry)
            .expect("the read is wanted")
            .value = Some(value);
        self.incomplete -= 1;
        self.news += 1;
    }

    /// Takes an entry's value if it is here, and otherwise cancels its read.
    pub(super) fn take(&mut self, entry: SpillId) -> Option<Vec<u8>> {
        let read = self.reads.remove(&entry)?;
        self.charged_bytes[read.reader as usize] -= read.charge_bytes;
        if read.value.is_none() {
            self.incomplete -= 1;
            self.news += 1;
        }
        read.value
    }

    /// Drops the values that were read for requests. Call it when no request waits.
    pub(super) fn drop_unclaimed(&mut self) {
        if self.charged_bytes[Reader::Request as usize] > 0 {
            self.drop_values(|read| read.reader == Reader::Request);
        }
    }

    /// Whether those who wait should ask again.
    pub(super) fn take_news(&mut self) -> bool {
        let is_due =
            self.news >= self.incomplete / NEWS_DIVISOR && std::mem::take(&mut self.news) > 0;
        self.has_retried |= is_due;
        is_due
    }

    pub(super) fn tick(&mut self) {
        // A value is not idle while its waiter has had no reason to ask again.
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
            self.charged_bytes[read.reader as usize] -=
                if is_dropped { read.charge_bytes } else { 0 };
            !is_dropped
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiters_ask_again_a_logarithmic_number_of_times() {
        let mut reads = Reads::default();
        let mut retries = 0;
        let mut has_news = false;
        (0..10_000).for_each(|entry| {
            assert!(reads.request(SpillId(entry), 1, Reader::Request, usize::MAX))
        });
        while let Some(id) = reads.next_queued() {
            reads.complete(id, Vec::new());
            has_news = reads.take_news();
            retries += usize::from(has_news);
        }
        assert!(has_news && retries < 50, "{retries}");
    }
}
