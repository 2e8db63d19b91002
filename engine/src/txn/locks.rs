//! The messages of cross-shard operations under locks.
//!
//! The coordinator sends a [`LockRequest`] to each participant and gets a [`LockReply`]. It then
//! sends each a [`Commit`] with its [`Work`].

pub use crate::txn::lock_table::KeyLocks;
pub use base::mesh::core_set::CoreSet;
use base::request::{DbKey, Request, TxnId};

use crate::pubsub::tracking::KeysRead;
use crate::txn::dependent::Excerpts;
use crate::txn::lock_table::LockMode;
use crate::txn::multi::Transaction;
use crate::txn::shard_transfer::TransferredShard;
use crate::txn::split::SplitPlan;
use base::slot_map::CoreId;
use netio::ConnId;
use persistence::wal::buffer::PartTag;
use shards::Db;
use std::sync::Arc;

/// Requests locks on one core.
#[derive(Clone, Debug)]
pub struct LockRequest {
    /// The operation.
    pub joint: TxnId,
    /// What to lock.
    pub extent: LockScope,
    /// Ignored: a request always waits for conflicting locks.
    pub wait: bool,
    /// Evict keys if needed, and fail if memory is exhausted.
    pub room: bool,
    /// Fail if the write could exceed a namespace quota.
    pub adds: bool,
    /// Fail if the WAL's disk is full.
    pub write: bool,
    /// Wait even for a busy script, because the command is a blocking one.
    pub patient: bool,
    /// The data to return with the grant.
    pub look: ReadKind,
    /// The operation's timestamp, the same on all cores.
    pub now: u64,
}

impl LockRequest {
    /// Whether the operation may write. Scripts do not declare it.
    pub(crate) fn may_write(&self) -> bool {
        self.write || matches!(self.look, ReadKind::Loan(_))
    }

    pub(crate) fn mode(&self) -> LockMode {
        if self.may_write() {
            LockMode::Exclusive
        } else {
            LockMode::Shared
        }
    }
}

/// The scope of a lock.
#[derive(Clone, Debug)]
pub enum LockScope {
    /// These keys, without repeats.
    Keys(Vec<DbKey>),
    /// The whole shard, including keys that do not exist.
    Whole,
}

impl LockScope {
    /// The locked keys; empty for a whole-shard lock.
    pub fn keys(&self) -> &[DbKey] {
        match self {
            LockScope::Keys(keys) => keys,
            LockScope::Whole => &[],
        }
    }
}

/// The data to return with a grant.
#[derive(Clone, Debug)]
pub enum ReadKind {
    /// Nothing.
    Nothing,
    /// The shard itself, unless a key watched by the transaction has changed.
    Loan(Transaction),
    /// Nothing, but the transaction's watched keys and quotas are checked.
    Admission(ConnId, Transaction),
    /// What the transaction's only command needs of the locked keys.
    Excerpts(ConnId, Transaction),
}

impl ReadKind {
    /// The transaction that the participant must admit, if any.
    pub(crate) fn transaction(&self) -> Option<&Transaction> {
        match self {
            ReadKind::Admission(_, transaction)
            | ReadKind::Excerpts(_, transaction)
            | ReadKind::Loan(transaction) => Some(transaction),
            ReadKind::Nothing => None,
        }
    }
}

/// The response to a [`LockRequest`].
#[derive(Debug)]
pub struct LockReply {
    /// The operation.
    pub joint: TxnId,
    /// The responding core.
    pub core: CoreId,
    /// The answer.
    pub outcome: LockOutcome,
}

/// The result of a [`LockRequest`]. Only `Granted` leaves anything locked.
#[derive(Debug)]
pub enum LockOutcome {
    /// The locks were acquired; includes the requested data.
    Granted(KeyView),
    /// The shard rejects the operation with this error, usually for a limit or quota.
    NoRoom(&'static [u8]),
    /// A watched key changed.
    Changed,
    /// A long-running script is using the shard.
    InScript,
}

/// The data requested by a [`ReadKind`].
#[derive(Debug)]
pub enum KeyView {
    /// Nothing was asked for.
    Nothing,
    /// The core's shard.
    Loan(Box<TransferredShard>),
    /// Excerpts of the locked keys.
    Excerpts(Excerpts),
}

/// Executes a participant's work and ends its lock.
#[derive(Debug)]
pub struct Commit {
    /// The operation.
    pub joint: TxnId,
    /// The work to do before unlocking.
    pub work: Work,
    /// The number of participants.
    pub cores: usize,
    /// Set if the WAL entry must be atomic with those of other cores.
    pub part: Option<PartTag>,
    /// All participants, if replicas must get their writes together.
    pub propagated_with: Option<CoreSet>,
    /// The operation's timestamp.
    pub now: u64,
    /// The participant's shard, if it was transferred.
    pub loan: Option<Box<TransferredShard>>,
    /// Keys to add to the participant's tracking table.
    pub read: Option<KeysRead>,
}

/// A key with its current or new record.
#[derive(Clone, Debug)]
pub struct Replacement {
    /// Its database.
    pub db: Db,
    /// The key.
    pub key: Box<[u8]>,
    /// `None` if the key is missing or must be deleted.
    pub record: Option<Vec<u8>>,
}

/// The work to do before unlocking.
#[derive(Clone, Debug)]
pub enum Work {
    /// Nothing. No answer is sent.
    Nothing,
    /// Run this request and answer with its reply.
    Run(Request),
    /// Store these records.
    Store(Vec<Replacement>),
    /// Run this single-key request, which is one effect of the client's command.
    Edit(Request),
    /// Run this shard's subcommands and answer with their replies.
    Split {
        /// The subcommands of all shards.
        plan: Arc<SplitPlan>,
        /// The subcommands belong to a `MULTI`.
        as_group: bool,
        /// A blocked client is trying again, which does not count as a keyspace hit or miss.
        is_retry: bool,
    },
}

impl Work {
    /// No change, but a response once all that the operation has read on the shard is committed.
    pub(crate) fn acknowledge_only() -> Work {
        Work::Store(Vec::new())
    }
}

/// The conflict that prevents a lock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Busy {
    /// This key is locked.
    Key(DbKey),
    /// The whole shard is locked or claimed.
    Whole,
    /// A whole-shard lock was requested while keys are locked.
    Keys,
}
