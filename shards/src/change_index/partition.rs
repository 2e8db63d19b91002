//! The index of one partition: its rows, and the state that is derived from them.

use super::codec::{put_numbers, take_numbers};
use super::history::{History, NO_HISTORY};
use super::{Definition, Namespace, Position};
use crate::key::{Db, Key, PartitionId};
use crate::shard::Shard;
use std::collections::{BTreeMap, BTreeSet};
use store::{Editor, Store};

// The first bytes of the rows' keys. Changes sort last, so that a new one is appended.
pub(super) const COUNTER: u8 = b'c';
pub(super) const COUNTER_DUE: u8 = b'd';
pub(super) const SAVED_ENTRY: u8 = b'e';
pub(super) const SAVED_KEY: u8 = b'f';
pub(super) const CEILING: u8 = b'g';
const HEADER: &[u8] = b"h";
const DEFINITION: &[u8] = b"n";
const PROGRESS: u8 = b'p';
const CHANGE: u8 = b'z';

/// A timestamp is the Unix time in milliseconds, followed by this many bits of a counter.
pub(super) const TICK_BITS: u32 = 16;
/// The most changes that one acknowledgement removes. Maintenance does the rest.
pub(super) const COLLECTED_MAX: usize = 1024;

/// Orders the writes of a key in all regions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Version {
    /// Zero for a value from the initial copy.
    pub(super) time: u64,
    pub(super) origin: u64,
    /// A region that has evicted a value passes its version on without it. The value supersedes
    /// that.
    pub(super) has_value: bool,
}

/// The last change of a key.
#[derive(Clone, Copy, Debug)]
pub(super) struct Change {
    /// A timestamp of this partition.
    pub(super) sequence: u64,
    pub(super) version: Version,
    pub(super) route: Route,
}

/// How a change has reached this region. The default is for one that starts here.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Route {
    /// The [`Progress::source`] of the last link, which need not get it back.
    pub(super) source: u64,
    /// The links crossed since the last restart, plus [`Route::ROUND_HOPS`] for each restart.
    pub(super) hops: u64,
}

impl Route {
    const ROUND_HOPS: u64 = 32;

    /// A change that is under way when a new link closes a cycle would travel around it forever, so
    /// it stops where it has no effect.
    pub(super) fn may_be_circular(self) -> bool {
        self.hops % Route::ROUND_HOPS >= 16
    }

    /// How often the change was restarted. It passes a row of the same version from an earlier
    /// round.
    pub(super) fn round(self) -> u64 {
        self.hops / Route::ROUND_HOPS
    }

    /// Sends the change from here to all links again.
    pub(super) fn restarted(self) -> Route {
        Route {
            source: 0,
            hops: (self.round() + 1).saturating_mul(Route::ROUND_HOPS),
        }
    }
}

/// How far a link or sink has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Progress {
    /// What it has applied of this index.
    pub(super) acknowledged: Position,
    /// Up to this sequence, it can no longer send anything that precedes a change.
    pub(super) stable: u64,
    /// What this partition has applied of the other region's index.
    pub(super) received: Position,
    /// The ID of the other region's link to this one.
    pub(super) epoch: u64,
    pub(super) is_expelled: bool,
}

#[derive(Default)]
pub(super) struct State {
    /// At least every timestamp that the partition has issued or seen.
    pub(super) clock: u64,
    /// The sequence of the last flush or swap.
    pub(super) flushed_at: u64,
    /// The version of the stored definition.
    pub(super) version: u64,
    progress: BTreeMap<u64, Progress>,
    /// The hash of each change's key, and its sequence. Those up to `collected` are removed in
    /// bulk.
    keys: BTreeSet<(u32, u64)>,
    collected: u64,
    /// For each consumer that is behind: its acknowledged sequence, and since when a change has
    /// followed that.
    pub(super) waiting: BTreeMap<u64, (u64, u64)>,
    pub(super) history: History,
}

/// An open index, with the shard that holds its keys.
pub(super) struct Partition<'a> {
    pub(super) shard: &'a mut Shard,
    pub(super) rows: Editor,
    pub(super) state: Box<State>,
    pub(super) definition: &'a Definition,
    pub(super) db: Db,
    pub(super) id: PartitionId,
    pub(super) now: u64,
}

pub(super) fn row_key(kind: u8, number: u64) -> [u8; 9] {
    let mut key = [kind; 9];
    key[1..].copy_from_slice(&number.to_be_bytes());
    key
}

pub(super) fn number_of(row_key: &[u8]) -> Option<u64> {
    row_key.last_chunk().copied().map(u64::from_be_bytes)
}

pub(super) fn stored_definition(store: &Store) -> Option<Definition> {
    Definition::decode(store.row(DEFINITION)?)
}

impl Change {
    fn decode(sequence: u64, mut row: &[u8], own_origin: u64) -> Option<(Change, &[u8])> {
        let [age, origin, has_value, source, hops] = take_numbers(&mut row)?;
        let version = Version {
            time: sequence.checked_sub(age)?,
            origin: origin ^ own_origin,
            has_value: has_value != 0,
        };
        Some((
            Change {
                sequence,
                version,
                route: Route { source, hops },
            },
            row,
        ))
    }
}

impl Progress {
    /// Marks the changes that came over a link. It differs once either region has made the link
    /// anew.
    pub(super) fn source(&self, link: u64) -> u64 {
        link.rotate_left(22) ^ self.epoch
    }

    /// Also returns the partition's clock when it was stored.
    fn decode(mut row: &[u8]) -> Option<(Progress, u64)> {
        let (acknowledged, received) = (Position::take(&mut row, 0)?, Position::take(&mut row, 0)?);
        let [stable, epoch, is_expelled, clock] = take_numbers(&mut row)?;
        Some((
            Progress {
                acknowledged,
                stable,
                received,
                epoch,
                is_expelled: is_expelled != 0,
            },
            clock,
        ))
    }
}

impl State {
    #[cold]
    fn load(shard: &Shard, rows: &Editor) -> Box<State> {
        let [clock, flushed_at] = rows
            .row(HEADER)
            .and_then(|mut row| take_numbers(&mut row))
            .unwrap_or([1, 0]);
        let version = stored_definition(rows).map_or(0, |definition| definition.version);
        let mut state = Box::new(State {
            clock,
            flushed_at,
            version,
            ..State::default()
        });
        for (key, row) in rows.rows_from(&[PROGRESS]) {
            let Some(number) = number_of(key) else {
                continue;
            };
            if key[0] == CHANGE {
                state.keys.extend(
                    Change::decode(number, row, 0).map(|(_, key)| (shard.key(key).hash, number)),
                );
                state.clock = state.clock.max(number);
            } else if let Some((progress, clock)) = Progress::decode(row) {
                state.progress.insert(number, progress);
                state.clock = state.clock.max(clock);
            }
        }
        state.start_tenure(shard.change_index.tenure);
        state
    }

    #[cold]
    fn start_tenure(&mut self, tenure: u64) {
        let has_index = self.version > 0;
        self.history = History::new(tenure, if has_index { self.clock } else { NO_HISTORY });
    }
}

impl<'a> Partition<'a> {
    pub(super) fn open(
        shard: &'a mut Shard,
        mut rows: Editor,
        definition: &'a Definition,
        (db, id): (Db, PartitionId),
        now: u64,
    ) -> Self {
        let cached = rows
            .cache()
            .take()
            .and_then(|cache| cache.downcast::<State>().ok());
        let mut state = cached.unwrap_or_else(|| State::load(shard, &rows));
        // The cache outlives another leader's tenure if that has changed no row.
        if !state.history.is_of(shard.change_index.tenure) {
            state.start_tenure(shard.change_index.tenure);
        }
        Partition {
            shard,
            rows,
            state,
            definition,
            db,
            id,
            now,
        }
    }

    pub(super) fn close(mut self) -> Editor {
        *self.rows.cache() = Some(self.state);
        self.rows
    }

    /// Counts an event, and schedules maintenance.
    pub(super) fn note_event(&mut self) -> (&mut Namespace, usize) {
        let (namespace, index) = (
            self.shard
                .change_index
                .namespaces
                .get_mut(&self.db)
                .expect("it is open"),
            usize::from(self.id.0),
        );
        namespace.events += 1;
        namespace.needs_maintenance[index] = true;
        (namespace, index)
    }

    pub(super) fn tick(&mut self) -> u64 {
        self.advance_clock((self.state.clock + 1).max(self.now << TICK_BITS));
        self.state.clock
    }

    pub(super) fn advance_clock(&mut self, timestamp: u64) {
        if timestamp > self.state.clock {
            self.store_ceilings();
            self.state.clock = timestamp;
        }
    }

    fn store_header(&mut self) {
        let mut row = Vec::new();
        put_numbers(&mut row, [self.state.clock, self.state.flushed_at]);
        self.rows.set(HEADER, Some(&row));
    }

    /// Stores the definition, so that the partition's writes stay tracked wherever it moves, and
    /// forgets former consumers.
    pub(super) fn store_definition(&mut self) {
        if std::mem::replace(&mut self.state.version, self.definition.version)
            == self.definition.version
        {
            return;
        }
        let remains = |id: u64| self.definition.consumers().any(|consumer| consumer == id);
        if stored_definition(&self.rows).is_some_and(|stored| {
            stored.origin != self.definition.origin && !stored.consumers().any(remains)
        }) {
            // Maintenance has not freed the old index yet. If the namespace was flushed since, a
            // new link would send its rows as deletes.
            self.discard_changes();
        }
        self.rows.set(DEFINITION, Some(&self.definition.encode()));
        self.store_header();
        self.state
            .waiting
            .retain(|id, _| self.definition.consumers().any(|consumer| consumer == *id));
        for (id, _) in self.state.progress.extract_if(.., |id, _| {
            self.definition.consumers().all(|consumer| consumer != *id)
        }) {
            self.rows.set(&row_key(PROGRESS, id), None);
        }
        self.forget_former_consumers();
    }

    pub(super) fn discard_changes(&mut self) {
        if self.count_after(0) > 0 {
            self.rows
                .delete_range(&[CHANGE], &row_key(CHANGE, u64::MAX));
        }
        self.state.keys.clear();
        // The last change may have been the only record of the clock.
        self.store_header();
    }

    pub(super) fn progress(&self, consumer: u64) -> Progress {
        self.state
            .progress
            .get(&consumer)
            .copied()
            .unwrap_or_default()
    }

    pub(super) fn set_progress(&mut self, consumer: u64, progress: Progress) {
        if self.state.progress.insert(consumer, progress) != Some(progress) {
            let mut row = Vec::with_capacity(64);
            progress.acknowledged.put(&mut row, 0);
            progress.received.put(&mut row, 0);
            put_numbers(
                &mut row,
                [
                    progress.stable,
                    progress.epoch,
                    progress.is_expelled.into(),
                    self.state.clock,
                ],
            );
            self.rows.set(&row_key(PROGRESS, consumer), Some(&row));
        }
    }

    /// The changes after a sequence, in order.
    pub(super) fn changes_after(&self, sequence: u64) -> impl Iterator<Item = (Change, &[u8])> {
        let rows = self
            .rows
            .rows_from(&row_key(CHANGE, sequence.saturating_add(1)));
        rows.filter_map(|(key, row)| Change::decode(number_of(key)?, row, self.definition.origin))
    }

    pub(super) fn count_after(&self, sequence: u64) -> usize {
        self.rows
            .rows_from(&row_key(CHANGE, sequence.saturating_add(1)))
            .len()
    }

    pub(super) fn change_of(&self, key: &Key<'_>) -> Option<Change> {
        let mut candidates = self
            .state
            .keys
            .range((key.hash, self.state.collected + 1)..)
            .take_while(|(hash, _)| *hash == key.hash);
        candidates.find_map(|&(_, sequence)| {
            let (change, other) = Change::decode(
                sequence,
                self.rows.row(&row_key(CHANGE, sequence))?,
                self.definition.origin,
            )?;
            (other == key.bytes).then_some(change)
        })
    }

    /// The progress of the links that must get a change from `source`.
    fn links_for(&self, source: u64) -> impl Iterator<Item = Progress> {
        let links = self.definition.links.iter();
        links.filter_map(move |link| {
            Some(self.progress(link.id))
                .filter(|own| !own.is_expelled && own.source(link.id) != source)
        })
    }

    fn sinks_for(&self, key: &[u8]) -> impl Iterator<Item = Progress> {
        self.definition
            .sinks_of(key)
            .map(|sink| self.progress(sink.id))
    }

    /// Whether a sink lacks the key's value, or a region lacks a value that was written here.
    pub(super) fn is_unsent(&self, key: &Key<'_>) -> bool {
        self.change_of(key).is_some_and(|change| {
            let links = self
                .links_for(change.route.source)
                .filter(|_| change.version.origin == self.definition.origin);
            links
                .chain(self.sinks_for(key.bytes))
                .any(|progress| progress.acknowledged.sequence < change.sequence)
        })
    }

    /// Replaces a key's change. Without a `version`, it is a new write of this region.
    pub(super) fn record(
        &mut self,
        key: &Key<'_>,
        version: Option<Version>,
        Route { source, hops }: Route,
    ) {
        if let Some(old) = self.change_of(key) {
            self.state.keys.remove(&(key.hash, old.sequence));
            self.rows.set(&row_key(CHANGE, old.sequence), None);
        }
        if self
            .links_for(source)
            .chain(self.sinks_for(key.bytes))
            .next()
            .is_none()
        {
            return;
        }
        let (sequence, own) = (self.tick(), self.definition.origin);
        let version = version.unwrap_or(Version {
            time: sequence,
            origin: own,
            has_value: true,
        });
        let mut row = Vec::with_capacity(32 + key.bytes.len());
        put_numbers(
            &mut row,
            [
                sequence - version.time,
                version.origin ^ own,
                version.has_value.into(),
                source,
                hops,
            ],
        );
        row.extend_from_slice(key.bytes);
        self.rows.push(&row_key(CHANGE, sequence), &row);
        self.state.keys.insert((key.hash, sequence));
        let (namespace, index) = self.note_event();
        namespace.changed_at[index] = namespace.events;
    }

    /// Records a client's write or delete.
    pub(super) fn record_write(&mut self, key: &[u8]) {
        self.store_definition();
        let key = self.shard.key(key);
        if self.definition.is_counter(key.bytes) {
            self.update_counter(&key, None);
            // Writers pay for expiry, so that they cannot outrun it.
            self.expire_counters(2);
        } else {
            self.record(&key, None, Route::default());
        }
    }

    pub(super) fn record_flush(&mut self) {
        if self.rows.exists() {
            self.state.flushed_at = self.tick();
            self.store_header();
        }
    }

    /// Has the current value of a key logged, after the index itself has changed it.
    pub(super) fn log_key(&mut self, key: &Key<'_>) {
        self.shard
            .change_index
            .log
            .keys
            .push((self.db, key.bytes.into()));
    }

    /// Removes the oldest changes that no consumer needs, and returns their number.
    pub(super) fn collect(&mut self, count_max: usize) -> usize {
        let is_stable = |(change, key): &(Change, &[u8])| {
            self.links_for(change.route.source)
                .chain(self.sinks_for(key))
                .all(|progress| progress.stable >= change.sequence)
        };
        let Some((count, (Change { sequence: last, .. }, _))) = (1..=count_max)
            .zip(self.changes_after(0).take_while(is_stable))
            .last()
        else {
            return 0;
        };
        self.rows.delete_range(&[CHANGE], &row_key(CHANGE, last));
        self.state.collected = last;
        if self.state.keys.len() > 2 * self.count_after(last) {
            self.state.keys = self
                .state
                .keys
                .iter()
                .copied()
                .filter(|(_, sequence)| *sequence > last)
                .collect();
        }
        count
    }

    /// The keys of the next hash bucket of the initial copy.
    pub(super) fn copy_next(&self, position: &mut Position) -> Vec<Box<[u8]>> {
        let mut keys = Vec::new();
        let mut visit = |key: &[u8]| keys.extend(self.definition.tracks(key).then(|| key.into()));
        let next = self
            .shard
            .scan_partition(self.db, self.id, position.copy as u32, &mut visit);
        position.copy = next.map_or(Position::COPIED, |cursor| {
            self.scan_tag() << 32 | u64::from(cursor)
        });
        keys
    }

    /// Restarts a copy that another process began, whose keys had another order.
    pub(super) fn resume(&self, position: Position) -> Position {
        if position.is_copied() || position.copy >> 32 == self.scan_tag() {
            position
        } else {
            Position {
                copy: 0,
                ..position
            }
        }
    }

    fn scan_tag(&self) -> u64 {
        seahash::hash(&self.shard.key(b"scan").hash.to_le_bytes()) >> 34 | 1 << 30
    }

    /// What reading a key costs besides its size, in bytes of a page. A cold value blocks the core.
    pub(super) fn read_cost(&self, key: &Key<'_>) -> usize {
        let is_cold = self.shard.spills()
            && self
                .shard
                .live_raw_record(self.db, key, self.now)
                .is_some_and(|record| record.is_stub());
        if is_cold { 16 << 10 } else { 128 }
    }
}
