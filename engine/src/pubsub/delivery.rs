//! Routes published messages over the mesh and delivers them to this core's subscribers.

use super::context::{Action, Context, Envelope, PubsubMessage};
use super::order::PushKind;
use super::subscriptions::{self, ChannelKind};
use super::{EncodedMessage, Publication, ReceiverCount, WAITING_BYTES_MAX, count_reply};
use crate::net::connection::Modes;
use base::mesh::endpoint::Channel;
use base::request::ReplyHandle;
use base::slot_map::CoreId;
use config::settings::ClientClass;
use config::settings::KeyspaceScope;
use netio::{ConnId, Kernel, Sent};
use persistence::commit::CommitLog;
use shards::Db;
use shards::acl::by_number;
use shards::wal::Lsn;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The database of a keyspace notification channel, such as `__keyspace@1__:cart`.
fn notified_database(channel: &[u8]) -> Option<Db> {
    let (_, number, _) = super::keyspace_events::event_channel(channel)?;
    by_number(number)
}

impl<K: Kernel, M: Envelope> Context<'_, K, M> {
    /// Publishes to the subscribers on all cores. With a `handle`, which must be a reserved reply,
    /// the connection gets the total receiver count once it is known. Without one, any reply is up
    /// to the caller, which learns only this core's count.
    ///
    /// Clients, transactions, scripts and keyspace notifications all publish through this function.
    pub(crate) fn publish(&mut self, publication: Publication, handle: Option<ReplyHandle>) -> u64 {
        if let Some(peers) = self.peers {
            peers.broadcast(publication.encode());
        }
        self.publish_on_node(publication, handle)
    }

    /// Delivers a message that was published on another node of the replica set, unless it is an
    /// event outside this node's scope.
    pub(crate) fn on_peer_publication(&mut self, message: &[u8]) {
        match Publication::decode(message) {
            Some(publication)
                if self.state.keyspace_scope == KeyspaceScope::Primary
                    && publication.event_slot().is_some_and(self.is_in_other_group) => {}
            Some(publication) => _ = self.publish_on_node(publication, None),
            None => self.state.dropped += 1,
        }
    }

    /// [`Context::publish`] for this node's subscribers only.
    pub(crate) fn publish_on_node(
        &mut self,
        publication: Publication,
        handle: Option<ReplyHandle>,
    ) -> u64 {
        let key = self.shard.key(publication.channel());
        let bucket = subscriptions::bucket_of(publication.kind(), &key);
        let queued_here = self.state.queues_local_pushes.then_some(self.id);
        let receivers = if queued_here.is_some() {
            0
        } else {
            self.deliver_locally(&publication)
        };
        let bytes = publication.bytes.len();
        let patterned = !publication.is_shard;
        let mut publication = Some(publication);
        let mut shared_publication = None;
        let mut cores = 0;
        for core in self
            .interest
            .cores(self.id, bucket, patterned)
            .chain(queued_here)
        {
            if handle.is_none() && self.mesh.push_bytes(core) > WAITING_BYTES_MAX {
                self.state.dropped += 1;
                continue;
            }
            let publication = shared_publication
                .get_or_insert_with(|| Arc::new(publication.take().expect("taken once")));
            self.mesh.push(
                core,
                M::wrap(PubsubMessage::Publication(handle, publication.clone())),
                self.state.cause_on(core),
                bytes,
            );
            cores += 1;
        }
        if let Some(handle) = handle {
            if cores == 0 {
                self.actions
                    .push(Action::CompleteReply(handle, count_reply(receivers)));
            } else {
                self.state.receiver_counts.insert(
                    handle,
                    ReceiverCount {
                        waiting: cores,
                        receivers,
                    },
                );
            }
        }
        receivers
    }

    /// [`Context::publish`] without a receiver count, once the WAL is durable up to `until`.
    pub(crate) fn publish_after(&mut self, until: Lsn, publication: Publication) {
        if self.is_demoting {
            return;
        }
        if until > self.wal.committed() {
            self.actions.push(Action::PublishAfter(until, publication));
        } else {
            self.publish(publication, None);
        }
    }

    /// Whether this non-shard channel may have subscribers.
    pub(super) fn has_subscribers(&self, channel: &[u8]) -> bool {
        self.state.table.read().covers(channel)
            || self
                .interest
                .remote_cores(self.id, self.shard, false, channel)
                .next()
                .is_some()
            || self.peers.is_some()
    }

    /// Delivers a publication from another core.
    pub(crate) fn on_publication(
        &mut self,
        from: CoreId,
        handle: Option<ReplyHandle>,
        publication: &Publication,
    ) {
        let receivers = self.deliver_locally(publication);
        if let Some(handle) = handle {
            self.mesh.send(
                from,
                Channel::RESPONSES,
                M::wrap(PubsubMessage::Heard(handle, receivers)),
            );
        }
    }

    /// Delivers a publication to this core's subscribers, and returns the number of matching
    /// subscriptions.
    fn deliver_locally(&mut self, publication: &Publication) -> u64 {
        let table = self.interest.subscriptions(self.id).read();
        if table.is_empty() {
            return 0;
        }
        let channel = publication.channel();
        let message = publication.message();
        let bytes_max = self.settings.output_limit(ClientClass::Pubsub).hard_bytes;
        // The subscribers on this core's port do not get the scoped events of other cores.
        let is_elsewhere =
            |slot| self.placement.core_of(slot) != self.id || (self.is_in_other_group)(slot);
        let skips_core_port = self.state.keyspace_scope != KeyspaceScope::Cluster
            && publication.event_slot().is_some_and(is_elsewhere);
        let mut receivers = 0;
        let mut over = Vec::new();
        let db = notified_database(channel);
        let mut enqueue = |subscribers: &BTreeSet<ConnId>, words: &[&[u8]]| {
            let mut encoded = EncodedMessage {
                words,
                encodings: [None, None],
            };
            for id in subscribers {
                let conn = self
                    .clients
                    .get_mut(*id)
                    .expect("a closed connection has no subscriptions");
                if db.is_some_and(|db| !conn.may_observe(db)) {
                    continue;
                }
                if skips_core_port && conn.modes.has(Modes::CLUSTER_PORT) {
                    continue;
                }
                let message = encoded.for_protocol(conn.proto, &self.state.message_bytes);
                if !self
                    .state
                    .enqueue(conn, message, PushKind::Publication, bytes_max)
                {
                    over.push(*id);
                }
            }
            receivers += subscribers.len() as u64;
        };
        if let Some(subscribers) = table.of(publication.kind(), channel) {
            let word: &[u8] = if publication.is_shard {
                b"smessage"
            } else {
                b"message"
            };
            enqueue(subscribers, &[word, channel, message]);
        }
        if !publication.is_shard {
            table.matching(channel).for_each(|(pattern, ids)| {
                enqueue(ids, &[&b"pmessage"[..], &**pattern, channel, message])
            });
        }
        drop(table);
        over.into_iter().for_each(|id| self.close_over_limit(id));
        receivers
    }

    /// Sends a client's queued messages while its socket accepts them. Its replies must already
    /// have been sent.
    pub(crate) fn flush_subscriber(&mut self, id: ConnId) {
        let Some(conn) = self.clients.get_mut(id) else {
            return;
        };
        while let Some(burst) = conn
            .ear
            .as_deref_mut()
            .and_then(|subscriber| subscriber.next_burst(&mut self.state.buffer))
        {
            let bytes = burst.bytes();
            conn.totals.bytes_out += bytes.len() as u64;
            self.metrics.bytes_out += bytes.len() as u64;
            self.metrics.sends_total += 1;
            match self.kernel.send(id, bytes) {
                Sent::All => {}
                Sent::Part { taken_bytes } => {
                    return self
                        .actions
                        .push(Action::SendRest(id, bytes[taken_bytes..].to_vec()));
                }
                Sent::Gone => return self.actions.push(Action::Close(id)),
            }
        }
    }

    /// Subscribes a client, unless it already is. Returns the subscription count for the reply.
    pub(crate) fn subscribe(&mut self, id: ConnId, kind: ChannelKind, name: &[u8]) -> usize {
        let conn = self
            .clients
            .get_mut(id)
            .expect("the requesting connection exists");
        let subscriber = conn.ear.get_or_insert_default();
        if !subscriber.names(kind).contains(name) {
            let name = self.state.table.write().join(
                kind,
                &self.shard.key(name),
                id,
                self.interest,
                self.id,
            );
            subscriber.add(kind, name);
        }
        let count = subscriber.count(kind);
        conn.mark_listener();
        count
    }

    /// Unsubscribes a client, if it is subscribed. Returns the subscription count for the reply.
    pub(crate) fn unsubscribe(&mut self, id: ConnId, kind: ChannelKind, name: &[u8]) -> usize {
        let conn = self
            .clients
            .get_mut(id)
            .expect("the requesting connection exists");
        let Some(subscriber) = conn.ear.as_deref_mut() else {
            return 0;
        };
        if subscriber.remove(kind, name) {
            self.state
                .table
                .write()
                .leave(kind, &self.shard.key(name), id, self.interest, self.id);
        }
        let count = subscriber.count(kind);
        conn.mark_listener();
        count
    }

    /// Removes all of a client's subscriptions without replying.
    pub(crate) fn unsubscribe_all(&mut self, id: ConnId) {
        let Some(conn) = self.clients.get_mut(id) else {
            return;
        };
        let Some(subscriber) = conn.ear.take() else {
            return;
        };
        for kind in [
            ChannelKind::Channel,
            ChannelKind::Pattern,
            ChannelKind::Shard,
        ] {
            for name in subscriber.names(kind) {
                self.state.table.write().leave(
                    kind,
                    &self.shard.key(name),
                    id,
                    self.interest,
                    self.id,
                );
            }
        }
        conn.mark_listener();
    }
}
