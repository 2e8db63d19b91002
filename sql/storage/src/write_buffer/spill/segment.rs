//! Immutable sorted writes in a temporary file.
//!
//! A block is a sequence of `key length u32 | key | value length u32 | value`. Memory holds a short
//! separator for each block, which is about a thousandth of the data.
//!
//! Statements that write in key order never look for a key between a segment's first and last, so a
//! segment gets its Bloom filter only once lookups have cost as much as building it.

use super::Write;
use super::filter::{Filter, KeyHash};
use crate::lock;
use crate::resp::{pack, take_packed};
use bytes::Bytes;
use sql_types::spill_file::{Extent, SpillFile};
use sql_types::{Budget, Memory, Result};
use std::cell::OnceCell;
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

/// A block ends with the write that reaches this size.
const BLOCK_BYTES: usize = if cfg!(test) { 256 } else { 32 << 10 };
/// Enough for a scan to keep its place in every run.
const CACHED_BLOCKS_MAX: usize = 64;
/// All filters of a file may take this fraction of the statement's limit.
const FILTER_SHARE: usize = 4;
/// In place of a value's length.
const DELETION: [u8; 4] = u32::MAX.to_be_bytes();

/// What the segments of one transaction or collection share.
pub(crate) struct SegmentFile {
    file: SpillFile,
    /// By offset, the most recently used first.
    cache: Mutex<VecDeque<(u64, Arc<Block>)>>,
    index_memory: Memory,
    filter_memory: Memory,
}

impl SegmentFile {
    /// It counts toward the limits of the statement's user and process, and may outlive it.
    pub(crate) fn new(statement: &Memory) -> Result<Arc<SegmentFile>> {
        Ok(Arc::new(SegmentFile {
            file: SpillFile::new(&statement.disk(usize::MAX))?,
            cache: Mutex::default(),
            index_memory: statement.sibling(usize::MAX, 0),
            filter_memory: statement.sibling(statement.limit() / FILTER_SHARE, 0),
        }))
    }

    fn read(&self, extent: Extent) -> Result<Arc<Block>> {
        let mut cache = lock(&self.cache);
        let position = cache.iter().position(|(at, _)| *at == extent.offset());
        let block = match position.and_then(|position| cache.remove(position)) {
            Some((_, block)) => block,
            None => Arc::new(Block::parse(self.file.read(extent)?)),
        };
        // Blocks with large values would make the cache large.
        if block.bytes.len() <= 2 * BLOCK_BYTES {
            cache.truncate(CACHED_BLOCKS_MAX - 1);
            cache.push_front((extent.offset(), block.clone()));
        }
        Ok(block)
    }
}

pub(super) struct Block {
    bytes: Vec<u8>,
    /// Where each write starts.
    offsets: Vec<u32>,
}

impl Block {
    fn parse(bytes: Vec<u8>) -> Block {
        let mut offsets = Vec::new();
        let mut rest = &bytes[..];
        while !rest.is_empty() {
            offsets.push((bytes.len() - rest.len()) as u32);
            take_write(&mut rest);
        }
        Block { bytes, offsets }
    }

    pub(super) fn len(&self) -> usize {
        self.offsets.len()
    }

    pub(super) fn write(&self, position: usize) -> Write<'_> {
        self.write_at(self.offsets[position])
    }

    fn write_at(&self, offset: u32) -> Write<'_> {
        take_write(&mut &self.bytes[offset as usize..])
    }

    /// The number of keys below `key`.
    pub(super) fn rank(&self, key: &[u8]) -> usize {
        self.offsets
            .partition_point(|offset| self.write_at(*offset).0 < key)
    }
}

fn take_write<'a>(input: &mut &'a [u8]) -> Write<'a> {
    let key = take_packed(input).expect("the block was authenticated");
    if let Some(rest) = input.strip_prefix(&DELETION) {
        *input = rest;
        return (key, None);
    }
    let value = take_packed(input).expect("the block was authenticated");
    (key, Some(value))
}

/// At least one write, in ascending order of keys. Dropping it frees its blocks.
pub(super) struct Segment {
    file: Arc<SegmentFile>,
    blocks: Vec<Extent>,
    /// For each block, a key that is above those of the previous block and not above its own.
    separators: Vec<u8>,
    separator_ranges: Vec<Range<u32>>,
    pub(super) first_key: Vec<u8>,
    pub(super) last_key: Vec<u8>,
    pub(super) len: usize,
    pub(super) bytes: usize,
    pub(super) has_puts: bool,
    /// Holds `None` if there was no memory for it.
    filter: OnceLock<Option<Filter>>,
    /// The lookups that searched a block in vain.
    misses: AtomicUsize,
    reservation: Budget,
}

impl Segment {
    /// `hash` is that of the key, which several segments may need.
    pub(super) fn get(&self, key: &[u8], hash: &OnceCell<KeyHash>) -> Result<Option<Value>> {
        if let Some(Some(filter)) = self.filter.get()
            && !filter.may_contain(*hash.get_or_init(|| KeyHash::of(key)))
        {
            return Ok(None);
        }
        let block = self.block(self.block_for(key))?;
        let position = block.rank(key);
        if position < block.len()
            && let (found, value) = block.write(position)
            && found == key
        {
            return Ok(Some(value.map(Bytes::copy_from_slice)));
        }
        if self.misses.fetch_add(1, Ordering::Relaxed) == self.blocks.len() {
            _ = self.filter.set(self.build_filter()?);
        }
        Ok(None)
    }

    fn build_filter(&self) -> Result<Option<Filter>> {
        let Some(mut filter) = Filter::new(self.len, &self.file.filter_memory) else {
            return Ok(None);
        };
        for number in 0..self.blocks.len() {
            let block = self.block(number)?;
            for position in 0..block.len() {
                filter.insert(KeyHash::of(block.write(position).0));
            }
        }
        Ok(Some(filter))
    }

    pub(super) fn block_count(&self) -> usize {
        self.blocks.len()
    }

    /// The number of the only block that may have `key`.
    pub(super) fn block_for(&self, key: &[u8]) -> usize {
        self.separator_ranges[1..].partition_point(|range| {
            self.separators[range.start as usize..range.end as usize] <= *key
        })
    }

    pub(super) fn block(&self, number: usize) -> Result<Arc<Block>> {
        self.file.read(self.blocks[number])
    }
}

/// `None` is a deletion.
pub(super) type Value = Option<Bytes>;

impl Drop for Segment {
    fn drop(&mut self) {
        self.file.file.free(&self.blocks);
    }
}

pub(super) struct SegmentWriter {
    segment: Segment,
    block: Vec<u8>,
}

impl SegmentWriter {
    pub(super) fn new(file: &Arc<SegmentFile>) -> SegmentWriter {
        let segment = Segment {
            file: file.clone(),
            blocks: Vec::new(),
            separators: Vec::new(),
            separator_ranges: Vec::new(),
            first_key: Vec::new(),
            last_key: Vec::new(),
            len: 0,
            bytes: 0,
            has_puts: false,
            filter: OnceLock::new(),
            misses: AtomicUsize::new(0),
            reservation: file.index_memory.budget(),
        };
        SegmentWriter {
            segment,
            block: Vec::new(),
        }
    }

    /// Keys must not descend. Only those of an index that is about to be refused repeat.
    pub(super) fn push(&mut self, (key, value): Write<'_>) -> Result<()> {
        let segment = &mut self.segment;
        debug_assert!(*segment.last_key <= *key);
        if segment.len == 0 {
            segment.first_key = key.to_vec();
        }
        if self.block.is_empty() {
            let shared = key.iter().zip(&segment.last_key);
            let shared_bytes = shared.take_while(|(a, b)| a == b).count();
            let start = segment.separators.len() as u32;
            segment.separators.extend(key.iter().take(shared_bytes + 1));
            let end = segment.separators.len() as u32;
            segment.separator_ranges.push(start..end);
            self.block.reserve(2 * BLOCK_BYTES);
        }
        pack(&mut self.block, key);
        match value {
            Some(value) => pack(&mut self.block, value),
            None => self.block.extend_from_slice(&DELETION),
        }
        key.clone_into(&mut segment.last_key);
        segment.len += 1;
        segment.has_puts |= value.is_some();
        if self.block.len() >= BLOCK_BYTES {
            self.end_block()?;
        }
        Ok(())
    }

    fn end_block(&mut self) -> Result<()> {
        let segment = &mut self.segment;
        segment.bytes += self.block.len();
        let extent = segment.file.file.append(std::mem::take(&mut self.block))?;
        segment.blocks.push(extent);
        Ok(())
    }

    pub(super) fn finish(mut self) -> Result<Segment> {
        if !self.block.is_empty() {
            self.end_block()?;
        }
        let mut segment = self.segment;
        assert!(segment.len > 0, "a segment is never empty");
        segment.blocks.shrink_to_fit();
        segment.separators.shrink_to_fit();
        segment.separator_ranges.shrink_to_fit();
        let index_bytes = size_of::<Segment>()
            + size_of_val(&segment.blocks[..])
            + size_of_val(&segment.separator_ranges[..])
            + segment.separators.len()
            + segment.first_key.len()
            + segment.last_key.len();
        segment.reservation.charge_bytes(index_bytes)?;
        Ok(segment)
    }
}
