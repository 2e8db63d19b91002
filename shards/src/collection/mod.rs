//! Collection types: lists, sets, sorted sets, hashes and streams.
//!
//! A small collection is packed in its record ([`pack`], [`compact`]). One that outgrows
//! [`PackLimits`] becomes a separate structure ([`Large`]) that stays fast at any size, and never
//! converts back. Its record then holds only its ID. Streams are always large ([`stream`]).
//!
//! A deleted large collection is freed incrementally by later ticks. What differs between types is
//! behind the traits in [`crate::value`]. The code here knows nothing of keys or shards.

pub(crate) mod compact;
pub(crate) mod element;
pub(crate) mod elements;
pub(crate) mod field_ttl;
pub(crate) mod hash;
mod indexed;
pub(crate) mod list;
pub(crate) mod members;
pub(crate) mod order;
pub(crate) mod pack;
pub(crate) mod packed_elements;
pub(crate) mod ranked;
pub(crate) mod rewrite;
pub(crate) mod set;
pub(crate) mod snapshot_cursor;
pub(crate) mod sorted_set;
pub(crate) mod stream;
pub(crate) mod undo;

pub(crate) use crate::value::Large;

use crate::hyperloglog::SPARSE_BYTES_DEFAULT;
use crate::key::Db;
use crate::storage::heap::Heap;
use crate::storage::record::{FieldEnds, Record};
use crate::value::{LargeValue, with_large};
use compact::Compact;
use field_ttl::{Field, Timed};
use list::End;
use members::Members;
use order::Direction;
use pack::Pack;
use stream::NodeLimits;

/// The key holds another type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct WrongKind;

/// The sizes above which collections are no longer packed. They match Redis' settings of the same
/// meaning.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PackLimits {
    /// Maximum fields in a hash, and maximum bytes in a field or value.
    pub hash: (usize, usize),
    /// Maximum members in a set of integers.
    pub int_set: usize,
    /// Maximum members in a set, and maximum bytes in a member.
    pub set: (usize, usize),
    /// Maximum members in a sorted set, and maximum bytes in a member.
    pub sorted_set: (usize, usize),
    /// If positive, maximum elements in a list. Otherwise maximum bytes: 4, 8, 16, 32 or 64 KiB for
    /// -1 to -5; lower values act as -5.
    pub list: i64,
    /// Maximum bytes in a sparse HyperLogLog.
    pub hyperloglog: usize,
    /// The limits of one stream node. A stream is never packed in its record.
    pub stream: NodeLimits,
}

impl Default for PackLimits {
    fn default() -> PackLimits {
        PackLimits {
            hash: (512, 64),
            int_set: 512,
            set: (128, 64),
            sorted_set: (128, 64),
            list: -2,
            stream: NodeLimits::default(),
            hyperloglog: SPARSE_BYTES_DEFAULT,
        }
    }
}

/// Identifies a large collection within a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LargeId(u32);

/// The encoded size of a [`LargeId`].
const ID_BYTES: usize = size_of::<u32>();

impl LargeId {
    /// The ID as stored in a record's value.
    #[inline]
    pub(crate) fn bytes(self) -> [u8; ID_BYTES] {
        self.0.to_le_bytes()
    }

    /// The ID in a large collection's record.
    #[inline]
    pub(crate) fn of(record: Record<'_>) -> LargeId {
        LargeId::of_value(record.value())
    }

    /// The ID in the value of such a record.
    #[inline]
    pub(crate) fn of_value(value: &[u8]) -> LargeId {
        // Any metadata precedes the ID.
        LargeId(u32::from_le_bytes(
            *value
                .last_chunk()
                .expect("the value ends with a collection ID"),
        ))
    }
}

/// A shard's large collections, including those waiting to be freed.
#[derive(Default)]
pub(crate) struct Larges {
    slots: Vec<Option<Large>>,
    /// The database of each collection, or [`NO_DB`] if its record was deleted.
    dbs: Vec<u16>,
    free: Vec<u32>,
    /// Unreachable collections that later ticks free.
    pending_free: Vec<Large>,
    /// Sorted sets whose removed ranges later ticks free. An ID may be out of date.
    trimmed: Vec<LargeId>,
    /// Deleted, but still needed by a snapshot or a savepoint.
    pinned: Vec<LargeId>,
}

/// Not a valid database number.
const NO_DB: u16 = u16::MAX;

impl Larges {
    pub(crate) fn insert(&mut self, large: Large) -> LargeId {
        let id = self.free.pop().unwrap_or_else(|| {
            self.slots.push(None);
            self.dbs.push(NO_DB);
            u32::try_from(self.slots.len() - 1).expect("the number of collections fits in a u32")
        });
        self.slots[id as usize] = Some(large);
        LargeId(id)
    }

    /// Schedules a collection whose record was deleted to be freed.
    pub(crate) fn free_later(&mut self, id: LargeId) {
        self.dbs[id.0 as usize] = NO_DB;
        if self.is_in_snapshot(id) || self.get(id).is_undo_active() {
            return self.pinned.push(id);
        }
        self.pending_free.extend(self.slots[id.0 as usize].take());
        self.free.push(id.0);
    }

    /// Whether nothing but its record refers to a collection.
    pub(crate) fn can_free_now(&self, id: LargeId) -> bool {
        !self.is_in_snapshot(id) && !self.trimmed.contains(&id) && !self.get(id).is_undo_active()
    }

    /// Frees a collection for which [`Larges::can_free_now`] holds. O(n).
    pub(crate) fn free_now(&mut self, heap: &mut Heap, id: LargeId) {
        const STEP: usize = 4096;
        let slot = self.slots[id.0 as usize].take();
        let mut large = slot.expect("the ID refers to a live collection");
        while with_large!(&mut large, large => LargeValue::free_some(large, heap, STEP)) > 0 {}
        heap.note_directory(large.directory_bytes(), 0);
        self.dbs[id.0 as usize] = NO_DB;
        self.free.push(id.0);
    }

    /// Schedules state that no key refers to, and whose memory is not charged to the heap yet, to
    /// be freed.
    pub(crate) fn adopt_and_free_later(&mut self, heap: &mut Heap, saved: Option<Large>) {
        heap.note_directory(0, saved.as_ref().map_or(0, Large::directory_bytes));
        self.pending_free.extend(saved);
    }

    /// Schedules an unreachable part of a collection, whose memory is still charged, to be freed.
    pub(crate) fn free_part_later(&mut self, part: Large) {
        self.pending_free.push(part);
    }

    /// Schedules the removed ranges of a sorted set to be freed.
    pub(crate) fn purge_later(&mut self, id: LargeId) {
        self.trimmed.push(id);
    }

    /// Frees deleted large collections incrementally. Returns the number of elements processed.
    pub(crate) fn free_pending(&mut self, heap: &mut Heap, budget: usize) -> usize {
        let mut done = 0;
        while let Some(id) = self.trimmed.last().filter(|_| done < budget) {
            match &mut self.slots[id.0 as usize] {
                Some(Large::SortedSet(ranked)) if ranked.needs_purge() => {
                    done += ranked.purge(heap, budget - done)
                }
                _ => _ = self.trimmed.pop(),
            }
        }
        while done < budget {
            let Some(large) = self.pending_free.last_mut() else {
                break;
            };
            match with_large!(
                large,
                large => LargeValue::free_some(large, heap, budget - done)
            ) {
                0 => {
                    // An empty table may still hold memory.
                    let left = large.directory_bytes();
                    heap.note_directory(left, 0);
                    self.pending_free.pop();
                }
                freed => done += freed,
            }
        }
        done
    }

    /// The slot with this index, or `None` past the last.
    pub(crate) fn slot_mut(&mut self, index: usize) -> Option<&mut Option<Large>> {
        self.slots.get_mut(index)
    }

    /// Whether there are none.
    pub(crate) fn is_empty(&self) -> bool {
        self.slots.len() == self.free.len()
    }

    /// Sets a collection's database. `None` means that no visible record refers to it.
    pub(crate) fn set_db(&mut self, id: LargeId, db: Option<Db>) {
        self.dbs[id.0 as usize] = db.map_or(NO_DB, |db| db.0);
    }

    /// A collection's database.
    pub(crate) fn db_of(&self, id: LargeId) -> Option<Db> {
        Some(Db(self.dbs[id.0 as usize])).filter(|db| db.0 != NO_DB)
    }

    /// Swaps the collections of two databases. If `b` is `None`, those of `a` no longer belong to
    /// any.
    pub(crate) fn swap_dbs(&mut self, a: Db, b: Option<Db>) {
        let b = b.map_or(NO_DB, |b| b.0);
        for db in &mut self.dbs {
            *db = match *db {
                db if db == a.0 => b,
                db if db == b && b != NO_DB => a.0,
                db => db,
            };
        }
    }

    /// Adds each database's collection memory to `totals`. O(n) in the number of collections.
    pub(crate) fn add_bytes_by_db(&self, heap: &Heap, totals: &mut [usize]) {
        for (large, db) in self.slots.iter().zip(&self.dbs) {
            if let (Some(large), Some(total)) = (large, totals.get_mut(usize::from(*db))) {
                *total += large.bytes(heap);
            }
        }
    }

    /// The collections' memory outside the heap.
    pub(crate) fn directory_bytes(&self) -> usize {
        self.slots
            .iter()
            .flatten()
            .chain(&self.pending_free)
            .map(Large::directory_bytes)
            .sum()
    }

    /// Asserts the internal invariants.
    ///
    /// # Panics
    /// If an invariant is violated.
    pub(crate) fn check(&self, heap: &Heap) {
        self.slots
            .iter()
            .flatten()
            .for_each(|large| with_large!(large, large => LargeValue::check(large, heap)));
        assert_eq!(
            self.slots.iter().filter(|slot| slot.is_none()).count(),
            self.free.len(),
            "number of free IDs"
        );
    }

    /// Approximate memory of deleted collections that are not yet freed, counting only their
    /// elements.
    #[inline]
    pub(crate) fn removed_bytes(&self) -> usize {
        if self.has_pending_free() || !self.pinned.is_empty() {
            self.sum_removed_bytes()
        } else {
            0
        }
    }

    fn sum_removed_bytes(&self) -> usize {
        let tombstone_bytes = |id: &LargeId| {
            if let Some(Large::SortedSet(ranked)) = &self.slots[id.0 as usize] {
                ranked.tombstone_bytes()
            } else {
                0
            }
        };
        let deleted = self
            .pending_free
            .iter()
            .chain(self.pinned.iter().map(|id| self.get(*id)))
            .map(Large::element_bytes);
        deleted
            .chain(self.trimmed.iter().map(tombstone_bytes))
            .sum()
    }

    /// The number of deleted collections that are not yet freed.
    pub(crate) fn removed_len(&self) -> usize {
        self.pending_free.len() + self.pinned.len()
    }

    /// Whether any collection is waiting to be freed.
    #[inline]
    pub(crate) fn has_pending_free(&self) -> bool {
        !self.pending_free.is_empty() || !self.trimmed.is_empty()
    }

    /// The number of elements waiting to be freed.
    pub(crate) fn pending_free_len(&self) -> usize {
        self.pending_free.iter().map(Large::len).sum::<usize>() + self.trimmed.len()
    }

    #[inline]
    pub(crate) fn get(&self, id: LargeId) -> &Large {
        self.slots[id.0 as usize]
            .as_ref()
            .expect("the ID refers to a live collection")
    }

    #[inline]
    pub(crate) fn get_mut(&mut self, id: LargeId) -> &mut Large {
        self.slots[id.0 as usize]
            .as_mut()
            .expect("the ID refers to a live collection")
    }

    /// A collection's hash table, or `None` if it has none or was freed.
    #[inline]
    pub(crate) fn members(&self, id: LargeId) -> Option<&Members> {
        with_large!(self.slots.get(id.0 as usize)?.as_ref()?, large => large.table())
    }

    /// Whether a collection may move to another shard as it is.
    pub(crate) fn can_change_shard(&self, id: LargeId) -> bool {
        self.can_free_now(id)
            && self
                .members(id)
                .is_none_or(|members| members.store.is_detached())
    }
}

/// A shorter collection is packed and rebuilt instead, which also gives it the most compact
/// encoding. A stream, or a list that is too long to be packed, has no other encoding.
const DUPLICATED_LEN_MIN: usize = 1024;

impl Large {
    /// The elements of a set or a hash.
    #[inline]
    pub(crate) fn members(&self) -> &Members {
        match self {
            Large::Set(members) | Large::Hash(members) => members,
            _ => unreachable!("only sets and hashes have members"),
        }
    }

    /// Like [`Large::members`], for modification.
    #[inline]
    pub(crate) fn members_mut(&mut self) -> &mut Members {
        match self {
            Large::Set(members) | Large::Hash(members) => members,
            _ => unreachable!("only sets and hashes have members"),
        }
    }

    /// A copy that counts toward `heap`, if this collection supports that.
    pub(crate) fn duplicate(&mut self, heap: &mut Heap, limits: &PackLimits) -> Option<Large> {
        let is_short = self.len() < DUPLICATED_LEN_MIN;
        let copy = match self {
            Large::Stream(stream) => Large::Stream(Box::new(stream.duplicate())),
            Large::List(list) if !is_short || !list.may_fit(limits) => {
                Large::List(list.duplicate())
            }
            _ if is_short => return None,
            Large::Set(members) => Large::Set(members.duplicate(heap)?),
            Large::Hash(members) => Large::Hash(members.duplicate(heap)?),
            Large::TimedHash(members) => Large::TimedHash(members.duplicate(heap)?),
            Large::SortedSet(ranked) => Large::SortedSet(ranked.duplicate(heap)?),
            _ => return None,
        };
        heap.note_directory(0, copy.directory_bytes());
        Some(copy)
    }
}

/// A borrowed view of a collection.
#[derive(Clone, Copy)]
pub(crate) enum View<'a> {
    Packed(Compact<'a>),
    Large(&'a Large, &'a Heap),
    /// A hash with field TTLs.
    Timed(Timed<'a>),
}

impl<'a> View<'a> {
    /// The collection that a record holds or refers to.
    #[inline(always)]
    pub(crate) fn of(record: Record<'a>, larges: &'a Larges, heap: &'a Heap, now: u64) -> View<'a> {
        let tag = record.tag();
        if tag.is_timed() {
            View::Timed(timed_of(record, larges, heap, now))
        } else if tag.is_large() {
            View::Large(larges.get(LargeId::of(record)), heap)
        } else {
            View::Packed(Compact::trusted(record.value()))
        }
    }

    /// The number of elements, or of a hash's pairs.
    pub(crate) fn len(&self) -> usize {
        match self {
            View::Packed(pack) => pack.len(),
            View::Large(large, _) => large.len(),
            View::Timed(timed) => timed.len(),
        }
    }

    /// Visits the elements of a list, in order, or the members of a set.
    pub(crate) fn visit(&self, visit: &mut dyn FnMut(&[u8])) {
        match self {
            View::Packed(pack) => pack.iter().for_each(|element| element.read(&mut *visit)),
            View::Large(Large::Set(members), heap) => {
                members.visit(heap, &mut |member, _| visit(member))
            }
            View::Large(Large::List(list), _) => list
                .iter_from(0, End::Tail)
                .for_each(|element| element.read(&mut *visit)),
            View::Large(..) | View::Timed(_) => {
                unreachable!("only lists and sets have plain elements")
            }
        }
    }

    /// Visits the fields of a hash.
    pub(crate) fn visit_fields(&self, visit: &mut dyn FnMut(Field<'_>)) {
        match self {
            View::Packed(pack) => pack.pairs().for_each(|(name, value)| {
                visit(Field {
                    name: &name.text(),
                    value: &value.text(),
                    deadline: None,
                })
            }),
            View::Large(Large::Hash(members), heap) => members.visit(heap, &mut |name, value| {
                visit(Field {
                    name,
                    value,
                    deadline: None,
                })
            }),
            View::Large(..) => unreachable!("only a hash has fields"),
            View::Timed(timed) => timed.visit(visit),
        }
    }

    /// Visits the members of a sorted set and their scores, in order.
    pub(crate) fn visit_scored(&self, visit: &mut dyn FnMut(&[u8], f64)) {
        match self {
            View::Packed(pack) => pack
                .scored()
                .for_each(|(member, score)| visit(&member.text(), score)),
            View::Large(Large::SortedSet(ranked), heap) => {
                ranked.visit(heap, 0..ranked.len(), Direction::Up, visit)
            }
            View::Large(..) | View::Timed(_) => unreachable!("only a sorted set has scores"),
        }
    }
}

/// The hash with field TTLs that a record holds or refers to.
fn timed_of<'a>(record: Record<'a>, larges: &'a Larges, heap: &'a Heap, now: u64) -> Timed<'a> {
    if !record.tag().is_large() {
        let (_, packed) =
            FieldEnds::take(record.value()).expect("the value starts with expiry bounds");
        return Timed::packed(Pack::trusted(packed), now);
    }
    match larges.get(LargeId::of(record)) {
        Large::TimedHash(members) => Timed::large(members, heap, now),
        _ => unreachable!("the record is tagged as a hash with field TTLs"),
    }
}

impl PackLimits {
    /// Whether a list of `count` elements and `bytes` packed bytes stays packed.
    pub(crate) fn fits_list(&self, count: usize, bytes: usize) -> bool {
        /// Byte limit for a list that is limited by count, since its elements may be long.
        const BYTES_MAX: usize = 8 << 10;
        match usize::try_from(self.list) {
            Ok(count_max) => count <= count_max.max(1) && bytes <= BYTES_MAX,
            Err(_) => bytes <= 2048 << self.list.clamp(-5, -1).unsigned_abs(),
        }
    }

    /// Whether a set is a small set of integers.
    pub(crate) fn fits_int_set(&self, pack: &Compact<'_>) -> bool {
        pack.len() <= self.int_set && pack.iter().all(|member| member.integer().is_some())
    }
}
