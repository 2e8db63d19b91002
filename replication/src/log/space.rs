//! The log's use of a disk that may fill up.
//!
//! A *reserve* file holds some space back. The disk is *full* from when the next segment does not
//! fit beside it, until both fit again. Meanwhile the reserve is released, so that a snapshot can
//! be written and recorded, and the current segment grows frame by frame. Entries then wait in the
//! queue unless they are admitted, or a healthy leader would use up that space at once.
//! Records are written in order, so a follower queues only the entries that fit: others would block
//! the record of the snapshot.

use super::record::Entry;
use super::segment::SegmentWriter;
use super::{Log, WriterStats};
use crate::Error;
use crate::runtime::{Instant, now, sleep, timeout};
use std::cell::Cell;
use std::io::ErrorKind;
use std::ops::Range;
use std::path::Path;
use std::time::Duration;

const RESERVE_NAME: &str = "reserve";
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// A write up to this size, such as a vote or the first entries of a term, may take the last free
/// space.
const SMALL_WRITE_BYTES: u64 = 32 << 10;
/// Larger writes leave this much for the segment that the next start creates.
const RESTART_BYTES: u64 = 128 << 10;

#[derive(Default)]
pub(super) struct Space {
    admits_entries: Cell<bool>,
    /// When the writer next tests whether the disk is still full.
    retry_at: Cell<Option<Instant>>,
    /// While the disk is full, the value of [`WriterStats::written_bytes`] at which entries have
    /// used up their space.
    written_bytes_max: Cell<Option<u64>>,
    /// The total of all [`Claim`]s.
    claimed_bytes: Cell<u64>,
}

/// Space for entries from the leader. It counts from before they reach the queue.
pub(crate) struct Claim<'a> {
    space: &'a Space,
    bytes: u64,
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        self.space
            .claimed_bytes
            .update(|claimed| claimed - self.bytes);
    }
}

/// Why the writer continues on a full disk.
#[derive(PartialEq, Eq)]
pub(super) enum Resumed {
    SpaceFreed,
    MustWrite,
}

pub(super) fn is_disk_full(error: &Error) -> bool {
    matches!(
        error,
        Error::Io { source, .. }
            if matches!(source.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
    )
}

impl Log {
    /// Sets whether entries are written on a full disk. That is safe only while the leader refuses
    /// writes, so that few follow.
    pub(crate) fn admit_entries_when_full(&self, admits: bool) {
        if self.space.admits_entries.replace(admits) != admits {
            self.work.notify();
        }
    }

    /// Claims space for those of the leader's entries that the log lacks. Returns `None` if they do
    /// not fit on a full disk.
    pub(crate) fn claim_space(&self, entries: &[Entry]) -> Option<Claim<'_>> {
        let missing = entries
            .iter()
            .filter(|entry| !self.state().contains(entry.position));
        let bytes: u64 = missing.map(|entry| entry.bytes() as u64).sum();
        // Entries are both claimed and unsynced for most of their time, but stay queued when their
        // connection closes.
        let backlog_bytes = self
            .space
            .claimed_bytes
            .get()
            .max(self.unsynced_bytes() as u64)
            + bytes;
        let exceeds_space = self
            .space
            .written_bytes_max
            .get()
            .is_some_and(|max| self.stats().written_bytes + backlog_bytes > max);
        if bytes > 0 && backlog_bytes > SMALL_WRITE_BYTES && exceeds_space {
            return None;
        }
        self.space.claimed_bytes.update(|claimed| claimed + bytes);
        Some(Claim {
            space: &self.space,
            bytes,
        })
    }

    /// The free space, or the maximum if it is unknown.
    pub(crate) async fn free_bytes(&self) -> u64 {
        self.platform
            .disk()
            .free_bytes(&self.dir)
            .await
            .unwrap_or(u64::MAX)
    }

    /// The size of a new segment. The margin holds the records that are already queued when the
    /// segment reaches its limit.
    pub(crate) fn preallocated_bytes(&self) -> u64 {
        (self.limits.segment_bytes * 5 / 4).next_multiple_of(4096)
    }

    fn reserve_bytes(&self) -> u64 {
        self.limits.segment_bytes.div_ceil(2)
    }

    /// Waits until the disk is no longer full, or a frame must be written although it is.
    pub(super) async fn wait_while_full(
        &self,
        writer: &SegmentWriter,
        has_frame: impl Fn() -> bool,
    ) -> Resumed {
        loop {
            let free_bytes = self.free_bytes().await;
            if self.has_recovered(free_bytes).await {
                return Resumed::SpaceFreed;
            }
            // Half of the reserve stays free for the snapshot.
            let spare_bytes = free_bytes.saturating_sub(self.reserve_bytes() / 2);
            let margin_bytes = writer
                .segment
                .header
                .room_bytes
                .saturating_sub(writer.offset);
            let backlog_bytes_max = spare_bytes
                .saturating_add(margin_bytes)
                .max(SMALL_WRITE_BYTES);
            self.space.written_bytes_max.set(Some(
                self.stats().written_bytes.saturating_add(backlog_bytes_max),
            ));
            let is_admitted = || {
                self.space.admits_entries.get() && self.unsynced_bytes() as u64 <= backlog_bytes_max
            };
            let must_write = || has_frame() && (self.has_awaited_records() || is_admitted());
            if timeout(RETRY_INTERVAL, self.work.wait_until(must_write))
                .await
                .is_some()
            {
                return Resumed::MustWrite;
            }
        }
    }

    /// Whether the reserve and a segment fit again.
    async fn has_recovered(&self, free_bytes: u64) -> bool {
        let needed_bytes =
            self.reserve_bytes() + self.preallocated_bytes() + self.unsynced_bytes() as u64;
        if free_bytes < needed_bytes || self.space.retry_at.get().is_some_and(|at| now() < at) {
            return false;
        }
        self.space.retry_at.set(Some(now() + RETRY_INTERVAL));
        // The free space does not reflect a quota.
        let fits = self
            .allocate(&self.dir.join(RESERVE_NAME), 0..needed_bytes)
            .await
            .is_ok();
        self.release_reserve().await;
        fits
    }

    /// Waits until a frame's range is allocated. Unlike a write, an allocation can be retried.
    pub(super) async fn extend_segment(&self, path: &Path, range: Range<u64>) -> Result<(), Error> {
        let bytes = range.end - range.start;
        loop {
            if bytes <= SMALL_WRITE_BYTES || self.free_bytes().await >= bytes + RESTART_BYTES {
                let outcome = self.allocate(path, range.clone()).await;
                if !outcome.as_ref().is_err_and(is_disk_full) {
                    return outcome;
                }
            }
            self.note_disk_full().await;
            sleep(RETRY_INTERVAL).await;
        }
    }

    pub(super) async fn note_disk_full(&self) {
        self.stats.update(|stats| WriterStats {
            disk_full: true,
            ..stats
        });
        // No entries fit until the writer has measured the free space.
        self.space.written_bytes_max.update(|max| max.or(Some(0)));
        self.release_reserve().await;
    }

    pub(super) fn note_disk_has_space(&self) {
        self.stats.update(|stats| WriterStats {
            disk_full: false,
            ..stats
        });
        self.space.written_bytes_max.set(None);
    }

    pub(super) async fn hold_reserve(&self) -> Result<(), Error> {
        self.allocate(&self.dir.join(RESERVE_NAME), 0..self.reserve_bytes())
            .await
    }

    async fn release_reserve(&self) {
        // It may have been released already.
        let _ = self
            .platform
            .disk()
            .remove(&self.dir.join(RESERVE_NAME))
            .await;
    }

    async fn allocate(&self, path: &Path, range: Range<u64>) -> Result<(), Error> {
        self.platform
            .disk()
            .allocate(path, range)
            .await
            .map_err(Error::io("allocate", path))
    }
}
