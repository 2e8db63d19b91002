//! Publishes keyspace notifications once their writes are committed.

mod scope;

use super::KeyspaceEvent;
use crate::exec::commit_queue::CommitWaiter;
use crate::pubsub::Publication;
use crate::pubsub::group::{Content, KeyPush, PushGroup, Stage};
use crate::runtime::core::Core;
use netio::Kernel;
use persistence::commit::CommitLog;
use shards::events::Classes;
use shards::wal::Lsn;
use std::sync::Arc;

impl<K: Kernel> Core<K> {
    /// Publishes each event once its key's last write is committed.
    pub(crate) fn publish_keyspace_events(&mut self, events: Vec<KeyspaceEvent>) {
        for event in events {
            let mut pushes = Vec::new();
            match self.add_notifications(event, &mut pushes) {
                Some(until) => self.after_commit(until, CommitWaiter::Notifications(None, pushes)),
                None => self.send_notifications(pushes),
            }
        }
    }

    /// Makes this core's deposits for a cross-shard transaction, given its invalidations and events.
    pub(crate) fn deposit_part(&mut self, group: Arc<PushGroup>, mut applied: Vec<KeyPush>, events: Vec<KeyspaceEvent>) {
        let mut notifications = Vec::new();
        if let Some(until) = events.into_iter().filter_map(|event| self.add_notifications(event, &mut notifications)).max() {
            self.after_commit(until, CommitWaiter::Notifications(Some(group.clone()), notifications));
        } else {
            applied.append(&mut notifications);
            self.deposit_pushes(&group, Stage::Committed, Vec::new());
        }
        self.deposit_pushes(&group, Stage::Applied, applied);
    }

    /// Appends an event's messages that may have subscribers. Returns the LSN that they must wait for, if any.
    fn add_notifications(&mut self, event: KeyspaceEvent, pushes: &mut Vec<KeyPush>) -> Option<Lsn> {
        let (KeyspaceEvent { name, db, key, rank }, classes, from) = (event, self.executor.notices.classes(), pushes.len());
        let mut add = |channel: &[u8], message: &[u8]| {
            // During a demotion, discarded writes count as committed.
            if self.has_subscribers(channel) && !self.member.is_demoting() {
                pushes.push(KeyPush {
                    key: (*key).into(),
                    rank,
                    content: Content::Notification(Publication::new(false, channel, message)),
                });
            }
        };
        if classes.has(Classes::BY_KEY) {
            add(&[format!("__keyspace@{}__:", db.0).as_bytes(), &key].concat(), name.as_bytes());
        }
        if classes.has(Classes::BY_EVENT) {
            add(format!("__keyevent@{}__:{name}", db.0).as_bytes(), &key);
        }
        // Keys of other cores are durable by now.
        let until = self.executor.journal.is_on().then(|| self.reply_lsn(&[(db, key)]))?;
        (pushes.len() > from && until > self.executor.journal.committed()).then_some(until)
    }
}
