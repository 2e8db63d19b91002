//! The bytes of a Parquet file that has been received. A large one is kept in a temporary file.

use std::ops::Range;

use bytes::Bytes;
use sql_types::spill_file::{Extent, SpillFile};
use sql_types::{Budget, Memory, Result};

/// A file stays in memory up to this fraction of the statement's limit.
const RESIDENT_SHARE: usize = 16;
pub(super) const BLOCK_BYTES: usize = 32 << 10;

/// The file consists of `blocks`, followed by `tail`.
pub(super) struct Input {
    spill_file: Option<SpillFile>,
    /// Each has [`BLOCK_BYTES`].
    blocks: Vec<Extent>,
    tail: Vec<u8>,
    budget: Budget,
}

impl Input {
    pub(super) fn new(memory: &Memory) -> Self {
        Self {
            spill_file: None,
            blocks: Vec::new(),
            tail: Vec::new(),
            budget: memory.budget(),
        }
    }

    pub(super) fn len(&self) -> usize {
        self.blocks.len() * BLOCK_BYTES + self.tail.len()
    }

    pub(super) fn push(&mut self, data: &[u8], memory: &Memory) -> Result<()> {
        for piece in data.chunks(BLOCK_BYTES) {
            let len = self.tail.len();
            let capacity = self.tail.capacity();
            if len + piece.len() > capacity {
                let more = piece.len().max(capacity / 8);
                self.budget.charge_bytes(len + more - capacity)?;
                self.tail.reserve_exact(more);
            }
            self.tail.extend_from_slice(piece);
            if self.len() > memory.limit() / RESIDENT_SHARE && self.tail.len() >= BLOCK_BYTES {
                self.spill(memory)?;
            }
        }
        Ok(())
    }

    fn spill(&mut self, memory: &Memory) -> Result<()> {
        let file = match &mut self.spill_file {
            Some(file) => file,
            none => none.insert(SpillFile::new(&memory.disk(usize::MAX))?),
        };
        let (blocks, rest) = self.tail.as_chunks::<BLOCK_BYTES>();
        for block in blocks {
            self.blocks.push(file.append(block.to_vec())?);
        }
        self.tail = rest.to_vec();
        self.budget.resize(self.tail.capacity());
        Ok(())
    }

    /// Copies a range, which must be within the file. The copy replaces what `budget` has counted.
    pub(super) fn read(&self, range: Range<usize>, budget: &mut Budget) -> Result<Bytes> {
        assert!(range.end <= self.len(), "a read ends within the file");
        budget.clear();
        budget.charge_bytes(range.len())?;
        let mut bytes = Vec::with_capacity(range.len());
        while bytes.len() < range.len() {
            let position = range.start + bytes.len();
            let block;
            let source = match (&self.spill_file, self.blocks.get(position / BLOCK_BYTES)) {
                (Some(file), Some(extent)) => {
                    block = file.read(*extent)?;
                    &block[position % BLOCK_BYTES..]
                }
                _ => &self.tail[position - self.blocks.len() * BLOCK_BYTES..],
            };
            bytes.extend_from_slice(&source[..source.len().min(range.end - position)]);
        }
        Ok(bytes.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_range_is_read_back_from_memory_and_from_blocks() {
        let file = Vec::from_iter((0..5 * BLOCK_BYTES + 7).map(|offset| (offset % 251) as u8));
        let offsets = [
            0,
            1,
            BLOCK_BYTES - 1,
            BLOCK_BYTES,
            5 * BLOCK_BYTES + 1,
            file.len(),
        ];
        for (limit, blocks) in [(1 << 30, 0), (1 << 20, 5)] {
            let memory = Memory::new(limit);
            let mut input = Input::new(&memory);
            for message in file.chunks(50_000) {
                input.push(message, &memory).unwrap();
            }
            assert_eq!(input.blocks.len(), blocks);
            for (position, start) in offsets.iter().enumerate() {
                for end in &offsets[position..] {
                    let bytes = input.read(*start..*end, &mut memory.budget()).unwrap();
                    assert_eq!(bytes, file[*start..*end]);
                }
            }
        }
    }
}
