//! A consumer group: its read position, and the entries that were delivered but not acknowledged.
//!
//! A delivered entry is pending for one consumer. The pending lists of the group and of each
//! consumer are ordered by ID. Consumers are ordered by the bytes of their names.
//!
//! An entry that `XNACK` has *released* is stored as Redis lists it: under the empty consumer name,
//! with a delivery time of zero. Every version of Redis can therefore hold and claim it.

mod snapshot_cursor;
mod undo;

use super::id::EntryId;
use crate::collection::undo::UndoLog;
pub(super) use snapshot_cursor::{Remaining, SavedGroup};
use std::collections::{BTreeMap, BTreeSet};
pub(super) use undo::GroupUndo;

/// Identifies a consumer within its group, for as long as the consumer exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ConsumerId(u32);

impl ConsumerId {
    /// Unique among a group's consumers.
    pub(super) fn index(self) -> u32 {
        self.0
    }
}

/// A delivered, unacknowledged entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Pending {
    pub(crate) consumer: ConsumerId,
    /// The number of deliveries.
    pub(crate) count: u32,
    /// The time of the last delivery.
    pub(crate) at_ms: u64,
}

impl Pending {
    /// The number of deliveries as it is reported. A saturated count stands for the largest
    /// integer, with which `XNACK ... FATAL` marks an entry.
    pub(crate) fn deliveries(self) -> i64 {
        if self.count == u32::MAX {
            i64::MAX
        } else {
            self.count.into()
        }
    }
}

/// The name of the consumer that holds released entries.
pub(crate) const NO_OWNER: &[u8] = b"";

/// A member of a consumer group.
#[derive(Clone, Debug)]
pub(crate) struct Consumer {
    name: Box<[u8]>,
    /// The time of its last request.
    pub(crate) seen_ms: u64,
    /// The time of its last successful read or claim, if any.
    pub(crate) active_ms: Option<u64>,
    pending: BTreeSet<EntryId>,
}

impl Consumer {
    pub(crate) fn name(&self) -> &[u8] {
        &self.name
    }

    /// The number of its pending entries.
    pub(crate) fn pending_len(&self) -> usize {
        self.pending.len()
    }

    /// Its pending entries, starting at `from`.
    pub(crate) fn pending_from(&self, from: EntryId) -> impl Iterator<Item = EntryId> {
        self.pending.range(from..).copied()
    }
}

/// A consumer group.
#[derive(Debug, Default)]
pub(crate) struct Group {
    /// The last delivered ID.
    pub(crate) last: EntryId,
    /// The number of entries ever added up to `last`, if known.
    pub(crate) read: Option<u64>,
    pending: BTreeMap<EntryId, Pending>,
    names: BTreeMap<Box<[u8]>, ConsumerId>,
    consumers: Vec<Option<Consumer>>,
    /// Unused indexes in `consumers`.
    free: Vec<u32>,
    /// Memory used by `names` and `consumers`.
    consumer_bytes: usize,
    /// The group's snapshot state. Present only while the group is being edited or emitted.
    pub(super) saved: Option<Box<SavedGroup>>,
    undo: UndoLog<GroupUndo>,
}

/// The size of a pending entry in the two B-trees, whose nodes are just over half full when entries
/// are appended.
const PENDING_BYTES: usize = 96;

impl Group {
    pub(crate) fn new(last: EntryId, read: Option<u64>) -> Group {
        Group {
            last,
            read,
            ..Group::default()
        }
    }

    /// Approximate memory used.
    pub(super) fn bytes(&self) -> usize {
        size_of::<Group>() + self.consumer_bytes + self.pending.len() * PENDING_BYTES
    }

    /// Looks up a consumer by name.
    pub(crate) fn find(&self, name: &[u8]) -> Option<ConsumerId> {
        self.names.get(name).copied()
    }

    /// An existing consumer.
    #[inline]
    pub(crate) fn consumer(&self, id: ConsumerId) -> &Consumer {
        self.consumers[id.0 as usize]
            .as_ref()
            .expect("the consumer ID is valid")
    }

    /// An existing consumer, for modification.
    #[inline]
    pub(crate) fn consumer_mut(&mut self, id: ConsumerId) -> &mut Consumer {
        if self.saved.is_some() {
            self.preserve_consumer(id);
        }
        let consumer = self.consumers[id.0 as usize]
            .as_mut()
            .expect("the consumer ID is valid");
        self.undo.record(|| GroupUndo::Times {
            consumer: id,
            seen_ms: consumer.seen_ms,
            active_ms: consumer.active_ms,
        });
        consumer
    }

    /// All consumers, by name.
    pub(crate) fn consumers(&self) -> impl ExactSizeIterator<Item = (ConsumerId, &Consumer)> {
        self.names.values().map(|id| (*id, self.consumer(*id)))
    }

    /// Whether a pending entry has no owner.
    pub(crate) fn is_released(&self, pending: Pending) -> bool {
        pending.at_ms == 0 && *self.consumer(pending.consumer).name == *NO_OWNER
    }

    /// The number of released entries. O(n) in them.
    pub(crate) fn released_len(&self) -> usize {
        let holder = self.find(NO_OWNER).map(|id| self.consumer(id));
        let entries = holder.into_iter().flat_map(|holder| &holder.pending);
        entries
            .filter(|entry| self.pending[entry].at_ms == 0)
            .count()
    }

    /// Whether a consumer is reported. That of released entries is not, unless a client uses the
    /// same name and owns an entry.
    pub(crate) fn is_listed(&self, consumer: &Consumer) -> bool {
        *consumer.name != *NO_OWNER || consumer.pending.len() > self.released_len()
    }

    /// The consumers that are [reported](Group::is_listed), by name.
    pub(crate) fn listed_consumers(&self) -> impl Iterator<Item = &Consumer> {
        let consumers = self.consumers().map(|(_, consumer)| consumer);
        consumers.filter(|consumer| self.is_listed(consumer))
    }

    /// Adds a consumer. The name must be unused.
    pub(crate) fn add(&mut self, name: &[u8], now: u64) -> ConsumerId {
        let consumer = Consumer {
            name: name.into(),
            seen_ms: now,
            active_ms: None,
            pending: BTreeSet::new(),
        };
        let free = self.free.pop().unwrap_or_else(|| {
            self.consumers.push(None);
            u32::try_from(self.consumers.len() - 1).expect("the number of consumers fits in a u32")
        });
        let id = ConsumerId(free);
        self.consumer_bytes += bytes_of(&consumer);
        self.consumers[free as usize] = Some(consumer);
        if self.saved.is_some() {
            self.note_new_consumer(name);
        }
        self.names.insert(name.into(), id);
        self.undo.record(|| GroupUndo::RemoveConsumer(id));
        id
    }

    /// Removes a consumer and its pending entries. Returns the number of those entries.
    pub(crate) fn remove(&mut self, id: ConsumerId) -> usize {
        if self.saved.is_some() {
            let pending: Vec<EntryId> = self.consumer(id).pending_from(EntryId::MIN).collect();
            pending
                .into_iter()
                .for_each(|entry| self.preserve_pending(id, entry, self.pending(entry)));
            self.preserve_consumer(id);
        }
        let Some(consumer) = self.consumers[id.0 as usize].take() else {
            return 0;
        };
        self.free.push(id.0);
        self.consumer_bytes -= bytes_of(&consumer);
        self.names.remove(&consumer.name);
        for entry in &consumer.pending {
            let pending = self.pending.remove(entry);
            self.undo.record(|| GroupUndo::Pending(*entry, pending));
        }
        self.undo.record(|| GroupUndo::Times {
            consumer: id,
            seen_ms: consumer.seen_ms,
            active_ms: consumer.active_ms,
        });
        self.undo
            .record(|| GroupUndo::AddConsumer(id, consumer.name));
        consumer.pending.len()
    }

    /// The number of pending entries.
    pub(crate) fn pending_len(&self) -> usize {
        self.pending.len()
    }

    /// A pending entry.
    #[inline]
    pub(crate) fn pending(&self, entry: EntryId) -> Option<Pending> {
        self.pending.get(&entry).copied()
    }

    /// Pending entries in order, starting at `from`.
    pub(crate) fn pending_from(&self, from: EntryId) -> impl Iterator<Item = (EntryId, Pending)> {
        self.pending
            .range(from..)
            .map(|(entry, pending)| (*entry, *pending))
    }

    /// The last pending entry.
    pub(crate) fn pending_last(&self) -> Option<EntryId> {
        self.pending.last_key_value().map(|(entry, _)| *entry)
    }

    /// Adds or updates a pending entry, and assigns it to the given consumer.
    pub(crate) fn give(&mut self, entry: EntryId, pending: Pending) {
        let before = self.pending.insert(entry, pending);
        self.undo.record(|| GroupUndo::Pending(entry, before));
        if self.saved.is_some() {
            if let Some(before) = before {
                self.preserve_pending(before.consumer, entry, Some(before));
            }
            self.preserve_pending(pending.consumer, entry, None);
        }
        if before.is_some_and(|before| before.consumer == pending.consumer) {
            return;
        }
        if let Some(before) = before {
            self.consumer_mut(before.consumer).pending.remove(&entry);
        }
        self.consumer_mut(pending.consumer).pending.insert(entry);
    }

    /// Removes a pending entry. Returns whether it was pending.
    pub(crate) fn acknowledge(&mut self, entry: EntryId) -> bool {
        let Some(pending) = self.pending.remove(&entry) else {
            return false;
        };
        self.undo
            .record(|| GroupUndo::Pending(entry, Some(pending)));
        if self.saved.is_some() {
            self.preserve_pending(pending.consumer, entry, Some(pending));
        }
        self.consumer_mut(pending.consumer).pending.remove(&entry)
    }

    /// Frees about `budget` pending entries. Returns the number freed, or zero when nothing is
    /// left.
    pub(super) fn free_some(&mut self, budget: usize) -> usize {
        let mut freed = self
            .saved
            .as_mut()
            .map_or(0, |saved| saved.free_some(budget));
        while freed < budget
            && let Some((entry, pending)) = self.pending.pop_last()
        {
            self.consumer_mut(pending.consumer).pending.remove(&entry);
            freed += 1;
        }
        freed
    }

    /// Asserts that the consumers' pending lists match the group's.
    ///
    /// # Panics
    /// If they do not.
    pub(super) fn check(&self) {
        for (entry, pending) in &self.pending {
            assert!(
                self.consumer(pending.consumer).pending.contains(entry),
                "a pending entry is missing from its consumer's list"
            );
        }
        assert_eq!(
            self.consumers()
                .map(|(_, consumer)| consumer.pending_len())
                .sum::<usize>(),
            self.pending.len()
        );
        assert_eq!(
            self.consumers()
                .map(|(_, consumer)| bytes_of(consumer))
                .sum::<usize>(),
            self.consumer_bytes
        );
        assert!(
            self.names
                .iter()
                .all(|(name, id)| self.consumer(*id).name == *name)
        );
        assert_eq!(self.consumers.iter().flatten().count(), self.names.len());
        assert_eq!(self.consumers.len(), self.names.len() + self.free.len());
    }
}

fn bytes_of(consumer: &Consumer) -> usize {
    2 * consumer.name.len() + size_of::<Consumer>() + size_of::<(Box<[u8]>, ConsumerId)>()
}
