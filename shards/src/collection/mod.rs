//! Collection types: lists, sets, sorted sets, hashes and streams.
//!
//! A small collection is packed in its record ([`pack`]). One that outgrows [`PackLimits`] becomes
//! a separate structure ([`Large`]) that stays fast at any size, and never converts back. Its
//! record then holds only its ID. Streams are always large ([`stream`]).
//!
//! A command reads a collection with [`Shard::view`] and modifies one between [`Shard::open`] and
//! [`Shard::close`]. A deleted large collection is freed incrementally by later ticks. What differs
//! between types is behind the traits in [`crate::value`].

mod duplicate;
pub(crate) mod elements;
pub(crate) mod excerpt;
pub(crate) mod field_ttl;
pub(crate) mod field_ttl_editor;
pub(crate) mod hash;
mod indexed;
pub(crate) mod list;
pub(crate) mod members;
pub(crate) mod order;
pub(crate) mod pack;
pub(crate) mod prefetch;
pub(crate) mod ranked;
pub(crate) mod rewrite;
pub(crate) mod set;
pub(crate) mod snapshot_cursor;
pub(crate) mod sorted_set;
pub(crate) mod stream;
pub(crate) mod undo;

pub(crate) use crate::value::Large;

use crate::hyperloglog::SPARSE_BYTES_DEFAULT;
use crate::key::{Db, Key};
use crate::modified_keys::Fate;
use crate::shard::{Expiry, Shard};
use crate::storage::heap::{Handle, Heap};
use crate::storage::record::{FieldEnds, Kind, Record, Tag};
use crate::value::{LargeValue, Stored, Type, ValueType, with_large, with_type};
use field_ttl::{Field, Timed};
use list::End;
use members::Members;
use order::Direction;
use pack::Pack;
use stream::{NodeLimits, Stream};

/// The largest collection, in element bytes, that can be packed for export. It must fit in one WAL
/// entry, and a frame is at most 1 GiB.
const PORTABLE_BYTES_MAX: usize = if cfg!(test) { 4 << 20 } else { 768 << 20 };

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
    held: Vec<LargeId>,
    /// See [`Shard::guests_mut`].
    foreign_shards: Vec<Shard>,
}

/// Not a valid database number.
const NO_DB: u16 = u16::MAX;

impl Larges {
    fn insert(&mut self, large: Large) -> LargeId {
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
            return self.held.push(id);
        }
        self.pending_free.extend(self.slots[id.0 as usize].take());
        self.free.push(id.0);
    }

    /// Schedules state that no key refers to, and whose memory is not charged to the heap yet, to
    /// be freed.
    fn adopt_and_free_later(&mut self, heap: &mut Heap, saved: Option<Large>) {
        heap.note_directory(0, saved.as_ref().map_or(0, Large::directory_bytes));
        self.pending_free.extend(saved);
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
        if self.has_pending_free() || !self.held.is_empty() {
            self.sum_removed_bytes()
        } else {
            0
        }
    }

    fn sum_removed_bytes(&self) -> usize {
        let ghost_bytes = |id: &LargeId| {
            if let Some(Large::SortedSet(ranked)) = &self.slots[id.0 as usize] {
                ranked.ghost_bytes()
            } else {
                0
            }
        };
        let deleted = self
            .pending_free
            .iter()
            .chain(self.held.iter().map(|id| self.get(*id)))
            .map(Large::element_bytes);
        deleted.chain(self.trimmed.iter().map(ghost_bytes)).sum()
    }

    /// The number of deleted collections that are not yet freed.
    pub(crate) fn removed_len(&self) -> usize {
        self.pending_free.len() + self.held.len()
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
    fn get_mut(&mut self, id: LargeId) -> &mut Large {
        self.slots[id.0 as usize]
            .as_mut()
            .expect("the ID refers to a live collection")
    }
}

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
}

/// A borrowed view of a collection.
#[derive(Clone, Copy)]
pub(crate) enum View<'a> {
    Packed(Pack<'a>),
    Large(&'a Large, &'a Heap),
    /// A hash with field TTLs.
    Timed(Timed<'a>),
}

impl View<'_> {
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
            View::Packed(pack) => pack.iter().for_each(visit),
            View::Large(Large::Set(members), heap) => {
                members.visit(heap, &mut |member, _| visit(member))
            }
            View::Large(Large::List(list), _) => list.walk(0, End::Tail).for_each(visit),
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
                    name,
                    value,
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
                .for_each(|(member, score)| visit(member, score)),
            View::Large(Large::SortedSet(ranked), heap) => {
                ranked.visit(heap, 0..ranked.len(), Direction::Up, visit)
            }
            View::Large(..) | View::Timed(_) => unreachable!("only a sorted set has scores"),
        }
    }
}

/// A collection opened for editing.
pub(crate) enum Open {
    /// A copy of the packed bytes, or `None` if the key does not exist. [`Shard::close`] stores
    /// them.
    Packed(Option<Vec<u8>>),
    /// Changed in place, see [`Shard::large_mut`].
    Large(OpenLarge),
}

/// A large collection opened for editing, and its record. The record does not move during the edit,
/// so a command looks it up only once.
#[derive(Clone, Copy)]
pub(crate) struct OpenLarge {
    pub(crate) id: LargeId,
    pub(crate) record: Handle,
}

impl Shard {
    /// Sets the pack limits. Collections that are already large stay large.
    pub fn set_pack_limits(&mut self, limits: PackLimits) {
        self.pack_limits = limits;
    }

    /// Reads a collection for a client: counts a hit or a miss and marks it as used. `None` if the
    /// key does not exist.
    ///
    /// # Errors
    /// If the key holds another type.
    pub(crate) fn view(
        &mut self,
        db: Db,
        key: &Key<'_>,
        kind: Kind,
        now: u64,
    ) -> Result<Option<View<'_>>, WrongKind> {
        let Some(handle) = self.read_handle(db, key, now) else {
            return Ok(None);
        };
        let record = self.record(handle);
        if record.kind() != kind {
            return Err(WrongKind);
        }
        Ok(Some(self.view_or_foreign(db, key, record, now)))
    }

    /// Like [`Shard::view`], without side effects.
    pub(crate) fn peek_view(
        &self,
        db: Db,
        key: &Key<'_>,
        kind: Kind,
        now: u64,
    ) -> Result<Option<View<'_>>, WrongKind> {
        let Some(record) = self.live_record(db, key, now) else {
            return Ok(None);
        };
        if record.kind() != kind {
            return Err(WrongKind);
        }
        Ok(Some(self.view_or_foreign(db, key, record, now)))
    }

    /// The collection that a record of this shard holds or refers to.
    pub(crate) fn view_of<'s>(&'s self, record: Record<'s>, now: u64) -> View<'s> {
        let tag = record.tag();
        if tag.is_timed() {
            View::Timed(self.timed_of(record, now))
        } else if tag.is_large() {
            View::Large(self.larges.get(LargeId::of(record)), &self.heap)
        } else {
            View::Packed(Pack::trusted(record.value()))
        }
    }

    /// The hash with field TTLs that a record of this shard holds or refers to.
    fn timed_of<'s>(&'s self, record: Record<'s>, now: u64) -> Timed<'s> {
        if !record.tag().is_large() {
            let (_, packed) =
                FieldEnds::take(record.value()).expect("the value starts with expiry bounds");
            return Timed::packed(Pack::trusted(packed), now);
        }
        match self.larges.get(LargeId::of(record)) {
            Large::TimedHash(members) => Timed::large(members, &self.heap, now),
            _ => unreachable!("the record is tagged as a hash with field TTLs"),
        }
    }

    /// Opens a collection for editing. The key need not exist. Until [`Shard::close`], only the
    /// returned collection may change.
    ///
    /// # Errors
    /// If the key holds another type.
    #[inline]
    pub(crate) fn open(
        &mut self,
        db: Db,
        key: &Key<'_>,
        kind: Kind,
        now: u64,
    ) -> Result<Open, WrongKind> {
        let found = self.locate_live(db, key, now).map(|(_, handle)| handle);
        self.open_at(found, db, key, kind)
    }

    /// Like [`Shard::open`], given the key's live record, if any.
    #[inline]
    pub(crate) fn open_at(
        &mut self,
        found: Option<Handle>,
        db: Db,
        key: &Key<'_>,
        kind: Kind,
    ) -> Result<Open, WrongKind> {
        let Some(handle) = found else {
            return Ok(Open::Packed(None));
        };
        let record = self.record(handle);
        if record.kind() != kind {
            return Err(WrongKind);
        }
        if !record.tag().is_large() {
            return Ok(Open::Packed(Some(record.value().to_vec())));
        }
        let id = LargeId::of(record);
        self.before_change(db, key);
        Ok(Open::Large(OpenLarge { id, record: handle }))
    }

    /// A large collection and the heap that holds its elements.
    #[inline]
    pub(crate) fn large(&self, id: LargeId) -> (&Large, &Heap) {
        (self.larges.get(id), &self.heap)
    }

    /// An opened large collection and its heap, for modification.
    #[inline]
    pub(crate) fn large_mut(&mut self, id: LargeId) -> (&mut Large, &mut Heap) {
        (self.larges.get_mut(id), &mut self.heap)
    }

    /// Modifies a large collection with this tag in place; `found` is the key's live record. This
    /// fast path exists because the generic open and close cost more than changing one element.
    /// `change` returns its result and whether it modified anything. Returns `None` without changes
    /// if the value is packed or has another tag.
    #[inline]
    pub(crate) fn change_large<R>(
        &mut self,
        db: Db,
        key: &Key<'_>,
        found: Option<Handle>,
        tag: Tag,
        now: u64,
        change: impl FnOnce(&mut Large, &mut Heap) -> (R, bool),
    ) -> Option<R> {
        let handle = found?;
        let record = self.record(handle);
        if record.tag() != tag {
            return None;
        }
        let open = OpenLarge {
            id: LargeId::of(record),
            record: handle,
        };
        self.before_change(db, key);
        let (large, heap) = self.large_mut(open.id);
        let (result, has_changed) = change(large, heap);
        if has_changed {
            self.close_large(db, key, open, now);
        }
        Some(result)
    }

    /// Stores a modified packed collection, deleting the key if it is empty. Keeps the key's TTL.
    /// The old value must not be large.
    pub(crate) fn close(&mut self, db: Db, key: &Key<'_>, kind: Kind, packed: &[u8], now: u64) {
        if Pack::trusted(packed).len() == 0 {
            self.delete(db, key, now);
        } else {
            self.put(db, key, kind, packed, Expiry::Keep, now);
        }
    }

    /// Stores a packed collection that has become large. Keeps the key's TTL.
    pub(crate) fn close_as_large(
        &mut self,
        db: Db,
        key: &Key<'_>,
        kind: Kind,
        large: Large,
        now: u64,
    ) {
        let id = self.larges.insert(large);
        self.put_tagged(db, key, Tag::large(kind), &id.bytes(), Expiry::Keep, now);
    }

    /// Finishes the edit of a modified large collection: counts an access, and deletes the key if
    /// it is empty.
    #[inline]
    pub(crate) fn close_large(&mut self, db: Db, key: &Key<'_>, open: OpenLarge, now: u64) {
        debug_assert_eq!(
            self.locate_live(db, key, now).map(|(_, handle)| handle),
            Some(open.record),
            "the record moved during the edit"
        );
        if self.larges.get(open.id).len() == 0 {
            self.delete(db, key, now);
        } else {
            self.note_change_at(db, key, open.record, Fate::Written, now);
        }
    }

    /// Whether a key can be exported in one piece, by [`Shard::export`] or as a `DUMP` payload.
    /// True for missing keys and for all but the very largest collections.
    pub fn is_portable(&self, db: Db, key: &Key<'_>, now: u64) -> bool {
        self.value_bytes(db, key, now) <= PORTABLE_BYTES_MAX
    }

    /// The approximate size of a key's value, or zero if the key does not exist. O(1).
    pub fn value_bytes(&self, db: Db, key: &Key<'_>, now: u64) -> usize {
        let Some(record) = self.live_raw_record(db, key, now) else {
            return 0;
        };
        if record.tag().is_large() {
            self.larges.get(LargeId::of(record)).element_bytes()
        } else {
            self.value_len(record)
        }
    }

    /// The value that a large value's record would have if it were packed, or `None` if it already
    /// is.
    pub(crate) fn flattened(&self, record: Record<'_>) -> Option<Vec<u8>> {
        let value = Stored {
            shard: self,
            record,
            now: 0,
        };
        record
            .tag()
            .is_large()
            .then(|| value.value_type().with_prefix(value.packed()).into_owned())
    }

    /// Like [`Shard::unpack`], but only if the value exceeds the pack limits.
    pub(crate) fn unpack_if_large(&mut self, tag: Tag, value: &[u8]) -> Option<Vec<u8>> {
        let value_type = Type::identify(tag, value).expect("the caller validated the value");
        let fits =
            with_type!(value_type, T => T::fits(value_type.split(value).1, &self.pack_limits));
        (!fits).then(|| self.unpack(value_type, value))
    }

    /// Builds the large form of a record's validated value. Returns the value of a record that
    /// refers to it.
    fn unpack(&mut self, value_type: Type, value: &[u8]) -> Vec<u8> {
        let (prefix, packed) = value_type.split(value);
        let large = value_type.unpack(packed, self);
        [prefix, &self.larges.insert(large).bytes()].concat()
    }

    /// Stores the first part of a multi-part collection, replacing any existing value.
    pub(crate) fn import_part(&mut self, db: Db, key: &Key<'_>, part: Record<'_>, now: u64) {
        let expiry = part.deadline().map_or(Expiry::Never, Expiry::At);
        let value = self.unpack(Type::of(part), part.value());
        self.put_tagged(db, key, part.tag().with_large(true), &value, expiry, now);
        self.set_access(db, key, part.access());
    }

    /// Appends a further part. Returns `false` if the key is missing, has another type or already
    /// has one of the elements; its contents are then unusable.
    pub(crate) fn import_more(
        &mut self,
        db: Db,
        key: &Key<'_>,
        part: Record<'_>,
        now: u64,
    ) -> bool {
        self.indexing.note_key(db, key.bytes);
        let Some(record) = self
            .live_record(db, key, 0)
            .filter(|record| record.tag() == part.tag().with_large(true))
        else {
            return false;
        };
        let (id, (_, packed), limits) = (
            LargeId::of(record),
            Type::of(part).split(part.value()),
            self.pack_limits,
        );
        let (large, heap) = self.large_mut(id);
        let is_next = with_large!(large, large: T => T::append_part(large, packed, heap, &limits));
        if part.tag().is_timed() {
            let found = self.locate(db, key).expect("the key was just found");
            self.update_field_ends(db, key.partition(), found, id, now);
        }
        is_next
    }

    /// Schedules an unreachable part of a stream to be freed.
    pub(crate) fn doom_stream_part(&mut self, part: Stream) {
        self.larges
            .adopt_and_free_later(&mut self.heap, Some(Large::Stream(Box::new(part))));
    }

    /// Schedules an unreachable part of a large collection to be freed.
    pub(crate) fn free_part_later(&mut self, part: Large) {
        self.larges.pending_free.push(part);
    }

    /// Frees deleted large collections incrementally. Returns the number of elements processed.
    pub(crate) fn free_pending_larges(&mut self, budget: usize) -> usize {
        let mut done = 0;
        while let Some(id) = self.larges.trimmed.last().filter(|_| done < budget) {
            match &mut self.larges.slots[id.0 as usize] {
                Some(Large::SortedSet(ranked)) if ranked.needs_purge() => {
                    done += ranked.purge(&mut self.heap, budget - done)
                }
                _ => _ = self.larges.trimmed.pop(),
            }
        }
        while done < budget {
            let Some(large) = self.larges.pending_free.last_mut() else {
                break;
            };
            match with_large!(
                large,
                large => LargeValue::free_some(large, &mut self.heap, budget - done)
            ) {
                0 => {
                    // An empty table may still hold memory.
                    let left = large.directory_bytes();
                    self.heap.note_directory(left, 0);
                    self.larges.pending_free.pop();
                }
                freed => done += freed,
            }
        }
        done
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
    pub(crate) fn fits_int_set(&self, pack: &Pack<'_>) -> bool {
        pack.len() <= self.int_set && pack.iter().all(is_integer)
    }
}

/// Whether Redis would store the member as an integer.
fn is_integer(member: &[u8]) -> bool {
    crate::number::parse_i64(member).is_some()
}
