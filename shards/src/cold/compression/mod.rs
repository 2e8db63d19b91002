//! Keeps the least used values in memory as zstd frames. See `docs/internals/compression.md`.
//!
//! `step` chooses the values, at the rate that `pace` allows, and `codec` compresses them.
//! `dictionaries` and `training` provide each database's dictionary. `estimate` predicts the gain.

mod codec;
mod dictionaries;
mod estimate;
mod pace;
mod sizes;
mod step;
#[cfg(test)]
pub(super) mod tests;
mod training;

pub(crate) use codec::expanded_len;
pub use estimate::{Estimate, Estimation};
pub use training::{Trained, Training};

use super::Residency;
use super::recent_reads::RecentReads;
use crate::key::Db;
use crate::keyspace::ScanPosition;
use crate::storage::heap::{Handle, Heap};
use crate::storage::record::{self, Record, Shape};
use crate::storage::retained::Retained;
use crate::storage::stub::{ColdValue, DictionaryId, Stub};
use codec::{Decoder, Encoder};
use dictionaries::Dictionaries;
use pace::Pace;
use sizes::Sizes;
use std::borrow::Cow;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// See [`RecentReads::new`].
const PROMOTE_ONE_IN: u64 = 64;
/// The expanded values that stay in memory between two reads of one event-loop iteration.
const COPIES_BYTES_MAX: usize = 256 << 10;
/// The expansion of a shorter value is timed only once in so many.
const TIMED_BYTES_MIN: usize = 4096;
const TIMED_ONE_IN: u64 = 17;
/// A sample for a training has this fraction of the shard's limit, within these bounds.
const SAMPLE_DIVISOR: usize = 64;
const SAMPLE_BYTES_MIN: usize = 128 << 10;
const SAMPLE_BYTES_MAX: usize = 1 << 20;
/// After a cut of the limit, a shard has not grown unless it has gained this fraction.
const GROWTH_DIVISOR: usize = 64;
/// With `compresses_all`, so that tests use dictionaries too.
const SAMPLE_BYTES_FOR_TESTS: usize = 8 << 10;

/// How a shard compresses.
#[derive(Clone, Debug)]
pub struct CompressionOptions {
    /// Whether new values are compressed, by database.
    pub databases: Vec<bool>,
    /// Compress every value as soon as possible, however small or hot. For tests.
    pub compresses_all: bool,
    /// A monotonic clock, only for the statistics.
    pub stopwatch_ns: fn() -> u64,
}

/// The state of the server's memory, as thresholds on the shard's usage. The event loop renews it.
#[derive(Clone, Copy, Debug, Default)]
pub struct CompressionPlan {
    /// Below this, every value that is read becomes plain again.
    pub promote_below_bytes: usize,
    pub compress_above_bytes: usize,
    /// Above this, the server is clearly over its limit.
    pub over_limit_bytes: usize,
    /// The limit has been lowered, and some shard may still be compressing its values for that.
    pub is_catching_up: bool,
    /// The server is over its limit and evicts nothing, so even hot values are compressed.
    pub is_urgent: bool,
}

/// A shard's compression in numbers.
#[derive(Clone, Copy, Debug, Default)]
pub struct CompressionStats {
    /// The values that are compressed now, their length, and that of their frames.
    pub values: u64,
    pub original_bytes: u64,
    pub frame_bytes: u64,
    pub dictionaries: u64,
    /// Those of them that contain erased or outdated data, until their values are rewritten.
    pub retired_dictionaries: u64,
    /// The memory of the dictionaries and of zstd's contexts.
    pub overhead_bytes: u64,
    pub compressions: u64,
    /// It includes the search for values.
    pub compress_ns: u64,
    pub expansions: u64,
    pub expand_ns: u64,
    pub promotions: u64,
    pub trainings: u64,
    pub training_ns: u64,
}

impl CompressionStats {
    /// Adds those of another shard.
    pub fn merge(&mut self, other: &CompressionStats) {
        self.values += other.values;
        self.original_bytes += other.original_bytes;
        self.frame_bytes += other.frame_bytes;
        self.dictionaries += other.dictionaries;
        self.retired_dictionaries += other.retired_dictionaries;
        self.overhead_bytes += other.overhead_bytes;
        self.compressions += other.compressions;
        self.compress_ns += other.compress_ns;
        self.expansions += other.expansions;
        self.expand_ns += other.expand_ns;
        self.promotions += other.promotions;
        self.trainings += other.trainings;
        self.training_ns += other.training_ns;
    }
}

pub(crate) struct Compressor {
    options: CompressionOptions,
    plan: CompressionPlan,
    /// While the plan is catching up, the least that the shard has used without the overhead.
    lowest_data_bytes: Option<usize>,
    encoder: Encoder,
    /// The part of the overhead that is the encoder's.
    encoder_bytes: usize,
    /// Reads have only a shared reference to their shard.
    expander: Mutex<Expander>,
    dictionaries: Dictionaries,
    /// The size of a sample for a training.
    sample_bytes: usize,
    /// The whole records of the stubs that were resolved lately, by the stub's address.
    copies: Retained<usize>,
    recent_reads: RecentReads,
    position: ScanPosition,
    pace: Pace,
    sizes: Sizes,
    /// What the last windows have not used of their share of plain values.
    allowance_bytes: usize,
    /// The large collections that this lap, and the one before, have left because they were busy.
    busy_bytes: [usize; 2],
    /// The values without a dictionary.
    bare_values: u64,
    /// The sum of the shard's changes and of the promotions, when that was last compared.
    activity: u64,
    stats: CompressionStats,
}

#[derive(Default)]
struct Expander {
    decoder: Decoder,
    count: u64,
    spent_ns: u64,
}

impl Residency {
    /// Whether values are compressed, or may have been.
    #[inline(always)]
    pub fn compresses(&self) -> bool {
        self.compressor.is_some()
    }

    pub(crate) fn configure_compression(&mut self, options: CompressionOptions) {
        match &mut self.compressor {
            Some(compressor) => compressor.configure(options),
            None if options.databases.contains(&true) => {
                self.compressor = Some(Box::new(Compressor::new(options)));
            }
            None => {}
        }
    }

    /// The memory that is charged to the heap for compression itself.
    pub(crate) fn overhead_bytes(&self) -> usize {
        let compressor = self.compressor.as_ref();
        compressor.map_or(0, |compressor| compressor.stats.overhead_bytes as usize)
    }

    #[inline]
    pub(crate) fn compressor(&self) -> &Compressor {
        self.compressor.as_deref().expect("the shard compresses")
    }

    #[inline]
    pub(crate) fn compressor_mut(&mut self) -> &mut Compressor {
        self.compressor
            .as_deref_mut()
            .expect("the shard compresses")
    }
}

// Deciding when to work.
impl Compressor {
    fn new(options: CompressionOptions) -> Compressor {
        let mut pace = Pace::default();
        pace.hurry();
        Compressor {
            options,
            plan: CompressionPlan {
                compress_above_bytes: usize::MAX,
                over_limit_bytes: usize::MAX,
                ..CompressionPlan::default()
            },
            lowest_data_bytes: None,
            encoder: Encoder::default(),
            encoder_bytes: 0,
            expander: Mutex::default(),
            dictionaries: Dictionaries::default(),
            sample_bytes: SAMPLE_BYTES_FOR_TESTS,
            copies: Retained::new(),
            recent_reads: RecentReads::new(PROMOTE_ONE_IN),
            position: ScanPosition::default(),
            pace,
            sizes: Sizes::default(),
            allowance_bytes: 0,
            busy_bytes: [0; 2],
            bare_values: 0,
            activity: 0,
            stats: CompressionStats::default(),
        }
    }

    fn configure(&mut self, options: CompressionOptions) {
        let old = &self.options;
        if old.databases != options.databases || old.compresses_all != options.compresses_all {
            self.pace.hurry();
        }
        self.options = options;
    }

    pub(crate) fn set_plan(&mut self, plan: CompressionPlan, used_bytes: usize) {
        // The values that were spared so far are candidates now.
        if plan.is_urgent && !self.plan.is_urgent {
            self.pace.hurry();
        }
        self.plan = plan;
        let lowest_bytes = self.lowest_data_bytes.unwrap_or(usize::MAX);
        self.lowest_data_bytes = plan
            .is_catching_up
            .then(|| lowest_bytes.min(self.data_bytes(used_bytes)));
        self.sample_bytes = match self.options.compresses_all {
            true => SAMPLE_BYTES_FOR_TESTS,
            false => (used_bytes / SAMPLE_DIVISOR).clamp(SAMPLE_BYTES_MIN, SAMPLE_BYTES_MAX),
        };
    }

    fn is_on_in(&self, db: Db) -> bool {
        self.options.databases.get(usize::from(db.0)) == Some(&true)
    }

    #[inline]
    fn needs_memory(&self, used_bytes: usize) -> bool {
        used_bytes > self.plan.compress_above_bytes || self.options.compresses_all
    }

    #[inline]
    fn plain_bytes(&self, used_bytes: usize) -> usize {
        used_bytes.saturating_sub(self.stats.frame_bytes as usize)
    }

    #[inline]
    fn data_bytes(&self, used_bytes: usize) -> usize {
        used_bytes.saturating_sub(self.stats.overhead_bytes as usize)
    }

    fn observe(&mut self, used_bytes: usize) {
        self.pace.observe(self.plain_bytes(used_bytes), used_bytes);
    }

    /// Whether the hand should take a step.
    #[inline]
    pub(crate) fn has_work(&self, used_bytes: usize) -> bool {
        (self.needs_memory(used_bytes) || self.stats.retired_dictionaries > 0)
            && self.pace.allows_step(self.plain_bytes(used_bytes))
    }

    /// Whether further steps are likely to free the memory that the server lacks.
    #[inline]
    pub(crate) fn has_relief(&self, used_bytes: usize) -> bool {
        let is_working = self.pace.is_eager() && self.needs_memory(used_bytes);
        let awaits_others = self.plan.is_catching_up && self.options.databases.contains(&true);
        (is_working || awaits_others)
            && (used_bytes <= self.plan.over_limit_bytes || self.has_not_grown(used_bytes))
    }

    /// Whether the data has stayed at its lowest size since a cut. New dictionaries can still put
    /// the server over its limit, but they are about to free more than they take.
    fn has_not_grown(&self, used_bytes: usize) -> bool {
        self.lowest_data_bytes
            .is_some_and(|lowest| self.data_bytes(used_bytes) <= lowest + lowest / GROWTH_DIVISOR)
    }

    /// Lets the hand make a whole lap, whatever it finds.
    pub(crate) fn hurry(&mut self) {
        self.pace.hurry();
    }

    pub(crate) fn is_eager(&self) -> bool {
        self.pace.is_eager()
    }

    /// Call in every event-loop iteration, with the number of the shard's changes.
    #[inline]
    pub(crate) fn begin_iteration(&mut self, changes: u64) {
        self.drop_copies();
        if self.options.compresses_all && self.take_activity(changes) {
            self.pace.hurry();
        }
    }

    /// Call about ten times per second.
    pub(crate) fn tick(&mut self, heap: &mut Heap, used_bytes: usize, changes: u64) {
        let is_active = !self.options.compresses_all && self.take_activity(changes);
        // A busy collection becomes a candidate by being left alone.
        let has_busy = self.busy_bytes != [0; 2];
        if is_active || has_busy || self.stats.retired_dictionaries > 0 {
            self.pace.tick();
        }
        self.observe(used_bytes);
        self.review_dictionaries(heap);
    }

    /// Whether any value has changed or become plain since the last call.
    fn take_activity(&mut self, changes: u64) -> bool {
        let activity = changes + self.stats.promotions;
        std::mem::replace(&mut self.activity, activity) != activity
    }

    pub(crate) fn stats(&self) -> CompressionStats {
        let expander = self.expander();
        CompressionStats {
            expansions: expander.count,
            expand_ns: expander.spent_ns,
            ..self.stats
        }
    }
}

// Dictionaries.
impl Compressor {
    pub(crate) fn take_training(&mut self) -> Option<Training> {
        let stopwatch_ns = self.options.stopwatch_ns;
        self.dictionaries
            .take_training(self.sample_bytes, stopwatch_ns)
    }

    pub(crate) fn adopt(&mut self, heap: &mut Heap, trained: Option<Trained>) {
        if let Some(trained) = &trained {
            self.stats.trainings += 1;
            self.stats.training_ns += trained.spent_ns;
        }
        if self.dictionaries.adopt(trained) {
            self.pace.hurry();
        }
        self.review_dictionaries(heap);
    }

    /// Retires the dictionaries of one database, or of all.
    pub(crate) fn retire(&mut self, heap: &mut Heap, db: Option<Db>) {
        self.dictionaries.retire(db);
        self.review_dictionaries(heap);
        if self.stats.retired_dictionaries > 0 {
            self.pace.hurry();
        }
    }

    pub(crate) fn swap_databases(&mut self, a: Db, b: Db) {
        self.dictionaries.swap(a, b);
    }

    fn may_have_outdated(&self) -> bool {
        let stats = &self.stats;
        stats.retired_dictionaries > 0 || (self.bare_values > 0 && stats.dictionaries > 0)
    }

    fn is_outdated(&self, db: Db, id: DictionaryId) -> bool {
        self.dictionaries
            .is_outdated(id, self.dictionaries.current(db))
    }

    /// Frees those that are unused, and charges the others to the heap.
    fn review_dictionaries(&mut self, heap: &mut Heap) {
        self.dictionaries.free_unused();
        let (count, retired_count) = self.dictionaries.counts();
        self.stats.dictionaries = count as u64;
        self.stats.retired_dictionaries = retired_count as u64;
        let decoder_bytes = self.expander().decoder.memory_bytes();
        let bytes = self.dictionaries.memory_bytes() + decoder_bytes + self.encoder_bytes;
        heap.note_directory(self.stats.overhead_bytes as usize, bytes);
        self.stats.overhead_bytes = bytes as u64;
    }

    /// The encoder grows with the longest value that it has compressed.
    fn charge_encoder(&mut self, heap: &mut Heap) {
        let bytes = self.encoder.memory_bytes();
        let before = std::mem::replace(&mut self.encoder_bytes, bytes);
        heap.note_directory(before, bytes);
        self.stats.overhead_bytes = self.stats.overhead_bytes + bytes as u64 - before as u64;
    }
}

// Single values.
impl Compressor {
    fn compress(&mut self, db: Db, value: &[u8]) -> (DictionaryId, Vec<u8>) {
        let id = self.dictionaries.current(db);
        let frame = self.encoder.compress(value, self.dictionaries.get(id));
        self.stats.compressions += 1;
        if self.is_on_in(db) {
            self.dictionaries
                .observe(db, value, frame.len(), self.sample_bytes);
        }
        (id, frame)
    }

    /// Accounts for a frame that has entered a record.
    pub(super) fn register(&mut self, dictionary: DictionaryId, frame: &[u8]) {
        self.dictionaries.add_user(dictionary);
        self.bare_values += u64::from(dictionary == DictionaryId::default());
        self.stats.values += 1;
        self.stats.frame_bytes += frame.len() as u64;
        self.stats.original_bytes += expanded_len(frame) as u64;
    }

    pub(super) fn release(&mut self, dictionary: DictionaryId, frame: &[u8]) {
        self.dictionaries.remove_user(dictionary);
        self.bare_values -= u64::from(dictionary == DictionaryId::default());
        self.stats.values -= 1;
        self.stats.frame_bytes -= frame.len() as u64;
        self.stats.original_bytes -= expanded_len(frame) as u64;
    }

    /// Counts a client's read, and returns whether to promote the value.
    pub(super) fn count_read(&mut self, db: Db, stub: Handle, used_bytes: usize) -> bool {
        let is_wanted = self.recent_reads.count(stub.bits());
        // Where compression is off, only an eviction could make room.
        let is_short = self.plan.is_urgent || self.plan.is_catching_up;
        let may_displace =
            self.is_on_in(db) && used_bytes <= self.plan.over_limit_bytes && !is_short;
        used_bytes < self.plan.promote_below_bytes || (is_wanted && may_displace)
    }

    pub(super) fn count_promotion(&mut self) {
        self.stats.promotions += 1;
    }

    pub(super) fn resolve<'s>(&'s self, stub: Record<'_>) -> Record<'s> {
        let whole = || self.expand_record(stub);
        Record::trusted(self.copies.get_or_insert_with(address_of(stub), whole))
    }

    pub(super) fn resolve_once<'s>(&'s self, stub: Record<'_>) -> Cow<'s, [u8]> {
        match self.copies.get(address_of(stub)) {
            Some(copy) => Cow::Borrowed(copy),
            None => Cow::Owned(self.expand_record(stub)),
        }
    }

    pub(super) fn expand_value(&self, stub: Record<'_>) -> Vec<u8> {
        let (dictionary, frame) = frame_of(Stub::expect(stub));
        let mut value = vec![0; expanded_len(frame)];
        self.expand(dictionary, frame, &mut value);
        value
    }

    fn expand_record(&self, record: Record<'_>) -> Vec<u8> {
        let stub = Stub::expect(record);
        let (dictionary, frame) = frame_of(stub);
        let (key, deadline) = (record.key(), record.deadline());
        let value_bytes = expanded_len(frame);
        let mut bytes = vec![0; Shape::new(key.len(), value_bytes, deadline).bytes()];
        let value_start = record::write_front(
            &mut bytes,
            stub.tag,
            record.access(),
            deadline,
            key,
            value_bytes,
        );
        self.expand(dictionary, frame, &mut bytes[value_start..]);
        bytes
    }

    fn expand(&self, dictionary: DictionaryId, frame: &[u8], value: &mut [u8]) {
        let mut expander = self.expander();
        let stands_for = match value.len() < TIMED_BYTES_MIN {
            true => TIMED_ONE_IN,
            false => 1,
        };
        let is_timed = expander.count.is_multiple_of(stands_for);
        let started_ns = is_timed.then(self.options.stopwatch_ns);
        expander
            .decoder
            .expand(frame, self.dictionaries.get(dictionary), value);
        expander.count += 1;
        if let Some(started_ns) = started_ns {
            let spent_ns = (self.options.stopwatch_ns)().saturating_sub(started_ns);
            expander.spent_ns += spent_ns * stands_for;
        }
    }

    fn expander(&self) -> MutexGuard<'_, Expander> {
        self.expander.lock().unwrap_or_else(PoisonError::into_inner)
    }

    #[inline]
    pub(super) fn drop_copies(&mut self) {
        self.copies.clear_above(0);
    }

    #[inline]
    pub(super) fn limit_copies(&mut self) {
        self.copies.clear_above(COPIES_BYTES_MAX);
    }

    pub(super) fn drop_copy(&mut self, stub: Record<'_>) {
        self.copies.remove(address_of(stub));
    }
}

/// Identifies a stub until it is freed or moved.
fn address_of(stub: Record<'_>) -> usize {
    stub.bytes().as_ptr().addr()
}

fn frame_of(stub: Stub<'_>) -> (DictionaryId, &[u8]) {
    match stub.value {
        ColdValue::Compressed { dictionary, frame } => (dictionary, frame),
        ColdValue::OnDisk(_) => unreachable!("the caller has checked the tag"),
    }
}
