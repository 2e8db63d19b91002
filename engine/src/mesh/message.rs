//! The messages that cores send to each other.

use crate::exec::blocking::WaitStep;
use crate::mesh::scatter_gather::{ShardQuery, ShardResponse};
use crate::psync::primary::PsyncMessage;
use crate::pubsub::Publication;
use crate::pubsub::group::PushGroup;
use crate::pubsub::tracking::{Concern, Invalidation, TrackingClient};
use crate::txn::locks::{Commit, LockReply, LockRequest};
use crate::txn::multi::{Outcome, Transaction};
use crate::txn::one_hop::OneHopTxn;
use crate::watches::Watched;
use base::mesh::batch;
use base::mesh::batch::Message;
#[doc(hidden)]
pub use base::mesh::batch::{BATCH_BYTES_TARGET, BATCHES_IN_FLIGHT_MAX};
use base::request::TxnId;
#[doc(hidden)]
pub use base::request::{ForwardedRequest, ReplyHandle};
use netio::ConnId;
use persistence::wal::barrier::BarrierStep;
use std::ops::Range;
use std::sync::Arc;
use telemetry::request_trace::{TraceCompletion, TraceSample};

/// One iteration's messages to one core.
pub type MessageBatch = batch::MessageBatch<MeshMessage>;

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
    /// The response to [`MeshMessage::Part`]: the transaction's slot, and the output's range in the
    /// batch's bytes.
    PartReply(usize, Range<usize>),
    /// The response if the part was not executed: the slot and the error.
    PartFailed(usize, &'static [u8]),
    /// A durability barrier step.
    Line(BarrierStep),
    /// Concerns a blocked client. Steps sent to its home core use the response channel, as they can
    /// end a wait.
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
    /// Adds to a client's broadcast tracking prefixes. An empty list removes them.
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

impl Message for MeshMessage {
    #[inline]
    fn request(request: ForwardedRequest) -> Self {
        MeshMessage::Ask(request)
    }

    #[inline]
    fn reply(handle: ReplyHandle, bytes: Range<u32>) -> Self {
        MeshMessage::Answer {
            ticket: handle,
            reply: bytes,
        }
    }
}
