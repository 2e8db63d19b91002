//! The shard's side of the disk tier: reading cold values, and spilling resident ones.
//!
//! A cold read goes like this:
//!
//! 1. The engine asks [`Shard::awaits_disk`] before it runs a command. That finds the
//!    [stubs](crate::storage::stub) among the command's keys and starts to read their values. `GET`
//!    saves this extra lookup: [`Shard::read_or_defer`] starts the read if it finds a stub.
//! 2. The request waits in the engine, which serves other keys, and retries it when reads complete.
//! 3. The command's lookup finds the stub, and [`Shard::read_cold`] takes over. It evicts the key
//!    if the value is unreadable, and promotes the value if it is likely to be read again.
//! 4. Otherwise [`Shard::record`] joins stub and value in a temporary copy, so a handler never sees
//!    a stub. Code that needs only a key's metadata calls [`Shard::raw_record`] and reads nothing.
//! 5. The engine drops the copies in every event-loop iteration.
//!
//! Steps 1 and 2 only save time. Without them, the read blocks the core.

use super::Shard;
use crate::cold::{Context, Reader, Residency, Source, SpillPlan, SpillStep};
use crate::key::{Db, Key, PartitionId};
use crate::storage::heap::Handle;
use crate::storage::record::Record;
use crate::storage::table::Place;

/// A read did not happen, because it must wait for the disk.
pub(crate) struct Deferred;

// Reading.
impl Shard {
    /// The state of the disk tier.
    #[doc(hidden)]
    #[inline(always)]
    pub fn residency(&self) -> &Residency {
        &self.residency
    }

    #[doc(hidden)]
    #[inline(always)]
    pub fn residency_mut(&mut self) -> &mut Residency {
        &mut self.residency
    }

    /// Starts to read a key's value if it is cold. Returns whether there is nothing to wait for.
    pub(crate) fn prefetch_value(&self, db: Db, key: &Key<'_>, reader: Reader) -> bool {
        let Some((_, handle)) = self.locate(db, key) else {
            return true;
        };
        self.residency.prefetch(self.raw_record(handle), reader)
    }

    /// Continues a client's read that has found a live stub, and has been counted as a hit.
    #[cold]
    pub(super) fn read_cold(
        &mut self,
        db: Db,
        key: &Key<'_>,
        found: (Place, Handle),
        now: u64,
        may_defer: bool,
    ) -> Result<Option<(Handle, Record<'_>)>, Deferred> {
        let (_, stub) = found;
        if may_defer
            && !self
                .residency
                .prefetch(self.heap.record(stub), Reader::Request)
        {
            self.uncount_hit();
            return Err(Deferred);
        }
        // One `MGET` may read more cold values than fit in memory.
        self.residency.limit_copies_before(self.heap.record(stub));
        if self.evict_if_unreadable(db, stub, now) {
            self.counts.hits -= 1;
            self.note_miss(db, key);
            return Ok(None);
        }
        if !self.no_read_touch {
            self.mark_used(stub, now);
        }
        let used_bytes = self.used_bytes();
        let handle = if self
            .residency
            .count_read(self.heap.record(stub), used_bytes)
        {
            self.promote(db, key.partition(), found)
        } else {
            stub
        };
        Ok(Some((handle, self.record(handle))))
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
    fn promote(&mut self, db: Db, partition: PartitionId, found: (Place, Handle)) -> Handle {
        let mut context = Context {
            heap: &mut self.heap,
            dbs: &mut self.dbs,
            expirer: &mut self.expirer,
        };
        self.residency.promote(&mut context, db, partition, found)
    }

    /// Deletes the value of a stub that is about to be replaced or freed. `db` is `None` if the
    /// database was flushed.
    #[cold]
    pub(super) fn release_cold_value(&mut self, db: Option<Db>, stub: Handle) {
        let keyspace = db.map(|db| &mut self.dbs[usize::from(db.0)]);
        self.residency.release(&self.heap, keyspace, stub);
    }

    /// Frees the copies of cold values that commands have read. Call it in every event-loop
    /// iteration.
    #[doc(hidden)]
    #[inline]
    pub fn drop_cold_copies(&mut self) {
        self.residency.drop_copies();
    }

    /// Like [`Shard::drop_cold_copies`], only if they exceed their limit. Call it between the
    /// commands of a long series.
    #[doc(hidden)]
    #[inline]
    pub fn limit_cold_copies(&mut self) {
        self.residency.limit_copies();
    }
}

// Spilling.
#[doc(hidden)]
impl Shard {
    /// Whether it has a spill log.
    #[inline(always)]
    pub fn spills(&self) -> bool {
        self.residency.is_attached()
    }

    pub fn set_spill_plan(&mut self, plan: SpillPlan) {
        self.residency.set_plan(plan);
        let may_keep_leaves = self.residency.may_keep_leaves(self.used_bytes());
        self.store_host.stores.keep_loaded_leaves(may_keep_leaves);
    }

    /// Whether memory is over its limit until spilling catches up. Work that adds data must wait
    /// meanwhile.
    #[inline]
    pub fn is_spill_behind(&self) -> bool {
        self.residency
            .wait_above_bytes()
            .is_some_and(|limit| self.used_bytes() > limit)
    }

    /// Whether entries of deleted data may still be alive, because they are freed in steps or a
    /// snapshot shares them.
    pub fn retains_deleted_entries(&self) -> bool {
        !self.pending_free.is_empty()
            || self.stores().has_garbage()
            || self.stores().has_snapshots()
    }

    /// Spills until about `bytes` of memory are freed, or for about 20 µs if it finds little.
    pub fn spill(&mut self, bytes: usize, now: u64) -> SpillStep {
        // No client reads a partition that is still arriving, so that goes first.
        let import = self.partitions.spillable_import(self.used_bytes());
        let step = import.and_then(|partition| {
            self.in_import(partition, |shard, _| shard.spill_visible(bytes, now))
        });
        match step {
            Some(step) if !self.residency.spills_all() => step,
            _ => self.spill_visible(bytes, now),
        }
    }

    /// Whether waiting for this shard to spill is pointless, because nearly all of its data must
    /// stay in memory.
    pub fn is_spill_exhausted(&self) -> bool {
        let used_bytes = self.used_bytes();
        let store_bytes = self.stores().resident_bytes();
        self.residency.hand().is_exhausted(used_bytes, store_bytes)
            && self.partitions.spillable_import(used_bytes).is_none()
    }

    fn spill_visible(&mut self, bytes: usize, now: u64) -> SpillStep {
        let used_bytes = self.used_bytes();
        let store_bytes = self.stores().resident_bytes();
        let source = self
            .residency
            .choose_source(used_bytes, store_bytes, &mut self.rng);
        let progress = match source {
            Source::Leaves => self.change_stores(self.residency.leaf_step(bytes)),
            Source::Values => {
                let mut context = Context {
                    heap: &mut self.heap,
                    dbs: &mut self.dbs,
                    expirer: &mut self.expirer,
                };
                let snapshot = self.snapshot.as_deref();
                let must_stay =
                    |db, key: &[u8]| snapshot.is_some_and(|scan| scan.is_slicing(db, key));
                self.residency
                    .spill_values(&mut context, &self.access, &must_stay, bytes, now)
            }
        };
        self.residency.end_step(source, progress, self.used_bytes())
    }
}
