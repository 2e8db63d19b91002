//! The target's steps: logging the hidden copy, and adopting or discarding it.

use super::{Response, attempt_is_over};
use crate::moves::Step;
use crate::moves::protocol::encode;
use crate::runtime::core::Core;
use netio::{Kernel, MonotonicNs};
use persistence::commit::CommitLog;
use replication::CallError;
use shards::partitions::{Change, State};
use shards::{Eviction, PartitionId};

/// A hidden copy without progress for this long is discarded.
const IDLE_NS_MAX: u64 = 10_000_000_000;
/// After this many bytes, a chunk is acknowledged only when it has committed.
const UNCOMMITTED_BYTES_MAX: usize = 512 << 10;
/// The target takes on the source's clock, which expires its own keys early if that clock is wrong.
const CLOCK_LEAD_MS_MAX: u64 = 60_000;

/// Each evicts up to 128 keys, so these make room for a chunk of the smallest records.
const EVICTION_SLICES_MAX: usize = 64;

/// The hidden copy that this core is receiving.
pub(super) struct Incoming {
    partition: PartitionId,
    epoch: u64,
    token: u64,
    uncommitted_bytes: usize,
    progress_at: MonotonicNs,
}

impl<K: Kernel> Core<K> {
    pub(super) fn begin_import(&mut self, partition: PartitionId, epoch: u64, bytes: u64, databases: u16) -> Result<Response, CallError> {
        let (ownership, own_databases) = (self.ownership(partition), self.executor.shard.db_count());
        let is_late = ownership.epoch >= epoch || self.moves.incoming.as_ref().is_some_and(|incoming| incoming.epoch > epoch);
        if is_late || !matches!(ownership.state, State::Moved(_)) || self.moves.adopting.is_some() {
            return Err(attempt_is_over());
        }
        if databases != own_databases {
            return Err(CallError::Refused(format!("`databases` is {databases} on the source and {own_databases} on the target")));
        }
        self.check_import_memory(bytes)?;
        self.discard_imports();
        self.log_step(partition, Change::Begin);
        let token = self.kernel.entropy();
        self.moves.incoming = Some(Incoming { partition, epoch, token, uncommitted_bytes: 0, progress_at: self.now.monotonic });
        self.shared.moves.record(Step::Begin);
        Ok(Response::Now(encode(&token, &[])))
    }

    pub(super) fn append_chunk(&mut self, token: u64, clock_ms: u64, is_last: bool, chunk: &[u8]) -> Result<Response, CallError> {
        let mut incoming = self.moves.incoming.take_if(|incoming| incoming.token == token).ok_or_else(attempt_is_over)?;
        self.apply_chunk(&incoming, clock_ms, is_last, chunk).inspect_err(|_| self.discard_imports())?;
        (incoming.progress_at, incoming.uncommitted_bytes) = (self.now.monotonic, incoming.uncommitted_bytes + chunk.len());
        let awaits_commit = is_last || incoming.uncommitted_bytes >= UNCOMMITTED_BYTES_MAX;
        incoming.uncommitted_bytes %= UNCOMMITTED_BYTES_MAX;
        self.moves.incoming = (!is_last).then_some(incoming);
        Ok(if awaits_commit { Response::AfterCommit(Vec::new()) } else { Response::Now(Vec::new()) })
    }

    fn apply_chunk(&mut self, incoming: &Incoming, clock_ms: u64, is_last: bool, chunk: &[u8]) -> Result<(), CallError> {
        let lead_ms = clock_ms.saturating_sub(self.now_ms());
        if lead_ms > CLOCK_LEAD_MS_MAX {
            return Err(CallError::Refused(format!("the source's clock is {} s ahead of the target's", lead_ms / 1000)));
        }
        self.check_import_memory(chunk.len() as u64)?;
        // What has expired on the source must stay expired.
        self.raise_clock(clock_ms);
        if !chunk.is_empty() {
            self.try_log_step(incoming.partition, Change::Append(chunk))?;
            self.shared.moves.record(Step::Append);
        }
        if is_last {
            self.try_log_step(incoming.partition, Change::Adopt(incoming.epoch))?;
            self.moves.adopting = Some((incoming.partition, self.executor.journal.last()));
            self.shared.moves.record(Step::Adopt);
        }
        Ok(())
    }

    /// Refuses data that would exceed `maxmemory`, unless the eviction policy can make room as it does for a client's write.
    fn check_import_memory(&mut self, bytes: u64) -> Result<(), CallError> {
        let (evicts, max) = (self.executor.shard.eviction() != Eviction::NoEviction, self.executor.settings.memory_bytes_max);
        let can_evict = evicts && bytes <= max && self.evict_for_import();
        let used = self.publish_memory_usage();
        if max > 0 && used.saturating_add(bytes) > max && !can_evict {
            return Err(CallError::Refused(format!(
                "{bytes} more bytes do not fit in the target's maxmemory ({used} of {max} are in use)"
            )));
        }
        Ok(())
    }

    /// Returns false if memory is full and no key may be evicted.
    fn evict_for_import(&mut self) -> bool {
        let (now, mut has_room) = (self.now_ms(), true);
        for _ in 0..EVICTION_SLICES_MAX {
            if has_room && self.executor.shard.is_over_budget() {
                has_room = self.executor.has_room(now);
                self.run_key_hooks();
            }
        }
        has_room
    }

    pub(super) fn resolve_move(&mut self, partition: PartitionId, epoch: u64) -> Response {
        if self.moves.incoming.as_ref().is_some_and(|incoming| incoming.partition == partition) {
            self.moves.incoming = None;
        }
        // Logged even without a copy: its commit proves that no later leader has adopted the partition.
        self.log_step(partition, Change::Discard);
        self.shared.moves.record(Step::Resolve);
        Response::AfterCommit(encode(&(self.ownership(partition).epoch >= epoch), &[]))
    }

    pub(super) fn advance_incoming(&mut self) {
        let is_idle = self.moves.incoming.as_ref().is_some_and(|incoming| self.now.monotonic.since(incoming.progress_at) >= IDLE_NS_MAX);
        if is_idle || self.moves.needs_recovery {
            self.discard_imports();
        }
        if self.moves.adopting.take_if(|(_, lsn)| *lsn <= self.executor.journal.committed()).is_some() {
            self.publish_ownership();
        }
    }

    fn discard_imports(&mut self) {
        self.moves.incoming = None;
        let partitions: Vec<PartitionId> = self.executor.shard.partitions().importing().collect();
        partitions.into_iter().for_each(|partition| self.log_step(partition, Change::Discard));
    }
}
