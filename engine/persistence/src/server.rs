//! What persistence needs from the server that runs it.

use crate::archive::Archive;
use crate::records::SystemRecordError;
use crate::recovery::RecoveryState;
use crate::scan_lock::ScanLock;
use crate::snapshot::Snapshots;
use crate::wal::buffer::WalBuffer;
use crate::wal::journal::JournalQueue;
use base::slot_map::{CoreId, SlotMap};
use config::settings::Settings;
use netio::Now;
use shards::Shard;
use shards::system::Records;
use std::sync::Arc;

/// A core's shard, and the state that changes with it.
pub struct ShardState<'a> {
    pub shard: &'a mut Shard,
    pub wal_buffer: &'a mut WalBuffer,
    pub scan_lock: &'a mut ScanLock,
    pub settings: &'a Arc<Settings>,
}

/// What the event loop lends to the WAL, snapshots and recovery for one call.
pub struct Context<'a, K, S> {
    pub id: CoreId,
    pub placement: SlotMap,
    pub kernel: &'a mut K,
    pub state: ShardState<'a>,
    pub server: &'a Arc<S>,
    /// The time of this event-loop iteration.
    pub now: Now,
}

/// The state that all cores of a server share.
pub trait Server: Send + Sync + 'static {
    /// Recovery progress.
    fn recovery(&self) -> &RecoveryState;

    /// Snapshot progress.
    fn snapshots(&self) -> &Snapshots;

    /// The status of the WAL archive.
    fn archive(&self) -> &Archive;

    /// The state of the sync journal.
    fn journal_queue(&self) -> &Arc<JournalQueue>;

    /// WAL bytes written by all cores since startup.
    fn wal_bytes(&self) -> u64;

    /// Whether any shard has changed since the last snapshot.
    fn has_unsaved_changes(&self) -> bool;

    /// The replication shard, or `None` on a standalone server.
    fn raft(&self) -> Option<&replication::Handle>;

    /// The snapshot of standalone data on which a replica set is founded, relative to the data
    /// directory.
    fn initial_snapshot(&self) -> Option<&str>;

    /// Whether the stored users and namespaces are in force.
    fn has_system_records(&self) -> bool;

    /// Merges recovered system records with the configuration, and puts the result in force.
    fn restore_records(
        &self,
        stored: &Records,
        settings: &Arc<Settings>,
    ) -> Result<(), SystemRecordError>;

    /// Puts a replica set's committed system records in force.
    fn follow_records(
        &self,
        stored: &Records,
        settings: &Arc<Settings>,
    ) -> Result<(), SystemRecordError>;

    /// Whether this server is a member of a replica set.
    fn is_member(&self) -> bool {
        self.raft().is_some()
    }

    /// The replication shard, if its log holds the data. That of an asynchronous group does not.
    fn data_log(&self) -> Option<&replication::Handle> {
        self.raft().filter(|raft| raft.stream().is_none())
    }
}
