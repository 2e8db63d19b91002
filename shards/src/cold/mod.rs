//! Residency: whether a key's value is plain, *compressed* in memory, or *on disk* in the spill
//! log. The last two are *cold*.
//!
//! A cold value leaves a [stub](crate::storage::stub) in its table, and has the packed form, even
//! if it is a large collection otherwise. Moving a value in any direction is not a change: it is
//! not logged, and is invisible to observers and digests.
//!
//! This file reads cold values; `shard/residency.rs` follows one read from start to end. `stubs`
//! replaces records with stubs and back. `compression` compresses values, `hand` and `victims`
//! spill them, `damage` and `lost` handle unreadable ones, and `linked` refers to them from
//! incremental snapshots.

pub mod compression;
mod damage;
mod hand;
mod linked;
mod lost;
mod recent_reads;
mod stubs;
#[cfg(test)]
mod tests;
mod victims;

pub use damage::{DamageLog, DamageSearch};
pub use hand::SpillStep;
pub use store::spill::{Contents, Location, Reader, Spill, SpillId};

pub(crate) use hand::{Hand, Source, SpillProgress};
pub(crate) use linked::Placeholder;
pub(crate) use lost::LostKeys;
pub(crate) use stubs::{Context, Selection};

use crate::key::Db;
use crate::storage::heap::Handle;
use crate::storage::record::{self, Record, Shape, Tag};
use crate::storage::retained::Retained;
use crate::storage::stub::{ColdValue, Stub};
use compression::Compressor;
use recent_reads::RecentReads;
use std::borrow::Cow;
use std::sync::Arc;

/// See [`RecentReads::new`].
const PROMOTE_ONE_IN: u64 = 16;

/// How a shard uses its spill log.
#[derive(Clone, Copy, Debug)]
pub struct SpillOptions {
    /// Spill every value as soon as possible, however small or hot. For tests.
    pub spills_all: bool,
    /// The bytes of cold values that stay in memory between two reads of one event-loop iteration.
    pub copies_bytes_max: usize,
}

/// The state of the server's memory, as far as one shard must know it. The event loop renews it.
#[derive(Clone, Copy, Debug)]
pub struct SpillPlan {
    /// Some core can still free memory by spilling, so keys are not evicted and writes are not
    /// refused.
    pub has_relief: bool,
    /// Only the disk limit prevents spilling, so deleting a cold value makes as much room as
    /// deleting a hot one.
    pub is_disk_full: bool,
    /// Above this usage, writes wait for spilling.
    pub wait_above_bytes: usize,
    /// Below this usage, every cold value that is read returns to memory.
    pub promote_below_bytes: usize,
}

/// A shard's state for cold values. Without a spill log and a compressor there are no stubs.
#[derive(Default)]
pub struct Residency {
    tier: Option<Box<DiskTier>>,
    /// It stays once it exists, because values may remain compressed.
    compressor: Option<Box<Compressor>>,
    /// The number of stubs that stand for a large collection, or may.
    large_stubs: usize,
}

struct DiskTier {
    log: Arc<dyn Spill>,
    options: SpillOptions,
    plan: SpillPlan,
    /// The whole records of the stubs that were resolved lately. Their access bits may be outdated.
    copies: Retained<SpillId>,
    recent_reads: RecentReads,
    promotions: u64,
    /// See [`Residency::credit_bytes`].
    credit_bytes: usize,
    hand: Hand,
    /// The same log, while keys with an unreadable value may be [evicted](damage).
    damage_log: Option<Arc<dyn DamageLog>>,
    damage_evictions: u64,
    /// The WAL is being replayed, so no eviction can be logged yet.
    is_recovering: bool,
    lost: LostKeys,
}

impl Residency {
    /// Lets the shard move data to `log`.
    pub fn attach(&mut self, log: Arc<dyn Spill>, options: SpillOptions) {
        self.tier = Some(Box::new(DiskTier {
            log,
            options,
            plan: SpillPlan {
                has_relief: true,
                is_disk_full: false,
                wait_above_bytes: usize::MAX,
                promote_below_bytes: 0,
            },
            copies: Retained::new(),
            recent_reads: RecentReads::new(PROMOTE_ONE_IN),
            promotions: 0,
            credit_bytes: 0,
            hand: Hand::default(),
            damage_log: None,
            damage_evictions: 0,
            is_recovering: false,
            lost: LostKeys::default(),
        }));
    }

    /// Whether there is a spill log.
    #[inline(always)]
    pub(crate) fn is_attached(&self) -> bool {
        self.tier.is_some()
    }

    #[inline]
    pub fn log(&self) -> Option<&Arc<dyn Spill>> {
        self.tier.as_ref().map(|tier| &tier.log)
    }

    pub(crate) fn set_plan(&mut self, plan: SpillPlan) {
        let tier = self.tier_mut();
        tier.plan = plan;
        // The new plan accounts for the deletions so far.
        tier.credit_bytes = 0;
    }

    /// Whether spilling makes eviction unnecessary.
    #[inline(always)]
    pub fn has_relief(&self) -> bool {
        self.tier.as_ref().is_some_and(|tier| tier.plan.has_relief)
    }

    /// The usage above which writes wait for spilling.
    #[inline(always)]
    pub(crate) fn wait_above_bytes(&self) -> Option<usize> {
        self.tier.as_ref().map(|tier| tier.plan.wait_above_bytes)
    }

    /// The memory that spilling can free thanks to the cold values deleted from a full disk since
    /// the last plan.
    #[inline(always)]
    pub(crate) fn credit_bytes(&self) -> usize {
        match &self.tier {
            Some(tier) => tier.credit_bytes,
            None => 0,
        }
    }

    /// Whether any stub stands for a large collection, or may.
    #[inline(always)]
    pub fn has_large_stubs(&self) -> bool {
        self.large_stubs > 0
    }

    /// Whether only the disk limit prevents spilling.
    pub(crate) fn is_disk_full(&self) -> bool {
        self.tier().plan.is_disk_full
    }

    /// The number of values that have returned from the disk.
    #[inline]
    pub fn promotions(&self) -> u64 {
        self.tier.as_ref().map_or(0, |tier| tier.promotions)
    }

    fn tier(&self) -> &DiskTier {
        self.tier.as_deref().expect("the shard has a spill log")
    }

    fn tier_mut(&mut self) -> &mut DiskTier {
        self.tier.as_deref_mut().expect("the shard has a spill log")
    }
}

// Reading a value that stays cold.
impl Residency {
    /// Starts to read the value of a raw record if it is on disk. Returns whether there is nothing
    /// to wait for.
    #[inline]
    pub(crate) fn prefetch(&self, record: Record<'_>, reader: Reader) -> bool {
        let Some(id) = Stub::spill_id(record) else {
            return true;
        };
        let tier = self.tier();
        tier.copies.get(id).is_some() || tier.log.prefetch(id, reader)
    }

    /// The record that a stub stands for. It blocks on the disk unless the value was prefetched,
    /// and keeps a copy for a while, because a command may look at its key several times.
    #[cold]
    pub(crate) fn resolve<'s>(&'s self, stub: Record<'s>) -> Record<'s> {
        let Some(id) = Stub::spill_id(stub) else {
            return self.compressor().resolve(stub);
        };
        let tier = self.tier();
        Record::trusted(
            tier.copies
                .get_or_insert_with(id, || tier.read_whole(stub, id)),
        )
    }

    /// The bytes of a raw record, with its value if that is cold. Keeps no copy, so it suits scans.
    #[inline]
    pub(crate) fn resolve_once<'s>(&'s self, record: Record<'s>) -> Cow<'s, [u8]> {
        if !record.is_stub() {
            return Cow::Borrowed(record.bytes());
        }
        let Some(id) = Stub::spill_id(record) else {
            return self.compressor().resolve_once(record);
        };
        let tier = self.tier();
        match tier.copies.get(id) {
            Some(copy) => Cow::Borrowed(copy),
            None => Cow::Owned(tier.read_whole(record, id)),
        }
    }

    /// The length of the value of a raw record.
    #[inline]
    pub(crate) fn value_len(&self, record: Record<'_>) -> usize {
        match Stub::of(record).map(|stub| stub.value) {
            Some(ColdValue::OnDisk(id)) => self.tier().log.entry_bytes(id),
            Some(ColdValue::Compressed { frame, .. }) => compression::expanded_len(frame),
            None => record.value().len(),
        }
    }

    #[inline(always)]
    pub(crate) fn drop_copies(&mut self) {
        if let Some(tier) = &mut self.tier {
            tier.copies.clear_above(0);
        }
        if let Some(compressor) = &mut self.compressor {
            compressor.drop_copies();
        }
    }

    /// Drops the copies if they exceed their limit.
    #[inline(always)]
    pub(crate) fn limit_copies(&mut self) {
        if let Some(tier) = &mut self.tier {
            tier.copies.clear_above(tier.options.copies_bytes_max);
        }
        if let Some(compressor) = &mut self.compressor {
            compressor.limit_copies();
        }
    }

    /// Like [`Residency::limit_copies`], unless this stub has a copy, which would then be read from
    /// the disk twice.
    pub(crate) fn limit_copies_before(&mut self, stub: Record<'_>) {
        if Stub::spill_id(stub).is_none_or(|id| self.tier().copies.get(id).is_none()) {
            self.limit_copies();
        }
    }

    /// Call before a raw record is freed or its expiry time changes, because its copy has the old
    /// one.
    #[inline]
    pub(crate) fn drop_copy(&mut self, record: Record<'_>) {
        if let Some(id) = Stub::spill_id(record) {
            self.tier_mut().copies.remove(id);
        } else if record.is_stub() {
            self.compressor_mut().drop_copy(record);
        }
    }

    /// Counts a client's read of a cold value, and returns whether to [promote](Self::promote) it.
    pub(crate) fn count_read(
        &mut self,
        db: Db,
        (handle, stub): (Handle, Record<'_>),
        used_bytes: usize,
    ) -> bool {
        let Some(id) = Stub::spill_id(stub) else {
            return self.compressor_mut().count_read(db, handle, used_bytes);
        };
        let tier = self.tier_mut();
        let is_wanted = tier.recent_reads.count(id.0);
        tier.plan.has_spare_memory(used_bytes) || (is_wanted && tier.plan.may_displace(used_bytes))
    }

    /// Whether the leaves that a versioned store reads from the disk may stay in memory.
    pub(crate) fn may_keep_leaves(&self, used_bytes: usize) -> bool {
        let plan = &self.tier().plan;
        plan.has_spare_memory(used_bytes) || plan.may_displace(used_bytes)
    }
}

impl DiskTier {
    fn read_whole(&self, record: Record<'_>, id: SpillId) -> Vec<u8> {
        with_value(record, Stub::expect(record).tag, &self.log.read(id))
    }
}

impl SpillPlan {
    fn has_spare_memory(&self, used_bytes: usize) -> bool {
        used_bytes < self.promote_below_bytes
    }

    /// Whether a read may bring data back at the expense of other data. Without relief, it would
    /// cause evictions or refuse writes.
    fn may_displace(&self, used_bytes: usize) -> bool {
        self.has_relief && used_bytes <= self.wait_above_bytes
    }
}

/// A record with the key and metadata of `record`.
pub(crate) fn with_value(record: Record<'_>, tag: Tag, value: &[u8]) -> Vec<u8> {
    let mut bytes = vec![0; Shape::new(record.key().len(), value.len(), record.deadline()).bytes()];
    record::write(
        &mut bytes,
        tag,
        record.access(),
        record.deadline(),
        record.key(),
        value,
    );
    bytes
}
