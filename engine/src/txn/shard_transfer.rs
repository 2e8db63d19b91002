//! Shard ownership transfer, for scripts on several shards and for commands that read large
//! collections across shards.
//!
//! The transaction locks each shard whole (see [`crate::txn::locks`]), and the grant moves the
//! shard to the coordinator without copying or sharing it. The coordinator runs the commands in
//! order, then returns each shard with its WAL entries.
//!
//! Meanwhile the owner's event loop still sends replies and writes its WAL, but grants no locks.
//! Requests wait for the lock, and shard queries wait here. Scans and expiry are suspended.
//!
//! For example, a script on core 0 uses keys of cores 1 and 2. Each core grants its lock by sending
//! its shard, and keeps an empty placeholder. Core 0 swaps the right shard into its executor for
//! each call. The writes go into a *transcript* that travels with the shard, and its owner appends
//! that to its WAL as one part of a cross-shard write.

mod commands;

pub(crate) use commands::DemandOf;

use crate::exec::executor::Executor;
use crate::mesh::scatter_gather::{CoreQuery, CoreResponse};
use crate::psync::primary::{Effects, Message as PsyncMessage};
use crate::runtime::core::Core;
use crate::txn::scratch_shard::empty_shard;
use base::fault_injection::{Bug, is_injected};
use base::request::{DbKey, ReplyHandle};
use base::slot_map::CoreId;
use netio::{Kernel, MonotonicNs, Now};
use persistence::wal::buffer::WalBuffer;
use shards::Shard;
use shards::wal::Lsn;
use std::fmt;

/// The error while a long-running script has the shard.
pub(crate) const BUSY: &[u8] =
    b"-BUSY Redis is busy running a script. You can only call SCRIPT KILL or SHUTDOWN NOSAVE.\r\n";

/// The error while a long-running function has the shard.
pub(crate) const BUSY_WITH_FUNCTION: &[u8] =
    b"-BUSY Redis is busy running a script. You can only call FUNCTION KILL or SHUTDOWN \
      NOSAVE.\r\n";

/// A transferred shard and the side effects to return with it.
pub struct TransferredShard {
    /// `None` only while the scratch shard reads it.
    shard: Option<Shard>,
    /// Entries for the owner's WAL.
    transcript: WalBuffer,
    /// Writes to propagate to replicas.
    effects: Effects,
    /// An aborted group left changes in the shard that are not logged.
    is_poisoned: bool,
    /// Keys were moved to or from other shards.
    has_moved: bool,
    /// Clients are blocked on some of its keys.
    has_blocked_clients: bool,
    /// The owner's clock at the transfer.
    clock_ms: u64,
}

/// A transferred shard and the core that owns it.
pub(crate) type CoreShard = (CoreId, Box<TransferredShard>);

impl fmt::Debug for TransferredShard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Lent").finish_non_exhaustive()
    }
}

impl TransferredShard {
    pub(crate) fn shard(&mut self) -> &mut Shard {
        self.shard
            .as_mut()
            .expect("the scratch shard has returned it")
    }

    /// Whether it has entries for the owner's WAL.
    pub(crate) fn was_changed(&self) -> bool {
        !self.transcript.is_blank()
    }

    /// The earliest time at which commands may run on it: keys that expire before then may already
    /// be gone.
    pub(crate) fn clock_ms(&self) -> u64 {
        self.clock_ms
    }

    pub(super) fn set_has_blocked_clients(&mut self, has_any: bool) {
        self.has_blocked_clients = has_any;
    }

    /// Whether its changes may serve a blocked client when it returns.
    pub(super) fn may_unblock(&mut self) -> bool {
        self.has_blocked_clients && self.shard().has_touched()
    }

    /// Protects the changes so far from a rollback or abort of the next transaction.
    pub(super) fn keep_changes(&mut self) {
        if !is_injected(Bug::RollbackDropsEarlierScripts) {
            self.transcript.keep_entries();
        }
        self.shard().keep_touched();
    }

    /// Makes the changes until each [`TransferredShard::end_group`] atomic for replicas. A WAL
    /// transcript is always one group.
    pub(crate) fn begin_groups(shards: &mut [CoreShard]) {
        let mut transcripts = Vec::with_capacity(shards.len());
        for (_, transferred) in shards {
            transferred.effects.begin_group();
            transcripts.push(&mut transferred.transcript);
        }
        // A script's writes must be refused on all of its shards or on none.
        WalBuffer::share_write_error(transcripts);
    }

    /// Ends the atomic group.
    pub(crate) fn end_group(&mut self, now: u64) {
        self.effects
            .end_group(self.shard.as_ref().expect("no command is running"), now);
    }

    /// Discards the group's WAL entries and replication effects. The shard must not serve requests
    /// afterwards.
    pub(crate) fn forget_group(&mut self) {
        self.is_poisoned = true;
        self.transcript.take_entries();
        self.effects.forget_group();
        self.effects.begin_group();
    }

    /// Discards the group's replication effects for a rollback. Returns the keys that were evicted
    /// or expired in the group.
    pub(super) fn forget_effects(&mut self) -> Vec<DbKey> {
        self.effects.forget_group()
    }

    /// Discards the group's WAL entries for a rollback, and returns them.
    pub(super) fn take_entries(&mut self) -> WalBuffer {
        self.transcript.take_entries()
    }

    /// Runs `access` with this shard swapped into the executor.
    pub(crate) fn with<R>(
        &mut self,
        executor: &mut Executor,
        access: impl FnOnce(&mut Executor) -> R,
    ) -> R {
        self.swap(executor);
        let result = access(executor);
        self.swap(executor);
        result
    }

    /// Swaps this shard, its transcript and its effects with the executor's.
    fn swap(&mut self, executor: &mut Executor) {
        std::mem::swap(self.shard(), &mut executor.shard);
        std::mem::swap(&mut self.transcript, &mut executor.journal);
        std::mem::swap(&mut self.effects, &mut executor.effects);
        executor.quotas.toggle_other_shard();
        // The shard's owner may have adopted a link or sink before this core.
        let has_rules = executor.quotas.rule_writes() || executor.shard.tracks_changes();
        executor.quotas.set_rules(has_rules);
    }
}

/// A core's state while its shard is transferred.
#[derive(Default)]
pub(crate) struct ShardTransfer {
    is_transferred: bool,
    /// When the transfer began.
    since: MonotonicNs,
    /// The transfer has lasted so long that requests get `BUSY`.
    is_busy: bool,
    /// The shard has partial writes of a script aborted by shutdown. It must not be read or used
    /// again.
    is_poisoned: bool,
    /// An empty placeholder shard, used only for routing.
    placeholder_shard: Option<Shard>,
    /// Queries deferred until the shard returns.
    queries: Vec<(CoreId, ReplyHandle, CoreQuery)>,
    /// Deferred replication messages.
    psync_messages: Vec<(CoreId, PsyncMessage)>,
    /// An iteration skipped its shard work during the transfer.
    is_behind: bool,
}

impl ShardTransfer {
    /// Takes the executor's shard. `transcript` receives its WAL entries meanwhile. The caller
    /// holds the whole-shard lock.
    pub(super) fn begin(
        &mut self,
        executor: &mut Executor,
        transcript: WalBuffer,
        key_seed: u64,
        now: Now,
    ) -> Box<TransferredShard> {
        let placeholder_shard = self.placeholder_shard.take().unwrap_or_else(|| {
            let mut shard = empty_shard(executor, key_seed);
            shard.share_layouts(executor.shard.layouts());
            shard
        });
        assert!(!self.is_transferred, "the whole-shard lock is exclusive");
        debug_assert!(
            executor.holds.is_held_whole(),
            "no request may see the placeholder"
        );
        self.is_transferred = true;
        executor.metrics.shard_transfers += 1;
        self.since = now.monotonic;
        // The group of a suspended script continues in the same chunk.
        if !executor.effects.is_in_group() {
            executor.effects.begin_part();
        }
        Box::new(TransferredShard {
            shard: Some(std::mem::replace(&mut executor.shard, placeholder_shard)),
            transcript,
            effects: std::mem::take(&mut executor.effects),
            is_poisoned: false,
            has_moved: false,
            has_blocked_clients: false,
            clock_ms: now.wall.0,
        })
    }

    /// Whether the shard is transferred.
    #[inline]
    pub(crate) fn is_transferred(&self) -> bool {
        self.is_transferred
    }

    /// Whether requests get `BUSY` instead of waiting: a script has run for too long, or was
    /// aborted.
    #[inline]
    pub(crate) fn is_busy(&self) -> bool {
        self.is_busy || self.is_poisoned
    }

    /// Whether the shard has been transferred for `limit_ns`, or will never be usable again.
    pub(crate) fn is_stuck(&self, now: MonotonicNs, limit_ns: u64) -> bool {
        self.is_poisoned || (self.is_transferred && now.since(self.since) >= limit_ns)
    }

    /// Whether the shard is on this core and usable.
    #[inline]
    pub(crate) fn is_available(&self) -> bool {
        !self.is_transferred && !self.is_poisoned
    }

    /// Defers a query until the shard returns.
    pub(crate) fn defer_query(&mut self, from: CoreId, handle: ReplyHandle, query: CoreQuery) {
        self.queries.push((from, handle, query));
    }

    /// Records that an iteration skipped its shard work.
    pub(crate) fn mark_behind(&mut self) {
        self.is_behind = true;
    }

    /// Defers a replication message until the shard returns.
    pub(crate) fn defer_psync_message(&mut self, from: CoreId, message: PsyncMessage) {
        self.psync_messages.push((from, message));
    }
}

impl<K: Kernel> Core<K> {
    /// Reinstalls the returned shard and logs its changes.
    pub(super) fn reinstall_shard(&mut self, transferred: TransferredShard) {
        let transcript = self.swap_shard_in(transferred);
        self.executor
            .journal
            .append_transcript(&self.executor.shard, transcript);
    }

    /// Reinstalls the returned shard, and returns its WAL entries without logging them.
    pub(super) fn swap_shard_in(&mut self, transferred: TransferredShard) -> WalBuffer {
        let TransferredShard {
            shard,
            transcript,
            effects,
            is_poisoned,
            has_moved,
            ..
        } = transferred;
        assert!(
            self.transfer.is_transferred,
            "only a transferred shard can be returned"
        );
        self.transfer.is_transferred = false;
        self.transfer.is_busy = false;
        let shard = shard.expect("no command is running");
        let placeholder_shard = std::mem::replace(&mut self.executor.shard, shard);
        self.transfer.placeholder_shard = Some(placeholder_shard);
        self.executor.effects = effects;
        if is_poisoned {
            self.transfer.is_poisoned = true;
            self.fail_waiters();
        }
        if has_moved {
            self.executor
                .quotas
                .note_moved(&self.executor.shard, |_| true);
        }
        self.update_key_hooks();
        transcript
    }

    /// Once a script has had this core's shard for too long, fails the waiting requests and all
    /// later ones with `BUSY`.
    pub(crate) fn check_transfer_timeout(&mut self) {
        let limit_ns = u64::from(self.executor.settings.busy_ms) * 1_000_000;
        let transfer = &mut self.transfer;
        if transfer.is_transferred
            && !transfer.is_busy
            && self.now.monotonic.since(transfer.since) >= limit_ns
        {
            transfer.is_busy = true;
            self.fail_waiters();
        }
    }

    /// Answers the deferred queries with `BUSY`, except those whose state change must not be lost.
    /// The tasks in the wait queue fail at their retry.
    fn fail_waiters(&mut self) {
        let (refused, waiting): (Vec<_>, Vec<_>) = std::mem::take(&mut self.transfer.queries)
            .into_iter()
            .partition(|(_, _, query)| query.is_read_only());
        self.transfer.queries = waiting;
        for (from, handle, _) in refused {
            self.send_response(from, handle, Box::new(CoreResponse::Busy), Lsn(0));
        }
        self.executor.holds.request_retry();
    }

    /// Runs the work deferred during a transfer. Call before the next transfer, or back-to-back
    /// transfers would starve it.
    pub(super) fn run_deferred_work(&mut self) {
        if std::mem::take(&mut self.transfer.is_behind) {
            self.use_shard();
        }
        self.apply_fills();
        for (from, message) in std::mem::take(&mut self.transfer.psync_messages) {
            self.with_psync(|psync| psync.on_message(from, message));
        }
        for (from, handle, query) in std::mem::take(&mut self.transfer.queries) {
            self.on_query(from, handle, &query);
        }
    }
}
