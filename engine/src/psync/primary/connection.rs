//! Sends the RDB file and then the replication stream to a replica.
//!
//! The socket applies backpressure to the scan. The stream is buffered until the replica acknowledges the file, up to `client-output-
//! buffer-limit replica`.

mod driver;

use super::ReplicaId;
use base::slot_map::CoreId;
use netio::{ConnId, MonotonicNs};
use shards::rdb::Binding;
use std::collections::VecDeque;
use std::sync::Arc;

/// Maximum output buffered ahead of the socket. A single piece may be larger.
const OUTPUT_BYTES_AHEAD: usize = 256 * 1024;

/// The largest RDB file that is assembled in memory, for a replica that needs the length first.
const BUFFERED_RDB_BYTES_MAX: usize = 256 * 1024 * 1024;

/// The keepalive interval for a replica that waits for its RDB file.
const NEWLINE_NS: u64 = 1_000_000_000;

/// The `REPLCONF` options that a client sent before its sync request.
#[derive(Clone, Debug, Default)]
pub(crate) struct Handshake {
    pub(crate) port: u16,
    pub(crate) address: Option<String>,
    /// `capa eof`: accepts an RDB file of unknown length.
    pub(crate) knows_eof: bool,
    /// `capa psync2`: accepts a replication ID after `+CONTINUE`.
    pub(crate) knows_psync2: bool,
    /// Wants only the RDB file, without the stream.
    pub(crate) keys_only: bool,
    /// The RDB file omits keys.
    pub(crate) no_keys: bool,
    /// The RDB file omits function libraries.
    pub(crate) no_libraries: bool,
    /// It sent `SYNC`, so it does not acknowledge periodically.
    pub(crate) is_plain: bool,
    /// It announced a version or a capability newer than Redis 7.4.
    pub(crate) is_recent: bool,
    /// It announced `capa any-listpack`, as Corewheel does.
    pub(crate) reads_any_listpack: bool,
}

impl Handshake {
    /// Identifies the replica. The handshake does not reveal a recent server's [`shards::rdb::Dialect`], so streams whose encoding
    /// depends on it are sent as commands after the RDB file.
    pub(crate) fn replica_id(&self, home: CoreId, conn: ConnId) -> ReplicaId {
        ReplicaId { home, conn, defers_streams: self.is_recent && !(self.reads_any_listpack || self.keys_only || self.is_plain) }
    }
}

/// The state of the transfer.
#[derive(Debug)]
enum Step {
    /// Queued for a full sync.
    Waiting,
    /// The RDB file is being sent.
    Keys {
        binding: Binding,
        frame: Frame,
    },
    /// The replica has not yet acknowledged the file.
    Loading,
    Following,
}

/// How a replica finds the end of the file.
#[derive(Debug)]
enum Frame {
    /// This delimiter follows the file.
    Mark(String),
    /// The length comes first, so the whole file is buffered before it is sent.
    Length(Vec<u8>),
}

/// An RDB fragment from one core.
pub(super) struct Sent {
    pub(super) from: CoreId,
    pub(super) number: u64,
    pub(super) bytes: Vec<u8>,
    /// The last key continues in that core's next fragment.
    pub(super) is_open: bool,
}

/// One replica of this core.
pub(crate) struct Replica {
    pub(super) conn: ConnId,
    handshake: Handshake,
    step: Step,
    fragments: VecDeque<Sent>,
    /// The core whose last key is not complete in the file.
    open: Option<CoreId>,
    /// Cores whose last fragment has not arrived.
    cores_left: u16,
    stream: VecDeque<Arc<[u8]>>,
    stream_bytes: usize,
    newline: MonotonicNs,
    over_soft_since: Option<MonotonicNs>,
}

impl Replica {
    pub(super) fn id(&self, home: CoreId) -> ReplicaId {
        self.handshake.replica_id(home, self.conn)
    }

    pub(super) fn memory_bytes(&self) -> usize {
        let gathered = if let Step::Keys { frame: Frame::Length(file), .. } = &self.step { file.capacity() } else { 0 };
        self.stream_bytes + gathered + self.fragments.iter().map(|sent| sent.bytes.len()).sum::<usize>()
    }

    /// Whether nothing can be sent yet, so the replica needs keepalives.
    fn waits(&self) -> bool {
        matches!(self.step, Step::Waiting | Step::Keys { frame: Frame::Length(_), .. })
    }

    /// The next fragment for the file, if it has arrived.
    fn next_fragment(&mut self) -> Option<Sent> {
        let index = self.fragments.iter().position(|sent| self.open.is_none_or(|open| open == sent.from))?;
        let sent = self.fragments.remove(index)?;
        self.open = sent.is_open.then_some(sent.from);
        Some(sent)
    }
}
