//! The coordinator's first round: it requests the locks, and once it has all of them, decides on
//! each participant's work.

use super::rounds::Round;
use super::script_loads::ScriptLoads;
use super::{CrossShardOp, Origin, Strategy};
use crate::mesh::channels::Channel;
use crate::mesh::message::CoreMessage;
use crate::namespaces::rules::adds_to;
use crate::runtime::core::Core;
use crate::txn::dependent::{Decision, db_keys, keys_by_core, needs_shard};
use crate::txn::locks::{KeyView, LockOutcome, LockReply, LockRequest, LockScope, ReadKind};
use crate::txn::multi::Transaction;
use crate::txn::multi::outcome::Outcome;
use crate::txn::shard_transfer::BUSY;
use base::request::{ReplyHandle, Request};
use base::slot_map::CoreId;
use netio::{ConnId, Kernel};
use shards::command::COMMANDS_BY_NUMBER;
use std::collections::BTreeMap;

/// The null reply for a blocking command whose client is no longer blocked.
pub(super) const NULL_ARRAY: &[u8] = b"*-1\r\n";

impl<K: Kernel> Core<K> {
    /// Sends a lock request to each participant.
    pub(super) fn request_locks(
        &mut self,
        handle: ReplyHandle,
        transaction: Transaction,
        origin: Origin,
        strategy: Strategy,
    ) -> &mut CrossShardOp {
        self.executor.metrics.joints += 1;
        self.executor.metrics.joints_ordered += 1;
        self.track_reads(handle.conn, &transaction, origin);
        let scopes = self.lock_scopes(&transaction, &strategy);
        let id = self.txn.next_id(self.id);
        let now = self.now_ms();
        let pending = scopes.len();
        let needs_memory = transaction.may_need_memory();
        let writes = transaction.writes();
        let is_blocked_client = self.blocked.has_attempted(handle);
        for (core, scope) in scopes {
            let adds_to_scope = |request: &Request| {
                let command = COMMANDS_BY_NUMBER[usize::from(request.command)];
                adds_to(command, request.args(), scope.keys())
            };
            // A shard that has only the sources of a dependent command gains no data.
            let checks_quotas = match strategy {
                Strategy::Dependent => transaction.requests.iter().any(adds_to_scope),
                _ => writes,
            };
            let lock = LockRequest {
                joint: id,
                extent: scope,
                wait: true,
                room: needs_memory,
                adds: checks_quotas,
                write: writes,
                patient: is_blocked_client,
                look: self.read_kind(handle.conn, &transaction, &strategy),
                now,
            };
            // This core's own request goes through the mesh too, so that all have one position in
            // the request order.
            self.mesh
                .send(core, Channel::REQUESTS, CoreMessage::Lock(Box::new(lock)));
        }
        let op = CrossShardOp {
            id,
            handle,
            transaction,
            origin,
            strategy,
            now,
            pending,
            locked: BTreeMap::new(),
            excerpts: Vec::new(),
            decision: Decision::default(),
            outcome: None,
            events: Vec::new(),
            round: Round::default(),
            loads: ScriptLoads::default(),
            is_irreversible: false,
        };
        self.txn.operations.entry(id.number).or_insert(op)
    }

    /// The participants, and what each must lock.
    fn lock_scopes(
        &self,
        transaction: &Transaction,
        strategy: &Strategy,
    ) -> Vec<(CoreId, LockScope)> {
        if let Strategy::Broadcast(cores) | Strategy::Transfer(cores) = strategy {
            return cores.iter().map(|core| (*core, LockScope::Whole)).collect();
        }
        let db_count = self.executor.settings.db_count;
        let named = transaction
            .requests
            .iter()
            .flat_map(|request| db_keys(request, db_count));
        // A watched key must not change between its check and the execution.
        let watched = transaction
            .watched
            .iter()
            .map(|watched| watched.key.clone());
        keys_by_core(named.chain(watched).collect(), self.placement)
            .into_iter()
            .map(|(core, keys)| (core, LockScope::Keys(keys)))
            .collect()
    }

    /// What a participant must check and return with its grant.
    fn read_kind(&self, conn: ConnId, transaction: &Transaction, strategy: &Strategy) -> ReadKind {
        match strategy {
            // Only a sink's backlog makes a shard examine a flush or swap.
            Strategy::Broadcast(_) if self.regions.definitions().is_empty() => ReadKind::Nothing,
            Strategy::Split(_) | Strategy::Broadcast(_) => {
                ReadKind::Admission(conn, transaction.clone())
            }
            Strategy::Dependent => ReadKind::Excerpts(conn, transaction.clone()),
            Strategy::Transfer(_) => ReadKind::Loan(transaction.clone()),
        }
    }

    /// Registers a tracking client's reads with the keys' owners. A transaction's reads that follow
    /// its writes wait for the second round.
    fn track_reads(&mut self, id: ConnId, transaction: &Transaction, origin: Origin) {
        let [mut keys, late] = self.clients.tracked_reads(id, &transaction.requests);
        if origin == Origin::Command {
            keys.extend(late);
        }
        if !keys.is_empty() {
            self.with_pubsub(|pubsub| pubsub.remember_on_owners(id, keys));
        }
    }

    /// Records a grant or a rejection. Even after a rejection the round waits for all participants,
    /// because the others may yet grant locks that must be released.
    pub(crate) fn on_lock_reply(&mut self, reply: LockReply) {
        let LockReply {
            joint: id,
            core,
            outcome,
        } = reply;
        debug_assert_eq!(id.core, self.id, "a reply goes to the coordinator");
        let op = self
            .txn
            .operations
            .get_mut(&id.number)
            .expect("an operation outlives its lock requests");
        debug_assert!(!op.locked.contains_key(&core), "a participant grants once");
        match outcome {
            LockOutcome::Granted(KeyView::Loan(shard)) => {
                op.locked.insert(core, Some(shard));
            }
            LockOutcome::Granted(view) => {
                op.locked.insert(core, None);
                if let KeyView::Excerpts(excerpts) = view {
                    op.excerpts.extend(excerpts);
                }
            }
            LockOutcome::Changed => op.outcome = Some(Outcome::Changed),
            LockOutcome::NoRoom(error) => op.outcome = Some(Outcome::Refused(error)),
            LockOutcome::InScript => op.outcome = Some(Outcome::Refused(BUSY)),
        }
        if op.count_response() {
            let op = self.txn.take_operation(id.number);
            self.end_lock_round(op);
        }
    }

    /// All participants have responded to the lock requests.
    fn end_lock_round(&mut self, mut op: CrossShardOp) {
        if op.round.is_open() {
            return match op.strategy {
                _ if op.outcome.is_some() => self.dissolve_round(op),
                Strategy::Transfer(_) => self.execute_transferred(op),
                _ => self.decide_pops(op),
            };
        }
        let handle = op.handle;
        let requests = op.transaction.requests.clone();
        let is_command = op.origin == Origin::Command;
        let may_block = is_command
            && COMMANDS_BY_NUMBER[usize::from(requests[0].command)]
                .patience
                .is_some();
        if op.outcome.is_some() || (may_block && self.is_abandoned(handle)) {
            // A rejection takes precedence over this reply.
            op.decision = Decision::reply(NULL_ARRAY.to_vec());
            self.unlock_all(&mut op);
            return self.finish(op);
        }
        // A write may have invalidated the first registration before the keys were locked.
        self.track_reads(handle.conn, &op.transaction, op.origin);
        op.decision = match op.strategy.clone() {
            Strategy::Transfer(_) => return self.execute_transferred(op),
            Strategy::Broadcast(cores) => Decision::run(cores, &requests[0]),
            Strategy::Split(plan) => {
                Decision::split(plan, !is_command, self.blocked.has_attempted(handle))
            }
            Strategy::Dependent if needs_shard(&op.excerpts) => {
                return self.restart_with_transfer(op);
            }
            Strategy::Dependent => self.decide_dependent(&mut op, &requests[0], may_block),
        };
        let is_logged = !op.decision.work.is_empty() && self.executor.may_log(&requests);
        self.send_work(op, is_logged);
    }

    /// Whether a blocking pop would take an element that its client, which has left or timed out,
    /// never receives.
    pub(super) fn is_abandoned(&mut self, handle: ReplyHandle) -> bool {
        self.connection(handle.conn).is_none() || self.blocked.is_over(handle)
    }

    /// A source is too large to copy, so the command must read it in place. The key locks are
    /// released first: waiting for the shards while holding them would wait for later work.
    fn restart_with_transfer(&mut self, mut op: CrossShardOp) {
        let cores = op.locked.keys().copied().collect();
        self.unlock_all(&mut op);
        self.request_locks(
            op.handle,
            op.transaction,
            Origin::Command,
            Strategy::Transfer(cores),
        );
    }

    /// Runs a dependent command on the excerpts of its keys.
    pub(super) fn decide_dependent(
        &mut self,
        op: &mut CrossShardOp,
        request: &Request,
        may_block: bool,
    ) -> Decision {
        // An owner has left out the keys that had expired by its clock, so their peers must count
        // as expired too. For a primary's write it has revived them instead, and none may expire
        // here.
        let is_replicated = self.executor.settings.origin.is_some() && op.transaction.writes();
        let now = if is_replicated {
            op.now
        } else {
            op.now.max(self.mesh.latest_time_ms())
        };
        // A script that is suspended on this core may have unpublished events.
        let script_events = self.executor.notices.take();
        let is_retry = self.blocked.has_attempted(op.handle);
        let excerpts = std::mem::take(&mut op.excerpts);
        self.executor.may_wait = may_block;
        let decision = self.runner().decide(request, &excerpts, 0, now);
        self.executor.may_wait = false;
        op.events = self.executor.notices.replace(script_events);
        // A blocked client's retry counts as no keyspace hit or miss.
        let counting_shard = (!is_retry).then_some(&mut self.executor.shard);
        self.txn.scratch.flush_counts(counting_shard);
        decision
    }
}
