//! Replaces records with stubs and back, for the disk tier and for compression alike.

use super::Residency;
use crate::collection::{LargeId, Larges, PackLimits};
use crate::evict::AccessTracker;
use crate::expire::Expirer;
use crate::key::{Db, PartitionId};
use crate::keyspace::Keyspace;
use crate::quota::Quotas;
use crate::storage::heap::{Handle, Heap};
use crate::storage::record::{self, Record, Shape};
use crate::storage::stub::{ColdValue, Form, Stub, charged_bytes};
use crate::storage::table::{Entry, Place};
use crate::value::{Stored, Type};
use std::borrow::Cow;

/// The memory of the largest value that is packed or compressed in one step. That takes some
/// milliseconds.
pub(super) const WHOLE_BYTES_MAX: usize = 4 << 20;
/// Timer wheel entries swept per stub. A record with a TTL leaves a dead slot, which only a sweep
/// frees.
const SWEEP_PER_STUB: usize = 128;

/// The parts of a shard that change when a record and its stub replace each other.
pub(crate) struct Context<'a> {
    pub(crate) heap: &'a mut Heap,
    pub(crate) dbs: &'a mut [Keyspace],
    pub(crate) expirer: &'a mut Expirer,
    pub(crate) larges: &'a mut Larges,
    pub(crate) quotas: &'a mut Quotas,
    pub(crate) limits: &'a PackLimits,
}

/// What decides which values leave their plain form.
#[derive(Clone, Copy)]
pub(crate) struct Selection<'a> {
    pub(crate) access: &'a AccessTracker,
    /// Whether other parts of the shard need a record to stay as it is.
    pub(crate) must_stay: &'a dyn Fn(Db, Record<'_>) -> bool,
    pub(crate) now: u64,
}

/// A key whose value may be moved.
#[derive(Clone, Copy)]
pub(super) struct Candidate {
    pub(super) db: Db,
    pub(super) partition: PartitionId,
    pub(super) entry: Entry,
    /// What its record and its elements take now.
    pub(super) memory_bytes: usize,
}

impl Selection<'_> {
    /// Puts the least used candidates first.
    pub(super) fn sort(self, heap: &Heap, candidates: &mut [Candidate]) {
        let clock = self.access.clock(self.now);
        candidates.sort_by_cached_key(|candidate| {
            let access = heap.record(candidate.entry.handle).access();
            std::cmp::Reverse(self.access.coldness(access, clock, self.now))
        });
    }
}

impl Context<'_> {
    /// Whether an entry may have a value of `bytes`. It does not read the record, which would be a
    /// cache miss.
    #[inline]
    pub(super) fn may_have(&self, entry: Entry, bytes: usize) -> bool {
        // The record of a large collection is tiny.
        self.heap.capacity(entry.handle) >= bytes || !self.larges.is_empty()
    }

    /// The memory of a record with its elements.
    pub(super) fn memory_bytes(&self, handle: Handle) -> usize {
        let record = self.heap.record(handle);
        let large = record
            .tag()
            .is_large()
            .then(|| self.larges.get(LargeId::of(record)));
        self.heap.bytes_of(handle) + large.map_or(0, |large| large.bytes(self.heap))
    }

    /// Like [`Context::memory_bytes`], but `None` if its value can never be moved, or not now.
    pub(super) fn movable_bytes(&self, handle: Handle) -> Option<usize> {
        let record = self.heap.record(handle);
        let record_bytes = self.heap.bytes_of(handle);
        // Active expiry edits a hash with field TTLs, and must not wait for its value.
        if record.is_on_disk() || record.tag().is_timed() {
            return None;
        }
        if !record.tag().is_large() {
            return Some(record_bytes);
        }
        // Consumers of a stream and users of a filter touch a small part of it all the time.
        let is_used_whole = !matches!(Type::of(record), Type::Stream | Type::Bloom);
        let id = LargeId::of(record);
        let large = self.larges.get(id);
        let may_pack = is_used_whole
            && large.element_bytes() <= WHOLE_BYTES_MAX
            && self.larges.can_free_now(id);
        let large_bytes = may_pack.then(|| large.bytes(self.heap))?;
        (large_bytes <= WHOLE_BYTES_MAX).then_some(record_bytes + large_bytes)
    }

    /// Replaces a record with its other form.
    fn replace(&mut self, db: Db, partition: PartitionId, place: Place, old: Handle, new: Handle) {
        self.dbs[usize::from(db.0)].replace(self.heap, partition, place, old, new);
        // Only an empty timer wheel needs the time, and the old record is in it if the new one will
        // be.
        self.expirer.replace(self.heap, old, new, 0);
    }
}

impl Residency {
    /// The value of a record that is not on disk, in the packed form of a file. A snapshot may
    /// refer to what is made of it.
    pub(super) fn packed_value<'c>(&self, cx: &'c Context<'_>, handle: Handle) -> Cow<'c, [u8]> {
        let record = cx.heap.record(handle);
        if record.is_stub() {
            return self.compressor().expand_value(record).into();
        }
        let stored = Stored {
            larges: cx.larges,
            heap: cx.heap,
            limits: cx.limits,
            record,
            now: 0,
        };
        stored.flattened().map_or(record.value().into(), Cow::Owned)
    }

    /// Replaces a candidate's record with a stub for `value`. Returns the memory freed.
    pub(super) fn put_stub(
        &mut self,
        cx: &mut Context<'_>,
        victim: Candidate,
        value: ColdValue<'_>,
        now: u64,
    ) -> usize {
        let Candidate { db, partition, .. } = victim;
        let old = victim.entry.handle;
        let record = cx.heap.record(old);
        let large_id = record.tag().is_large().then(|| LargeId::of(record));
        let mut stub = Stub::of(record).unwrap_or(Stub {
            value,
            saved_bytes: 0,
            tag: record.tag().with_large(false),
            form: large_id.map_or(Form::Packed, |_| Form::Large),
            first_byte: record.value().first().copied().unwrap_or(0),
            tags: record.tags(),
        });
        stub.value = value;
        let shape = Shape::new(record.key().len(), stub.encoded_len(), record.deadline());
        let new_bytes = Heap::bytes_for(shape.bytes());
        let original_bytes = charged_bytes(record, victim.memory_bytes);
        stub.saved_bytes = (original_bytes as isize - new_bytes as isize) as i32;
        let tag = stub.record_tag();
        let deadline = record.deadline();
        let mut encoded = Vec::with_capacity(shape.value_bytes);
        stub.encode(&mut encoded);

        if record.is_stub() {
            self.release(cx.heap, Some(&mut cx.dbs[usize::from(db.0)]), old);
        }
        if let Some(id) = large_id {
            let large_bytes = victim.memory_bytes - cx.heap.bytes_of(old);
            cx.quotas.note_large_change(db, large_bytes, 0);
            cx.larges.free_now(cx.heap, id);
        }
        let (new, is_armed) = cx.expirer.allocate(cx.heap, shape.bytes(), deadline, now);
        let (source, target) = cx.heap.bytes_pair(old, new);
        let record = Record::trusted(source);
        record::write(
            target,
            tag,
            record.access(),
            deadline,
            record.key(),
            &encoded,
        );
        record::set_armed(target, is_armed);
        let table = cx.dbs[usize::from(db.0)].table(partition);
        let found = table.and_then(|table| table.find(victim.entry.hash, |handle| handle == old));
        let (place, _) = found.expect("moving a value removes no key");
        cx.replace(db, partition, place, old, new);
        self.register(&mut cx.dbs[usize::from(db.0)], cx.heap.record(new));
        if cx.expirer.is_sweeping() {
            cx.expirer.sweep(cx.heap, SWEEP_PER_STUB);
        }
        victim.memory_bytes.saturating_sub(new_bytes)
    }

    /// Replaces a stub with the record `whole`, which may refer to a new large collection. Returns
    /// its handle.
    pub(crate) fn promote(
        &mut self,
        cx: &mut Context<'_>,
        (db, partition): (Db, PartitionId),
        (place, old): (Place, Handle),
        whole: Record<'_>,
    ) -> Handle {
        let stub = cx.heap.record(old);
        let access = stub.access();
        let bytes = whole.bytes();
        match stub.is_on_disk() {
            true => self.tier_mut().promotions += 1,
            false => self.compressor_mut().count_promotion(),
        }
        let new = if Stub::expect(stub).form == Form::Packed {
            // The record may have had spare capacity, or a request's buffer. A read must not change
            // what its quota counts.
            let original_bytes = charged_bytes(stub, cx.heap.bytes_of(old));
            cx.heap.take_sized(bytes.len(), original_bytes)
        } else {
            cx.heap.take(bytes.len())
        };
        let target = cx.heap.bytes_mut(new);
        target[..bytes.len()].copy_from_slice(bytes);
        record::set_access(target, access);
        if whole.tag().is_large() {
            let id = LargeId::of(whole);
            cx.larges.set_db(id, Some(db));
            let large_bytes = cx.larges.get(id).bytes(cx.heap);
            cx.quotas.note_large_change(db, 0, large_bytes);
        }
        self.release(cx.heap, Some(&mut cx.dbs[usize::from(db.0)]), old);
        cx.replace(db, partition, place, old, new);
        new
    }

    /// Accounts for a stub that has entered its table.
    pub(crate) fn register(&mut self, keyspace: &mut Keyspace, record: Record<'_>) {
        keyspace.add_stub(record);
        let stub = Stub::expect(record);
        self.large_stubs += usize::from(stub.form != Form::Packed);
        if let ColdValue::Compressed { dictionary, frame } = stub.value {
            self.compressor_mut().register(dictionary, frame);
        }
    }

    /// Deletes the value of a stub that is about to be replaced or freed. `keyspace` is `None` if
    /// its database was flushed.
    #[inline(never)]
    pub(crate) fn release(&mut self, heap: &Heap, keyspace: Option<&mut Keyspace>, handle: Handle) {
        let record = heap.record(handle);
        if let Some(keyspace) = keyspace {
            keyspace.remove_stub(record);
        }
        self.drop_copy(record);
        let stub = Stub::expect(record);
        self.large_stubs -= usize::from(stub.form != Form::Packed);
        match stub.value {
            ColdValue::Compressed { dictionary, frame } => {
                self.compressor_mut().release(dictionary, frame);
            }
            ColdValue::OnDisk(id) => {
                let tier = self.tier_mut();
                if tier.plan.is_disk_full {
                    tier.credit_bytes += stub.saved_bytes.max(0) as usize;
                }
                tier.log.release(id);
            }
        }
    }
}
