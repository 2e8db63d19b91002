//! Decides when a core [compresses values](shards::cold::compression), and trains its dictionaries
//! on another thread.
//!
//! Below 7/8 of the memory limit, every value that is read becomes plain again. Above 15/16, the
//! least used values are compressed between requests. At the limit, writes compress too before they
//! evict or fail, and a node that evicts nothing compresses even its hot values.

use super::limit_cut::LimitCut;
use config::settings::Settings;
use config::value_compression::{Mode, ValueCompression};
use shards::Shard;
use shards::cold::compression::{CompressionOptions, CompressionPlan, CompressionStats, Trained};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Mutex, PoisonError, mpsc};

/// Compression keeps this fraction of the limit free. Spilling starts later.
const MARGIN_DIVISOR: usize = 16;
/// Promotion stops this many margins below the limit, so that it does not cause compression.
const PROMOTION_MARGINS: usize = 2;
/// Writes may exceed the limit by this fraction while compression is catching up.
const OVERSHOOT_DIVISOR: usize = 64;
/// A plan holds until the shard has changed by this fraction of its part of the limit.
const REPLAN_DIVISOR: usize = 256;
/// An iteration frees as much as its requests have added, up to this.
const CATCH_UP_BYTES_MAX: usize = 4 << 20;
/// It takes one step that finds little, and another for each this many added bytes.
const ADDED_BYTES_PER_POOR_STEP: usize = 4096;
/// With `value-compression all`, the steps of one iteration.
const STEPS_FOR_TESTS: usize = 64;

/// The statistics of all cores that compress.
#[derive(Default)]
pub(crate) struct SharedCompression(Mutex<BTreeMap<u16, CompressionStats>>);

impl SharedCompression {
    pub(crate) fn publish(&self, core: u16, stats: CompressionStats) {
        let mut cores = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        cores.insert(core, stats);
    }

    /// `None` if no core has ever compressed.
    pub(crate) fn total(&self) -> Option<CompressionStats> {
        let cores = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let mut total = CompressionStats::default();
        cores.values().for_each(|stats| total.merge(stats));
        (!cores.is_empty()).then_some(total)
    }
}

/// The server's memory, as one core sees it.
#[derive(Clone, Copy)]
pub(crate) struct Pressure {
    /// `None` if compression must not add to the capacity.
    pub(crate) limit_bytes: Option<usize>,
    pub(crate) total_bytes: usize,
    pub(crate) core_count: usize,
    /// Whether this node evicts or refuses writes at the limit.
    pub(crate) enforces_limit: bool,
    pub(crate) is_loading: bool,
}

/// One core's part.
#[derive(Debug, Default)]
pub(crate) struct CompressionDriver {
    /// Whether the shard has a compressor. The event loop reads this without the shard.
    is_on: bool,
    is_configured: bool,
    /// Loading has turned compression on, because it was not configured.
    is_implied: bool,
    compresses_all: bool,
    /// The shard's sizes for which its plan holds.
    planned_bytes: Range<usize>,
    is_urgent: bool,
    limit_cut: LimitCut,
    /// The shard's size after the last iteration.
    used_bytes: usize,
    has_work: bool,
    training: Option<mpsc::Receiver<Trained>>,
}

impl CompressionDriver {
    #[inline]
    pub(crate) fn is_on(&self) -> bool {
        self.is_on
    }

    /// Whether the next iteration must not wait.
    #[inline]
    pub(crate) fn has_work(&self) -> bool {
        self.has_work
    }

    pub(crate) fn configure(&mut self, shard: &mut Shard, settings: &Settings) {
        let configured = settings.value_compression.clone();
        self.is_configured = configured.is_some();
        let setting = configured.unwrap_or(ValueCompression {
            mode: if self.is_implied {
                Mode::Auto
            } else {
                Mode::Off
            },
            exceptions: Vec::new(),
        });
        self.compresses_all = setting.mode == Mode::All;
        shard.set_compression(CompressionOptions {
            databases: setting.by_database(settings),
            compresses_all: self.compresses_all,
            stopwatch_ns: base::clock::stopwatch::now_ns,
        });
        self.is_on = shard.compresses();
    }

    /// Turns compression on while data is loaded that does not fit, and off afterwards. A start
    /// that forgets the setting would otherwise evict most of a cache. Returns whether it has just
    /// turned it on.
    pub(crate) fn imply(
        &mut self,
        shard: &mut Shard,
        settings: &Settings,
        pressure: Pressure,
    ) -> bool {
        let overflows = pressure
            .limit_bytes
            .is_some_and(|limit| pressure.total_bytes > limit);
        let is_implied = pressure.is_loading
            && !self.is_configured
            && !shard.spills()
            && (overflows || self.is_implied);
        let has_changed = std::mem::replace(&mut self.is_implied, is_implied) != is_implied;
        if has_changed {
            self.configure(shard, settings);
        }
        has_changed && is_implied
    }

    #[inline]
    pub(crate) fn needs_plan(&self, shard: &Shard) -> bool {
        !self.planned_bytes.contains(&shard.used_bytes())
    }

    /// Turns the server's figures into thresholds on the shard's own size.
    pub(crate) fn plan(&mut self, shard: &mut Shard, pressure: Pressure) {
        let used_bytes = shard.used_bytes();
        let limit_bytes = pressure.limit_bytes.unwrap_or(usize::MAX / 2);
        let share_bytes = limit_bytes / pressure.core_count;
        // The shard's size once it has taken its part of what the server has left below `bytes`.
        let shard_bytes_at = |bytes: usize| match bytes.checked_sub(pressure.total_bytes) {
            Some(free_bytes) => used_bytes + free_bytes / pressure.core_count,
            None => 0,
        };
        let margin_bytes = limit_bytes / MARGIN_DIVISOR;
        let mut compress_above_bytes = shard_bytes_at(limit_bytes - margin_bytes);
        // The other cores may have yet to load their shares.
        if pressure.is_loading {
            compress_above_bytes = compress_above_bytes.min(share_bytes);
        }
        if self.limit_cut.observe(limit_bytes, pressure.total_bytes) {
            shard.hurry_compression();
        }
        let tolerated_bytes = self.limit_cut.tolerated_bytes();
        let overshoot_bytes = limit_bytes / OVERSHOOT_DIVISOR;
        let has_other_relief = pressure.enforces_limit || shard.spills();
        self.is_urgent = !has_other_relief && pressure.total_bytes > limit_bytes;
        shard.set_compression_plan(CompressionPlan {
            promote_below_bytes: match self.compresses_all {
                true => 0,
                false => shard_bytes_at(limit_bytes - margin_bytes * PROMOTION_MARGINS),
            },
            compress_above_bytes,
            over_limit_bytes: shard_bytes_at(
                tolerated_bytes.unwrap_or(limit_bytes) + overshoot_bytes,
            ),
            is_catching_up: tolerated_bytes.is_some(),
            is_urgent: self.is_urgent,
        });
        let tolerance_bytes = share_bytes / REPLAN_DIVISOR;
        self.planned_bytes =
            used_bytes.saturating_sub(tolerance_bytes)..used_bytes + tolerance_bytes + 1;
    }

    /// Does an iteration's work. Returns whether there was any.
    #[inline]
    pub(crate) fn poll(&mut self, shard: &mut Shard, is_loading: bool, now: u64) -> bool {
        shard.poll_compression();
        let has_work = shard.has_compression_work();
        if has_work {
            self.compress(shard, now);
            self.train(shard, is_loading);
        }
        self.used_bytes = shard.used_bytes();
        self.has_work = has_work && shard.has_compression_work();
        has_work
    }

    /// Call if the shard is on another core.
    pub(crate) fn pause(&mut self) {
        self.has_work = false;
    }

    #[inline(never)]
    fn compress(&mut self, shard: &mut Shard, now: u64) {
        let used_bytes = shard.used_bytes();
        let added_bytes = used_bytes
            .saturating_sub(self.used_bytes)
            .min(CATCH_UP_BYTES_MAX);
        let (goal_bytes, mut poor_steps) = match self.compresses_all {
            true => (0, STEPS_FOR_TESTS),
            false => (
                used_bytes - added_bytes,
                1 + added_bytes / ADDED_BYTES_PER_POOR_STEP,
            ),
        };
        loop {
            let is_rich = shard.compress_step(now);
            poor_steps -= usize::from(!is_rich);
            if poor_steps == 0 || shard.used_bytes() <= goal_bytes || !shard.has_compression_work()
            {
                return;
            }
        }
    }

    /// Call on the periodic tick.
    pub(crate) fn tick(&mut self, shard: &mut Shard, is_loading: bool) {
        shard.tick_compression();
        if self.training.is_none() {
            self.limit_cut.tick();
        }
        self.train(shard, is_loading);
    }

    /// Adopts the result of a training, and starts the next.
    fn train(&mut self, shard: &mut Shard, is_loading: bool) {
        match self.training.as_ref().map(mpsc::Receiver::try_recv) {
            Some(Err(mpsc::TryRecvError::Empty)) => return,
            Some(result) => shard.adopt_dictionary(result.ok()),
            None => {}
        }
        self.training = None;
        let Some(training) = shard.take_training() else {
            return;
        };
        // Nothing waits for a core that is loading, and a test must be repeatable.
        if is_loading || self.compresses_all {
            return shard.adopt_dictionary(Some(training.run()));
        }
        let (sender, receiver) = mpsc::channel();
        self.training = Some(receiver);
        let run = move || _ = sender.send(training.run());
        if let Err(error) = base::spawn_helper("dictionary", run) {
            tracing::warn!(%error, "cannot start a thread to train a compression dictionary");
        }
    }

    /// Whether loaded data exceeds the limit, and may yet be compressed. Serving would evict it.
    pub(crate) fn must_finish_before_serving(&self, shard: &Shard) -> bool {
        self.is_on && self.is_urgent && shard.is_compression_eager()
    }
}
