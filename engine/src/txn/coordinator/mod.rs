//! Cross-shard operations that need locks: a participant may reject them, or their parts depend on
//! each other.
//!
//! They take two round trips, during which the connection stalls. First every participant locks its
//! keys and reports back. The lock requests share a position in the global order, so they cannot
//! deadlock. Then each executes its work and unlocks at once; only its acknowledgement waits for
//! the commit.

mod participant;

use crate::exec::blocking::{is_null_reply, may_wait};
use crate::mesh::channels::Channel;
use crate::mesh::message::CoreMessage;
use crate::namespaces::rules::adds_to;
use crate::net::connection::{Modes, Stalls};
use crate::pubsub::group::PushGroup;
use crate::pubsub::keyspace_events::KeyspaceEvent;
use crate::pubsub::tracking::{KeysRead, TrackingClient};
use crate::runtime::core::Core;
use crate::txn::dependent::{Decision, Excerpts, db_keys, keys_by_core};
use crate::txn::locks::{
    Commit, KeyView, LockOutcome, LockReply, LockRequest, LockScope, ReadKind, Work,
};
use crate::txn::multi::{ABORTED_BY_SHUTDOWN, Outcome, Replies, Suspended, Transaction};
use crate::txn::shard_transfer::{BUSY, CoreShard, TransferredShard};
use crate::txn::split::SplitPlan;
use base::request::{ReplyHandle, Request, TxnId};
use base::slot_map::{CoreId, SlotMap};
use netio::{ConnId, Kernel};
use persistence::wal::buffer::TOO_LARGE;
use shards::command::{COMMANDS_BY_NUMBER, Spread};
use shards::{Excerpt, Slot};
use std::collections::{BTreeMap, HashMap};
use std::slice;
use std::sync::Arc;

/// The null reply for a blocking command whose client is no longer blocked.
const NOTHING: &[u8] = b"*-1\r\n";

/// The coordinator's state for one operation.
pub(crate) struct CrossShardOp {
    pub(super) handle: ReplyHandle,
    transaction: Transaction,
    /// A single command, whose result is a reply rather than an [`Outcome`].
    is_command: bool,
    strategy: Strategy,
    now: u64,
    /// Participants that have yet to answer in the current round.
    pending: usize,
    /// The participants that hold locks, with their shards if transferred.
    locked: BTreeMap<CoreId, Option<Box<TransferredShard>>>,
    excerpts: Excerpts,
    decision: Decision,
    /// The result, unless `decision` provides it.
    outcome: Option<Outcome>,
    /// Published once all parts are committed.
    events: Vec<KeyspaceEvent>,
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
    /// The keys that a tracking client has read on each participant: `late`, and those that its
    /// scripts read.
    fn tracked_keys(
        &self,
        client: TrackingClient,
        late: Vec<Box<[u8]>>,
        slots: SlotMap,
    ) -> HashMap<CoreId, KeysRead> {
        let script_reads = if let Some(Outcome::Done(replies)) = &self.outcome {
            replies.script_reads.keys()
        } else {
            Vec::new()
        };
        let mut read = HashMap::new();
        for key in late.into_iter().chain(script_reads) {
            read.entry(slots.core_of(Slot::of(&key)))
                .or_insert((client, Vec::new()))
                .1
                .push(key);
        }
        read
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
    pub(crate) fn begin_cross_shard_for(&mut self, handle: ReplyHandle, request: Request) {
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
            _ => SplitPlan::of(
                slice::from_ref(&request),
                0,
                self.placement,
                &self.executor.shard,
            )
            .map_or(Strategy::Dependent, Strategy::Split),
        };
        self.clients.stall(handle.conn, Stalls::JOINT);
        self.request_locks(
            handle,
            Transaction {
                requests: [request].into(),
                ..Transaction::default()
            },
            true,
            strategy,
        );
    }

    /// Starts a transaction that may use several shards. Its connection is already stalled.
    pub(super) fn begin_cross_shard_multi(
        &mut self,
        handle: ReplyHandle,
        transaction: Transaction,
    ) {
        let slots = self.placement;
        let strategy = match SplitPlan::of(&transaction.requests, 0, slots, &self.executor.shard) {
            Some(plan) => Strategy::Split(plan),
            None if transaction.has_script() => Strategy::Transfer(slots.cores().collect()),
            None => Strategy::Transfer(transaction.cores(slots)),
        };
        self.request_locks(handle, transaction, false, strategy);
    }

    fn request_locks(
        &mut self,
        handle: ReplyHandle,
        transaction: Transaction,
        is_command: bool,
        strategy: Strategy,
    ) {
        self.executor.metrics.joints += 1;
        self.executor.metrics.joints_ordered += 1;
        self.track_reads(handle.conn, &transaction, is_command);
        let scopes: Vec<(CoreId, LockScope)> = match &strategy {
            Strategy::Broadcast(cores) | Strategy::Transfer(cores) => {
                cores.iter().map(|core| (*core, LockScope::Whole)).collect()
            }
            Strategy::Split(_) | Strategy::Dependent => {
                let named = transaction
                    .requests
                    .iter()
                    .flat_map(|request| db_keys(request, self.executor.settings.db_count));
                let keys = named
                    .chain(
                        transaction
                            .watched
                            .iter()
                            .map(|watched| watched.key.clone()),
                    )
                    .collect();
                keys_by_core(keys, self.placement)
                    .into_iter()
                    .map(|(core, keys)| (core, LockScope::Keys(keys)))
                    .collect()
            }
        };
        let txn = TxnId {
            core: self.id,
            number: self.txn.next_number(),
        };
        let now = self.now_ms();
        let pending = scopes.len();
        let room = transaction.may_need_memory();
        let write = transaction.writes();
        let patient = self.blocked.has_attempted(handle);
        for (core, extent) in scopes {
            let look = match strategy {
                // Only a sink's backlog makes a shard examine a flush or swap.
                Strategy::Broadcast(_) if self.regions.definitions().is_empty() => {
                    ReadKind::Nothing
                }
                Strategy::Split(_) | Strategy::Broadcast(_) => {
                    ReadKind::Admission(handle.conn, transaction.clone())
                }
                Strategy::Dependent => ReadKind::Excerpts(handle.conn, transaction.clone()),
                Strategy::Transfer(_) => ReadKind::Loan(transaction.clone()),
            };
            let adds = |request: &Request| {
                adds_to(
                    COMMANDS_BY_NUMBER[usize::from(request.command)],
                    request.args(),
                    extent.keys(),
                )
            };
            let adds = if matches!(strategy, Strategy::Dependent) {
                transaction.requests.iter().any(adds)
            } else {
                write
            };
            let lock = LockRequest {
                joint: txn,
                extent,
                wait: true,
                room,
                adds,
                write,
                patient,
                look,
                now,
            };
            self.mesh
                .send(core, Channel::REQUESTS, CoreMessage::Lock(Box::new(lock)));
        }
        let op = CrossShardOp {
            handle,
            transaction,
            is_command,
            strategy,
            now,
            pending,
            locked: Default::default(),
            excerpts: Default::default(),
            decision: Default::default(),
            outcome: Default::default(),
            events: Default::default(),
        };
        self.txn.operations.insert(txn.number, op);
    }

    /// Registers a tracking client's reads with the keys' owners. A transaction's reads that follow
    /// its writes wait for the second round.
    fn track_reads(&mut self, id: ConnId, transaction: &Transaction, is_command: bool) {
        let [mut keys, late] = self.clients.tracked_reads(id, &transaction.requests);
        if is_command {
            keys.extend(late);
        }
        if !keys.is_empty() {
            self.with_pubsub(|pubsub| pubsub.remember_on_owners(id, keys));
        }
    }

    pub(crate) fn on_lock_reply(&mut self, reply: LockReply) {
        let LockReply {
            joint: TxnId { number, .. },
            core,
            outcome,
        } = reply;
        let op = self
            .txn
            .operations
            .get_mut(&number)
            .expect("an operation outlives its lock requests");
        match outcome {
            LockOutcome::Granted(KeyView::Loan(shard)) => _ = op.locked.insert(core, Some(shard)),
            LockOutcome::Granted(view) => {
                op.locked.insert(core, None);
                if let KeyView::Excerpts(excerpts) = view {
                    op.excerpts.extend(excerpts);
                }
            }
            LockOutcome::Changed => op.outcome = Some(Outcome::Changed),
            LockOutcome::NoRoom(error) => op.outcome = Some(Outcome::Refused(error)),
            LockOutcome::NoDisk => {
                op.outcome = Some(Outcome::Refused(self.executor.journal.write_error()))
            }
            LockOutcome::TooLong => op.outcome = Some(Outcome::Refused(TOO_LARGE)),
            LockOutcome::InScript | LockOutcome::Busy => op.outcome = Some(Outcome::Refused(BUSY)),
        }
        op.pending -= 1;
        if op.pending == 0 {
            let op = self.txn.operations.remove(&number).expect("found above");
            self.execute_locked(number, op);
        }
    }

    /// All participants have answered the lock requests.
    fn execute_locked(&mut self, number: u64, mut op: CrossShardOp) {
        let handle = op.handle;
        let requests = op.transaction.requests.clone();
        let may_block = op.is_command
            && COMMANDS_BY_NUMBER[usize::from(requests[0].command)]
                .patience
                .is_some();
        if op.outcome.is_some()
            || (may_block
                && (self.connection(handle.conn).is_none() || self.blocked.is_over(handle)))
        {
            op.decision = Decision::reply(NOTHING.to_vec());
            self.unlock_all(number, &mut op);
            return self.finish(op);
        }
        // A write may have invalidated the first registration before the keys were locked.
        self.track_reads(handle.conn, &op.transaction, op.is_command);
        op.decision = match op.strategy.clone() {
            Strategy::Transfer(_) => return self.execute_transferred(number, op),
            Strategy::Broadcast(cores) => Decision::run(cores, &requests[0]),
            Strategy::Split(plan) => {
                Decision::split(plan, !op.is_command, self.blocked.has_attempted(handle))
            }
            Strategy::Dependent
                if op
                    .excerpts
                    .iter()
                    .flat_map(|(_, excerpt)| excerpt)
                    .any(Excerpt::needs_shard) =>
            {
                let cores = op.locked.keys().copied().collect();
                self.unlock_all(number, &mut op);
                return self.request_locks(handle, op.transaction, true, Strategy::Transfer(cores));
            }
            Strategy::Dependent => {
                // An owner has left out the keys that had expired by its clock, so their peers must
                // count as expired too. For a primary's write it has revived them instead, and none
                // may expire here.
                let is_replicated =
                    self.executor.settings.origin.is_some() && op.transaction.writes();
                let now = if is_replicated {
                    op.now
                } else {
                    op.now.max(self.mesh.latest_time_ms())
                };
                // A script that is suspended on this core may have unpublished events.
                let suspended = self.executor.notices.take();
                let is_retry = self.blocked.has_attempted(handle);
                self.executor.may_wait = may_block;
                let decision =
                    self.runner()
                        .decide(&requests[0], &std::mem::take(&mut op.excerpts), 0, now);
                self.executor.may_wait = false;
                op.events = self.executor.notices.replace(suspended);
                self.txn
                    .scratch
                    .flush_counts((!is_retry).then_some(&mut self.executor.shard));
                decision
            }
        };
        let is_logged = !op.decision.work.is_empty() && self.executor.may_log(&requests);
        self.send_work(number, op, is_logged);
    }

    fn execute_transferred(&mut self, number: u64, mut op: CrossShardOp) {
        let shards: Vec<_> = op
            .locked
            .iter_mut()
            .map(|(core, shard)| (*core, shard.take().expect("granted with the lock")))
            .collect();
        op.now = shards
            .iter()
            .map(|(_, shard)| shard.clock_ms())
            .fold(op.now.max(self.now_ms()), u64::max);
        let conn = op.handle.conn;
        let transaction = op.transaction.clone();
        let now = op.now;
        self.txn.operations.insert(number, op);
        if shards.iter().any(|(core, _)| *core == self.id) {
            self.merge_clock(now);
        }
        let is_tracked = self.clients.read_tracker(self.id, conn).is_some();
        self.resume(Suspended::on_transferred(
            number,
            transaction,
            shards,
            now,
            is_tracked,
        ));
    }

    /// Returns the shards after a transaction has run on them. `replies` is `None` if a shutdown
    /// aborted it.
    pub(super) fn return_shards(
        &mut self,
        number: u64,
        shards: Vec<CoreShard>,
        replies: Option<Replies>,
    ) {
        let mut op = self
            .txn
            .operations
            .remove(&number)
            .expect("the operation is in progress");
        let is_logged =
            self.executor.journal.is_on() && shards.iter().any(|(_, shard)| shard.was_changed());
        op.outcome = Some(replies.map_or(Outcome::Refused(ABORTED_BY_SHUTDOWN), Outcome::Done));
        op.events = self.executor.notices.take();
        op.locked = shards
            .into_iter()
            .map(|(core, shard)| (core, Some(shard)))
            .collect();
        self.send_work(number, op, is_logged);
    }

    /// Releases the locks without executing anything.
    fn unlock_all(&mut self, number: u64, op: &mut CrossShardOp) {
        let txn = TxnId {
            core: self.id,
            number,
        };
        for (core, transferred_shard) in std::mem::take(&mut op.locked) {
            let commit = Commit {
                joint: txn,
                work: Work::Nothing,
                cores: 0,
                part: None,
                now: op.now,
                loan: transferred_shard,
                read: None,
            };
            self.send_message(
                core,
                Channel::REQUESTS,
                CoreMessage::Unlock(Box::new(commit)),
            );
        }
    }

    /// Starts the second round. If anything is logged, a participant that was only read logs an
    /// empty part, because the write may depend on its uncommitted entries.
    fn send_work(&mut self, number: u64, mut op: CrossShardOp, is_logged: bool) {
        if op.decision.work.is_empty()
            && matches!(op.strategy, Strategy::Dependent)
            && !self.executor.journal.ladder().parks_reads()
        {
            self.unlock_all(number, &mut op);
            return self.finish(op);
        }
        let txn = TxnId {
            core: self.id,
            number,
        };
        let now = op.now;
        let locked = std::mem::take(&mut op.locked);
        let mut works = std::mem::take(&mut op.decision.work);
        let cores: Vec<CoreId> = locked.keys().copied().collect();
        let part = if is_logged {
            self.txn
                .barriers
                .part_tag(&self.executor.journal, txn, &cores)
        } else {
            None
        };
        let client = TrackingClient {
            core: self.id,
            conn: op.handle.conn,
        };
        let [_, late] = self
            .clients
            .tracked_reads(client.conn, &op.transaction.requests);
        let mut read = op.tracked_keys(client, late, self.placement);
        if self
            .connection(client.conn)
            .is_some_and(|conn| conn.modes.has(Modes::CACHES))
        {
            // `NOLOOP` needs the author of writes too.
            cores
                .iter()
                .for_each(|core| _ = read.entry(*core).or_insert((client, Vec::new())));
        }
        let is_grouped = cores.len() > 1
            && self
                .shared
                .interest
                .may_cause_pushes(&self.executor.notices, || {
                    op.transaction.writes() || op.transaction.has_script()
                });
        let pushes = is_grouped.then(|| {
            PushGroup::new(
                cores.len(),
                None,
                std::mem::take(&mut op.decision.write_order),
            )
        });
        let has_key_locks = matches!(op.strategy, Strategy::Split(_) | Strategy::Dependent);
        op.pending = cores.len();
        self.txn.operations.insert(number, op);
        for (core, transferred_shard) in locked {
            let work = works.remove(&core).unwrap_or(Work::Store(Vec::new()));
            let commit = Commit {
                joint: txn,
                work,
                cores: cores.len(),
                part: part.clone(),
                now,
                loan: transferred_shard,
                read: read.remove(&core),
            };
            let message = CoreMessage::Commit(Box::new(commit), pushes.clone());
            // The work runs at the timestamp of its publication, on this shard too.
            if has_key_locks {
                self.mesh.send(core, Channel::REQUESTS, message)
            } else {
                self.send_message(core, Channel::REQUESTS, message)
            }
        }
    }

    /// A participant's work is committed.
    pub(crate) fn on_committed(&mut self, id: TxnId, from: CoreId, output: Vec<u8>) {
        let op = self
            .txn
            .operations
            .get_mut(&id.number)
            .expect("an operation outlives its parts");
        op.decision.add_output(from, &output);
        op.pending -= 1;
        if op.pending == 0 {
            let op = self.txn.operations.remove(&id.number).expect("found above");
            if matches!(&op.strategy, Strategy::Broadcast(cores) if cores.len() == 1) {
                self.runner()
                    .invalidate_other_cores(&op.transaction.requests[0]);
            }
            self.finish(op);
        }
    }

    /// Replies to the client and resumes it.
    fn finish(&mut self, op: CrossShardOp) {
        let CrossShardOp {
            handle,
            transaction,
            is_command,
            mut decision,
            outcome,
            events,
            now,
            ..
        } = op;
        let outcome = outcome.unwrap_or_else(|| {
            let mut replies = Replies::default();
            for (index, request) in transaction.requests.iter().enumerate() {
                replies.push(|out| decision.write_reply(index, out));
                let blocks = is_command
                    && is_null_reply(replies.get(index))
                    && may_wait(
                        COMMANDS_BY_NUMBER[usize::from(request.command)],
                        request.args(),
                    );
                if !blocks {
                    self.executor.defer_if_slow(
                        &mut replies.slow,
                        request.command,
                        request.args(),
                        decision.duration_ns(index),
                        now,
                    );
                }
            }
            Outcome::Done(replies)
        });
        if is_command {
            if let Outcome::Refused(error) = outcome {
                self.executor.metrics.commands[usize::from(transaction.requests[0].command)]
                    .rejected += 1;
                self.executor.metrics.count_error(error);
            }
            self.executor
                .log_slow_commands(&self.kernel, &self.clients, handle.conn, &outcome);
            self.unstall(handle.conn, Stalls::JOINT);
            if !self.with_waits(|waits| waits.continue_waiting(handle, outcome.standalone_reply()))
            {
                self.complete_reply(handle, outcome.standalone_reply());
            }
        } else {
            self.on_outcome(handle, outcome);
        }
        self.publish_keyspace_events(events);
    }
}
