//! Connects a replica set member's roles to the event loop.

use crate::exec::commit_queue::CommitWaiter;
use crate::mesh::channels::Channel;
use crate::mesh::message::CoreMessage;
use crate::mesh::scatter_gather::CoreQuery;
use crate::net::connection::{Connection, Modes, Pending, Stalls};
use crate::replica_set::{Access, Client, Clients, Refusal, Replay, Step, WaitTarget};
use crate::runtime::core::Core;
use crate::txn::task::ShardTask;
use base::clock::NEVER;
use base::request::Request;
use config::settings::Settings;
use netio::{ConnId, Kernel, MonotonicNs};
use persistence::raft_log::Changed;
use replication::{CoreInput, Event, Handle, Synced};
use shards::PartitionId;
use shards::command::COMMANDS_BY_NUMBER;
use shards::command::properties::{Attribute, properties_of};
use std::borrow::Cow;
use wire::Reply;

/// Borrows the member's context from a [`Core`]. This is a macro so that the kernel can be borrowed
/// at the same time.
macro_rules! member {
    ($core:expr) => {
        $crate::replica_set::Context {
            is_stopping: $core.is_draining(),
            has_shard: $core.transfer.is_available(),
            member: &mut $core.member,
            set: &$core.shared.replica_set,
            snapshots: &$core.shared.snapshots,
            loading: &$core.shared.loading,
            wal: &mut $core.wal,
            state: $core.executor.shard_state(),
            id: $core.id,
            placement: $core.placement,
            now: $core.now,
        }
    };
}
pub(crate) use member;

impl<K: Kernel> Core<K> {
    /// Runs after this iteration's input has arrived and before any of it executes.
    #[inline(never)]
    pub(crate) fn poll_replica_set(&mut self) {
        self.guard_clock();
        if !self.wal.exists() {
            return;
        }
        let synced = self.executor.journal.synced();
        while let Some(input) = self.raft().next_input(self.id.0) {
            match input {
                CoreInput::Event(Event::ReadConfirmed(id)) => {
                    self.member.confirm(id, self.now.monotonic);
                    while let Some(handle) = self.member.pop_confirmed(id) {
                        self.complete_reply(handle, b"");
                    }
                }
                CoreInput::Event(Event::Broadcast(message)) => {
                    self.with_pubsub(|pubsub| pubsub.on_peer_publication(&message))
                }
                CoreInput::Event(Event::GroupRequest(request)) => self.groups.push(request),
                CoreInput::Event(Event::StatusChanged) => {
                    // Until the next tick, a leader would evict what a new, larger voter can hold.
                    self.apply_memory_limit();
                    self.poll_cluster();
                }
                other => member!(self).receive(other),
            }
        }
        self.wal
            .replicated_mut()
            .commit_streamed(&mut self.executor.journal);
        if self.executor.journal.synced() > synced {
            member!(self).publish_index();
            self.release_committed();
        }
        let was_leading = self.member.leads_on_all_cores();
        while member!(self)
            .next_round()
            .is_some_and(|steps| steps.iter().all(|step| self.run_role_step(*step)))
        {
            member!(self).finish_round();
        }
        if self.member.leads_on_all_cores() != was_leading {
            self.update_wal_order();
        }
        if let Some(total) = member!(self).offer_batches() {
            self.placement.cores().for_each(|core| {
                self.mesh
                    .send(core, Channel::REQUESTS, CoreMessage::Replay(total))
            });
        }
        if let Some(total) = member!(self).claim_own_replay() {
            self.schedule(ShardTask::Replay(total));
        }
        if self.member.is_passive() {
            self.poll_follower();
        }
        member!(self).step_sections();
        member!(self).step_digests();
        self.poll_groups();
        if self.transfer.is_available()
            && self.knows_users()
            && self.member.adopts_definitions(&self.shared.replica_set)
        {
            self.apply_settings(self.shared.settings.get(&self.executor.settings));
        }
        if self.member.update_gate(
            &self.shared.replica_set,
            self.now.monotonic,
            self.groups.awaits_map(),
        ) {
            // Those that wait for another reason stall again.
            let held: Vec<ConnId> = self
                .clients
                .iter()
                .filter(|conn| conn.stalls.has(Stalls::PAUSE))
                .map(|conn| conn.id)
                .collect();
            held.into_iter()
                .for_each(|id| self.unstall(id, Stalls::PAUSE));
        }
        for (handle, reply, is_met) in self.member.poll_waits(&self.shared.replica_set, |handle| {
            self.commands.is_gathering(handle)
        }) {
            self.commands.set_timeout_reply(handle, reply, is_met);
        }
    }

    /// Keeps a wrong system clock out of the entry clock, and returns a follower to one that was
    /// corrected.
    fn guard_clock(&mut self) {
        self.limit_clock(self.raft().clock_ceiling_ms());
        if member!(self).must_rewind_clock(&self.kernel) {
            self.rewind_clock();
            self.executor.shard.rewind_expiry();
        }
    }

    /// Runs one step of a role change. Returns false if it must wait.
    #[inline(never)]
    fn run_role_step(&mut self, step: Step) -> bool {
        match step {
            Step::Wait => return false,
            Step::AwaitShard => return self.transfer.is_available(),
            Step::AwaitIdle => {
                return self.transfer.is_available()
                    && !self.txn.is_coordinating()
                    && !self.txn.has_suspended()
                    && self.executor.holds.is_empty()
                    && self.commit_queue.is_empty()
                    && self.barriers_are_settled()
                    && !self.mesh.has_work()
                    && member!(self).is_idle();
            }
            Step::AbortScripts => self.txn.abort_scripts(),
            Step::Disconnect(clients) => {
                let is_affected = |conn: &&Connection| match clients {
                    Clients::Watching => watches_keys(conn),
                    Clients::Waiting => conn.modes.has(Modes::REPLICA) || waits_for_data(conn),
                };
                for id in self
                    .clients
                    .iter()
                    .filter(is_affected)
                    .map(|conn| conn.id)
                    .collect::<Vec<_>>()
                {
                    self.flush(id, &mut Vec::new());
                    self.close(id);
                }
            }
            Step::ApplySettings => {
                self.apply_settings(self.shared.settings.get(&self.executor.settings))
            }
            Step::PublishReplayed => {
                member!(self).adopt_definitions_for_term();
                let changed = self.member.take_changes();
                self.publish_changes(Changed {
                    system_records: true,
                    ..changed
                });
                member!(self).publish_position();
            }
            Step::BeginTerm => {
                self.guard_clock();
                self.raise_clock(self.shared.replica_set.logged_ms());
                member!(self).begin_term();
            }
            Step::ResumeWork => {
                self.executor.journal.log_clock(self.now.wall.0);
                self.executor.shard.resume_stores();
                if let Some(committed) = member!(self).reconcile_definitions() {
                    self.with_moves(|moves| moves.restore_ownership(&committed));
                }
                self.with_moves(|moves| moves.reset(true));
                self.replication.invalidate_backlog();
                // Before any core leads, because what its stores log first depends on the level.
                self.with_system(|system| system.choose_first_level());
            }
            Step::Lead => {
                member!(self).lead();
                self.with_system(|system| system.flush());
            }
            Step::Commit => {
                if self.transfer.is_available() {
                    self.executor.report_removals(self.now.wall.0);
                    self.executor.journal.log_expiry_clock();
                }
                return member!(self).commit_all();
            }
            Step::ResetClock => {
                if member!(self).accepts_clock_reset(&self.kernel, || {
                    self.shared
                        .groups
                        .view()
                        .is_some_and(|view| view.map.is_moving())
                }) {
                    let now_ms = self.now.wall.0;
                    for partition in self.placement.partitions_of(self.id).map(PartitionId) {
                        self.executor.shard.expire_partition(partition, now_ms);
                        self.executor.report_removals(now_ms);
                        self.executor
                            .journal
                            .log_partition_expiry(partition, now_ms);
                    }
                    self.run_key_hooks();
                    self.rewind_clock();
                    member!(self).log_clock_reset();
                }
            }
            Step::ReportDrained => member!(self).send(replication::Request::Drained),
            Step::CloseUnconfirmed => {
                self.member.reset_confirmations();
                self.member.take_unconfirmed().for_each(|id| self.close(id));
            }
            Step::AbandonUncommitted => {
                if member!(self).aborts_scripts() {
                    self.txn.abort_scripts();
                }
                self.commit_queue.retain(|waiter| match waiter {
                    CommitWaiter::Publication(publisher, _) => {
                        publisher.is_some_and(|handle| self.clients.get(handle.conn).is_some())
                    }
                    CommitWaiter::Notifications(..) | CommitWaiter::Users(_) => false,
                    _ => true,
                });
                self.wal
                    .replicated_mut()
                    .discard(&mut self.executor.journal);
                self.release_committed();
            }
            Step::EndTerm => {
                self.executor.report_removals(self.now.wall.0);
                member!(self).end_term();
            }
            Step::Follow => member!(self).follow(),
            Step::BeginLoad => {
                self.with_psync(|psync| psync.abort_full_sync());
                member!(self).begin_load(self.shared.clone());
            }
            Step::Load => {
                let loaded = member!(self).step_load(&mut self.kernel);
                self.run_key_hooks();
                let Some(loaded) = loaded else { return false };
                member!(self).finish_load(loaded);
            }
            Step::BeginDigest => return member!(self).begin_digest(),
            Step::End => self.member.end_transition(),
        }
        true
    }

    /// Applies offered batches until `total` have been applied.
    pub(crate) fn apply_batches(&mut self, total: u64) {
        let mut progress = member!(self).begin_replay(total);
        while member!(self).apply_next(&mut progress) {
            self.run_key_hooks();
        }
        member!(self).finish_replay(progress);
    }

    fn poll_follower(&mut self) {
        if !member!(self).discard_log() {
            return;
        }
        self.release_committed();
        // A script on a follower blocks replay, which the winner of an election must finish before
        // anyone can write.
        if self.txn.has_suspended() && self.raft().is_elected() {
            self.txn.abort_scripts();
        }
        let Some(replay) = member!(self).poll_replay() else {
            return;
        };
        member!(self).install_definitions();
        // In an asynchronous group, the definitions do not depend on the data.
        if replay != Replay::Behind || self.member.is_async() {
            let changed = self.member.take_changes();
            self.publish_changes(changed);
        }
        if replay == Replay::Consistent {
            member!(self).publish_consistent();
        }
        if member!(self).free_expired() {
            self.run_key_hooks();
        }
    }

    /// Puts replayed or copied users, namespaces, settings, functions and the cluster map in force.
    pub(crate) fn publish_changes(&mut self, changed: Changed) {
        if changed.databases {
            self.with_pubsub(|pubsub| pubsub.invalidate_all());
        }
        if changed.clock {
            self.shared.snapshots.request_compaction();
        }
        if changed.libraries {
            self.open_libraries();
        }
        if changed.system_records && self.owns_system_records() {
            persistence::counter_floor::adopt(&self.executor.shard);
            let stored = self.executor.shard.system_records();
            if let Err(error) = self
                .shared
                .definitions()
                .follow(stored, self.member.startup_settings())
            {
                self.wal.fail(error.to_string());
            }
            if !stored.is_empty() {
                self.shared.replica_set.announce_definitions();
            }
        }
        if changed.system_records || changed.cluster_map {
            self.publish_stored_view();
        }
    }

    /// Applies the settings that depend on the role.
    pub(crate) fn configure_member(&mut self, settings: &Settings) {
        member!(self).configure(settings);
        if self.member.is_following() {
            // Replay does not know which event a change stands for.
            self.executor
                .notices
                .set_classes(shards::events::Classes::default());
            self.update_key_hooks();
        }
    }

    /// The memory limit of a standalone primary or a leader; zero for none.
    pub(crate) fn primary_bytes_max(&mut self) -> u64 {
        if !self.member.is_member() {
            return self.executor.settings.memory_bytes_max;
        }
        let fixed_bytes = self.shared.memory_accounts.fixed_bytes() as u64;
        member!(self).memory_bytes_max(fixed_bytes)
    }

    /// Publishes what the other members compare with their own configuration.
    pub(crate) fn report_profile(&self) {
        let shared = &self.shared;
        let unspillable_bytes =
            (!shared.spill.can_spill()).then(|| shared.memory_accounts.charged_bytes() as u64);
        let now_s = (self.now.wall.0 / 1000) as i64;
        let has_expired_certificate = shared
            .certificates
            .get()
            .iter()
            .any(|(_, expiry_s)| *expiry_s <= now_s);
        shared.replica_set.inherit_fork(&shared.catalog);
        let forked_ms = shared.catalog.get().fork().local_ms();
        shared.replica_set.report_profile(
            &self.executor.settings,
            unspillable_bytes,
            has_expired_certificate,
            forked_ms,
        );
    }

    /// Whether a request must wait for the gate to change. If only its reply must wait, this
    /// arranges that.
    pub(crate) fn waits_for_leadership(&mut self, id: ConnId, request: &Request) -> bool {
        if !self.member.may_hold() {
            return false;
        }
        let queued = self.clients.queued_by(id, request);
        // The gateway's own commands need no login.
        let may_run = |conn: &&mut Connection| {
            conn.authenticated
                || (conn.is_gateway() && properties_of(request.command).has(Attribute::Gateway))
        };
        let Some(conn) = self.clients.get_mut(id).filter(may_run) else {
            return false;
        };
        self.member
            .holds(&client(conn, queued), request, || conn.reserve_reply())
    }

    /// The error for a request that this member may not run.
    pub(crate) fn member_error(
        &mut self,
        id: ConnId,
        request: &Request,
    ) -> Option<Cow<'static, str>> {
        let sender = || {
            Some(client(
                self.clients.get(id)?,
                self.clients.queued_by(id, request),
            ))
        };
        match self
            .member
            .refusal(&self.shared.replica_set, request, sender)?
        {
            Refusal::Error(error) => Some(error),
            Refusal::NoLeader(error) => {
                super::cluster::disconnect_if_isolated(
                    &self.shared.cluster,
                    self.id,
                    self.clients.get_mut(id)?,
                );
                Some(error.into())
            }
            Refusal::NotLeader(error) => self
                .moves
                .leader_redirect(&self.shared, &self.clients, id, request)
                .or(Some(error.into())),
        }
    }

    /// Replies once `target` has every earlier write of any core, or at `until` with the copies
    /// that exist by then.
    pub(crate) fn wait_for_members(&mut self, id: ConnId, target: WaitTarget, until: MonotonicNs) {
        let none = move || {
            target.reply(Synced {
                local: false,
                replicas: 0,
            })
        };
        if self.connection(id).is_none() {
            // A script cannot block, and its writes are not logged before it ends.
            return self.wait_for_timeout(id, NEVER, none());
        }
        let on_commit = move |core: &mut Core<K>, id, _, reply: &mut Reply<'_>| {
            let index = core.shared.replica_set.commit_index();
            let synced = core.shared.replica_set.copies_of(index);
            if target.is_met(synced) {
                return reply.raw(&target.reply(synced));
            }
            core.wait_for_timeout(id, until, target.reply(synced));
            if let Some(handle) = core.commands.gather_of(id) {
                core.member.add_wait(handle, index, target);
            }
        };
        self.scatter(id, CoreQuery::Sync, Box::new(on_commit));
        self.commands.set_gather_timeout(id, until, none());
    }

    pub(crate) fn raft(&self) -> &Handle {
        self.shared.replica_set.raft()
    }
}

fn client(conn: &Connection, queued: Vec<Request>) -> Client {
    let is_read_only = conn.modes.has(Modes::READONLY);
    let uses_cluster_port = conn.modes.has(Modes::CLUSTER_PORT);
    Client {
        id: conn.id,
        is_read_only,
        is_gateway: conn.is_gateway(),
        uses_cluster_port,
        watches_keys: watches_keys(conn),
        queued,
    }
}

fn watches_keys(conn: &Connection) -> bool {
    conn.multi
        .as_ref()
        .is_some_and(|multi| multi.watched_count() > 0)
}

/// Whether an unsent reply may depend on replicated data. That of an administrative command, such
/// as the transfer itself, does not.
fn waits_for_data(conn: &Connection) -> bool {
    let is_local =
        |number: u16| Access::at_most(COMMANDS_BY_NUMBER[usize::from(number)]) == Access::Local;
    let runs_local_command =
        conn.stalls.has(Stalls::JOINT) && conn.last_command.is_some_and(is_local);
    let unfinished = conn
        .pending
        .iter()
        .filter(|reply| !matches!(reply, Pending::Ready(_) | Pending::OwedCount { .. }))
        .count();
    unfinished > usize::from(runs_local_command)
}
