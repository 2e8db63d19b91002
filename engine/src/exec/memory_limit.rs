//! Applies `maxmemory` and its [reserve](crate::memory::reserve) to the requests of a shard.

use crate::exec::executor::{Executor, OUT_OF_MEMORY};
use crate::memory::MemoryBudget;
use crate::memory::pressure::Scope;
use crate::memory::reserve::allocation_of;
use crate::memory::sql::Disk;
use crate::shared_state::SharedState;
use base::request::{Job, Request};
use base::slot_map::CoreId;
use netio::MonotonicNs;
use shards::Db;
use shards::command::{COMMANDS_BY_NUMBER, Command, Flags, STRING_BYTES_MAX};
use shards::headroom::{UNCHECKED_BYTES_MAX, Write};
use shards::stores::Allocation;
use wire::Args;

/// Whether a write is admitted by its size, and not only by whether memory is full.
#[inline(always)]
pub(crate) fn may_be_large(command: &Command, args: Args<'_>) -> bool {
    command.flags.has(Flags::AMPLIFIES) || args.size_bytes() > UNCHECKED_BYTES_MAX
}

impl Executor {
    /// Why a command that [may be large](may_be_large) does not fit. Otherwise claims its memory.
    #[cold]
    pub(crate) fn large_write_error(
        &mut self,
        job: &Job<'_>,
        command: &Command,
    ) -> Option<&'static [u8]> {
        if self.can_never_fit(command, job.args, job.db, job.now) {
            return Some(OUT_OF_MEMORY);
        }
        // Otherwise a pipeline of large writes would outrun the evictions that it causes.
        if self.shard.has_quota_debt() {
            self.shard.pay_quota_debt(usize::MAX, job.now);
            self.report_removals(job.now);
        }
        let write = Write {
            command,
            args: job.args,
            db: job.db,
        };
        let admitted = if command.flags.has(Flags::AMPLIFIES) {
            self.shard.admit_amplified(write, job.now)
        } else if self.granted {
            Ok(())
        } else {
            self.shard.admit_arguments(&[write], job.now)
        };
        self.count_quota_rejection();
        admitted.err()
    }

    /// Why the arguments of a transaction do not fit on this shard. Otherwise claims their memory.
    pub(crate) fn arguments_error(
        &mut self,
        requests: &[Request],
        now: u64,
    ) -> Option<&'static [u8]> {
        if requests
            .iter()
            .map(|request| request.bytes.len())
            .sum::<usize>()
            <= UNCHECKED_BYTES_MAX
        {
            return None;
        }
        let writes: Vec<_> = requests
            .iter()
            .map(|request| Write {
                command: COMMANDS_BY_NUMBER[usize::from(request.command)],
                args: request.args(),
                db: request.db,
            })
            .collect();
        let admitted = self.shard.admit_arguments(&writes, now);
        self.count_quota_rejection();
        admitted.err()
    }

    /// Lets other cores see what the last requests have added or freed.
    pub(crate) fn sync_headroom(&mut self) {
        self.shard.sync_headroom(None);
        // A cross-shard write keeps its claim until it has run.
        if self.holds.is_empty() {
            self.shard.release_claims();
        }
    }

    /// Counts the write that the shard has refused for its namespace's quota, if there is one.
    pub(crate) fn count_quota_rejection(&mut self) {
        if let Some(db) = self.shard.take_quota_refusal() {
            self.quotas.count(db).refusals += 1;
        }
    }

    /// Whether a write is too large for `maxmemory`, whatever is evicted for it.
    #[cold]
    pub(crate) fn can_never_fit(
        &self,
        command: &Command,
        args: Args<'_>,
        db: Db,
        now: u64,
    ) -> bool {
        // A transaction was admitted by the size of its arguments, and must not stop halfway for
        // that.
        if self.granted && !command.flags.has(Flags::AMPLIFIES) {
            return false;
        }
        let properties = &command.properties;
        // The handler has an error of its own for this.
        if properties.padded_bytes(args) > STRING_BYTES_MAX as u64 {
            return false;
        }
        let bytes_max = self
            .quotas
            .reserves()
            .server_write_bytes_max(&self.settings, self.shard.spills());
        properties.stores_more_than(bytes_max, &self.shard, args, db, now)
            && allocation_of(command, args) == Allocation::Full
    }

    /// Whether a request is refused now that the server is full.
    #[cold]
    pub(crate) fn is_refused_when_full(&mut self, job: &Job<'_>, command: &Command) -> bool {
        if self.granted {
            // A transaction was admitted as a whole, by the size of its arguments.
            return command.flags.has(Flags::AMPLIFIES) && self.is_reserve_exhausted();
        }
        match allocation_of(command, job.args) {
            Allocation::None => false,
            Allocation::Reserve => self.is_reserve_exhausted(),
            _ => true,
        }
    }

    /// Whether the server is full and has used up its reserve.
    pub(crate) fn lacks_reserve(&mut self, now: u64) -> bool {
        self.shard.is_over_budget() && !self.ensure_capacity(now) && self.is_reserve_exhausted()
    }

    fn is_reserve_exhausted(&self) -> bool {
        let excess = self
            .shard
            .free_bytes_under_limit()
            .map_or(0, |free| free.min(0).unsigned_abs());
        self.quotas
            .reserves()
            .is_exhausted(None, self.settings.memory_bytes_max as usize, excess)
    }

    /// Publishes this core's usage and renews the allowances of its stores. `is_urgent` after a
    /// change of settings.
    pub(crate) fn update_memory_pressure(
        &mut self,
        core: CoreId,
        shared: &SharedState,
        budget: &MemoryBudget,
        now: MonotonicNs,
        is_urgent: bool,
    ) {
        shared.sql_memory.update(
            core,
            &mut self.shard,
            budget.fixed_bytes,
            Disk::of(&shared.spill),
            &self.settings,
        );
        shared.memory_pressure.update(
            core,
            &mut self.shard,
            budget.fixed_bytes,
            &self.settings,
            now,
            is_urgent,
        );
        self.quotas
            .reserves()
            .set_fixed_bytes(shared.memory_accounts.fixed_bytes());
        self.quotas
            .reserves()
            .retain(|scope| self.free_bytes(scope).is_some_and(|free| free < 0));
    }

    /// Whether writes that need memory are refused in a scope. A follower reports what its leader
    /// would do with the same data.
    pub(crate) fn is_memory_full(&self, shared: &SharedState, scope: Scope) -> bool {
        shared.memory_pressure.is_full(
            scope,
            &self.settings,
            self.free_bytes(scope).map(|free| free.max(0) as usize),
        )
    }

    /// The memory left in a scope on all cores, negative above its limit. `None` if this node
    /// enforces no limit on it.
    fn free_bytes(&self, scope: Scope) -> Option<isize> {
        scope.map_or_else(
            || self.shard.free_bytes_under_limit(),
            |db| self.quotas.free_bytes(db),
        )
    }
}
