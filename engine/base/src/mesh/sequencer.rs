//! The request order: a global order of request batches, without locks.
//!
//! A core publishes its request batches for all destinations together, and they share one
//! [`Stamp`]. It queues them first, and then gives the stamp the next value of a shared counter. A
//! receiver reads the counter as its *horizon*, and executes the batches numbered up to it in
//! order. Those were all queued before they were numbered, so none can arrive late.
//!
//! Every shard therefore sees the same order, which makes a publication atomic. The order also
//! respects real time, provided that a core reads a horizon after it has received a client's
//! request, and catches up with it before running that request.
//!
//! For example, cores 0 and 1 each publish an `MSET a b`, with `a` on core 2 and `b` on core 3. The
//! batches may reach those cores in opposite orders, but the stamps get 41 and 42, and both
//! receivers execute 41 first. So both keys end up with the values of the same `MSET`.
//!
//! A preempted sender delays no other core:
//!
//! | The sender stops when its stamp is | A receiver that finds one of the batches |
//! | --- | --- |
//! | [`OPEN`] | Leaves it queued: it will be numbered after any horizon read so far |
//! | [`QUEUED`] | Assigns the number itself |
//!
//! The counter is a hybrid logical clock: its high bits are the latest time that any core has
//! announced. A publication thus has one timestamp for all shards, and timestamps follow the order.
//! See the engine's `runtime::clock` module.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;

/// Some batches may not be queued yet.
const OPEN: u64 = u64::MAX;
/// All batches are queued, and the stamp needs a number.
const QUEUED: u64 = u64::MAX - 1;

/// The low bits of a number, which count the publications within a millisecond. An overflow only
/// advances the time.
const COUNT_BITS: u32 = 18;
/// About the year 3085. Later times are not announced, which keeps numbers far below [`QUEUED`].
const TIME_MS_MAX: u64 = 1 << 45;

/// The last number assigned. Incremented per publication, not per request.
#[derive(Default)]
#[repr(align(128))]
pub(super) struct Sequencer {
    last: AtomicU64,
    /// How far the time in a number is ahead of Unix time. Numbers never decrease, so rewinding the
    /// clock raises this instead.
    offset_ms: AtomicU64,
}

/// A publication's position in the order.
#[derive(Clone)]
pub(super) struct Stamp(Arc<AtomicU64>);

impl Stamp {
    pub(super) fn open() -> Stamp {
        Stamp(Arc::new(AtomicU64::new(OPEN)))
    }
}

impl Sequencer {
    /// Every batch that is numbered up to this value is in its queue.
    #[inline]
    pub(super) fn horizon(&self) -> u64 {
        self.last.load(SeqCst)
    }

    /// Makes every later number carry at least this Unix time.
    pub(super) fn announce(&self, time_ms: u64) {
        let offset_ms = self.offset_ms.load(SeqCst);
        let counter_ms = time_ms.saturating_add(offset_ms).min(TIME_MS_MAX);
        self.last.fetch_max(counter_ms << COUNT_BITS, SeqCst);
    }

    /// The Unix time in a number or horizon.
    #[inline]
    pub(super) fn time_ms(&self, number: u64) -> u64 {
        (number >> COUNT_BITS).saturating_sub(self.offset_ms.load(SeqCst))
    }

    /// Makes the numbers so far carry at most this Unix time.
    pub(super) fn rewind(&self, time_ms: u64) {
        let counter_ms = self.horizon() >> COUNT_BITS;
        let offset_ms = counter_ms.saturating_sub(time_ms);
        self.offset_ms.fetch_max(offset_ms, SeqCst);
    }

    /// Call once all of the stamp's batches are visible to their receivers.
    pub(super) fn mark_queued(&self, stamp: &Stamp) {
        debug_assert_eq!(stamp.0.load(SeqCst), OPEN, "a stamp is published once");
        stamp.0.store(QUEUED, SeqCst);
        self.number(stamp);
    }

    /// The stamp's number, or a value beyond every horizon if it is still open.
    pub(super) fn number(&self, stamp: &Stamp) -> u64 {
        let current = stamp.0.load(SeqCst);
        if current != QUEUED {
            return current;
        }
        let next = self.last.fetch_add(1, SeqCst) + 1;
        match stamp.0.compare_exchange(QUEUED, next, SeqCst, SeqCst) {
            Ok(_) => next,
            // Another core was faster. `next` stays unused, which is harmless, because no receiver
            // waits for a particular number.
            Err(assigned) => assigned,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_follow_the_order_and_the_announced_times() {
        let sequencer = Sequencer::default();
        let numbers = [7, 5, 9].map(|time_ms| {
            let stamp = Stamp::open();
            sequencer.announce(time_ms);
            sequencer.mark_queued(&stamp);
            sequencer.number(&stamp)
        });
        assert!(numbers[0] < numbers[1] && numbers[1] < numbers[2]);
        assert_eq!(numbers.map(|number| sequencer.time_ms(number)), [7, 7, 9]);
    }

    #[test]
    fn a_rewind_lowers_the_time_and_keeps_the_order() {
        let sequencer = Sequencer::default();
        sequencer.announce(9000);
        let before = sequencer.horizon();
        sequencer.rewind(5);
        assert_eq!(
            (sequencer.horizon(), sequencer.time_ms(before)),
            (before, 5)
        );
        sequencer.announce(6);
        assert!(sequencer.horizon() > before && sequencer.time_ms(sequencer.horizon()) == 6);
    }

    #[test]
    fn a_preempted_sender_is_ordered_after_the_horizon() {
        let sequencer = Sequencer::default();
        let slow = Stamp::open();
        let fast = Stamp::open();
        sequencer.mark_queued(&fast);
        let horizon = sequencer.horizon();
        assert!(sequencer.number(&fast) <= horizon && sequencer.number(&slow) > horizon);
        // The sender stops in the middle of `mark_queued`.
        slow.0.store(QUEUED, SeqCst);
        let number = sequencer.number(&slow);
        assert!(horizon < number && number <= sequencer.horizon());
        assert_eq!(sequencer.number(&slow), number);
    }
}
