//! Orders something after the earlier writes of all cores.
//!
//! A *fence* asks every core to queue a marker behind its writes. One is in flight at a time, and
//! whatever arrives meanwhile shares the next. A *drain* first waits until no core can write.

use super::Coordinator;
use crate::psync::primary::{Message, PUBLICATION_BYTES_MAX};
use base::request::ReplyHandle;
use base::slot_map::CoreId;

/// What waits for a fence.
#[derive(Debug)]
pub(super) enum AfterFence {
    /// A replica's subscriber must find the writes that preceded a message, on whichever core.
    Publish(Vec<u8>),
    /// Counts as one more mark of this `WAIT`.
    Mark(CoreId, ReplyHandle),
    /// This client asks for the offset at which the stream has all earlier writes.
    Offset(CoreId, ReplyHandle),
    /// The promotion that this core requested, with the new replication ID.
    Promote(CoreId, String),
    /// The drain with this number is complete.
    Drained(u64),
}

#[derive(Debug, Default)]
pub(super) struct Fences {
    /// What waits for the fence in flight.
    current: Vec<AfterFence>,
    next: Vec<AfterFence>,
    /// Cores whose marker has not arrived.
    unfenced: u16,
    publication_bytes: usize,
    /// The number of the latest drain. Replies to earlier ones are ignored.
    drain_number: u64,
    undrained: u16,
}

impl Fences {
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
        self.begin_fence();
    }

    fn begin_fence(&mut self) {
        if self.fences.unfenced == 0 && !self.fences.next.is_empty() {
            self.fences.current = std::mem::take(&mut self.fences.next);
            self.fences.unfenced = self.core_count;
            self.send_all(|_| Message::Fence);
        }
    }

    pub(super) fn on_fenced(&mut self) {
        self.fences.unfenced -= 1;
        if self.fences.unfenced > 0 {
            return;
        }
        for task in std::mem::take(&mut self.fences.current) {
            match task {
                AfterFence::Publish(commands) => {
                    self.fences.publication_bytes -= commands.len();
                    if self.on {
                        self.unflushed.extend_from_slice(&commands);
                    }
                }
                AfterFence::Mark(client_core, handle) => {
                    let is_waiting = self
                        .waiters
                        .iter()
                        .any(|waiter| (waiter.client_core, waiter.handle) == (client_core, handle));
                    if is_waiting {
                        self.mark(client_core, handle);
                    }
                }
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
        self.begin_fence();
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
