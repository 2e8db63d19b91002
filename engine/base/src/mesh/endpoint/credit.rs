//! Backpressure for each destination, by credits.
//!
//! A queue never refuses a batch. Instead, the sender counts the bytes that it has queued, and the
//! receiver returns them as it takes each batch. A destination is *congested* while its credit is
//! used up. The engine then stalls the connections that need that core, and no others.
//!
//! A sender that waits for credit sleeps. Once half of the credit is used, each batch asks its
//! receiver for a wakeup. The batch that uses up the credit is one of those, so a wakeup follows
//! every wait. Below that mark, the sender reads no shared counter and the receiver wakes nobody.

use super::{Channel, Mesh};
use crate::fault_injection::{Bug, is_injected};
use crate::mesh::batch::{BATCH_BYTES_TARGET, BATCHES_IN_FLIGHT_MAX, Message, MessageBatch};
use crate::slot_map::CoreId;
use netio::Wake;
use std::sync::atomic::Ordering;

/// The credit of one queue.
pub(super) const CREDIT_BYTES: u64 = (BATCHES_IN_FLIGHT_MAX * BATCH_BYTES_TARGET) as u64;
/// Credit is charged in these units, so that a batch's share fits in 16 bits.
const UNIT_BYTES: u64 = 16;
const _: () = assert!(BATCH_BYTES_TARGET as u64 / UNIT_BYTES <= u16::MAX as u64);

/// The sender's account of one queue. Both totals only grow.
#[derive(Default)]
pub(super) struct Credit {
    sent_bytes: u64,
    /// The receiver's total when it was last read. It may be behind, which only hides credit.
    returned_bytes: u64,
}

impl Credit {
    #[inline]
    fn used_bytes(&self) -> u64 {
        self.sent_bytes - self.returned_bytes
    }
}

impl<W: Wake, M: Message> Mesh<W, M> {
    /// Whether backpressure applies to requests for `core`. If so, this core is woken when that
    /// ends.
    #[inline]
    pub fn is_congested(&mut self, core: CoreId) -> bool {
        self.has_used(core, Channel::REQUESTS, self.credit_bytes)
    }

    /// Whether `core` is congested with this core's requests or pushes. If so, this core is woken
    /// when that may have ended.
    pub fn is_backlogged(&mut self, core: CoreId) -> bool {
        self.is_congested(core) || self.has_push_backlog(core)
    }

    /// Whether any core [is backlogged](Mesh::is_backlogged).
    #[inline]
    pub fn any_congested(&mut self) -> bool {
        !self.backlogged.is_empty() && self.review_backlogged()
    }

    #[cold]
    fn review_backlogged(&mut self) -> bool {
        for core in self.backlogged.iter() {
            if !self.is_backlogged(core) {
                self.backlogged.remove(core);
            }
        }
        !self.backlogged.is_empty()
    }

    /// Replaces the credit of this core's queues, so that a test can reach it with little data.
    pub fn set_credit_bytes(&mut self, bytes: u64) {
        assert!(bytes > 0, "an empty queue is never congested");
        self.credit_bytes = bytes;
    }

    /// Whether `core` has not taken enough responses for this core to produce more.
    #[inline]
    pub(super) fn lacks_response_credit(&mut self, core: CoreId) -> bool {
        self.has_used(core, Channel::RESPONSES, self.credit_bytes)
    }

    /// Whether the queue to `core` holds at least this much.
    #[inline]
    fn has_used(&mut self, core: CoreId, channel: Channel, bytes: u64) -> bool {
        self.queues(core, channel).credit.used_bytes() >= bytes
            && self.read_used_bytes(core, channel) >= bytes
    }

    #[cold]
    fn read_used_bytes(&mut self, core: CoreId, channel: Channel) -> u64 {
        let returned = &self.inbox(core).returned_bytes[usize::from(self.me.0)][channel as usize];
        let returned_bytes = returned.load(Ordering::Acquire);
        let credit = &mut self.queues(core, channel).credit;
        credit.returned_bytes = returned_bytes;
        credit.used_bytes()
    }

    /// Charges a batch that is about to be queued for `core`.
    #[inline]
    pub(super) fn charge(&mut self, core: CoreId, channel: Channel, batch: &mut MessageBatch<M>) {
        let half_bytes = self.credit_bytes / 2;
        if self.has_used(core, channel, half_bytes) {
            // It will wait, and a reused batch can be far larger than its contents.
            batch.shrink_to_fit();
        }
        // With this limit, one large value does not use up the credit and make the next one wait.
        let bytes = (batch.memory_bytes() + size_of_val(batch)).min(BATCH_BYTES_TARGET);
        let units = (bytes as u64).div_ceil(UNIT_BYTES);
        batch.credit_units = units as u16;
        self.queues(core, channel).credit.sent_bytes += units * UNIT_BYTES;
        batch.wakes_sender = self.has_used(core, channel, half_bytes);
        if batch.wakes_sender && channel == Channel::REQUESTS {
            self.backlogged.insert(core);
        }
    }

    /// Returns the credit of a batch that this core has taken from `sender`.
    #[inline]
    pub(super) fn return_credit(
        &mut self,
        sender: CoreId,
        channel: Channel,
        batch: &MessageBatch<M>,
    ) {
        let returned = &self.inbox(self.me).returned_bytes[usize::from(sender.0)][channel as usize];
        // Only this core writes the total, so the addition need not be atomic.
        let bytes = u64::from(batch.credit_units) * UNIT_BYTES;
        returned.store(returned.load(Ordering::Relaxed) + bytes, Ordering::Release);
        if batch.wakes_sender && !is_injected(Bug::CreditReturnedSilently) {
            self.notify(sender);
        }
    }

    /// Makes `core` run another iteration, in which it sees this core's earlier writes.
    #[cold]
    pub(super) fn notify(&mut self, core: CoreId) {
        // The bit keeps a core awake that is about to sleep. It is harmless without a batch.
        self.inbox(core).ready[Channel::RESPONSES as usize].insert(self.me);
        self.link(core).needs_wake = core != self.me;
        self.dirty.insert(core);
    }
}
