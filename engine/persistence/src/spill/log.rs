//! The state of one spill log, and the operations that need no asynchronous I/O.
//!
//! An entry is readable from the moment it is appended: from its block in memory, until the block's
//! write has succeeded.

use super::reads::Reads;
use super::segment::{Segment, SegmentFile, stored_bytes};
use super::slots::Slots;
use super::{SpillSpace, SpillStats};
use base::fault_injection::{SpillBug, spill_bug};
use shards::Shard;
use shards::cold::{Location, Reader, Spill, SpillId};
use std::any::Any;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Blocks that may wait to be written before appends are refused. Compaction may add one more.
const BLOCKS_UNWRITTEN_MAX: u32 = 4;
/// A segment ends early if an entry does not fit and less than this fraction of it is left.
/// Otherwise the entry extends it.
const TAIL_DIVISOR: u32 = 64;

/// One core's spill log.
pub struct SpillLog {
    state: Mutex<State>,
    /// The driver has something to do.
    pub(super) has_work: AtomicBool,
    space: Arc<SpillSpace>,
    /// The memory for the prefetched values of each [`Reader`].
    read_budget_bytes: usize,
}

pub(super) struct State {
    pub(super) space: Arc<SpillSpace>,
    pub(super) core: u16,
    pub(super) slots: Slots,
    pub(super) segments: BTreeMap<u32, Segment>,
    segment_last: u32,
    /// The segment that takes appends, and an empty one to follow it.
    pub(super) active: Option<u32>,
    pub(super) spare: Option<u32>,
    /// An append was refused for lack of a segment.
    pub(super) lacks_segment: bool,
    /// The disk limit has kept the last entry from extending its segment.
    pub(super) cannot_grow: bool,
    /// A segment may have become empty or worth compacting.
    pub(super) needs_review: bool,
    /// An erasure waits for the entries of its data to be released.
    pub(super) is_erasing: bool,
    /// A snapshot is being written.
    pub(super) is_linking: bool,
    /// It has taken over a snapshot's segments. They may exceed the disk limit, which must not keep
    /// compaction from shrinking them.
    pub(super) has_adopted: bool,
    /// Entries that are not known to be on disk. Only the last block can be open.
    pub(super) blocks: VecDeque<Block>,
    pub(super) reads: Reads,
    /// Live entries that could not be read; see [`damage`](super::damage).
    pub(super) damaged: BTreeSet<SpillId>,
    pub(super) others_live_bytes: u64,
    /// Its `live_bytes`, `file_bytes` and `is_failing` are also the log's state.
    pub(super) stats: SpillStats,
}

/// The entries of one write.
pub(super) struct Block {
    pub(super) segment: u32,
    pub(super) offset: u32,
    pub(super) bytes: Vec<u8>,
    pub(super) stage: Stage,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    Open,
    Closed,
    Writing,
}

impl SpillLog {
    /// An empty log, which creates its first file with its first entry.
    pub fn new(space: Arc<SpillSpace>, core: u16, read_budget_bytes: usize) -> SpillLog {
        let state = State {
            space: space.clone(),
            core,
            slots: Slots::new(),
            segments: BTreeMap::new(),
            segment_last: 0,
            active: None,
            spare: None,
            lacks_segment: false,
            cannot_grow: false,
            needs_review: false,
            is_erasing: false,
            is_linking: false,
            has_adopted: false,
            blocks: VecDeque::new(),
            reads: Reads::default(),
            damaged: BTreeSet::new(),
            others_live_bytes: 0,
            stats: SpillStats::default(),
        };
        SpillLog {
            state: Mutex::new(state),
            has_work: AtomicBool::new(false),
            space,
            read_budget_bytes,
        }
    }

    /// The log that is attached to a shard.
    pub(crate) fn of(shard: &Shard) -> Option<Arc<SpillLog>> {
        let log: Arc<dyn Any + Send + Sync> = shard.spill_log()?.clone();
        log.downcast().ok()
    }

    pub fn stats(&self) -> SpillStats {
        let state = self.lock();
        SpillStats {
            entries: state.slots.len() as u64,
            memory_bytes: state.memory_bytes() as u64,
            unerased_segments: state
                .segments
                .values()
                .filter(|segment| segment.must_compact)
                .count() as u64
                + u64::from(state.is_erasing),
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
        if state
            .active
            .is_some_and(|active| state.segments[&active].has_deletions())
        {
            state.end_segment();
        }
        state
            .segments
            .values_mut()
            .for_each(|segment| segment.must_compact |= segment.has_deletions());
        state.needs_review = true;
    }

    /// Returns an entry, and blocks the thread unless it was prefetched.
    pub(super) fn read_blocking(&self, id: SpillId) -> Result<Vec<u8>, String> {
        let mut state = self.lock_for_work();
        if let Some(value) = state.reads.take(id).or_else(|| state.read_unwritten(id)) {
            return Ok(value);
        }
        state.stats.blocking_reads += 1;
        let location = state.location(id);
        let file = state.file_of(location);
        drop(state);
        file.read_blocking(location)
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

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

        let id = state.slots.next_id().filter(|_| {
            !self.space.is_in_reserve() && !state.stats.is_failing && !state.is_full()
        })?;
        let location = state.write(id, bytes, false)?;
        state.stats.spilled_bytes += bytes.len() as u64;
        Some(state.slots.insert(location))
    }

    fn entry_bytes(&self, id: SpillId) -> usize {
        self.lock().location(id).len as usize
    }

    fn prefetch(&self, id: SpillId, reader: Reader) -> bool {
        let mut state = self.lock_for_work();
        state.reads.is_complete(id).unwrap_or_else(|| {
            let location = state.location(id);
            state.block_of(location).is_some()
                || !state
                    .reads
                    .request(id, location.len as usize, reader, self.read_budget_bytes)
        })
    }

    fn read(&self, id: SpillId) -> Vec<u8> {
        self.read_blocking(id)
            .unwrap_or_else(|why| panic!("{}", read_error(&why)))
    }

    fn release(&self, id: SpillId) {
        let mut state = self.lock_for_work();
        if !spill_bug(SpillBug::ReadOutlivesEntry) {
            state.reads.take(id);
        }
        state.damaged.remove(&id);
        let location = state.slots.remove(id);
        state.forget(location);
    }

    fn linked_location(&self, id: SpillId) -> Option<Location> {
        let state = self.lock();
        let location = state.location(id);
        let segment = &state.segments[&location.segment];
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

impl State {
    pub(super) fn location(&self, id: SpillId) -> Location {
        self.slots.get(id).expect("the entry has not been released")
    }

    pub(super) fn file_of(&self, location: Location) -> Arc<SegmentFile> {
        self.segments[&location.segment].file.clone()
    }

    pub(super) fn next_segment_number(&mut self) -> u32 {
        self.segment_last += 1;
        self.segment_last
    }

    /// Whether a snapshot may refer to the segment, and so keep all that is in it.
    pub(super) fn may_share(&self, segment: &Segment) -> bool {
        !(segment.must_compact || self.is_erasing) || spill_bug(SpillBug::ErasedSegmentLinked)
    }

    /// Whether live entries have all the space that they may take.
    pub(super) fn is_full(&self) -> bool {
        self.stats.live_bytes + self.others_live_bytes >= self.space.live_bytes_max()
            || self.slots.next_id().is_none()
    }

    fn table_bytes(&self) -> usize {
        self.segments
            .values()
            .map(|segment| segment.entries.capacity() * size_of::<SpillId>())
            .sum::<usize>()
            + self.slots.memory_bytes()
    }

    fn memory_bytes(&self) -> usize {
        self.table_bytes()
            + self.reads.memory_bytes()
            + self
                .blocks
                .iter()
                .map(|block| block.bytes.capacity())
                .sum::<usize>()
    }

    fn block_of(
        &self,
        Location {
            segment, offset, ..
        }: Location,
    ) -> Option<&Block> {
        self.blocks.iter().find(|block| {
            block.segment == segment
                && (block.offset..block.offset + block.bytes.len() as u32).contains(&offset)
        })
    }

    /// An entry's value, if its block is still in memory.
    pub(super) fn read_unwritten(&self, id: SpillId) -> Option<Vec<u8>> {
        let location = self.location(id);
        let block = self.block_of(location)?;
        Some(
            self.segments[&location.segment]
                .file
                .decode(location, &block.bytes, block.offset)
                .expect("the block never left memory"),
        )
    }

    /// Moves a live entry to the active segment. Returns `false` if that must wait.
    pub(super) fn relocate(&mut self, id: SpillId, value: &[u8]) -> bool {
        let Some(location) = self.write(id, value, true) else {
            return false;
        };
        let old = self.slots.replace(id, location);
        self.forget(old);
        true
    }

    /// Adds an entry to the open block, unless too many are unwritten or there is no space.
    fn write(&mut self, id: SpillId, value: &[u8], is_compaction: bool) -> Option<Location> {
        let len = value.len() as u32;
        let SpillSpace {
            segment_bytes,
            block_bytes,
            ..
        } = &*self.space;
        let stored = stored_bytes(len);
        let segment_bytes = *segment_bytes;
        let block_bytes = *block_bytes;
        let blocks_max = BLOCKS_UNWRITTEN_MAX + u32::from(is_compaction);
        if self
            .blocks
            .iter()
            .map(|block| block.bytes.len())
            .sum::<usize>()
            >= (blocks_max * block_bytes) as usize
        {
            return None;
        }
        let is_over = |end: u32| {
            end + stored > segment_bytes && end + segment_bytes / TAIL_DIVISOR >= segment_bytes
        };
        if self
            .active
            .is_some_and(|active| is_over(self.segments[&active].end))
        {
            self.end_segment();
        }
        self.active = self.active.or_else(|| self.spare.take());
        self.lacks_segment = self.active.is_none();
        let number = self.active?;
        let segment = self
            .segments
            .get_mut(&number)
            .expect("the active segment exists");
        let growth = (segment.end + stored)
            .next_multiple_of(segment.file.align_bytes)
            .saturating_sub(segment.file_bytes);
        self.cannot_grow =
            growth > 0 && !self.space.take(growth, is_compaction && self.has_adopted);
        if self.cannot_grow {
            return None;
        }
        let location = Location {
            segment: number,
            offset: segment.end,
            len,
        };
        if self
            .blocks
            .back()
            .is_none_or(|block| block.stage != Stage::Open)
        {
            self.blocks.push_back(Block {
                segment: number,
                offset: segment.end,
                bytes: Vec::new(),
                stage: Stage::Open,
            });
        }
        let block = self.blocks.back_mut().expect("a block is open");
        segment
            .file
            .encode(location.offset, value, &mut block.bytes);
        segment.file_bytes += growth;
        segment.end += stored;
        segment.entry_bytes += stored;
        segment.add(id, stored);
        self.stats.file_bytes += u64::from(growth);
        self.stats.live_bytes += u64::from(stored);
        // If the next entry is as long, the block then needs no more than its nominal size.
        if block.bytes.len() + stored as usize > block_bytes as usize {
            self.close_block();
        }
        Some(location)
    }

    /// Accounts for an entry that is no longer at `location`.
    fn forget(&mut self, location: Location) {
        let segment = self
            .segments
            .get_mut(&location.segment)
            .expect("it holds a live entry");
        let stored = stored_bytes(location.len);
        segment.live_bytes -= stored;
        self.stats.live_bytes -= u64::from(stored);
        self.needs_review |= segment.live_bytes == 0;
    }

    /// Pads the open block, if there is one, so that it can be written.
    pub(super) fn close_block(&mut self) {
        let Some(block) = self
            .blocks
            .back_mut()
            .filter(|block| block.stage == Stage::Open)
        else {
            return;
        };
        let segment = self
            .segments
            .get_mut(&block.segment)
            .expect("a segment outlives its blocks");
        segment.end = segment.end.next_multiple_of(segment.file.align_bytes);
        block.bytes.resize((segment.end - block.offset) as usize, 0);
        block.stage = Stage::Closed;
        segment.crc32c = crc32c::crc32c_append(segment.crc32c, &block.bytes);
    }

    pub(super) fn end_segment(&mut self) {
        self.close_block();
        self.active = None;
    }
}
