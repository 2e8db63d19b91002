//! Orders something after the earlier writes of all cores.
//!
//! A *fence* is a [cut](crate::txn::cut) at which every core queues a marker behind its writes. One
//! is in flight at a time, and whatever arrives meanwhile shares the next. A *drain* first waits
//! until no core can write.

use super::Coordinator;
use crate::psync::primary::{Message, PUBLICATION_BYTES_MAX};
use base::request::ReplyHandle;
use base::slot_map::CoreId;
use netio::MonotonicNs;

/// The least time between the fences that only writes need, because each wakes every core.
const FENCE_PERIOD_NS: u64 = 1_000_000;

/// What waits for a fence.
#[derive(Debug)]
pub(super) enum AfterFence {
    /// A replica's subscriber must find the writes that preceded a message, on whichever core.
    Publish(Vec<u8>),
    /// The `WAIT` of this client.
    Wait(CoreId, ReplyHandle),
    /// This client asks for the offset at which the stream has all earlier writes.
    Offset(CoreId, ReplyHandle),
    /// The promotion that this core requested, with the new replication ID.
    Promote(CoreId, String),
    /// The drain with this number is complete.
    Drained(u64),
}

#[derive(Debug, Default)]
pub(super) struct Fences {
    /// What waits for the fence in flight, if there is one.
    current: Option<Vec<AfterFence>>,
    next: Vec<AfterFence>,
    began: MonotonicNs,
    publication_bytes: usize,
    /// The number of the latest drain. Replies to earlier ones are ignored.
    drain_number: u64,
    undrained: u16,
}

impl Fences {
    #[inline]
    pub(super) fn is_active(&self) -> bool {
        self.current.is_some() || !self.next.is_empty()
    }

    pub(super) fn publication_bytes(&self) -> usize {
        self.publication_bytes
    }
}

impl Coordinator {
    /// Adds encoded `PUBLISH` commands to the stream, or drops them if too many are waiting.
    pub(in crate::psync::primary) fn on_publish(&mut self, commands: Vec<u8>) {
        if self.on && self.fences.publication_bytes < PUBLICATION_BYTES_MAX {
            self.fences.publication_bytes += commands.len();
            self.after_fence(AfterFence::Publish(commands));
        }
    }

    pub(in crate::psync::primary) fn on_locate(
        &mut self,
        client_core: CoreId,
        handle: ReplyHandle,
    ) {
        self.after_fence(AfterFence::Offset(client_core, handle));
    }

    pub(super) fn after_fence(&mut self, task: AfterFence) {
        self.fences.next.push(task);
    }

    /// When the next fence must begin. `None` while one is in flight, or none is needed.
    pub(super) fn fence_due(&self) -> Option<MonotonicNs> {
        // The cut must not overtake a `Message::Record`.
        if self.fences.current.is_some() || self.outbox.len > 0 {
            None
        } else if !self.fences.next.is_empty() {
            Some(MonotonicNs(0))
        } else {
            (!self.interval.is_empty()).then(|| MonotonicNs(self.fences.began.0 + FENCE_PERIOD_NS))
        }
    }

    /// Begins a fence if one is due. The caller must then send its cut.
    pub(in crate::psync::primary) fn begin_fence(&mut self) -> bool {
        let is_due = self.fence_due().is_some_and(|due| due <= self.now);
        if is_due {
            self.fences.current = Some(std::mem::take(&mut self.fences.next));
            self.fences.began = self.now;
        }
        is_due
    }

    /// Call when the stream has the writes of all cores before the fence.
    pub(super) fn finish_fence(&mut self) {
        for task in self.fences.current.take().expect("a fence is in flight") {
            match task {
                AfterFence::Publish(commands) => {
                    self.fences.publication_bytes -= commands.len();
                    if self.on {
                        self.unflushed.extend_from_slice(&commands);
                    }
                }
                AfterFence::Wait(client_core, handle) => self.set_wait_offset(client_core, handle),
                AfterFence::Offset(client_core, handle) => {
                    let offset = self.end_offset();
                    self.send(client_core, Message::Located(handle, offset));
                }
                AfterFence::Promote(core, id) => self.finish_promotion(core, id),
                AfterFence::Drained(number) if number != self.fences.drain_number => {}
                AfterFence::Drained(_) if self.demotion.is_some() => self.finish_demotion(),
                AfterFence::Drained(_) => self.await_successor(),
            }
        }
    }

    /// Waits until the stream has the last write. The cores must be about to refuse writes.
    pub(super) fn begin_drain(&mut self) {
        self.fences.drain_number += 1;
        self.fences.undrained = self.core_count;
        let number = self.fences.drain_number;
        self.send_all(|_| Message::Drain(number));
    }

    pub(in crate::psync::primary) fn on_drained(&mut self, number: u64) {
        if number == self.fences.drain_number {
            self.fences.undrained -= 1;
            if self.fences.undrained == 0 {
                self.after_fence(AfterFence::Drained(number));
            }
        }
    }
}
