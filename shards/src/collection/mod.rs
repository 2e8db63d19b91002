//! Values made of elements.
//!
//! A small collection is packed in its record ([`pack`]); one that outgrows [`PackLimits`] becomes a structure of its own
//! ([`Large`]) that no command is slow on because of its size, and stays one. Its record then holds only its number. Streams are
//! such structures from the first entry on ([`stream`]).
//!
//! A command looks at a collection with [`Shard::view`], and changes one between [`Shard::open`] and [`Shard::close`]. What
//! becomes of a large one that is removed is taken apart in slices by later ticks.

pub(crate) mod elements;
pub(crate) mod excerpt;
pub(crate) mod field_ttl;
pub(crate) mod field_ttl_editor;
pub(crate) mod hash;
pub(crate) mod list;
pub(crate) mod members;
pub(crate) mod order;
pub(crate) mod pack;
pub(crate) mod prefetch;
pub(crate) mod ranked;
mod rewrite;
pub(crate) mod set;
pub(crate) mod snapshot_cursor;
pub(crate) mod sorted_set;
pub(crate) mod stream;
mod undo;

use crate::hyperloglog::SPARSE_BYTES_DEFAULT;
use crate::key::{Db, Key};
use crate::modified_keys::Fate;
use crate::shard::{Expiry, Shard};
use crate::storage::heap::{Handle, Heap, Relocation};
use crate::storage::record::{FieldEnds, Kind, Record, Tag};
use field_ttl::{Field, Timed, TimedMembers};
use list::{End, List};
use members::Members;
use order::Direction;
use pack::{Pack, Packer};
use ranked::Ranked;
use stream::{Moments, NodeLimits, Stream};

/// Bytes of elements above which a collection is not packed any more to be carried elsewhere. A log would have it in one entry, and writes
/// a frame of at most 1 GiB.
const CARRIED_BYTES_MAX: usize = if cfg!(test) { 4 << 20 } else { 768 << 20 };

/// A key holds a value of another kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct WrongKind;

/// Above which a collection of a kind is not packed any more. Redis' settings of the same meaning.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PackLimits {
    /// Fields of a hash, and bytes of a field or a value.
    pub hash: (usize, usize),
    /// Members of a set that are all whole numbers.
    pub int_set: usize,
    /// Members of a set, and bytes of one.
    pub set: (usize, usize),
    /// Members of a sorted set, and bytes of one.
    pub sorted_set: (usize, usize),
    /// Elements of a list if positive; else bytes: 4, 8, 16, 32 or 64 KiB for -1 to -5, and for less as for -5.
    pub list: i64,
    /// Bytes of a HyperLogLog that does not have all its registers written out.
    pub hyperloglog: usize,
    /// Of a stream, which is never packed in its record: when a node of its entries is full.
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

/// A collection that is not packed.
pub(crate) enum Large {
    Set(Members),
    Hash(Members),
    /// A hash some of whose fields have deadlines.
    TimedHash(TimedMembers),
    List(List),
    SortedSet(Ranked),
    Stream(Box<Stream>),
}

/// Names a large collection of one shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LargeId(u32);

/// Bytes of the value of a large collection's record.
const ID_BYTES: usize = size_of::<u32>();

impl LargeId {
    /// The value of the record that names it.
    #[inline]
    pub(crate) fn bytes(self) -> [u8; ID_BYTES] {
        self.0.to_le_bytes()
    }

    /// What the record of a large collection says.
    #[inline]
    pub(crate) fn of(record: Record<'_>) -> LargeId {
        LargeId::of_value(record.value())
    }

    /// What the value of such a record says.
    #[inline]
    pub(crate) fn of_value(value: &[u8]) -> LargeId {
        // What else is known of it stands before its number.
        LargeId(u32::from_le_bytes(*value.last_chunk().expect("the number of a large collection")))
    }
}

/// The large collections of one shard, and those on their way out.
#[derive(Default)]
pub(crate) struct Larges {
    slots: Vec<Option<Large>>,
    /// Which database each is in; [`NOWHERE`] if its record is gone.
    homes: Vec<u16>,
    free: Vec<u32>,
    /// Nobody can find them any more.
    doomed: Vec<Large>,
    /// Deleted, but still needed by a snapshot or a savepoint.
    held: Vec<LargeId>,
    /// See [`Shard::guests_mut`].
    guests: Vec<Shard>,
}

/// No database has this number.
const NOWHERE: u16 = u16::MAX;

impl Larges {
    fn insert(&mut self, large: Large) -> LargeId {
        let id = self.free.pop().unwrap_or_else(|| {
            self.slots.push(None);
            self.homes.push(NOWHERE);
            u32::try_from(self.slots.len() - 1).expect("there are fewer collections than bytes of memory")
        });
        self.slots[id as usize] = Some(large);
        LargeId(id)
    }

    /// The record that named it is gone.
    pub(crate) fn doom(&mut self, id: LargeId) {
        self.homes[id.0 as usize] = NOWHERE;
        if self.is_leaving(id) || self.get(id).is_undo_active() {
            return self.held.push(id);
        }
        self.doomed.extend(self.slots[id.0 as usize].take());
        self.free.push(id.0);
    }

    /// The slot with this index, or `None` past the last.
    pub(crate) fn slot_mut(&mut self, index: usize) -> Option<&mut Option<Large>> {
        self.slots.get_mut(index)
    }

    /// Whether there are none.
    pub(crate) fn is_empty(&self) -> bool {
        self.slots.len() == self.free.len()
    }

    /// A record of this database names it from now on, or of none that can be found.
    pub(crate) fn settle(&mut self, id: LargeId, db: Option<Db>) {
        self.homes[id.0 as usize] = db.map_or(NOWHERE, |db| db.0);
    }

    /// Which database it is in.
    pub(crate) fn home(&self, id: LargeId) -> Option<Db> {
        Some(Db(self.homes[id.0 as usize])).filter(|db| db.0 != NOWHERE)
    }

    /// Those of each of two databases are in the other now; without another, in none.
    pub(crate) fn rehouse(&mut self, a: Db, b: Option<Db>) {
        let b = b.map_or(NOWHERE, |b| b.0);
        for home in &mut self.homes {
            *home = match *home {
                home if home == a.0 => b,
                home if home == b && b != NOWHERE => a.0,
                home => home,
            };
        }
    }

    /// Memory of those of each database, added to `totals`. O(n) in how many there are.
    pub(crate) fn add_up(&self, heap: &Heap, totals: &mut [usize]) {
        for (large, home) in self.slots.iter().zip(&self.homes) {
            if let (Some(large), Some(total)) = (large, totals.get_mut(usize::from(*home))) {
                *total += large.bytes(heap);
            }
        }
    }

    /// Memory that they account for beside the heap's own.
    pub(crate) fn directory_bytes(&self) -> usize {
        self.slots.iter().flatten().chain(&self.doomed).map(Large::directory_bytes).sum()
    }

    /// Proves what the rest relies on.
    ///
    /// # Panics
    /// If something is not as it must be.
    pub(crate) fn check(&self, heap: &Heap) {
        self.slots.iter().flatten().for_each(|large| large.check(heap));
        assert_eq!(self.slots.iter().filter(|slot| slot.is_none()).count(), self.free.len(), "numbers that are free");
    }

    /// Memory of those that nobody can find any more, about: their elements'.
    pub(crate) fn removed_bytes(&self) -> usize {
        self.doomed.iter().chain(self.held.iter().map(|id| self.get(*id))).map(Large::element_bytes).sum()
    }

    /// How many that is.
    pub(crate) fn removed_len(&self) -> usize {
        self.doomed.len() + self.held.len()
    }

    /// Whether some wait to be taken apart.
    pub(crate) fn has_doomed(&self) -> bool {
        !self.doomed.is_empty()
    }

    /// Elements that are still to be taken apart.
    pub(crate) fn doomed_len(&self) -> usize {
        self.doomed.iter().map(Large::len).sum()
    }

    #[inline]
    pub(crate) fn get(&self, id: LargeId) -> &Large {
        self.slots[id.0 as usize].as_ref().expect("its record is there")
    }

    #[inline]
    fn get_mut(&mut self, id: LargeId) -> &mut Large {
        self.slots[id.0 as usize].as_mut().expect("its record is there")
    }
}

impl Large {
    /// How many elements; pairs of a hash; entries of a stream and those that are pending.
    #[inline]
    pub(crate) fn len(&self) -> usize {
        match self {
            Large::Set(members) | Large::Hash(members) => members.len(),
            Large::TimedHash(members) => members.len(),
            Large::List(list) => list.len(),
            Large::SortedSet(ranked) => ranked.len(),
            Large::Stream(stream) => stream.weight(),
        }
    }

    /// All of it, packed. O(n).
    pub(crate) fn pack(&self, heap: &Heap) -> Vec<u8> {
        let mut packer = Packer::default();
        match self {
            Large::Set(members) => members.visit(heap, &mut |member, _| packer.push(member)),
            Large::Hash(members) => members.visit(heap, &mut |field, value| packer.push_pair(field, value)),
            Large::TimedHash(members) => return members.pack(heap).finish(),
            Large::List(list) => list.walk(0, End::Tail).for_each(|element| packer.push(element)),
            Large::SortedSet(ranked) => {
                ranked.visit(heap, 0..ranked.len(), Direction::Up, &mut |member, score| packer.push_scored(member, score));
            }
            Large::Stream(stream) => return stream.pack(Moments::Told),
        }
        packer.finish()
    }

    /// Memory that goes when it goes.
    pub(crate) fn bytes(&self, heap: &Heap) -> usize {
        match self {
            Large::Set(members) | Large::Hash(members) => members.bytes(heap),
            Large::TimedHash(members) => members.bytes(heap),
            Large::List(list) => list.bytes(),
            Large::SortedSet(ranked) => ranked.bytes(heap),
            Large::Stream(stream) => stream.bytes(),
        }
    }

    /// Of that, what the elements take. O(1).
    pub(crate) fn element_bytes(&self) -> usize {
        match self {
            Large::Set(members) | Large::Hash(members) => members.record_bytes(),
            Large::TimedHash(timed) => timed.members().record_bytes(),
            Large::List(list) => list.bytes(),
            Large::SortedSet(ranked) => ranked.record_bytes(),
            Large::Stream(stream) => stream.bytes(),
        }
    }

    /// Of that, what is not in the heap.
    fn directory_bytes(&self) -> usize {
        match self {
            Large::Set(members) | Large::Hash(members) => members.directory_bytes(),
            Large::TimedHash(members) => members.directory_bytes(),
            Large::List(list) => list.bytes(),
            Large::SortedSet(ranked) => ranked.directory_bytes(),
            Large::Stream(stream) => stream.bytes(),
        }
    }

    /// Proves what the rest relies on.
    fn check(&self, heap: &Heap) {
        match self {
            Large::Set(members) | Large::Hash(members) => members.check(heap),
            Large::TimedHash(members) => members.check(heap),
            Large::List(list) => list.check(),
            Large::SortedSet(ranked) => ranked.check(heap),
            Large::Stream(stream) => stream.check(),
        }
    }

    /// The elements of a set or a hash.
    #[inline]
    pub(crate) fn members(&self) -> &Members {
        match self {
            Large::Set(members) | Large::Hash(members) => members,
            _ => unreachable!("only sets and hashes are asked for members"),
        }
    }

    /// The same for changing.
    #[inline]
    pub(crate) fn members_mut(&mut self) -> &mut Members {
        match self {
            Large::Set(members) | Large::Hash(members) => members,
            _ => unreachable!("only sets and hashes are asked for members"),
        }
    }

    /// The fields of a hash some of which have deadlines, or are about to.
    pub(crate) fn timed_mut(&mut self) -> &mut TimedMembers {
        if let Large::Hash(members) = self {
            // Without its elements a table is a few words.
            let members = std::mem::replace(members, Members::new(&members.seed()));
            *self = Large::TimedHash(TimedMembers::of(members));
        }
        match self {
            Large::TimedHash(members) => members,
            _ => unreachable!("only fields of hashes have deadlines"),
        }
    }

    /// Defragments a few elements and returns the next cursor, or `None` at the end. The first cursor is zero; any value is safe.
    pub(crate) fn defrag(&mut self, heap: &mut Heap, pass: &mut Relocation, cursor: u64) -> Option<u64> {
        match self {
            Large::Set(members) | Large::Hash(members) => {
                members.reattach_if_small(heap, pass, None);
                members.defrag(heap, pass, cursor, |_, _, _, _| {})
            }
            Large::TimedHash(members) => members.defrag(heap, pass, cursor),
            Large::List(list) => list.defrag(pass, cursor),
            Large::SortedSet(ranked) => ranked.defrag(heap, pass, cursor),
            Large::Stream(stream) => {
                if cursor == 0 && pass.reallocates(size_of::<Stream>()) {
                    let copy = Box::new(std::mem::take(&mut **stream));
                    *stream = copy;
                }
                stream.defrag(pass, cursor)
            }
        }
    }

    /// Takes about so many elements apart. How many; none when nothing is left.
    fn free_some(&mut self, heap: &mut Heap, budget: usize) -> usize {
        match self {
            Large::Set(members) | Large::Hash(members) => members.free_some(heap, budget),
            Large::TimedHash(members) => members.free_some(heap, budget),
            Large::List(list) => list.free_some(heap, budget),
            Large::SortedSet(ranked) => ranked.free_some(heap, budget),
            Large::Stream(stream) => {
                let before = stream.bytes();
                let freed = stream.free_some(budget);
                heap.note_directory(before, stream.bytes());
                freed
            }
        }
    }
}

/// A collection seen in place.
#[derive(Clone, Copy)]
pub(crate) enum View<'a> {
    Packed(Pack<'a>),
    Large(&'a Large, &'a Heap),
    /// A hash some of whose fields have deadlines.
    Timed(Timed<'a>),
}

impl View<'_> {
    /// How many elements; pairs of a hash.
    pub(crate) fn len(&self) -> usize {
        match self {
            View::Packed(pack) => pack.len(),
            View::Large(large, _) => large.len(),
            View::Timed(timed) => timed.len(),
        }
    }

    /// Shows the elements of a list, in order, or the members of a set.
    pub(crate) fn visit(&self, visit: &mut dyn FnMut(&[u8])) {
        match self {
            View::Packed(pack) => pack.iter().for_each(visit),
            View::Large(Large::Set(members), heap) => members.visit(heap, &mut |member, _| visit(member)),
            View::Large(Large::List(list), _) => list.walk(0, End::Tail).for_each(visit),
            View::Large(..) | View::Timed(_) => unreachable!("others have more than elements"),
        }
    }

    /// Shows the fields of a hash.
    pub(crate) fn visit_fields(&self, visit: &mut dyn FnMut(Field<'_>)) {
        match self {
            View::Packed(pack) => pack.pairs().for_each(|(name, value)| visit(Field { name, value, deadline: None })),
            View::Large(Large::Hash(members), heap) => members.visit(heap, &mut |name, value| visit(Field { name, value, deadline: None })),
            View::Large(..) => unreachable!("only a hash has fields"),
            View::Timed(timed) => timed.visit(visit),
        }
    }

    /// Shows the members of a sorted set and their scores, in order.
    pub(crate) fn visit_scored(&self, visit: &mut dyn FnMut(&[u8], f64)) {
        match self {
            View::Packed(pack) => pack.scored().for_each(|(member, score)| visit(member, score)),
            View::Large(Large::SortedSet(ranked), heap) => ranked.visit(heap, 0..ranked.len(), Direction::Up, visit),
            View::Large(..) | View::Timed(_) => unreachable!("only a sorted set has scores"),
        }
    }
}

/// A collection that is being changed.
pub(crate) enum Open {
    /// A copy of its packed bytes, `None` if there was no such key. [`Shard::close`] puts them back.
    Packed(Option<Vec<u8>>),
    /// Changed in place, see [`Shard::large_mut`].
    Large(OpenLarge),
}

/// A large collection that is being changed, and the record that names it, which stays where it is meanwhile: so it is looked up
/// once for each command.
#[derive(Clone, Copy)]
pub(crate) struct OpenLarge {
    pub(crate) id: LargeId,
    pub(crate) record: Handle,
}

impl Shard {
    /// Up to which size collections are packed. Those that are not packed any more stay as they are.
    pub fn set_pack_limits(&mut self, limits: PackLimits) {
        self.pack_limits = limits;
    }

    /// Reads a collection for a client: counts a hit or a miss and marks it as used. `None` if there is no such key.
    ///
    /// # Errors
    /// If the key holds something else.
    pub(crate) fn view(&mut self, db: Db, key: &Key<'_>, kind: Kind, now: u64) -> Result<Option<View<'_>>, WrongKind> {
        let Some(handle) = self.read_handle(db, key, now) else { return Ok(None) };
        let record = self.record(handle);
        if record.kind() != kind {
            return Err(WrongKind);
        }
        Ok(Some(self.view_or_guest(db, key, record, now)))
    }

    /// The same without a trace.
    pub(crate) fn peek_view(&self, db: Db, key: &Key<'_>, kind: Kind, now: u64) -> Result<Option<View<'_>>, WrongKind> {
        let Some(record) = self.live_record(db, key, now) else { return Ok(None) };
        if record.kind() != kind {
            return Err(WrongKind);
        }
        Ok(Some(self.view_or_guest(db, key, record, now)))
    }

    /// The collection that a record of this shard is, or names.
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

    /// The hash with deadlines that a record of this shard is, or names.
    fn timed_of<'s>(&'s self, record: Record<'s>, now: u64) -> Timed<'s> {
        if !record.tag().is_large() {
            let (_, packed) = FieldEnds::take(record.value()).expect("what every hash of this form begins with");
            return Timed::packed(Pack::trusted(packed), now);
        }
        match self.larges.get(LargeId::of(record)) {
            Large::TimedHash(members) => Timed::large(members, &self.heap, now),
            _ => unreachable!("the record says that its fields have deadlines"),
        }
    }

    /// Begins to change a collection, which may not be there yet. Nothing else may happen to the shard before
    /// [`Shard::close`], except to what this returns.
    ///
    /// # Errors
    /// If the key holds something else.
    #[inline]
    pub(crate) fn open(&mut self, db: Db, key: &Key<'_>, kind: Kind, now: u64) -> Result<Open, WrongKind> {
        let found = self.locate_live(db, key, now).map(|(_, handle)| handle);
        self.open_at(found, db, key, kind)
    }

    /// The same where it is known which live record the key has, if it has one.
    #[inline]
    pub(crate) fn open_at(&mut self, found: Option<Handle>, db: Db, key: &Key<'_>, kind: Kind) -> Result<Open, WrongKind> {
        let Some(handle) = found else { return Ok(Open::Packed(None)) };
        let record = self.record(handle);
        if record.kind() != kind {
            return Err(WrongKind);
        }
        if !record.tag().is_large() {
            return Ok(Open::Packed(Some(record.value().to_vec())));
        }
        let id = LargeId::of(record);
        self.leave_before_change(db, key);
        Ok(Open::Large(OpenLarge { id, record: handle }))
    }

    /// A large collection, for reading, and the heap that its elements are in.
    #[inline]
    pub(crate) fn large(&self, id: LargeId) -> (&Large, &Heap) {
        (self.larges.get(id), &self.heap)
    }

    /// A large collection that was opened, and what changing it takes.
    #[inline]
    pub(crate) fn large_mut(&mut self, id: LargeId) -> (&mut Large, &mut Heap) {
        (self.larges.get_mut(id), &mut self.heap)
    }

    /// Changes a large collection with this tag where it is; `found` is the live record of its key. `None`, and nothing has happened, if it
    /// is packed or something else: what there is to open and to close for any collection is more than one element takes. `change` also says
    /// whether it has changed anything.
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
        let open = OpenLarge { id: LargeId::of(record), record: handle };
        self.leave_before_change(db, key);
        let (large, heap) = self.large_mut(open.id);
        let (result, has_changed) = change(large, heap);
        if has_changed {
            self.close_large(db, key, open, now);
        }
        Some(result)
    }

    /// Ends a change of a packed collection that has changed something: puts the bytes, or removes the key if nothing is left.
    /// The deadline stays. What it held must not have been large.
    pub(crate) fn close(&mut self, db: Db, key: &Key<'_>, kind: Kind, packed: &[u8], now: u64) {
        if Pack::trusted(packed).len() == 0 {
            self.delete(db, key, now);
        } else {
            self.put(db, key, kind, packed, Expiry::Keep, now);
        }
    }

    /// Ends a change of a packed collection that has become a large one. The deadline stays.
    pub(crate) fn close_as_large(&mut self, db: Db, key: &Key<'_>, kind: Kind, large: Large, now: u64) {
        let id = self.larges.insert(large);
        self.put_tagged(db, key, Tag::large(kind), &id.bytes(), Expiry::Keep, now);
    }

    /// Ends a change of a large collection that has changed something: it counts as used, and its key is removed if nothing
    /// is left.
    #[inline]
    pub(crate) fn close_large(&mut self, db: Db, key: &Key<'_>, open: OpenLarge, now: u64) {
        debug_assert_eq!(self.locate_live(db, key, now).map(|(_, handle)| handle), Some(open.record), "the record has moved meanwhile");
        if self.larges.get(open.id).len() == 0 {
            self.delete(db, key, now);
        } else {
            self.note_change_at(db, key, open.record, Fate::Written, now);
        }
    }

    /// Whether a key can be given away in one piece, by [`Shard::export`] or as the payload of `DUMP`: all but the very longest
    /// collections can, and what is absent.
    pub fn is_portable(&self, db: Db, key: &Key<'_>, now: u64) -> bool {
        self.value_bytes(db, key, now) <= CARRIED_BYTES_MAX
    }

    /// About how many bytes a key's value has; none if there is no such key. O(1).
    pub fn value_bytes(&self, db: Db, key: &Key<'_>, now: u64) -> usize {
        let Some(record) = self.live_record(db, key, now) else { return 0 };
        if record.tag().is_large() { self.larges.get(LargeId::of(record)).element_bytes() } else { record.value().len() }
    }

    /// The value that a record would have if its large collection were packed, if it is one.
    pub(crate) fn flattened(&self, record: Record<'_>) -> Option<Vec<u8>> {
        let packed = record.tag().is_large().then(|| self.larges.get(LargeId::of(record)).pack(&self.heap))?;
        Some(if record.tag().is_timed() { field_ttl::value_of(&packed) } else { packed })
    }

    /// Makes a large hash of packed fields with deadlines, if there are too many or too long ones for a record. The bytes were
    /// checked.
    pub(crate) fn unpacked_timed(&mut self, packed: &[u8]) -> Option<LargeId> {
        let pack = Pack::trusted(packed);
        let (count_max, bytes_max) = self.pack_limits.hash;
        if pack.len() <= count_max && field_ttl::fields(&pack).all(|field| field.name.len().max(field.value.len()) <= bytes_max) {
            return None;
        }
        let members = TimedMembers::of_fields(field_ttl::fields(&pack), &self.config.key_seed, &mut self.heap);
        Some(self.larges.insert(Large::TimedHash(members)))
    }

    /// Makes a large collection of packed elements, if there are too many or too long ones for a record. The bytes were checked.
    pub(crate) fn unpacked(&mut self, kind: Kind, packed: &[u8]) -> Option<LargeId> {
        if kind == Kind::Stream {
            let stream = Box::new(Stream::unpack(packed, self.pack_limits.stream).expect("the caller has checked it"));
            self.heap.note_directory(0, stream.bytes());
            return Some(self.larges.insert(Large::Stream(stream)));
        }
        let pack = Pack::trusted(packed);
        let fits = match kind {
            Kind::String | Kind::Stream => true,
            Kind::Set => self.pack_limits.fits_set(&pack),
            Kind::Hash => self.pack_limits.fits_hash(&pack),
            Kind::List => self.pack_limits.fits_list(pack.len(), packed.len()),
            Kind::SortedSet => self.pack_limits.fits_sorted_set(&pack),
        };
        if fits {
            return None;
        }
        let large = self.large_of(kind, &pack);
        Some(self.larges.insert(large))
    }

    fn large_of(&mut self, kind: Kind, pack: &Pack<'_>) -> Large {
        match kind {
            Kind::String | Kind::Stream => unreachable!("they are not made of elements"),
            Kind::Set => Large::Set(Members::of(pack.iter().map(|member| (member, &b""[..])), self)),
            Kind::Hash => Large::Hash(Members::of(pack.pairs(), self)),
            Kind::List => Large::List(List::of(pack.iter(), &mut self.heap)),
            Kind::SortedSet => Large::SortedSet(Ranked::of(pack.scored(), self)),
        }
    }

    /// Puts the first elements of a collection of which more come, replacing whatever was there.
    pub(crate) fn import_part(&mut self, db: Db, key: &Key<'_>, part: Record<'_>, now: u64) {
        let expiry = part.deadline().map_or(Expiry::Never, Expiry::At);
        if part.kind() == Kind::Stream {
            self.put_packed(db, key, Kind::Stream, part.value(), expiry, now);
        } else if let Some((ends, packed)) = FieldEnds::take(part.value()).filter(|_| part.tag().is_timed()) {
            let fields = field_ttl::fields(&Pack::trusted(packed));
            let members = TimedMembers::of_fields(fields, &self.config.key_seed, &mut self.heap);
            let id = self.larges.insert(Large::TimedHash(members));
            self.put_tagged(db, key, Tag::TIMED_HASH.with_large(true), &[&ends.bytes()[..], &id.bytes()].concat(), expiry, now);
        } else {
            let large = self.large_of(part.kind(), &Pack::trusted(part.value()));
            let id = self.larges.insert(large);
            self.put_tagged(db, key, Tag::large(part.kind()), &id.bytes(), expiry, now);
        }
        self.set_access(db, key, part.access());
    }

    /// Adds elements to it. `false` if it is not there, of another kind, or has one of them: then what it holds is of no use.
    pub(crate) fn import_more(&mut self, db: Db, key: &Key<'_>, part: Record<'_>, now: u64) -> bool {
        self.indexing.note_key(db, key.bytes);
        let Some(record) = self.live_record(db, key, 0).filter(|record| record.tag() == part.tag().with_large(true)) else { return false };
        let (id, pack, limits) = (LargeId::of(record), part.elements(), self.pack_limits.stream);
        let (large, heap) = self.large_mut(id);
        match large {
            Large::Set(members) => pack.iter().all(|member| members.set(heap, member, b"")),
            Large::Hash(members) => pack.pairs().all(|(field, value)| members.set(heap, field, value)),
            Large::TimedHash(members) => {
                let are_new = field_ttl::fields(&pack).all(|field| members.set(heap, field.name, field.value, field.deadline));
                let found = self.locate(db, key).expect("just seen");
                self.renew_ends(db, key.partition(), found, id, now);
                are_new
            }
            Large::Stream(stream) => {
                let before = stream.bytes();
                let is_next = stream.take_in(part.value(), limits).is_some();
                heap.note_directory(before, stream.bytes());
                is_next
            }
            Large::SortedSet(ranked) => pack.scored().all(|(member, score)| ranked.append(heap, member, score)),
            Large::List(list) => {
                pack.iter().for_each(|element| list.push(heap, End::Tail, element));
                true
            }
        }
    }

    /// A part of a stream that nobody can find any more.
    pub(crate) fn doom_stream_part(&mut self, part: Stream) {
        self.heap.note_directory(0, part.bytes());
        self.doom_part(Large::Stream(Box::new(part)));
    }

    /// A part of a large collection that nobody can find any more.
    pub(crate) fn doom_part(&mut self, part: Large) {
        self.larges.doomed.push(part);
    }

    /// Takes large collections apart that nobody can find any more. How many elements were touched.
    pub(crate) fn free_doomed_larges(&mut self, budget: usize) -> usize {
        let mut done = 0;
        while done < budget {
            let Some(large) = self.larges.doomed.last_mut() else { break };
            match large.free_some(&mut self.heap, budget - done) {
                0 => {
                    // An empty table may still have room.
                    let left = large.directory_bytes();
                    self.heap.note_directory(left, 0);
                    self.larges.doomed.pop();
                }
                freed => done += freed,
            }
        }
        done
    }
}

impl PackLimits {
    /// Whether a hash stays packed.
    pub(crate) fn fits_hash(&self, pack: &Pack<'_>) -> bool {
        let (count_max, bytes_max) = self.hash;
        pack.len() <= count_max && pack.iter().all(|element| element.len() <= bytes_max)
    }

    /// Whether a set does.
    pub(crate) fn fits_set(&self, pack: &Pack<'_>) -> bool {
        let (count_max, bytes_max) = self.set;
        (pack.len() <= count_max && pack.iter().all(|member| member.len() <= bytes_max)) || self.fits_int_set(pack)
    }

    /// Whether a list of so many elements and so many packed bytes does.
    pub(crate) fn fits_list(&self, count: usize, bytes: usize) -> bool {
        /// Of a list that is limited by its elements, which may be long.
        const BYTES_MAX: usize = 8 << 10;
        match usize::try_from(self.list) {
            Ok(count_max) => count <= count_max.max(1) && bytes <= BYTES_MAX,
            Err(_) => bytes <= 2048 << self.list.clamp(-5, -1).unsigned_abs(),
        }
    }

    /// Whether a sorted set does.
    pub(crate) fn fits_sorted_set(&self, pack: &Pack<'_>) -> bool {
        let (count_max, bytes_max) = self.sorted_set;
        pack.len() <= count_max && pack.scored().all(|(member, _)| member.len() <= bytes_max)
    }

    /// Whether a set is one of few whole numbers.
    pub(crate) fn fits_int_set(&self, pack: &Pack<'_>) -> bool {
        pack.len() <= self.int_set && pack.iter().all(is_whole_number)
    }
}

/// Whether a member is a number that Redis keeps as one.
fn is_whole_number(member: &[u8]) -> bool {
    crate::number::parse_i64(member).is_some()
}
