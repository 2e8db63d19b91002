//! The kinds of work that run on a shard in the request order, and what each must wait for.

use crate::exec::executor::Executor;
use crate::exec::executor::read_through::{Needs, may_need_loads};
use crate::mesh::scatter_gather::CoreQuery;
use crate::replica_set::Member;
use crate::txn::Transactions;
use crate::txn::cut::Cut;
use crate::txn::lock_table::{Footprint, Reach};
use crate::txn::locks::{LockRequest, LockScope, ReadKind};
use crate::txn::multi::{Suspended, Transaction, is_script};
use crate::txn::one_hop::OneHopTxn;
use crate::txn::shard_transfer::ShardTransfer;
use base::request::{ForwardedRequest, ReplyHandle, Request};
use base::slot_map::CoreId;
use persistence::wal::cut::WalCut;
use shards::command::{COMMANDS_BY_NUMBER, Flags, Spread, keys_of};
use shards::{PartitionId, Shard, Slot};
use std::ops::Range;
use std::slice;
use std::sync::Arc;
use wire::Args;

/// Work that runs on a shard in the request order, and may have to wait for a lock or its data.
pub(crate) enum ShardTask {
    /// A blocking request of one of this core's own connections, with its key's hash and slot.
    Blocking(ReplyHandle, u32, Slot, Request),
    /// A request forwarded by the given core, which may be this one.
    Request(CoreId, ForwardedRequest, Request),
    /// Another operation's lock request.
    Lock(Box<LockRequest>),
    /// The given core's part of a one-hop transaction.
    Part(CoreId, Arc<OneHopTxn>),
    /// A single-shard transaction from the given core.
    Transaction(CoreId, ReplyHandle, Box<Transaction>),
    /// A whole-keyspace read from the given core.
    Query(CoreId, ReplyHandle, Box<CoreQuery>),
    /// A durability barrier, with its cut if it has one.
    Barrier(Option<Arc<WalCut>>),
    Cut(Box<Cut>),
    /// On a follower, replays this many batches in total.
    Replay(u64),
    /// A [`crate::moves::MoveMessage::Fence`].
    Fence(u64),
}

impl ShardTask {
    /// Whether it gets `BUSY` instead of waiting for a long-running script. Such a task skips the
    /// queue, and its handler rejects it.
    pub(super) fn fails_as_busy(&self, transfer: &ShardTransfer, is_draining: bool) -> bool {
        if !transfer.is_busy() {
            return false;
        }
        match self {
            // These have no client, and must not be lost.
            ShardTask::Barrier(_)
            | ShardTask::Cut(_)
            | ShardTask::Replay(_)
            | ShardTask::Fence(_) => false,
            // Busy but not transferred: a shutdown has aborted the script, and the shard will never
            // be usable again.
            _ if !transfer.is_transferred() => true,
            // A blocked client may wait, unless that would hold up a shutdown.
            ShardTask::Lock(lock) => !lock.patient || is_draining,
            // A part must wait if another shard may have applied its own.
            ShardTask::Part(core, txn) => txn.may_fail_on(*core),
            _ => true,
        }
    }

    /// Whether it must wait for cold values or for spilling. Starts the reads of all its declared
    /// keys, so that they overlap.
    pub(super) fn awaits_disk(
        &self,
        executor: &Executor,
        member: &Member,
        partitions: &Range<u16>,
    ) -> bool {
        match self {
            ShardTask::Blocking(.., request) | ShardTask::Request(.., request) => {
                executor.awaits_disk(request.command, request.args(), request.db)
            }
            ShardTask::Part(core, txn) => {
                let mut must_wait = false;
                for (command, args, db) in txn.plan.commands_on(*core) {
                    must_wait |= executor.awaits_disk(command, args, db);
                }
                must_wait
            }
            ShardTask::Transaction(.., transaction) => transaction.awaits_disk(executor),
            // The values are read before the keys are locked, so that no lock holder waits.
            ShardTask::Lock(lock) => lock
                .look
                .transaction()
                .is_some_and(|transaction| transaction.awaits_disk(executor)),
            ShardTask::Replay(total) => {
                executor.shard.spills()
                    && member.replay_awaits_disk(*total, &executor.shard, partitions)
            }
            ShardTask::Query(..)
            | ShardTask::Barrier(_)
            | ShardTask::Cut(_)
            | ShardTask::Fence(_) => false,
        }
    }

    /// The commands whose missing keys must be loaded before it runs.
    pub(super) fn needs(&self) -> Needs<'_> {
        let requests = match self {
            ShardTask::Blocking(.., request) | ShardTask::Request(.., request) => {
                slice::from_ref(request)
            }
            ShardTask::Part(core, txn) => return Needs(txn.plan.commands_on(*core).collect()),
            ShardTask::Transaction(.., transaction) => &transaction.requests,
            ShardTask::Lock(lock) => match lock.look.transaction() {
                Some(transaction) => &transaction.requests[..],
                None => &[],
            },
            ShardTask::Query(.., query) => match &**query {
                CoreQuery::Pin(request) => slice::from_ref(request),
                _ => &[],
            },
            ShardTask::Barrier(_)
            | ShardTask::Cut(_)
            | ShardTask::Replay(_)
            | ShardTask::Fence(_) => &[],
        };
        Needs::of(requests)
    }

    /// What it reserves while it waits for the disk. A script on one shard has had no effect
    /// anywhere yet, so requests for keys that it does not declare may go first.
    pub(crate) fn footprint_while_reading(&self) -> Footprint<'_> {
        match self {
            ShardTask::Transaction(from, handle, transaction)
                if !transaction.requests.iter().any(uses_any_key) =>
            {
                Footprint {
                    client: Some((*from, handle.conn)),
                    ..transaction.declared_footprint()
                }
            }
            _ => self.footprint(),
        }
    }

    /// Its footprint, except that a cut of the WALs passes a long script on this shard alone.
    /// Otherwise the other shards could commit nothing until that ends. The script and the requests
    /// that wait for it have had no reply, and count as later.
    pub(super) fn blocking_footprint(&self, txn: &Transactions) -> Footprint<'_> {
        let is_wal_cut = match self {
            ShardTask::Barrier(_) => true,
            ShardTask::Cut(cut) => matches!(**cut, Cut::Wal(_)),
            _ => false,
        };
        if is_wal_cut && txn.suspended.iter().any(Suspended::has_only_own_shard) {
            return Footprint::of(Reach::Barrier);
        }
        self.footprint()
    }

    /// What it must stay in order with.
    pub(crate) fn footprint(&self) -> Footprint<'_> {
        match self {
            // Its connection is stalled, so no later request of that client can overtake it.
            ShardTask::Blocking(.., request) => Footprint {
                keys: ordering_keys(request.command, request.args()).collect(),
                ..Footprint::default()
            },
            ShardTask::Request(from, header, request) => Footprint {
                keys: ordering_keys(request.command, request.args()).collect(),
                client: Some((*from, header.ticket.conn)),
                ..Footprint::default()
            },
            ShardTask::Lock(lock) => lock.footprint(),
            ShardTask::Part(core, txn) => txn.footprint(*core),
            ShardTask::Transaction(from, handle, transaction) => Footprint {
                client: Some((*from, handle.conn)),
                ..transaction.footprint()
            },
            ShardTask::Query(from, handle, _) => Footprint {
                client: Some((*from, handle.conn)),
                ..Footprint::of(Reach::ReadsAll)
            },
            ShardTask::Barrier(None) => Footprint::of(Reach::Barrier),
            ShardTask::Barrier(Some(_)) | ShardTask::Cut(_) => Footprint::of(Reach::Cut),
            ShardTask::Replay(_) | ShardTask::Fence(_) => Footprint::of(Reach::WritesAll),
        }
    }
}

impl LockRequest {
    fn footprint(&self) -> Footprint<'_> {
        let reach = match self.extent {
            LockScope::Keys(_) => Reach::Keys,
            LockScope::Whole => Reach::WritesAll,
        };
        let client = match self.look {
            ReadKind::Admission(conn, _) | ReadKind::Excerpts(conn, _) => {
                Some((self.joint.core, conn))
            }
            // These lock the whole shard, and so wait for every earlier request anyway.
            _ => None,
        };
        Footprint {
            keys: self.extent.keys().iter().map(|(_, key)| &**key).collect(),
            reach,
            mode: self.mode(),
            client,
            logs_part: self.may_write(),
        }
    }
}

impl Transaction {
    /// See [`ShardTask::awaits_disk`]. The keys of other shards are not found in this one, so they
    /// need no filter.
    pub(crate) fn awaits_disk(&self, executor: &Executor) -> bool {
        let mut must_wait = false;
        for request in &*self.requests {
            must_wait |= executor.awaits_disk(request.command, request.args(), request.db);
        }
        // A script may write, although its command has no write flag.
        let is_writing_script = |request: &Request| {
            let flags = COMMANDS_BY_NUMBER[usize::from(request.command)].flags;
            is_script(request) && !flags.has(Flags::READONLY)
        };
        must_wait
            || (executor.shard.is_spill_behind() && self.requests.iter().any(is_writing_script))
    }

    /// Whether it may have to wait for a load.
    pub(crate) fn may_need_loads(&self, shard: &Shard) -> bool {
        let mut requests = self.requests.iter();
        requests.any(|request| may_need_loads(shard, (request.command, request.args(), request.db)))
    }

    /// Whether a follower's shard has [released](Shard::has_released) a declared key. Those of
    /// other shards are unknown to it.
    pub(crate) fn has_released_keys(&self, shard: &Shard) -> bool {
        let mut keys = self
            .requests
            .iter()
            .flat_map(|request| named_keys(request.command, request.args()));
        shard.may_have_released()
            && keys.any(|key| shard.has_released(PartitionId::of(Slot::of(key))))
    }

    pub(crate) fn footprint(&self) -> Footprint<'_> {
        if self.requests.iter().any(uses_any_key) {
            return Footprint::of(Reach::WritesAll);
        }
        let reach = if self.has_script() {
            Reach::Script
        } else {
            Reach::Keys
        };
        Footprint {
            reach,
            ..self.declared_footprint()
        }
    }

    fn declared_footprint(&self) -> Footprint<'_> {
        let named = self
            .requests
            .iter()
            .flat_map(|request| ordering_keys(request.command, request.args()));
        // An earlier write to a watched key must run first, so that it aborts the transaction.
        let watched = self.watched.iter().map(|watched| &*watched.key.1);
        Footprint {
            keys: named.chain(watched).collect(),
            ..Footprint::default()
        }
    }
}

/// Whether a request other than a script reaches beyond the keys that it names.
fn uses_any_key(request: &Request) -> bool {
    let spread = COMMANDS_BY_NUMBER[usize::from(request.command)].spread;
    !is_script(request) && (request.may_read_undeclared_keys() || spread == Spread::Everywhere)
}

/// The keys that a command names.
pub(crate) fn named_keys(command: u16, args: Args<'_>) -> impl Iterator<Item = &[u8]> {
    keys_of(COMMANDS_BY_NUMBER[usize::from(command)], args).map(move |index| args.get(index))
}

/// The keys that order a command among waiters. All commands without keys share the empty one.
pub(super) fn ordering_keys(command: u16, args: Args<'_>) -> impl Iterator<Item = &[u8]> {
    let mut keys = named_keys(command, args);
    std::iter::once(keys.next().unwrap_or_default()).chain(keys)
}
