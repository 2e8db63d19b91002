//! The event loop: the order in which one iteration visits the subsystems, and how long it may
//! sleep.
//!
//! Most iterations are *quiet*: they serve only [fused](crate::exec::executor::fused) requests,
//! which can give work to few subsystems. The others are skipped until their earliest deadline, or
//! until anything else happens; see [`Timers::end_quiet`].

use crate::exec::context::WorkerContext;
use crate::exec::executor::Executor;
use crate::exec::forwarded::accepts_requests;
use crate::exec::pipeline::Batch;
use crate::net::hot_restart::release_stores;
use crate::runtime::core::{Core, Stop, context};
use crate::runtime::fatal::FatalError;
use crate::runtime::features::memory::Reclaim;
use crate::runtime::long_iterations::LONG_ITERATION_NS;
use base::request::Arrival;
use base::slot_map::CoreId;
use netio::{Kernel, MonotonicNs, Now, Wait};
use persistence::recovery::Recovery;
use std::time::Duration;
use telemetry::history::Reading;
use telemetry::latency::LatencyEventKind;

/// Maximum keys expired per iteration: about 0.1 ms at 100 ns each.
const WHEEL_BUDGET: usize = 1024;

/// The polling interval while a client waits for a background thread, such as password verification
/// or `MIGRATE`.
const THREAD_POLL_NS: u64 = 1_000_000;

/// The interval of periodic maintenance: rates, idle clients, the memory budget.
const PERIODIC_TICK_NS: u64 = 100_000_000;

/// The longest sleep, which is just under a second.
const SLEEP_NS_MAX: u64 = 999_999_999;

/// After this long without I/O, a member's core may sleep through every other periodic tick.
const IDLE_NS: u64 = 2_000_000_000;

/// The event loop's own deadlines.
pub(crate) struct Timers {
    /// The earliest deadline of the subsystems that a quiet iteration skips, or zero if any may
    /// have work.
    quiet_until: MonotonicNs,
    /// When the shard next had work, as of the last [`Core::wait`].
    expiry_ms: u64,
    tick_next: MonotonicNs,
    tick_last: MonotonicNs,
    /// When the hot-key counters decay next.
    decay_next: MonotonicNs,
    /// The counters at the start of the current interval of the metrics history.
    history_last: Box<Reading>,
    /// When there last was work. The loop spins for `spin-us` after that.
    worked_at: MonotonicNs,
}

impl Timers {
    pub(super) fn new(now: MonotonicNs) -> Timers {
        Timers {
            quiet_until: MonotonicNs(0),
            expiry_ms: 0,
            tick_next: now,
            tick_last: now,
            decay_next: now,
            history_last: Box::default(),
            worked_at: now,
        }
    }

    /// Makes the event loop visit every subsystem. Call it wherever the fused path is left.
    #[inline]
    pub(crate) fn end_quiet(&mut self) {
        self.quiet_until = MonotonicNs(0);
    }

    #[inline]
    pub(crate) fn is_quiet(&self, now: MonotonicNs) -> bool {
        now < self.quiet_until
    }

    /// Adds this core's share to the metrics history. `overhead_bytes` is its memory outside the
    /// shard.
    fn record_history<K>(&mut self, cx: &WorkerContext<'_, K>, overhead_bytes: u64) {
        let Executor { metrics, shard, .. } = &*cx.executor;
        let memory_bytes = shard.memory().used() as u64 + overhead_bytes;
        let reading = Reading::new(
            cx.now.wall.0,
            metrics,
            (shard.counts().hits, shard.counts().misses),
            memory_bytes,
        );
        cx.shared
            .history
            .record(cx.id.0, &self.history_last, &reading);
        *self.history_last = reading;
    }

    /// Advances the big-key scan and decays the hot-key counters.
    fn key_stats_tick(&mut self, executor: &mut Executor, now: Now) {
        executor.heat.advance_scan(&executor.shard, now.wall.0);
        if now.monotonic >= self.decay_next {
            executor.heat.decay();
            self.decay_next = MonotonicNs(now.monotonic.0 + 1_000_000_000);
        }
    }
}

impl<K: Kernel> Core<K> {
    /// Runs the event loop until the server stops.
    pub fn run(&mut self) -> Result<(), FatalError> {
        while self.stop != Stop::Stopped {
            let wait = self.wait();
            self.turn(wait)?;
        }
        release_stores(&context!(self));
        Ok(())
    }

    /// Runs one iteration. Each stage drains its queues and fills those of later stages; only the
    /// first may block.
    pub fn turn(&mut self, wait: Wait) -> Result<(), FatalError> {
        let worked = self.begin_iteration(wait)?;
        self.finish_iteration(worked)
    }

    /// Takes in I/O and role changes, and returns whether there was I/O. The simulator preempts
    /// cores after this.
    #[inline]
    pub fn begin_iteration(&mut self, wait: Wait) -> Result<bool, FatalError> {
        let worked = self.poll_io(wait)?;
        if self.member.is_member() {
            self.poll_replica_set();
        }
        Ok(worked)
    }

    /// Executes requests, including those that other cores have sent since
    /// [`Core::begin_iteration`], and sends the output.
    #[inline]
    pub fn finish_iteration(&mut self, worked: bool) -> Result<(), FatalError> {
        self.poll_recovery();
        if let Some(why) = self.wal.take_failure() {
            return Err(FatalError::Log(why));
        }
        if self.spiller.is_some() && !self.timers.is_quiet(self.now.monotonic) {
            self.handle_cold_damage()?;
        }
        self.execute_requests();
        self.retry_stalled();
        if self.timers.is_quiet(self.now.monotonic) {
            self.finish_quietly();
        } else {
            self.visit_all_subsystems();
        }
        if self.memory.compression.is_on() {
            self.poll_compression();
        }
        if self.spiller.is_some() {
            self.poll_spill();
        }
        self.withdraw_awaited_offer();
        if worked {
            self.timers.worked_at = self.now.monotonic;
            let ns = self
                .kernel
                .stamp_ns()
                .saturating_sub(self.iteration_start_ns);
            let metrics = &mut self.executor.metrics;
            metrics.turns += 1;
            metrics.busy_ns += ns;
            metrics.turn_ns_max = metrics.turn_ns_max.max(ns);
            if ns >= LONG_ITERATION_NS {
                self.report_long_iteration(ns);
            }
        }
        Ok(())
    }

    #[inline(never)]
    fn visit_all_subsystems(&mut self) {
        self.resume_waiting_clients();
        self.flush_monitor_feed();
        self.persist_and_replicate();
        self.evict_tracked_keys();
        self.broadcast_invalidations();
        self.send_replies();
        if self.connection_migration.has_departures() {
            self.advance_departures();
        }
        self.flush_subscribers();
        self.evict_clients();
        self.start_rounds();
        self.publish_messages();
        self.tick();
    }

    /// The steps of [`Core::visit_all_subsystems`] that fused requests can need.
    #[inline]
    fn finish_quietly(&mut self) {
        self.poll_indexes();
        self.replicate();
        if self.wal.exists() {
            self.flush_wal();
        }
        self.send_replies();
        self.evict_clients();
        if !self.mesh.is_unused() || self.tracking.has_pending_broadcasts() {
            self.publish_messages();
        }
        let shard = &self.executor.shard;
        let is_due = self.timers.expiry_ms <= self.now_ms()
            || shard.is_over_budget()
            || self.wal.has_unlogged_expiry(shard);
        if is_due && self.may_expire_keys() {
            self.expire();
        }
    }

    /// Waits for I/O, reads the clock and handles the completions. Returns whether there were any.
    fn poll_io(&mut self, wait: Wait) -> Result<bool, FatalError> {
        let mut events = std::mem::take(&mut self.events);
        self.kernel.turn(wait, &mut events)?;
        self.mesh.awake();
        self.read_clock();
        self.executor.journal.begin_iteration(self.now.monotonic);
        self.blocked.begin_iteration();
        let worked = !events.is_empty();
        self.iteration_start_ns = self.kernel.stamp_ns();
        self.arrival = Arrival {
            came_ns: self.iteration_start_ns,
            parse_ns: 0,
        };
        self.on_io_events(&mut events);
        // What it replaces is empty, and not worth a destructor call.
        std::mem::forget(std::mem::replace(&mut self.events, events));
        Ok(worked)
    }

    /// Handles messages from other cores, then this core's clients, then a slice of each
    /// long-running script.
    fn execute_requests(&mut self) {
        self.check_memory();
        if !self.mesh.is_unused() || self.executor.holds.needs_retry() {
            self.poll_direct_reply();
            self.poll_pushes();
            self.poll_responses();
            self.poll_requests();
        }
        if self.member.is_member() {
            self.poll_moves();
        }
        Batch::run(self);
        if self.clients.has_ready() {
            self.run_ready();
        }
        if !self.mesh.is_unused() {
            if self.txn.has_ready_rounds() {
                self.start_rounds();
            }
            // Local work that follows requests for other shards can run once those are published.
            if self.mesh.has_local_requests() {
                self.publish_messages();
                self.poll_requests();
            }
        }
        if self.txn.has_suspended() {
            self.resume_scripts();
        }
        if self.item_flush.has_work {
            self.flush_some_items();
        }
        self.check_memory();
    }

    /// Resumes clients that waited for a rate limit, a timeout or a background thread.
    fn resume_waiting_clients(&mut self) {
        self.resume_throttled();
        if self.now.monotonic >= self.blocked.due() {
            self.expire_waits();
        }
        if self.now.monotonic >= self.commands.timeout_next() {
            self.expire_gathers();
        }
        self.poll_stores();
        self.poll_indexes();
        self.list_clients();
        if !self.long_reads.is_empty() {
            self.advance_long_read();
        }
        self.poll_logins();
        if !self.migrations.is_empty() {
            self.advance_migrations();
        }
        if !self.promotions.is_empty() {
            self.finish_promotions();
        }
    }

    /// Passes this iteration's writes to replicas and the WAL, and advances a snapshot.
    fn persist_and_replicate(&mut self) {
        if self.transfer.is_transferred() {
            self.transfer.mark_behind();
        } else {
            if self.replication.is_draining() {
                self.poll_drain();
            }
            self.replicate();
            self.poll_snapshot();
        }
        self.flush_wal();
    }

    #[inline]
    fn send_replies(&mut self) {
        if self.corks.due().is_some() {
            self.corks.expire(&mut self.clients, self.now.monotonic);
        }
        if self.clients.has_dirty() {
            self.flush_dirty();
        }
    }

    /// Sends one message batch to each other core.
    #[inline]
    fn publish_messages(&mut self) {
        // Invalidations must be on their way before the write is acknowledged.
        self.broadcast_invalidations();
        self.txn.publish_write_admission(
            &self.executor,
            &self.transfer,
            &self.shared.write_admission,
        );
        let arrival = self.executor.times_requests.then_some(Arrival {
            came_ns: self.iteration_start_ns,
            ..self.arrival
        });
        self.mesh.publish(&mut self.kernel, arrival);
        self.executor.metrics.mesh_messages += self.mesh.take_messages_sent();
    }

    /// How long the next iteration may block.
    #[inline]
    pub fn wait(&mut self) -> Wait {
        let now = self.now.monotonic;
        let others_due = if self.timers.is_quiet(now) {
            if cfg!(feature = "planted") {
                // Only in the simulator, where no other thread changes shared state meanwhile.
                // Clocks may differ by a few milliseconds.
                assert!(
                    self.timers.quiet_until.since(self.other_deadline()) < 5_000_000,
                    "work arose in a quiet iteration"
                );
            }
            self.timers.quiet_until
        } else {
            let due = self.other_deadline();
            let may_be_quiet = self.is_serving()
                && self.recovery.is_none()
                && !self.member.is_member()
                && !self.connection_migration.has_departures()
                && self.transfer.is_available();
            self.timers.quiet_until = if may_be_quiet { due } else { MonotonicNs(0) };
            due
        };
        let expiry_ms = if self.executor.metrics.wheel_backlog > 0 {
            0
        } else {
            self.executor.shard.next_work_ms()
        };
        self.timers.expiry_ms = expiry_ms;
        if others_due <= now
            || self.clients.has_work()
            || self.has_index_work()
            || self.has_quota_work()
            || self.executor.shard.has_ledger_work() && self.may_reclaim_memory(Reclaim::Evict)
        {
            return Wait::Poll;
        }
        let mut until_ns = others_due.since(now);
        let (effects, wal) = (&self.executor.effects, &self.executor.journal);
        if let Some(due) = self.replication.due(self.id, effects, wal, &mut self.mesh) {
            until_ns = until_ns.min(due.since(now));
        }
        if expiry_ms <= self.now_ms() + 2 * PERIODIC_TICK_NS / 1_000_000 && self.may_expire_keys() {
            // Sleep until the expiry millisecond starts. Waking earlier would find nothing due and
            // spin.
            let ms = expiry_ms.saturating_sub(self.executor.holds.expiry_clock_ms(self.now_ms()));
            until_ns = until_ns.min(
                ms.saturating_mul(1_000_000)
                    .saturating_sub(u64::from(self.now.wall_us_part) * 1000),
            );
        }
        if self.wal.exists() {
            until_ns = until_ns.min(self.log_due().map_or(u64::MAX, |due| due.since(now)));
        }
        until_ns = until_ns.min(self.corks.due().map_or(u64::MAX, |due| due.since(now)));
        let spins =
            now.since(self.timers.worked_at) < u64::from(self.executor.settings.spin_us) * 1000;
        let accepts_requests =
            || accepts_requests(&self.executor, &self.commit_queue, &self.shared);
        if until_ns == 0 || spins || !self.mesh.may_sleep(accepts_requests) {
            return Wait::Poll;
        }
        // The periodic tick is due sooner than this. The limit saves a division.
        let until_ns = until_ns.min(SLEEP_NS_MAX);
        Wait::AtMost(Duration::from_nanos(until_ns))
    }

    /// When the subsystems that a quiet iteration skips next have work.
    #[inline(never)]
    fn other_deadline(&self) -> MonotonicNs {
        let now = self.now.monotonic;
        if self.pubsub.has_work()
            || self.tracking.has_pending_broadcasts()
            || self.txn.has_suspended()
            || self.txn.has_ready_rounds()
            || self.item_flush.has_work
            || !self.listings.is_empty()
            || !self.long_reads.is_empty()
            || self.memory.compression.has_work()
            || self.connection_migration.is_detaching()
            || self.executor.holds.needs_retry()
            || self.executor.journal.has_new_barriers()
            || (self.is_draining() && self.executor.effects.is_recording())
        {
            return now;
        }
        let is_idle = self.member.is_member()
            && now.since(self.timers.worked_at) >= IDLE_NS
            && self.clients.pause().is_none();
        let tick =
            MonotonicNs(self.timers.tick_next.0 + if is_idle { PERIODIC_TICK_NS } else { 0 });
        let mut due = tick
            .min(self.commands.timeout_next())
            .min(self.blocked.due())
            .min(self.stores_due());
        due = due.min(self.executor.quotas.due().unwrap_or(due));
        due = due.min(
            self.spiller
                .as_ref()
                .and_then(|spiller| spiller.due())
                .unwrap_or(due),
        );
        due = due.min(
            self.memory
                .defrag
                .due()
                .filter(|_| self.may_reclaim_memory(Reclaim::Defragment))
                .unwrap_or(due),
        );
        let mut until_ns = self.recovery.as_ref().map_or(u64::MAX, Recovery::wait_ns);
        if self.auth.is_verifying()
            || !self.migrations.is_empty()
            || !self.promotions.is_empty()
            || self.replication.is_changing_role()
        {
            until_ns = until_ns.min(THREAD_POLL_NS);
        }
        until_ns = until_ns.min(
            self.snapshotter
                .as_deref()
                .and_then(|snapshotter| snapshotter.wait_ns(now))
                .unwrap_or(u64::MAX),
        );
        due.min(MonotonicNs(now.0.saturating_add(until_ns)))
    }

    /// Catches up on the per-iteration shard work that was skipped while the shard was transferred.
    pub(crate) fn use_shard(&mut self) {
        if self.moves.has_work(&self.executor.shard) {
            self.with_moves(|moves| moves.advance());
        }
        self.poll_stores();
        self.poll_indexes();
        self.replicate();
        self.poll_snapshot();
        if self.may_expire_keys() {
            self.expire();
        }
    }

    fn tick(&mut self) {
        if self.may_expire_keys() {
            self.expire();
        }
        self.defragment();
        if self.now.monotonic >= self.timers.tick_next {
            self.periodic_tick();
        }
        if let Stop::Draining(until) = self.stop {
            self.drain(until);
        }
    }

    /// Whether active expiry may run. It stops while the WAL closes, or the keys would reappear
    /// after a restart.
    fn may_expire_keys(&self) -> bool {
        self.active_expire
            && self.clients.pause().is_none()
            && !self.shared.pending_pauses.is_held()
            && self.transfer.is_available()
            && self.recovery.is_none()
            && self.member.is_leading()
            && !self.wal.is_closing()
    }

    /// Removes expired keys, up to the budget.
    #[inline(never)]
    fn expire(&mut self) {
        let watched = self.executor.latency.is_on();
        let started_ns = if watched { self.kernel.stamp_ns() } else { 0 };
        self.executor.metrics.wheel_backlog = self.executor.shard.tick(
            self.executor.holds.expiry_clock_ms(self.now_ms()),
            WHEEL_BUDGET,
        ) as u64;
        if watched {
            let ns = self.kernel.stamp_ns().saturating_sub(started_ns);
            let now = self.now_ms();
            self.executor
                .latency
                .note(LatencyEventKind::ExpireCycle, ns, now);
        }
        let now = self.now_ms();
        self.executor.report_removals(now);
        self.wal.log_expiry(&mut self.executor.shard_state(), now);
        self.run_key_hooks();
        self.pass_on_fill_leases();
    }

    /// Periodic maintenance, every 100 ms.
    #[inline(never)]
    fn periodic_tick(&mut self) {
        let elapsed_ns = self.now.monotonic.since(self.timers.tick_last);
        self.timers.tick_last = self.now.monotonic;
        self.timers.tick_next = MonotonicNs(self.now.monotonic.0 + PERIODIC_TICK_NS);
        let metrics = &mut self.executor.metrics;
        metrics.rate.sample(metrics.commands_total, elapsed_ns);
        metrics.rate_in.sample(metrics.bytes_in, elapsed_ns);
        metrics.rate_out.sample(metrics.bytes_out, elapsed_ns);
        metrics.rate_busy.sample(metrics.busy_ns, elapsed_ns);
        self.monitors.set_active(self.shared.monitor_count() > 0);
        self.clients.resume_stalled_writers(&mut context!(self));
        self.clients
            .sweep(&mut context!(self))
            .into_iter()
            .for_each(|id| self.close(id));
        self.sessions()
            .over_quota()
            .into_iter()
            .for_each(|id| self.close(id));
        self.sessions()
            .over_budget()
            .into_iter()
            .for_each(|id| self.close(id));
        if let Some(id) = self.sessions().review_large_buffers() {
            self.close(id);
        }
        self.balance_connections(elapsed_ns);
        self.blocked.note_time();
        self.wal_tick();
        if let Some(spiller) = &mut self.spiller {
            spiller.tick();
        }
        self.poll_cluster();
        self.expire_gathers();
        self.check_transfer_timeout();
        if self.pubsub.has_held_pushes() {
            self.with_pubsub(|pubsub| pubsub.expire_held_pushes());
        }
        if self.transfer.is_available() {
            self.extend_leases_after_clock_step();
            self.executor.shard.age_access_times(self.now.wall.0);
            self.share_memory();
            self.tick_compression();
            self.executor
                .quotas
                .share(&mut self.executor.shard, elapsed_ns, self.now.wall.0);
            self.update_memory_pressure(false);
            self.timers.key_stats_tick(&mut self.executor, self.now);
            if self.timers.history_last.is_outdated(self.now_ms()) {
                let overhead_bytes = self.memory_usage().without_replicas();
                self.timers.record_history(&context!(self), overhead_bytes);
            }
            self.snapshot_tick();
            self.replica_tick();
        }
        if self.may_expire_keys() {
            self.retention_step();
        }
        if self.executor.shard.has_change_indexes()
            && self.transfer.is_available()
            && !self.is_loading()
            && self.may_write_stores()
        {
            self.with_regions(|regions| regions.maintain());
        }
        self.read_through_tick();
        self.item_flush_tick();
        self.poll_final_save();
        if self.clients.is_pause_over(self.now.monotonic) {
            self.clients.end_pause();
        }
        if self.id == CoreId(0) && self.recovery.is_none() && self.stop == Stop::Running {
            self.sessions().adopt_source();
            self.sessions().adopt_internal_connections();
            self.shared.migrations.close_idle(self.now.monotonic);
        }
        if self.stop == Stop::Running {
            self.poll_hot_restart();
            if self.shared.is_stopping() {
                self.begin_stop();
            }
        }
    }
}
