//! Residency: whether a key's value is in memory or *cold*, in the spill log.
//!
//! A cold string or packed collection leaves a [stub](crate::storage::stub) in its table. Moving a
//! value in either direction is not a change: it is not logged, and is invisible to observers and
//! digests.
//!
//! This file reads cold values and brings them back; `shard/residency.rs` follows one read from
//! start to end. `hand` and `victims` spill values, `damage` and `lost` handle unreadable ones, and
//! `linked` refers to them from incremental snapshots.

mod damage;
mod hand;
mod linked;
mod lost;
#[cfg(test)]
mod tests;
mod victims;

pub use damage::{DamageLog, DamageSearch};
pub use hand::SpillStep;
pub use store::spill::{Contents, Location, Reader, Spill, SpillId};

pub(crate) use hand::{Hand, Source, SpillProgress};
pub(crate) use linked::Placeholder;
pub(crate) use lost::LostKeys;

use crate::collection::compact;
use crate::expire::Expirer;
use crate::key::{Db, PartitionId};
use crate::keyspace::Keyspace;
use crate::storage::heap::{Handle, Heap};
use crate::storage::record::{self, Record, Shape, Tag};
use crate::storage::retained::Retained;
use crate::storage::stub::{Stub, charged_bytes};
use crate::storage::table::Place;
use std::borrow::Cow;
use std::sync::Arc;

/// How many cold reads are remembered. A value that is read again within about this many returns to
/// memory.
const RECENT_READS: usize = 4096;

/// One in this many other cold reads also promotes its value, so that memory follows a slowly
/// changing working set.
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

/// A shard's state for cold values. Without a spill log there are no stubs, and every value is
/// resident.
#[derive(Default)]
pub struct Residency {
    tier: Option<Box<DiskTier>>,
}

struct DiskTier {
    log: Arc<dyn Spill>,
    options: SpillOptions,
    plan: SpillPlan,
    /// The whole records of the stubs that were resolved lately. Their access bits may be outdated.
    copies: Retained<SpillId>,
    /// A direct-mapped cache of the entries that clients have read.
    recent_reads: Box<[Option<SpillId>]>,
    reads: u64,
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

/// The parts of a shard that change when a record and its stub replace each other.
pub(crate) struct Context<'a> {
    pub(crate) heap: &'a mut Heap,
    pub(crate) dbs: &'a mut [Keyspace],
    pub(crate) expirer: &'a mut Expirer,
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
            recent_reads: vec![None; RECENT_READS].into(),
            reads: 0,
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

    /// The number of values that have returned to memory.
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
    /// Starts to read the value of a raw record if it is cold. Returns whether there is nothing to
    /// wait for.
    #[inline]
    pub(crate) fn prefetch(&self, record: Record<'_>, reader: Reader) -> bool {
        let Some(stub) = Stub::of(record) else {
            return true;
        };
        let tier = self.tier();
        tier.copies.get(stub.id).is_some() || tier.log.prefetch(stub.id, reader)
    }

    /// The record that a stub stands for. It blocks on the disk unless the value was prefetched,
    /// and keeps a copy for a while, because a command may look at its key several times.
    #[cold]
    pub(crate) fn resolve<'s>(&'s self, stub: Record<'s>) -> Record<'s> {
        let tier = self.tier();
        let id = Stub::expect(stub).id;
        Record::trusted(tier.copies.get_or_insert_with(id, || tier.read_whole(stub)))
    }

    /// The bytes of a raw record, with its value if that is cold. Keeps no copy, so it suits scans.
    #[inline]
    pub(crate) fn resolve_once<'s>(&'s self, record: Record<'s>) -> Cow<'s, [u8]> {
        let Some(stub) = Stub::of(record) else {
            return Cow::Borrowed(record.bytes());
        };
        let tier = self.tier();
        match tier.copies.get(stub.id) {
            Some(copy) => Cow::Borrowed(copy),
            None => Cow::Owned(tier.read_whole(record)),
        }
    }

    /// The length of the value of a raw record.
    #[inline]
    pub(crate) fn value_len(&self, record: Record<'_>) -> usize {
        match Stub::of(record) {
            Some(stub) => self.tier().log.entry_bytes(stub.id),
            None => record.value().len(),
        }
    }

    #[inline(always)]
    pub(crate) fn drop_copies(&mut self) {
        if let Some(tier) = &mut self.tier {
            tier.copies.clear_above(0);
        }
    }

    /// Drops the copies if they exceed their limit.
    #[inline(always)]
    pub(crate) fn limit_copies(&mut self) {
        if let Some(tier) = &mut self.tier {
            tier.copies.clear_above(tier.options.copies_bytes_max);
        }
    }

    /// Like [`Residency::limit_copies`], unless this stub has a copy, which would then be read
    /// twice.
    pub(crate) fn limit_copies_before(&mut self, stub: Record<'_>) {
        if self.tier().copies.get(Stub::expect(stub).id).is_none() {
            self.limit_copies();
        }
    }

    /// Call before a raw record's expiry time changes, because its copy has the old one.
    #[inline]
    pub(crate) fn drop_copy(&mut self, record: Record<'_>) {
        if let Some(stub) = Stub::of(record) {
            self.tier_mut().copies.remove(stub.id);
        }
    }
}

// Bringing a value back to memory, and deleting it.
impl Residency {
    /// Counts a client's read of a cold value, and returns whether to [promote](Self::promote) it.
    pub(crate) fn count_read(&mut self, stub: Record<'_>, used_bytes: usize) -> bool {
        let id = Stub::expect(stub).id;
        let tier = self.tier_mut();
        tier.reads += 1;
        let previous = tier.recent_reads[id.0 as usize % RECENT_READS].replace(id);
        // A scan reads each value once, and must not push the working set out of memory.
        let is_wanted = previous == Some(id) || tier.reads.is_multiple_of(PROMOTE_ONE_IN);
        tier.plan.has_spare_memory(used_bytes) || (is_wanted && tier.plan.may_displace(used_bytes))
    }

    /// Whether the leaves that a versioned store reads from the disk may stay in memory.
    pub(crate) fn may_keep_leaves(&self, used_bytes: usize) -> bool {
        let plan = &self.tier().plan;
        plan.has_spare_memory(used_bytes) || plan.may_displace(used_bytes)
    }

    /// Replaces a stub with its whole record, and returns the handle of that.
    pub(crate) fn promote(
        &mut self,
        cx: &mut Context<'_>,
        db: Db,
        partition: PartitionId,
        (place, old): (Place, Handle),
    ) -> Handle {
        let stub = cx.heap.record(old);
        let mut bytes = self.resolve_once(stub).into_owned();
        let whole = Record::trusted(&bytes);
        if let Some(value) = compact::compacted(whole.tag(), whole.value()) {
            bytes = with_value(whole, whole.tag(), &value);
        }
        let access = stub.access();
        // The record may have had spare capacity, or a request's buffer. A read must not change
        // what its quota counts.
        let original_bytes = charged_bytes(stub, cx.heap.bytes_of(old));
        let new = cx.heap.take_sized(bytes.len(), original_bytes);
        let target = cx.heap.bytes_mut(new);
        target[..bytes.len()].copy_from_slice(&bytes);
        record::set_access(target, access);

        self.release(cx.heap, Some(&mut cx.dbs[usize::from(db.0)]), old);
        self.tier_mut().promotions += 1;
        cx.replace(db, partition, place, old, new);
        new
    }

    /// Deletes the value of a stub that is about to be replaced or freed. `keyspace` is `None` if
    /// its database was flushed.
    #[cold]
    pub(crate) fn release(&mut self, heap: &Heap, keyspace: Option<&mut Keyspace>, stub: Handle) {
        let record = heap.record(stub);
        let id = Stub::expect(record).id;
        let stub_bytes = heap.bytes_of(stub);
        let original_bytes = charged_bytes(record, stub_bytes);
        // The keyspace counts the original, but will subtract the size of the stub.
        if let Some(keyspace) = keyspace {
            keyspace.note_bytes(original_bytes, stub_bytes);
        }
        let tier = self.tier_mut();
        if tier.plan.is_disk_full {
            tier.credit_bytes += original_bytes.saturating_sub(stub_bytes);
        }
        tier.copies.remove(id);
        tier.log.release(id);
    }
}

impl DiskTier {
    fn read_whole(&self, record: Record<'_>) -> Vec<u8> {
        let stub = Stub::expect(record);
        with_value(record, stub.tag, &self.log.read(stub.id))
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

impl Context<'_> {
    /// Replaces a record with its other form.
    fn replace(&mut self, db: Db, partition: PartitionId, place: Place, old: Handle, new: Handle) {
        self.dbs[usize::from(db.0)].replace(self.heap, partition, place, old, new);
        // Only an empty timer wheel needs the time, and the old record is in it if the new one will
        // be.
        self.expirer.replace(self.heap, old, new, 0);
    }
}

/// A record with the key and metadata of `record`.
fn with_value(record: Record<'_>, tag: Tag, value: &[u8]) -> Vec<u8> {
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
