//! Fault injection and crash behavior of the simulated disk.

use super::file::SECTOR_BYTES;
use super::{Disk, Handle, Job, Node, Tree};
use crate::file::{FileOperation, FileRequest};
use std::io;
use std::ops::RangeInclusive;

/// Behavior of a simulated disk. A `*_one_in` value of zero disables that fault.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiskOptions {
    /// Request latency.
    pub latency_ns: RangeInclusive<u64>,
    /// One in this many requests is slow.
    pub slow_one_in: u32,
    /// Latency of slow requests.
    pub slow_ns: RangeInclusive<u64>,
    /// Limit on the total size of all files.
    pub capacity_bytes: u64,
    /// One in this many allocating requests fails with a spurious `ENOSPC`.
    pub full_one_in: u32,
    /// One in this many writes is torn and fails.
    pub write_error_one_in: u32,
    /// One in this many syncs fails, and some of its data never becomes durable.
    pub sync_error_one_in: u32,
    /// One in this many writes silently goes to the wrong offset in its file.
    pub misdirect_one_in: u32,
    /// After one in this many requests, a bit flips in a random file.
    pub rot_one_in: u32,
    /// File and directory syncs report success without doing anything.
    pub lies: bool,
}

impl Default for DiskOptions {
    /// A disk without faults.
    fn default() -> DiskOptions {
        DiskOptions {
            latency_ns: 20_000..=400_000,
            slow_one_in: 0,
            slow_ns: 50_000_000..=2_000_000_000,
            capacity_bytes: 1 << 30,
            full_one_in: 0,
            write_error_one_in: 0,
            sync_error_one_in: 0,
            misdirect_one_in: 0,
            rot_one_in: 0,
            lies: false,
        }
    }
}

impl Disk {
    /// Picks the latency of a request.
    pub(super) fn delay_ns(&mut self) -> u64 {
        let slow = self.rng.one_in(self.options.slow_one_in);
        self.rng.within(if slow {
            &self.options.slow_ns
        } else {
            &self.options.latency_ns
        })
    }

    /// Checks that `bytes` more bytes fit.
    pub(super) fn check_space(&mut self, bytes: usize) -> io::Result<()> {
        let injected = bytes > 0 && self.rng.one_in(self.options.full_one_in);
        let fits = bytes as u64
            <= self
                .options
                .capacity_bytes
                .saturating_sub(self.tree.used_bytes());
        if injected || !fits {
            Err(io::Error::from_raw_os_error(libc::ENOSPC))
        } else {
            Ok(())
        }
    }

    /// The actual offset of a write, which may be misdirected.
    pub(super) fn write_offset(&mut self, at: usize, bytes: usize, file_bytes: usize) -> usize {
        let align = self.align_bytes as usize;
        let offsets = file_bytes.saturating_sub(bytes) / align;
        if offsets > 0 && self.rng.one_in(self.options.misdirect_one_in) {
            self.rng.below(offsets as u64) as usize * align
        } else {
            at
        }
    }

    /// Occasionally flips a random bit.
    pub(super) fn inject_bit_rot(&mut self) {
        if !self.rng.one_in(self.options.rot_one_in) {
            return;
        }
        let mut files: Vec<_> = self
            .tree
            .files_mut()
            .filter(|file| file.bytes() > 0)
            .collect();
        if !files.is_empty() {
            let chosen = self.rng.below(files.len() as u64) as usize;
            let file = &mut files[chosen];
            file.flip(
                self.rng.below(file.bytes() as u64) as usize,
                self.rng.below(8) as u32,
            );
        }
    }

    /// Resolves a request interrupted by a process kill or power loss: it may or may not take
    /// effect, and a write may be torn.
    pub(super) fn abandon(&mut self, job: Job) {
        match (&job.operation, &job.handle) {
            (FileOperation::Request(FileRequest::Write { at, buffer, .. }), Some(handle)) => {
                self.tear(handle, *at as usize, buffer)
            }
            _ => {
                if self.rng.one_in(2) {
                    // The requester is gone, so the result is discarded.
                    let _ = self.perform(job);
                }
            }
        }
    }

    /// Writes some of the sectors: none, all, a prefix or a random subset.
    pub(super) fn tear(&mut self, handle: &Handle, at: usize, bytes: &[u8]) {
        let sector_bytes = SECTOR_BYTES;
        let sectors = bytes.len() / sector_bytes;
        let kind = self.rng.below(4);
        let first = self.rng.below(sectors as u64 + 1) as usize;
        let now = self.clock;
        for (number, chunk) in bytes.chunks_exact(sector_bytes).enumerate() {
            let arrives = match kind {
                0 => false,
                1 => true,
                2 => number < first,
                _ => self.rng.one_in(2),
            };
            if arrives && handle.writable && self.check_space(sector_bytes).is_ok() {
                self.tree
                    .file_mut(handle)
                    .write(at + number * sector_bytes, chunk, now, true);
            }
        }
    }

    /// Resolves the requests that were in flight at the crash and brings the disk back online.
    fn resolve_crash(&mut self) {
        self.crash_at = None;
        for job in std::mem::take(&mut self.halted) {
            self.abandon(job);
        }
        self.crashed = false;
        self.locks.clear();
    }

    pub(super) fn kill(&mut self) {
        self.resolve_crash();
        let Disk { tree, rng, .. } = self;
        tree.files_mut().for_each(|file| file.kill(rng));
        tree.sweep();
    }

    pub(super) fn lose_power(&mut self) {
        self.resolve_crash();
        let Disk {
            tree: Tree { nodes, .. },
            rng,
            ..
        } = self;
        for node in nodes.values_mut() {
            match node {
                Node::Directory(directory) => directory.lose_power(rng),
                Node::File(file) => file.lose_power(rng),
            }
        }
        self.tree.sweep();
    }
}
