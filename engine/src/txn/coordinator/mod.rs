//! Cross-shard operations that need locks: a participant may reject them, or their parts depend on
//! each other. The connection's core coordinates, and the connection stalls meanwhile.
//!
//! They take two round trips. For `RENAME a b`, with the keys on cores 1 and 2:
//!
//! ```text
//! coordinator                         core 1                      core 2
//! Lock --------------------------->   locks a                     locks b
//!      <----------------- LockReply   the record of a             whether b exists
//! runs RENAME on a scratch shard
//! Commit ------------------------->   deletes a, logs, unlocks    stores b, logs, unlocks
//!      <----------------- Committed   once that is committed      once that is committed
//! replies
//! ```
//!
//! | Module | Role |
//! | --- | --- |
//! | `lock_round` | Requests the locks, and decides on each participant's work |
//! | `commit_round` | Sends the work, and replies to the client |
//! | `participant` | A shard's side of both rounds |
//! | `rounds` | Lets operations that need the same locks share both rounds |
//! | `scripts` | Runs transactions on transferred shards |
//! | `script_shards` | Chooses the shards for each run of a script |
//! | `script_loads` | Remembers the undeclared keys that a script must wait for |
//! | `pops` | Decides the blocking pops of a shared round |
//!
//! The lock requests share a position in the request order, so operations cannot deadlock. A
//! participant that rejects its request makes the coordinator unlock the others, before anything
//! has changed. After its grant, a participant must execute its work.

mod commit_round;
mod lock_round;
mod participant;
mod pops;
mod rounds;
mod script_loads;
mod script_shards;
mod scripts;

pub(super) use rounds::RoundQueues;
pub(super) use script_shards::ScriptShards;

use crate::net::connection::{Modes, Stalls};
use crate::pubsub::keyspace_events::KeyspaceEvent;
use crate::runtime::core::Core;
use crate::txn::Transactions;
use crate::txn::dependent::{Decision, Excerpts, db_keys, keys_by_core};
use crate::txn::multi::Transaction;
use crate::txn::multi::outcome::{Outcome, ShardSet};
use crate::txn::shard_transfer::TransferredShard;
use crate::txn::split::SplitPlan;
use base::request::{ReplyHandle, Request, TxnId};
use base::slot_map::CoreId;
use netio::{ConnId, Kernel};
use rounds::Round;
use script_loads::ScriptLoads;
use shards::command::{COMMANDS_BY_NUMBER, Spread};
use std::collections::BTreeMap;
use std::slice;
use std::sync::Arc;

/// The coordinator's state for one operation.
pub(crate) struct CrossShardOp {
    id: TxnId,
    /// In a shared round of scripts, this and `transaction` are those of the current member.
    handle: ReplyHandle,
    transaction: Transaction,
    origin: Origin,
    strategy: Strategy,
    /// Its timestamp, in Unix milliseconds.
    now: u64,
    /// Participants that have yet to respond in the current round.
    pending: usize,
    /// The participants that hold locks, with their shards if transferred.
    locked: BTreeMap<CoreId, Option<Box<TransferredShard>>>,
    excerpts: Excerpts,
    decision: Decision,
    /// The result, unless `decision` provides it. During the lock round, it is a rejection.
    outcome: Option<Outcome>,
    /// Published once all parts are committed.
    events: Vec<KeyspaceEvent>,
    round: Round,
    /// What the earlier runs of its script have missed.
    loads: ScriptLoads,
    /// Its script has all shards, and has made a call that cannot be rolled back.
    is_irreversible: bool,
}

/// Who started an operation, and so gets its result.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Origin {
    /// A single command. The coordinator replies to it.
    Command,
    /// An `EXEC` or a script. Its [`Outcome`] goes to [`Core::on_outcome`].
    Transaction,
}

#[derive(Clone)]
enum Strategy {
    /// Key locks; each shard runs its subcommands.
    Split(Arc<SplitPlan>),
    /// Key locks; see [`crate::txn::dependent`].
    Dependent,
    /// Whole-shard locks; each shard runs the command.
    Broadcast(Vec<CoreId>),
    /// Whole-shard locks; see [`crate::txn::shard_transfer`].
    Transfer(Vec<CoreId>),
}

impl CrossShardOp {
    /// Counts a participant's response. Returns whether it ends the round.
    fn count_response(&mut self) -> bool {
        debug_assert!(self.pending > 0, "a participant responds once per round");
        self.pending -= 1;
        self.pending == 0
    }

    /// The reply slots that it will fill.
    pub(super) fn handles(&self) -> impl Iterator<Item = ReplyHandle> {
        self.round.handles().chain([self.handle])
    }
}

impl Transactions {
    fn take_operation(&mut self, number: u64) -> CrossShardOp {
        let op = self.operations.remove(&number);
        op.expect("the operation is in progress")
    }
}

fn single_command(request: Request) -> Transaction {
    Transaction {
        requests: [request].into(),
        ..Transaction::default()
    }
}

impl<K: Kernel> Core<K> {
    /// Starts a command whose keys are on several shards.
    pub(crate) fn begin_cross_shard(&mut self, id: ConnId, request: Request) {
        if self.try_one_hop(id, slice::from_ref(&request), &[], false) {
            return;
        }
        let Some(conn) = self.connection(id) else {
            return;
        };
        let handle = ReplyHandle {
            conn: id,
            sequence: conn.reserve_reply(),
        };
        self.begin_cross_shard_for(handle, request);
    }

    /// Starts such a command under locks, for a reserved reply slot.
    fn begin_cross_shard_for(&mut self, handle: ReplyHandle, request: Request) {
        let Some(conn) = self.connection(handle.conn) else {
            return;
        };
        let strategy = match COMMANDS_BY_NUMBER[usize::from(request.command)].spread {
            // A cluster client treats each core as a node and sends the command to all of them
            // itself.
            Spread::Everywhere if conn.modes.has(Modes::CLUSTER_PORT) => {
                Strategy::Broadcast(vec![self.id])
            }
            Spread::Everywhere => Strategy::Broadcast(self.placement.cores().collect()),
            _ if self.txn.in_place_readers.contains(&request.command) => {
                let keys = db_keys(&request, self.executor.settings.db_count);
                Strategy::Transfer(keys_by_core(keys, self.placement).into_keys().collect())
            }
            _ => {
                let requests = slice::from_ref(&request);
                match SplitPlan::of(requests, 0, self.placement, &self.executor.shard) {
                    Some(plan) => Strategy::Split(plan),
                    None => Strategy::Dependent,
                }
            }
        };
        self.clients.stall(handle.conn, Stalls::JOINT);
        self.request_locks(handle, single_command(request), Origin::Command, strategy);
    }

    /// Starts a transaction that may use several shards. Its connection is already stalled.
    /// `needed` has the shards that an earlier run of its script has asked for.
    pub(super) fn begin_cross_shard_multi(
        &mut self,
        handle: ReplyHandle,
        transaction: Transaction,
        needed: ShardSet,
    ) {
        let slots = self.placement;
        let strategy = match SplitPlan::of(&transaction.requests, 0, slots, &self.executor.shard) {
            Some(plan) => Strategy::Split(plan),
            None if transaction.has_script() => {
                let cores = self.txn.script_shards.first(&transaction, needed, slots);
                return self.begin_script(handle, transaction, cores);
            }
            None => Strategy::Transfer(transaction.cores(slots)),
        };
        self.request_locks(handle, transaction, Origin::Transaction, strategy);
    }
}
