//! The workers' side of system records: logging changes, and holding clients back until recovery has restored the users.

use super::difference;
use crate::exec::commit_queue::CommitWaiter;
use crate::exec::executor::Executor;
use crate::mesh::scatter_gather::{ShardQuery, ShardResponse};
use crate::net::connection::Modes;
use crate::runtime::core::Core;
use base::request::ReplyHandle;
use base::slot_map::CoreId;
use netio::{ConnId, Kernel};
use persistence::commit::CommitLog;
use persistence::counter_floor;
use shards::command::properties::{Action, Attribute};
use shards::command::{Command, Flags};
use shards::system::SYSTEM_DB;
use shards::wal::FeatureLevel;

/// The first worker owns the system partition, whatever the number of workers.
const OWNER: CoreId = CoreId(0);

/// A change larger than this is split into several WAL groups, because a group must fit in one frame.
const GROUP_BYTES_MAX: usize = 128 << 20;

impl<K: Kernel> Core<K> {
    /// Whether this worker logs the system records.
    pub(crate) fn owns_system_records(&self) -> bool {
        self.id == OWNER && self.executor.settings.dir.is_some()
    }

    /// Logs the definitions that changed since the last call. Returns whether an fsync is all they need to survive a crash.
    ///
    /// That is not so during recovery, nor after logging was switched on and before its base snapshot is complete.
    fn log_system_records(&mut self) -> bool {
        if self.member.is_following() && !self.member.is_demoting() {
            // Commands that change definitions are refused here.
            return true;
        }
        if self.transfer.is_available() && !self.member.is_demoting() {
            self.shared.choose_first_level(self.executor.shard.system_records(), self.executor.settings.joins_cluster());
        }
        let (current, now) = (self.shared.definitions(&self.executor.settings), self.now_ms());
        let mut state = self.shared.system.lock();
        let is_unchanged = state.seen.as_ref().is_none_or(|seen| seen.is_same(&current));
        // Recovery relies on no worker writing an entry before every worker has created its first segment.
        let can_log = self.shared.loading.is_over() && self.wal.exists() && !self.wal.is_closing() && !self.member.is_demoting();
        if !can_log || !self.transfer.is_available() {
            return is_unchanged && !state.is_after_gap;
        }
        let Executor { shard, journal, .. } = &mut self.executor;
        let changes = match state.seen.as_ref().filter(|_| state.is_logged) {
            Some(_) if is_unchanged => Vec::new(),
            Some(seen) => difference(&seen.encode(Some(&current)), current.encode(Some(seen))),
            None => {
                let mut records = current.encode(None);
                records.extend(persistence::records::cluster_map::retained_records(shard.system_records(), current.is_replicated));
                records.extend(counter_floor::retained(shard.system_records()));
                difference(shard.system_records(), records)
            }
        };
        state.is_after_gap = journal.has_gap(SYSTEM_DB) && (state.is_after_gap || !changes.is_empty());
        let mut changes = changes.into_iter().peekable();
        while changes.peek().is_some() {
            let limit = journal.waiting_bytes() + GROUP_BYTES_MAX;
            journal.begin_group();
            while let Some((name, value)) = changes.next_if(|_| journal.waiting_bytes() < limit) {
                shard.store_system_record(&name, value.as_deref());
                journal.store_system_record(&name, value.as_deref(), now);
            }
            journal.end_group();
            state.lsn = journal.last();
            journal.request_commit(state.lsn);
        }
        if !is_unchanged {
            if state.lsn > journal.committed() {
                self.commit_queue.park(journal, state.lsn, CommitWaiter::Users(current.users.clone()));
            } else {
                state.committed_users = Some(current.users.clone());
            }
        }
        (state.seen, state.is_logged) = (Some(current), true);
        !state.is_after_gap
    }

    /// Applies a query that announces new users or settings, and responds once the system records are durable.
    pub(crate) fn apply_system_change(&mut self, from: CoreId, handle: ReplyHandle, query: &ShardQuery) {
        // Log first: new settings may open a gap in the WAL.
        let is_logged = self.log_system_records();
        let response = self.answer_query(query);
        let until = self.executor.take_depends();
        if is_logged {
            let until = until.max(self.shared.system.lock().lsn);
            self.send_response(from, handle, Box::new(response), until);
        } else {
            self.shared.system.lock().deferred.push((from, handle));
        }
    }

    /// On a leader, logs a higher feature level. The caller puts it in force once it is committed. Returns whether it was logged.
    pub(crate) fn log_feature_level(&mut self, level: FeatureLevel) -> bool {
        let mut state = self.shared.system.lock();
        state.level = state.level.max(Some(level));
        drop(state);
        self.log_system_records()
    }

    /// Logs outstanding changes and releases the responses that were deferred for them.
    pub(crate) fn flush_system_records(&mut self) {
        if self.owns_system_records() && self.log_system_records() {
            let deferred = std::mem::take(&mut self.shared.system.lock().deferred);
            for (from, handle) in deferred {
                self.send_response(from, handle, Box::new(ShardResponse::Done), self.executor.journal.last());
            }
        }
    }

    /// Whether `command` must wait while the stored users are unknown. Commands that do not wait are rejected, except for the
    /// gateway's health checks. Those share connections with HTTP requests, which therefore wait only if recovery `is_short`.
    pub(crate) fn waits_for_users(&mut self, id: ConnId, command: &Command, is_short: bool) -> bool {
        let is_gateway = self.connection(id).is_some_and(|conn| conn.is_gateway());
        let properties = command.properties();
        match properties.action {
            Action::GatewayConfig => true,
            Action::GatewayIdentity => is_short,
            _ if properties.has(Attribute::Gateway) => false,
            _ if is_gateway => command.flags.has(Flags::NO_AUTH),
            _ => is_short || command.flags.has(Flags::LOADING),
        }
    }

    /// Puts the restored definitions in force on this worker, and re-admits the clients that connected earlier under them.
    pub(crate) fn adopt_system_records(&mut self) {
        self.apply_settings(self.shared.settings.get(&self.executor.settings));
        let clients = self.clients.iter().filter(|conn| conn.user.is_some() && !conn.modes.has(Modes::DOOR));
        let (clients, users): (Vec<ConnId>, _) = (clients.map(|conn| conn.id).collect(), self.auth.users().clone());
        for id in clients {
            if self.protected_mode_rejects(id) {
                self.close(id);
            } else if let Some(conn) = self.connection(id) {
                conn.reset_to_default_user(users.default_user().clone());
                self.log_in_by_certificate(id);
                self.admit_or_close(id);
            }
        }
        if self.clients.pause().is_none() {
            self.clients.end_pause();
        }
    }
}
