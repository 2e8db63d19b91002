//! Handles the replication shard's events on one core.

use super::member::{Role, Transition};
use crate::runtime::core::Core;
use base::slot_map::CoreId;
use config::settings::Settings;
use netio::Kernel;
use persistence::wal::replicated::ReplicatedLog;
use replication::{Event, Handle, Request};
use std::sync::atomic::Ordering::SeqCst;

/// How long shutdown waits for a leadership transfer.
const RESIGN_NS_MAX: u64 = 5_000_000_000;

impl<K: Kernel> Core<K> {
    /// Whether background work may change data: on a standalone server, or on a leader that is not draining.
    #[inline]
    pub(crate) fn is_leading(&self) -> bool {
        matches!(self.member.role, Role::Standalone | Role::Leader)
    }

    /// Whether another server decides which keys exist, so that this one must neither evict nor enforce quotas.
    pub(crate) fn is_replica(&self) -> bool {
        self.executor.settings.origin.is_some() || self.member.is_following()
    }

    /// Runs after this iteration's input has arrived and before any of it executes.
    #[inline(never)]
    pub(crate) fn poll_replica_set(&mut self) {
        self.guard_clock();
        if !self.wal.exists() {
            return;
        }
        self.receive_events();
        while self.advance_transition() && self.begin_next_event() {}
        if self.member.is_following() && !self.member.is_demoting() {
            self.poll_follower();
        }
        if self.member.has_digest_work && self.transfer.is_available() {
            crate::replica_set::digest::step(&mut self.executor.shard).into_iter().for_each(|answer| self.send_to_raft(answer));
            self.member.has_digest_work = self.executor.shard.digests_in_progress() > 0;
        }
        self.poll_groups();
        self.adopt_definitions();
        self.update_gate();
        self.poll_member_waits();
    }

    /// Handles the events that cannot wait behind a transition, and queues the others.
    fn receive_events(&mut self) {
        let synced = self.executor.journal.synced();
        while let Some(event) = self.raft().next_event(self.id.0) {
            match event {
                Event::Commit { index, lsn } => self.wal.replicated_mut().commit(index, lsn, &mut self.executor.journal),
                Event::ReadConfirmed(id) => self.on_read_confirmed(id),
                Event::SnapshotWanted => self.shared.snapshots.request_compaction(),
                Event::SnapshotRecorded(_) => self.shared.snapshots.set_recorded(),
                Event::Broadcast(message) => self.on_peer_publication(&message),
                Event::GroupRequest(request) => self.groups.push(request),
                Event::StatusChanged => self.poll_cluster(),
                Event::Failed(why) => self.wal.fail(why),
                ordered => self.member.events.push_back(ordered),
            }
        }
        if self.executor.journal.synced() > synced {
            self.publish_index();
            self.release_committed();
        }
    }

    /// Starts to handle the next ordered event. Returns whether another may follow in this iteration.
    fn begin_next_event(&mut self) -> bool {
        if matches!(self.member.events.front(), Some(Event::Apply(_))) {
            self.offer_batches();
            return false;
        }
        let Some(event) = self.member.events.pop_front() else { return false };
        self.member.transitions += 1;
        self.member.round = 0;
        self.member.transition = match event {
            Event::Load { snapshot, ready_index } => Some(self.begin_unload(snapshot, ready_index)),
            Event::Promote { term } => {
                self.member.term = term;
                Some(Transition::Promote)
            }
            Event::Drain => {
                self.set_role(Role::Draining);
                Some(Transition::Drain)
            }
            Event::Resume => {
                self.set_role(Role::Leader);
                None
            }
            Event::Demote => Some(self.begin_demotion()),
            Event::Digest { index, time_ms } => Some(Transition::Digest(index, time_ms)),
            other => unreachable!("{other:?} is not queued"),
        };
        true
    }

    /// Followers free keys by the oldest clock among the leader's cores that they replay. So when keys expire on one core, the idle
    /// ones log their clocks too.
    pub(crate) fn replica_set_tick(&mut self) {
        if self.member.role != Role::Leader || self.is_draining() {
            return;
        }
        let (counts, expired_ms) = (self.executor.shard.counts(), &self.shared.replica_set.expired_ms);
        let expired = counts.expired + counts.expired_fields;
        if std::mem::replace(&mut self.member.expired, expired) != expired {
            expired_ms.fetch_max(self.now.wall.0, SeqCst);
        }
        if self.executor.journal.clock_ms() < expired_ms.load(SeqCst) {
            self.executor.journal.log_clock(self.now.wall.0);
        }
    }

    /// Applies the settings that depend on the role.
    pub(crate) fn configure_member(&mut self, settings: &Settings) {
        if !self.member.is_member() {
            return;
        }
        self.executor.shard.set_passive(self.member.is_following());
        if self.member.is_following() {
            // Replay does not know which event a change stands for.
            self.executor.notices.set_classes(shards::events::Classes::default());
            self.update_key_hooks();
        }
        if self.id == CoreId(0) {
            self.shared.replica_set.codec.configure(settings.keys.clone(), settings.log_compression);
        }
    }

    /// Transfers leadership before a shutdown. Returns whether the shutdown may proceed.
    pub(crate) fn resign(&mut self) -> bool {
        if !self.member.is_member() || self.shared.has_failed() {
            return true;
        }
        let since = *self.member.resigning_since.get_or_insert(self.now.monotonic);
        let pending = self.shared.replica_set.resignation.get_or_init(|| {
            let (done, pending) = flume::bounded(0);
            self.raft().resign(move |_| drop(done));
            pending
        });
        pending.is_disconnected() || self.now.monotonic.since(since) >= RESIGN_NS_MAX
    }

    pub(super) fn set_role(&mut self, role: Role) {
        self.member.role = role;
        let progress = self.shared.replica_set.progress(self.id);
        progress.is_leading.store(matches!(role, Role::Leader | Role::Draining), SeqCst);
        if role == Role::Unloaded {
            progress.next_index.store(0, SeqCst);
        }
    }

    pub(super) fn publish_index(&mut self) {
        let next = self.raft_log().index + 1;
        self.shared.replica_set.progress(self.id).next_index.store(next, SeqCst);
    }

    pub(crate) fn raft(&self) -> &Handle {
        self.shared.replica_set.handle().expect("only members run this code")
    }

    pub(super) fn raft_log(&mut self) -> &mut ReplicatedLog {
        self.wal.replicated_mut()
    }

    pub(super) fn send_to_raft(&self, request: Request) {
        self.raft().send(self.id.0, request);
    }
}
