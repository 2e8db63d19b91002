//! What travels on a lane: all of a turn's messages from one core to one other, in one piece.
//!
//! Requests and answers travel on lanes of their own. A core always takes answers, because they end work; it takes
//! requests only while it can put answers. So two cores that are both full cannot wait for each other.

use crate::exec::blocking::WaitStep;
use crate::mesh::scatter_gather::{ShardQuery, ShardResponse};
use crate::persistence::wal::barrier::BarrierStep;
use crate::psync::primary::PsyncMessage;
use crate::pubsub::Publication;
use crate::pubsub::tracking::{Concern, Invalidation, TrackingClient};
use crate::telemetry::request_trace::{Departure, TraceCompletion, TraceSample};
use crate::txn::locks::{Commit, LockReply, LockRequest, TxnId};
use crate::txn::multi::{Outcome, Transaction};
use crate::txn::watch::Watched;
use netio::ConnId;
use shards::wire::{Args, Proto, Span};
use shards::{Db, Slot};
use std::ops::Range;
use std::sync::Arc;

/// Bytes one parcel should hold before the sender looks for room on the lane. A single request may be larger.
pub const BATCH_BYTES_TARGET: usize = 256 * 1024;

/// Parcels under way from one core to another before the sender is pushed back.
pub const BATCHES_IN_FLIGHT_MAX: usize = 16;

/// All of a turn's messages to one core. `bytes` and `spans` are shared by its items.
#[derive(Default)]
pub struct MessageBatch {
    bytes: Vec<u8>,
    spans: Vec<Span>,
    items: Vec<MeshMessage>,
    /// Bytes that its items refer to and that lie elsewhere.
    bytes_elsewhere: usize,
    /// When its requests left, if anybody wants to know.
    pub(crate) departure: Option<Departure>,
}

/// One message.
pub enum MeshMessage {
    /// Run a request on the shard of its key, answer with its reply.
    Ask(ForwardedRequest),
    /// The reply to an [`MeshMessage::Ask`].
    Answer {
        /// Who asked.
        ticket: ReplyHandle,
        /// The reply, in the parcel's bytes.
        reply: Range<u32>,
    },
    /// The request that comes next on this lane is traced.
    Notice,
    /// What is known of a request that was answered, or that will be when the log has it.
    Noticed(ReplyHandle, Box<TraceSample>),
    /// What has become of a request that is in your slow log. Not answered.
    Fate(Box<TraceCompletion>),
    /// Run a transaction, all of whose keys are this core's, answer with what came of it.
    Transaction(ReplyHandle, Box<Transaction>),
    /// The answer to an [`MeshMessage::Transaction`].
    Outcome(ReplyHandle, Box<Outcome>),
    /// A client watches these keys no longer. Not answered.
    Unwatch(Vec<Watched>),
    /// A step of a command on keys of several cores.
    Hold(Box<LockRequest>),
    /// What became of an [`MeshMessage::Hold`].
    Held(Box<LockReply>),
    /// Ends an [`MeshMessage::Hold`]: does the held work, lets go.
    Settle(Box<Commit>),
    /// The reply to an [`MeshMessage::Settle`].
    Settled {
        /// Whose part is done.
        joint: TxnId,
        /// This core's part of the reply.
        reply: Vec<u8>,
        /// So much could be cut by now that nobody may be told before the next line, see [`crate::persistence::wal::barrier`].
        late: bool,
    },
    /// Every part of a command over several cores is durable, or logged where that is enough: ends what was still held for it.
    Release(TxnId),
    /// A step of a line through all streams. Ends no work, but is taken like an answer: whoever waits for a line takes no requests.
    Line(BarrierStep),
    /// About a client that waits for a key. To its home core it travels with the answers, as it can end a wait.
    Wait(WaitStep),
    /// A question every core answers.
    Question(ReplyHandle, Box<ShardQuery>),
    /// The answer to an [`MeshMessage::Question`].
    Finding(ReplyHandle, Box<ShardResponse>),
    /// Lines for those in `MONITOR`. Not answered.
    Feed(Arc<[u8]>),
    /// Tell this to your listeners; answered with their number if there is a ticket.
    Publication(Option<ReplyHandle>, Arc<Publication>),
    /// The answer to an [`MeshMessage::Publication`].
    Heard(ReplyHandle, u64),
    /// What this request reads is kept by its client; it comes next on this lane.
    Tracked(ReplyHandle),
    /// A client has read these keys, which are still held for it.
    Cached(TrackingClient, Vec<Box<[u8]>>),
    /// A client wants to hear of all keys that begin in one of these ways; no longer, if there are none.
    Listen(TrackingClient, Vec<Box<[u8]>>),
    /// A client has copies that are out of date.
    Stale(ConnId, Invalidation, Concern),
    /// The same, to be told to somebody else.
    Redirected(ConnId, TrackingClient, Invalidation),
    /// That one is gone.
    RedirectLost(ConnId),
    /// A database was emptied on another core alone.
    Emptied,
    /// Clients hold too much together, and the largest is yours.
    Relieve,
    /// About replicas. Not answered.
    Replica(Box<PsyncMessage>),
}

/// A request that travels.
pub struct ForwardedRequest {
    /// Where the reply belongs.
    pub ticket: ReplyHandle,
    /// The command's number.
    pub command: u16,
    /// The connection's dialect.
    pub proto: Proto,
    /// The connection's database.
    pub db: Db,
    /// The connection asked for `CLIENT NO-TOUCH`.
    pub no_touch: bool,
    /// The first key's hash.
    pub hash: u32,
    /// The first key's slot.
    pub slot: Slot,
    /// The request, in the parcel's bytes.
    pub request: Range<u32>,
    /// Its arguments, in the parcel's spans, relative to the request.
    pub spans: Range<u32>,
}

/// Where a reply belongs: the n-th reply of a connection of the asking core.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ReplyHandle {
    /// The connection on the asking core.
    pub conn: ConnId,
    /// Its reply's number.
    pub sequence: u32,
}

impl MessageBatch {
    /// Whether there is nothing to send.
    pub fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    /// Whether it should be sent before more is put in.
    pub fn is_heavy(&self) -> bool {
        self.weight_bytes() >= BATCH_BYTES_TARGET || self.items.len() >= 4096
    }

    /// Bytes of its messages, those that lie elsewhere included.
    pub fn weight_bytes(&self) -> usize {
        self.bytes.len() + self.bytes_elsewhere
    }

    /// Bytes it occupies.
    pub fn memory_bytes(&self) -> usize {
        self.bytes.capacity()
            + self.bytes_elsewhere
            + self.spans.capacity() * size_of::<Span>()
            + self.items.capacity() * size_of::<MeshMessage>()
    }

    /// Puts a message that refers to nothing in this parcel.
    pub fn put(&mut self, item: MeshMessage) {
        self.items.push(item);
    }

    /// Puts a message that refers to so many bytes elsewhere.
    pub fn put_heavy(&mut self, item: MeshMessage, bytes: usize) {
        self.bytes_elsewhere += bytes;
        self.items.push(item);
    }

    /// Puts a request; `seal` gets where its bytes and spans lie.
    pub fn put_request(&mut self, request: &[u8], spans: &[Span], seal: impl FnOnce(Range<u32>, Range<u32>) -> ForwardedRequest) {
        let bytes_from = self.bytes.len() as u32;
        let spans_from = self.spans.len() as u32;
        self.bytes.extend_from_slice(request);
        self.spans.extend_from_slice(spans);
        self.items.push(MeshMessage::Ask(seal(bytes_from..self.bytes.len() as u32, spans_from..self.spans.len() as u32)));
    }

    /// Puts a reply that `write` appends to the parcel's bytes.
    pub fn put_answer(&mut self, ticket: ReplyHandle, write: impl FnOnce(&mut Vec<u8>)) {
        let from = self.bytes.len() as u32;
        write(&mut self.bytes);
        self.items.push(MeshMessage::Answer { ticket, reply: from..self.bytes.len() as u32 });
    }

    /// Takes the messages out; [`MessageBatch::args`] and [`MessageBatch::bytes`] still serve them.
    pub fn take_items(&mut self) -> Vec<MeshMessage> {
        std::mem::take(&mut self.items)
    }

    /// A travelling request's arguments.
    pub fn args(&self, ask: &ForwardedRequest) -> Args<'_> {
        Args::new(
            &self.bytes[ask.request.start as usize..ask.request.end as usize],
            &self.spans[ask.spans.start as usize..ask.spans.end as usize],
        )
    }

    /// Bytes of this parcel.
    pub fn bytes(&self, range: &Range<u32>) -> &[u8] {
        &self.bytes[range.start as usize..range.end as usize]
    }

    /// Empties it for the next turn. Keeps allocations of ordinary size only.
    pub fn recycle(mut self, items: Vec<MeshMessage>) -> MessageBatch {
        self.items = items;
        self.items.clear();
        self.bytes.clear();
        self.spans.clear();
        self.bytes_elsewhere = 0;
        if self.memory_bytes() > 2 * BATCH_BYTES_TARGET { MessageBatch::default() } else { self }
    }
}
