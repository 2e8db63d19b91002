//! Connects spilling to the event loop.

use crate::exec::executor::Executor;
use crate::memory::MemoryBudget;
use crate::mesh::channels::{Channel, Mesh};
use crate::mesh::message::CoreMessage;
use crate::runtime::core::Core;
use crate::runtime::event_loop::Timers;
use crate::runtime::fatal::ColdDataError;
use crate::txn::shard_transfer::ShardTransfer;
use netio::{Kernel, Now};
use persistence::spill::DamageResponse;
use persistence::spill::policy::{Context, Spiller};
use persistence::wal::Wal;

const LOST_PROTECTED_KEYS: &str = "cannot read cold data: the WAL changes a damaged value that \
    this server may not evict; check the disk, and run `corewheel check` on the data directory \
    before a restart";

/// The parts of a core that its spiller works with.
pub(crate) struct SpillHost<'a, K: Kernel> {
    pub(crate) kernel: &'a mut K,
    pub(crate) executor: &'a mut Executor,
    pub(crate) transfer: &'a ShardTransfer,
    pub(crate) timers: &'a mut Timers,
    pub(crate) memory: &'a MemoryBudget,
    pub(crate) wal: &'a Wal,
    pub(crate) mesh: &'a mut Mesh<K::Waker>,
    pub(crate) now: Now,
}

impl<K: Kernel> SpillHost<'_, K> {
    /// Runs at the end of an event-loop iteration. Returns whether the core must measure its
    /// overhead again.
    #[inline(never)]
    pub(crate) fn poll(self, spiller: &mut Spiller) -> bool {
        let SpillHost {
            kernel,
            executor,
            transfer,
            timers,
            memory,
            wal,
            mesh,
            now,
        } = self;
        if timers.is_quiet(now.monotonic) && !spiller.has_work(&executor.shard) {
            return false;
        }
        let limit_bytes = Some(executor.settings.memory_bytes_max as usize)
            .filter(|bytes| *bytes > 0)
            .unwrap_or(usize::MAX / 2);
        let shard = transfer.is_available().then_some(&mut executor.shard);
        let has_waiters = !executor.holds.is_empty();
        let wal_backlog_bytes = wal.backlog_bytes(&executor.journal);
        let cx = Context {
            kernel,
            shard,
            limit_bytes,
            overhead_bytes: memory.storage_bytes,
            wal_backlog_bytes,
            has_waiters,
            now,
        };
        let actions = spiller.poll(cx);
        if actions.retries_waiters {
            executor.holds.request_retry();
        }
        if actions.wakes_other_cores {
            mesh.others()
                .for_each(|other| mesh.send(other, Channel::REQUESTS, CoreMessage::ReclaimMemory));
        }
        if actions.retries_waiters || actions.wakes_other_cores || spiller.due().is_some() {
            timers.end_quiet();
        }
        actions.measures_overhead
    }
}

impl<K: Kernel> Core<K> {
    /// Evicts the keys whose cold value is unreadable, or fails if this server must not.
    #[inline(never)]
    pub(crate) fn handle_cold_damage(&mut self) -> Result<(), ColdDataError> {
        let response = self.damage_response();
        // The WAL exists once replay is over and the policies of the namespaces are in force.
        if self.wal.exists() && self.has_lost_protected_keys() {
            return Err(ColdDataError(LOST_PROTECTED_KEYS.to_owned()));
        }
        let Some(spiller) = &mut self.spiller else {
            return Ok(());
        };
        let has_shard = self.transfer.is_available();
        spiller
            .handle_damage(
                has_shard.then_some(&mut self.executor.shard),
                response,
                self.now,
            )
            .map_err(ColdDataError)?;
        if has_shard && response == DamageResponse::Evict {
            self.executor.tell_removed(self.now.wall.0);
            self.run_key_hooks();
        }
        Ok(())
    }

    /// Whether WAL replay has lost keys that must not be evicted. Such a core never starts to
    /// serve.
    pub(crate) fn has_lost_protected_keys(&self) -> bool {
        let shard = &self.executor.shard;
        shard.has_lost_keys()
            && (self.damage_response() == DamageResponse::Stop || !shard.may_evict_lost_keys())
    }

    /// Unlike other evictions, these continue while writes are paused, because a final snapshot may
    /// be waiting for the value.
    fn damage_response(&self) -> DamageResponse {
        if self.member.is_replica(&self.executor.settings)
            || !self.member.is_leading()
            || self.wal.is_closing()
        {
            DamageResponse::Stop
        } else if self.is_loading() {
            // A member replays a log that the others have applied in full.
            if self.member.is_member() {
                DamageResponse::Stop
            } else {
                DamageResponse::Postpone
            }
        } else {
            DamageResponse::Evict
        }
    }
}
