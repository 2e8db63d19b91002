//! One client's subscriptions and unsent push messages.
//!
//! Subscribers share messages, so a slow client holds only references. Its queue is moved to its output before its next requests
//! run, which keeps replies and messages in order.

use super::order::AttachedPushes;
use super::subscriptions::{ChannelKind, Name};
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The limit for coalescing messages into one send. Larger messages are sent alone.
const BURST_BYTES: usize = 64 * 1024;

/// An encoded message, shared by its recipients.
pub(crate) struct Message {
    bytes: Vec<u8>,
    /// The total size of this core's live messages.
    total: Arc<AtomicUsize>,
}

impl Message {
    /// Counts `bytes` in `total` as long as anybody is to hear them.
    pub(crate) fn new(bytes: Vec<u8>, total: &Arc<AtomicUsize>) -> Arc<Message> {
        total.fetch_add(bytes.capacity(), Ordering::Relaxed);
        Arc::new(Message { bytes, total: total.clone() })
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for Message {
    fn drop(&mut self) {
        self.total.fetch_sub(self.bytes.capacity(), Ordering::Relaxed);
    }
}

/// One client's subscriptions and message queue.
#[derive(Default)]
pub struct Subscriber {
    channels: BTreeSet<Name>,
    patterns: BTreeSet<Name>,
    shards: BTreeSet<Name>,
    told: VecDeque<Arc<Message>>,
    told_bytes: usize,
    /// The client is scheduled for a flush.
    pub(crate) is_queued: bool,
    pub(crate) attached: AttachedPushes,
}

impl Subscriber {
    /// What it listens to.
    pub(crate) fn names(&self, space: ChannelKind) -> &BTreeSet<Name> {
        match space {
            ChannelKind::Channel => &self.channels,
            ChannelKind::Pattern => &self.patterns,
            ChannelKind::Shard => &self.shards,
        }
    }

    pub(super) fn names_mut(&mut self, space: ChannelKind) -> &mut BTreeSet<Name> {
        match space {
            ChannelKind::Channel => &mut self.channels,
            ChannelKind::Pattern => &mut self.patterns,
            ChannelKind::Shard => &mut self.shards,
        }
    }

    /// The number in the answers to its subscriptions: shard channels are counted on their own.
    pub(crate) fn count(&self, space: ChannelKind) -> usize {
        if space == ChannelKind::Shard { self.shards.len() } else { self.channels.len() + self.patterns.len() }
    }

    /// Whether it listens to anything.
    pub(crate) fn listens(&self) -> bool {
        self.count(ChannelKind::Channel) + self.count(ChannelKind::Shard) > 0
    }

    /// Puts a message in line.
    pub(crate) fn hear(&mut self, message: &Arc<Message>) {
        self.told_bytes += message.bytes.len();
        self.told.push_back(message.clone());
    }

    /// Bytes in line.
    pub(crate) fn told_bytes(&self) -> usize {
        self.told_bytes
    }

    /// Bytes of the line itself and of what it listens to; messages and names are counted by the core.
    pub(crate) fn memory_bytes(&self) -> usize {
        let names = self.count(ChannelKind::Channel) + self.count(ChannelKind::Shard);
        size_of::<Subscriber>() + self.attached.bytes() + (self.told.capacity() + 2 * names) * size_of::<Name>()
    }

    /// The next bytes to be sent, put together in `room` unless they are one message's; `None` if there are none.
    pub(crate) fn next_burst<'a>(&mut self, room: &'a mut Vec<u8>) -> Option<Burst<'a>> {
        let first = self.told.pop_front()?;
        self.told_bytes -= first.bytes.len();
        let fits = |bytes: usize, next: Option<&Arc<Message>>| next.is_some_and(|next| bytes + next.bytes.len() <= BURST_BYTES);
        if !fits(first.bytes.len(), self.told.front()) {
            if self.told.is_empty() {
                // Who has heard everything owns no line.
                self.told = VecDeque::new();
            }
            return Some(Burst::Shared(first));
        }
        room.clear();
        room.extend_from_slice(&first.bytes);
        while fits(room.len(), self.told.front()) {
            let next = self.told.pop_front().expect("just seen");
            self.told_bytes -= next.bytes.len();
            room.extend_from_slice(&next.bytes);
        }
        if self.told.is_empty() {
            self.told = VecDeque::new();
        }
        Some(Burst::Own(room))
    }

    /// Moves everything in line behind `output`, because something is to come after it.
    pub(crate) fn move_to(&mut self, output: &mut Vec<u8>) {
        for message in std::mem::take(&mut self.told) {
            output.extend_from_slice(&message.bytes);
        }
        self.told_bytes = 0;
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
    fn what_was_told_is_sent_once_in_order_and_then_forgotten() {
        let total = Arc::new(AtomicUsize::new(0));
        let mut ear = Subscriber::default();
        let sizes = [1, 10, BURST_BYTES, 3, BURST_BYTES + 1, BURST_BYTES / 2, BURST_BYTES / 2 - 1, 2, 7];
        let mut expected = Vec::new();
        for (mark, size) in (0..).zip(sizes) {
            let message = Message::new(vec![mark; size], &total);
            expected.extend_from_slice(message.bytes());
            ear.hear(&message);
        }
        assert_eq!(ear.told_bytes(), expected.len());
        assert!(total.load(Ordering::Relaxed) >= expected.len());
        let (mut room, mut sent, mut sends) = (Vec::new(), Vec::new(), 0);
        while let Some(burst) = ear.next_burst(&mut room) {
            sent.extend_from_slice(burst.bytes());
            sends += 1;
        }
        assert_eq!((sent == expected, sends), (true, 6));
        assert_eq!((ear.told_bytes(), total.load(Ordering::Relaxed)), (0, 0));
    }
}
