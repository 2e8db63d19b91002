//! Connects pub/sub, keyspace notifications and client tracking to the event loop.

use crate::exec::commit_queue::CommitWaiter;
use crate::exec::executor::Executor;
use crate::mesh::message::MeshMessage;
use crate::pubsub::group::{KeyPush, PushGroup, Stage};
use crate::pubsub::keyspace_events::KeyspaceEvent;
use crate::pubsub::tracking::{Concern, Invalidation, KeysRead, TrackingClient, TrackingOptions};
use crate::pubsub::{Action, ChannelKind, Context, Envelope, FLUSHES_PER_ITERATION, Publication, PubsubMessage};
use crate::runtime::core::Core;
use crate::txn::multi::{Outcome, Replies};
use base::request::{DbKey, ReplyHandle, Request};
use base::slot_map::CoreId;
use netio::{ConnId, Kernel};
use shards::PartitionId;
use shards::events::name_touches;
use shards::modified_keys::{ModifiedKeys, Rank, Touch};
use shards::wal::Lsn;
use std::sync::Arc;

impl Envelope for MeshMessage {
    #[inline]
    fn wrap(message: PubsubMessage) -> MeshMessage {
        match message {
            PubsubMessage::Publication(handle, publication) => MeshMessage::Publication(handle, publication),
            PubsubMessage::Heard(handle, receivers) => MeshMessage::Heard(handle, receivers),
            PubsubMessage::Tracked(handle) => MeshMessage::Tracked(handle),
            PubsubMessage::Cached(client, keys) => MeshMessage::Cached(client, keys),
            PubsubMessage::Listen(client, prefixes) => MeshMessage::Listen(client, prefixes),
            PubsubMessage::Stale(conn, keys, concern) => MeshMessage::Stale(conn, keys, concern),
            PubsubMessage::Redirected(conn, client, keys) => MeshMessage::Redirected(conn, client, keys),
            PubsubMessage::RedirectLost(conn) => MeshMessage::RedirectLost(conn),
            PubsubMessage::TrimTracking => MeshMessage::TrimTracking,
        }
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

impl<K: Kernel> Core<K> {
    /// Runs one pub/sub or tracking step, then carries out its actions.
    #[inline(never)]
    pub(crate) fn with_pubsub<R>(&mut self, step: impl FnOnce(&mut Context<'_, K, MeshMessage>) -> R) -> R {
        let shared = &*self.shared;
        let mut context = Context {
            id: self.id,
            placement: self.placement,
            now: self.now,
            state: &mut self.pubsub,
            tracking: &mut self.tracking,
            interest: &shared.interest,
            clients: &mut self.clients,
            kernel: &mut self.kernel,
            mesh: &mut self.mesh,
            shard: &self.executor.shard,
            wal: &mut self.executor.journal,
            metrics: &mut self.executor.metrics,
            settings: &self.executor.settings,
            event_classes: self.executor.notices.classes(),
            peers: shared.replica_set.handle(),
            is_demoting: self.member.is_demoting(),
            is_in_other_group: &|slot| {
                shared.groups.view().is_some_and(|view| shared.moves.owner(&view, PartitionId::of(slot)) != view.own)
            },
            actions: Vec::new(),
        };
        let result = step(&mut context);
        for action in context.actions {
            self.run_pubsub_action(action);
        }
        result
    }

    #[inline(never)]
    fn run_pubsub_action(&mut self, action: Action) {
        match action {
            Action::Close(id) => self.close(id),
            Action::CloseOverLimit(id) => {
                self.executor.metrics.closed_output_over_limit += u64::from(self.clients.get(id).is_some());
                self.close(id);
            }
            Action::SendRest(id, rest) => self.send_rest(id, rest, 0),
            Action::CompleteReply(handle, reply) => self.complete_reply(handle, &reply),
            Action::UpdateKeyHooks => self.update_key_hooks(),
            Action::DeliverPushes => {
                let mut bytes_left = self.mesh.push_bytes(self.id);
                while let Some(push) = self.mesh.next_push(&mut bytes_left) {
                    let outer = self.pubsub.replace_cause(push.cause.map(|handle| (self.id, handle)));
                    self.on_message(push.from, push.message, None);
                    self.pubsub.replace_cause(outer);
                }
            }
            Action::SendKeyPushes(pushes) => self.with_pubsub(|pubsub| pubsub.send_key_pushes(pushes)),
            Action::PublishAfter(until, publication) => self.after_commit(until, CommitWaiter::Publication(None, publication)),
            Action::NotifyAfter(until, group, pushes) => self.after_commit(until, CommitWaiter::Notifications(group, pushes)),
        }
    }

    /// Delivers the pushes that other cores have sent so far. Call it between receiving any input and acting on it.
    #[inline]
    pub(crate) fn poll_pushes(&mut self) {
        if self.mesh.push_bytes(self.id) > 0 {
            self.run_pubsub_action(Action::DeliverPushes);
        }
    }

    /// Sends another subsystem's message through a core's push queue, or handles it directly if that is this core.
    pub(crate) fn send_push(&mut self, to: CoreId, message: MeshMessage, bytes: usize) {
        if to == self.id { self.on_message(to, message, None) } else { self.mesh.push(to, message, self.pubsub.cause_on(to), bytes) }
    }

    /// Flushes the queued messages of a limited number of subscribers.
    pub(crate) fn flush_subscribers(&mut self) {
        self.pubsub.renew_delivery_budget();
        for _ in 0..FLUSHES_PER_ITERATION {
            let Some(id) = self.pubsub.next_subscriber() else { return };
            let Some(subscriber) = self.connection(id).and_then(|conn| conn.ear.as_deref_mut()) else { continue };
            subscriber.is_queued = false;
            if subscriber.told_bytes() > 0 {
                self.flush(id, &mut Vec::new());
            }
        }
    }
}

// FORWARDERS
impl<K: Kernel> Core<K> {
    pub(crate) fn publish(&mut self, publication: Publication, handle: Option<ReplyHandle>) -> u64 {
        self.with_pubsub(|pubsub| pubsub.publish(publication, handle))
    }

    pub(crate) fn publish_on_node(&mut self, publication: Publication, handle: Option<ReplyHandle>) -> u64 {
        self.with_pubsub(|pubsub| pubsub.publish_on_node(publication, handle))
    }

    pub(crate) fn publish_after(&mut self, until: Lsn, publication: Publication) {
        self.with_pubsub(|pubsub| pubsub.publish_after(until, publication))
    }

    pub(crate) fn on_peer_publication(&mut self, message: &[u8]) {
        self.with_pubsub(|pubsub| pubsub.on_peer_publication(message))
    }

    pub(crate) fn on_publication(&mut self, from: CoreId, handle: Option<ReplyHandle>, publication: &Publication) {
        self.with_pubsub(|pubsub| pubsub.on_publication(from, handle, publication))
    }

    pub(crate) fn on_receiver_count(&mut self, handle: ReplyHandle, receivers: u64) {
        if let Some(reply) = self.pubsub.add_receivers(handle, receivers) {
            self.complete_reply(handle, &reply);
        }
    }

    pub(crate) fn has_remote_subscribers(&self, is_shard: bool, channel: &[u8]) -> bool {
        self.shared.interest.has_remote_subscribers(self.id, &self.executor.shard, is_shard, channel)
    }

    pub(crate) fn count_subscribers(&self, publication: &Publication) -> usize {
        self.shared.interest.count_subscribers(self.id, &self.executor.shard, publication)
    }

    pub(crate) fn release_pushes(&mut self, handle: ReplyHandle) {
        self.pubsub.release_pushes(&mut self.clients, handle)
    }

    pub(crate) fn flush_subscriber(&mut self, id: ConnId) {
        self.with_pubsub(|pubsub| pubsub.flush_subscriber(id))
    }

    pub(crate) fn subscribe(&mut self, id: ConnId, kind: ChannelKind, name: &[u8]) -> usize {
        self.with_pubsub(|pubsub| pubsub.subscribe(id, kind, name))
    }

    pub(crate) fn unsubscribe(&mut self, id: ConnId, kind: ChannelKind, name: &[u8]) -> usize {
        self.with_pubsub(|pubsub| pubsub.unsubscribe(id, kind, name))
    }

    pub(crate) fn unsubscribe_all(&mut self, id: ConnId) {
        self.with_pubsub(|pubsub| pubsub.unsubscribe_all(id))
    }

    #[inline]
    pub(crate) fn may_cause_pushes(&self, writes: impl FnOnce() -> bool) -> bool {
        self.shared.interest.may_cause_pushes(&self.executor.notices, writes)
    }

    pub(crate) fn deposit_pushes(&mut self, group: &Arc<PushGroup>, stage: Stage, pushes: Vec<KeyPush>) {
        self.with_pubsub(|pubsub| pubsub.deposit_pushes(group, stage, pushes))
    }

    pub(crate) fn deposit_part(&mut self, group: Arc<PushGroup>, applied: Vec<KeyPush>, events: Vec<KeyspaceEvent>) {
        self.with_pubsub(|pubsub| pubsub.deposit_part(group, applied, events))
    }

    #[inline]
    pub(crate) fn flush_held_pushes(&mut self, key: &[u8]) {
        if self.pubsub.has_held_pushes() {
            self.with_pubsub(|pubsub| pubsub.flush_held_pushes(key));
        }
    }

    #[inline]
    pub(crate) fn flush_pushes_of(&mut self, keys: &[DbKey]) {
        if self.pubsub.has_held_pushes() {
            self.with_pubsub(|pubsub| pubsub.flush_pushes_of(keys));
        }
    }

    #[inline]
    pub(crate) fn expire_held_pushes(&mut self) {
        if self.pubsub.has_held_pushes() {
            self.with_pubsub(|pubsub| pubsub.expire_held_pushes());
        }
    }

    pub(crate) fn send_notifications(&mut self, pushes: Vec<KeyPush>) {
        self.with_pubsub(|pubsub| pubsub.send_notifications(pushes))
    }

    pub(crate) fn publish_keyspace_events(&mut self, events: Vec<KeyspaceEvent>) {
        events.into_iter().for_each(|event| self.with_pubsub(|pubsub| pubsub.publish_event(event)))
    }

    #[inline]
    pub(crate) fn is_tracked(&self, id: ConnId, request: &Request) -> bool {
        self.clients.is_tracked(id, request)
    }

    #[inline]
    pub(crate) fn read_tracker(&self, id: ConnId) -> Option<TrackingClient> {
        self.clients.read_tracker(self.id, id)
    }

    #[inline]
    pub(crate) fn tracked_reads(&self, id: ConnId, requests: &[Request]) -> [Vec<Box<[u8]>>; 2] {
        self.clients.tracked_reads(id, requests)
    }

    pub(crate) fn mark_tracked(&mut self, to: CoreId, handle: ReplyHandle) {
        self.with_pubsub(|pubsub| pubsub.mark_tracked(to, handle))
    }

    pub(crate) fn take_tracked(&mut self, from: CoreId, handle: ReplyHandle) {
        self.tracking.mark(from, handle)
    }

    #[inline]
    pub(crate) fn end_tracked(&mut self, from: CoreId, handle: ReplyHandle, keys: impl FnOnce() -> Vec<Box<[u8]>>) {
        if self.tracking.take_mark(from, handle) {
            self.remember_keys(TrackingClient { core: from, conn: handle.conn }, &keys());
        }
    }

    pub(crate) fn remember_keys(&mut self, client: TrackingClient, keys: &[Box<[u8]>]) {
        self.with_pubsub(|pubsub| pubsub.remember_keys(client, keys))
    }

    #[inline]
    pub(crate) fn remember_held(&mut self, id: ConnId, requests: &[Request]) {
        if self.clients.tracking(id).is_some() {
            self.with_pubsub(|pubsub| pubsub.remember_held(id, requests));
        }
    }

    #[inline]
    pub(crate) fn remember_on_owners(&mut self, id: ConnId, keys: Vec<Box<[u8]>>) {
        if !keys.is_empty() {
            self.with_pubsub(|pubsub| pubsub.remember_on_owners(id, keys));
        }
    }

    pub(crate) fn remember_script_reads(&mut self, tracker: TrackingClient, replies: &Replies) {
        self.tracking.defer_reads(Some((tracker, replies.script_reads.keys())))
    }

    #[inline]
    pub(crate) fn track_local_reads(&mut self, id: ConnId, requests: &[Request]) {
        if self.clients.tracking(id).is_some() {
            self.with_pubsub(|pubsub| pubsub.track_local_reads(id, requests));
        }
    }

    pub(crate) fn track_forwarded_reads(&mut self, client: TrackingClient, requests: &[Request]) -> KeysRead {
        self.with_pubsub(|pubsub| pubsub.track_forwarded_reads(client, requests))
    }

    #[inline]
    pub(crate) fn track_deferred_reads(&mut self) {
        if self.tracking.has_deferred_reads() {
            self.with_pubsub(|pubsub| pubsub.track_deferred_reads());
        }
    }

    #[inline]
    pub(crate) fn evict_tracked_keys(&mut self) {
        if self.tracking.needs_accounting() {
            self.with_pubsub(|pubsub| pubsub.evict_tracked_keys());
        }
    }

    #[inline]
    pub(crate) fn broadcast_invalidations(&mut self) {
        if self.tracking.has_pending_broadcasts() {
            self.with_pubsub(|pubsub| pubsub.broadcast_invalidations());
        }
    }

    /// Invalidates the keys that a connection's transaction wrote after one of its scripts had read them.
    pub(crate) fn invalidate_script_reads(&mut self, id: ConnId, outcome: &Outcome) {
        if let Outcome::Done(replies) = outcome {
            replies
                .script_reads
                .invalidations()
                .into_iter()
                .for_each(|keys| self.on_invalidation(id, keys, Concern::Read { is_own: true }));
        }
    }

    #[inline]
    pub(crate) fn invalidate_key(&mut self, touched: &ModifiedKeys, author: Option<TrackingClient>, held: Option<&mut Vec<KeyPush>>) {
        if !self.tracking.is_idle() {
            self.with_pubsub(|pubsub| pubsub.invalidate_key(touched, author, held));
        }
    }

    pub(crate) fn invalidate_all(&mut self) {
        self.with_pubsub(|pubsub| pubsub.invalidate_all())
    }

    pub(crate) fn invalidate_matching(&mut self, select: impl Fn(&[u8]) -> bool) {
        self.with_pubsub(|pubsub| pubsub.invalidate_matching(select))
    }

    pub(crate) fn invalidate_broadcast_clients(&mut self) {
        self.with_pubsub(|pubsub| pubsub.invalidate_broadcast_clients())
    }

    pub(crate) fn on_invalidation(&mut self, id: ConnId, keys: Invalidation, concern: Concern) {
        self.with_pubsub(|pubsub| pubsub.on_invalidation(id, keys, concern))
    }

    pub(crate) fn take_redirected(&mut self, id: ConnId, from: TrackingClient, keys: Invalidation) {
        self.with_pubsub(|pubsub| pubsub.on_redirected(id, from, keys))
    }

    pub(crate) fn take_redirect_lost(&mut self, id: ConnId) {
        self.with_pubsub(|pubsub| pubsub.on_redirect_lost(id))
    }

    pub(crate) fn start_tracking(&mut self, id: ConnId, caching: TrackingOptions) {
        self.with_pubsub(|pubsub| pubsub.start_tracking(id, caching))
    }

    pub(crate) fn stop_tracking(&mut self, id: ConnId) {
        self.with_pubsub(|pubsub| pubsub.stop_tracking(id))
    }

    pub(crate) fn on_broadcast_prefixes(&mut self, client: TrackingClient, prefixes: &[Box<[u8]>]) {
        self.with_pubsub(|pubsub| pubsub.on_broadcast_prefixes(client, prefixes))
    }
}
