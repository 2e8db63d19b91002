//! Finds a key that a file has twice, in a fixed amount of memory.
//!
//! The keys' 128-bit hashes are sorted in runs, which go to a temporary file and are then merged.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::FileExt;

const HASH_BYTES: usize = size_of::<u128>();
/// 4 MiB.
const RUN_HASHES: usize = if cfg!(test) { 100 } else { 1 << 18 };
/// How many hashes of each run the merge holds: 4 KiB.
const CHUNK_HASHES: usize = if cfg!(test) { 7 } else { 256 };

pub(super) fn hash_key(db: u32, key: &[u8]) -> u128 {
    let [low, high] = [0, 1].map(|half| u128::from(super::verify::hash((half, db, key))));
    high << 64 | low
}

#[derive(Default)]
pub(super) struct Duplicates {
    current: Vec<u128>,
    /// Holds `full_runs` sorted runs.
    file: Option<File>,
    full_runs: usize,
}

/// The unmerged part of a run.
struct Run {
    /// Its next hashes, the smallest last.
    loaded: Vec<u128>,
    /// The positions of its other hashes in the file.
    unread: std::ops::Range<usize>,
}

impl Duplicates {
    pub(super) fn add(&mut self, hash: u128) -> io::Result<()> {
        self.current.push(hash);
        if self.current.len() < RUN_HASHES {
            return Ok(());
        }
        self.current.sort_unstable();
        let file = match &mut self.file {
            Some(file) => file,
            absent => absent.insert(tempfile::tempfile()?),
        };
        let mut output = io::BufWriter::new(file);
        for hash in self.current.drain(..) {
            output.write_all(&hash.to_le_bytes())?;
        }
        self.full_runs += 1;
        output.flush()
    }

    /// A hash that was added more than once.
    pub(super) fn find(mut self) -> io::Result<Option<u128>> {
        self.current.sort_unstable_by_key(|hash| Reverse(*hash));
        let full_runs = (0..self.full_runs).map(|index| Run {
            loaded: Vec::new(),
            unread: index * RUN_HASHES..(index + 1) * RUN_HASHES,
        });
        let last_run = Run {
            loaded: self.current,
            unread: 0..0,
        };
        let mut runs: Vec<Run> = full_runs.chain([last_run]).collect();
        let mut smallest = BinaryHeap::new();
        for (index, run) in runs.iter_mut().enumerate() {
            smallest.extend(
                run.next(self.file.as_ref())?
                    .map(|hash| Reverse((hash, index))),
            );
        }
        let mut previous = None;
        while let Some(Reverse((hash, index))) = smallest.pop() {
            if previous.replace(hash) == Some(hash) {
                return Ok(Some(hash));
            }
            let next = runs[index].next(self.file.as_ref())?;
            smallest.extend(next.map(|hash| Reverse((hash, index))));
        }
        Ok(None)
    }
}

impl Run {
    fn next(&mut self, file: Option<&File>) -> io::Result<Option<u128>> {
        if let Some(file) = file.filter(|_| self.loaded.is_empty()) {
            let count = self.unread.len().min(CHUNK_HASHES);
            let mut bytes = vec![0; count * HASH_BYTES];
            file.read_exact_at(&mut bytes, (self.unread.start * HASH_BYTES) as u64)?;
            self.unread.start += count;
            let (hashes, _) = bytes.as_chunks::<HASH_BYTES>();
            let hashes = hashes.iter().rev().map(|bytes| u128::from_le_bytes(*bytes));
            self.loaded.extend(hashes);
        }
        Ok(self.loaded.pop())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duplicate_is_found_within_and_across_runs() {
        let hash = |number: usize| hash_key(0, &number.to_le_bytes());
        for count in [1, RUN_HASHES - 1, RUN_HASHES, 3 * RUN_HASHES + 5] {
            for repeated in (0..count).map(Some).chain([None]) {
                let mut duplicates = Duplicates::default();
                for number in (0..count).chain(repeated) {
                    duplicates.add(hash(number)).unwrap();
                }
                assert_eq!(duplicates.find().unwrap(), repeated.map(hash));
            }
        }
    }
}
