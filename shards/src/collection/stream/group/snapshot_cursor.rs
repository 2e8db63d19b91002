//! Incremental point-in-time serialization of a consumer group while entries are delivered and acknowledged.
//!
//! Consumers are emitted in name order, each followed by its pending entries in ID order. State ahead of the cursor is saved before it
//! changes.

use super::{Consumer, ConsumerId, Group, Pending};
use crate::collection::snapshot_cursor::Budget;
use crate::collection::stream::id::EntryId;
use std::collections::BTreeMap;
use std::ops::Bound;

/// Serialization progress of a group, with the original state of what has changed since the snapshot began.
#[derive(Debug)]
pub(in crate::collection::stream) struct Was {
    last: EntryId,
    read: Option<u64>,
    /// Highest pending ID when the snapshot began. Changes to later IDs need not be saved.
    top: EntryId,
    left: Left,
    /// Cursor position as a consumer name and entry ID. Everything before it has been emitted.
    from: (Box<[u8]>, EntryId),
    changed: BTreeMap<Box<[u8]>, ConsumerWas>,
    kept_bytes: usize,
}

/// The numbers of consumers and pending entries not yet emitted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::collection::stream) struct Left {
    /// Excludes the current consumer.
    pub(in crate::collection::stream) consumers: usize,
    pub(in crate::collection::stream) pending: usize,
}

impl Left {
    pub(in crate::collection::stream) fn is_over(self) -> bool {
        self == Left::default()
    }
}

/// The original state of a modified consumer.
#[derive(Debug)]
struct ConsumerWas {
    /// Seen time and active time, or `None` if the consumer did not exist.
    moments: Option<(u64, Option<u64>)>,
    /// Delivery count and time of each changed entry, or `None` if it was not pending.
    pending: BTreeMap<EntryId, Option<(u32, u64)>>,
}

/// What an entry takes in [`ConsumerWas::pending`], about.
const KEPT_BYTES: usize = 64;

impl Was {
    /// A consumer is about to change, or to go, or it has just come and had no moments.
    fn keep_consumer(&mut self, name: &[u8], moments: Option<(u64, Option<u64>)>) {
        if name >= &*self.from.0 && !self.changed.contains_key(name) {
            self.kept_bytes += KEPT_BYTES + name.len();
            self.changed.insert(name.into(), ConsumerWas { moments, pending: BTreeMap::new() });
        }
    }

    /// An entry of a consumer that was kept is about to change, or was not pending until now.
    fn keep_pending(&mut self, name: &[u8], entry: EntryId, pending: Option<(u32, u64)>) {
        if entry > self.top || (name, entry) < (&*self.from.0, self.from.1) {
            return;
        }
        // Nothing was pending of one that was not there.
        let Some(consumer) = self.changed.get_mut(name).filter(|consumer| consumer.moments.is_some()) else { return };
        consumer.pending.entry(entry).or_insert_with(|| {
            self.kept_bytes += KEPT_BYTES;
            pending
        });
    }

    /// The consumer whose turn it was has left.
    fn pass(&mut self) {
        if let Some(consumer) = self.changed.remove(&self.from.0) {
            debug_assert!(consumer.pending.is_empty(), "they go one by one");
            self.kept_bytes -= KEPT_BYTES + self.from.0.len();
        }
        // No name is between the two.
        let mut next = std::mem::take(&mut self.from.0).into_vec();
        next.push(0);
        self.from = (next.into(), EntryId::MIN);
    }

    /// Bytes that are kept beside the group, about.
    pub(in crate::collection::stream) fn kept_bytes(&self) -> usize {
        self.kept_bytes
    }

    /// Forgets about so many changes, for good. How many; none when nothing is left.
    pub(super) fn free_some(&mut self, budget: usize) -> usize {
        let mut freed = 0;
        while freed < budget
            && let Some(mut consumer) = self.changed.last_entry()
        {
            if consumer.get_mut().pending.pop_last().is_none() {
                consumer.remove();
            }
            freed += 1;
        }
        freed
    }
}

impl Consumer {
    fn moments(&self) -> Option<(u64, Option<u64>)> {
        Some((self.seen_ms, self.active_ms))
    }
}

impl Group {
    /// Begins to leave as it is now. O(log n).
    pub(in crate::collection::stream) fn begin_leaving(&mut self) {
        self.was = Some(Box::new(Was {
            last: self.last,
            read: self.read,
            top: self.pending_last().unwrap_or_default(),
            left: Left { consumers: self.names.len(), pending: self.pending.len() },
            from: (Box::default(), EntryId::MIN),
            changed: BTreeMap::new(),
            kept_bytes: 0,
        }));
    }

    /// A group of nothing but these changes, to be taken apart.
    pub(in crate::collection::stream) fn of_was(was: Option<Box<Was>>) -> Group {
        Group { was, ..Group::default() }
    }

    /// What is still to leave.
    pub(in crate::collection::stream) fn left(&self) -> Left {
        self.was.as_ref().map_or(Left::default(), |was| was.left)
    }

    /// Gives the next consumers that leave, and what is pending of them. That may be nothing though there is more.
    pub(in crate::collection::stream) fn leave(&mut self, budget: Budget) -> Group {
        let Some(mut was) = self.was.take() else { return Group::default() };
        let mut out = Group::new(was.last, was.read);
        let (mut looks, bytes_max) = (budget.len.max(1), out.bytes() + budget.bytes);
        while looks > 0 && !was.left.is_over() && out.bytes() <= bytes_max {
            looks = self.leave_consumer(&mut was, looks, &mut out);
        }
        self.was = Some(was);
        out
    }

    /// Goes on with the consumer whose turn it is. How much of the budget is left.
    fn leave_consumer(&self, was: &mut Was, mut looks: usize, out: &mut Group) -> usize {
        let here = self.names.range::<[u8], _>((Bound::Included(&*was.from.0), Bound::Unbounded)).next();
        let name = here.map(|(name, _)| name).into_iter().chain(was.changed.keys().next()).min().expect("as much leaves as there was");
        if *name != was.from.0 {
            was.from = (name.clone(), EntryId::MIN);
        }
        let here = here.filter(|(name, _)| **name == was.from.0).map(|(_, id)| self.consumer(*id));
        let mut kept = was.changed.get_mut(&was.from.0);
        let moments = kept.as_ref().map_or_else(|| here.and_then(Consumer::moments), |kept| kept.moments);
        let Some((seen_ms, active_ms)) = moments else {
            was.pass();
            return looks - 1;
        };
        if was.from.1 == EntryId::MIN {
            // No entry has this identifier: the consumer has not begun to leave.
            was.from.1 = EntryId { ms: 0, seq: 1 };
            was.left.consumers -= 1;
            looks -= 1;
        }
        let consumer = out.add(&was.from.0, seen_ms);
        out.consumer_mut(consumer).active_ms = active_ms;
        let mut entries = here.into_iter().flat_map(|here| here.pending_from(was.from.1)).take_while(|entry| *entry <= was.top).peekable();
        loop {
            let changed = kept.as_ref().and_then(|kept| kept.pending.first_key_value()).map(|(entry, pending)| (*entry, *pending));
            let Some(entry) = entries.peek().copied().into_iter().chain(changed.map(|(entry, _)| entry)).min() else { break };
            if looks == 0 {
                was.from.1 = entry;
                return 0;
            }
            looks -= 1;
            entries.next_if_eq(&entry);
            let pending = match changed.filter(|(changed, _)| *changed == entry) {
                Some((_, pending)) => {
                    kept.as_mut().and_then(|kept| kept.pending.pop_first());
                    was.kept_bytes -= KEPT_BYTES;
                    pending
                }
                None => self.pending(entry).map(|pending| (pending.count, pending.at_ms)),
            };
            if let Some((count, at_ms)) = pending {
                out.give(entry, Pending { consumer, count, at_ms });
                was.left.pending -= 1;
            }
        }
        was.pass();
        looks
    }

    /// A consumer is about to change or to go.
    #[cold]
    pub(super) fn keep_consumer(&mut self, id: ConsumerId) {
        if let (Some(was), Some(Some(consumer))) = (&mut self.was, self.consumers.get(id.0 as usize)) {
            was.keep_consumer(&consumer.name, consumer.moments());
        }
    }

    /// One has just come.
    #[cold]
    pub(super) fn keep_new_consumer(&mut self, name: &[u8]) {
        if let Some(was) = &mut self.was {
            was.keep_consumer(name, None);
        }
    }

    /// What is pending of a consumer is about to change, or an entry that was not is.
    #[cold]
    pub(super) fn keep_pending(&mut self, id: ConsumerId, entry: EntryId, pending: Option<Pending>) {
        self.keep_consumer(id);
        if let (Some(was), Some(Some(consumer))) = (&mut self.was, self.consumers.get(id.0 as usize)) {
            was.keep_pending(&consumer.name, entry, pending.map(|pending| (pending.count, pending.at_ms)));
        }
    }
}
