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

use super::{Channel, Mesh};
use crate::mesh::batch::Message;
use netio::Wake;
use std::sync::atomic::{Ordering, fence};

impl<W: Wake, M: Message> Mesh<W, M> {
    /// Announces that this core is about to sleep. Returns `false` if it must not, because work is
    /// pending.
    #[inline(always)]
    pub fn may_sleep(&mut self) -> bool {
        // The only core has no other sender, so it needs neither the flag nor the fence.
        if self.links.len() == 1 {
            self.is_unused = self.is_unused || !self.has_work();
            return self.is_unused;
        }
        self.has_announced_sleep = true;
        self.inbox(self.me)
            .is_sleeping
            .store(true, Ordering::Relaxed);
        fence(Ordering::SeqCst);
        if self.has_work() {
            self.awake();
            return false;
        }
        true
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
        !self.dirty.is_empty()
            || self.may_receive(Channel::REQUESTS)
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
