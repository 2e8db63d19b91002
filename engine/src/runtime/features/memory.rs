//! Connects the memory limit and defragmentation to the event loop.

use crate::memory::capacity_forecast::CapacityForecast;
use crate::memory::{DefragSignals, MemoryUsage, Server};
use crate::mesh::channels::Channel;
use crate::mesh::message::CoreMessage;
use crate::net::census::Totals;
use crate::runtime::core::Core;
use crate::shared_state::SharedState;
use base::slot_map::CoreId;
use netio::Kernel;
use shards::headroom::Limits;

/// The keys that a namespace evicts for its quota between two batches of requests.
const QUOTA_EVICTIONS_PER_STEP: usize = 256;

impl Server for SharedState {
    fn used_bytes(&self) -> u64 {
        self.memory_bytes()
    }

    fn cold_bytes(&self) -> u64 {
        self.spill
            .report()
            .map_or(0, |report| report.logs.live_bytes)
    }

    fn is_running(&self) -> bool {
        !self.is_stopping()
    }

    fn defrag(&self) -> &DefragSignals {
        &self.defrag
    }

    fn forecast(&self) -> &CapacityForecast {
        &self.outlook
    }
}

/// A way to free memory in the background.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reclaim {
    Evict,
    Defragment,
}

impl<K: Kernel> Core<K> {
    /// Measures this core's overhead and applies the memory settings.
    pub(crate) fn share_memory(&mut self) {
        self.mesh.trim_spare();
        let usage = self.memory_usage();
        let spill_table_bytes = self
            .spiller
            .as_ref()
            .map_or(0, |spiller| spiller.log().table_bytes());
        // Beyond its configured size, the backlog holds writes that are on their way to it.
        let backlog_bytes = self
            .replication
            .backlog_bytes()
            .min(self.executor.settings.backlog_bytes);
        self.memory.update(&usage, spill_table_bytes, backlog_bytes);
        self.shared
            .memory_accounts
            .publish_clients(self.id, usage.connections as usize);
        self.apply_memory_settings();
    }

    /// This core's memory use outside its shard.
    pub(crate) fn memory_usage(&self) -> MemoryUsage {
        let Totals {
            client_bytes,
            replica_bytes,
            sending_bytes,
            ..
        } = self.clients.totals();
        let connections = self.clients.table_bytes() + client_bytes;
        let replicas = self.replication.waiting_bytes() + replica_bytes;
        let spill_bytes = self
            .spiller
            .as_ref()
            .map_or(0, |spiller| spiller.log().memory_bytes());
        MemoryUsage {
            connections: (connections + self.pubsub.memory_bytes()) as u64,
            // Output that the I/O backend is still sending is counted with its client.
            kernel: self.kernel.memory_bytes().saturating_sub(sending_bytes) as u64,
            lanes: self.mesh.memory_bytes() as u64,
            log: (self.wal.memory_bytes(&self.executor.journal)
                + self.commit_queue.memory_bytes()
                + spill_bytes) as u64,
            backlog: (self.executor.effects.memory_bytes() + self.replication.backlog_bytes())
                as u64,
            replicas: replicas as u64,
        }
    }

    /// Exchanges usage and eviction debt with the other cores.
    #[inline(never)]
    fn balance_memory(&mut self) {
        let now = self.now_ms();
        self.executor.shard.sync_ledger(now);
        self.executor.sync_headroom();
        if self.executor.shard.is_over_budget() && self.may_reclaim_memory(Reclaim::Evict) {
            self.executor.ensure_capacity(now);
            self.run_key_hooks();
        }
        while let Some(evicting_core) = self.executor.shard.take_new_debtor() {
            self.mesh.send(
                CoreId(evicting_core as u16),
                Channel::REQUESTS,
                CoreMessage::ReclaimMemory,
            );
        }
    }

    /// Evicts for the quotas that large writes have exceeded, and wakes the other cores that must.
    #[inline(never)]
    fn balance_quotas(&mut self) {
        if self.has_quota_work() {
            let now = self.now_ms();
            self.executor.sync_headroom();
            self.executor
                .shard
                .pay_quota_debt(QUOTA_EVICTIONS_PER_STEP, now);
            self.executor.report_removals(now);
            self.run_key_hooks();
        }
        for evicting_core in self.shared.headroom.take_new_debtors() {
            if evicting_core != usize::from(self.id.0) {
                self.mesh.send(
                    CoreId(evicting_core as u16),
                    Channel::REQUESTS,
                    CoreMessage::ReclaimMemory,
                );
            }
        }
    }

    #[inline]
    pub(crate) fn has_quota_work(&self) -> bool {
        self.executor.quotas.rule_writes()
            && self.executor.shard.has_quota_debt()
            && self.may_reclaim_memory(Reclaim::Evict)
    }

    /// Whether background work may change the shard, and evictions can be logged.
    pub(crate) fn may_reclaim_memory(&self, how: Reclaim) -> bool {
        if self.is_loading() {
            return how == Reclaim::Defragment
                && self.moves_values()
                && self.transfer.is_available();
        }
        self.transfer.is_available()
            && !self.wal.is_closing()
            && self.clients.pause().is_none()
            && !self.shared.pending_pauses.is_held()
            && self.member.is_steady()
    }

    /// Spilling and compression leave gaps between the records that stay, so they need
    /// defragmentation during loading too.
    fn moves_values(&self) -> bool {
        self.spiller.is_some() || self.memory.compression.is_on()
    }

    /// Sets the limit at which the shard evicts.
    pub(crate) fn apply_memory_limit(&mut self) {
        if !self.transfer.is_available() {
            return;
        }
        let now = self.now_ms();
        let fixed_bytes = self.memory.fixed_bytes;
        // A replica keeps what its primary keeps, and never evicts.
        let max = if self.member.is_replica(&self.executor.settings) {
            0
        } else {
            self.primary_bytes_max()
        };
        self.executor.shard.share_limit(
            &self.shared.ledger,
            usize::from(self.id.0),
            (max > 0).then_some(max as usize),
            fixed_bytes,
            now,
        );
    }

    fn apply_memory_settings(&mut self) {
        if !self.transfer.is_available() {
            return;
        }
        let total = self.publish_memory_usage();
        self.fit_shard_to_limit(total);
        self.apply_memory_limit();
        if self.moves_values() {
            let (shard, settings) = (&mut self.executor.shard, &self.executor.settings.defrag);
            self.memory
                .defrag
                .plan_drain(shard, settings, self.now.monotonic);
        }
        if !self.is_loading() || self.moves_values() {
            let shard = &mut self.executor.shard;
            self.memory.defrag.plan(
                shard,
                &self.executor.settings.defrag,
                &self.shared.defrag,
                total,
                self.now.monotonic,
            );
        }
    }

    /// Uses the configured limit on a replica too, whose machine was sized for it.
    fn fit_shard_to_limit(&mut self, used_bytes: u64) {
        let limit_bytes = match self.executor.settings.memory_bytes_max {
            0 => usize::MAX,
            bytes => bytes as usize,
        };
        let free_bytes = limit_bytes.saturating_sub(used_bytes as usize);
        let core_count = usize::from(self.placement.core_count());
        self.executor
            .shard
            .fit_to_limit(limit_bytes / core_count, free_bytes / core_count);
    }

    pub(crate) fn update_memory_pressure(&mut self, is_urgent: bool) {
        if self.transfer.is_available() {
            self.executor.update_memory_pressure(
                self.id,
                &self.shared,
                &self.memory,
                self.now.monotonic,
                is_urgent,
            );
            self.share_headroom();
        }
    }

    fn share_headroom(&mut self) {
        let settings = &self.executor.settings;
        let is_replica = self.member.is_replica(settings);
        let namespaces = settings
            .namespaces
            .iter()
            .filter(|namespace| namespace.db.0 < settings.db_count);
        let scopes = namespaces
            .map(|namespace| (Some(namespace.db), namespace.bytes_max))
            .chain([(None, settings.memory_bytes_max)]);
        let limits = Limits {
            index: usize::from(self.id.0),
            partitions: self.placement.partitions_of(self.id),
            overhead_bytes: self.memory.fixed_bytes,
            bytes_max: scopes
                .filter(|(_, bytes)| *bytes > 0 && !is_replica)
                .map(|(scope, bytes)| (scope, bytes as usize))
                .collect(),
        };
        self.executor
            .shard
            .share_headroom(&self.shared.headroom, limits);
    }

    /// Runs before and after the requests of an iteration.
    #[inline]
    pub(crate) fn check_memory(&mut self) {
        // Under rules, every write ends the quiet, so a quiet iteration has created no debt.
        let may_have_debt =
            || !self.timers.is_quiet(self.now.monotonic) || self.executor.shard.has_quota_debt();
        if self.executor.quotas.rule_writes() && may_have_debt() {
            self.balance_quotas();
        }
        let has_news =
            || !self.timers.is_quiet(self.now.monotonic) || self.executor.shard.needs_ledger_sync();
        if self.placement.core_count() > 1 && self.transfer.is_available() && has_news() {
            self.balance_memory();
        }
    }

    #[inline]
    pub(crate) fn defragment(&mut self) {
        if self.memory.defrag.is_due(self.now.monotonic)
            && self.may_reclaim_memory(Reclaim::Defragment)
        {
            self.memory.defrag.step(
                &mut self.executor.shard,
                &self.executor.settings.defrag,
                &self.shared.defrag,
                &self.kernel,
                self.now.monotonic,
            );
        }
    }

    /// Publishes this core's current usage, and returns the server's.
    pub(crate) fn publish_memory_usage(&self) -> u64 {
        self.shared.memory_accounts.publish_charged(
            self.id,
            self.executor.shard.used_bytes(),
            self.memory.fixed_bytes,
        );
        self.shared
            .publish_memory(self.id, self.memory.used_bytes(&self.executor.shard))
    }

    /// Like [`Core::publish_memory_usage`], but returns only what counts toward `maxmemory`.
    pub(crate) fn publish_charged_memory(&self) -> u64 {
        self.publish_memory_usage();
        self.shared.memory_accounts.charged_bytes() as u64
    }
}
