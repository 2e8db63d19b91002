//! Messages between cores, batched per destination and event-loop iteration.

use crate::mesh::sequencer::Stamp;
use crate::request::{Departure, ForwardedRequest, ReplyHandle};
use shards::wire::{Args, Span};
use std::ops::Range;

/// The size at which a batch counts as full. A single request may exceed it.
pub const BATCH_BYTES_TARGET: usize = 256 * 1024;

/// Batches in flight on one queue before backpressure applies.
pub const BATCHES_IN_FLIGHT_MAX: usize = 16;

/// What cores send to each other. A batch builds the two kinds of message whose data it holds itself.
pub trait Message: Send {
    /// A forwarded request.
    fn request(request: ForwardedRequest) -> Self;

    /// The reply to one, as a range of the batch's bytes.
    fn reply(handle: ReplyHandle, bytes: Range<u32>) -> Self;
}

/// One iteration's messages to one core. The messages share `bytes` and `spans`.
pub struct MessageBatch<M> {
    bytes: Vec<u8>,
    spans: Vec<Span>,
    items: Vec<M>,
    /// Bytes that the messages reference outside this batch.
    external_bytes: usize,
    /// The send time, if requests are being timed.
    pub departure: Option<Departure>,
    /// The position of a published request batch in the global order.
    pub(super) stamp: Option<Stamp>,
}

impl<M> Default for MessageBatch<M> {
    fn default() -> Self {
        MessageBatch { bytes: Vec::new(), spans: Vec::new(), items: Vec::new(), external_bytes: 0, departure: None, stamp: None }
    }
}

impl<M: Message> MessageBatch<M> {
    /// Whether there is nothing to send.
    pub fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    /// The number of messages.
    pub fn len(&self) -> usize {
        self.items.len()
    }

    /// Whether the batch is full and should be sent.
    pub fn is_heavy(&self) -> bool {
        self.weight_bytes() >= BATCH_BYTES_TARGET || self.items.len() >= 4096
    }

    /// Payload size, including externally referenced bytes.
    pub fn weight_bytes(&self) -> usize {
        self.bytes.len() + self.external_bytes
    }

    /// Memory used, in bytes.
    pub fn memory_bytes(&self) -> usize {
        self.bytes.capacity() + self.external_bytes + self.spans.capacity() * size_of::<Span>() + self.items.capacity() * size_of::<M>()
    }

    /// Appends a self-contained message.
    pub fn put(&mut self, item: M) {
        self.items.push(item);
    }

    /// Appends a message that references `bytes` of external data.
    pub fn put_heavy(&mut self, item: M, bytes: usize) {
        self.external_bytes += bytes;
        self.items.push(item);
    }

    /// Appends a request. `make_request` builds the message from its byte and span ranges.
    pub fn put_request(&mut self, request: &[u8], spans: &[Span], make_request: impl FnOnce(Range<u32>, Range<u32>) -> ForwardedRequest) {
        let bytes_from = self.bytes.len() as u32;
        let spans_from = self.spans.len() as u32;
        self.bytes.extend_from_slice(request);
        self.spans.extend_from_slice(spans);
        self.items.push(M::request(make_request(bytes_from..self.bytes.len() as u32, spans_from..self.spans.len() as u32)));
    }

    /// Appends the reply that `write` produces.
    pub fn put_answer(&mut self, handle: ReplyHandle, write: impl FnOnce(&mut Vec<u8>)) {
        let from = self.bytes.len() as u32;
        write(&mut self.bytes);
        self.items.push(M::reply(handle, from..self.bytes.len() as u32));
    }

    /// Appends `data`, and the message that `describe` builds from its range.
    pub fn put_data(&mut self, data: &[u8], describe: impl FnOnce(Range<usize>) -> M) {
        self.items.push(describe(self.bytes.len()..self.bytes.len() + data.len()));
        self.bytes.extend_from_slice(data);
    }

    /// The bytes that [`MessageBatch::put_data`] appended.
    pub fn data(&self, range: Range<usize>) -> &[u8] {
        &self.bytes[range]
    }

    /// Takes the messages. [`MessageBatch::args`] and [`MessageBatch::bytes`] remain valid for them.
    pub fn take_items(&mut self) -> Vec<M> {
        std::mem::take(&mut self.items)
    }

    /// The arguments of a forwarded request.
    pub fn args(&self, request: &ForwardedRequest) -> Args<'_> {
        Args::new(
            &self.bytes[request.request.start as usize..request.request.end as usize],
            &self.spans[request.spans.start as usize..request.spans.end as usize],
        )
    }

    /// A range of the batch's bytes.
    pub fn bytes(&self, range: &Range<u32>) -> &[u8] {
        &self.bytes[range.start as usize..range.end as usize]
    }

    /// Clears the batch for reuse, dropping oversized allocations.
    pub fn recycle(mut self, items: Vec<M>) -> Self {
        self.reset(items);
        self
    }

    /// [`MessageBatch::recycle`] in place.
    pub(super) fn reset(&mut self, items: Vec<M>) {
        self.items = items;
        self.items.clear();
        self.bytes.clear();
        self.spans.clear();
        (self.external_bytes, self.stamp) = (0, None);
        if self.memory_bytes() > 2 * BATCH_BYTES_TARGET {
            *self = MessageBatch::default();
        }
    }
}
