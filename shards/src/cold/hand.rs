//! Divides spilling among a shard's values, its stores' leaves and the partitions that it is
//! importing, and knows when almost nothing is left to spill.

use super::Residency;
use crate::keyspace::ScanPosition;
use crate::rng::Rng;
use store::Stores;
use store::spill::Sweep;

/// A source is exhausted if less than this fraction of the shard's memory could be spilled from it.
const EXHAUSTED_DIVISOR: usize = 64;
/// An exhausted source gets one in this many steps, so that new data in it is found.
const EXHAUSTED_STEPS: usize = 16;
/// Store leaves visited per step: about 20 µs, because each is a cache miss.
const LEAVES_PER_STEP: usize = 256;

/// Why [`crate::Shard::spill`] returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SpillStep {
    /// It has done a step's work.
    More,
    /// The hand has finished a lap. With `spills_all`, it has passed all data.
    LapOver,
    /// The log refused an append.
    Refused,
}

/// What a step spills.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Source {
    /// The values of keys.
    Values,
    /// The leaves of versioned stores.
    Leaves,
}

/// The outcome of one step in one source.
#[derive(Clone, Copy)]
pub(crate) struct SpillProgress {
    pub(super) step: SpillStep,
    /// The memory of the data that it considered.
    pub(super) candidate_bytes: usize,
}

/// The progress of spilling in one set of databases and stores.
#[derive(Default)]
pub(crate) struct Hand {
    pub(super) position: ScanPosition,
    values: Lap,
    leaves: Lap,
    /// With `spills_all`, the sources alternate after each lap.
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

    fn record(&mut self, progress: SpillProgress, used_bytes: usize) {
        if let Some(bytes) = &mut self.candidate_bytes {
            *bytes += progress.candidate_bytes;
        }
        if progress.step == SpillStep::LapOver {
            let threshold = used_bytes / EXHAUSTED_DIVISOR;
            let is_exhausted = self.candidate_bytes.is_some_and(|bytes| bytes <= threshold);
            *self = Lap {
                candidate_bytes: Some(0),
                exhausted_at_bytes: is_exhausted.then_some(used_bytes),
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

impl Residency {
    pub(crate) fn spills_all(&self) -> bool {
        self.tier().options.spills_all
    }

    pub(crate) fn hand(&self) -> &Hand {
        &self.tier().hand
    }

    /// Exchanges the hand with that of a hidden copy.
    pub(crate) fn swap_hand(&mut self, other: &mut Hand) {
        if let Some(tier) = &mut self.tier {
            std::mem::swap(&mut tier.hand, other);
        }
    }

    /// Call when there is enough free memory. What the laps have shown may be outdated by the time
    /// the hand moves again.
    pub fn interrupt_laps(&mut self) {
        let hand = &mut self.tier_mut().hand;
        hand.values = Lap::default();
        hand.leaves = Lap::default();
    }

    /// Draws the source of the next step in proportion to its memory.
    pub(crate) fn choose_source(
        &self,
        used_bytes: usize,
        store_bytes: usize,
        rng: &mut Rng,
    ) -> Source {
        let hand = self.hand();
        let are_values_exhausted = hand.values.is_exhausted(used_bytes);
        let are_leaves_exhausted = hand.leaves.is_exhausted(used_bytes);
        let chooses_leaves = match (are_values_exhausted, are_leaves_exhausted) {
            _ if self.spills_all() => hand.is_at_leaves,
            _ if store_bytes == 0 => false,
            (true, true) => rng.below(2) == 0,
            (true, false) => rng.below(EXHAUSTED_STEPS) > 0,
            (false, true) => rng.below(EXHAUSTED_STEPS) == 0,
            // In KiB. The lowest bit keeps the bound above zero.
            (false, false) => rng.below(used_bytes >> 10 | 1) < store_bytes >> 10,
        };
        if chooses_leaves {
            Source::Leaves
        } else {
            Source::Values
        }
    }

    /// Prepares a step that spills leaves until about `bytes` of memory are freed. The shard runs
    /// it as a change of its stores.
    pub(crate) fn leaf_step(
        &self,
        bytes: usize,
    ) -> impl FnOnce(&mut Stores) -> SpillProgress + use<> {
        let log = self.tier().log.clone();
        let spills_all = self.spills_all();
        move |stores| {
            let mut sweep = Sweep {
                log: &log,
                spills_all,
                bytes,
                visits: LEAVES_PER_STEP,
                candidate_bytes: 0,
                is_refused: false,
            };
            let is_lap_over = stores.sweep(&mut sweep);
            let step = if is_lap_over {
                SpillStep::LapOver
            } else if sweep.is_refused {
                SpillStep::Refused
            } else {
                SpillStep::More
            };
            SpillProgress {
                step,
                candidate_bytes: sweep.candidate_bytes,
            }
        }
    }

    /// Records a step, given the shard's usage after it. Returns its outcome for both sources
    /// together.
    pub(crate) fn end_step(
        &mut self,
        source: Source,
        progress: SpillProgress,
        used_bytes: usize,
    ) -> SpillStep {
        let tier = self.tier_mut();
        match source {
            Source::Values => tier.hand.values.record(progress, used_bytes),
            Source::Leaves => tier.hand.leaves.record(progress, used_bytes),
        }
        if tier.options.spills_all && progress.step == SpillStep::LapOver {
            tier.hand.is_at_leaves = source == Source::Values;
            // The leaves have yet to be passed.
            if source == Source::Values {
                return SpillStep::More;
            }
        }
        progress.step
    }
}
