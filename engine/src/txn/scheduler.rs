//! Runs work on this shard in the global request order, or queues it in the [lock
//! table](crate::txn::lock_table).

use crate::exec::executor::Executor;
use crate::replica_set::Member;
use crate::runtime::core::Core;
use crate::txn::lock_table::{Footprint, Reach};
use crate::txn::locks::{LockScope, ReadKind, ShardTask};
use crate::txn::multi::{Transaction, is_script};
use crate::txn::shard_transfer::ShardTransfer;
use base::request::{ForwardedRequest, Request, TxnId};
use netio::{ConnId, Kernel};
use shards::command::{COMMANDS_BY_NUMBER, Flags, Spread, keys_of};
use shards::{PartitionId, Shard, Slot};
use std::ops::Range;
use wire::Args;

/// The keys that a command names.
pub(crate) fn named_keys(command: u16, args: Args<'_>) -> impl Iterator<Item = &[u8]> {
    keys_of(COMMANDS_BY_NUMBER[usize::from(command)], args).map(move |index| args.get(index))
}

/// The keys that order a command among waiters. All commands without keys share the empty one.
pub(super) fn ordering_keys(command: u16, args: Args<'_>) -> impl Iterator<Item = &[u8]> {
    let mut keys = named_keys(command, args);
    std::iter::once(keys.next().unwrap_or_default()).chain(keys)
}

impl Transaction {
    /// See [`ShardTask::awaits_disk`]. The keys of other shards are not found in this one, so they
    /// need no filter.
    pub(crate) fn awaits_disk(&self, executor: &Executor) -> bool {
        let waiting = self
            .requests
            .iter()
            .filter(|request| executor.awaits_disk(request.command, request.args(), request.db));
        // A script may write, although its command has no write flag.
        let may_write = |request: &Request| {
            is_script(request)
                && !COMMANDS_BY_NUMBER[usize::from(request.command)]
                    .flags
                    .has(Flags::READONLY)
        };
        waiting.count() > 0
            || (executor.shard.is_spill_behind() && self.requests.iter().any(may_write))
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
        let is_unbounded = |request: &Request| {
            is_script(request)
                || request.may_read_undeclared_keys()
                || COMMANDS_BY_NUMBER[usize::from(request.command)].spread == Spread::Everywhere
        };
        if self.requests.iter().any(is_unbounded) {
            return Footprint {
                reach: Reach::WritesAll,
                ..Footprint::default()
            };
        }
        let named = self
            .requests
            .iter()
            .flat_map(|request| ordering_keys(request.command, request.args()));
        Footprint {
            keys: named
                .chain(self.watched.iter().map(|watched| &*watched.key.1))
                .collect(),
            ..Footprint::default()
        }
    }
}

impl ShardTask {
    /// Whether it gets `BUSY` instead of waiting for a long-running script.
    fn fails_as_busy(&self, transfer: &ShardTransfer, is_draining: bool) -> bool {
        transfer.is_busy()
            && match self {
                ShardTask::Barrier | ShardTask::Replay(_) | ShardTask::Fence(_) => false,
                _ if !transfer.is_transferred() => true,
                ShardTask::Lock(lock) => !lock.patient || is_draining,
                ShardTask::Part(core, txn) => txn.may_fail_on(*core),
                _ => true,
            }
    }

    /// Whether it must wait for cold values or for spilling. Starts the reads of its declared keys.
    fn awaits_disk(&self, executor: &Executor, member: &Member, partitions: &Range<u16>) -> bool {
        match self {
            ShardTask::Blocking(.., request) | ShardTask::Request(.., request) => {
                executor.awaits_disk(request.command, request.args(), request.db)
            }
            ShardTask::Part(core, txn) => {
                txn.plan
                    .commands_on(*core)
                    .filter(|(number, args, db)| executor.awaits_disk(*number, *args, *db))
                    .count()
                    > 0
            }
            ShardTask::Transaction(.., transaction) => transaction.awaits_disk(executor),
            ShardTask::Lock(lock) => match &lock.look {
                ReadKind::Loan(transaction)
                | ReadKind::Admission(_, transaction)
                | ReadKind::Excerpts(_, transaction) => transaction.awaits_disk(executor),
                _ => false,
            },
            ShardTask::Replay(total) => {
                executor.shard.spills()
                    && member.replay_awaits_disk(*total, &executor.shard, partitions)
            }
            ShardTask::Query(..) | ShardTask::Barrier | ShardTask::Fence(_) => false,
        }
    }

    pub(crate) fn footprint(&self) -> Footprint<'_> {
        let none = Footprint::default();
        match self {
            ShardTask::Blocking(.., request) => Footprint {
                keys: ordering_keys(request.command, request.args()).collect(),
                ..none
            },
            ShardTask::Request(from, header, request) => Footprint {
                keys: ordering_keys(request.command, request.args()).collect(),
                client: Some((*from, header.ticket.conn)),
                ..none
            },
            ShardTask::Lock(lock) => Footprint {
                keys: lock.extent.keys().iter().map(|(_, key)| &**key).collect(),
                reach: if matches!(lock.extent, LockScope::Whole) {
                    Reach::WritesAll
                } else {
                    Reach::Keys
                },
                logs_part: lock.may_write(),
                client: match lock.look {
                    ReadKind::Admission(conn, _) | ReadKind::Excerpts(conn, _) => {
                        Some((lock.joint.core, conn))
                    }
                    _ => None,
                },
            },
            ShardTask::Part(core, txn) => txn.footprint(*core),
            ShardTask::Transaction(from, handle, transaction) => Footprint {
                client: Some((*from, handle.conn)),
                ..transaction.footprint()
            },
            ShardTask::Query(..) => Footprint {
                reach: Reach::ReadsAll,
                ..none
            },
            ShardTask::Barrier => Footprint {
                reach: Reach::Barrier,
                ..none
            },
            ShardTask::Replay(_) | ShardTask::Fence(_) => Footprint {
                reach: Reach::WritesAll,
                ..none
            },
        }
    }
}

impl<K: Kernel> Core<K> {
    /// Whether a connection's next request may use this shard now. If not, it must be sent to this
    /// core through the mesh, which orders it after the connection's earlier requests and after
    /// everything that its client may have observed.
    pub(crate) fn runs_directly(&self, id: ConnId) -> bool {
        !self.mesh.has_backlog() && self.clients.get(id).is_none_or(|conn| conn.in_flight == 0)
    }

    /// Runs `work` now, or after the disk, the locks and the earlier waiters that it must wait for.
    pub(crate) fn schedule(&mut self, work: ShardTask) {
        let locks = &self.executor.holds;
        // This comes first, so that the reads of all waiters overlap.
        if let Some(spiller) = &mut self.spiller
            && !self.transfer.is_busy()
            && work.awaits_disk(
                &self.executor,
                &self.member,
                &self.placement.partitions_of(self.id),
            )
        {
            spiller.note_waiter(&self.executor.shard);
            return self.executor.holds.enqueue(work);
        }
        if !locks.is_empty()
            && !work.fails_as_busy(&self.transfer, self.is_draining())
            && locks.conflicts(&work.footprint())
        {
            return self.executor.holds.enqueue(work);
        }
        match work {
            ShardTask::Blocking(reply_handle, hash, slot, request) => {
                let Request {
                    command,
                    proto,
                    db,
                    no_touch,
                    ..
                } = request;
                let header = ForwardedRequest {
                    ticket: reply_handle,
                    command,
                    proto,
                    db,
                    no_touch,
                    hash,
                    slot,
                    request: 0..0,
                    spans: 0..0,
                };
                self.run_forwarded(
                    self.id,
                    &header,
                    request.args(),
                    None,
                    self.kernel.stamp_ns(),
                );
            }
            ShardTask::Request(from, header, request) => {
                self.run_forwarded(from, &header, request.args(), None, self.kernel.stamp_ns());
            }
            ShardTask::Lock(lock) => self.grant(&lock),
            ShardTask::Part(_, txn) => self.run_part(txn),
            ShardTask::Transaction(from, handle, transaction) => {
                self.on_transaction(from, handle, &transaction)
            }
            ShardTask::Query(from, handle, query) => self.on_query(from, handle, &query),
            ShardTask::Barrier => self
                .txn
                .barriers
                .place(&mut self.executor.journal, &self.shared.barrier),
            ShardTask::Replay(total) => self.apply_batches(total),
            ShardTask::Fence(token) => {
                if self.moves.count_fence(token) && self.transfer.is_available() {
                    self.with_moves(|moves| moves.advance());
                }
            }
        }
    }

    /// Releases an operation's locks. Their waiters run with the next [`Core::retry_waiters`].
    pub(crate) fn wake_waiters(&mut self, txn: TxnId) {
        self.executor.holds.unlock(txn);
        self.run_key_hooks();
        self.resume_blocked();
    }

    /// Runs the waiters that no longer conflict. One pass serves all the releases since the last.
    pub(crate) fn retry_waiters(&mut self) {
        while self.executor.holds.needs_retry() {
            let waiters = self.executor.holds.take_waiters();
            self.resume_blocked();
            waiters.into_iter().for_each(|work| self.schedule(work));
        }
    }
}
