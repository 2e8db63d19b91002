//! The coordinator's second round: it sends each participant its work, and replies to the client
//! once all have committed theirs.

use super::{CrossShardOp, Origin, Strategy};
use crate::exec::blocking::{is_null_reply, may_wait};
use crate::mesh::channels::Channel;
use crate::mesh::message::CoreMessage;
use crate::net::connection::{Modes, Stalls};
use crate::pubsub::group::PushGroup;
use crate::pubsub::tracking::{KeysRead, TrackingClient};
use crate::runtime::core::Core;
use crate::txn::locks::{Commit, Work};
use crate::txn::multi::Replies;
use crate::txn::multi::outcome::Outcome;
use base::hashing::HashMap;
use base::request::{ReplyHandle, Request, TxnId};
use base::slot_map::CoreId;
use netio::Kernel;
use shards::Slot;
use shards::command::COMMANDS_BY_NUMBER;
use std::sync::Arc;

impl<K: Kernel> Core<K> {
    /// Releases the locks, and returns any transferred shards, without executing anything. The
    /// participants do not respond.
    pub(super) fn unlock_all(&mut self, op: &mut CrossShardOp) {
        for (core, transferred_shard) in std::mem::take(&mut op.locked) {
            let commit = Commit {
                joint: op.id,
                work: Work::Nothing,
                cores: 0,
                part: None,
                propagated_with: None,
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
    pub(super) fn send_work(&mut self, mut op: CrossShardOp, is_logged: bool) {
        // The reply is known and nothing changes. The round is then needed only if reads must not
        // reveal uncommitted writes.
        let is_complete = op.decision.work.is_empty() && matches!(op.strategy, Strategy::Dependent);
        if is_complete
            && !self
                .executor
                .journal
                .durability_policy()
                .reads_await_commit()
        {
            self.unlock_all(&mut op);
            return self.finish(op);
        }
        let id = op.id;
        let now = op.now;
        let locked = std::mem::take(&mut op.locked);
        let mut work_by_core = std::mem::take(&mut op.decision.work);
        let cores: Vec<CoreId> = locked.keys().copied().collect();
        let part = if is_logged {
            self.txn
                .barriers
                .part_tag(&self.executor.journal, id, &cores)
        } else {
            None
        };
        let propagated_with = self.replication.joins_parts(&cores);
        let mut reads_by_core = self.late_reads(&op, &cores);
        let pushes = self.push_group(&mut op, cores.len());
        let has_key_locks = matches!(op.strategy, Strategy::Split(_) | Strategy::Dependent);
        op.pending = cores.len();
        // Before the loop, because this core's own part may respond at once.
        self.txn.operations.insert(id.number, op);
        for (core, transferred_shard) in locked {
            let commit = Commit {
                joint: id,
                work: work_by_core
                    .remove(&core)
                    .unwrap_or_else(Work::acknowledge_only),
                cores: cores.len(),
                part: part.clone(),
                propagated_with,
                now,
                loan: transferred_shard,
                read: reads_by_core.remove(&core),
            };
            let message = CoreMessage::Commit(Box::new(commit), pushes.clone());
            if has_key_locks {
                // The work runs at the timestamp of its publication, on this shard too.
                self.mesh.send(core, Channel::REQUESTS, message)
            } else {
                // All other work on this shard is waiting, so its own part runs without delay.
                self.send_message(core, Channel::REQUESTS, message)
            }
        }
    }

    /// The keys that each participant must start to track after its work: those that a tracking
    /// client read after its own writes, and those that its scripts read.
    fn late_reads(&mut self, op: &CrossShardOp, cores: &[CoreId]) -> HashMap<CoreId, KeysRead> {
        let client = TrackingClient {
            core: self.id,
            conn: op.handle.conn,
        };
        let [_, mut keys] = self
            .clients
            .tracked_reads(client.conn, &op.transaction.requests);
        if let Some(Outcome::Done(replies)) = &op.outcome {
            keys.extend(replies.script_reads.keys());
        }
        let mut reads_by_core = HashMap::default();
        for key in keys {
            let owner = self.placement.core_of(Slot::of(&key));
            let (_, owned) = reads_by_core.entry(owner).or_insert((client, Vec::new()));
            owned.push(key);
        }
        let conn = self.connection(client.conn);
        // `NOLOOP` needs the author of writes too, even where the client has read nothing.
        if conn.is_some_and(|conn| conn.modes.has(Modes::CACHES)) {
            for core in cores {
                reads_by_core.entry(*core).or_insert((client, Vec::new()));
            }
        }
        reads_by_core
    }

    /// The group that puts the participants' pushes in the order of a single shard, if they can
    /// cause any.
    fn push_group(&self, op: &mut CrossShardOp, core_count: usize) -> Option<Arc<PushGroup>> {
        let may_write = || op.transaction.writes() || op.transaction.has_script();
        let interest = &self.shared.interest;
        if core_count <= 1 || !interest.may_cause_pushes(&self.executor.notices, may_write) {
            return None;
        }
        let write_order = std::mem::take(&mut op.decision.write_order);
        Some(PushGroup::new(core_count, None, write_order))
    }

    /// A participant's work is committed.
    pub(crate) fn on_committed(&mut self, id: TxnId, from: CoreId, output: Vec<u8>) {
        let op = self
            .txn
            .operations
            .get_mut(&id.number)
            .expect("an operation outlives its parts");
        op.decision.add_output(from, &output);
        if !op.count_response() {
            return;
        }
        let op = self.txn.take_operation(id.number);
        // A flush through a per-core port has not reached the other cores' tracking clients.
        if matches!(&op.strategy, Strategy::Broadcast(cores) if cores.len() == 1) {
            self.runner()
                .invalidate_other_cores(&op.transaction.requests[0]);
        }
        self.finish(op);
    }

    /// Replies to the client and resumes it.
    pub(super) fn finish(&mut self, mut op: CrossShardOp) {
        debug_assert!(
            op.pending == 0 && op.locked.is_empty(),
            "no lock outlives its operation"
        );
        let is_shared = op.round.handles().next().is_some();
        if is_shared && op.origin == Origin::Command {
            return self.finish_pops(op);
        }
        for (member, outcome) in std::mem::take(&mut op.round.finished) {
            self.on_outcome(member.handle, outcome);
        }
        let outcome = match op.outcome.take() {
            Some(outcome) => outcome,
            None => Outcome::Done(self.merge_replies(&mut op)),
        };
        match op.origin {
            Origin::Command => {
                self.reply_to_command(op.handle, &op.transaction.requests[0], &outcome)
            }
            Origin::Transaction => self.on_outcome(op.handle, outcome),
        }
        self.publish_keyspace_events(op.events);
    }

    /// Builds each command's reply from the participants' outputs, and notes the slow ones.
    fn merge_replies(&mut self, op: &mut CrossShardOp) -> Replies {
        let mut replies = Replies::default();
        for (index, request) in op.transaction.requests.iter().enumerate() {
            let metrics = &mut self.executor.metrics;
            replies.push(|out| op.decision.write_reply(index, metrics, out));
            let command = COMMANDS_BY_NUMBER[usize::from(request.command)];
            // An attempt after which the client blocks is not a completed command.
            let blocks = op.origin == Origin::Command
                && is_null_reply(replies.get(index))
                && may_wait(command, request.args());
            if !blocks {
                let ns = op.decision.duration_ns(index);
                self.executor.defer_if_slow(
                    &mut replies.slow,
                    request.command,
                    request.args(),
                    ns,
                    op.now,
                );
                let reply_bytes = replies.get(index).len();
                let executor = &mut self.executor;
                if let Some(entry) =
                    executor.note_if_large(request.command, request.args(), reply_bytes, op.now)
                {
                    executor.name_client_of(entry, &self.kernel, &self.clients, op.handle.conn);
                }
            }
        }
        replies
    }

    pub(super) fn reply_to_command(
        &mut self,
        handle: ReplyHandle,
        request: &Request,
        outcome: &Outcome,
    ) {
        if let Outcome::Refused(error) = outcome {
            let command = usize::from(request.command);
            self.executor.metrics.commands[command].rejected += 1;
            self.executor.metrics.count_error(error);
        }
        self.executor
            .log_slow_commands(&self.kernel, &self.clients, handle.conn, outcome);
        self.unstall(handle.conn, Stalls::JOINT);
        let reply = outcome.standalone_reply();
        // A blocking command that found nothing goes on waiting, and gets no reply yet.
        let is_blocked = self.with_waits(|waits| waits.continue_waiting(handle, reply));
        if !is_blocked {
            self.complete_reply(handle, reply);
        }
    }
}
