//! Keyspace notifications.
//!
//! `shards::events` names the events where the command runs. They are published after its reply,
//! and for a cross-shard command after all parts are applied. Like replies, they wait for the
//! namespace's durability level. There is no cost while `notify-keyspace-events` is empty.

use super::group::{Content, KeyPush, PushGroup, Stage};
use super::{Action, Context, Envelope, Publication};
use config::settings::extended::KeyspaceScope;
use netio::Kernel;
use persistence::commit::CommitLog;
use shards::events::{Classes, Event};
use shards::modified_keys::Rank;
use shards::wal::Lsn;
use shards::{Db, Slot};
use std::sync::Arc;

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
            self.pending.push(KeyspaceEvent {
                name: event.name,
                db: event.db,
                key: event.key.into(),
                rank: Rank::default(),
            });
        }
    }

    /// The number of pending events.
    #[inline]
    pub(crate) fn pending(&self) -> usize {
        self.pending.len()
    }

    /// Ranks the pending events after the first `from` by their keys.
    pub(crate) fn rank_from(&mut self, from: usize, rank: impl Fn(&[u8]) -> Rank) {
        self.pending[from..]
            .iter_mut()
            .for_each(|event| event.rank = rank(&event.key));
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

impl<K: Kernel, M: Envelope> Context<'_, K, M> {
    /// Publishes an event once its key's last write is committed. Each event needs its own step,
    /// since it may queue local pushes.
    pub(crate) fn publish_event(&mut self, event: KeyspaceEvent) {
        let mut pushes = Vec::new();
        match self.add_notifications(event, &mut pushes) {
            Some(until) => self.actions.push(Action::NotifyAfter(until, None, pushes)),
            None => self.send_notifications(pushes),
        }
    }

    /// Makes this core's deposits for a cross-shard transaction, given its invalidations and
    /// events.
    pub(crate) fn deposit_part(
        &mut self,
        group: Arc<PushGroup>,
        mut applied: Vec<KeyPush>,
        events: Vec<KeyspaceEvent>,
    ) {
        let mut notifications = Vec::new();
        if let Some(until) = events
            .into_iter()
            .filter_map(|event| self.add_notifications(event, &mut notifications))
            .max()
        {
            self.actions.push(Action::NotifyAfter(
                until,
                Some(group.clone()),
                notifications,
            ));
        } else {
            applied.append(&mut notifications);
            self.deposit_pushes(&group, Stage::Committed, Vec::new());
        }
        self.deposit_pushes(&group, Stage::Applied, applied);
    }

    /// Appends an event's messages that may have subscribers. Returns the LSN that they must wait
    /// for, if any.
    fn add_notifications(
        &mut self,
        event: KeyspaceEvent,
        pushes: &mut Vec<KeyPush>,
    ) -> Option<Lsn> {
        let KeyspaceEvent {
            name,
            db,
            key,
            rank,
        } = event;
        let classes = self.event_classes;
        let from = pushes.len();
        let mut add = |channel: &[u8], message: &[u8]| {
            if self.has_subscribers(channel) && !self.is_demoting {
                pushes.push(KeyPush {
                    key: (*key).into(),
                    rank,
                    content: Content::Notification(Publication::new(false, channel, message)),
                });
            }
        };
        if classes.has(Classes::BY_KEY) {
            add(
                &[format!("__keyspace@{}__:", db.0).as_bytes(), &key].concat(),
                name.as_bytes(),
            );
        }
        if classes.has(Classes::BY_EVENT) {
            add(format!("__keyevent@{}__:{name}", db.0).as_bytes(), &key);
        }
        // Keys of other cores are durable by now.
        let key = self.wal.is_on().then(|| self.shard.key(&key))?;
        self.wal.observe_key(self.shard, db, &key, self.now.wall.0);
        let until = self.wal.lsn_to_await(
            self.wal.durability_policy().level(db),
            self.wal.last_write_of(&key),
        );
        (pushes.len() > from && until > self.wal.committed()).then_some(until)
    }
}

impl Publication {
    /// The slot of an event's key under `notify-keyspace-scope primary`, where a subscriber gets
    /// only the events of keys that its port serves. Events are filtered on delivery, so the
    /// setting concerns one node and needs no agreement between the groups.
    pub(super) fn scoped_slot(&self, scope: KeyspaceScope) -> Option<Slot> {
        let (kind, rest) = self
            .channel()
            .strip_prefix(b"__key")
            .filter(|_| !self.is_shard)?
            .split_at_checked(6)?;
        let key = match kind {
            b"space@" => rest.splitn(2, |byte| *byte == b':').nth(1)?,
            b"event@" => self.message(),
            _ => return None,
        };
        (scope == KeyspaceScope::Primary).then(|| Slot::of(key))
    }
}
