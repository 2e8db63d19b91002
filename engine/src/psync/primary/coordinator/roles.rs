//! Keeps one stream going while this server changes between primary and replica, so that the other
//! servers need only a partial resync.
//!
//! A replica relays its primary's stream into a backlog. A promotion continues that stream under a
//! new ID, and a demotion turns this server's own stream into the relayed one. A full sync from a
//! replica cannot use the relayed stream, because its cut has no offset there.

use super::{AfterFence, Coordinator, History, Stage};
use crate::psync::primary::{Message, SyncPlan};
use crate::psync::replica::{LinkUpdate, StreamPosition};
use base::slot_map::CoreId;
use config::settings::Origin;
use netio::MonotonicNs;
use shards::system::Records;

/// How long a demotion waits for running commands before it settles for a full sync.
const DEMOTION_NS_MAX: u64 = 5_000_000_000;

/// What core 0 must do for the coordinator.
#[derive(Debug)]
pub(in crate::psync::primary) enum Event {
    /// The link may start, from this position if there is one. The records are the definitions that
    /// this server shared with its replicas.
    Demoted(Option<StreamPosition>, Option<Records>),
    /// Send this full sync's cut to every core.
    Cut(SyncPlan),
    /// [`Coordinator::previous_id`] has changed.
    Branched,
    /// Become a replica of this server, and ask it to take over.
    HandOver(Origin),
    /// Undo [`Event::HandOver`].
    Revert,
    /// Resume writes, or refuse them as a replica.
    FailoverEnded,
}

/// A demotion that waits for its drain.
#[derive(Debug)]
pub(super) struct Demotion {
    began: MonotonicNs,
}

impl Coordinator {
    pub(in crate::psync::primary) fn take_events(&mut self) -> Vec<Event> {
        std::mem::take(&mut self.events)
    }

    /// The replication ID before the last promotion, and its last offset.
    pub(in crate::psync::primary) fn previous_id(&self) -> Option<(String, u64)> {
        self.relayed.as_ref().unwrap_or(&self.own).previous()
    }

    pub(in crate::psync::primary) fn on_link_update(&mut self, update: LinkUpdate) {
        match update {
            LinkUpdate::Connected { id, offset } => match &mut self.relayed {
                Some(relayed) if relayed.offset() == offset && relayed.id() == id => {}
                Some(relayed) if relayed.offset() == offset => {
                    relayed.branch(id);
                    self.events.push(Event::Branched);
                    self.drop_relayed_followers();
                }
                _ => {
                    self.relayed = Some(History::new(id, offset));
                    self.drop_relayed_followers();
                }
            },
            LinkUpdate::Received(bytes) => {
                if let Some(relayed) = &mut self.relayed {
                    relayed.push(bytes.clone(), self.limits.backlog_bytes);
                    self.send_stream(&bytes, true);
                }
            }
            LinkUpdate::Diverged => {
                self.relayed = None;
                self.drop_relayed_followers();
            }
            LinkUpdate::HandedOver => self.end_failover(),
            LinkUpdate::HandoverFailed(why) => self.abort_failover(&why),
        }
    }

    /// A replica learns a replication ID only when it connects.
    fn drop_relayed_followers(&mut self) {
        self.drop_followers("the replication ID has changed", |follower| {
            follower.is_relayed
        });
    }

    /// Prepares to continue the relayed stream as `id`. The link has stopped, and clients cannot
    /// write before `core` gets its reply.
    pub(in crate::psync::primary) fn promote(&mut self, core: CoreId, id: String) {
        self.cancel_demotion();
        if self.relayed.is_none() {
            return self.send(core, Message::Promoted);
        }
        self.drop_node_followers("this server was promoted");
        self.drop_followers("promoted during its full sync", |follower| {
            !follower.keys_only && follower.stage != Stage::Online
        });
        if !self.on {
            // The stream has had a gap, so its old ID must not become valid again.
            self.own = History::new(id.clone(), self.own.offset());
        }
        self.on = true;
        self.last_replica_at = self.now;
        self.send_all(|_| Message::Record);
        // The cores may still hold replicated writes, which the relayed stream has already.
        self.after_fence(AfterFence::Promote(core, id));
    }

    pub(super) fn finish_promotion(&mut self, core: CoreId, id: String) {
        self.flush();
        self.drop_relayed_followers();
        if let Some(mut history) = self.relayed.take().filter(|_| self.on) {
            let shift = history.offset().wrapping_sub(self.own.offset()) as i64;
            for follower in &mut self.followers {
                follower.offset_shift += shift;
                follower.acked = follower.acked.saturating_add_signed(shift);
            }
            history.branch(id);
            self.own = history;
            self.db = None;
            self.events.push(Event::Branched);
        }
        self.send(core, Message::Promoted);
    }

    /// Ends this server's own stream, because it has become a replica. `is_writable` means that
    /// clients can still write, so that no offset describes its data.
    pub(in crate::psync::primary) fn demote(&mut self, is_writable: bool) {
        if !self.on || is_writable && self.failover.is_none() {
            return self.events.push(Event::Demoted(None, None));
        }
        self.demotion = Some(Demotion { began: self.now });
        self.begin_drain();
    }

    pub(super) fn finish_demotion(&mut self) {
        self.drop_node_followers("this server has become a replica");
        self.drop_followers("this server has become a replica", |follower| {
            !follower.keys_only && follower.stage != Stage::Online
        });
        self.flush();
        if !self.on {
            return self.cancel_demotion();
        }
        self.demotion = None;
        let position = StreamPosition {
            id: self.own.id().to_owned(),
            offset: self.own.offset(),
            db: self.db.map_or(0, |db| db.0.into()),
            is_mid_scan: false,
            has_skipped: false,
        };
        let ended = History::new(position.id.clone(), position.offset);
        self.relayed = Some(std::mem::replace(&mut self.own, ended));
        for follower in &mut self.followers {
            follower.is_relayed = !follower.keys_only;
        }
        let definitions = self.definitions.take();
        self.turn_off();
        self.events
            .push(Event::Demoted(Some(position), definitions));
    }

    pub(super) fn expire_demotion(&mut self) {
        let is_overdue = |demotion: &Demotion| self.now.since(demotion.began) > DEMOTION_NS_MAX;
        if self.demotion.as_ref().is_some_and(is_overdue) {
            self.cancel_demotion();
        }
    }

    fn cancel_demotion(&mut self) {
        if self.demotion.take().is_some() {
            self.events.push(Event::Demoted(None, None));
        }
    }
}
