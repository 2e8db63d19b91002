//! A consumer group: how far it has read a stream, and which entries its consumers were given and have not acknowledged.
//!
//! An entry that was given is pending, of one consumer. All pending ones of a group are in order of their identifiers, and so are
//! those of each consumer. Names are in the order of their bytes.

mod snapshot_cursor;
mod undo;

use super::id::EntryId;
use crate::collection::undo::UndoLog;
pub(super) use snapshot_cursor::{Left, Was};
use std::collections::{BTreeMap, BTreeSet};
pub(super) use undo::GroupUndo;

/// Names a consumer of one group while it is there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ConsumerId(u32);

impl ConsumerId {
    /// Different for each consumer of a group.
    pub(super) fn index(self) -> u32 {
        self.0
    }
}

/// An entry that a consumer was given.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Pending {
    pub(crate) consumer: ConsumerId,
    /// How often it was given to somebody.
    pub(crate) count: u32,
    /// When it was last.
    pub(crate) at_ms: u64,
}

/// Who reads for a group.
#[derive(Clone, Debug)]
pub(crate) struct Consumer {
    name: Box<[u8]>,
    /// When it last asked for something.
    pub(crate) seen_ms: u64,
    /// When it last got something, if ever.
    pub(crate) active_ms: Option<u64>,
    pending: BTreeSet<EntryId>,
}

impl Consumer {
    pub(crate) fn name(&self) -> &[u8] {
        &self.name
    }

    /// How many entries it has not acknowledged.
    pub(crate) fn pending_len(&self) -> usize {
        self.pending.len()
    }

    /// Those from one on.
    pub(crate) fn pending_from(&self, from: EntryId) -> impl Iterator<Item = EntryId> {
        self.pending.range(from..).copied()
    }
}

/// See the head of this file.
#[derive(Debug, Default)]
pub(crate) struct Group {
    /// The last entry that was given to anybody.
    pub(crate) last: EntryId,
    /// How many entries there ever were up to that one, if that is known.
    pub(crate) read: Option<u64>,
    pending: BTreeMap<EntryId, Pending>,
    names: BTreeMap<Box<[u8]>, ConsumerId>,
    consumers: Vec<Option<Consumer>>,
    /// Of those, the ones that are not there any more.
    free: Vec<u32>,
    /// Of names and consumers.
    consumer_bytes: usize,
    /// What it was when its stream began to leave: here while either is looked at.
    pub(super) was: Option<Box<Was>>,
    undo: UndoLog<GroupUndo>,
}

/// What a pending entry takes in the two trees, whose nodes are a little more than half full where entries are added at the end.
const PENDING_BYTES: usize = 96;

impl Group {
    pub(crate) fn new(last: EntryId, read: Option<u64>) -> Group {
        Group { last, read, ..Group::default() }
    }

    /// Memory, about.
    pub(super) fn bytes(&self) -> usize {
        size_of::<Group>() + self.consumer_bytes + self.pending.len() * PENDING_BYTES
    }

    /// The consumer of this name.
    pub(crate) fn find(&self, name: &[u8]) -> Option<ConsumerId> {
        self.names.get(name).copied()
    }

    /// A consumer that there is.
    #[inline]
    pub(crate) fn consumer(&self, id: ConsumerId) -> &Consumer {
        self.consumers[id.0 as usize].as_ref().expect("who has the number has seen the consumer")
    }

    /// The same for changing.
    #[inline]
    pub(crate) fn consumer_mut(&mut self, id: ConsumerId) -> &mut Consumer {
        if self.was.is_some() {
            self.keep_consumer(id);
        }
        let consumer = self.consumers[id.0 as usize].as_mut().expect("who has the number has seen the consumer");
        self.undo.record(|| GroupUndo::Times { consumer: id, seen_ms: consumer.seen_ms, active_ms: consumer.active_ms });
        consumer
    }

    /// All consumers, by name.
    pub(crate) fn consumers(&self) -> impl ExactSizeIterator<Item = (ConsumerId, &Consumer)> {
        self.names.values().map(|id| (*id, self.consumer(*id)))
    }

    /// Adds a consumer, whose name nobody has.
    pub(crate) fn add(&mut self, name: &[u8], now: u64) -> ConsumerId {
        let consumer = Consumer { name: name.into(), seen_ms: now, active_ms: None, pending: BTreeSet::new() };
        let free = self.free.pop().unwrap_or_else(|| {
            self.consumers.push(None);
            u32::try_from(self.consumers.len() - 1).expect("there are fewer consumers than bytes of memory")
        });
        let id = ConsumerId(free);
        self.consumer_bytes += bytes_of(&consumer);
        self.consumers[free as usize] = Some(consumer);
        if self.was.is_some() {
            self.keep_new_consumer(name);
        }
        self.names.insert(name.into(), id);
        self.undo.record(|| GroupUndo::RemoveConsumer(id));
        id
    }

    /// Removes a consumer and what it has not acknowledged. How much that was.
    pub(crate) fn remove(&mut self, id: ConsumerId) -> usize {
        if self.was.is_some() {
            let pending: Vec<EntryId> = self.consumer(id).pending_from(EntryId::MIN).collect();
            pending.into_iter().for_each(|entry| self.keep_pending(id, entry, self.pending(entry)));
            self.keep_consumer(id);
        }
        let Some(consumer) = self.consumers[id.0 as usize].take() else { return 0 };
        self.free.push(id.0);
        self.consumer_bytes -= bytes_of(&consumer);
        self.names.remove(&consumer.name);
        for entry in &consumer.pending {
            let pending = self.pending.remove(entry);
            self.undo.record(|| GroupUndo::Pending(*entry, pending));
        }
        self.undo.record(|| GroupUndo::Times { consumer: id, seen_ms: consumer.seen_ms, active_ms: consumer.active_ms });
        self.undo.record(|| GroupUndo::AddConsumer(id, consumer.name));
        consumer.pending.len()
    }

    /// How many entries are pending.
    pub(crate) fn pending_len(&self) -> usize {
        self.pending.len()
    }

    /// A pending entry.
    #[inline]
    pub(crate) fn pending(&self, entry: EntryId) -> Option<Pending> {
        self.pending.get(&entry).copied()
    }

    /// Pending entries from one on, in order.
    pub(crate) fn pending_from(&self, from: EntryId) -> impl Iterator<Item = (EntryId, Pending)> {
        self.pending.range(from..).map(|(entry, pending)| (*entry, *pending))
    }

    /// The last pending entry.
    pub(crate) fn pending_last(&self) -> Option<EntryId> {
        self.pending.last_key_value().map(|(entry, _)| *entry)
    }

    /// Makes an entry pending, or says something else of one that is: it is the consumer's then, whoever had it.
    pub(crate) fn give(&mut self, entry: EntryId, pending: Pending) {
        let before = self.pending.insert(entry, pending);
        self.undo.record(|| GroupUndo::Pending(entry, before));
        if self.was.is_some() {
            if let Some(before) = before {
                self.keep_pending(before.consumer, entry, Some(before));
            }
            self.keep_pending(pending.consumer, entry, None);
        }
        if before.is_some_and(|before| before.consumer == pending.consumer) {
            return;
        }
        if let Some(before) = before {
            self.consumer_mut(before.consumer).pending.remove(&entry);
        }
        self.consumer_mut(pending.consumer).pending.insert(entry);
    }

    /// An entry is not pending any more. Whether it was.
    pub(crate) fn acknowledge(&mut self, entry: EntryId) -> bool {
        let Some(pending) = self.pending.remove(&entry) else { return false };
        self.undo.record(|| GroupUndo::Pending(entry, Some(pending)));
        if self.was.is_some() {
            self.keep_pending(pending.consumer, entry, Some(pending));
        }
        self.consumer_mut(pending.consumer).pending.remove(&entry)
    }

    /// Forgets about so many pending entries, for good. How many; none when nothing is left.
    pub(super) fn free_some(&mut self, budget: usize) -> usize {
        let mut freed = self.was.as_mut().map_or(0, |was| was.free_some(budget));
        while freed < budget
            && let Some((entry, pending)) = self.pending.pop_last()
        {
            self.consumer_mut(pending.consumer).pending.remove(&entry);
            freed += 1;
        }
        freed
    }

    /// Proves that what consumers have is what is pending.
    ///
    /// # Panics
    /// If it is not.
    pub(super) fn check(&self) {
        for (entry, pending) in &self.pending {
            assert!(self.consumer(pending.consumer).pending.contains(entry), "a pending entry that its consumer does not know");
        }
        assert_eq!(self.consumers().map(|(_, consumer)| consumer.pending_len()).sum::<usize>(), self.pending.len());
        assert_eq!(self.consumers().map(|(_, consumer)| bytes_of(consumer)).sum::<usize>(), self.consumer_bytes);
        assert!(self.names.iter().all(|(name, id)| self.consumer(*id).name == *name));
        assert_eq!(self.consumers.iter().flatten().count(), self.names.len());
        assert_eq!(self.consumers.len(), self.names.len() + self.free.len());
    }
}

fn bytes_of(consumer: &Consumer) -> usize {
    2 * consumer.name.len() + size_of::<Consumer>() + size_of::<(Box<[u8]>, ConsumerId)>()
}
