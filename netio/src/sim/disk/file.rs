//! A simulated file: its durable contents, and the writes that a power loss may revert.

use crate::sim::rng::Rng;
use std::collections::BTreeMap;
use std::rc::Rc;

/// The device's atomic write unit. A power loss leaves each sector old or new, unless that sector
/// was being written.
pub(super) const SECTOR_BYTES: usize = 512;

/// A file's durable contents and unsynced writes.
#[derive(Clone)]
pub(super) struct File {
    /// The contents that survive any crash.
    durable: Vec<u8>,
    /// Length of the visible prefix of `durable`. A file that is truncated and then extended reads
    /// as zeros beyond it.
    visible_bytes: usize,
    /// Unsynced writes, by sector.
    volatile: BTreeMap<u64, Sector>,
    bytes: usize,
    /// Cloned by each open handle.
    open: Rc<()>,
}

#[derive(Clone)]
struct Sector {
    bytes: [u8; SECTOR_BYTES],
    /// Logical time of the write (the disk's request count).
    written: u64,
    /// The write was in flight when its process died. A power loss at that point may leave garbage
    /// in the sector.
    in_flight: bool,
    /// A failed sync dropped it, so no later sync makes it durable.
    dropped: bool,
}

impl File {
    /// A zero-filled file whose size is not yet durable.
    pub(super) fn new(bytes: usize) -> File {
        File {
            durable: Vec::new(),
            visible_bytes: 0,
            volatile: BTreeMap::new(),
            bytes,
            open: Rc::new(()),
        }
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns a reference that keeps the file alive.
    pub(super) fn open_ref(&self) -> Rc<()> {
        Rc::clone(&self.open)
    }

    pub(super) fn is_open(&self) -> bool {
        Rc::strong_count(&self.open) > 1
    }

    /// A copy with no open handles.
    pub(super) fn copy(&self) -> File {
        File {
            open: Rc::new(()),
            ..self.clone()
        }
    }

    /// Reads `count` bytes at `at`, or up to the end of the file.
    pub(super) fn read(&self, at: usize, count: usize) -> Vec<u8> {
        let from = at.min(self.bytes);
        let end = at.saturating_add(count).min(self.bytes);
        let mut seen = vec![0; end - from];
        if from < self.visible_bytes {
            let visible_bytes = self.visible_bytes.min(end);
            seen[..visible_bytes - from].copy_from_slice(&self.durable[from..visible_bytes]);
        }
        for (number, sector) in self.volatile.range((from / SECTOR_BYTES) as u64..) {
            let starts = *number as usize * SECTOR_BYTES;
            if starts >= end {
                break;
            }
            let first = starts.max(from);
            let last = (starts + SECTOR_BYTES).min(end);
            seen[first - from..last - from]
                .copy_from_slice(&sector.bytes[first - starts..last - starts]);
        }
        seen
    }

    /// Writes whole sectors at logical time `written`. `in_flight` is true if the process died
    /// during the write.
    pub(super) fn write(&mut self, at: usize, bytes: &[u8], written: u64, in_flight: bool) {
        assert!(at.is_multiple_of(SECTOR_BYTES) && bytes.len().is_multiple_of(SECTOR_BYTES));
        for (index, &bytes) in bytes.as_chunks::<SECTOR_BYTES>().0.iter().enumerate() {
            let number = (at / SECTOR_BYTES + index) as u64;
            self.volatile.insert(
                number,
                Sector {
                    bytes,
                    written,
                    in_flight,
                    dropped: false,
                },
            );
        }
        self.bytes = self.bytes.max(at + bytes.len());
    }

    pub(super) fn truncate(&mut self, bytes: usize) {
        self.visible_bytes = self.visible_bytes.min(bytes);
        self.volatile
            .split_off(&(bytes.div_ceil(SECTOR_BYTES) as u64));
        if let Some(sector) = self.volatile.get_mut(&((bytes / SECTOR_BYTES) as u64)) {
            sector.bytes[bytes % SECTOR_BYTES..].fill(0);
        }
        self.bytes = bytes;
    }

    /// Makes the size durable, along with every sector written before `submitted_at`. Later writes
    /// stay volatile.
    pub(super) fn sync(&mut self, submitted_at: u64) {
        self.persist_size();
        let volatile = std::mem::take(&mut self.volatile);
        for (number, sector) in volatile {
            if sector.written < submitted_at && !sector.dropped {
                self.persist(number, &sector.bytes);
            } else {
                self.volatile.insert(number, sector);
            }
        }
    }

    /// Simulates a failed sync: some sectors become durable, and no later sync persists the others.
    pub(super) fn fail_sync(&mut self, rng: &mut Rng) {
        self.persist_size();
        let volatile = std::mem::take(&mut self.volatile);
        for (number, sector) in volatile {
            if rng.one_in(2) {
                self.persist(number, &sector.bytes);
            } else {
                self.volatile.insert(
                    number,
                    Sector {
                        dropped: true,
                        ..sector
                    },
                );
            }
        }
    }

    /// Simulates a process kill: written data stays readable, except that sectors dropped by a
    /// failed sync may revert.
    pub(super) fn kill(&mut self, rng: &mut Rng) {
        self.volatile
            .retain(|_, sector| !sector.dropped || rng.one_in(2));
        for sector in self.volatile.values_mut() {
            sector.in_flight = false;
            sector.dropped = false;
        }
    }

    /// Keeps the durable data and a random part of the rest: often all or nothing, otherwise sector
    /// by sector.
    pub(super) fn lose_power(&mut self, rng: &mut Rng) {
        if self.visible_bytes < self.durable.len() && rng.one_in(2) {
            self.durable.truncate(self.visible_bytes);
        }
        if self.bytes > self.durable.len() && rng.one_in(2) {
            self.durable.resize(self.bytes, 0);
        }
        let spread = rng.below(4);
        for (number, sector) in std::mem::take(&mut self.volatile) {
            let survives = match spread {
                0 => false,
                1 => true,
                _ => rng.one_in(2),
            };
            if sector.in_flight && rng.one_in(8) {
                let mut garbage = [0; SECTOR_BYTES];
                garbage.iter_mut().for_each(|byte| *byte = rng.bits() as u8);
                self.persist(number, &garbage);
            } else if survives {
                self.persist(number, &sector.bytes);
            }
        }
        self.visible_bytes = self.durable.len();
        self.bytes = self.durable.len();
    }

    /// Flips one bit, whether durable or volatile.
    pub(super) fn flip(&mut self, at: usize, bit: u32) {
        assert!(
            at < self.bytes,
            "byte {at} is not in a file of {} bytes",
            self.bytes
        );
        let flipped = 1u8.rotate_left(bit);
        match self.volatile.get_mut(&((at / SECTOR_BYTES) as u64)) {
            Some(sector) => sector.bytes[at % SECTOR_BYTES] ^= flipped,
            None if at < self.visible_bytes => self.durable[at] ^= flipped,
            None => {
                let mut bytes: [u8; SECTOR_BYTES] = [0; SECTOR_BYTES];
                let starts = at / SECTOR_BYTES * SECTOR_BYTES;
                let seen = self.read(starts, SECTOR_BYTES);
                bytes[..seen.len()].copy_from_slice(&seen);
                bytes[at - starts] ^= flipped;
                let sector = Sector {
                    bytes,
                    written: 0,
                    in_flight: false,
                    dropped: false,
                };
                self.volatile.insert((at / SECTOR_BYTES) as u64, sector);
            }
        }
    }

    fn persist_size(&mut self) {
        self.durable.truncate(self.visible_bytes);
        self.durable.resize(self.bytes, 0);
        self.visible_bytes = self.bytes;
    }

    /// Persists a sector. Bytes beyond the durable size are lost.
    fn persist(&mut self, number: u64, bytes: &[u8; SECTOR_BYTES]) {
        let at = number as usize * SECTOR_BYTES;
        let count = SECTOR_BYTES.min(self.durable.len().saturating_sub(at));
        if count > 0 {
            self.durable[at..at + count].copy_from_slice(&bytes[..count]);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sector(byte: u8) -> [u8; SECTOR_BYTES] {
        [byte; SECTOR_BYTES]
    }

    /// A synced file of three sectors, 1, 2 and 3.
    fn synced() -> File {
        let mut file = File::new(0);
        file.write(0, &[sector(1), sector(2), sector(3)].concat(), 0, false);
        file.sync(1);
        file
    }

    #[test]
    fn truncate_then_extend_reads_zeros() {
        let mut file = synced();
        file.truncate(700);
        file.truncate(1536);
        let expected = [vec![1; 512], vec![2; 188], vec![0; 836]].concat();
        assert_eq!(file.read(0, 9999), expected);
        file.sync(2);
        file.lose_power(&mut Rng::new(1));
        assert_eq!(file.read(0, 9999), expected);
        assert_eq!(file.read(2000, 10), []);
        assert_eq!(file.read(100, 4), [1; 4]);
    }

    #[test]
    fn sync_covers_only_earlier_writes() {
        let mut file = synced();
        file.write(0, &sector(7), 5, false);
        file.write(512, &sector(8), 6, false);
        file.sync(6);
        let mut outcomes = [false; 2];
        for seed in 0..50 {
            let mut lost = file.clone();
            lost.lose_power(&mut Rng::new(seed));
            assert_eq!(lost.read(0, 512), sector(7));
            assert_eq!(lost.read(1024, 512), sector(3));
            outcomes[usize::from(lost.read(512, 512) == sector(8))] = true;
        }
        assert_eq!(
            outcomes, [true; 2],
            "unsynced data survives in some runs and not in others"
        );
    }

    #[test]
    fn garbage_appears_only_in_sectors_being_written() {
        let mut seen = false;
        for seed in 0..200 {
            let mut file = synced();
            file.write(0, &sector(7), 5, false);
            file.write(512, &sector(8), 6, true);
            file.lose_power(&mut Rng::new(seed));
            assert!(file.read(0, 512) == sector(1) || file.read(0, 512) == sector(7));
            seen |= ![sector(2), sector(8)]
                .concat()
                .chunks(512)
                .any(|legal| legal == file.read(512, 512));
        }
        assert!(seen, "no write was ever torn inside a sector");
    }

    #[test]
    fn process_kill_loses_no_writes() {
        let mut file = synced();
        file.write(1536, &sector(4), 5, true);
        file.kill(&mut Rng::new(1));
        assert_eq!(
            file.read(0, 9999),
            [sector(1), sector(2), sector(3), sector(4)].concat()
        );
        // The write is no longer in flight, so a later power loss keeps or reverts the whole
        // sector.
        for seed in 0..100 {
            let mut lost = file.clone();
            lost.lose_power(&mut Rng::new(seed));
            let tail = lost.read(1536, 512);
            assert!(
                tail.is_empty() || tail == sector(4) || tail == sector(0),
                "{tail:?}"
            );
        }
    }

    #[test]
    fn later_sync_does_not_repair_failed_sync() {
        let mut lost_after_sync = false;
        for seed in 0..50 {
            let mut file = synced();
            file.write(0, &sector(7), 1, false);
            file.fail_sync(&mut Rng::new(seed));
            assert_eq!(file.read(0, 512), sector(7), "readers see it for now");
            file.sync(9);
            file.lose_power(&mut Rng::new(seed));
            lost_after_sync |= file.read(0, 512) == sector(1);
        }
        assert!(lost_after_sync);
    }

    #[test]
    fn flip_changes_exactly_one_bit() {
        let mut file = synced();
        file.write(512, &sector(8), 5, false);
        file.truncate(2000);
        let before = file.read(0, 9999);
        for at in [3, 600, 1999] {
            file.flip(at, 9);
            let after = file.read(0, 9999);
            let differing: Vec<usize> = (0..before.len())
                .filter(|at| before[*at] != after[*at])
                .collect();
            assert_eq!(differing, [at]);
            assert_eq!(before[at] ^ after[at], 2);
            file.flip(at, 9);
            assert_eq!(file.read(0, 9999), before);
        }
    }
}
