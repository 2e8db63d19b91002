//! Keyspace notifications.
//!
//! `shards::events` names the events where the command runs. They are published after its reply, and for a cross-shard command
//! after all parts are applied. Like replies, they wait for the namespace's durability level. There is no cost while
//! `notify-keyspace-events` is empty.

mod driver;

use crate::exec::executor::Executor;
use shards::Db;
use shards::command::Command;
use shards::events::{Classes, name_touches};
use shards::modified_keys::{Rank, Touch};
use shards::wire::Args;

/// The enabled event classes and the pending events.
#[derive(Debug, Default)]
pub struct KeyspaceEvents {
    classes: Classes,
    named: Vec<KeyspaceEvent>,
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
    /// From now on these classes are told.
    pub(crate) fn set_classes(&mut self, classes: Classes) {
        self.classes = classes;
    }

    /// Which classes are told.
    pub(crate) fn classes(&self) -> Classes {
        self.classes
    }

    /// Whether any are.
    #[inline]
    pub(crate) fn is_on(&self) -> bool {
        self.classes.tells()
    }

    /// The number of pending events.
    #[inline]
    pub(crate) fn pending(&self) -> usize {
        self.named.len()
    }

    /// Ranks the pending events after the first `from` by their keys.
    pub(crate) fn rank_from(&mut self, from: usize, rank: impl Fn(&[u8]) -> Rank) {
        self.named[from..].iter_mut().for_each(|event| event.rank = rank(&event.key));
    }

    /// Sorts the pending events after the first `from` by rank.
    pub(crate) fn sort_from(&mut self, from: usize) {
        self.named[from..].sort_by_key(|event| event.rank);
    }

    /// Exchanges the pending events.
    pub(crate) fn replace(&mut self, events: Vec<KeyspaceEvent>) -> Vec<KeyspaceEvent> {
        std::mem::replace(&mut self.named, events)
    }

    /// Takes what was named.
    pub(crate) fn take(&mut self) -> Vec<KeyspaceEvent> {
        std::mem::take(&mut self.named)
    }
}

impl Executor {
    /// Ranks the shard's new key changes by their keys.
    pub(crate) fn rank_touched(&mut self, rank: impl Fn(&[u8]) -> Rank) {
        self.shard.rank_touched(|touch| if let Touch::Key(_, key, _) = touch { rank(key) } else { Rank::default() });
    }

    /// Names what was touched since the last time: by a command, or by nobody.
    #[inline(never)]
    pub(crate) fn name_events(&mut self, by: Option<(&Command, Args<'_>)>) {
        let Executor { shard, notices, .. } = self;
        let KeyspaceEvents { classes, named } = notices;
        name_touches(by, shard.touched_lately(), |event| {
            if classes.has(event.class) {
                named.push(KeyspaceEvent { name: event.name, db: event.db, key: event.key.into(), rank: Rank::default() });
            }
        });
    }
}
