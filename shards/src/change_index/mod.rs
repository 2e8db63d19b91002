//! The change index: the keys of a namespace that a linked region or a sink has yet to acknowledge.
//! See `docs/internals/change-index.md`.
//!
//! Each partition's index is a versioned store, so it replicates and moves with the keys. Only a
//! leader runs this code. After each call, it must log [`crate::Shard::drain_change_log`] in the
//! same atomic group as the write.
//!
//! [`ChangeIndex`] is a shard's state outside the stores. It opens one [`Partition`] at a time,
//! which reaches the shard's data only through [`Keys`]. A write to a linked namespace passes these
//! files in order:
//!
//! 1. `capture` notes its key, and `partition` records it as a change with a `version`.
//! 2. `send` puts it in a `page` for the other region.
//! 3. There, `receive` checks the page, and `conflict` decides whether the write wins.
//! 4. `receive` gets the acknowledgement back. The change is *stable* once it is acknowledged in a
//!    page after which the other region had nothing left to send. Then `partition` removes it.

mod audit;
mod capture;
mod codec;
mod conflict;
mod copy;
mod counter;
mod counter_rows;
mod definition;
mod elements;
mod erasure;
mod history;
mod keys;
mod link;
mod log;
mod maintenance;
mod oversized;
mod page;
mod partition;
mod receive;
mod rows;
mod saved;
mod send;
mod sink;
mod sink_cursor;
#[cfg(test)]
mod tests;
mod version;

pub use definition::{Definition, Definitions, Link, ReadThrough, Sink, Strategy};
pub use link::{Counts, Peer};
pub use log::{Logged, LoggedCommand};
pub use maintenance::Backlog;
pub use page::{Page, Position};
pub use send::Session;
pub use sink_cursor::{SINK_ROLLED_BACK, SinkCursor, SinkPage};

pub(crate) use capture::{CAPTURED_ELEMENTS_MAX, CapturedKey, Write};
pub(crate) use elements::{Content, Element, score_increment};
pub(crate) use keys::{Keys, SinkKeys};
pub(crate) use maintenance::MAINTAINED_ROWS_MAX;
pub(crate) use partition::Partition;
pub(crate) use sink::SinkPageBuilder;

use crate::key::{Db, Key, KeySeed, PARTITION_COUNT, PartitionId};
use crate::storage::record::Kind;
use crate::store_host::tag_of;
use capture::Capture;
use log::Log;
use partition::{Outcome, Scope};
use std::collections::BTreeMap;
use std::sync::Arc;
use store::{CHANGE_INDEX_PREFIX, StoreId, Stores};

/// Longer keys are not tracked.
pub(crate) const KEY_BYTES_MAX: usize = store::limits::KEY_BYTES_MAX;
const PARTITIONS: usize = PARTITION_COUNT as usize;

/// A shard's state outside the stores.
#[derive(Default)]
pub(crate) struct ChangeIndex {
    /// Those that are not empty.
    definitions: Definitions,
    /// Also those with an empty definition, until their stores are freed.
    namespaces: BTreeMap<Db, Namespace>,
    /// Rises whenever the shard does not lead, since another leader may then send changes.
    tenure: u64,
    /// Whether a client's command is running, as opposed to replay or a rollback.
    is_capturing: bool,
    /// Whether a savepoint may still revert the captured keys.
    is_deferring: bool,
    captured: Capture,
    log: Log,
}

struct Namespace {
    definition: Arc<Definition>,
    /// When this shard began to lead with a definition.
    leading_since_ms: u64,
    /// A logical clock, by which a [`Session`] finds the partitions that have something new to send
    /// without opening them. It rises whenever one has an event.
    events: u64,
    partitions: Vec<PartitionSummary>,
}

/// What is known of a partition while it is closed.
struct PartitionSummary {
    store: StoreId,
    /// [`Namespace::events`] when it last got changes to send.
    changed_at: u64,
    /// [`Namespace::events`] when it last received a page that it must acknowledge.
    received_at: u64,
    needs_maintenance: bool,
}

/// Whether a store belongs to the change index.
pub fn is_index(id: &StoreId) -> bool {
    id.name.starts_with(CHANGE_INDEX_PREFIX.as_bytes())
}

pub(crate) fn partitions() -> impl Iterator<Item = PartitionId> {
    partitions_from(0)
}

/// All partitions, wrapping around. Work with a budget varies `first`, so that none is starved.
pub(crate) fn partitions_from(first: usize) -> impl Iterator<Item = PartitionId> {
    let first = first % PARTITIONS;
    (0..PARTITIONS).map(move |index| PartitionId(((first + index) % PARTITIONS) as u16))
}

// Definitions.
impl ChangeIndex {
    /// Puts definitions in force on a leader.
    pub(crate) fn define(
        &mut self,
        definitions: &Definitions,
        stores: &Stores,
        db_count: u16,
        now: u64,
    ) {
        let mut newest = definitions.clone();
        // A partition that has just arrived from another group may hold a newer definition.
        for (id, store) in stores.iter().filter(|(id, _)| is_index(id)) {
            let known = newest.entry(Db(id.db)).or_default();
            if let Some(stored) = rows::stored_definition(store)
                && stored.version > known.version
            {
                *known = Arc::new(stored);
            }
        }
        newest.retain(|db, _| db.0 < db_count);

        self.captured.retain(|db| newest.contains_key(&db));
        self.namespaces.retain(|db, _| newest.contains_key(db));
        for (db, definition) in &newest {
            let namespace = self
                .namespaces
                .entry(*db)
                .or_insert_with(|| Namespace::new(*db, definition, now));
            namespace.definition = definition.clone();
            for partition in &mut namespace.partitions {
                partition.needs_maintenance = true;
            }
        }
        newest.retain(|_, definition| !definition.is_empty());
        self.definitions = newest;
    }

    /// Turns the index off on a shard that does not lead.
    pub(crate) fn stop_leading(&mut self) {
        self.definitions.clear();
        self.namespaces.clear();
        self.captured.clear();
        self.is_deferring = false;
        self.tenure += 1;
    }

    /// Acts as if another leader had come and gone, without a change of the definitions.
    #[cfg(test)]
    pub(crate) fn skip_tenure(&mut self) {
        self.tenure += 1;
    }

    /// The definitions in force that are not empty.
    #[inline(always)]
    pub(crate) fn definitions(&self) -> &Definitions {
        &self.definitions
    }

    /// Whether maintenance may have work.
    #[inline(always)]
    pub(crate) fn has_namespaces(&self) -> bool {
        !self.namespaces.is_empty()
    }

    /// Whether a link, a sink or a counter may need the key.
    pub(crate) fn tracks(&self, db: Db, key: &[u8]) -> bool {
        self.definitions
            .get(&db)
            .is_some_and(|definition| definition.tracks(key))
    }
}

// Capturing writes.
impl ChangeIndex {
    #[inline(always)]
    pub(crate) fn is_capturing(&self) -> bool {
        self.is_capturing
    }

    pub(crate) fn begin_capture(&mut self) {
        self.is_capturing = true;
    }

    /// Notes a key that was written or deleted.
    #[inline(never)]
    pub(crate) fn capture(&mut self, db: Db, key: &[u8]) {
        if self.tracks(db, key) {
            self.captured.note_write(db, key);
        }
    }

    #[inline(never)]
    pub(crate) fn merges_elements(&self, db: Db) -> bool {
        let definition = self.definitions.get(&db);
        definition.is_some_and(|definition| definition.merges_elements())
    }

    #[inline(never)]
    pub(crate) fn adds_strings(&self, db: Db) -> bool {
        self.merges_elements(db) && self.definitions[&db].strategy == Strategy::Increments
    }

    /// Whether these elements can be captured as well, without making the write one of the whole
    /// key.
    pub(crate) fn can_capture<'a>(
        &self,
        key: (Db, &[u8]),
        names: impl Iterator<Item = &'a [u8]>,
    ) -> bool {
        self.captured.has_capacity(key, names)
    }

    /// Notes an element that is about to be set or removed, in a namespace that merges elements.
    pub(crate) fn capture_element(
        &mut self,
        key: (Db, &[u8]),
        element: (Kind, &[u8]),
        exists: bool,
    ) {
        if self.tracks(key.0, key.1) {
            self.captured.note_element(key, element, exists);
        }
    }

    /// Makes the next captured element an increment.
    pub(crate) fn announce_increment(&mut self, delta: i64) {
        self.captured.announce_increment(delta);
    }

    /// Makes the capture that directly follows one of the key's expiry time.
    pub(crate) fn announce_expiry(&mut self, db: Db, key: &[u8]) {
        if self.tracks(db, key) {
            self.captured.announce_expiry();
        }
    }

    pub(crate) fn end_capture(&mut self) {
        self.is_capturing = false;
        self.captured.end_command();
    }

    /// Takes the next key that must now get a change: none while a savepoint may revert it.
    pub(crate) fn take_captured(&mut self) -> Option<(CapturedKey, Write)> {
        if self.is_deferring {
            None
        } else {
            self.captured.pop()
        }
    }

    /// Sets whether captured keys wait for the end of a savepoint.
    pub(crate) fn defer_captured(&mut self, is_deferring: bool) {
        self.is_deferring = is_deferring;
    }

    pub(crate) fn discard_captured(&mut self) {
        self.captured.clear();
    }

    pub(crate) fn has_captured(&self) -> bool {
        !self.captured.is_empty()
    }

    /// Whether a [tracked](ChangeIndex::tracks) key must stay, whether or not it has a change. A
    /// counter's absence would be taken for a reset, and a captured key has no row yet.
    pub(crate) fn is_counter_or_captured(&self, db: Db, key: &Key<'_>) -> bool {
        self.definitions[&db].is_counter(key.bytes) || self.captured.contains(db, key.bytes)
    }

    /// Whether a sink needs the values of a [tracked](ChangeIndex::tracks) key.
    pub(crate) fn has_sink(&self, db: Db, key: &[u8]) -> bool {
        self.definitions[&db].sinks_of(key).next().is_some()
    }
}

// Opening and closing partitions.
impl ChangeIndex {
    /// What [`Partition::open`] needs to know about a partition of a namespace with a definition.
    pub(crate) fn scope(&self, db: Db, id: PartitionId, key_seed: KeySeed) -> Scope {
        let namespace = &self.namespaces[&db];
        Scope {
            db,
            id,
            store: namespace.partitions[usize::from(id.0)].store.clone(),
            definition: namespace.definition.clone(),
            tenure: self.tenure,
            leading_since_ms: namespace.leading_since_ms,
            key_seed,
        }
    }

    /// Commits a partition's rows, and adds what it has changed to the log.
    pub(crate) fn commit(&mut self, scope: Scope, outcome: Outcome, stores: &mut Stores, now: u64) {
        let namespace = self
            .namespaces
            .get_mut(&scope.db)
            .expect("the partition was open");
        let summary = &mut namespace.partitions[usize::from(scope.id.0)];
        let events = outcome.events;
        if events.has_any {
            namespace.events += 1;
        }
        if events.has_changes {
            summary.changed_at = namespace.events;
        }
        if events.has_received {
            summary.received_at = namespace.events;
        }
        if let Some(needs_maintenance) = events.needs_maintenance {
            summary.needs_maintenance = needs_maintenance;
        }

        self.log.push_keys(scope.db, outcome.written_keys);
        self.log
            .push_store(scope.store, scope.id, |store, effects| {
                stores.close(store, outcome.rows, now, effects);
            });
    }

    /// What has yet to be logged, in order.
    pub(crate) fn logged<'a>(&'a self, key_seed: &'a KeySeed) -> impl Iterator<Item = Logged<'a>> {
        self.log.iter(key_seed)
    }

    pub(crate) fn clear_log(&mut self) {
        self.log.clear();
    }
}

impl Namespace {
    fn new(db: Db, definition: &Arc<Definition>, now: u64) -> Namespace {
        let summary = |partition| {
            let name = format!("{CHANGE_INDEX_PREFIX}{{{}}}", tag_of(partition));
            PartitionSummary {
                store: StoreId {
                    db: db.0,
                    name: name.as_bytes().into(),
                },
                changed_at: 0,
                received_at: 0,
                needs_maintenance: true,
            }
        };
        Namespace {
            definition: definition.clone(),
            leading_since_ms: now,
            events: 0,
            partitions: partitions().map(summary).collect(),
        }
    }
}
