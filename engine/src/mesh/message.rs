//! The messages that cores send to each other.

use crate::exec::blocking::WaitStep;
use crate::mesh::scatter_gather::{CoreQuery, CoreResponse};
use crate::psync::primary::Message as PsyncMessage;
use crate::pubsub::Publication;
use crate::pubsub::group::PushGroup;
use crate::pubsub::tracking::{Concern, Invalidation, TrackingClient};
use crate::txn::cut::Cut;
use crate::txn::locks::{Commit, LockReply, LockRequest};
use crate::txn::multi::Transaction;
use crate::txn::multi::outcome::Outcome;
use crate::txn::one_hop::OneHopTxn;
use crate::watches::Watched;
use base::mesh::batch;
use base::mesh::batch::Message;
pub use base::mesh::batch::{BATCH_BYTES_TARGET, BATCHES_IN_FLIGHT_MAX};
use base::request::TxnId;
pub use base::request::{ForwardedRequest, ReplyHandle};
use netio::ConnId;
use persistence::wal::barrier::BarrierStep;
use std::ops::Range;
use std::sync::Arc;
use telemetry::request_trace::{TraceCompletion, TraceSample};

/// One iteration's messages to one core.
pub type MessageBatch = batch::MessageBatch<CoreMessage>;

/// One message.
pub enum CoreMessage {
    /// A request forwarded to the shard that owns its keys.
    Request(ForwardedRequest),
    /// The reply to a [`CoreMessage::Request`].
    Reply {
        /// The reply slot.
        handle: ReplyHandle,
        /// The reply's range in the batch's bytes.
        reply: Range<u32>,
    },
    /// Marks the next request on this queue as traced.
    TraceNext,
    /// The trace sample of a forwarded request, whose reply may still await a commit.
    TraceSample(ReplyHandle, Box<TraceSample>),
    /// Final timings for an entry in the receiver's slow log. No response.
    TraceCompletion(Box<TraceCompletion>),
    /// A transaction whose keys all belong to the receiver.
    Transaction(ReplyHandle, Box<Transaction>),
    /// The answer to a [`CoreMessage::Transaction`].
    Outcome(ReplyHandle, Box<Outcome>),
    /// Stops watching these keys. No response.
    Unwatch(Vec<Watched>),
    /// Requests locks for a cross-shard operation.
    Lock(Box<LockRequest>),
    /// The response to [`CoreMessage::Lock`].
    LockReply(Box<LockReply>),
    /// Releases the locks of an operation that has nothing to execute. No response.
    Unlock(Box<Commit>),
    /// Executes the receiver's part of the operation and releases its locks. The group orders the
    /// operation's pushes.
    Commit(Box<Commit>, Option<Arc<PushGroup>>),
    /// The response to a [`CoreMessage::Commit`], once the receiver's part is committed.
    Committed {
        /// The operation.
        txn: TxnId,
        /// This core's part of the reply.
        output: Vec<u8>,
    },
    /// A transaction that needs no locks. The receiver executes its part.
    Part(Arc<OneHopTxn>),
    /// The response to [`CoreMessage::Part`]: the transaction's slot, and the output's range in the
    /// batch's bytes.
    PartReply(usize, Range<usize>),
    /// The response if the part was not executed: the slot and the error.
    PartFailed(usize, &'static [u8]),
    /// A long reply, in the pieces in which it was built.
    ReplyPieces(ReplyHandle, Vec<Vec<u8>>),
    /// A durability barrier step.
    Barrier(BarrierStep),
    /// A point of the request order, sent to all cores. No response.
    Cut(Box<Cut>),
    /// The sync journal has changed in a way that concerns the receiver. No response.
    PollJournal,
    /// Concerns a blocked client. Steps for the connection's core use the response channel, as they
    /// can end a wait.
    Wait(WaitStep),
    /// A scatter-gather query.
    Query(ReplyHandle, Box<CoreQuery>),
    /// The answer to a [`CoreMessage::Query`].
    QueryResponse(ReplyHandle, Box<CoreResponse>),
    /// A query from the script that has the receiver's shard.
    ScriptQuery(Box<CoreQuery>),
    /// The response to a [`CoreMessage::ScriptQuery`].
    ScriptResponse(Box<CoreResponse>),
    /// `MONITOR` output. No response.
    MonitorLines(Arc<[u8]>),
    /// A message for the receiver's subscribers. With a handle, the response is their number.
    Publication(Option<ReplyHandle>, Arc<Publication>),
    /// The answer to a [`CoreMessage::Publication`].
    ReceiverCount(ReplyHandle, u64),
    /// Marks the next request on this queue as coming from a tracking client.
    TrackNext(ReplyHandle),
    /// A tracking client has read these keys, which are still locked for it.
    TrackKeys(TrackingClient, Vec<Box<[u8]>>),
    /// Adds to a client's broadcast tracking prefixes. An empty list removes them.
    TrackPrefixes(TrackingClient, Vec<Box<[u8]>>),
    /// An invalidation for a tracking client.
    Invalidate(ConnId, Invalidation, Concern),
    /// An invalidation for a tracking client's redirect target.
    InvalidateRedirected(ConnId, TrackingClient, Invalidation),
    /// The client's redirect target has disconnected.
    RedirectLost(ConnId),
    /// The server tracks too many keys, and the receiver has the most.
    TrimTracking,
    /// A database was flushed on the sender's shard only.
    Flushed,
    /// Memory is over a limit, and the receiver has the largest client, the coldest keys or data
    /// to spill.
    ReclaimMemory,
    /// A read-through sink has misses, and its connector waits on the receiver.
    PollLoads,
    /// A replication message. No response.
    Psync(Box<PsyncMessage>),
    /// On a follower: the point in the request order by which this many batches are replayed.
    Replay(u64),
    /// A step of moving a partition to another group.
    Move(crate::moves::MoveMessage),
    /// Left in a received batch in place of a message that was moved out. Never sent.
    Taken,
}

impl Message for CoreMessage {
    #[inline]
    fn request(request: ForwardedRequest) -> Self {
        CoreMessage::Request(request)
    }

    #[inline]
    fn reply(handle: ReplyHandle, bytes: Range<u32>) -> Self {
        CoreMessage::Reply {
            handle,
            reply: bytes,
        }
    }
}
