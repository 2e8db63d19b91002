//! The undo log of a stream's metadata and consumer groups. Its entries have their own, in
//! [`super::row`].

use super::group::GroupUndo;
use super::producers::{ProducerUndo, Producers};
use super::{EntryId, Group, Stream};
use std::sync::Arc;

/// The inverse of one change.
pub(super) enum Undo {
    Metadata {
        last: EntryId,
        last_removed: EntryId,
        added: u64,
    },
    /// A group's name and its inverse operations, newest first.
    EditGroup(Box<[u8]>, Vec<GroupUndo>),
    RemoveGroup(Box<[u8]>),
    AddGroup(Box<[u8]>, Box<Group>),
    /// All producers, before they were replaced.
    Producers(Option<Arc<Producers>>),
    Producer(ProducerUndo),
}

impl From<ProducerUndo> for Undo {
    fn from(change: ProducerUndo) -> Undo {
        Undo::Producer(change)
    }
}

impl Stream {
    pub(super) fn set_undo_active(&mut self, is_active: bool) {
        self.entries.set_undo_active(is_active);
        self.undo.set_active(is_active);
        self.undo.record(|| Undo::Metadata {
            last: self.last,
            last_removed: self.last_removed,
            added: self.added,
        });
    }

    pub(super) fn undo(&mut self) {
        self.entries.undo();
        for entry in self.undo.take() {
            match entry {
                Undo::Metadata {
                    last,
                    last_removed,
                    added,
                } => {
                    self.last = last;
                    self.last_removed = last_removed;
                    self.added = added;
                }
                Undo::EditGroup(name, entries) => self.edit_group(&name, |group, _| {
                    entries.into_iter().for_each(|entry| group.undo(entry))
                }),
                Undo::RemoveGroup(name) => drop(self.remove_group(&name)),
                Undo::AddGroup(name, group) => self.add_group(&name, *group),
                Undo::Producers(producers) => self.producers = producers,
                Undo::Producer(change) => {
                    let producers = self.producers.as_mut().expect("they were changed");
                    Arc::make_mut(producers).undo(change);
                }
            }
        }
    }
}
