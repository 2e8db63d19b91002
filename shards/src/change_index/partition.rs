//! The open index of one partition: its clock, its changes, and its consumers' progress.
//!
//! A key has at most one change of its whole value, and may have [parts](super::elements) too.
//! Changes are ordered by their sequences, which only rise, and are
//! removed from the front once they are stable for every consumer that needs them.

use super::audit::Audit;
use super::codec::{put_numbers, take_numbers};
use super::elements::{Part, PartIndex};
use super::history::{History, NO_HISTORY};
use super::log::{Edit, KeyWrites};
use super::maintenance::Waiting;
use super::rows::{
    CHANGE, Change, DEFINITION, HEADER, PROGRESS, Progress, Reach, number_of, row_key,
    stored_definition,
};
use super::version::{Route, Version, sequence_at};
use super::{Definition, Keys, Sink, Write};
use crate::key::{Db, Key, KeySeed, PartitionId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use store::{Editor, StoreId, Stores};

/// The most changes that one acknowledgement removes. Maintenance does the rest.
pub(super) const COLLECTED_MAX: usize = 1024;
/// The clock of a new index. Zero is the position of a consumer that has read nothing.
pub(super) const FIRST_SEQUENCE: u64 = 1;
/// The capacity that a partition retains for encoding changes.
const ROW_BUFFER_BYTES_MAX: usize = 128;
/// The counters that a write to a counter expires, so that writers cannot outrun expiry.
const EXPIRED_PER_COUNTER_WRITE: usize = 2;

/// Which partition is open, and what it knows of its shard.
pub(crate) struct Scope {
    pub(super) db: Db,
    pub(super) id: PartitionId,
    pub(super) store: StoreId,
    pub(super) definition: Arc<Definition>,
    pub(super) tenure: u64,
    pub(super) leading_since_ms: u64,
    pub(super) key_seed: KeySeed,
}

/// An open index.
pub(crate) struct Partition<'a> {
    pub(super) scope: &'a Scope,
    pub(super) definition: &'a Definition,
    pub(super) now: u64,
    pub(super) rows: Editor,
    pub(super) state: Box<State>,
    pub(super) events: Events,
    written_keys: KeyWrites,
}

/// What a closed index leaves to [commit](super::ChangeIndex::commit).
pub(crate) struct Outcome {
    pub(super) rows: Editor,
    pub(super) events: Events,
    /// The keys that the index itself has written or deleted.
    pub(super) written_keys: KeyWrites,
}

/// What has happened while an index was open.
#[derive(Clone, Copy, Default)]
pub(super) struct Events {
    /// Anything that may give a sender or maintenance work.
    pub(super) has_any: bool,
    /// It got changes to send.
    pub(super) has_changes: bool,
    /// It received a page that it must acknowledge.
    pub(super) has_received: bool,
    /// `None` if that is as before.
    pub(super) needs_maintenance: Option<bool>,
}

/// Derived from the rows, and cached in their store until replay changes them.
#[derive(Default)]
pub(super) struct State {
    /// At least every sequence that the partition has issued or seen.
    clock: u64,
    /// The sequence of the last flush or swap.
    flushed_at: u64,
    /// The version of the stored definition, or zero if there is no index yet.
    definition_version: u64,
    progress: BTreeMap<u64, Progress>,
    /// The hash of each whole change's key, and its sequence. Entries up to `collected` are
    /// outdated, and are removed in bulk.
    changes_by_hash: BTreeSet<(u32, u64)>,
    pub(super) parts: PartIndex,
    collected: u64,
    /// No link has read a later change.
    pub(super) read_through: u64,
    /// The buffer in which a change is encoded.
    row: Vec<u8>,
    /// By consumer, for those that are behind.
    pub(super) waiting: BTreeMap<u64, Waiting>,
    pub(super) history: History,
    pub(super) audit: Audit,
}

impl Events {
    pub(super) fn note(&mut self) {
        self.has_any = true;
        self.needs_maintenance = Some(true);
    }

    pub(super) fn note_changes(&mut self) {
        self.note();
        self.has_changes = true;
    }

    pub(super) fn note_received(&mut self) {
        self.note();
        self.has_received = true;
    }
}

impl State {
    #[cold]
    fn load(rows: &Editor, scope: &Scope) -> Box<State> {
        let header = rows.row(HEADER).and_then(|mut row| take_numbers(&mut row));
        let [clock, flushed_at] = header.unwrap_or([FIRST_SEQUENCE, 0]);
        let mut state = Box::new(State {
            clock,
            flushed_at,
            definition_version: stored_definition(rows).map_or(0, |definition| definition.version),
            ..State::default()
        });
        // The header is not rewritten for every tick, so the later rows may have a higher clock.
        for (name, row) in rows.rows_from(&[PROGRESS]) {
            let Some(number) = number_of(name) else {
                continue;
            };
            if name[0] == CHANGE {
                let decoded = Change::decode_all(number, row, scope.definition.origin);
                if let Some((change, part, key)) = decoded {
                    let hash = scope.key_seed.hash(key);
                    match Part::decode(part) {
                        Some(part) => state.parts.insert(hash, &change, &part),
                        None => _ = state.changes_by_hash.insert((hash, number)),
                    }
                }
                state.clock = state.clock.max(number);
            } else if let Some((progress, clock)) = Progress::decode(row) {
                state.progress.insert(number, progress);
                state.clock = state.clock.max(clock);
            }
        }
        if state.definition_version == 0 {
            state.audit = Audit::finished();
        }
        state.start_tenure(scope.tenure);
        state
    }

    #[cold]
    fn start_tenure(&mut self, tenure: u64) {
        // An earlier leader may have sent any change.
        self.read_through = self.clock;
        let has_index = self.definition_version > 0;
        self.history = History::new(tenure, if has_index { self.clock } else { NO_HISTORY });
    }
}

impl<'a> Partition<'a> {
    /// Takes the partition's store out of `stores`, until its [`Outcome`] is committed.
    pub(crate) fn open(scope: &'a Scope, stores: &mut Stores, now: u64) -> Partition<'a> {
        let mut rows = stores.open(&scope.store);
        let cached = rows
            .cache()
            .take()
            .and_then(|cache| cache.downcast::<State>().ok());
        let mut state = cached.unwrap_or_else(|| State::load(&rows, scope));
        // The cache outlives another leader's tenure if that has changed no row.
        if !state.history.is_of(scope.tenure) {
            state.start_tenure(scope.tenure);
        }
        Partition {
            scope,
            definition: &scope.definition,
            now,
            rows,
            state,
            events: Events::default(),
            written_keys: KeyWrites::default(),
        }
    }

    pub(crate) fn close(mut self) -> Outcome {
        *self.rows.cache() = Some(self.state);
        Outcome {
            rows: self.rows,
            events: self.events,
            written_keys: self.written_keys,
        }
    }

    pub(super) fn key<'k>(&self, bytes: &'k [u8]) -> Key<'k> {
        Key::new(bytes, &self.scope.key_seed)
    }

    /// Has the current value of a key logged, after the index itself has changed it.
    pub(super) fn log_key(&mut self, key: &Key<'_>) {
        self.written_keys.whole.push(key.bytes.into());
    }

    /// Like [`Partition::log_key`], for less than the whole value.
    pub(super) fn log_edit(&mut self, key: &Key<'_>, edit: Edit) {
        self.written_keys.edits.push((key.bytes.into(), edit));
    }
}

// The clock and the definition.
impl Partition<'_> {
    pub(super) fn clock(&self) -> u64 {
        self.state.clock
    }

    /// A new sequence: above all earlier ones, and not behind the wall clock.
    pub(super) fn next_sequence(&mut self) -> u64 {
        self.advance_clock((self.state.clock + 1).max(sequence_at(self.now)));
        self.state.clock
    }

    pub(super) fn advance_clock(&mut self, sequence: u64) {
        if sequence > self.state.clock {
            self.store_ceilings();
            self.state.clock = sequence;
        }
    }

    /// The sequence of the last flush or swap, or zero.
    pub(super) fn flushed_at(&self) -> u64 {
        self.state.flushed_at
    }

    pub(crate) fn record_flush(&mut self) {
        // Without an index, no sink has read anything that it would have to delete.
        if self.rows.exists() {
            self.state.flushed_at = self.next_sequence();
            self.store_header();
        }
    }

    pub(super) fn store_header(&mut self) {
        let mut row = Vec::new();
        put_numbers(&mut row, [self.state.clock, self.state.flushed_at]);
        self.rows.set(HEADER, Some(&row));
    }

    pub(super) fn has_stored_definition(&self) -> bool {
        self.state.definition_version > 0
    }

    /// Stores the definition, so that the partition's writes stay tracked wherever it moves, and
    /// forgets former consumers.
    pub(super) fn store_definition(&mut self) {
        let definition = self.definition;
        if self.state.definition_version == definition.version {
            return;
        }
        for sink in definition.read_through_sinks() {
            if self.predates(sink.id) {
                self.set_progress(sink.id, self.progress(sink.id));
            }
        }
        self.state.definition_version = definition.version;

        let is_unrelated = |stored: Definition| {
            stored.origin != definition.origin
                && !stored.consumers().any(|id| definition.has_consumer(id))
        };
        if stored_definition(&self.rows).is_some_and(is_unrelated) {
            // Maintenance has not freed the old index yet. If the namespace was flushed since, a
            // new link would send its rows as deletes.
            self.discard_changes();
        }
        self.rows.set(DEFINITION, Some(&definition.encode()));
        self.store_header();

        self.state
            .waiting
            .retain(|id, _| definition.has_consumer(*id));
        let former = self
            .state
            .progress
            .extract_if(.., |id, _| !definition.has_consumer(*id));
        for (id, _) in former {
            self.rows.set(&row_key(PROGRESS, id), None);
        }
        self.forget_former_consumers();
    }
}

// Consumers.
impl Partition<'_> {
    pub(super) fn progress(&self, consumer: u64) -> Progress {
        match self.state.progress.get(&consumer) {
            Some(progress) => *progress,
            None => self.initial_progress(consumer),
        }
    }

    /// A new read-through sink starts after the changes that the index already has. Its table is
    /// the authority for keys that are not in memory, and must not get the deletions of a reset.
    #[cold]
    fn initial_progress(&self, consumer: u64) -> Progress {
        let mut progress = Progress::default();
        let mut sinks = self.definition.read_through_sinks();
        if self.predates(consumer) && sinks.any(|sink| sink.id == consumer) {
            progress.acknowledged.sequence = self.state.clock;
            progress.stable = self.state.clock;
        }
        progress
    }

    /// Whether the index was last written before a consumer was created. Its ID is the version of
    /// the definition that has added it.
    fn predates(&self, consumer: u64) -> bool {
        self.has_stored_definition() && self.state.definition_version < consumer
    }

    pub(super) fn set_progress(&mut self, consumer: u64, progress: Progress) {
        let previous = self.state.progress.insert(consumer, progress);
        // An idle link repeats its pages, which must not write to the WAL.
        if previous != Some(progress) {
            self.rows.set(
                &row_key(PROGRESS, consumer),
                Some(&progress.encode(self.state.clock)),
            );
        }
    }

    /// The progress of the links that must get a change that came from `source`.
    fn links_for(&self, source: u64) -> impl Iterator<Item = Progress> {
        self.definition.links.iter().filter_map(move |link| {
            let progress = self.progress(link.id);
            let is_source = progress.source(link.id) == source;
            (!progress.is_expelled && !is_source).then_some(progress)
        })
    }

    fn sinks_for(&self, key: &[u8]) -> impl Iterator<Item = Progress> {
        self.definition
            .sinks_of(key)
            .map(|sink| self.progress(sink.id))
    }

    /// The progress of all consumers that must get a change of `key` that came from `source`.
    fn consumers_for(&self, key: &[u8], source: u64) -> impl Iterator<Item = Progress> {
        self.links_for(source).chain(self.sinks_for(key))
    }

    /// Whether a sink lacks the key's value.
    pub(crate) fn is_unsent(&self, key: &Key<'_>) -> bool {
        let positions = self
            .sinks_for(key.bytes)
            .map(|progress| progress.acknowledged.sequence);
        positions
            .min()
            .is_some_and(|acknowledged| self.has_change_after(key, acknowledged))
    }

    /// Whether this sink lacks the key's value.
    pub(crate) fn is_unsent_to(&self, sink: &Sink, key: &Key<'_>) -> bool {
        self.has_change_after(key, self.progress(sink.id).acknowledged.sequence)
    }

    fn has_change_after(&self, key: &Key<'_>, sequence: u64) -> bool {
        let whole = self.change_of(key);
        whole.is_some_and(|change| change.sequence > sequence)
            || self.state.parts.has_after(key.hash, sequence)
    }
}

// Changes.
impl Partition<'_> {
    /// The changes after a sequence, in order, with their keys.
    pub(super) fn changes_after(&self, sequence: u64) -> impl Iterator<Item = (Change, &[u8])> {
        let rows = self
            .rows
            .rows_from(&row_key(CHANGE, sequence.saturating_add(1)));
        rows.filter_map(|(name, row)| Change::decode(number_of(name)?, row, self.definition.origin))
    }

    pub(super) fn count_after(&self, sequence: u64) -> usize {
        self.rows
            .rows_from(&row_key(CHANGE, sequence.saturating_add(1)))
            .len()
    }

    /// The change of a key's whole value.
    pub(super) fn change_of(&self, key: &Key<'_>) -> Option<Change> {
        let first = (key.hash, self.state.collected + 1);
        let mut candidates = self
            .state
            .changes_by_hash
            .range(first..)
            .take_while(|(hash, _)| *hash == key.hash);
        candidates.find_map(|&(_, sequence)| {
            let row = self.rows.row(&row_key(CHANGE, sequence))?;
            let (change, changed_key) = Change::decode(sequence, row, self.definition.origin)?;
            (changed_key == key.bytes).then_some(change)
        })
    }

    /// Records a client's write or delete.
    pub(crate) fn record_write(&mut self, keys: &mut impl Keys, key: &[u8], write: Write) {
        self.store_definition();
        let key = self.key(key);
        if self.definition.is_counter(key.bytes) {
            self.update_counter(keys, &key, None);
            self.expire_counters(keys, EXPIRED_PER_COUNTER_WRITE);
        } else if write.is_whole || !self.definition.merges_elements() {
            self.replace_change(&key, None, Route::default());
        } else {
            self.record_parts(keys, &key, write);
        }
    }

    /// Replaces a key's change with one at the end of the index. Without a `version`, it is a new
    /// write of this region.
    pub(super) fn replace_change(&mut self, key: &Key<'_>, version: Option<Version>, route: Route) {
        if let Some(old) = self.change_of(key) {
            self.state.changes_by_hash.remove(&(key.hash, old.sequence));
            self.rows.set(&row_key(CHANGE, old.sequence), None);
        }
        self.remove_parts_before(key, version);
        if self.has_consumer(key, route) {
            let change = self.push_change(key, version, route, Reach::Whole, &[]);
            self.state
                .changes_by_hash
                .insert((key.hash, change.sequence));
        }
    }

    /// Between two regions without a sink, no received change has one.
    pub(super) fn has_consumer(&self, key: &Key<'_>, route: Route) -> bool {
        self.consumers_for(key.bytes, route.source).next().is_some()
    }

    /// Adds a row at the end of the index.
    pub(super) fn push_change(
        &mut self,
        key: &Key<'_>,
        version: Option<Version>,
        route: Route,
        reach: Reach,
        part: &[u8],
    ) -> Change {
        let sequence = self.next_sequence();
        let own_origin = self.definition.origin;
        let own_write = Version {
            time: sequence,
            origin: own_origin,
            has_value: true,
        };
        let change = Change {
            sequence,
            version: version.unwrap_or(own_write),
            route,
            reach,
        };
        debug_assert!(
            change.version.time <= sequence,
            "the clock is past every version that it has seen"
        );
        debug_assert!(
            sequence > self.state.collected,
            "a new change follows the removed ones"
        );
        let row = &mut self.state.row;
        change.encode(part, key.bytes, own_origin, row);
        self.rows.push(&row_key(CHANGE, sequence), row);
        row.clear();
        row.shrink_to(ROW_BUFFER_BYTES_MAX);
        self.events.note_changes();
        change
    }

    /// Removes the oldest changes that are stable for all of their consumers, and returns their
    /// number.
    pub(super) fn collect(&mut self, count_max: usize) -> usize {
        // Up to here, a row's key and source do not matter.
        let consumers = self.definition.consumers();
        let stable_for_all = consumers.map(|id| self.progress(id).stable).min();
        let is_stable = |sequence: u64, row: &[u8]| {
            if stable_for_all.is_none_or(|stable| stable >= sequence) {
                return true;
            }
            Change::decode(sequence, row, self.definition.origin).is_none_or(|(change, key)| {
                self.consumers_for(key, change.route.source)
                    .all(|progress| progress.stable >= sequence)
            })
        };
        let mut count = 0;
        let mut last = 0;
        for (name, row) in self.rows.rows_from(&[CHANGE]).take(count_max) {
            let Some(sequence) = number_of(name).filter(|sequence| is_stable(*sequence, row))
            else {
                break;
            };
            count += 1;
            last = sequence;
        }
        if count == 0 {
            return 0;
        }

        self.rows.delete_range(&[CHANGE], &row_key(CHANGE, last));
        self.state.collected = last;
        // Rebuilding only when most entries are outdated costs O(1) per change.
        let changes_left = self.count_after(last);
        self.state.parts.prune(last, changes_left);
        if self.state.changes_by_hash.len() > 2 * changes_left {
            let entries = self.state.changes_by_hash.iter().copied();
            self.state.changes_by_hash = entries.filter(|(_, sequence)| *sequence > last).collect();
        }
        count
    }

    pub(super) fn discard_changes(&mut self) {
        if self.count_after(0) > 0 {
            self.rows
                .delete_range(&[CHANGE], &row_key(CHANGE, u64::MAX));
        }
        self.state.changes_by_hash.clear();
        self.state.parts = PartIndex::default();
        // The last change may have been the only record of the clock.
        self.store_header();
    }
}
