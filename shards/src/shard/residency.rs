//! The shard's side of residency: reading cold values, and spilling resident ones.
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
//! Steps 1 and 2 only save time. Without them, the read blocks the core. A compressed value needs
//! neither.
//!
//! The copy of a large collection is packed, which is correct for every handler, but linear in
//! time. So [`Shard::restore_large`] runs first if a command changes it, or if it is long.

use super::Shard;
use crate::cold::{self, Context, Reader, Residency, Selection, Source, SpillPlan, SpillStep};
use crate::collection::compact;
use crate::key::{Db, Key, PartitionId};
use crate::storage::heap::Handle;
use crate::storage::record::{Kind, Record, Tag};
use crate::storage::stub::{Form, Stub};
use crate::storage::table::Place;
use crate::value::{Type, ValueType, with_type};

/// A read did not happen, because it must wait for the disk or for a load.
pub(crate) struct Deferred;

// Reading.
impl Shard {
    /// The state of the disk tier.
    #[inline(always)]
    pub fn residency(&self) -> &Residency {
        &self.residency
    }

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
        if self.read_is_use(db) {
            self.mark_used(stub, now);
        }
        let used_bytes = self.used_bytes();
        let record = self.heap.record(stub);
        let handle = if self.residency.count_read(db, (stub, record), used_bytes) {
            let is_large = self.is_large_when_resident(stub);
            self.promote(db, key.partition(), found, is_large)
        } else {
            stub
        };
        Ok(Some((handle, self.record(handle))))
    }

    /// Makes a cold value plain and packed, and returns its handle. A change in place needs this
    /// first.
    #[inline]
    pub(crate) fn make_resident(
        &mut self,
        db: Db,
        partition: PartitionId,
        found: (Place, Handle),
    ) -> Handle {
        if self.raw_record(found.1).is_stub() {
            self.promote(db, partition, found, false)
        } else {
            found.1
        }
    }

    /// Gives a cold collection of at least `bytes_min` its large form back, if it had that.
    pub(crate) fn restore_large(&mut self, db: Db, key: &Key<'_>, bytes_min: usize, now: u64) {
        let Some(found @ (_, handle)) = self.locate_live(db, key, now) else {
            return;
        };
        let record = self.raw_record(handle);
        if record.is_stub()
            && self.residency.value_len(record) >= bytes_min
            && self.is_large_when_resident(handle)
        {
            self.promote(db, key.partition(), found, true);
        }
    }

    /// Reads the stub's value if the stub does not know.
    fn is_large_when_resident(&self, stub: Handle) -> bool {
        match Stub::expect(self.raw_record(stub)).form {
            Form::Packed => false,
            Form::Large => true,
            Form::Unknown => {
                let record = self.record(stub);
                let value_type = Type::of(record);
                let (_, packed) = value_type.split(record.value());
                !with_type!(value_type, T => T::fits(packed, &self.pack_limits))
            }
        }
    }

    #[cold]
    fn promote(
        &mut self,
        db: Db,
        partition: PartitionId,
        found: (Place, Handle),
        is_large: bool,
    ) -> Handle {
        let mut bytes = self
            .residency
            .resolve_once(self.raw_record(found.1))
            .into_owned();
        let whole = Record::trusted(&bytes);
        if is_large {
            let value = self.unpack(Type::of(whole), whole.value());
            bytes = cold::with_value(whole, whole.tag().with_large(true), &value);
        } else if let Some(value) = compact::compacted(whole.tag(), whole.value()) {
            bytes = cold::with_value(whole, whole.tag(), &value);
        }
        self.with_cold_context(0, |residency, cx, _| {
            residency.promote(cx, (db, partition), found, Record::trusted(&bytes))
        })
    }

    /// Lends the residency what it needs to move values.
    pub(super) fn with_cold_context<R>(
        &mut self,
        now: u64,
        change: impl FnOnce(&mut Residency, &mut Context<'_>, Selection<'_>) -> R,
    ) -> R {
        let mut context = Context {
            heap: &mut self.heap,
            dbs: &mut self.dbs,
            expirer: &mut self.expirer,
            larges: &mut self.larges,
            quotas: &mut self.quotas,
            limits: &self.pack_limits,
        };
        let snapshot = self.snapshot.as_deref();
        let cuts = &self.cuts;
        let indexing = &self.indexing;
        let must_stay = |db, record: Record<'_>| {
            let is_large_hash = record.tag() == Tag::large(Kind::Hash);
            snapshot.is_some_and(|scan| scan.is_slicing(db, record.key()))
                || cuts.is_slicing(db, record.key())
                || (is_large_hash && indexing.uses_addresses_of(db, record.key()))
        };
        let selection = Selection {
            access: &self.access,
            must_stay: &must_stay,
            now,
        };
        change(&mut self.residency, &mut context, selection)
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
    #[inline]
    pub fn drop_cold_copies(&mut self) {
        self.residency.drop_copies();
    }

    /// Like [`Shard::drop_cold_copies`], only if they exceed their limit. Call it between the
    /// commands of a long series.
    #[inline]
    pub fn limit_cold_copies(&mut self) {
        self.residency.limit_copies();
    }
}

// Spilling.
impl Shard {
    /// Whether it has a spill log.
    #[inline(always)]
    pub fn spills(&self) -> bool {
        self.residency.is_attached()
    }

    pub fn set_spill_plan(&mut self, plan: SpillPlan) {
        self.residency.set_plan(plan);
        if self.is_spill_exhausted() {
            // Eviction may be about to start on any shard.
            self.sync_shares();
        }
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
            Source::Values => self.with_cold_context(now, |residency, cx, selection| {
                residency.spill_values(cx, selection, bytes)
            }),
        };
        self.residency.end_step(source, progress, self.used_bytes())
    }
}
