//! Messages between cores, batched per destination and event-loop iteration.
//!
//! A batch holds the bytes of its requests and replies in one buffer, and its messages refer to
//! ranges of it. Forwarding therefore allocates nothing per request, and emptied batches are
//! reused. Large values travel by reference instead, as an [`Attachment`].

use crate::mesh::direct_reply::SocketOffer;
use crate::mesh::sequencer::Stamp;
use crate::request::{Departure, ForwardedRequest, ReplyHandle};
use shards::command::fused::{BufferOffer, SharedBytes};
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use wire::{Args, Span};

/// The size at which a batch counts as full. A single request may exceed it.
pub const BATCH_BYTES_TARGET: usize = 256 * 1024;

/// The number of messages at which a batch counts as full.
const BATCH_MESSAGES_TARGET: usize = 4096;

/// The largest allocation that an emptied batch keeps for reuse.
const REUSED_BYTES_MAX: usize = 2 * BATCH_BYTES_TARGET;

/// Full batches in flight on one queue before backpressure applies. Smaller ones count by size.
pub const BATCHES_IN_FLIGHT_MAX: usize = 16;

/// What cores send to each other. A batch builds the two kinds of message whose data it holds
/// itself.
pub trait Message: Send {
    /// A forwarded request.
    fn request(request: ForwardedRequest) -> Self;

    /// The reply to one, as a range of the batch's bytes.
    fn reply(handle: ReplyHandle, bytes: Range<u32>) -> Self;
}

/// Bytes that travel by reference: a whole large request, or the value that follows the header in a
/// reply.
pub struct Attachment {
    /// The request or reply that it belongs to.
    pub handle: ReplyHandle,
    pub bytes: SharedBytes,
    pub offer: Option<BufferOffer>,
}

/// One iteration's messages to one core. The messages share `bytes` and `spans`.
pub struct MessageBatch<M> {
    bytes: Vec<u8>,
    spans: Vec<Span>,
    messages: Vec<M>,
    /// Boxed, because batches are moved a lot and few have any.
    extras: Option<Box<Extras>>,
    /// Bytes that the messages reference outside this batch. It saturates far above every budget.
    external_bytes: u32,
    /// The send time, if requests are being timed.
    pub departure: Option<Departure>,
    /// The position of a published request batch in the global order.
    pub(super) stamp: Option<Stamp>,
    /// The credit of its queue that this batch uses.
    pub(super) credit_units: u16,
    /// The sender may be waiting for this batch's credit.
    pub(super) wakes_sender: bool,
}

// A larger value is moved by a call of `memcpy`, several times per batch.
const _: () = assert!(size_of::<MessageBatch<()>>() <= 128);

#[derive(Default)]
struct Extras {
    /// In the order of their messages.
    attachments: VecDeque<Attachment>,
    /// For the reply to the first request.
    socket: Option<Arc<SocketOffer>>,
}

impl<M> Default for MessageBatch<M> {
    fn default() -> Self {
        MessageBatch {
            bytes: Vec::new(),
            spans: Vec::new(),
            messages: Vec::new(),
            extras: None,
            external_bytes: 0,
            departure: None,
            stamp: None,
            credit_units: 0,
            wakes_sender: false,
        }
    }
}

impl<M: Message> MessageBatch<M> {
    /// Whether there is nothing to send.
    pub fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    /// The number of messages.
    pub fn len(&self) -> usize {
        self.messages.len()
    }

    /// Whether the batch is full and should be sent.
    pub fn is_full(&self) -> bool {
        self.weight_bytes() >= BATCH_BYTES_TARGET || self.messages.len() >= BATCH_MESSAGES_TARGET
    }

    /// Payload size, including externally referenced bytes.
    pub fn weight_bytes(&self) -> usize {
        self.bytes.len() + self.external_bytes as usize
    }

    /// Memory used, in bytes.
    pub fn memory_bytes(&self) -> usize {
        self.bytes.capacity()
            + self.external_bytes as usize
            + self.spans.capacity() * size_of::<Span>()
            + self.messages.capacity() * size_of::<M>()
    }

    /// Frees the unused capacity.
    #[cold]
    pub(super) fn shrink_to_fit(&mut self) {
        self.bytes.shrink_to_fit();
        self.spans.shrink_to_fit();
        self.messages.shrink_to_fit();
    }

    /// Appends a self-contained message.
    pub fn put_message(&mut self, message: M) {
        self.messages.push(message);
    }

    /// Appends a message that references `bytes` of external data.
    #[inline]
    pub fn put_external(&mut self, message: M, bytes: usize) {
        self.count_external(bytes);
        self.messages.push(message);
    }

    #[inline]
    fn count_external(&mut self, bytes: usize) {
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        self.external_bytes = self.external_bytes.saturating_add(bytes);
    }

    /// Appends a request. `make_request` builds the message from its byte and span ranges.
    #[inline]
    pub fn put_request(
        &mut self,
        request: &[u8],
        spans: &[Span],
        make_request: impl FnOnce(Range<u32>, Range<u32>) -> ForwardedRequest,
    ) {
        let bytes_from = self.bytes.len() as u32;
        let spans_from = self.spans.len() as u32;
        self.bytes.extend_from_slice(request);
        self.spans.extend_from_slice(spans);
        let bytes = bytes_from..self.bytes.len() as u32;
        let spans = spans_from..self.spans.len() as u32;
        self.messages.push(M::request(make_request(bytes, spans)));
    }

    /// Appends the reply that `write` produces.
    pub fn put_reply(&mut self, handle: ReplyHandle, write: impl FnOnce(&mut Vec<u8>)) {
        let from = self.bytes.len() as u32;
        write(&mut self.bytes);
        self.messages
            .push(M::reply(handle, from..self.bytes.len() as u32));
    }

    /// The buffer for replies and the list of messages, for a caller that appends several replies
    /// itself.
    #[inline]
    pub fn replies_mut(&mut self) -> (&mut Vec<u8>, &mut Vec<M>) {
        (&mut self.bytes, &mut self.messages)
    }

    /// Adds the attachment of the last request or reply.
    pub fn attach(&mut self, attachment: Attachment) {
        self.count_external(attachment.bytes.len());
        self.extras
            .get_or_insert_default()
            .attachments
            .push_back(attachment);
    }

    /// Whether any attachment has yet to be taken.
    #[inline]
    pub fn has_attachments(&self) -> bool {
        self.extras
            .as_ref()
            .is_some_and(|extras| !extras.attachments.is_empty())
    }

    /// Offers a socket for the reply to the first request.
    #[inline]
    pub fn offer_socket(&mut self, offer: Arc<SocketOffer>) {
        self.extras.get_or_insert_default().socket = Some(offer);
    }

    /// Takes what [`MessageBatch::offer_socket`] has added.
    #[inline]
    pub fn take_socket(&mut self) -> Option<Arc<SocketOffer>> {
        self.extras.as_mut()?.socket.take()
    }

    /// Takes the attachment of a request or reply. Call it for each of them, in order.
    pub fn take_attachment(&mut self, handle: ReplyHandle) -> Option<Attachment> {
        let attachments = &mut self.extras.as_mut()?.attachments;
        if attachments.front()?.handle == handle {
            attachments.pop_front()
        } else {
            None
        }
    }

    /// The positions of a forwarded request's arguments.
    #[inline]
    pub fn spans(&self, request: &ForwardedRequest) -> &[Span] {
        &self.spans[request.spans.start as usize..request.spans.end as usize]
    }

    /// Appends `data`, and the message that `describe` builds from its range.
    #[inline]
    pub fn put_data(&mut self, data: &[u8], describe: impl FnOnce(Range<usize>) -> M) {
        self.messages
            .push(describe(self.bytes.len()..self.bytes.len() + data.len()));
        self.bytes.extend_from_slice(data);
    }

    /// The bytes that [`MessageBatch::put_data`] appended.
    #[inline]
    pub fn data(&self, range: Range<usize>) -> &[u8] {
        &self.bytes[range]
    }

    /// Takes the messages. [`MessageBatch::args`] and [`MessageBatch::bytes`] remain valid for
    /// them.
    pub fn take_messages(&mut self) -> Vec<M> {
        std::mem::take(&mut self.messages)
    }

    /// The arguments of a forwarded request.
    #[inline]
    pub fn args(&self, request: &ForwardedRequest) -> Args<'_> {
        Args::new(self.bytes(&request.request), self.spans(request))
    }

    /// A range of the batch's bytes.
    #[inline]
    pub fn bytes(&self, range: &Range<u32>) -> &[u8] {
        &self.bytes[range.start as usize..range.end as usize]
    }

    /// Clears the batch for reuse, dropping oversized allocations. `messages` is the list that
    /// [`MessageBatch::take_messages`] returned.
    pub fn reset(&mut self, messages: Vec<M>) {
        self.messages = messages;
        self.messages.clear();
        self.bytes.clear();
        self.spans.clear();
        self.external_bytes = 0;
        self.stamp = None;
        // An unused box is kept, so that offering a socket need not allocate it every time.
        let is_used =
            |extras: &Extras| extras.socket.is_some() || extras.attachments.capacity() > 0;
        if self.extras.as_deref().is_some_and(is_used) {
            self.extras = None;
        }
        if self.memory_bytes() > REUSED_BYTES_MAX {
            *self = MessageBatch::default();
        }
    }
}
