//! Cross-core messages, batched per destination and event-loop iteration.
//!
//! Requests and responses use separate queues. A core always accepts responses, and accepts requests only while it can respond.
//! Two congested cores therefore cannot deadlock.

use crate::exec::blocking::WaitStep;
use crate::mesh::scatter_gather::{ShardQuery, ShardResponse};
use crate::mesh::sequencer::Stamp;
use crate::persistence::wal::barrier::BarrierStep;
use crate::psync::primary::PsyncMessage;
use crate::pubsub::Publication;
use crate::pubsub::group::PushGroup;
use crate::pubsub::tracking::{Concern, Invalidation, TrackingClient};
use crate::telemetry::request_trace::{Departure, TraceCompletion, TraceSample};
use crate::txn::locks::{Commit, LockReply, LockRequest, Request, TxnId};
use crate::txn::multi::{Outcome, Transaction};
use crate::txn::one_hop::OneHopTxn;
use crate::txn::watch::Watched;
use netio::ConnId;
use shards::wire::{Args, Proto, Span};
use shards::{Db, Slot};
use std::ops::Range;
use std::sync::Arc;

/// The size at which a batch counts as full. A single request may exceed it.
pub const BATCH_BYTES_TARGET: usize = 256 * 1024;

/// Batches in flight on one queue before backpressure applies.
pub const BATCHES_IN_FLIGHT_MAX: usize = 16;

/// One iteration's messages to one core. The messages share `bytes` and `spans`.
#[derive(Default)]
pub struct MessageBatch {
    bytes: Vec<u8>,
    spans: Vec<Span>,
    items: Vec<MeshMessage>,
    /// Bytes that the messages reference outside this batch.
    bytes_elsewhere: usize,
    /// The send time, if requests are being timed.
    pub(crate) departure: Option<Departure>,
    /// The position of a published request batch in the global order.
    pub(super) stamp: Option<Stamp>,
}

/// One message.
pub enum MeshMessage {
    /// A request forwarded to the shard that owns its keys.
    Ask(ForwardedRequest),
    /// The reply to an [`MeshMessage::Ask`].
    Answer {
        /// The reply slot.
        ticket: ReplyHandle,
        /// The reply's range in the batch's bytes.
        reply: Range<u32>,
    },
    /// Marks the next request on this queue as traced.
    Notice,
    /// The trace sample of a forwarded request, whose reply may still await a commit.
    Noticed(ReplyHandle, Box<TraceSample>),
    /// Final timings for an entry in the receiver's slow log. No response.
    Fate(Box<TraceCompletion>),
    /// A transaction whose keys all belong to the receiver.
    Transaction(ReplyHandle, Box<Transaction>),
    /// The answer to an [`MeshMessage::Transaction`].
    Outcome(ReplyHandle, Box<Outcome>),
    /// Stops watching these keys. No response.
    Unwatch(Vec<Watched>),
    /// Requests locks for a cross-shard operation.
    Hold(Box<LockRequest>),
    /// The response to [`MeshMessage::Hold`].
    Held(Box<LockReply>),
    /// Executes the receiver's part of the operation and releases its locks.
    Settle(Box<Commit>),
    /// Like [`MeshMessage::Settle`], with the group that orders the operation's pushes.
    Apply(Box<Commit>, Option<Arc<PushGroup>>),
    /// The reply to a [`MeshMessage::Apply`].
    Settled {
        /// The operation.
        joint: TxnId,
        /// This core's part of the reply.
        reply: Vec<u8>,
        /// Always `false`.
        late: bool,
    },
    /// No longer sent.
    Release(TxnId),
    /// A transaction that needs no locks. The receiver executes its part.
    Part(Arc<OneHopTxn>),
    /// The response to [`MeshMessage::Part`]: the transaction's slot, and the output's range in the batch's bytes.
    PartReply(usize, Range<usize>),
    /// The response if the part was not executed: the slot and the error.
    PartFailed(usize, &'static [u8]),
    /// A durability barrier step.
    Line(BarrierStep),
    /// Concerns a blocked client. Steps sent to its home core use the response channel, as they can end a wait.
    Wait(WaitStep),
    /// A scatter-gather query.
    Question(ReplyHandle, Box<ShardQuery>),
    /// The answer to an [`MeshMessage::Question`].
    Finding(ReplyHandle, Box<ShardResponse>),
    /// A query from the script that has the receiver's shard.
    ScriptQuery(Box<ShardQuery>),
    /// The response to a [`MeshMessage::ScriptQuery`].
    ScriptResponse(Box<ShardResponse>),
    /// `MONITOR` output. No response.
    Feed(Arc<[u8]>),
    /// A message for the receiver's subscribers. With a handle, the response is their number.
    Publication(Option<ReplyHandle>, Arc<Publication>),
    /// The answer to an [`MeshMessage::Publication`].
    Heard(ReplyHandle, u64),
    /// Marks the next request on this queue as coming from a tracking client.
    Tracked(ReplyHandle),
    /// A tracking client has read these keys, which are still locked for it.
    Cached(TrackingClient, Vec<Box<[u8]>>),
    /// Sets a client's broadcast tracking prefixes. An empty list removes them.
    Listen(TrackingClient, Vec<Box<[u8]>>),
    /// An invalidation for a tracking client.
    Stale(ConnId, Invalidation, Concern),
    /// An invalidation for a tracking client's redirect target.
    Redirected(ConnId, TrackingClient, Invalidation),
    /// The client's redirect target has disconnected.
    RedirectLost(ConnId),
    /// The server tracks too many keys, and the receiver has the most.
    TrimTracking,
    /// A database was flushed on the sender's shard only.
    Emptied,
    /// Memory is over a limit, and the receiver has the largest client or the coldest keys.
    Relieve,
    /// A replication message. No response.
    Replica(Box<PsyncMessage>),
    /// On a follower: the point in the request order by which this many batches are replayed.
    Replay(u64),
    /// A step of moving a partition to another group.
    Move(crate::moves::MoveMessage),
}

/// A request forwarded to another core.
pub struct ForwardedRequest {
    /// The reply slot.
    pub ticket: ReplyHandle,
    /// The command's number.
    pub command: u16,
    /// The connection's protocol version.
    pub proto: Proto,
    /// The connection's database.
    pub db: Db,
    /// The connection asked for `CLIENT NO-TOUCH`.
    pub no_touch: bool,
    /// The first key's hash.
    pub hash: u32,
    /// The first key's slot.
    pub slot: Slot,
    /// The request's range in the batch's bytes.
    pub request: Range<u32>,
    /// The range of its arguments in the batch's spans. Span offsets are relative to the request.
    pub spans: Range<u32>,
}

impl ForwardedRequest {
    /// Copies the request out of its batch.
    pub(crate) fn to_request(&self, args: Args<'_>) -> Request {
        Request { no_touch: self.no_touch, ..Request::of(self.command, self.db, self.proto, args.iter_from(0)) }
    }
}

/// Identifies a reserved reply slot of a connection on the requesting core.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ReplyHandle {
    /// The connection.
    pub conn: ConnId,
    /// The reply's sequence number.
    pub sequence: u32,
}

impl MessageBatch {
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
        self.bytes.len() + self.bytes_elsewhere
    }

    /// Memory used, in bytes.
    pub fn memory_bytes(&self) -> usize {
        self.bytes.capacity()
            + self.bytes_elsewhere
            + self.spans.capacity() * size_of::<Span>()
            + self.items.capacity() * size_of::<MeshMessage>()
    }

    /// Appends a self-contained message.
    pub fn put(&mut self, item: MeshMessage) {
        self.items.push(item);
    }

    /// Appends a message that references `bytes` of external data.
    pub fn put_heavy(&mut self, item: MeshMessage, bytes: usize) {
        self.bytes_elsewhere += bytes;
        self.items.push(item);
    }

    /// Appends a request. `seal` builds the message from its byte and span ranges.
    pub fn put_request(&mut self, request: &[u8], spans: &[Span], seal: impl FnOnce(Range<u32>, Range<u32>) -> ForwardedRequest) {
        let bytes_from = self.bytes.len() as u32;
        let spans_from = self.spans.len() as u32;
        self.bytes.extend_from_slice(request);
        self.spans.extend_from_slice(spans);
        self.items.push(MeshMessage::Ask(seal(bytes_from..self.bytes.len() as u32, spans_from..self.spans.len() as u32)));
    }

    /// Appends the reply that `write` produces.
    pub fn put_answer(&mut self, ticket: ReplyHandle, write: impl FnOnce(&mut Vec<u8>)) {
        let from = self.bytes.len() as u32;
        write(&mut self.bytes);
        self.items.push(MeshMessage::Answer { ticket, reply: from..self.bytes.len() as u32 });
    }

    /// Appends a [`MeshMessage::PartReply`].
    pub(crate) fn put_part_reply(&mut self, slot: usize, output: &[u8]) {
        self.items.push(MeshMessage::PartReply(slot, self.bytes.len()..self.bytes.len() + output.len()));
        self.bytes.extend_from_slice(output);
    }

    /// The output in a [`MeshMessage::PartReply`].
    pub(crate) fn part_output(&self, range: Range<usize>) -> &[u8] {
        &self.bytes[range]
    }

    /// Takes the messages. [`MessageBatch::args`] and [`MessageBatch::bytes`] remain valid for them.
    pub fn take_items(&mut self) -> Vec<MeshMessage> {
        std::mem::take(&mut self.items)
    }

    /// The arguments of a forwarded request.
    pub fn args(&self, ask: &ForwardedRequest) -> Args<'_> {
        Args::new(
            &self.bytes[ask.request.start as usize..ask.request.end as usize],
            &self.spans[ask.spans.start as usize..ask.spans.end as usize],
        )
    }

    /// A range of the batch's bytes.
    pub fn bytes(&self, range: &Range<u32>) -> &[u8] {
        &self.bytes[range.start as usize..range.end as usize]
    }

    /// Clears the batch for reuse, dropping oversized allocations.
    pub fn recycle(mut self, items: Vec<MeshMessage>) -> MessageBatch {
        self.reset(items);
        self
    }

    /// [`MessageBatch::recycle`] in place.
    pub(super) fn reset(&mut self, items: Vec<MeshMessage>) {
        self.items = items;
        self.items.clear();
        self.bytes.clear();
        self.spans.clear();
        (self.bytes_elsewhere, self.stamp) = (0, None);
        if self.memory_bytes() > 2 * BATCH_BYTES_TARGET {
            *self = MessageBatch::default();
        }
    }
}
