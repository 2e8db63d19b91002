//! Pub/sub delivery across cores. The commands are in `commands::pubsub`.
//!
//! Subscriptions live on the connection's core. A message is delivered locally at once, and sent as
//! one shared allocation to the cores that may have subscribers. Push queues are FIFO, so a
//! subscriber gets each publisher's messages once and in order. A publish follows the client's
//! earlier requests in the request order.
//!
//! A message is encoded once per protocol version and core. Slow subscribers block no other client;
//! they are closed at their output limit. Each event-loop iteration flushes a limited number of
//! subscribers, so that a large fan-out does not delay other clients. Messages that accumulate
//! meanwhile are sent together.

mod context;
mod delivery;
pub(crate) mod event_details;
pub(crate) mod group;
mod interest;
pub mod keyspace_events;
mod order;
mod subscriber;
mod subscriptions;
pub mod tracking;

pub(crate) use context::{Action, Context, Envelope, PubsubMessage};
pub use interest::Interest;
pub(crate) use subscriber::Message;
pub use subscriber::Subscriber;
use subscriptions::SharedSubscriptions;
pub(crate) use subscriptions::{ChannelKind, Name};

use crate::net::clients::Clients;
use crate::net::connection::{Connection, Modes};
use base::hashing::HashMap;
use base::request::ReplyHandle;
use base::slot_map::CoreId;
use config::settings::KeyspaceScope;
use netio::ConnId;
use order::PushKind;
use shards::Shard;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use wire::{Proto, Reply};

/// Subscribers flushed per iteration. A send takes several microseconds, mostly in the kernel.
pub(crate) const FLUSHES_PER_ITERATION: usize = 64;

/// The limit of [`Pubsub::subscribed_hashes`].
pub(crate) const NAME_HASHES_MAX: usize = 4096;

/// Deliveries per iteration after which publishers wait for the next.
const DELIVERIES_PER_ITERATION_MAX: usize = 16 * 1024;

/// The limit on messages queued for one congested core; more are dropped. Only sources without
/// backpressure reach it: keyspace notifications and scripts.
const WAITING_BYTES_MAX: usize = 64 * 1024 * 1024;

/// One core's pub/sub state.
pub(crate) struct Pubsub {
    core: CoreId,
    table: Arc<SharedSubscriptions>,
    /// The request whose side effects are being pushed, and the core of its connection.
    cause: Option<(CoreId, ReplyHandle)>,
    held: group::HeldKeys,
    /// Pushes for this core go through its push queue too.
    queues_local_pushes: bool,
    /// Subscribers with unsent messages.
    subscribers: VecDeque<ConnId>,
    /// Publishers awaiting receiver counts from other cores.
    receiver_counts: HashMap<ReplyHandle, ReceiverCount>,
    /// The total size of unsent messages.
    message_bytes: Arc<AtomicUsize>,
    deliveries: usize,
    /// A buffer for coalescing messages.
    buffer: Vec<u8>,
    /// Messages that were dropped because a core did not keep up.
    dropped: u64,
    keyspace_scope: KeyspaceScope,
}

struct ReceiverCount {
    waiting: usize,
    receivers: u64,
}

/// A published message, as sent between cores.
#[derive(Debug)]
pub struct Publication {
    is_shard: bool,
    channel_bytes: usize,
    /// The channel's name, and then the message.
    bytes: Box<[u8]>,
}

impl Publication {
    /// A message for a shard channel, or for an ordinary channel, which patterns also match.
    pub fn new(is_shard: bool, channel: &[u8], message: &[u8]) -> Publication {
        Publication {
            is_shard,
            channel_bytes: channel.len(),
            bytes: [channel, message].concat().into(),
        }
    }

    /// The format between nodes: 1 for a shard channel or else 0, the channel's length as a
    /// little-endian `u32`, channel, message.
    fn encode(&self) -> Vec<u8> {
        [
            &[u8::from(self.is_shard)][..],
            &(self.channel_bytes as u32).to_le_bytes(),
            &self.bytes,
        ]
        .concat()
    }

    fn decode(encoded: &[u8]) -> Option<Publication> {
        let ([kind @ 0..=1, length @ ..], rest) = encoded.split_first_chunk::<5>()? else {
            return None;
        };
        let (channel, message) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
        Some(Publication::new(*kind == 1, channel, message))
    }

    /// The arguments of [`Publication::new`].
    pub(crate) fn parts(&self) -> (bool, &[u8], &[u8]) {
        (self.is_shard, self.channel(), self.message())
    }

    fn channel(&self) -> &[u8] {
        &self.bytes[..self.channel_bytes]
    }

    fn message(&self) -> &[u8] {
        &self.bytes[self.channel_bytes..]
    }

    fn kind(&self) -> ChannelKind {
        if self.is_shard {
            ChannelKind::Shard
        } else {
            ChannelKind::Channel
        }
    }
}

/// A message, encoded lazily for each protocol version.
struct EncodedMessage<'a> {
    words: &'a [&'a [u8]],
    encodings: [Option<Arc<Message>>; 2],
}

impl EncodedMessage<'_> {
    fn for_protocol(&mut self, proto: Proto, total: &Arc<AtomicUsize>) -> &Arc<Message> {
        self.encodings[usize::from(proto == Proto::Resp3)].get_or_insert_with(|| {
            const FRAME_BYTES_MAX: usize = 32;
            let mut bytes = Vec::with_capacity(
                self.words
                    .iter()
                    .map(|word| word.len() + FRAME_BYTES_MAX)
                    .sum(),
            );
            let mut reply = Reply::new(&mut bytes, proto);
            reply.push(self.words.len());
            self.words.iter().for_each(|word| reply.bulk(word));
            Message::new(bytes, total)
        })
    }
}

/// The reply to `PUBLISH`.
fn count_reply(receivers: u64) -> Vec<u8> {
    let mut reply = Vec::new();
    Reply::new(&mut reply, Proto::Resp2).integer(receivers as i64);
    reply
}

impl Pubsub {
    pub(crate) fn new(core: CoreId, interest: &Interest) -> Pubsub {
        Pubsub {
            core,
            table: interest.subscriptions(core).clone(),
            cause: None,
            held: group::HeldKeys::new(),
            queues_local_pushes: false,
            subscribers: VecDeque::new(),
            receiver_counts: HashMap::default(),
            message_bytes: Arc::default(),
            deliveries: 0,
            buffer: Vec::new(),
            dropped: 0,
            keyspace_scope: KeyspaceScope::Cluster,
        }
    }

    pub(crate) fn set_keyspace_scope(&mut self, scope: KeyspaceScope) {
        self.keyspace_scope = scope;
    }

    /// Attributes the following pushes to a request. The caller must restore the returned value
    /// afterwards.
    pub(crate) fn replace_cause(
        &mut self,
        cause: Option<(CoreId, ReplyHandle)>,
    ) -> Option<(CoreId, ReplyHandle)> {
        std::mem::replace(&mut self.cause, cause)
    }

    /// The request that causes the current pushes, if its connection is on `core`.
    pub(crate) fn cause_on(&self, core: CoreId) -> Option<ReplyHandle> {
        self.cause
            .filter(|(conn_core, _)| *conn_core == core)
            .map(|(_, handle)| handle)
    }

    /// Whether a [`group::PushGroup`] may hold pushes about this core's keys.
    #[inline]
    pub(crate) fn has_held_pushes(&self) -> bool {
        !self.held.is_empty()
    }

    /// Wraps encoded bytes in a message that counts toward this core's pub/sub memory.
    pub(crate) fn message(&self, bytes: Vec<u8>) -> Arc<Message> {
        Message::new(bytes, &self.message_bytes)
    }

    /// Messages dropped because another core did not keep up.
    pub(crate) fn dropped(&self) -> u64 {
        self.dropped
    }

    /// The hashes of this core's subscribed names, unless there are too many, and their count.
    pub(crate) fn subscribed_hashes(&self, shard: &Shard, kind: ChannelKind) -> (Vec<u32>, u64) {
        let table = self.table.read();
        let names = || table.names(kind);
        let count = names().count();
        let hashes = if count > NAME_HASHES_MAX {
            Vec::new()
        } else {
            names().map(|name| shard.key(name).hash).collect()
        };
        (hashes, count as u64)
    }

    /// Whether this iteration has delivered so many messages that publishers should wait for the
    /// next.
    pub(crate) fn is_delivery_budget_spent(&self) -> bool {
        self.deliveries >= DELIVERIES_PER_ITERATION_MAX
    }

    /// The total size of unsent messages.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.message_bytes.load(Ordering::Relaxed) + self.buffer.capacity()
    }

    /// Whether any subscriber awaits a flush.
    pub(crate) fn has_work(&self) -> bool {
        !self.subscribers.is_empty()
    }

    /// Renews the delivery budget. Call once per iteration.
    #[inline]
    pub(crate) fn renew_delivery_budget(&mut self) {
        self.deliveries = 0;
    }

    /// Takes the next subscriber that awaits a flush. It may have been closed or flushed since it
    /// was queued.
    #[inline]
    pub(crate) fn next_subscriber(&mut self) -> Option<ConnId> {
        self.subscribers.pop_front()
    }

    /// Adds another core's receiver count for a publication. After the last one, returns the
    /// publisher's reply.
    pub(crate) fn add_receivers(&mut self, handle: ReplyHandle, receivers: u64) -> Option<Vec<u8>> {
        let count = self
            .receiver_counts
            .get_mut(&handle)
            .expect("a receiver count exists until its last core replies");
        count.receivers += receivers;
        count.waiting -= 1;
        if count.waiting > 0 {
            None
        } else {
            self.receiver_counts
                .remove(&handle)
                .map(|count| count_reply(count.receivers))
        }
    }

    /// Sends the pushes that were held for a blocking request, because it stays blocked.
    pub(crate) fn release_pushes(&mut self, clients: &mut Clients, handle: ReplyHandle) {
        if let Some(conn) = clients.get_mut(handle.conn)
            && let Some(pushes) = conn
                .ear
                .as_deref_mut()
                .and_then(|subscriber| subscriber.attached.take(handle.sequence))
        {
            // They were checked against the output limit when they were held.
            self.enqueue(conn, &self.message(pushes), PushKind::Publication, 0);
        }
    }

    /// Queues a message for a client. Returns `false` if the client now exceeds its output limit.
    fn enqueue(
        &mut self,
        conn: &mut Connection,
        message: &Arc<Message>,
        kind: PushKind,
        bytes_max: usize,
    ) -> bool {
        self.deliveries += 1;
        if conn.modes.has(Modes::CLOSE_AFTER_REPLY) {
            return true;
        }
        let cause = self
            .cause_on(self.core)
            .filter(|handle| handle.conn == conn.id)
            .map(|handle| handle.sequence);
        let (waiting, is_new) = conn
            .attach_push(message.bytes(), kind, cause)
            .map_or_else(|| conn.queue_push(message), |bytes| (bytes, false));
        if is_new {
            self.subscribers.push_back(conn.id);
        }
        bytes_max == 0 || waiting <= bytes_max
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damaged_peer_messages_are_rejected_or_round_trip() {
        let encoded = Publication::new(true, b"channel", b"message").encode();
        assert_eq!(Publication::decode(&encoded).unwrap().message(), b"message");
        for (position, byte) in
            (0..encoded.len()).flat_map(|position| (0..=255).map(move |byte| (position, byte)))
        {
            let mut damaged = encoded.clone();
            damaged[position] = byte;
            for input in [&damaged[..], &damaged[..position]] {
                assert!(Publication::decode(input).is_none_or(|decoded| decoded.encode() == input));
            }
        }
    }
}
