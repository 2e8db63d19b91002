//! Sends the RDB file and then the replication stream to a replica.
//!
//! The socket applies backpressure to the scan. The stream is buffered until the replica acknowledges the file, up to `client-output-
//! buffer-limit replica`.

mod driver;

use super::ReplicaId;
use crate::mesh::slot_map::CoreId;
use netio::{ConnId, MonotonicNs};
use shards::rdb::Binding;
use std::collections::VecDeque;
use std::sync::Arc;

/// Output that is made ready for a socket ahead of what it takes. A single piece may be larger.
const OUTPUT_BYTES_AHEAD: usize = 256 * 1024;

/// The longest file of keys that is put together before it is sent, for a replica that must know its length first.
const MEASURED_BYTES_MAX: usize = 256 * 1024 * 1024;

/// How often a replica that waits for its keys hears that it is not forgotten.
const NEWLINE_NS: u64 = 1_000_000_000;

/// The `REPLCONF` options that a client sent before its sync request.
#[derive(Clone, Debug, Default)]
pub(crate) struct Handshake {
    pub(crate) port: u16,
    pub(crate) address: Option<String>,
    /// It understands a file whose length is not known beforehand.
    pub(crate) knows_eof: bool,
    /// It understands a stream's name behind `+CONTINUE`.
    pub(crate) knows_psync2: bool,
    /// It wants the keys and nothing else.
    pub(crate) keys_only: bool,
    /// It wants no keys.
    pub(crate) no_keys: bool,
    /// It wants no libraries of functions.
    pub(crate) no_libraries: bool,
    /// It asked with `SYNC`: it says only once that it is there.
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
    /// Its turn has not come.
    Waiting,
    /// The file is under way.
    Keys {
        binding: Binding,
        frame: Frame,
    },
    /// It has not said that it has the file.
    Loading,
    Following,
}

/// How a replica finds the end of the file.
#[derive(Debug)]
enum Frame {
    /// These words stand there.
    Mark(String),
    /// It is told the length, and so nothing is sent before all of this is there.
    Length(Vec<u8>),
}

/// An RDB fragment from one core.
pub(super) struct Sent {
    pub(super) from: CoreId,
    pub(super) number: u64,
    pub(super) bytes: Vec<u8>,
    /// The last one goes on in what that core sends next.
    pub(super) is_open: bool,
}

/// One replica of this core.
pub(crate) struct Replica {
    pub(super) conn: ConnId,
    introduction: Handshake,
    step: Step,
    leaves: VecDeque<Sent>,
    /// The core whose last key is not complete in the file.
    open: Option<CoreId>,
    /// Cores whose last leaf has not come.
    cores_left: u16,
    stream: VecDeque<Arc<[u8]>>,
    stream_bytes: usize,
    newline: MonotonicNs,
    over_soft_since: Option<MonotonicNs>,
}

impl Replica {
    pub(super) fn id(&self, home: CoreId) -> ReplicaId {
        self.introduction.replica_id(home, self.conn)
    }

    pub(super) fn memory_bytes(&self) -> usize {
        let gathered = if let Step::Keys { frame: Frame::Length(file), .. } = &self.step { file.capacity() } else { 0 };
        self.stream_bytes + gathered + self.leaves.iter().map(|sent| sent.bytes.len()).sum::<usize>()
    }

    /// Whether nothing can be sent to it yet, and its client may lose patience.
    fn waits(&self) -> bool {
        matches!(self.step, Step::Waiting | Step::Keys { frame: Frame::Length(_), .. })
    }

    /// What goes into the file next, if it has come.
    fn next_leaf(&mut self) -> Option<Sent> {
        let index = self.leaves.iter().position(|sent| self.open.is_none_or(|open| open == sent.from))?;
        let sent = self.leaves.remove(index)?;
        self.open = sent.is_open.then_some(sent.from);
        Some(sent)
    }
}
