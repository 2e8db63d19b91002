//! An output buffer split into bounded chunks, so that no step copies a large value at once.

use std::collections::VecDeque;

/// The size at which a chunk is full. A single write may make it longer.
const CHUNK_BYTES: usize = 64 * 1024;

/// A queue of output chunks.
#[derive(Debug, Default)]
pub(super) struct Chunks {
    full: VecDeque<Vec<u8>>,
    full_bytes: usize,
    /// The chunk being written.
    last: Vec<u8>,
}

impl Chunks {
    /// The buffer to append to. Call this again for each item, so that chunks stay bounded.
    pub(super) fn end(&mut self) -> &mut Vec<u8> {
        if self.last.len() >= CHUNK_BYTES {
            self.close();
        }
        &mut self.last
    }

    fn close(&mut self) {
        self.full_bytes += self.last.len();
        self.full.push_back(std::mem::take(&mut self.last));
    }

    /// Appends `others`, copying at most one chunk.
    pub(super) fn append(&mut self, mut others: Chunks) {
        if !others.full.is_empty() {
            self.close();
            self.full_bytes += others.full_bytes;
            self.full.append(&mut others.full);
        }
        self.end().extend_from_slice(&others.last);
    }

    pub(super) fn len(&self) -> usize {
        self.full_bytes + self.last.len()
    }

    /// Removes and returns the first chunk, or everything if there is less than a full chunk.
    pub(super) fn take(&mut self) -> Vec<u8> {
        let mut taken = Vec::new();
        while taken.len() < CHUNK_BYTES
            && let Some(next) = self.full.pop_front()
        {
            self.full_bytes -= next.len();
            if taken.is_empty() {
                taken = next
            } else {
                taken.extend_from_slice(&next)
            }
        }
        if taken.is_empty() {
            return std::mem::take(&mut self.last);
        }
        if taken.len() < CHUNK_BYTES {
            taken.append(&mut self.last);
        }
        taken
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunks_preserve_written_bytes() {
        for lengths in [
            &[][..],
            &[10],
            &[CHUNK_BYTES],
            &[100_000, 5, 70_000, 3, 3],
            &[1; 200_000],
        ] {
            let mut chunks = Chunks::default();
            let mut expected = Vec::new();
            for round in 0..3u8 {
                let mut others = Chunks::default();
                for length in lengths {
                    let end = others.end();
                    end.resize(end.len() + length, round);
                    expected.resize(expected.len() + length, round);
                }
                chunks.append(others);
            }
            let mut taken = Vec::new();
            while chunks.len() > 0 {
                assert_eq!(chunks.len(), expected.len() - taken.len());
                let next = chunks.take();
                assert!(
                    next.len() >= CHUNK_BYTES || chunks.len() == 0,
                    "{} bytes",
                    next.len()
                );
                assert!(
                    next.len() < 2 * CHUNK_BYTES + lengths.iter().max().unwrap_or(&0),
                    "{} bytes",
                    next.len()
                );
                taken.extend(next);
            }
            assert!(taken == expected);
        }
    }
}
