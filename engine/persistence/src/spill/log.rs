//! A spill log as its shard sees it: the operations that need no asynchronous I/O.
//!
//! They only change the [`State`], and leave the I/O that follows to the driver. The state has a
//! lock because a transferred shard uses its log on another core, while the driver stays behind.

use super::blocks::Purpose;
use super::segment::Segment;
use super::state::State;
use super::{SpillSpace, SpillStats};
use base::fault_injection::{Bug, is_injected};
use shards::Shard;
use shards::cold::{Location, Reader, Spill, SpillId};
use std::any::Any;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// One core's spill log.
pub struct SpillLog {
    state: Mutex<State>,
    /// The driver has something to do. An event-loop iteration tests this without the lock.
    pub(super) has_work: AtomicBool,
    space: Arc<SpillSpace>,
    /// The memory for the prefetched values of each [`Reader`].
    read_budget_bytes: usize,
}

impl SpillLog {
    /// An empty log, which creates its first file with its first entry.
    pub fn new(space: Arc<SpillSpace>, core: u16, read_budget_bytes: usize) -> SpillLog {
        SpillLog {
            state: Mutex::new(State::new(space.clone(), core)),
            has_work: AtomicBool::new(false),
            space,
            read_budget_bytes,
        }
    }

    /// The log that is attached to a shard.
    pub(crate) fn of(shard: &Shard) -> Option<Arc<SpillLog>> {
        let log: Arc<dyn Any + Send + Sync> = shard.residency().log()?.clone();
        log.downcast().ok()
    }

    pub fn stats(&self) -> SpillStats {
        let state = self.lock();
        let marked = state
            .segments
            .values()
            .filter(|segment| segment.must_compact);
        // An erasure that has yet to mark its segments counts as one, so that it does not look
        // complete.
        let unerased_segments = marked.count() as u64 + u64::from(state.is_erasing);
        SpillStats {
            entries: state.slots.len() as u64,
            memory_bytes: state.memory_bytes() as u64,
            unerased_segments,
            is_full: state.is_full(),
            ..state.stats.clone()
        }
    }

    pub fn memory_bytes(&self) -> usize {
        self.lock().memory_bytes()
    }

    /// The part of [`SpillLog::memory_bytes`] that grows with the data. The rest is buffers.
    pub fn table_bytes(&self) -> usize {
        self.lock().table_bytes()
    }

    /// If an erasure was requested, has the segments with deleted entries compacted. All deleted
    /// data must have released its entries.
    pub fn begin_requested_erasure(&self) {
        let mut state = self.lock();
        if !std::mem::take(&mut state.is_erasing) {
            return;
        }
        self.has_work.store(true, Relaxed);
        // Only a finished segment can be compacted.
        if state.active_segment().is_some_and(Segment::has_deletions) {
            state.end_segment();
        }
        // The log does not know whose data a released entry held, so any of them counts.
        for segment in state.segments.values_mut() {
            segment.must_compact |= segment.has_deletions();
        }
        state.needs_review = true;
    }

    /// Returns an entry, and blocks the thread unless it was prefetched or is still in memory.
    pub(super) fn read_blocking(&self, id: SpillId) -> Result<Vec<u8>, String> {
        let mut state = self.lock_for_work();
        if let Some(value) = state.reads.take(id) {
            return Ok(value);
        }
        if let Some(value) = state.read_unwritten(id) {
            return Ok(value);
        }
        state.stats.blocking_reads += 1;
        let location = state.location(id);
        let file = state.file_of(location);
        // The driver may go on meanwhile. If it moves the entry and deletes the segment, `file`
        // keeps the old copy readable.
        drop(state);
        file.read_blocking(location)
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Locks the state for a change that may give the driver work. The flag is set under the lock,
    /// so that a poll in progress cannot clear it.
    pub(super) fn lock_for_work(&self) -> MutexGuard<'_, State> {
        let state = self.lock();
        self.has_work.store(true, Relaxed);
        state
    }
}

impl Spill for SpillLog {
    fn entry_bytes_max(&self) -> usize {
        self.space.entry_bytes_max as usize
    }

    fn append(&self, bytes: &[u8]) -> Option<SpillId> {
        assert!(bytes.len() <= self.entry_bytes_max());
        let mut state = self.lock_for_work();
        let id = state.slots.next_id()?;
        // The reserve is for compaction, and a failing disk would only pile up blocks.
        if self.space.is_in_reserve() || state.stats.is_failing || state.is_full() {
            return None;
        }
        let location = state.append(id, bytes, Purpose::Spill)?;
        state.stats.spilled_bytes += bytes.len() as u64;
        let inserted = state.slots.insert(location);
        debug_assert_eq!(inserted, id, "the segment lists the entry under this ID");
        Some(inserted)
    }

    fn entry_bytes(&self, id: SpillId) -> usize {
        self.lock().location(id).len as usize
    }

    fn prefetch(&self, id: SpillId, reader: Reader) -> bool {
        let mut state = self.lock_for_work();
        if let Some(is_complete) = state.reads.is_complete(id) {
            return is_complete;
        }
        let location = state.location(id);
        if state.block_of(location).is_some() {
            return true;
        }
        let len = location.len as usize;
        state.reads.request(id, len, reader, self.read_budget_bytes);
        // A read beyond the budget is not queued. The caller then waits for the other reads, whose
        // values will be taken. If none is incomplete, nothing would wake it, so it must block.
        !state.reads.has_incomplete()
    }

    fn read(&self, id: SpillId) -> Vec<u8> {
        self.read_blocking(id)
            .unwrap_or_else(|why| panic!("{}", read_error(&why)))
    }

    fn release(&self, id: SpillId) {
        let mut state = self.lock_for_work();
        // The ID may be reused at once, and its next owner must not get this value.
        if !is_injected(Bug::ReadOutlivesEntry) {
            state.reads.take(id);
        }
        state.damaged.remove(&id);
        let location = state.slots.remove(id);
        state.discard(location);
    }

    fn linked_location(&self, id: SpillId) -> Option<Location> {
        let state = self.lock();
        let location = state.location(id);
        let segment = &state.segments[&location.segment];
        debug_assert!(!segment.is_linked || segment.is_durable);
        // An erasure or damage may have come after the link.
        (segment.is_linked && state.may_share(segment)).then_some(location)
    }

    fn request_erasure(&self) {
        self.lock_for_work().is_erasing = true;
    }
}

/// The message with which a failed read stops the server.
pub(super) fn read_error(why: &str) -> String {
    format!(
        "cannot read cold data: {why}; check the disk, and run `corewheel check` on the data \
         directory before a restart"
    )
}
