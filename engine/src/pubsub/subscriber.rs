//! One client's subscriptions and unsent push messages.
//!
//! Subscribers share messages, so a slow client holds only references. Its queue is moved to its
//! output before its next requests run, which keeps replies and messages in order.

use super::order::AttachedPushes;
use super::subscriptions::{ChannelKind, Name};
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The limit for coalescing messages into one send. Larger messages are sent alone.
const BURST_BYTES: usize = 64 * 1024;

/// What one subscription costs besides its name: its entries in the client's set and in the core's
/// table.
const SUBSCRIPTION_BYTES: usize = 192;

/// An encoded message, shared by its recipients.
pub(crate) struct Message {
    bytes: Vec<u8>,
    /// The total size of this core's live messages.
    total: Arc<AtomicUsize>,
}

impl Message {
    /// Counts `bytes` in `total` until the message is dropped.
    pub(crate) fn new(bytes: Vec<u8>, total: &Arc<AtomicUsize>) -> Arc<Message> {
        total.fetch_add(bytes.capacity(), Ordering::Relaxed);
        Arc::new(Message {
            bytes,
            total: total.clone(),
        })
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for Message {
    fn drop(&mut self) {
        self.total
            .fetch_sub(self.bytes.capacity(), Ordering::Relaxed);
    }
}

/// One client's subscriptions and message queue.
#[derive(Default)]
pub struct Subscriber {
    channels: BTreeSet<Name>,
    patterns: BTreeSet<Name>,
    shards: BTreeSet<Name>,
    /// The memory of the subscriptions. A name counts for each of its subscribers.
    subscription_bytes: usize,
    queue: VecDeque<Arc<Message>>,
    queued_push_bytes: usize,
    /// The client is scheduled for a flush.
    pub(crate) is_queued: bool,
    pub(crate) attached: AttachedPushes,
}

impl Subscriber {
    /// The subscribed names of one kind.
    pub(crate) fn names(&self, kind: ChannelKind) -> &BTreeSet<Name> {
        match kind {
            ChannelKind::Channel => &self.channels,
            ChannelKind::Pattern => &self.patterns,
            ChannelKind::Shard => &self.shards,
        }
    }

    /// Records a subscription that the client does not have yet.
    pub(super) fn add(&mut self, kind: ChannelKind, name: Name) {
        self.subscription_bytes += SUBSCRIPTION_BYTES + name.len();
        self.names_mut(kind).insert(name);
    }

    /// Returns whether the client had the subscription.
    pub(super) fn remove(&mut self, kind: ChannelKind, name: &[u8]) -> bool {
        let was_subscribed = self.names_mut(kind).remove(name);
        if was_subscribed {
            self.subscription_bytes -= SUBSCRIPTION_BYTES + name.len();
        }
        was_subscribed
    }

    fn names_mut(&mut self, kind: ChannelKind) -> &mut BTreeSet<Name> {
        match kind {
            ChannelKind::Channel => &mut self.channels,
            ChannelKind::Pattern => &mut self.patterns,
            ChannelKind::Shard => &mut self.shards,
        }
    }

    /// The count in subscription replies. Shard channels are counted separately.
    pub(crate) fn count(&self, kind: ChannelKind) -> usize {
        if kind == ChannelKind::Shard {
            self.shards.len()
        } else {
            self.channels.len() + self.patterns.len()
        }
    }

    /// Whether the client has any subscription.
    pub(crate) fn listens(&self) -> bool {
        self.count(ChannelKind::Channel) + self.count(ChannelKind::Shard) > 0
    }

    /// Queues a message.
    pub(crate) fn queue_push(&mut self, message: &Arc<Message>) {
        self.queued_push_bytes += message.bytes.len();
        self.queue.push_back(message.clone());
    }

    /// The size of the queued messages.
    pub(crate) fn queued_push_bytes(&self) -> usize {
        self.queued_push_bytes
    }

    /// The size of the queued messages, each divided among those that hold it. O(n) in the
    /// messages.
    pub(crate) fn shared_message_bytes(&self) -> usize {
        self.queue
            .iter()
            .map(|message| message.bytes.len() / Arc::strong_count(message))
            .sum()
    }

    /// Memory used by the queue and the subscriptions. The core accounts for the messages
    /// themselves.
    pub(crate) fn memory_bytes(&self) -> usize {
        size_of::<Subscriber>()
            + self.attached.bytes()
            + self.queue.capacity() * size_of::<Arc<Message>>()
            + self.subscription_bytes
    }

    /// The next bytes to send, if any. Several messages are coalesced in `buffer`.
    pub(crate) fn next_burst<'a>(&mut self, buffer: &'a mut Vec<u8>) -> Option<Burst<'a>> {
        let first = self.queue.pop_front()?;
        self.queued_push_bytes -= first.bytes.len();
        let fits = |bytes: usize, next: Option<&Arc<Message>>| {
            next.is_some_and(|next| bytes + next.bytes.len() <= BURST_BYTES)
        };
        if !fits(first.bytes.len(), self.queue.front()) {
            if self.queue.is_empty() {
                // Free the queue's allocation while it is empty.
                self.queue = VecDeque::new();
            }
            return Some(Burst::Shared(first));
        }
        buffer.clear();
        buffer.extend_from_slice(&first.bytes);
        while fits(buffer.len(), self.queue.front()) {
            let next = self.queue.pop_front().expect("the queue is not empty");
            self.queued_push_bytes -= next.bytes.len();
            buffer.extend_from_slice(&next.bytes);
        }
        if self.queue.is_empty() {
            self.queue = VecDeque::new();
        }
        Some(Burst::Own(buffer))
    }

    /// Appends all queued messages to `output`, so that later output follows them.
    pub(crate) fn move_to(&mut self, output: &mut Vec<u8>) {
        for message in std::mem::take(&mut self.queue) {
            output.extend_from_slice(&message.bytes);
        }
        self.queued_push_bytes = 0;
    }
}

/// Bytes for one send.
pub(crate) enum Burst<'a> {
    /// One shared message.
    Shared(Arc<Message>),
    /// Several messages, coalesced for this client.
    Own(&'a [u8]),
}

impl Burst<'_> {
    pub(crate) fn bytes(&self) -> &[u8] {
        match self {
            Burst::Shared(message) => &message.bytes,
            Burst::Own(bytes) => bytes,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_sent_once_in_order_and_freed() {
        let total = Arc::new(AtomicUsize::new(0));
        let mut subscriber = Subscriber::default();
        let sizes = [
            1,
            10,
            BURST_BYTES,
            3,
            BURST_BYTES + 1,
            BURST_BYTES / 2,
            BURST_BYTES / 2 - 1,
            2,
            7,
        ];
        let mut expected = Vec::new();
        for (mark, size) in (0..).zip(sizes) {
            let message = Message::new(vec![mark; size], &total);
            expected.extend_from_slice(message.bytes());
            subscriber.queue_push(&message);
        }
        assert_eq!(subscriber.queued_push_bytes(), expected.len());
        assert!(total.load(Ordering::Relaxed) >= expected.len());
        let mut buffer = Vec::new();
        let mut sent = Vec::new();
        let mut sends = 0;
        while let Some(burst) = subscriber.next_burst(&mut buffer) {
            sent.extend_from_slice(burst.bytes());
            sends += 1;
        }
        assert_eq!((sent == expected, sends), (true, 6));
        assert_eq!(
            (
                subscriber.queued_push_bytes(),
                total.load(Ordering::Relaxed)
            ),
            (0, 0)
        );
    }
}
