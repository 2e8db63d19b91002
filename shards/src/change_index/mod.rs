//! The change index: the keys of a namespace that a linked region or a sink has yet to acknowledge.
//! See `docs/internals/change-index.md`.
//!
//! Each partition's index is a versioned store, so it replicates and moves with the keys. Only a
//! leader runs this code. After each call, it must log [`Shard::drain_change_log`] in the same
//! atomic group as the write.

mod codec;
mod counter;
mod definition;
mod history;
mod link;
mod maintenance;
mod page;
mod partition;
mod rules;
mod saved;
mod sink;
#[cfg(test)]
mod tests;

pub use definition::{Definition, Definitions, Link, Sink};
pub use link::{Counts, EXPELLED, Peer, ROLLED_BACK, Session};
pub use maintenance::Backlog;
pub use page::{Page, Position};
pub use rules::refusal;
pub use sink::{SINK_ROLLED_BACK, SinkCursor, SinkPage};

use crate::command::Command;
use crate::key::{Db, Key, PARTITION_COUNT, PartitionId};
use crate::shard::Shard;
use crate::stores::{StoreId, tag_of};
use partition::Partition;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use store::CHANGE_INDEX_PREFIX;
use wire::Args;
use wire::slot::Slot;

const KEY_BYTES_MAX: usize = store::limits::KEY_BYTES_MAX;
const PARTITIONS: usize = PARTITION_COUNT as usize;
const LOG_BYTES_KEPT: usize = 64 << 10;

/// A shard's state outside the stores.
#[derive(Default)]
pub(crate) struct ChangeIndex {
    /// Those that are not empty.
    definitions: Definitions,
    namespaces: BTreeMap<Db, Namespace>,
    /// Rises whenever the shard does not lead, since another leader may then send changes.
    tenure: u64,
    /// Whether a client's command is running, as opposed to replay or a rollback.
    pub(crate) is_capturing: bool,
    /// Whether a savepoint may still revert the captured keys.
    is_held: bool,
    captured: BTreeSet<(Db, PartitionId, Box<[u8]>)>,
    log: Log,
}

struct Namespace {
    definition: Arc<Definition>,
    stores: Vec<StoreId>,
    /// When this shard began to lead with a definition.
    since_ms: u64,
    /// Counts the additions to the indexes and the pages received. Each partition notes the count
    /// at its last one of each.
    events: u64,
    changed_at: Box<[u64; PARTITIONS]>,
    received_at: Box<[u64; PARTITIONS]>,
    needs_maintenance: Box<[bool; PARTITIONS]>,
}

/// What has yet to be logged.
#[derive(Default)]
struct Log {
    keys: Vec<(Db, Box<[u8]>)>,
    /// Each with the end of its part of `effects`.
    stores: Vec<(StoreId, PartitionId, usize)>,
    effects: Vec<u8>,
}

/// A change that the index has made.
pub enum Logged<'a> {
    /// It wrote or deleted a key.
    Key(Db, Key<'a>),
    /// It changed a store.
    Store(&'a StoreId, PartitionId, &'a [u8]),
}

/// Whether a store belongs to the change index.
pub fn is_index(id: &StoreId) -> bool {
    id.name.starts_with(CHANGE_INDEX_PREFIX.as_bytes())
}

fn partitions() -> impl Iterator<Item = PartitionId> {
    partitions_from(0)
}

/// All partitions, wrapping around.
fn partitions_from(first: usize) -> impl Iterator<Item = PartitionId> {
    (0..PARTITIONS).map(move |index| PartitionId(((first + index) % PARTITIONS) as u16))
}

impl ChangeIndex {
    #[inline(never)]
    pub(crate) fn capture(&mut self, db: Db, key: &[u8]) {
        if self
            .definitions
            .get(&db)
            .is_some_and(|definition| definition.tracks(key))
        {
            self.captured
                .insert((db, PartitionId::of(Slot::of(key)), key.into()));
        }
    }

    /// Sets whether captured keys wait for the end of a savepoint.
    pub(crate) fn hold(&mut self, is_held: bool) {
        self.is_held = is_held;
    }

    pub(crate) fn discard_captured(&mut self) {
        self.captured.clear();
    }
}

#[doc(hidden)]
impl Shard {
    /// Puts definitions in force, or turns the index off on a shard that does not lead.
    ///
    /// A partition that has just arrived from another group may hold a newer definition, which then
    /// applies instead.
    pub fn define_changes(&mut self, definitions: Option<&Definitions>, now: u64) {
        let mut newest = definitions.cloned().unwrap_or_default();
        for (id, store) in self
            .stores()
            .iter()
            .filter(|(id, _)| definitions.is_some() && is_index(id))
        {
            let known = newest.entry(Db(id.db)).or_default();
            if let Some(stored) =
                partition::stored_definition(store).filter(|stored| stored.version > known.version)
            {
                *known = Arc::new(stored);
            }
        }
        newest.retain(|db, _| db.0 < self.db_count());
        let index = &mut self.change_index;
        index.captured.retain(|(db, ..)| newest.contains_key(db));
        index.is_held &= definitions.is_some();
        index.tenure += u64::from(definitions.is_none());
        index.namespaces.retain(|db, _| newest.contains_key(db));
        for (db, definition) in &newest {
            let id = |partition| StoreId {
                db: db.0,
                name: format!("{CHANGE_INDEX_PREFIX}{{{}}}", tag_of(partition))
                    .as_bytes()
                    .into(),
            };
            let namespace = index.namespaces.entry(*db).or_insert_with(|| Namespace {
                definition: definition.clone(),
                stores: partitions().map(id).collect(),
                since_ms: now,
                events: 0,
                changed_at: Box::new([0; PARTITIONS]),
                received_at: Box::new([0; PARTITIONS]),
                needs_maintenance: Box::new([true; PARTITIONS]),
            });
            namespace.definition = definition.clone();
            namespace.needs_maintenance.fill(true);
        }
        newest.retain(|_, definition| !definition.is_empty());
        index.definitions = newest;
    }

    /// The definitions in force that are not empty.
    #[inline]
    pub fn change_definitions(&self) -> &Definitions {
        &self.change_index.definitions
    }

    /// Whether any namespace has a change index.
    #[inline]
    pub fn tracks_changes(&self) -> bool {
        !self.change_index.definitions.is_empty()
    }

    /// Notes the keys that are written or deleted until [`Shard::end_capture`].
    pub fn begin_capture(&mut self) {
        (self.change_index.is_capturing, self.is_observed) = (true, true);
    }

    /// Notes a key that was written before [`Shard::begin_capture`].
    pub fn capture_key(&mut self, db: Db, key: &[u8]) {
        self.change_index.capture(db, key);
    }

    /// Adds the captured keys to their indexes, unless a savepoint may still revert them.
    pub fn end_capture(&mut self, now: u64) {
        (self.change_index.is_capturing, self.is_observed) =
            (false, self.touches_noted || self.indexing.is_on());
        while !self.change_index.is_held
            && let Some((db, id, mut key)) = self.change_index.captured.pop_first()
        {
            self.with_index(db, id, now, |partition| {
                loop {
                    partition.record_write(&key);
                    let captured = &mut partition.shard.change_index.captured;
                    let is_same = captured
                        .first()
                        .is_some_and(|next| (next.0, next.1) == (db, id));
                    let Some((.., next)) = is_same.then(|| captured.pop_first()).flatten() else {
                        break;
                    };
                    key = next;
                }
            });
        }
    }

    /// Makes sinks start over in the databases that a command has just flushed or swapped.
    pub fn capture_databases(&mut self, command: &Command, args: Args<'_>, selected: Db, now: u64) {
        let replaced = self
            .change_definitions()
            .keys()
            .copied()
            .filter(|db| rules::replaces(command, args, selected, *db));
        for db in replaced.collect::<Vec<_>>() {
            partitions()
                .for_each(|id| self.with_index(db, id, now, |partition| partition.record_flush()));
        }
    }

    /// Visits and clears what the index has changed.
    pub fn drain_change_log(&mut self, mut visit: impl FnMut(&Shard, Logged<'_>)) {
        let (log, mut start) = (&self.change_index.log, 0);
        log.keys
            .iter()
            .for_each(|(db, key)| visit(self, Logged::Key(*db, self.key(key))));
        for (id, partition, end) in &log.stores {
            visit(
                self,
                Logged::Store(
                    id,
                    *partition,
                    &log.effects[std::mem::replace(&mut start, *end)..*end],
                ),
            );
        }
        let log = &mut self.change_index.log;
        log.keys.clear();
        log.stores.clear();
        log.effects.clear();
        log.effects.shrink_to(LOG_BYTES_KEPT);
    }

    /// Whether evicting a key would lose a change or a counter.
    pub(crate) fn is_pinned(&mut self, db: Db, key: &[u8], now: u64) -> bool {
        let Some(definition) = self
            .change_definitions()
            .get(&db)
            .filter(|definition| definition.tracks(key))
        else {
            return false;
        };
        let (key, captured) = (self.key(key), &self.change_index.captured);
        definition.is_counter(key.bytes)
            || (!captured.is_empty() && captured.contains(&(db, key.partition(), key.bytes.into())))
            || self.with_index(db, key.partition(), now, |partition| {
                partition.is_unsent(&key)
            })
    }

    /// Opens the index of a partition in a namespace that has a definition.
    fn with_index<R>(
        &mut self,
        db: Db,
        id: PartitionId,
        now: u64,
        step: impl FnOnce(&mut Partition<'_>) -> R,
    ) -> R {
        let namespace = &self.change_index.namespaces[&db];
        let (store, definition) = (
            namespace.stores[usize::from(id.0)].clone(),
            namespace.definition.clone(),
        );
        let editor = self.store_host.stores.open(&store);
        let mut partition = Partition::open(self, editor, &definition, (db, id), now);
        let result = step(&mut partition);
        let (editor, mut effects) = (
            partition.close(),
            std::mem::take(&mut self.change_index.log.effects),
        );
        let start = effects.len();
        self.change_stores(|stores| stores.close(&store, editor, now, &mut effects));
        let log = &mut self.change_index.log;
        if effects.len() > start {
            log.stores.push((store, id, effects.len()));
        }
        log.effects = effects;
        result
    }
}
