//! The undo log of a consumer group.

use super::{ConsumerId, EntryId, Group, Pending};

/// The inverse of one change.
#[derive(Debug)]
pub(in crate::collection::stream) enum GroupUndo {
    Position {
        last: EntryId,
        read: Option<u64>,
    },
    Pending(EntryId, Option<Pending>),
    Times {
        consumer: ConsumerId,
        seen_ms: u64,
        active_ms: Option<u64>,
    },
    RemoveConsumer(ConsumerId),
    AddConsumer(ConsumerId, Box<[u8]>),
}

impl Group {
    pub(in crate::collection::stream) fn begin_undo(&mut self) {
        self.undo.set_active(true);
        self.undo.record(|| GroupUndo::Position {
            last: self.last,
            read: self.read,
        });
    }

    /// The inverse operations since [`Group::begin_undo`], newest first.
    pub(in crate::collection::stream) fn end_undo(&mut self) -> Vec<GroupUndo> {
        self.undo.take().collect()
    }

    pub(in crate::collection::stream) fn undo(&mut self, entry: GroupUndo) {
        match entry {
            GroupUndo::Position { last, read } => {
                self.last = last;
                self.read = read;
            }
            GroupUndo::Pending(entry, Some(pending)) => self.give(entry, pending),
            GroupUndo::Pending(entry, None) => {
                assert!(self.acknowledge(entry), "the entry was made pending")
            }
            GroupUndo::Times {
                consumer,
                seen_ms,
                active_ms,
            } => {
                let consumer = self.consumer_mut(consumer);
                consumer.seen_ms = seen_ms;
                consumer.active_ms = active_ms;
            }
            GroupUndo::RemoveConsumer(id) => {
                assert_eq!(self.remove(id), 0, "its deliveries were undone first")
            }
            GroupUndo::AddConsumer(id, name) => {
                assert_eq!(self.add(&name, 0), id, "IDs are reused in LIFO order")
            }
        }
    }

    /// A copy without snapshot or undo state.
    pub(in crate::collection::stream) fn copy(&self) -> Group {
        Group {
            pending: self.pending.clone(),
            names: self.names.clone(),
            consumers: self.consumers.clone(),
            free: self.free.clone(),
            consumer_bytes: self.consumer_bytes,
            ..Group::new(self.last, self.read)
        }
    }
}
