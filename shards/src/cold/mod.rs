//! Cold values: strings and packed collections that are in the spill log, and leave a [stub](stub)
//! in memory.
//!
//! [`Shard::record`] is the one accessor that resolves a stub, so a handler never sees one. It
//! reads from the disk unless [`Shard::awaits_disk`] has prefetched the value. Code that needs only
//! a key's metadata calls [`Shard::raw_record`].
//!
//! Moving a value in either direction is not a change: it is not logged, and is invisible to
//! observers and digests.

mod damage;
mod hand;
mod linked;
mod lost;
pub(crate) mod stub;
#[cfg(test)]
mod tests;
mod victims;

pub use damage::{DamageLog, DamageSearch};
pub use hand::SpillStep;
pub use store::spill::{Contents, Location, Reader, Spill, SpillId};

pub(crate) use hand::Hand;

use crate::command::{Command, Flags, keys_of};
use crate::key::{Db, Key, PartitionId};
use crate::shard::Shard;
use crate::storage::heap::Handle;
use crate::storage::record::{self, Record, Shape, Tag};
use crate::storage::retained::Retained;
use crate::storage::table::Place;
use crate::stores::ServiceCommand;
use std::borrow::Cow;
use std::sync::Arc;
use stub::Stub;
use wire::Args;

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

/// A read did not happen, because it must wait for the disk.
pub(crate) struct Deferred;

/// A shard's state for cold values.
pub(crate) struct Cold {
    log: Arc<dyn Spill>,
    /// The same log, while keys with an unreadable value may be [evicted](damage).
    damage_log: Option<Arc<dyn DamageLog>>,
    damage_evictions: u64,
    /// The WAL is being replayed, so no eviction can be logged yet.
    is_recovering: bool,
    lost: lost::LostKeys,
    options: SpillOptions,
    plan: SpillPlan,
    /// The whole records of the stubs that were resolved lately. Their access bits may be outdated.
    copies: Retained<SpillId>,
    recent_reads: Box<[Option<SpillId>]>,
    reads: u64,
    promotions: u64,
    /// See [`Shard::disk_credit_bytes`].
    credit_bytes: usize,
    hand: Hand,
}

#[doc(hidden)]
impl Shard {
    /// Lets this shard move data to `log`.
    pub fn attach_spill(&mut self, log: Arc<dyn Spill>, options: SpillOptions) {
        let plan = SpillPlan {
            has_relief: true,
            is_disk_full: false,
            wait_above_bytes: usize::MAX,
            promote_below_bytes: 0,
        };
        let (copies, recent_reads) = (Retained::new(), vec![None; RECENT_READS].into());
        self.cold = Some(Box::new(Cold {
            log,
            damage_log: None,
            damage_evictions: 0,
            is_recovering: false,
            lost: lost::LostKeys::new(),
            options,
            plan,
            copies,
            recent_reads,
            reads: 0,
            promotions: 0,
            credit_bytes: 0,
            hand: Hand::default(),
        }));
    }

    /// Whether it has a spill log.
    #[inline(always)]
    pub fn spills(&self) -> bool {
        self.cold.is_some()
    }

    pub fn spill_log(&self) -> Option<&Arc<dyn Spill>> {
        self.cold.as_ref().map(|cold| &cold.log)
    }

    pub fn set_spill_plan(&mut self, plan: SpillPlan) {
        let cold = self.cold_mut();
        (cold.plan, cold.credit_bytes) = (plan, 0);
        let may_displace = self.may_displace();
        self.store_host
            .stores
            .keep_loaded_leaves(may_displace || self.used_bytes() < plan.promote_below_bytes);
    }

    /// Whether spilling makes eviction unnecessary.
    #[inline]
    pub fn has_relief(&self) -> bool {
        self.cold.as_ref().is_some_and(|cold| cold.plan.has_relief)
    }

    /// Whether entries of deleted data may still be alive, because they are freed in steps or a
    /// snapshot shares them.
    pub fn retains_deleted_entries(&self) -> bool {
        !self.pending_free.is_empty()
            || self.stores().has_garbage()
            || self.stores().has_snapshots()
    }

    /// Whether memory is over its limit until spilling catches up. Work that adds data must wait
    /// meanwhile.
    #[inline]
    pub fn is_spill_behind(&self) -> bool {
        self.cold
            .as_ref()
            .is_some_and(|cold| self.used_bytes() > cold.plan.wait_above_bytes)
    }

    /// Whether a command must wait for the disk, to read its values or to free memory. Starts those
    /// reads.
    #[inline(never)]
    pub fn awaits_disk(&self, command: &Command, args: Args<'_>, db: Db, reader: Reader) -> bool {
        let (uses_value, writes) = (
            (command.properties().uses_value)(args),
            command.flags.has(Flags::WRITE),
        );
        let mut must_wait =
            writes && (uses_value || command.flags.has(Flags::DENYOOM)) && self.is_spill_behind();
        if let Some(service) = ServiceCommand::of(command) {
            must_wait |= self.stores().has_spilled() && !service.prefetch(self.stores(), args, db);
        } else if uses_value || (writes && self.scanned_from != crate::snapshot::NOT_WALKING) {
            for key in keys_of(command, args).map(|index| self.key(args.get(index))) {
                // A snapshot in progress needs the value that a write replaces.
                must_wait |= (uses_value || self.scans_value(db, &key))
                    && !self.prefetch_value(db, &key, reader);
            }
        }
        must_wait
    }

    /// Starts to read a key's value if it is cold. Returns whether there is nothing to wait for.
    pub fn prefetch_value(&self, db: Db, key: &Key<'_>, reader: Reader) -> bool {
        self.locate(db, key)
            .is_none_or(|(_, handle)| self.prefetch_stub(self.raw_record(handle), reader))
    }

    /// Frees the copies of cold values that commands have read. Call it in every event-loop
    /// iteration.
    #[inline]
    pub fn drop_cold_copies(&mut self) {
        if let Some(cold) = &mut self.cold {
            cold.copies.clear_above(0);
        }
    }

    /// Like [`Shard::drop_cold_copies`], only if they exceed their limit. Call it between the
    /// commands of a long series.
    #[inline]
    pub fn limit_cold_copies(&mut self) {
        if let Some(cold) = &mut self.cold {
            cold.copies.clear_above(cold.options.copies_bytes_max);
        }
    }

    /// The number of values that have returned to memory.
    pub fn promotions(&self) -> u64 {
        self.cold.as_ref().map_or(0, |cold| cold.promotions)
    }
}

impl Shard {
    fn cold(&self) -> &Cold {
        self.cold.as_deref().expect("the shard has a spill log")
    }

    fn cold_mut(&mut self) -> &mut Cold {
        self.cold.as_deref_mut().expect("the shard has a spill log")
    }

    /// The memory that spilling can free thanks to the cold values deleted from a full disk since
    /// the last plan.
    #[inline(always)]
    pub(crate) fn disk_credit_bytes(&self) -> usize {
        if let Some(cold) = &self.cold {
            cold.credit_bytes
        } else {
            0
        }
    }

    /// Whether a read may bring data back at the expense of other data. Without relief, it would
    /// cause evictions or refuse writes.
    fn may_displace(&self) -> bool {
        self.has_relief() && !self.is_spill_behind()
    }

    /// Like [`Shard::prefetch_value`], for a raw record.
    #[inline]
    pub(crate) fn prefetch_stub(&self, record: Record<'_>, reader: Reader) -> bool {
        Stub::of(record).is_none_or(|Stub { id, .. }| {
            self.cold().copies.get(id).is_some() || self.cold().log.prefetch(id, reader)
        })
    }

    /// Like [`Shard::limit_cold_copies`], unless reading this stub adds no copy. It would then be
    /// read twice.
    pub(crate) fn limit_cold_copies_before(&mut self, stub: Handle) {
        if Stub::of(self.raw_record(stub))
            .is_some_and(|stub| self.cold().copies.get(stub.id).is_none())
        {
            self.limit_cold_copies();
        }
    }

    /// The record that a stub stands for. The shard keeps a copy of it for a while.
    #[cold]
    pub(crate) fn resolve<'s>(&'s self, stub: Record<'s>) -> Record<'s> {
        let id = Stub::of(stub).expect("the caller checked the tag").id;
        Record::trusted(
            self.cold()
                .copies
                .get_or_insert_with(id, || self.read_whole(stub)),
        )
    }

    /// The bytes of a raw record, with its value if that is cold. Keeps no copy, so it suits scans.
    #[inline]
    pub(crate) fn resolve_once<'s>(&'s self, record: Record<'s>) -> Cow<'s, [u8]> {
        let Some(stub) = Stub::of(record) else {
            return record.bytes().into();
        };
        self.cold()
            .copies
            .get(stub.id)
            .map_or_else(|| self.read_whole(record).into(), Cow::Borrowed)
    }

    fn read_whole(&self, record: Record<'_>) -> Vec<u8> {
        let stub = Stub::of(record).expect("the caller checked the tag");
        let value = self.cold().log.read(stub.id);
        with_value(record, stub.tag, &value)
    }

    /// The length of the value of a raw record.
    #[inline]
    pub(crate) fn value_len(&self, record: Record<'_>) -> usize {
        Stub::of(record).map_or(record.value().len(), |stub| {
            self.cold().log.entry_bytes(stub.id)
        })
    }

    /// Counts a client's read of a cold value, and promotes the value if it is likely to be read
    /// again. Returns the key's handle.
    #[cold]
    pub(crate) fn note_cold_read(
        &mut self,
        db: Db,
        partition: PartitionId,
        found: (Place, Handle),
    ) -> Handle {
        let (id, used_bytes) = (
            Stub::of(self.raw_record(found.1))
                .expect("the caller checked the tag")
                .id,
            self.used_bytes(),
        );
        let cold = self.cold_mut();
        cold.reads += 1;
        let is_repeated = cold.recent_reads[id.0 as usize % RECENT_READS].replace(id) == Some(id);
        let is_wanted = is_repeated || cold.reads.is_multiple_of(PROMOTE_ONE_IN);

        if used_bytes < cold.plan.promote_below_bytes || (is_wanted && self.may_displace()) {
            self.promote(db, partition, found)
        } else {
            found.1
        }
    }

    /// Brings a value back to memory if it is cold, and returns its handle. A change in place needs
    /// this first.
    #[inline]
    pub(crate) fn make_resident(
        &mut self,
        db: Db,
        partition: PartitionId,
        found: (Place, Handle),
    ) -> Handle {
        if self.raw_record(found.1).is_stub() {
            self.promote(db, partition, found)
        } else {
            found.1
        }
    }

    #[cold]
    fn promote(&mut self, db: Db, partition: PartitionId, (place, old): (Place, Handle)) -> Handle {
        let stub = self.raw_record(old);
        let (bytes, access) = (self.resolve_once(stub).into_owned(), stub.access());
        // The record may have had spare capacity, or a request's buffer. A read must not change
        // what its quota counts.
        let charged_bytes = stub::charged_bytes(stub, self.heap.bytes_of(old));
        let new = self.heap.take_sized(bytes.len(), charged_bytes);
        let target = self.heap.bytes_mut(new);
        target[..bytes.len()].copy_from_slice(&bytes);
        record::set_access(target, access);
        self.release_value(Some(db), old);
        self.cold_mut().promotions += 1;
        self.swap_record(db, partition, place, old, new);
        new
    }

    /// Replaces a record with its other form.
    fn swap_record(
        &mut self,
        db: Db,
        partition: PartitionId,
        place: Place,
        old: Handle,
        new: Handle,
    ) {
        // Only an empty timer wheel needs the time, and the old record is in it if the new one will
        // be.
        self.replace(db, partition, place, old, new, 0);
    }

    /// Deletes the value of a stub that is about to be replaced or freed. `db` is `None` if the
    /// database was flushed.
    #[cold]
    pub(crate) fn release_value(&mut self, db: Option<Db>, handle: Handle) {
        let (record, bytes) = (self.raw_record(handle), self.heap.bytes_of(handle));
        let (id, charged_bytes) = (
            Stub::of(record).expect("the caller checked the tag").id,
            stub::charged_bytes(record, bytes),
        );
        if let Some(db) = db {
            self.dbs[usize::from(db.0)].note_bytes(charged_bytes, bytes);
        }
        let cold = self.cold_mut();
        cold.credit_bytes += if cold.plan.is_disk_full {
            charged_bytes.saturating_sub(bytes)
        } else {
            0
        };
        cold.copies.remove(id);
        cold.log.release(id);
    }

    /// Call before a raw record's expiry time changes.
    #[inline]
    pub(crate) fn drop_cold_copy(&mut self, handle: Handle) {
        if let Some(stub) = Stub::of(self.raw_record(handle)) {
            self.cold_mut().copies.remove(stub.id);
        }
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
