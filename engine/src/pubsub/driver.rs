//! Routes published messages over the mesh and delivers them to this core's subscribers.

use super::order::PushKind;
use super::subscriptions::{self, ChannelKind};
use super::{EncodedMessage, LISTENERS_PER_TURN, Publication, ReceiverCount, WAITING_BYTES_MAX};
use crate::config::settings::ClientClass;
use crate::exec::commit_queue::CommitWaiter;
use crate::mesh::channels::Channel;
use crate::mesh::message::{MeshMessage, ReplyHandle};
use crate::mesh::slot_map::CoreId;
use crate::net::connection::Modes;
use crate::persistence::commit::CommitLog;
use crate::runtime::core::Core;
use netio::{ConnId, Kernel, Sent};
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
    /// Tells a message to everybody who listens, on every core. With a `ticket`, which must be a reserved reply, the connection is
    /// answered how many that were, as soon as it is known; without, the caller answers, or nobody, and learns of this core's only.
    ///
    /// This is the one way to publish, whoever does it: a client, a transaction, a script, or the server about its keys.
    pub(crate) fn publish(&mut self, publication: Publication, ticket: Option<ReplyHandle>) -> u64 {
        if let Some(peers) = self.shared.replica_set.handle() {
            peers.broadcast(publication.encode());
        }
        self.publish_on_node(publication, ticket)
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
    pub(crate) fn publish_on_node(&mut self, publication: Publication, ticket: Option<ReplyHandle>) -> u64 {
        let key = self.executor.shard.key(publication.channel());
        let bucket = subscriptions::bucket_of(publication.space(), &key);
        let queued_here = self.pubsub.queues_local_pushes.then_some(self.id);
        let heard = if queued_here.is_some() { 0 } else { self.deliver_locally(&publication) };
        let Core { shared, mesh, pubsub, id, .. } = self;
        let (bytes, patterned) = (publication.bytes.len(), !publication.is_shard);
        let (mut publication, mut travelling, mut cores) = (Some(publication), None, 0);
        for core in shared.interest.cores(*id, bucket, patterned).chain(queued_here) {
            if ticket.is_none() && mesh.push_bytes(core) > WAITING_BYTES_MAX {
                pubsub.dropped += 1;
                continue;
            }
            let publication = travelling.get_or_insert_with(|| Arc::new(publication.take().expect("taken once")));
            mesh.push(core, MeshMessage::Publication(ticket, publication.clone()), pubsub.cause_on(core), bytes);
            cores += 1;
        }
        if let Some(ticket) = ticket {
            if cores == 0 {
                self.answer_count(ticket, heard);
            } else {
                self.pubsub.tallies.insert(ticket, ReceiverCount { waiting: cores, heard });
            }
        }
        heard
    }

    /// [`Core::publish`] for who does not wait for it, when the log is durable up to `until`.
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

    /// Whether anybody may hear what is said on this ordinary channel.
    pub(crate) fn has_subscribers(&self, channel: &[u8]) -> bool {
        self.pubsub.audience.read().hears(channel) || self.has_remote_subscribers(false, channel) || self.shared.replica_set.is_member()
    }

    /// Whether other cores may have to be asked how many have heard a message to this channel.
    pub(crate) fn has_remote_subscribers(&self, is_shard: bool, channel: &[u8]) -> bool {
        let space = if is_shard { ChannelKind::Shard } else { ChannelKind::Channel };
        let bucket = subscriptions::bucket_of(space, &self.executor.shard.key(channel));
        self.shared.interest.cores(self.id, bucket, !is_shard).next().is_some()
    }

    /// The number of subscriptions on all cores that a publication would reach.
    pub(crate) fn count_subscribers(&self, publication: &Publication) -> usize {
        let (interest, channel, matches_patterns) = (&self.shared.interest, publication.channel(), !publication.is_shard);
        let bucket = subscriptions::bucket_of(publication.space(), &self.executor.shard.key(channel));
        let count_on = |core| {
            let table = interest.subscriptions(core).read();
            let by_pattern = if matches_patterns { table.matching(channel).map(|(_, subscribers)| subscribers.len()).sum() } else { 0 };
            table.of(publication.space(), channel).map_or(0, BTreeSet::len) + by_pattern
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
            let outer = self.pubsub.replace_cause(push.cause.map(|ticket| (self.id, ticket)));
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
    pub(crate) fn release_pushes(&mut self, ticket: ReplyHandle) {
        if let Some(conn) = self.clients.get_mut(ticket.conn)
            && let Some(pushes) = conn.ear.as_deref_mut().and_then(|ear| ear.attached.take(ticket.sequence))
        {
            let message = self.pubsub.message(pushes);
            // They were checked against the output limit when they were held.
            self.pubsub.tell(conn, &message, PushKind::Publication, 0);
        }
    }

    /// Another core's publication.
    pub(crate) fn on_publication(&mut self, from: CoreId, ticket: Option<ReplyHandle>, publication: &Publication) {
        let heard = self.deliver_locally(publication);
        if let Some(ticket) = ticket {
            self.mesh.put(from, Channel::Answer, MeshMessage::Heard(ticket, heard));
        }
    }

    /// How many have heard a publication on another core.
    pub(crate) fn on_receiver_count(&mut self, ticket: ReplyHandle, heard: u64) {
        let tally = self.pubsub.tallies.get_mut(&ticket).expect("a tally ends with its last core");
        tally.heard += heard;
        tally.waiting -= 1;
        if tally.waiting == 0 {
            let heard = tally.heard;
            self.pubsub.tallies.remove(&ticket);
            self.answer_count(ticket, heard);
        }
    }

    fn answer_count(&mut self, ticket: ReplyHandle, heard: u64) {
        let mut reply = Vec::new();
        Reply::new(&mut reply, Proto::Resp2).integer(heard as i64);
        self.complete_reply(ticket, &reply);
    }

    /// Tells a publication to this core's listeners, and counts their subscriptions.
    fn deliver_locally(&mut self, publication: &Publication) -> u64 {
        let table = self.shared.interest.subscriptions(self.id);
        let audience = table.read();
        if audience.is_empty() {
            return 0;
        }
        let (channel, message) = (publication.channel(), publication.message());
        let bytes_max = self.executor.settings.output_limit(ClientClass::Pubsub).hard_bytes;
        let skips_core_port = self.is_event_of_other_core(publication);
        let Core { clients, pubsub, .. } = self;
        let total = pubsub.message_bytes.clone();
        let (mut heard, mut over, db) = (0, Vec::new(), notified_database(channel));
        let mut tell = |listeners: &BTreeSet<ConnId>, words: &[&[u8]]| {
            let mut wording = EncodedMessage::new(words, &total);
            for id in listeners {
                let conn = clients.get_mut(*id).expect("who goes stops listening");
                if db.is_some_and(|db| !conn.may_observe(db)) {
                    continue;
                }
                if skips_core_port && conn.modes.has(Modes::CLUSTER_PORT) {
                    continue;
                }
                let message = wording.in_dialect(conn.proto);
                if !pubsub.tell(conn, message, PushKind::Publication, bytes_max) {
                    over.push(*id);
                }
            }
            heard += listeners.len() as u64;
        };
        if let Some(listeners) = audience.of(publication.space(), channel) {
            let word: &[u8] = if publication.is_shard { b"smessage" } else { b"message" };
            tell(listeners, &[word, channel, message]);
        }
        if !publication.is_shard {
            audience.matching(channel).for_each(|(pattern, listeners)| tell(listeners, &[&b"pmessage"[..], &**pattern, channel, message]));
        }
        drop(audience);
        self.close_over_limit(over);
        heard
    }

    pub(crate) fn close_over_limit(&mut self, over: Vec<ConnId>) {
        for id in over {
            if self.connection(id).is_some() {
                self.executor.metrics.closed_output_over_limit += 1;
                self.close(id);
            }
        }
    }

    /// Sends some of the listeners what they have heard.
    pub(crate) fn flush_subscribers(&mut self) {
        self.pubsub.told_in_turn = 0;
        for _ in 0..LISTENERS_PER_TURN {
            let Some(id) = self.pubsub.listeners.pop_front() else { return };
            let Some(ear) = self.connection(id).and_then(|conn| conn.ear.as_deref_mut()) else { continue };
            ear.is_queued = false;
            if ear.told_bytes() > 0 {
                self.flush(id, &mut Vec::new());
            }
        }
    }

    /// Sends a client what it has heard, as far as its socket takes it. Its replies have left.
    pub(crate) fn flush_subscriber(&mut self, id: ConnId) {
        let mut room = std::mem::take(&mut self.pubsub.room);
        while let Some(conn) = self.connection(id)
            && let Some(burst) = conn.ear.as_deref_mut().and_then(|ear| ear.next_burst(&mut room))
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
        room.clear();
        self.pubsub.room = room;
    }

    /// Lets a client listen, if it does not already. The count for the answer.
    pub(crate) fn subscribe(&mut self, id: ConnId, space: ChannelKind, name: &[u8]) -> usize {
        let Core { clients, pubsub, shared, executor, id: me, .. } = self;
        let conn = clients.get_mut(id).expect("whoever asks is there");
        let ear = conn.ear.get_or_insert_default();
        if !ear.names(space).contains(name) {
            let name = pubsub.audience.write().join(space, &executor.shard.key(name), id, &shared.interest, *me);
            ear.names_mut(space).insert(name);
        }
        let count = ear.count(space);
        conn.mark_listener();
        count
    }

    /// Lets a client listen no longer, if it does. The count for the answer.
    pub(crate) fn unsubscribe(&mut self, id: ConnId, space: ChannelKind, name: &[u8]) -> usize {
        let Core { clients, pubsub, shared, executor, id: me, .. } = self;
        let conn = clients.get_mut(id).expect("whoever asks is there");
        let Some(ear) = conn.ear.as_deref_mut() else { return 0 };
        if ear.names_mut(space).remove(name) {
            pubsub.audience.write().leave(space, &executor.shard.key(name), id, &shared.interest, *me);
        }
        let count = ear.count(space);
        conn.mark_listener();
        count
    }

    /// Ends all of a client's subscriptions without a word.
    pub(crate) fn unsubscribe_all(&mut self, id: ConnId) {
        let Some(ear) = self.connection(id).and_then(|conn| conn.ear.take()) else { return };
        let Core { pubsub, shared, executor, id: me, .. } = self;
        for space in [ChannelKind::Channel, ChannelKind::Pattern, ChannelKind::Shard] {
            for name in ear.names(space) {
                pubsub.audience.write().leave(space, &executor.shard.key(name), id, &shared.interest, *me);
            }
        }
        if let Some(conn) = self.connection(id) {
            conn.mark_listener();
        }
    }
}
