//! Push messages: pub/sub messages and invalidations.
//!
//! They bypass the batches. Each core has one multi-producer queue for them, which is written at
//! once. A push is therefore queued before any client or core can learn of the write that caused
//! it, and a receiver that drains its pushes before each batch delivers them in causal order.
//!
//! The queue itself is unbounded. A sender that finds it congested stalls the publisher.

use super::Mesh;
use crate::mesh::batch::{BATCH_BYTES_TARGET, BATCHES_IN_FLIGHT_MAX, Message};
use crate::mesh::core_set::CoreSet;
use crate::request::ReplyHandle;
use crate::slot_map::CoreId;
use netio::Wake;
use std::sync::atomic::{Ordering, fence};

/// Queued push bytes above which a core counts as congested: as much as a full queue of batches.
const PUSH_BYTES_CONGESTED: usize = BATCHES_IN_FLIGHT_MAX * BATCH_BYTES_TARGET;

/// A message that is delivered ahead of all batches.
pub struct Push<M> {
    pub from: CoreId,
    pub message: M,
    /// The receiver's request that caused it, if any.
    pub cause: Option<ReplyHandle>,
    /// What it adds to [`Mesh::push_bytes`].
    bytes: usize,
}

impl<W: Wake, M: Message> Mesh<W, M> {
    /// Sends a [`Push`] that references `bytes` of data. The caller must bound
    /// [`Mesh::push_bytes`].
    pub fn push(&mut self, core: CoreId, message: M, cause: Option<ReplyHandle>, bytes: usize) {
        let inbox = self.inbox(core);
        let bytes = bytes + size_of::<Push<M>>();
        // Before the push is visible, so that the receiver's subtraction cannot underflow.
        let queued_bytes = inbox.push_bytes.fetch_add(bytes, Ordering::SeqCst) + bytes;
        let push = Push {
            from: self.me,
            message,
            cause,
            bytes,
        };
        if inbox.pushes.send(push).is_err() {
            // That core has shut down, and has no clients left. It must not look congested.
            inbox.push_bytes.store(0, Ordering::SeqCst);
        }
        let link = &mut self.links[usize::from(core.0)];
        let is_remote = core != self.me;
        link.needs_wake = is_remote;
        if queued_bytes > PUSH_BYTES_CONGESTED {
            self.backlogged.insert(core);
        }
        self.is_unused = false;
        self.dirty.insert(core);
        self.messages_sent += u64::from(is_remote);
    }

    /// The size of the pushes that are queued for `core`.
    #[inline]
    pub fn push_bytes(&self, core: CoreId) -> usize {
        self.inbox(core).push_bytes.load(Ordering::SeqCst)
    }

    /// The next push, if `bytes_left` is positive. Its size is deducted.
    pub fn next_push(&mut self, bytes_left: &mut usize) -> Option<Push<M>> {
        if *bytes_left == 0 {
            return None;
        }
        let push = self.pushes.try_recv().ok()?;
        *bytes_left = bytes_left.saturating_sub(push.bytes);
        let inbox = self.inbox(self.me);
        let bytes_before = inbox.push_bytes.fetch_sub(push.bytes, Ordering::SeqCst);
        if bytes_before > PUSH_BYTES_CONGESTED && bytes_before - push.bytes <= PUSH_BYTES_CONGESTED
        {
            self.notify_push_waiters();
        }
        Some(push)
    }

    /// Whether `core` is congested with pushes. If so, it notifies this core when that ends.
    pub fn has_push_backlog(&mut self, core: CoreId) -> bool {
        if self.push_bytes(core) <= PUSH_BYTES_CONGESTED {
            return false;
        }
        self.inbox(core).push_waiters.insert(self.me);
        // Pairs with the fence below: either this core sees that the congestion has ended, or the
        // receiver sees the waiter.
        fence(Ordering::SeqCst);
        self.push_bytes(core) > PUSH_BYTES_CONGESTED
    }

    #[cold]
    fn notify_push_waiters(&mut self) {
        fence(Ordering::SeqCst);
        let mut waiters = CoreSet::default();
        self.inbox(self.me).push_waiters.drain_into(&mut waiters);
        waiters.iter().for_each(|core| self.notify(core));
    }
}
