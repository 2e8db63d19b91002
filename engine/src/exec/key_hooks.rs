//! Notifies key-change observers (`WATCH`, blocked clients, tracking, keyspace notifications) before the next command runs.
//!
//! While there is an observer, the shard records modified keys (see `shards::modified_keys`). [`Core::run_key_hooks`] delivers
//! them in order. It must be called after every command on this shard, and after expiry and eviction.

use crate::mesh::message::ReplyHandle;
use crate::mesh::slot_map::CoreId;
use crate::pubsub::tracking::TrackingClient;
use crate::runtime::core::Core;
use netio::{ConnId, Kernel};
use shards::events::Classes;

impl<K: Kernel> Core<K> {
    /// Call when an observer is added or removed. Without observers, a command pays for one branch.
    pub(crate) fn update_key_hooks(&mut self) {
        if !self.transfer.is_out() {
            let classes = self.executor.notices.classes();
            let tells = classes.tells();
            self.executor.shard.note_touched(tells || !self.watches.is_empty() || self.blocked.listens() || !self.tracking.is_idle());
            self.executor.shard.note_news(tells && classes.has(Classes::NEW), tells && classes.has(Classes::MISSED));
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

    /// Like [`Core::run_key_hooks_for`]. Pushes to that client directly follow the reply `ticket`, even in a pipeline.
    #[inline]
    pub(crate) fn run_key_hooks_after(&mut self, core: CoreId, ticket: ReplyHandle) {
        if self.executor.shard.has_touched() {
            let outer = self.pubsub.replace_cause(Some((core, ticket)));
            self.notify_key_observers(Some(TrackingClient { core, conn: ticket.conn }));
            self.pubsub.replace_cause(outer);
        }
    }

    #[cold]
    fn notify_key_observers(&mut self, author: Option<TrackingClient>) {
        let now = self.now_ms();
        while self.executor.shard.has_touched() {
            if self.executor.notices.is_on() {
                // Changes not made by a command: expiry and eviction.
                self.executor.name_events(None);
            }
            let notices = self.executor.notices.take();
            let touched = self.executor.shard.take_touched();
            for touch in touched.iter() {
                self.watches.note(&self.executor.shard, touch, now);
                self.blocked.note(touch);
            }
            self.invalidate_key(&touched, author);
            self.executor.shard.recycle_touched(touched);
            self.publish_keyspace_events(notices);
            self.serve_blocked();
        }
    }
}
