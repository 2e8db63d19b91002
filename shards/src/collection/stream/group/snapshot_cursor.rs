//! Incremental point-in-time serialization of a consumer group while entries are delivered and
//! acknowledged.
//!
//! Consumers are emitted in name order, each followed by its pending entries in ID order. State
//! ahead of the cursor is saved before it changes.

use super::{Consumer, ConsumerId, Group, Pending};
use crate::collection::snapshot_cursor::Budget;
use crate::collection::stream::id::EntryId;
use std::collections::BTreeMap;
use std::ops::Bound;

/// Serialization progress of a group, with the original state of what has changed since the
/// snapshot began.
#[derive(Debug)]
pub(in crate::collection::stream) struct SavedGroup {
    last: EntryId,
    read: Option<u64>,
    /// Highest pending ID when the snapshot began. Changes to later IDs need not be saved.
    top: EntryId,
    remaining: Remaining,
    /// Cursor position as a consumer name and entry ID. Everything before it has been emitted.
    from: (Box<[u8]>, EntryId),
    changed: BTreeMap<Box<[u8]>, SavedConsumer>,
    saved_bytes: usize,
}

/// The numbers of consumers and pending entries not yet emitted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::collection::stream) struct Remaining {
    /// Excludes the current consumer.
    pub(in crate::collection::stream) consumers: usize,
    pub(in crate::collection::stream) pending: usize,
}

impl Remaining {
    pub(in crate::collection::stream) fn is_over(self) -> bool {
        self == Remaining::default()
    }
}

/// The original state of a modified consumer.
#[derive(Debug)]
struct SavedConsumer {
    /// Seen time and active time, or `None` if the consumer did not exist.
    times: Option<(u64, Option<u64>)>,
    /// Delivery count and time of each changed entry, or `None` if it was not pending.
    pending: BTreeMap<EntryId, Option<(u32, u64)>>,
}

/// The approximate size of an entry in [`SavedConsumer::pending`].
const SAVED_ENTRY_BYTES: usize = 64;

impl SavedGroup {
    /// Saves a consumer's times before it is changed or removed. `times` is `None` for a consumer
    /// that was just added.
    fn preserve_consumer(&mut self, name: &[u8], times: Option<(u64, Option<u64>)>) {
        if name >= &*self.from.0 && !self.changed.contains_key(name) {
            self.saved_bytes += SAVED_ENTRY_BYTES + name.len();
            self.changed.insert(
                name.into(),
                SavedConsumer {
                    times,
                    pending: BTreeMap::new(),
                },
            );
        }
    }

    /// Saves a pending entry of an already saved consumer before it changes. `pending` is `None` if
    /// it was not pending.
    fn preserve_pending(&mut self, name: &[u8], entry: EntryId, pending: Option<(u32, u64)>) {
        if entry > self.top || (name, entry) < (&*self.from.0, self.from.1) {
            return;
        }
        // A consumer that did not exist had no pending entries.
        let Some(consumer) = self
            .changed
            .get_mut(name)
            .filter(|consumer| consumer.times.is_some())
        else {
            return;
        };
        consumer.pending.entry(entry).or_insert_with(|| {
            self.saved_bytes += SAVED_ENTRY_BYTES;
            pending
        });
    }

    /// Advances past the current consumer, which has been emitted.
    fn next_consumer(&mut self) {
        if let Some(consumer) = self.changed.remove(&self.from.0) {
            debug_assert!(
                consumer.pending.is_empty(),
                "saved entries are removed as they are emitted"
            );
            self.saved_bytes -= SAVED_ENTRY_BYTES + self.from.0.len();
        }
        // Appending a zero byte gives the next possible name.
        let mut next = std::mem::take(&mut self.from.0).into_vec();
        next.push(0);
        self.from = (next.into(), EntryId::MIN);
    }

    /// Approximate memory of the saved state.
    pub(in crate::collection::stream) fn saved_bytes(&self) -> usize {
        self.saved_bytes
    }

    /// Frees about `budget` saved changes. Returns the number freed, or zero when nothing is left.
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
    fn times(&self) -> Option<(u64, Option<u64>)> {
        Some((self.seen_ms, self.active_ms))
    }
}

impl Group {
    /// Starts a snapshot of the current contents. O(log n).
    pub(in crate::collection::stream) fn begin_snapshot(&mut self) {
        self.saved = Some(Box::new(SavedGroup {
            last: self.last,
            read: self.read,
            top: self.pending_last().unwrap_or_default(),
            remaining: Remaining {
                consumers: self.names.len(),
                pending: self.pending.len(),
            },
            from: (Box::default(), EntryId::MIN),
            changed: BTreeMap::new(),
            saved_bytes: 0,
        }));
    }

    /// An empty group that owns only saved state, so that it can be freed incrementally.
    pub(in crate::collection::stream) fn from_saved(saved: Option<Box<SavedGroup>>) -> Group {
        Group {
            saved,
            ..Group::default()
        }
    }

    /// What remains to be emitted.
    pub(in crate::collection::stream) fn remaining(&self) -> Remaining {
        self.saved
            .as_ref()
            .map_or(Remaining::default(), |saved| saved.remaining)
    }

    /// Emits the next consumers and their pending entries. An empty result does not imply that the
    /// snapshot is complete.
    pub(in crate::collection::stream) fn emit_next(&mut self, budget: Budget) -> Group {
        let Some(mut saved) = self.saved.take() else {
            return Group::default();
        };
        let mut out = Group::new(saved.last, saved.read);
        let mut steps = budget.len.max(1);
        let bytes_max = out.bytes() + budget.bytes;
        while steps > 0 && !saved.remaining.is_over() && out.bytes() <= bytes_max {
            steps = self.emit_consumer(&mut saved, steps, &mut out);
        }
        self.saved = Some(saved);
        out
    }

    /// Continues with the current consumer. Returns the remaining budget.
    fn emit_consumer(&self, saved: &mut SavedGroup, mut steps: usize, out: &mut Group) -> usize {
        let live = self
            .names
            .range::<[u8], _>((Bound::Included(&*saved.from.0), Bound::Unbounded))
            .next();
        let name = live
            .map(|(name, _)| name)
            .into_iter()
            .chain(saved.changed.keys().next())
            .min()
            .expect("a consumer remains to be emitted");
        if *name != saved.from.0 {
            saved.from = (name.clone(), EntryId::MIN);
        }
        let live = live
            .filter(|(name, _)| **name == saved.from.0)
            .map(|(_, id)| self.consumer(*id));
        let mut original = saved.changed.get_mut(&saved.from.0);
        let times = original
            .as_ref()
            .map_or_else(|| live.and_then(Consumer::times), |original| original.times);
        let Some((seen_ms, active_ms)) = times else {
            saved.next_consumer();
            return steps - 1;
        };
        if saved.from.1 == EntryId::MIN {
            // No entry has this ID, so it means that the consumer has not been started.
            saved.from.1 = EntryId { ms: 0, seq: 1 };
            saved.remaining.consumers -= 1;
            steps -= 1;
        }
        let consumer = out.add(&saved.from.0, seen_ms);
        out.consumer_mut(consumer).active_ms = active_ms;
        let mut entries = live
            .into_iter()
            .flat_map(|live| live.pending_from(saved.from.1))
            .take_while(|entry| *entry <= saved.top)
            .peekable();
        loop {
            let changed = original
                .as_ref()
                .and_then(|original| original.pending.first_key_value())
                .map(|(entry, pending)| (*entry, *pending));
            let Some(entry) = entries
                .peek()
                .copied()
                .into_iter()
                .chain(changed.map(|(entry, _)| entry))
                .min()
            else {
                break;
            };
            if steps == 0 {
                saved.from.1 = entry;
                return 0;
            }
            steps -= 1;
            entries.next_if_eq(&entry);
            let pending = match changed.filter(|(changed, _)| *changed == entry) {
                Some((_, pending)) => {
                    original
                        .as_mut()
                        .and_then(|original| original.pending.pop_first());
                    saved.saved_bytes -= SAVED_ENTRY_BYTES;
                    pending
                }
                None => self
                    .pending(entry)
                    .map(|pending| (pending.count, pending.at_ms)),
            };
            if let Some((count, at_ms)) = pending {
                out.give(
                    entry,
                    Pending {
                        consumer,
                        count,
                        at_ms,
                    },
                );
                saved.remaining.pending -= 1;
            }
        }
        saved.next_consumer();
        steps
    }

    /// Call before a consumer is changed or removed.
    #[cold]
    pub(super) fn preserve_consumer(&mut self, id: ConsumerId) {
        if let (Some(saved), Some(Some(consumer))) =
            (&mut self.saved, self.consumers.get(id.0 as usize))
        {
            saved.preserve_consumer(&consumer.name, consumer.times());
        }
    }

    /// Call after adding a consumer.
    #[cold]
    pub(super) fn note_new_consumer(&mut self, name: &[u8]) {
        if let Some(saved) = &mut self.saved {
            saved.preserve_consumer(name, None);
        }
    }

    /// Call when an entry of a consumer changes or becomes pending. `pending` is its old state.
    #[cold]
    pub(super) fn preserve_pending(
        &mut self,
        id: ConsumerId,
        entry: EntryId,
        pending: Option<Pending>,
    ) {
        self.preserve_consumer(id);
        if let (Some(saved), Some(Some(consumer))) =
            (&mut self.saved, self.consumers.get(id.0 as usize))
        {
            saved.preserve_pending(
                &consumer.name,
                entry,
                pending.map(|pending| (pending.count, pending.at_ms)),
            );
        }
    }
}
