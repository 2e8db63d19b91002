//! Keyspace notifications.
//!
//! `shards::events` names the events where the command runs. They are published after its reply, and for a cross-shard command
//! after all parts are applied. Like replies, they wait for the namespace's durability level. There is no cost while
//! `notify-keyspace-events` is empty.

mod driver;

use crate::exec::executor::Executor;
use shards::Db;
use shards::events::{Classes, Event, name_touches};
use shards::modified_keys::{Rank, Touch};

/// The enabled event classes and the pending events.
#[derive(Debug, Default)]
pub struct KeyspaceEvents {
    classes: Classes,
    pending: Vec<KeyspaceEvent>,
}

/// One event.
#[derive(Clone, Debug)]
pub(crate) struct KeyspaceEvent {
    name: &'static str,
    db: Db,
    key: Box<[u8]>,
    rank: Rank,
}

impl KeyspaceEvents {
    /// Sets the enabled event classes.
    pub(crate) fn set_classes(&mut self, classes: Classes) {
        self.classes = classes;
    }

    /// The enabled event classes.
    pub(crate) fn classes(&self) -> Classes {
        self.classes
    }

    /// Whether notifications are enabled.
    #[inline]
    pub(crate) fn is_on(&self) -> bool {
        self.classes.tells()
    }

    /// Queues an event if its class is enabled.
    pub(crate) fn push(&mut self, event: Event<'_>) {
        if self.classes.has(event.class) {
            self.pending.push(KeyspaceEvent { name: event.name, db: event.db, key: event.key.into(), rank: Rank::default() });
        }
    }

    /// The number of pending events.
    #[inline]
    pub(crate) fn pending(&self) -> usize {
        self.pending.len()
    }

    /// Ranks the pending events after the first `from` by their keys.
    pub(crate) fn rank_from(&mut self, from: usize, rank: impl Fn(&[u8]) -> Rank) {
        self.pending[from..].iter_mut().for_each(|event| event.rank = rank(&event.key));
    }

    /// Sorts the pending events after the first `from` by rank.
    pub(crate) fn sort_from(&mut self, from: usize) {
        self.pending[from..].sort_by_key(|event| event.rank);
    }

    /// Exchanges the pending events.
    pub(crate) fn replace(&mut self, events: Vec<KeyspaceEvent>) -> Vec<KeyspaceEvent> {
        std::mem::replace(&mut self.pending, events)
    }

    /// Takes the pending events.
    pub(crate) fn take(&mut self) -> Vec<KeyspaceEvent> {
        std::mem::take(&mut self.pending)
    }
}

impl Executor {
    /// Ranks the shard's new key changes by their keys.
    pub(crate) fn rank_touched(&mut self, rank: impl Fn(&[u8]) -> Rank) {
        self.shard.rank_touched(|touch| if let Touch::Key(_, key, _) = touch { rank(key) } else { Rank::default() });
    }

    /// Creates events for the keys that the server itself has touched since the last command.
    #[inline(never)]
    pub(crate) fn name_events(&mut self) {
        name_touches(None, self.shard.touched_lately(), |event| self.notices.push(event));
    }
}
