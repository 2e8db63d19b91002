//! What a pub/sub step borrows from its core, the messages that it sends, and the actions that it
//! leaves to the event loop.

use super::group::{KeyPush, PushGroup};
use super::tracking::{Concern, Invalidation, TrackingClient, TrackingTable};
use super::{Interest, Publication, Pubsub};
use crate::net::clients::Clients;
use base::mesh::batch;
use base::mesh::endpoint::{Channel, Mesh};
use base::request::ReplyHandle;
use base::slot_map::{CoreId, SlotMap};
use config::settings::Settings;
use netio::{ConnId, Kernel, Now};
use persistence::wal::buffer::WalBuffer;
use shards::events::Classes;
use shards::wal::Lsn;
use shards::{Shard, Slot};
use std::sync::Arc;
use telemetry::metrics::Metrics;

/// The context of one pub/sub or tracking step. No other subsystem runs during a step.
pub(crate) struct Context<'a, K: Kernel, M: Send> {
    pub(crate) id: CoreId,
    pub(crate) placement: SlotMap,
    pub(crate) now: Now,
    pub(crate) state: &'a mut Pubsub,
    pub(crate) tracking: &'a mut TrackingTable,
    pub(crate) interest: &'a Interest,
    pub(crate) clients: &'a mut Clients,
    pub(crate) kernel: &'a mut K,
    pub(crate) mesh: &'a mut Mesh<K::Waker, M>,
    pub(crate) shard: &'a Shard,
    pub(crate) wal: &'a mut WalBuffer,
    pub(crate) metrics: &'a mut Metrics,
    pub(crate) settings: &'a Settings,
    pub(crate) event_classes: Classes,
    /// The link to the other nodes, on a member of a replica set.
    pub(crate) peers: Option<&'a replication::Handle>,
    /// During a demotion, discarded writes count as committed, and a message may reveal one.
    pub(crate) is_demoting: bool,
    /// Whether another group of a sharded cluster owns a slot.
    pub(crate) is_in_other_group: &'a dyn Fn(Slot) -> bool,
    pub(crate) actions: Vec<Action>,
}

/// What the event loop does after a step, in order.
pub(crate) enum Action {
    Close(ConnId),
    /// Closes a client that exceeded its output limit.
    CloseOverLimit(ConnId),
    /// Sends the bytes that the socket did not accept.
    SendRest(ConnId, Vec<u8>),
    CompleteReply(ReplyHandle, Vec<u8>),
    /// A key-change observer was added or removed.
    UpdateKeyHooks,
    /// Handles this core's push queue, which also carries messages of other subsystems.
    DeliverPushes,
    /// Calls [`Context::send_key_pushes`], for pushes that must follow the earlier actions.
    SendKeyPushes(Vec<KeyPush>),
    /// Publishes once the LSN is committed.
    PublishAfter(Lsn, Publication),
    /// Sends notifications, or deposits them in their group, once the LSN is committed.
    NotifyAfter(Lsn, Option<Arc<PushGroup>>, Vec<KeyPush>),
}

/// A message between cores. The mesh's message type documents each variant, under the same name.
pub(crate) enum PubsubMessage {
    Publication(Option<ReplyHandle>, Arc<Publication>),
    Heard(ReplyHandle, u64),
    Tracked(ReplyHandle),
    Cached(TrackingClient, Vec<Box<[u8]>>),
    Listen(TrackingClient, Vec<Box<[u8]>>),
    Stale(ConnId, Invalidation, Concern),
    Redirected(ConnId, TrackingClient, Invalidation),
    RedirectLost(ConnId),
    TrimTracking,
}

/// The mesh's message type.
pub(crate) trait Envelope: batch::Message {
    fn wrap(message: PubsubMessage) -> Self;
}

impl<K: Kernel, M: Envelope> Context<'_, K, M> {
    /// Sends a message in the request order, or handles it directly if `to` is this core.
    pub(super) fn send(&mut self, to: CoreId, message: PubsubMessage) {
        if to == self.id {
            self.on_own_message(message)
        } else {
            self.mesh.send(to, Channel::REQUESTS, M::wrap(message))
        }
    }

    /// Sends a message through a core's push queue, or handles it directly if that is this core.
    pub(super) fn send_push(&mut self, to: CoreId, message: PubsubMessage, bytes: usize) {
        if to == self.id && !self.state.queues_local_pushes {
            self.on_own_message(message)
        } else {
            self.mesh
                .push(to, M::wrap(message), self.state.cause_on(to), bytes)
        }
    }

    fn on_own_message(&mut self, message: PubsubMessage) {
        match message {
            PubsubMessage::Publication(..) | PubsubMessage::Heard(..) => {
                unreachable!("publications always use the mesh")
            }
            PubsubMessage::Tracked(handle) => self.tracking.mark(self.id, handle),
            PubsubMessage::Cached(client, keys) => self.remember_keys(client, &keys),
            PubsubMessage::Listen(client, prefixes) => {
                self.on_broadcast_prefixes(client, &prefixes)
            }
            PubsubMessage::Stale(conn, keys, concern) => self.on_invalidation(conn, keys, concern),
            PubsubMessage::Redirected(conn, client, keys) => self.on_redirected(conn, client, keys),
            PubsubMessage::RedirectLost(conn) => self.on_redirect_lost(conn),
            PubsubMessage::TrimTracking => self.evict_tracked_keys(),
        }
    }

    /// Ends a client's subscriptions and tracking.
    pub(crate) fn deregister(&mut self, id: ConnId) {
        self.unsubscribe_all(id);
        self.stop_tracking(id);
    }

    /// Closes a client after this step. It is deregistered now, so that the rest of the step adds
    /// nothing to its output.
    pub(super) fn close_over_limit(&mut self, id: ConnId) {
        self.deregister(id);
        self.actions.push(Action::CloseOverLimit(id));
    }

    /// Whether this step has called [`Context::close_over_limit`] for a client.
    pub(super) fn is_closing(&self, id: ConnId) -> bool {
        self.actions
            .iter()
            .any(|action| matches!(action, Action::CloseOverLimit(closing) if *closing == id))
    }
}
