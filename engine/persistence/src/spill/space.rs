//! The disk limit, which all cores share, and the sizes that follow from it.
//!
//! | Threshold | Value | Beyond it |
//! | --- | --- | --- |
//! | Live entries | 3/4 of the limit | The log is full, and `maxmemory-policy` applies. |
//! | Files | The limit minus two reserves | Compaction is urgent. |
//! | Files | The limit minus one reserve | Only compaction may write. |
//!
//! The reserve guarantees that a compaction has a segment to copy into.

use super::retained::Retained;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

const SEGMENTS_PER_CORE_MIN: u64 = 64;
const SEGMENT_BYTES_MIN: u64 = config::settings::DISK_LIMIT_PER_CORE_MIN / SEGMENTS_PER_CORE_MIN;
const SEGMENT_BYTES_MAX: u64 = 64 << 20;
const BLOCK_BYTES_MAX: u32 = 256 << 10;
/// An entry is encrypted and copied in one step, so its size bounds the delay that clients see.
const ENTRY_BYTES_MAX: u32 = 16 << 20;

/// The space of all spill logs of a server.
pub struct SpillSpace {
    pub limit_bytes: u64,
    pub(super) segment_bytes: u32,
    /// The size of one write.
    pub(super) block_bytes: u32,
    pub(super) entry_bytes_max: u32,
    /// What the files of all logs have taken of the limit.
    file_bytes: AtomicU64,
    /// By core.
    accounts: Box<[Account]>,
    pub(super) retained: Retained,
}

/// What one log has published.
#[derive(Default)]
#[repr(align(128))]
struct Account {
    live_bytes: AtomicU64,
    is_compacting: AtomicBool,
}

impl SpillSpace {
    /// `limit_bytes` for the logs of `core_count` cores.
    pub fn new(limit_bytes: u64, core_count: u16) -> SpillSpace {
        let core_bytes = limit_bytes / u64::from(core_count);
        let wanted_bytes =
            (core_bytes / SEGMENTS_PER_CORE_MIN).clamp(SEGMENT_BYTES_MIN, SEGMENT_BYTES_MAX);
        // A multiple of the minimum is aligned for direct I/O.
        let segment_bytes = (wanted_bytes - wanted_bytes % SEGMENT_BYTES_MIN) as u32;
        SpillSpace {
            limit_bytes,
            segment_bytes,
            block_bytes: segment_bytes.min(BLOCK_BYTES_MAX),
            entry_bytes_max: segment_bytes.min(ENTRY_BYTES_MAX),
            file_bytes: AtomicU64::new(0),
            accounts: (0..core_count).map(|_| Account::default()).collect(),
            retained: Retained::default(),
        }
    }

    /// The most files that can be open, by the logs and for a snapshot that is being sent.
    pub fn segments_max(&self) -> u64 {
        self.limit_bytes / u64::from(self.segment_bytes) * 2
    }

    /// What live entries may take. The remaining quarter bounds the work of compaction.
    pub fn live_bytes_max(&self) -> u64 {
        self.limit_bytes / 4 * 3
    }

    /// Whether only compaction may write, because the files have reached the space that is reserved
    /// for it.
    pub(super) fn is_in_reserve(&self) -> bool {
        self.file_bytes.load(Relaxed) + self.reserve_bytes() > self.limit_bytes
    }

    /// Whether the files are near that space, so that compaction should run.
    pub(super) fn needs_compaction(&self) -> bool {
        self.file_bytes.load(Relaxed) + 2 * self.reserve_bytes() > self.limit_bytes
    }

    /// Every core may be compacting, and extend its new segment by one entry.
    fn reserve_bytes(&self) -> u64 {
        let core_bytes = u64::from(self.segment_bytes + self.entry_bytes_max);
        self.accounts.len() as u64 * core_bytes + u64::from(self.segment_bytes)
    }

    /// Takes space for a file, unless that would exceed the limit and `may_exceed` is false.
    pub(super) fn take(&self, bytes: u32, may_exceed: bool) -> bool {
        let mut used = self.file_bytes.load(Relaxed);
        loop {
            let total = used + u64::from(bytes);
            if total > self.limit_bytes && !may_exceed {
                return false;
            }
            match self
                .file_bytes
                .compare_exchange_weak(used, total, Relaxed, Relaxed)
            {
                Ok(_) => return true,
                Err(current) => used = current,
            }
        }
    }

    pub(super) fn give_back(&self, bytes: u32) {
        self.file_bytes.fetch_sub(bytes.into(), Relaxed);
    }

    /// Publishes a log's live bytes, and returns those of the others.
    pub(super) fn exchange_live_bytes(&self, core: usize, live_bytes: u64) -> u64 {
        self.accounts[core].live_bytes.store(live_bytes, Relaxed);
        self.live_bytes() - live_bytes
    }

    /// The live bytes of all logs, as last published.
    pub(super) fn live_bytes(&self) -> u64 {
        self.accounts
            .iter()
            .map(|account| account.live_bytes.load(Relaxed))
            .sum()
    }

    /// Publishes whether a log is about to free space.
    pub(super) fn set_compacting(&self, core: usize, is_compacting: bool) {
        self.accounts[core]
            .is_compacting
            .store(is_compacting, Relaxed);
    }

    pub(super) fn is_any_compacting(&self) -> bool {
        self.accounts
            .iter()
            .any(|account| account.is_compacting.load(Relaxed))
    }
}
