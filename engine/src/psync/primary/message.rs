//! The messages between the cores and the coordinator.

use super::effects::Piece;
use super::{FailoverOptions, ReplicaId, SyncRequest};
use base::request::ReplyHandle;
use netio::ConnId;
use std::sync::Arc;

/// Replication messages between cores.
#[derive(Debug)]
pub enum Message {
    /// To the coordinator: a replica requests a sync.
    Wish(SyncRequest),
    /// A replica acknowledged this offset.
    Acked(ReplicaId, u64),
    /// A replica disconnected.
    Gone(ReplicaId),
    /// A core's recorded writes.
    Effects(Vec<Piece>),
    /// A client waits for this many replicas.
    Wait(ReplyHandle, u64),
    /// The client no longer waits.
    Unwait(ReplyHandle),

    /// From the coordinator to every core: start recording writes for this full sync.
    Prepare(u64),
    /// Cancel this full sync.
    Cancel(u64),
    /// Stop recording writes.
    Off,

    /// From the coordinator to a replica's core: a full sync starts, and the stream follows from
    /// `offset`.
    Begin {
        /// The replica's connection.
        conn: ConnId,
        /// The replication ID.
        id: String,
        /// The replication offset.
        offset: u64,
    },
    /// A partial resync was accepted.
    Continue {
        /// The replica's connection.
        conn: ConnId,
        /// The replication ID.
        id: String,
        /// The missed part of the stream.
        chunks: Vec<Arc<[u8]>>,
    },
    /// More of the replication stream.
    Stream {
        /// The replica's connection.
        conn: ConnId,
        /// The next bytes.
        bytes: Arc<[u8]>,
    },
    /// Disconnect the replica.
    Drop {
        /// The replica's connection.
        conn: ConnId,
        /// The reason, for the log.
        why: &'static str,
    },
    /// From any core: an RDB fragment.
    Leaf {
        /// The replica's connection.
        conn: ConnId,
        /// The full sync's number.
        number: u64,
        /// A piece of an RDB file.
        bytes: Vec<u8>,
        /// The last key continues in this core's next fragment, so no other core's fragment may
        /// come between.
        is_open: bool,
        /// This is the core's last fragment.
        is_last: bool,
    },
    /// To the core that sent fragments: this many bytes were written out.
    Taken(u64, usize),

    /// The answer to a [`Message::Wait`]: the number of replicas that have the earlier writes.
    Reached {
        /// The client's reply handle.
        ticket: ReplyHandle,
        /// The number of replicas.
        replicas: u64,
        /// Whether that satisfies the request.
        is_enough: bool,
    },

    /// To the coordinator: `REPLCONF stream-offset`.
    Locate(ReplyHandle),
    /// The offset at which the stream has all writes that preceded the [`Message::Locate`].
    Located(ReplyHandle, u64),

    /// To the coordinator: encoded `PUBLISH` commands.
    Publish(Vec<u8>),
    /// From the coordinator to every core: record writes, although no full sync is in progress.
    Record,
    /// Reply with [`Message::Drained`] once writes are refused and the admitted ones have finished.
    Drain(u64),
    /// To the coordinator, with the number of the [`Message::Drain`].
    Drained(u64),

    /// To the coordinator: this server has become a replica.
    Demote {
        /// Its clients can still write.
        is_writable: bool,
    },
    /// The link has stopped, and this server is about to become a primary.
    Promote,
    /// From the coordinator to the core that sent [`Message::Promote`]: writes may start.
    Promoted,
    /// To the coordinator: `FAILOVER`.
    Failover(FailoverOptions),
    /// `FAILOVER ABORT`.
    AbortFailover,
    /// To every core: the primary or the failover state has changed.
    Refresh,
}
