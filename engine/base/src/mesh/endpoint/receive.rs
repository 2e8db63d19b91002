//! Receives batches, within a budget for each event-loop iteration.
//!
//! Responses are taken from each sender in turn. Requests are merged by their number in the request
//! order: each sender's queue is already sorted, so a heap of the queues' heads, the *backlog*,
//! yields the oldest batch.
//!
//! For example, core 2 reads the horizon 8. Core 0 has queued batches 5 and 10 for it, and core 1
//! has queued 7. The backlog starts as {5, 7}. Taking 5 loads core 0's next head, 10, which is
//! beyond the horizon: batch 9 may come from a sender that core 2 has not seen yet. So this
//! iteration executes 5 and 7, and leaves 10 for the next horizon.

use super::{Channel, Mesh, Poll};
use crate::fault_injection::{Bug, is_injected};
use crate::mesh::batch::{Message, MessageBatch};
use crate::slot_map::CoreId;
use netio::Wake;
use std::cmp::Reverse;

/// Bytes received per channel and iteration. The last batch may exceed it.
const POLL_BYTES_MAX: usize = 1024 * 1024;

const REQUESTS: usize = Channel::REQUESTS as usize;
const RESPONSES: usize = Channel::RESPONSES as usize;

impl Poll {
    fn charge<M: Message>(&mut self, batch: &MessageBatch<M>) {
        self.bytes += batch.weight_bytes() + batch.len() * size_of::<M>();
    }
}

impl<W: Wake, M: Message> Mesh<W, M> {
    /// The next response batch and its sender, within the budget that [`Mesh::publish`] renews.
    #[inline]
    pub fn next_responses(&mut self) -> Option<(CoreId, MessageBatch<M>)> {
        if self.may_receive(Channel::RESPONSES) {
            self.receive_responses()
        } else {
            None
        }
    }

    /// Whether any sender has announced a batch that has not been received.
    #[inline(always)]
    pub(super) fn may_receive(&self, channel: Channel) -> bool {
        !self.polls[channel as usize].ready.is_empty()
            || !self.inbox(self.me).ready[channel as usize].is_empty()
    }

    fn receive_responses(&mut self) -> Option<(CoreId, MessageBatch<M>)> {
        let poll = &mut self.polls[RESPONSES];
        // Senders write the shared bitmap, so it is read only for the first batch of an iteration
        // and when the known senders are exhausted.
        if poll.bytes == 0 || poll.ready.is_empty() {
            let inbox = &self.inboxes[usize::from(self.me.0)];
            inbox.ready[RESPONSES].drain_into(&mut poll.ready);
        }
        while poll.bytes < POLL_BYTES_MAX && !poll.ready.is_empty() {
            let core = poll.ready.take_next(poll.cursor)?;
            let receiver = &mut self.links[usize::from(core.0)].queues[RESPONSES].receiver;
            // A sender sets its bit after it has queued a batch, which may be taken by then.
            let Some(batch) = receiver.receive() else {
                continue;
            };
            if !receiver.is_empty() {
                poll.ready.insert(core);
            }
            poll.cursor = core.0 + 1;
            poll.charge(&batch);
            self.return_credit(core, Channel::RESPONSES, &batch);
            return Some((core, batch));
        }
        None
    }

    /// The next request batch in the request order, within the same budget. It waits while its
    /// sender's response queue has no credit.
    #[inline]
    pub fn next_requests(&mut self) -> Option<(CoreId, MessageBatch<M>)> {
        let core = self.find_backlog()?;
        self.receive_requests(core)
    }

    /// Takes the batch at the top of the backlog, which `core` has sent.
    fn receive_requests(&mut self, core: CoreId) -> Option<(CoreId, MessageBatch<M>)> {
        if self.polls[REQUESTS].bytes >= POLL_BYTES_MAX {
            return None;
        }
        if self.queues(core, Channel::RESPONSES).outbox.is_full() {
            self.flush(core, Channel::RESPONSES);
        }
        // More requests would grow the response queue without limit. Other senders wait too,
        // because their batches come later in the order. The wait ends, since `core` always
        // receives responses.
        if self.lacks_response_credit(core) {
            self.unanswerable = Some(core);
            return None;
        }
        self.unanswerable = None;
        let batch = self.link(core).head.take()?;
        let oldest = self.backlog.pop();
        debug_assert!(oldest.is_some_and(|Reverse((_, sender))| sender == core));
        self.load_head(core);
        self.polls[REQUESTS].charge(&batch);
        self.return_credit(core, Channel::REQUESTS, &batch);
        Some((core, batch))
    }

    /// The sender of the oldest request batch within the horizon. The first call after a
    /// publication reads a new horizon.
    #[inline(always)]
    pub fn find_backlog(&mut self) -> Option<CoreId> {
        if self.horizon.is_none() {
            // The horizon is read first. A sender sets its ready bit before its batch is numbered,
            // so the bitmap then has the sender of every batch within the horizon.
            self.horizon = Some(self.sequencer.horizon());
            if self.may_receive(Channel::REQUESTS) {
                self.load_heads();
            }
        }
        self.backlog.peek().map(|Reverse((_, core))| *core)
    }

    /// Rebuilds the backlog for a new horizon.
    fn load_heads(&mut self) {
        let ready = &mut self.polls[REQUESTS].ready;
        self.inboxes[usize::from(self.me.0)].ready[REQUESTS].drain_into(ready);
        self.backlog.clear();
        let senders = *ready;
        senders.iter().for_each(|core| self.load_head(core));
    }

    /// Adds the oldest request batch of `core` to the backlog, if it is within the horizon.
    fn load_head(&mut self, core: CoreId) {
        let link = &mut self.links[usize::from(core.0)];
        if link.head.is_none() {
            link.head = link.queues[REQUESTS].receiver.receive();
        }
        let stamp = link.head.as_ref().and_then(|batch| batch.stamp.as_ref());
        debug_assert_eq!(
            stamp.is_some(),
            link.head.is_some(),
            "requests have a stamp"
        );
        let Some(stamp) = stamp else {
            self.polls[REQUESTS].ready.remove(core);
            return;
        };
        let number = self.sequencer.number(stamp);
        // The sender stays ready, so the next horizon examines this batch again.
        if Some(number) > self.horizon {
            return;
        }
        let position = if is_injected(Bug::BatchesUnordered) {
            0
        } else {
            number
        };
        self.backlog.push(Reverse((position, core)));
    }

    /// Whether this core has yet to execute requests whose effects on other shards a client may
    /// already have seen.
    #[inline]
    pub fn has_backlog(&self) -> bool {
        !self.backlog.is_empty()
    }

    /// Announces that this core's clock has reached `time_ms`, so that later publications carry at
    /// least that time. Returns the timestamp of the oldest request batch that was published before
    /// and has not been received.
    pub fn announce_time(&mut self, time_ms: u64) -> Option<u64> {
        self.sequencer.announce(time_ms);
        // A new horizon covers every publication with an earlier time.
        self.horizon = None;
        let oldest_ms = self.find_backlog().map(|_| self.ordered_time_ms());
        // Requests need a horizon that is read after this iteration's responses.
        self.horizon = None;
        oldest_ms
    }

    /// Withdraws the announcements of later times. A core whose clock is still ahead renews them.
    pub fn rewind_time(&self, time_ms: u64) {
        self.sequencer.rewind(time_ms);
    }

    /// The latest time that any core has announced.
    pub fn latest_time_ms(&self) -> u64 {
        self.sequencer.time_ms(self.sequencer.horizon())
    }

    /// The timestamp of the next request batch. Without a backlog, the latest time that no request
    /// batch can precede.
    #[inline(always)]
    pub fn ordered_time_ms(&mut self) -> u64 {
        self.find_backlog();
        let oldest = self.backlog.peek().map(|Reverse((number, _))| *number);
        let number = oldest.or(self.horizon).unwrap_or(0);
        self.sequencer.time_ms(number)
    }
}
