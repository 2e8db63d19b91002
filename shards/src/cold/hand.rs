//! Divides spilling among a shard's values, its stores' leaves and the partitions that it is
//! importing, and knows when almost nothing is left to spill.

use super::victims::KeyPosition;
use crate::shard::Shard;
use store::spill::Sweep;

/// A source is exhausted if less than this fraction of the shard's memory could be spilled from it.
const EXHAUSTED_DIVISOR: usize = 64;
/// An exhausted source gets one in this many steps, so that new data in it is found.
const EXHAUSTED_STEPS: usize = 16;
/// Store leaves visited per step: about 20 µs, because each is a cache miss.
const LEAVES_PER_STEP: usize = 256;

/// Why [`Shard::spill`] returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SpillStep {
    /// It has done a step's work.
    More,
    /// The hand has finished a lap. With `spills_all`, it has passed all data.
    LapOver,
    /// The log refused an append.
    Refused,
}

/// The progress of spilling in one set of databases and stores.
#[derive(Default)]
pub(crate) struct Hand {
    pub(super) position: KeyPosition,
    values: Lap,
    leaves: Lap,
    /// With `spills_all`, the sources take turns.
    is_at_leaves: bool,
}

/// What the laps over one source have shown.
#[derive(Default)]
struct Lap {
    /// The memory of this lap's candidates, or `None` if the lap was interrupted.
    candidate_bytes: Option<usize>,
    /// The shard's usage when a lap found the source exhausted.
    exhausted_at_bytes: Option<usize>,
}

impl Lap {
    fn is_exhausted(&self, used_bytes: usize) -> bool {
        let threshold = used_bytes / EXHAUSTED_DIVISOR;
        self.exhausted_at_bytes
            .is_some_and(|before| used_bytes <= before + threshold)
            && self.candidate_bytes.unwrap_or(0) <= threshold
    }

    fn record(&mut self, (step, candidate_bytes): (SpillStep, usize), used_bytes: usize) {
        self.candidate_bytes = self.candidate_bytes.map(|before| before + candidate_bytes);
        if step == SpillStep::LapOver {
            let exhausted_at_bytes = self
                .candidate_bytes
                .filter(|bytes| *bytes <= used_bytes / EXHAUSTED_DIVISOR)
                .map(|_| used_bytes);
            *self = Lap {
                candidate_bytes: Some(0),
                exhausted_at_bytes,
            };
        }
    }
}

impl Hand {
    /// Whether waiting for it is pointless. `store_bytes` is the memory of its stores.
    pub(crate) fn is_exhausted(&self, used_bytes: usize, store_bytes: usize) -> bool {
        self.values.is_exhausted(used_bytes)
            && (store_bytes == 0 || self.leaves.is_exhausted(used_bytes))
    }
}

#[doc(hidden)]
impl Shard {
    /// Spills until about `bytes` of memory are freed, or for about 20 µs if it finds little.
    pub fn spill(&mut self, bytes: usize, now: u64) -> SpillStep {
        // No client reads a partition that is still arriving.
        match self.in_spillable_import(|shard| shard.spill_visible(bytes, now)) {
            Some(step) if !self.cold().options.spills_all => step,
            _ => self.spill_visible(bytes, now),
        }
    }

    /// Whether waiting for this shard to spill is pointless, because nearly all of its data must
    /// stay in memory.
    pub fn is_spill_exhausted(&self) -> bool {
        self.cold()
            .hand
            .is_exhausted(self.used_bytes(), self.stores().resident_bytes())
            && self.spillable_import().is_none()
    }

    /// Call when there is enough free memory. What the hand has seen may be outdated by the time it
    /// moves again.
    pub fn pause_spilling(&mut self) {
        let hand = &mut self.cold_mut().hand;
        (hand.values, hand.leaves) = Default::default();
    }
}

impl Shard {
    /// Exchanges the hand with that of a hidden copy.
    pub(crate) fn swap_hand(&mut self, other: &mut Hand) {
        self.cold
            .iter_mut()
            .for_each(|cold| std::mem::swap(&mut cold.hand, other));
    }

    fn spill_visible(&mut self, bytes: usize, now: u64) -> SpillStep {
        let is_at_leaves = self.chooses_leaves();
        let outcome = if is_at_leaves {
            self.spill_leaves(bytes)
        } else {
            self.spill_values(bytes, now)
        };
        let (used_bytes, cold) = (self.used_bytes(), self.cold_mut());
        if is_at_leaves {
            &mut cold.hand.leaves
        } else {
            &mut cold.hand.values
        }
        .record(outcome, used_bytes);
        if cold.options.spills_all && outcome.0 == SpillStep::LapOver {
            cold.hand.is_at_leaves = !is_at_leaves;
            return if is_at_leaves {
                SpillStep::LapOver
            } else {
                SpillStep::More
            };
        }
        outcome.0
    }

    /// Draws a source in proportion to its memory.
    fn chooses_leaves(&mut self) -> bool {
        let (cold, used_bytes, store_bytes) = (
            self.cold(),
            self.used_bytes(),
            self.stores().resident_bytes(),
        );
        match (
            cold.hand.values.is_exhausted(used_bytes),
            cold.hand.leaves.is_exhausted(used_bytes),
        ) {
            _ if cold.options.spills_all => cold.hand.is_at_leaves,
            _ if store_bytes == 0 => false,
            (true, true) => self.rng.below(2) == 0,
            (true, false) => self.rng.below(EXHAUSTED_STEPS) > 0,
            (false, true) => self.rng.below(EXHAUSTED_STEPS) == 0,
            (false, false) => self.rng.below(used_bytes >> 10 | 1) < store_bytes >> 10,
        }
    }

    fn spill_leaves(&mut self, bytes: usize) -> (SpillStep, usize) {
        let (log, spills_all) = (self.cold().log.clone(), self.cold().options.spills_all);
        let mut sweep = Sweep {
            log: &log,
            spills_all,
            bytes,
            visits: LEAVES_PER_STEP,
            candidate_bytes: 0,
            is_refused: false,
        };
        let step = match self.change_stores(|stores| stores.sweep(&mut sweep)) {
            true => SpillStep::LapOver,
            false if sweep.is_refused => SpillStep::Refused,
            false => SpillStep::More,
        };
        (step, sweep.candidate_bytes)
    }
}
