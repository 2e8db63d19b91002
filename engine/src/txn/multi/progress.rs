//! Runs transactions and suspends long scripts.
//!
//! A script that exceeds its time slice is suspended. It keeps ownership of its shards, including this core's, and resumes for
//! one slice per event-loop iteration.

mod driver;

use super::{Replies, Transaction};
use crate::condition::Condition;
use crate::scripting::host::ScriptScope;
use crate::scripting::reads::ScriptReads;
use crate::txn::shard_transfer::TransferredShard;
use base::request::{ReplyHandle, TxnId};
use base::slot_map::CoreId;
use scripts::Run;
use shards::wal::Lsn;

/// The error for a script aborted by shutdown.
pub(crate) const ABORTED_BY_SHUTDOWN: &[u8] = b"-ERR the server is stopping: the script was aborted and its writes were discarded\r\n";

/// The execution state of a transaction.
#[derive(Debug)]
pub(crate) struct Progress {
    pub(crate) transaction: Transaction,
    pub(crate) replies: Replies,
    /// The timestamp of all its WAL entries.
    pub(crate) now: u64,
    /// The LSN that the reply must wait for.
    pub(crate) until: Lsn,
    /// The transferred shards; empty when running directly on the local shard.
    pub(crate) transferred_shards: Vec<(CoreId, Box<TransferredShard>)>,
    /// The current script's state.
    pub(crate) scope: ScriptScope,
    /// The suspended script.
    pub(crate) run: Option<Run>,
}

/// Why execution returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pause {
    /// The transaction finished.
    Done,
    /// The script used up its time slice.
    Suspended,
    /// The script accessed another shard's keys.
    Roams,
}

/// A transaction with a suspended script.
#[derive(Debug)]
pub(crate) struct Suspended {
    pub(crate) progress: Progress,
    /// The lock on the local shard; `None` if a cross-shard operation holds the locks.
    hold: Option<TxnId>,
    target: ReplyTarget,
    /// Makes `PING` wait on all cores, once the script has yielded.
    yielded: Option<Condition>,
    /// Makes all cores reply `BUSY`, once the script has exceeded the threshold.
    busy: Option<Condition>,
}

/// Where to send the result.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ReplyTarget {
    /// The connection's core.
    Connection(CoreId, ReplyHandle),
    /// The cross-shard operation with this number.
    CrossShard(u64),
}

impl Progress {
    pub(crate) fn new(
        transaction: Transaction,
        now: u64,
        transferred_shards: Vec<(CoreId, Box<TransferredShard>)>,
        is_tracked: bool,
    ) -> Progress {
        let mut scope = ScriptScope::default();
        scope.reads = is_tracked.then(ScriptReads::default);
        Progress { transaction, replies: Replies::default(), now, until: Lsn(0), transferred_shards, scope, run: None }
    }
}
