//! Who must hear of a changed key before the next command runs on its core.
//!
//! The shard tells what a command touched (see `shards::modified_keys`) while at least one onlooker is there; [`Core::run_key_hooks`] hands it
//! on, in order. It is called behind every command that ran here, whoever sent it, and behind everything that lets keys go by themselves.

use crate::mesh::slot_map::CoreId;
use crate::pubsub::tracking::TrackingClient;
use crate::runtime::core::Core;
use netio::{ConnId, Kernel};
use shards::events::Classes;

impl<K: Kernel> Core<K> {
    /// An onlooker came or went. While there is none a command pays for one branch.
    pub(crate) fn update_key_hooks(&mut self) {
        if !self.transfer.is_out() {
            let classes = self.executor.notices.classes();
            let tells = classes.tells();
            self.executor.shard.note_touched(tells || !self.watches.is_empty() || self.blocked.listens() || !self.tracking.is_idle());
            self.executor.shard.note_news(tells && classes.has(Classes::NEW), tells && classes.has(Classes::MISSED));
        }
    }

    /// Hands on what was touched since the last time. Those who hear of it may touch more.
    #[inline]
    pub(crate) fn run_key_hooks(&mut self) {
        if self.executor.shard.has_touched() {
            self.notify_key_observers(None);
        }
    }

    /// The same where it is known whose command it was.
    #[inline]
    pub(crate) fn run_key_hooks_for(&mut self, core: CoreId, conn: ConnId) {
        if self.executor.shard.has_touched() {
            self.notify_key_observers(Some(TrackingClient { core, conn }));
        }
    }

    #[cold]
    fn notify_key_observers(&mut self, author: Option<TrackingClient>) {
        let now = self.now_ms();
        while self.executor.shard.has_touched() {
            if self.executor.notices.is_on() {
                // What no command did: the clock, or the want of room.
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
