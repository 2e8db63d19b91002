//! Notifies key-change observers (`WATCH`, blocked clients, tracking, keyspace notifications)
//! before the next command runs.
//!
//! While there is an observer, the shard records modified keys (see `shards::modified_keys`).
//! [`Core::run_key_hooks`] delivers them in order. It must be called after every command on this
//! shard, and after expiry and eviction.

use crate::exec::executor::Executor;
use crate::pubsub::event_details::add_expired_fields;
use crate::pubsub::group::{KeyPush, PushGroup};
use crate::pubsub::keyspace_events::KeyspaceEvent;
use crate::pubsub::tracking::TrackingClient;
use crate::runtime::core::Core;
use base::request::ReplyHandle;
use base::slot_map::CoreId;
use netio::{ConnId, Kernel};
use shards::events::{Classes, name_touches};
use shards::modified_keys::{Rank, Touch};
use std::sync::Arc;

impl<K: Kernel> Core<K> {
    /// Call when an observer is added or removed. Without observers, a command pays for one branch.
    pub(crate) fn update_key_hooks(&mut self) {
        if !self.transfer.is_transferred() {
            let classes = self.executor.notices.classes();
            let has_notifications = classes.tells();
            let has_pushes =
                has_notifications || !self.tracking.is_idle() || self.pubsub.has_held_pushes();
            self.executor
                .shard
                .note_touched(has_pushes || !self.watches.is_empty() || self.blocked.listens());
            self.executor.shard.note_news(
                has_notifications && classes.has(Classes::NEW),
                has_notifications && classes.has(Classes::MISSED),
            );
            let names_fields = has_notifications && classes.has(Classes::WITH_FIELDS);
            self.executor.shard.note_expired_field_names(names_fields);
        }
    }

    /// Delivers the keys modified since the last call. Observers may modify further keys.
    #[inline]
    pub(crate) fn run_key_hooks(&mut self) {
        if self.executor.shard.has_touched() {
            self.notify_key_observers(None);
        }
    }

    /// Like [`Core::run_key_hooks`], when the client that made the change is known.
    #[inline]
    pub(crate) fn run_key_hooks_for(&mut self, core: CoreId, conn: ConnId) {
        if self.executor.shard.has_touched() {
            self.notify_key_observers(Some(TrackingClient { core, conn }));
        }
    }

    /// Like [`Core::run_key_hooks_for`]. Pushes to that client directly follow the reply `handle`,
    /// even in a pipeline.
    #[inline]
    pub(crate) fn run_key_hooks_after(&mut self, core: CoreId, handle: ReplyHandle) {
        if self.executor.shard.has_touched() {
            let outer = self.pubsub.replace_cause(Some((core, handle)));
            self.notify_key_observers(Some(TrackingClient {
                core,
                conn: handle.conn,
            }));
            self.pubsub.replace_cause(outer);
        }
    }

    /// Like [`Core::run_key_hooks`], after this core's part of a cross-shard transaction. Every
    /// participant must call it once.
    #[cold]
    pub(crate) fn run_key_hooks_in(
        &mut self,
        group: Arc<PushGroup>,
        author: Option<TrackingClient>,
    ) {
        self.executor
            .rank_touched(|key| (0, group.write_order.get(key).copied().unwrap_or(0)));
        let mut invalidations = Vec::new();
        let events = if self.executor.shard.has_touched() {
            self.deliver_changes(author, Some(&mut invalidations))
        } else {
            Vec::new()
        };
        self.with_pubsub(|pubsub| pubsub.deposit_part(group, invalidations, events));
        self.update_key_hooks();
        self.serve_blocked();
    }

    #[cold]
    fn notify_key_observers(&mut self, author: Option<TrackingClient>) {
        self.timers.end_quiet();
        while self.executor.shard.has_touched() {
            let events = self.deliver_changes(author, None);
            self.publish_keyspace_events(events);
            self.serve_blocked();
        }
    }

    /// Returns the keyspace events to publish. With `held`, invalidations are collected instead of
    /// sent.
    fn deliver_changes(
        &mut self,
        author: Option<TrackingClient>,
        held: Option<&mut Vec<KeyPush>>,
    ) -> Vec<KeyspaceEvent> {
        if self.executor.notices.is_on() {
            // Changes not made by a command: expiry and eviction.
            self.executor.name_events();
        }
        let mut events = self.executor.notices.take();
        if self.executor.notices.needs_details() {
            add_expired_fields(&mut events, self.executor.shard.take_expired_field_names());
        }
        let touched = self.executor.shard.take_touched();
        let now = self.now_ms();
        for touch in touched.iter() {
            self.watches.note(&self.executor.shard, touch, now);
            self.blocked.note(touch);
            if let Touch::Key(_, key, _) = touch
                && self.pubsub.has_held_pushes()
            {
                self.with_pubsub(|pubsub| pubsub.flush_held_pushes(key));
            }
        }
        if !self.tracking.is_idle() {
            self.with_pubsub(|pubsub| pubsub.invalidate_key(&touched, author, held));
        }
        // Before blocked clients are served, since they may change what the transaction read.
        self.track_deferred_reads();
        self.executor.shard.recycle_touched(touched);
        events
    }
}

impl Executor {
    /// Ranks the shard's new key changes by their keys.
    pub(crate) fn rank_touched(&mut self, rank: impl Fn(&[u8]) -> Rank) {
        self.shard.rank_touched(|touch| {
            if let Touch::Key(_, key, _) = touch {
                rank(key)
            } else {
                Rank::default()
            }
        });
    }

    /// Creates events for the keys that the server itself has touched since the last command.
    #[inline(never)]
    pub(crate) fn name_events(&mut self) {
        name_touches(None, self.shard.touched_lately(), |event| {
            self.notices.push(event)
        });
    }
}
