//! Connects the [spill log](persistence::spill) to the event loop.
//!
//! # A cold read
//!
//! A client sends `GET k`. The record of `k` is a *stub*, which holds the ID of an entry in this
//! core's spill log. The core goes on with other requests while it is read:
//!
//! 1. The request is admitted and routed like any other. On the owner's shard, the fused `GET`
//!    finds the stub in its one lookup; any other command asks [`Executor::awaits_disk`] first.
//!    Either way, `Spill::prefetch` queues a read of the entry, and the request does not run.
//! 2. [`Core::schedule`] puts the request in the lock table's wait queue. It reserves `k` and its
//!    connection, so that a later `SET k`, or a later request of that connection, waits behind it.
//!    A request of one of this core's connections gets there through the core's queue to itself.
//! 3. At the end of the iteration, [`Core::poll_spill`] has the log's driver submit the read.
//! 4. In a later iteration, [`Core::on_spill_file_done`] passes the completion to the driver, which
//!    decrypts and verifies the entry and keeps the value. The wait queue is marked for a retry.
//! 5. [`Core::retry_waiters`] schedules all waiters again, in order. The value is now in memory, so
//!    the request runs. `Shard::record` resolves the stub, and the handler sees an ordinary record.
//! 6. The reply fills the slot that the connection has reserved. The value replaces its stub only
//!    if the shard decides to promote it.
//!
//! An earlier write in the wait queue, or expiry, can still replace or remove `k` meanwhile. That
//! releases the entry and cancels its read, and step 5 looks `k` up again.
//!
//! If the read fails, even once, step 4 marks the entry as damaged and the request keeps waiting.
//! [`Core::handle_cold_damage`] then evicts `k`, so that the `GET` finds no key. It stops the node
//! instead if that is a replica or follower, if the policy forbids evicting `k`, or if a region
//! link or sink still needs the value.
//!
//! The core blocks for a read only if finished reads, which nothing has taken yet, fill the read
//! budget. No completion would wake the request then.
//!
//! A write that finds memory over its limit waits in the same queue, until step 3 has spilled
//! enough.
//!
//! [`Executor::awaits_disk`]: crate::exec::executor::Executor::awaits_disk

use crate::mesh::channels::Channel;
use crate::mesh::message::CoreMessage;
use crate::runtime::core::Core;
use crate::runtime::fatal::FatalError;
use crate::runtime::features::memory::Reclaim;
use netio::{FileDone, FileFailure, Kernel};
use persistence::spill::DamageResponse;
use persistence::spill::policy::{Context, Spiller};

/// Stands in for a `maxmemory` of zero. Sums that involve it cannot overflow.
const UNLIMITED_BYTES: usize = usize::MAX / 2;

const LOST_PROTECTED_KEYS: &str = "cannot read cold data: the WAL changes a damaged value that \
    this server may not evict; check the disk, and run `corewheel check` on the data directory \
    before a restart";

impl<K: Kernel> Core<K> {
    /// Spills if memory is short, and starts the log's I/O. Call at the end of an iteration, on a
    /// core that has a spill log.
    #[inline(never)]
    pub(crate) fn poll_spill(&mut self) {
        let needs_measurement = self.run_spiller();
        // While data is loaded, read buffers and the cores' shares of memory change too quickly for
        // the periodic tick.
        if needs_measurement || self.is_loading() {
            self.share_memory();
        }
    }

    /// Returns whether the core must measure its overhead again.
    #[inline]
    fn run_spiller(&mut self) -> bool {
        // Writes must not wait for a cycle that cannot run, because it may be waiting for them.
        let delays_writes =
            self.memory.defrag.delays_writes() && self.may_reclaim_memory(Reclaim::Defragment);
        let Some(spiller) = &mut self.spiller else {
            return false;
        };
        let executor = &mut self.executor;
        if self.timers.is_quiet(self.now.monotonic) && !spiller.has_work(&executor.shard) {
            return false;
        }
        let limit_bytes = match executor.settings.memory_bytes_max {
            0 => UNLIMITED_BYTES,
            bytes => bytes as usize,
        };
        let actions = spiller.poll(Context {
            kernel: &mut self.kernel,
            shard: self.transfer.is_available().then_some(&mut executor.shard),
            limit_bytes,
            overhead_bytes: self.memory.storage_bytes,
            wal_backlog_bytes: self.wal.backlog_bytes(&executor.journal),
            delays_writes,
            has_waiters: !executor.holds.is_empty(),
            now: self.now,
        });
        if actions.retries_waiters {
            executor.holds.request_retry();
        }
        if actions.wakes_other_cores {
            for core in self.mesh.others() {
                self.mesh
                    .send(core, Channel::REQUESTS, CoreMessage::ReclaimMemory);
            }
        }
        // A quiet iteration would not notice the retry, the messages or the spiller's deadline.
        if actions.retries_waiters || actions.wakes_other_cores || spiller.due().is_some() {
            self.timers.end_quiet();
        }
        actions.measures_overhead
    }

    /// Takes the completion of one of the spill log's file requests.
    pub(crate) fn on_spill_file_done(
        &mut self,
        number: u64,
        outcome: Result<FileDone, FileFailure>,
    ) {
        let Some(spiller) = &mut self.spiller else {
            return;
        };
        let must_retry = spiller.take_file(&mut self.kernel, number, outcome);
        if must_retry {
            self.executor.holds.request_retry();
        }
    }

    /// Whether background writes must wait, because memory is over its limit.
    #[inline]
    pub(crate) fn is_waiting_for_spill(&self) -> bool {
        self.spiller
            .as_deref()
            .is_some_and(Spiller::delays_maintenance)
    }

    /// Evicts the keys whose cold value is unreadable, or fails if this server must not.
    #[inline(never)]
    pub(crate) fn handle_cold_damage(&mut self) -> Result<(), FatalError> {
        let response = self.damage_response();
        // The WAL exists once replay is over and the policies of the namespaces are in force.
        if self.wal.exists() && self.has_lost_protected_keys() {
            return Err(FatalError::ColdData(LOST_PROTECTED_KEYS.to_owned()));
        }
        let Some(spiller) = &mut self.spiller else {
            return Ok(());
        };
        let has_shard = self.transfer.is_available();
        let shard = has_shard.then_some(&mut self.executor.shard);
        spiller
            .handle_damage(shard, response, self.now)
            .map_err(FatalError::ColdData)?;
        if has_shard && response == DamageResponse::Evict {
            self.executor.report_removals(self.now.wall.0);
            self.run_key_hooks();
        }
        Ok(())
    }

    /// Whether WAL replay has lost keys that must not be evicted. Such a core never starts to
    /// serve.
    pub(crate) fn has_lost_protected_keys(&self) -> bool {
        let shard = &self.executor.shard;
        shard.residency().has_lost_keys()
            && (self.damage_response() == DamageResponse::Stop || !shard.may_evict_lost_keys())
    }

    /// Unlike other evictions, these continue while writes are paused, because a final snapshot may
    /// be waiting for the value.
    fn damage_response(&self) -> DamageResponse {
        // Only a primary may drop a key, and only while its WAL can record that.
        let may_evict = !self.member.is_replica(&self.executor.settings)
            && self.member.is_leading()
            && !self.wal.is_closing();
        if !may_evict {
            DamageResponse::Stop
        } else if !self.is_loading() {
            DamageResponse::Evict
        } else if self.member.is_member() {
            // A member replays a log that the others have applied in full.
            DamageResponse::Stop
        } else {
            DamageResponse::Postpone
        }
    }
}
