//! Appends entries to the active segment, through blocks in memory.
//!
//! ```text
//! Open --full, or its segment ends--> Closed --submitted--> Writing --succeeded--> freed
//!                                        ^---------------failed--------'
//! ```
//!
//! An entry is readable from the moment it is appended: from its block until the block's write has
//! succeeded, and then from the file. A failed write therefore loses nothing.

use super::SpillSpace;
use super::segment::stored_bytes;
use super::state::State;
use shards::cold::{Location, SpillId};

/// Blocks that may wait to be written before appends are refused.
const BLOCKS_UNWRITTEN_MAX: u32 = 4;
/// A segment ends early if an entry does not fit and less than this fraction of it is left.
/// Otherwise the entry extends it.
const TAIL_DIVISOR: u32 = 64;

/// The entries of one write.
pub(super) struct Block {
    pub(super) segment: u32,
    /// Its position in the segment, which is aligned for direct I/O.
    pub(super) offset: u32,
    pub(super) bytes: Vec<u8>,
    pub(super) stage: Stage,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    /// Takes more entries.
    Open,
    /// Padded, and waiting for its write.
    Closed,
    Writing,
}

/// Why an entry is appended.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    Spill,
    /// Has higher limits, because it frees the space that spilling may be waiting for.
    Compaction,
}

impl Block {
    fn end(&self) -> u32 {
        self.offset + self.bytes.len() as u32
    }

    fn contains(&self, location: Location) -> bool {
        self.segment == location.segment && (self.offset..self.end()).contains(&location.offset)
    }
}

impl State {
    /// The block of an entry that is not known to be on disk.
    pub(super) fn block_of(&self, location: Location) -> Option<&Block> {
        self.blocks.iter().find(|block| block.contains(location))
    }

    /// An entry's value, if its block is still in memory.
    pub(super) fn read_unwritten(&self, id: SpillId) -> Option<Vec<u8>> {
        let location = self.location(id);
        let block = self.block_of(location)?;
        let file = &self.segments[&location.segment].file;
        let value = file.decode(location, &block.bytes, block.offset);
        Some(value.expect("the block never left memory"))
    }

    /// Moves a live entry to the active segment. Returns `false` if that must wait.
    pub(super) fn relocate(&mut self, id: SpillId, value: &[u8]) -> bool {
        let Some(location) = self.append(id, value, Purpose::Compaction) else {
            return false;
        };
        let old = self.slots.replace(id, location);
        self.discard(old);
        true
    }

    /// Adds an entry to the open block, unless too many are unwritten or there is no space. The
    /// caller must record its location under `id`.
    pub(super) fn append(
        &mut self,
        id: SpillId,
        value: &[u8],
        purpose: Purpose,
    ) -> Option<Location> {
        let len = value.len() as u32;
        let stored = stored_bytes(len);
        if self.has_write_backlog(purpose) {
            return None;
        }
        let number = self.segment_for(stored)?;
        let segment = self
            .segments
            .get_mut(&number)
            .expect("the active segment exists");

        // The file is preallocated, so only an entry that passes its end needs more space.
        let padded_end = (segment.end + stored).next_multiple_of(segment.file.align_bytes);
        let growth = padded_end.saturating_sub(segment.file_bytes);
        let may_exceed_limit = purpose == Purpose::Compaction && self.has_adopted;
        self.cannot_grow = growth > 0 && !self.space.take(growth, may_exceed_limit);
        if self.cannot_grow {
            return None;
        }

        let location = Location {
            segment: number,
            offset: segment.end,
            len,
        };
        let has_open_block = self
            .blocks
            .back()
            .is_some_and(|block| block.stage == Stage::Open);
        if !has_open_block {
            self.blocks.push_back(Block {
                segment: number,
                offset: segment.end,
                bytes: Vec::new(),
                stage: Stage::Open,
            });
        }
        let block = self.blocks.back_mut().expect("a block is open");
        // The offset is the cipher's nonce, so this also shows that none is used twice.
        debug_assert!(block.segment == number && block.end() == location.offset);
        segment
            .file
            .encode(location.offset, value, &mut block.bytes);
        segment.file_bytes += growth;
        segment.end += stored;
        segment.entry_bytes += stored;
        segment.add(id, stored);
        self.stats.file_bytes += u64::from(growth);
        self.stats.live_bytes += u64::from(stored);

        // Closed if another entry as long would not fit, so that it keeps to its nominal size.
        if block.bytes.len() + stored as usize > self.space.block_bytes as usize {
            self.close_block();
        }
        Some(location)
    }

    /// Whether the unwritten blocks take all the memory that they may.
    fn has_write_backlog(&self, purpose: Purpose) -> bool {
        let blocks_max = match purpose {
            Purpose::Spill => BLOCKS_UNWRITTEN_MAX,
            Purpose::Compaction => BLOCKS_UNWRITTEN_MAX + 1,
        };
        let unwritten_bytes: usize = self.blocks.iter().map(|block| block.bytes.len()).sum();
        unwritten_bytes >= (blocks_max * self.space.block_bytes) as usize
    }

    /// The segment for an entry that takes `stored` bytes. `None` if the driver must create one.
    fn segment_for(&mut self, stored: u32) -> Option<u32> {
        let SpillSpace { segment_bytes, .. } = *self.space;
        if let Some(active) = self.active_segment() {
            let fits = active.end + stored <= segment_bytes;
            let is_nearly_full = active.end + segment_bytes / TAIL_DIVISOR >= segment_bytes;
            if !fits && is_nearly_full {
                self.end_segment();
            }
        }
        if self.active.is_none() {
            self.active = self.spare.take();
        }
        self.lacks_segment = self.active.is_none();
        self.active
    }

    /// Pads the open block, if there is one, so that it can be written.
    pub(super) fn close_block(&mut self) {
        let Some(block) = self.blocks.back_mut() else {
            return;
        };
        if block.stage != Stage::Open {
            return;
        }
        let segment = self
            .segments
            .get_mut(&block.segment)
            .expect("a segment outlives its blocks");
        segment.end = segment.end.next_multiple_of(segment.file.align_bytes);
        block.bytes.resize((segment.end - block.offset) as usize, 0);
        block.stage = Stage::Closed;
        // Blocks close in the order of their offsets, so this is the checksum of the file so far.
        segment.crc32c = crc32c::crc32c_append(segment.crc32c, &block.bytes);
    }

    /// Stops appending to the active segment. It is finished once its blocks are written.
    pub(super) fn end_segment(&mut self) {
        self.close_block();
        self.active = None;
    }
}
