//! Keyspace notifications.
//!
//! `shards::events` names the events where the command runs. They are published after its reply,
//! and for a cross-shard command after all parts are applied. Like replies, they wait for the
//! namespace's durability level. There is no cost while `notify-keyspace-events` is empty.

use super::event_details::field_notifications;
use super::group::{Content, KeyPush, PushGroup, Stage};
use super::{Action, Context, Envelope, Publication};
use base::request::DbKey;
use netio::Kernel;
use persistence::commit::CommitLog;
use shards::events::{Classes, Event};
use shards::modified_keys::Rank;
use shards::number::parse_u64;
use shards::wal::Lsn;
use shards::{Db, Slot};
use std::collections::HashMap;
use std::sync::Arc;

/// The enabled event classes and the pending events.
#[derive(Debug, Default)]
pub struct KeyspaceEvents {
    classes: Classes,
    pending: Vec<KeyspaceEvent>,
    /// While a command runs on the scratch shard, the types of the keys that it stands in for.
    pub(super) original_types: HashMap<DbKey, &'static str>,
}

/// One event.
#[derive(Clone, Debug)]
pub(crate) struct KeyspaceEvent {
    pub(super) class: Classes,
    pub(super) name: &'static str,
    pub(super) db: Db,
    pub(super) key: Box<[u8]>,
    /// The hash fields that it concerns, if a channel needs them.
    pub(super) fields: Vec<Box<[u8]>>,
    pub(super) rank: Rank,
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

    /// Queues an event if its class is enabled, or if others may follow from it.
    pub(crate) fn push(&mut self, event: Event<'_>) {
        if self.classes.has(event.class) || self.needs_details() {
            self.pending.push(KeyspaceEvent {
                class: event.class,
                fields: Vec::new(),
                name: event.name,
                db: event.db,
                key: event.key.into(),
                rank: Rank::default(),
            });
        }
    }

    pub(super) fn push_own(&mut self, event: KeyspaceEvent) {
        self.pending.push(event);
    }

    /// Removes the pending events after the first `from`.
    pub(super) fn split_off(&mut self, from: usize) -> Vec<KeyspaceEvent> {
        self.pending.split_off(from)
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
        let classes = self.event_classes;
        if !classes.has(event.class) {
            return None;
        }
        let with_fields = field_notifications(&event, classes);
        let KeyspaceEvent {
            name,
            db,
            key,
            rank,
            ..
        } = event;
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
        for [channel, message] in with_fields {
            add(&channel, &message);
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
    /// The slot of an event's key, for subscribers that get only the events of keys that their port
    /// serves. Events are filtered on delivery, so `notify-keyspace-scope` concerns one node and
    /// needs no agreement between the groups.
    pub(super) fn event_slot(&self) -> Option<Slot> {
        let (kind, _, subject) = event_channel(self.channel()).filter(|_| !self.is_shard)?;
        let key = match kind {
            b"keyspace" | b"subkeyspace" => subject,
            b"keyevent" => self.message(),
            b"subkeyspaceitem" => split_once(subject, b'\n')?.0,
            b"subkeyspaceevent" => split_once(subject, b'|')?.1,
            _ => {
                let (len, rest) = split_once(self.message(), b':')?;
                rest.get(..usize::try_from(parse_u64(len)?).ok()?)?
            }
        };
        Some(Slot::of(key))
    }
}

/// The kind, the database number and the rest of a channel such as `__keyspace@1__:cart`.
pub(super) fn event_channel(channel: &[u8]) -> Option<(&[u8], &[u8], &[u8])> {
    const KINDS: [&[u8]; 6] = [
        b"keyspace",
        b"keyevent",
        b"subkeyspace",
        b"subkeyevent",
        b"subkeyspaceitem",
        b"subkeyspaceevent",
    ];
    let (kind, rest) = split_once(channel.strip_prefix(b"__")?, b'@')?;
    let (number, rest) = split_once(rest, b'_').unwrap_or((rest, b""));
    let subject = rest.trim_prefix(b"_:");
    KINDS.contains(&kind).then_some((kind, number, subject))
}

fn split_once(text: &[u8], separator: u8) -> Option<(&[u8], &[u8])> {
    let at = text.iter().position(|byte| *byte == separator)?;
    Some((&text[..at], &text[at + 1..]))
}
