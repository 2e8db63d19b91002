//! Collects an event-loop iteration's messages in outboxes, and publishes them together.
//!
//! The request batches of one publication share a stamp. If core 0 sent the part of an `MSET` for
//! core 1 and kept the part for core 2, the two would get different numbers, and an `MGET` of a
//! third core could run between them. So backpressure applies before a request enters an outbox,
//! and never afterwards.

use super::{Channel, Mesh};
use crate::mesh::batch::{Message, MessageBatch};
use crate::mesh::core_set::CoreSet;
use crate::mesh::sequencer::Stamp;
use crate::request::{Arrival, Departure};
use crate::slot_map::CoreId;
use netio::{Kernel, Wake};
use std::sync::atomic::{Ordering, fence};

/// Maximum message batches kept for reuse.
const SPARE_MAX: usize = 64;
/// The largest batch that is returned to its sender. No core's memory usage includes it.
const RETURNED_BYTES_MAX: usize = 16 * 1024;

impl<W: Wake, M: Message> Mesh<W, M> {
    /// The batch to send to `core` at the end of this iteration.
    #[inline]
    pub fn outbox(&mut self, core: CoreId, channel: Channel) -> &mut MessageBatch<M> {
        self.is_unused = false;
        self.dirty.insert(core);
        &mut self.queues(core, channel).outbox
    }

    /// Adds a message to the [`Mesh::outbox`] for `core`.
    pub fn send(&mut self, core: CoreId, channel: Channel, message: M) {
        self.outbox(core, channel).put_message(message);
    }

    /// Spares the next publication a visit to `core`, if nothing was put into the [`Mesh::outbox`]
    /// after all.
    #[inline]
    pub fn skip_if_empty(&mut self, core: CoreId) {
        let link = &self.links[usize::from(core.0)];
        if !link.needs_wake && link.is_flushed() {
            self.dirty.remove(core);
        }
    }

    /// Whether this core has unpublished requests for itself.
    #[inline]
    pub fn has_local_requests(&mut self) -> bool {
        !self.queues(self.me, Channel::REQUESTS).outbox.is_empty()
    }

    /// Ends an iteration: sends the batches, wakes sleeping receivers, and renews the budget for
    /// receiving. `arrival` is set if requests are being timed.
    #[inline]
    pub fn publish<K: Kernel<Waker = W>>(&mut self, kernel: &mut K, arrival: Option<Arrival>) {
        self.polls.iter_mut().for_each(|poll| poll.bytes = 0);
        self.horizon = None;
        if !self.dirty.is_empty() {
            self.flush_all(kernel, arrival);
        }
    }

    fn flush_all<K: Kernel<Waker = W>>(&mut self, kernel: &mut K, arrival: Option<Arrival>) {
        let dirty = std::mem::take(&mut self.dirty);
        let mut request_targets = CoreSet::default();
        for core in dirty.iter() {
            let [requests, responses] = &self.links[usize::from(core.0)].queues;
            if !requests.outbox.is_empty() {
                request_targets.insert(core);
            }
            if !responses.outbox.is_empty() {
                self.flush(core, Channel::RESPONSES);
            }
        }
        if !request_targets.is_empty() {
            let departure = arrival.map(|arrival| Departure {
                arrival,
                sent_ns: kernel.stamp_ns(),
            });
            self.flush_requests(request_targets, departure);
        }
        // Pairs with the fence in `may_sleep`: either this core sees that the receiver sleeps, or
        // the receiver sees what was sent.
        fence(Ordering::SeqCst);
        for core in dirty.iter() {
            let link = &mut self.links[usize::from(core.0)];
            if std::mem::take(&mut link.needs_wake) {
                let inbox = &self.inboxes[usize::from(core.0)];
                if inbox.is_sleeping.load(Ordering::Relaxed) {
                    let waker = link.waker.as_ref();
                    kernel.wake(waker.expect("wakers are set before the first iteration"));
                }
            }
        }
    }

    /// Gives the requests in the outboxes their place in the request order at once. Their receivers
    /// are woken by the next [`Mesh::publish`].
    pub fn order_requests(&mut self) {
        let has_requests = |core: &CoreId| {
            let [requests, _] = &self.links[usize::from(core.0)].queues;
            !requests.outbox.is_empty()
        };
        let targets: CoreSet = self.dirty.iter().filter(has_requests).collect();
        if !targets.is_empty() {
            self.flush_requests(targets, None);
        }
    }

    /// Sends the request batches for `targets` under one stamp.
    fn flush_requests(&mut self, targets: CoreSet, departure: Option<Departure>) {
        let stamp = Stamp::open();
        for core in targets.iter() {
            let batch = &mut self.queues(core, Channel::REQUESTS).outbox;
            batch.stamp = Some(stamp.clone());
            batch.departure = departure;
            self.flush(core, Channel::REQUESTS);
        }
        self.sequencer.mark_queued(&stamp);
    }

    /// Sends an outbox that is not empty.
    pub(super) fn flush(&mut self, core: CoreId, channel: Channel) {
        let spare = self
            .spare
            .pop()
            .or_else(|| self.inbox(self.me).returned.try_lock().ok()?.take())
            .unwrap_or_default();
        let mut batch = std::mem::replace(&mut self.queues(core, channel).outbox, spare);
        debug_assert!(!batch.is_empty());
        if core != self.me {
            self.messages_sent += batch.len() as u64;
        }
        self.charge(core, channel, &mut batch);
        self.queues(core, channel).sender.send(batch);
        self.inbox(core).ready[channel as usize].insert(self.me);
        self.link(core).needs_wake = core != self.me;
    }

    /// Takes the number of messages sent since the last call.
    pub fn take_messages_sent(&mut self) -> u64 {
        std::mem::take(&mut self.messages_sent)
    }

    /// Keeps a received batch and its list of messages for reuse as an outbox.
    #[inline]
    pub fn keep_spare(&mut self, batch: MessageBatch<M>, messages: Vec<M>) {
        if self.spare.len() < SPARE_MAX {
            self.spare.push(batch);
            self.spare.last_mut().expect("just pushed").reset(messages);
        }
    }

    /// Returns a request batch to its sender, which may get no response batch to reuse instead.
    #[inline]
    pub fn return_batch(&mut self, sender: CoreId, mut batch: MessageBatch<M>, messages: Vec<M>) {
        batch.reset(messages);
        // If the lock is taken, the batch is freed, and the sender allocates another.
        if batch.memory_bytes() <= RETURNED_BYTES_MAX
            && let Ok(mut returned) = self.inbox(sender).returned.try_lock()
        {
            *returned = Some(batch);
        }
    }

    /// Frees half of the spare batches. Called periodically, so that a burst does not count toward
    /// `maxmemory` forever.
    pub fn trim_spare(&mut self) {
        self.spare.truncate(self.spare.len() / 2);
    }
}
