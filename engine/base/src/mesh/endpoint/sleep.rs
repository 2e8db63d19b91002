//! Lets an idle core block in the kernel without missing a message.
//!
//! | Receiver, in [`Mesh::may_sleep`] | Sender, in [`Mesh::publish`] |
//! | --- | --- |
//! | Sets its sleeping flag | Queues a batch and sets its ready bit |
//! | Fence | Fence |
//! | Stays awake if a ready bit is set | Wakes the receiver if its flag is set |
//!
//! One of the fences comes first, so at least one side sees the other's write. A busy receiver
//! costs the sender no system call.
//!
//! A core also sleeps while it has requests that it cannot run yet. Whatever ends that wait wakes
//! it: returned credit, or the commit that ends WAL backpressure.

use super::{Channel, Mesh};
use crate::mesh::batch::Message;
use netio::Wake;
use std::sync::atomic::{Ordering, fence};

impl<W: Wake, M: Message> Mesh<W, M> {
    /// Announces that this core is about to sleep. Returns `false` if it must not, because work is
    /// pending. Queued requests count only if the caller `accepts_requests`.
    /// That is asked after the fence, so it may read what a sender has written before publishing.
    #[inline(always)]
    pub fn may_sleep(&mut self, accepts_requests: impl FnOnce() -> bool) -> bool {
        // The only core has no other sender, so it needs neither the flag nor the fence.
        if self.links.len() == 1 {
            self.is_unused = self.is_unused || !self.has_work();
            return self.is_unused || !self.can_progress(accepts_requests);
        }
        self.has_announced_sleep = true;
        self.inbox(self.me)
            .is_sleeping
            .store(true, Ordering::Relaxed);
        fence(Ordering::SeqCst);
        if self.can_progress(accepts_requests) {
            self.awake();
            return false;
        }
        true
    }

    /// Whether the next iteration would receive or send a message.
    #[inline(always)]
    fn can_progress(&mut self, accepts_requests: impl FnOnce() -> bool) -> bool {
        if self.has_work_besides_requests() {
            return true;
        }
        self.may_receive(Channel::REQUESTS)
            && accepts_requests()
            && self
                .unanswerable
                .is_none_or(|core| !self.lacks_response_credit(core))
    }

    /// Clears this core's sleeping flag.
    #[inline]
    pub fn awake(&mut self) {
        // Senders read that cache line, so it is written only if it changes.
        if std::mem::take(&mut self.has_announced_sleep) {
            self.inbox(self.me)
                .is_sleeping
                .store(false, Ordering::Relaxed);
        }
    }

    /// Whether any message is waiting to be received or sent.
    #[inline(always)]
    pub fn has_work(&mut self) -> bool {
        self.has_work_besides_requests() || self.may_receive(Channel::REQUESTS)
    }

    #[inline(always)]
    fn has_work_besides_requests(&self) -> bool {
        !self.dirty.is_empty()
            || self.may_receive(Channel::RESPONSES)
            || self.push_bytes(self.me) > 0
    }

    /// Whether there is certainly nothing to receive or publish, which is usual on a server with
    /// one core.
    #[inline]
    pub fn is_unused(&self) -> bool {
        self.is_unused
    }
}
