//! Collects an event-loop iteration's messages in outboxes, and publishes them together.
//!
//! Response batches are independent, and each leaves as soon as its queue has capacity. Request
//! batches leave all at once or not at all. If core 0 sent the part of an `MSET` for core 1 while
//! the part for core 2 stayed behind a full queue, the two would get different numbers, and an
//! `MGET` of a third core could run between them.

use super::{Channel, Mesh, Queues};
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
    #[doc(hidden)]
    pub fn send(&mut self, core: CoreId, channel: Channel, message: M) {
        self.outbox(core, channel).put_message(message);
    }

    /// Spares the next publication a visit to `core`, if nothing was put into the [`Mesh::outbox`]
    /// after all.
    #[doc(hidden)]
    #[inline]
    pub fn skip_if_empty(&mut self, core: CoreId) {
        let link = &self.links[usize::from(core.0)];
        if !link.needs_wake && !link.has_pushed && link.is_flushed() {
            self.dirty.remove(core);
        }
    }

    /// Whether this core has unpublished requests for itself.
    #[inline]
    pub fn has_local_requests(&mut self) -> bool {
        !self.queues(self.me, Channel::REQUESTS).outbox.is_empty()
    }

    /// Whether the request queue to `core` can take this iteration's batch.
    #[doc(hidden)]
    pub fn can_publish_to(&mut self, core: CoreId) -> bool {
        !self.is_blocked && !self.queues(core, Channel::REQUESTS).sender.is_full()
    }

    /// Whether backpressure applies: both the request batch and the queue to `core` are full.
    #[inline]
    pub fn is_congested(&mut self, core: CoreId) -> bool {
        self.queues(core, Channel::REQUESTS).outbox.is_full() && !self.can_publish_to(core)
    }

    /// Whether any core is congested with this core's requests or pushes.
    #[inline]
    pub fn any_congested(&mut self) -> bool {
        self.dirty
            .iter()
            .any(|core| self.is_congested(core) || self.has_push_backlog(core))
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
        let dirty = self.dirty;
        let mut request_targets = CoreSet::default();
        self.is_blocked = false;
        for core in dirty.iter() {
            let [requests, responses] = &mut self.links[usize::from(core.0)].queues;
            if !requests.outbox.is_empty() {
                request_targets.insert(core);
                self.is_blocked |= requests.sender.is_full();
            }
            if !responses.outbox.is_empty() {
                self.flush(core, Channel::RESPONSES);
            }
        }
        if !self.is_blocked && !request_targets.is_empty() {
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
            let has_push_backlog = self.has_push_backlog(core);
            let link = &mut self.links[usize::from(core.0)];
            // Otherwise the destination stays dirty. That keeps this core awake to try again,
            // because a receiver does not report that its queue has capacity.
            if !has_push_backlog && link.is_flushed() {
                link.has_pushed = false;
                self.dirty.remove(core);
            }
            if std::mem::take(&mut link.needs_wake) {
                let inbox = &self.inboxes[usize::from(core.0)];
                if inbox.is_sleeping.load(Ordering::Relaxed) {
                    let waker = link.waker.as_ref();
                    kernel.wake(waker.expect("wakers are set before the first iteration"));
                }
            }
        }
    }

    /// Sends the request batches for `targets` under one stamp. None of their queues may be full.
    fn flush_requests(&mut self, targets: CoreSet, departure: Option<Departure>) {
        let stamp = Stamp::open();
        for core in targets.iter() {
            let batch = &mut self.queues(core, Channel::REQUESTS).outbox;
            batch.stamp = Some(stamp.clone());
            batch.departure = departure;
            // Only this core fills the queue, so it still has the capacity that the caller saw.
            let is_sent = self.flush(core, Channel::REQUESTS);
            debug_assert!(is_sent, "a publication is all or nothing");
        }
        self.sequencer.mark_queued(&stamp);
    }

    /// Sends an outbox, unless it is empty. Returns `false` if it must wait because the queue is
    /// full.
    pub(super) fn flush(&mut self, core: CoreId, channel: Channel) -> bool {
        let queues = self.queues(core, channel);
        if queues.outbox.is_empty() || queues.sender.is_full() {
            return queues.outbox.is_empty();
        }
        let count = queues.outbox.len() as u64;
        self.messages_sent += if core == self.me { 0 } else { count };
        let spare = self
            .spare
            .pop()
            .or_else(|| self.inbox(self.me).returned.try_lock().ok()?.take())
            .unwrap_or_default();
        let Queues { sender, outbox, .. } = self.queues(core, channel);
        let batch = std::mem::replace(outbox, spare);
        assert!(sender.send(batch).is_ok(), "the queue is not full");
        self.inbox(core).ready[channel as usize].insert(self.me);
        self.link(core).needs_wake = core != self.me;
        true
    }

    /// Takes the number of messages sent since the last call.
    pub fn take_messages_sent(&mut self) -> u64 {
        std::mem::take(&mut self.messages_sent)
    }

    /// Keeps a received batch and its list of messages for reuse as an outbox.
    #[doc(hidden)]
    #[inline]
    pub fn keep_spare(&mut self, batch: MessageBatch<M>, messages: Vec<M>) {
        if self.spare.len() < SPARE_MAX {
            self.spare.push(batch);
            self.spare.last_mut().expect("just pushed").reset(messages);
        }
    }

    /// Returns a request batch to its sender, which may get no response batch to reuse instead.
    #[doc(hidden)]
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
