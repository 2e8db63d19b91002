//! Routes published messages over the mesh and delivers them to this core's subscribers.

use super::order::PushKind;
use super::subscriptions::{self, ChannelKind};
use super::{EncodedMessage, FLUSHES_PER_ITERATION, Publication, ReceiverCount, WAITING_BYTES_MAX};
use crate::exec::commit_queue::CommitWaiter;
use crate::mesh::channels::Channel;
use crate::mesh::message::MeshMessage;
use crate::net::connection::Modes;
use crate::runtime::core::Core;
use base::request::ReplyHandle;
use base::slot_map::CoreId;
use config::settings::ClientClass;
use netio::{ConnId, Kernel, Sent};
use persistence::commit::CommitLog;
use shards::Db;
use shards::acl::by_number;
use shards::wal::Lsn;
use shards::wire::{Proto, Reply};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The database of a keyspace notification channel, such as `__keyspace@1__:cart`.
fn notified_database(channel: &[u8]) -> Option<Db> {
    let number = channel.strip_prefix(b"__keyspace@").or_else(|| channel.strip_prefix(b"__keyevent@"))?;
    by_number(number.split(|byte| *byte == b'_').next()?)
}

impl<K: Kernel> Core<K> {
    /// Publishes to the subscribers on all cores. With a `handle`, which must be a reserved reply, the connection gets the total receiver
    /// count once it is known. Without one, any reply is up to the caller, which learns only this core's count.
    ///
    /// Clients, transactions, scripts and keyspace notifications all publish through this function.
    pub(crate) fn publish(&mut self, publication: Publication, handle: Option<ReplyHandle>) -> u64 {
        if let Some(peers) = self.shared.replica_set.handle() {
            peers.broadcast(publication.encode());
        }
        self.publish_on_node(publication, handle)
    }

    /// Delivers a message that was published on another node of the replica set.
    pub(crate) fn on_peer_publication(&mut self, message: &[u8]) {
        match Publication::decode(message) {
            Some(publication) if self.is_event_of_other_group(&publication) => {}
            Some(publication) => _ = self.publish_on_node(publication, None),
            None => self.pubsub.dropped += 1,
        }
    }

    /// [`Core::publish`] for this node's subscribers only.
    pub(crate) fn publish_on_node(&mut self, publication: Publication, handle: Option<ReplyHandle>) -> u64 {
        let key = self.executor.shard.key(publication.channel());
        let bucket = subscriptions::bucket_of(publication.kind(), &key);
        let queued_here = self.pubsub.queues_local_pushes.then_some(self.id);
        let receivers = if queued_here.is_some() { 0 } else { self.deliver_locally(&publication) };
        let Core { shared, mesh, pubsub, id, .. } = self;
        let (bytes, patterned) = (publication.bytes.len(), !publication.is_shard);
        let (mut publication, mut shared_publication, mut cores) = (Some(publication), None, 0);
        for core in shared.interest.cores(*id, bucket, patterned).chain(queued_here) {
            if handle.is_none() && mesh.push_bytes(core) > WAITING_BYTES_MAX {
                pubsub.dropped += 1;
                continue;
            }
            let publication = shared_publication.get_or_insert_with(|| Arc::new(publication.take().expect("taken once")));
            mesh.push(core, MeshMessage::Publication(handle, publication.clone()), pubsub.cause_on(core), bytes);
            cores += 1;
        }
        if let Some(handle) = handle {
            if cores == 0 {
                self.answer_count(handle, receivers);
            } else {
                self.pubsub.receiver_counts.insert(handle, ReceiverCount { waiting: cores, receivers });
            }
        }
        receivers
    }

    /// [`Core::publish`] without a receiver count, once the WAL is durable up to `until`.
    pub(crate) fn publish_after(&mut self, until: Lsn, publication: Publication) {
        if self.member.is_demoting() {
            // Discarded writes count as committed now, and the message may reveal one.
            return;
        }
        if until > self.executor.journal.committed() {
            self.after_commit(until, CommitWaiter::Publication(None, publication));
        } else {
            self.publish(publication, None);
        }
    }

    /// Whether this non-shard channel may have subscribers.
    pub(crate) fn has_subscribers(&self, channel: &[u8]) -> bool {
        self.pubsub.table.read().covers(channel) || self.has_remote_subscribers(false, channel) || self.shared.replica_set.is_member()
    }

    /// Whether other cores may have subscribers to this channel.
    pub(crate) fn has_remote_subscribers(&self, is_shard: bool, channel: &[u8]) -> bool {
        let kind = if is_shard { ChannelKind::Shard } else { ChannelKind::Channel };
        let bucket = subscriptions::bucket_of(kind, &self.executor.shard.key(channel));
        self.shared.interest.cores(self.id, bucket, !is_shard).next().is_some()
    }

    /// The number of subscriptions on all cores that a publication would reach.
    pub(crate) fn count_subscribers(&self, publication: &Publication) -> usize {
        let (interest, channel, matches_patterns) = (&self.shared.interest, publication.channel(), !publication.is_shard);
        let bucket = subscriptions::bucket_of(publication.kind(), &self.executor.shard.key(channel));
        let count_on = |core| {
            let table = interest.subscriptions(core).read();
            let by_pattern = if matches_patterns { table.matching(channel).map(|(_, subscribers)| subscribers.len()).sum() } else { 0 };
            table.of(publication.kind(), channel).map_or(0, BTreeSet::len) + by_pattern
        };
        interest.cores(self.id, bucket, matches_patterns).chain([self.id]).map(count_on).sum()
    }

    /// Delivers the pushes that other cores have sent so far. Call it between receiving any input and acting on it.
    #[inline]
    pub(crate) fn poll_pushes(&mut self) {
        if self.mesh.push_bytes(self.id) > 0 {
            self.deliver_pushes();
        }
    }

    #[inline(never)]
    fn deliver_pushes(&mut self) {
        let mut bytes_left = self.mesh.push_bytes(self.id);
        while let Some(push) = self.mesh.next_push(&mut bytes_left) {
            let outer = self.pubsub.replace_cause(push.cause.map(|handle| (self.id, handle)));
            self.on_message(push.from, push.message, None);
            self.pubsub.replace_cause(outer);
        }
    }

    /// Sends a message through a core's push queue, or handles it directly if that is this core.
    pub(crate) fn send_push(&mut self, to: CoreId, message: MeshMessage, bytes: usize) {
        if to == self.id && !self.pubsub.queues_local_pushes {
            self.on_message(to, message, None)
        } else {
            self.mesh.push(to, message, self.pubsub.cause_on(to), bytes)
        }
    }

    /// Sends the pushes that were held for a blocking request, because it stays blocked.
    pub(crate) fn release_pushes(&mut self, handle: ReplyHandle) {
        if let Some(conn) = self.clients.get_mut(handle.conn)
            && let Some(pushes) = conn.ear.as_deref_mut().and_then(|subscriber| subscriber.attached.take(handle.sequence))
        {
            let message = self.pubsub.message(pushes);
            // They were checked against the output limit when they were held.
            self.pubsub.enqueue(conn, &message, PushKind::Publication, 0);
        }
    }

    /// Delivers a publication from another core.
    pub(crate) fn on_publication(&mut self, from: CoreId, handle: Option<ReplyHandle>, publication: &Publication) {
        let receivers = self.deliver_locally(publication);
        if let Some(handle) = handle {
            self.mesh.put(from, Channel::Answer, MeshMessage::Heard(handle, receivers));
        }
    }

    /// Adds another core's receiver count for a publication.
    pub(crate) fn on_receiver_count(&mut self, handle: ReplyHandle, receivers: u64) {
        let count = self.pubsub.receiver_counts.get_mut(&handle).expect("a receiver count exists until its last core replies");
        count.receivers += receivers;
        count.waiting -= 1;
        if count.waiting == 0 {
            let receivers = count.receivers;
            self.pubsub.receiver_counts.remove(&handle);
            self.answer_count(handle, receivers);
        }
    }

    fn answer_count(&mut self, handle: ReplyHandle, receivers: u64) {
        let mut reply = Vec::new();
        Reply::new(&mut reply, Proto::Resp2).integer(receivers as i64);
        self.complete_reply(handle, &reply);
    }

    /// Delivers a publication to this core's subscribers, and returns the number of matching subscriptions.
    fn deliver_locally(&mut self, publication: &Publication) -> u64 {
        let table = self.shared.interest.subscriptions(self.id);
        let table = table.read();
        if table.is_empty() {
            return 0;
        }
        let (channel, message) = (publication.channel(), publication.message());
        let bytes_max = self.executor.settings.output_limit(ClientClass::Pubsub).hard_bytes;
        let skips_core_port = self.is_event_of_other_core(publication);
        let Core { clients, pubsub, .. } = self;
        let total = pubsub.message_bytes.clone();
        let (mut receivers, mut over, db) = (0, Vec::new(), notified_database(channel));
        let mut enqueue = |subscribers: &BTreeSet<ConnId>, words: &[&[u8]]| {
            let mut encoded = EncodedMessage::new(words, &total);
            for id in subscribers {
                let conn = clients.get_mut(*id).expect("a closed connection has no subscriptions");
                if db.is_some_and(|db| !conn.may_observe(db)) {
                    continue;
                }
                if skips_core_port && conn.modes.has(Modes::CLUSTER_PORT) {
                    continue;
                }
                let message = encoded.for_protocol(conn.proto);
                if !pubsub.enqueue(conn, message, PushKind::Publication, bytes_max) {
                    over.push(*id);
                }
            }
            receivers += subscribers.len() as u64;
        };
        if let Some(subscribers) = table.of(publication.kind(), channel) {
            let word: &[u8] = if publication.is_shard { b"smessage" } else { b"message" };
            enqueue(subscribers, &[word, channel, message]);
        }
        if !publication.is_shard {
            table.matching(channel).for_each(|(pattern, ids)| enqueue(ids, &[&b"pmessage"[..], &**pattern, channel, message]));
        }
        drop(table);
        self.close_over_limit(over);
        receivers
    }

    pub(crate) fn close_over_limit(&mut self, over: Vec<ConnId>) {
        for id in over {
            if self.connection(id).is_some() {
                self.executor.metrics.closed_output_over_limit += 1;
                self.close(id);
            }
        }
    }

    /// Flushes the queued messages of a limited number of subscribers.
    pub(crate) fn flush_subscribers(&mut self) {
        self.pubsub.deliveries = 0;
        for _ in 0..FLUSHES_PER_ITERATION {
            let Some(id) = self.pubsub.subscribers.pop_front() else { return };
            let Some(subscriber) = self.connection(id).and_then(|conn| conn.ear.as_deref_mut()) else { continue };
            subscriber.is_queued = false;
            if subscriber.told_bytes() > 0 {
                self.flush(id, &mut Vec::new());
            }
        }
    }

    /// Sends a client's queued messages while its socket accepts them. Its replies must already have been sent.
    pub(crate) fn flush_subscriber(&mut self, id: ConnId) {
        let mut buffer = std::mem::take(&mut self.pubsub.buffer);
        while let Some(conn) = self.connection(id)
            && let Some(burst) = conn.ear.as_deref_mut().and_then(|subscriber| subscriber.next_burst(&mut buffer))
        {
            let bytes = burst.bytes();
            conn.totals.bytes_out += bytes.len() as u64;
            self.executor.metrics.bytes_out += bytes.len() as u64;
            self.executor.metrics.sends_total += 1;
            match self.kernel.send(id, bytes) {
                Sent::All => {}
                Sent::Part { taken_bytes } => {
                    let rest = bytes[taken_bytes..].to_vec();
                    self.send_rest(id, rest, 0);
                    break;
                }
                Sent::Gone => {
                    self.close(id);
                    break;
                }
            }
        }
        buffer.clear();
        self.pubsub.buffer = buffer;
    }

    /// Subscribes a client, unless it already is. Returns the subscription count for the reply.
    pub(crate) fn subscribe(&mut self, id: ConnId, kind: ChannelKind, name: &[u8]) -> usize {
        let Core { clients, pubsub, shared, executor, id: me, .. } = self;
        let conn = clients.get_mut(id).expect("the requesting connection exists");
        let subscriber = conn.ear.get_or_insert_default();
        if !subscriber.names(kind).contains(name) {
            let name = pubsub.table.write().join(kind, &executor.shard.key(name), id, &shared.interest, *me);
            subscriber.add(kind, name);
        }
        let count = subscriber.count(kind);
        conn.mark_listener();
        count
    }

    /// Unsubscribes a client, if it is subscribed. Returns the subscription count for the reply.
    pub(crate) fn unsubscribe(&mut self, id: ConnId, kind: ChannelKind, name: &[u8]) -> usize {
        let Core { clients, pubsub, shared, executor, id: me, .. } = self;
        let conn = clients.get_mut(id).expect("the requesting connection exists");
        let Some(subscriber) = conn.ear.as_deref_mut() else { return 0 };
        if subscriber.remove(kind, name) {
            pubsub.table.write().leave(kind, &executor.shard.key(name), id, &shared.interest, *me);
        }
        let count = subscriber.count(kind);
        conn.mark_listener();
        count
    }

    /// Removes all of a client's subscriptions without replying.
    pub(crate) fn unsubscribe_all(&mut self, id: ConnId) {
        let Some(subscriber) = self.connection(id).and_then(|conn| conn.ear.take()) else { return };
        let Core { pubsub, shared, executor, id: me, .. } = self;
        for kind in [ChannelKind::Channel, ChannelKind::Pattern, ChannelKind::Shard] {
            for name in subscriber.names(kind) {
                pubsub.table.write().leave(kind, &executor.shard.key(name), id, &shared.interest, *me);
            }
        }
        if let Some(conn) = self.connection(id) {
            conn.mark_listener();
        }
    }
}
