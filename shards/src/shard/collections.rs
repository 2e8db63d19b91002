//! Looks up, opens and stores a shard's [collections](crate::collection), whatever their type.
//!
//! A command reads a collection with [`Shard::view`] and modifies one between [`Shard::open`] and
//! [`Shard::close`], usually through one of the [editors](super::editors).

use super::{Expiry, Shard};
use crate::collection::compact;
use crate::collection::pack::Pack;
use crate::collection::packed_elements::SPARE_BYTES;
use crate::collection::stream::Stream;
use crate::collection::{Large, LargeId, PackLimits, View, WrongKind};
use crate::key::{Db, Key};
use crate::modified_keys::Fate;
use crate::rdb::Restored;
use crate::storage::heap::{Handle, Heap};
use crate::storage::record::{Kind, Record, Tag};
use crate::value::{Stored, Type, UnpackContext, ValueType, with_large, with_type};
use std::borrow::Cow;

/// The largest collection, in element bytes, that can be packed for export. It must fit in one WAL
/// entry, and a frame is at most 1 GiB.
const PORTABLE_BYTES_MAX: usize = if cfg!(test) { 4 << 20 } else { 768 << 20 };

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

    /// Sets the window that a stream gets with its first idempotent message, unless it has one.
    pub fn set_idmp_window(&mut self, window: crate::IdmpWindow) {
        assert!(window.is_valid());
        self.idmp_window = window;
    }

    pub fn idmp_window(&self) -> crate::IdmpWindow {
        self.idmp_window
    }

    #[inline]
    pub(crate) fn pack_limits(&self) -> &PackLimits {
        &self.pack_limits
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
        if !record.is(kind) {
            return Err(WrongKind);
        }
        Ok(Some(self.view_or_foreign(db, key, record, kind, now)))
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
        if !record.is(kind) {
            return Err(WrongKind);
        }
        Ok(Some(self.view_or_foreign(db, key, record, kind, now)))
    }

    /// The collection that a record of this shard holds or refers to.
    pub(crate) fn view_of<'s>(&'s self, record: Record<'s>, now: u64) -> View<'s> {
        View::of(record, &self.larges, &self.heap, now)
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
        if !record.is(kind) {
            return Err(WrongKind);
        }
        if !record.tag().is_large() {
            // A cold value comes back as text.
            let is_cold = self.raw_record(handle).is_stub();
            let compacted = is_cold.then(|| compact::compacted(record.tag(), record.value()));
            let copy = compacted.flatten().unwrap_or_else(|| {
                let mut copy = Vec::with_capacity(record.value().len() + SPARE_BYTES);
                copy.extend_from_slice(record.value());
                copy
            });
            return Ok(Open::Packed(Some(copy)));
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
            self.residency.value_len(record)
        }
    }

    /// A record of this shard with what it refers to. It must not be a stub.
    pub(super) fn value_of<'s>(&'s self, record: Record<'s>, now: u64) -> Stored<'s> {
        Stored {
            larges: &self.larges,
            heap: &self.heap,
            limits: &self.pack_limits,
            record,
            now,
        }
    }

    /// The value of a live key, without side effects.
    pub(crate) fn stored(&self, db: Db, key: &Key<'_>, now: u64) -> Option<Stored<'_>> {
        Some(self.value_of(self.live_record(db, key, now)?, now))
    }

    /// The tag and value that a validated external value gets in this shard: the large form if it
    /// exceeds the pack limits, or else the compact one. `None` if it stays as it is.
    #[inline]
    pub(crate) fn convert_for_memory(&mut self, tag: Tag, value: &[u8]) -> Option<(Tag, Vec<u8>)> {
        let value_type = Type::identify(tag, value).expect("the caller validated the value");
        let fits =
            with_type!(value_type, T => T::fits(value_type.split(value).1, &self.pack_limits));
        if fits {
            compact::compacted(tag, value).map(|value| (tag, value))
        } else {
            Some((tag.with_large(true), self.unpack(value_type, value)))
        }
    }

    /// Builds the large form of a record's validated value. Returns the value of a record that
    /// refers to it.
    pub(super) fn unpack(&mut self, value_type: Type, value: &[u8]) -> Vec<u8> {
        let (prefix, packed) = value_type.split(value);
        let context = UnpackContext {
            heap: &mut self.heap,
            key_seed: &self.config.key_seed,
            limits: &self.pack_limits,
        };
        let large = value_type.unpack(packed, context);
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
        // The earlier parts may have been moved to make room.
        self.restore_large(db, key, 0, 0);
        let Some(record) = self
            .live_record(db, key, 0)
            .filter(|record| record.tag() == part.tag().with_large(true))
        else {
            return false;
        };
        let id = LargeId::of(record);
        let (_, packed) = Type::of(part).split(part.value());
        let limits = self.pack_limits;
        let (large, heap) = self.large_mut(id);
        let is_next = with_large!(large, large: T => T::append_part(large, packed, heap, &limits));
        if part.tag().is_timed() {
            let found = self.locate(db, key).expect("the key was just found");
            self.update_field_ends(db, key.partition(), found, id, now);
        }
        is_next
    }

    /// Schedules an unreachable part of a stream to be freed.
    pub(crate) fn free_stream_part_later(&mut self, part: Stream) {
        self.larges
            .adopt_and_free_later(&mut self.heap, Some(Large::Stream(Box::new(part))));
    }

    /// Schedules an unreachable part of a large collection to be freed.
    pub(crate) fn free_part_later(&mut self, part: Large) {
        self.larges.free_part_later(part);
    }

    /// The name that `TYPE` reports for a live key. Unlike [`Kind`], it distinguishes the extension
    /// types.
    pub fn type_name(&self, db: Db, key: &Key<'_>, now: u64) -> Option<&'static str> {
        self.live_raw_record(db, key, now)
            .map(|record| Type::of(record).kind().name())
    }

    /// Stores a value that was decoded with this shard's pack limits.
    pub(crate) fn put_restored(
        &mut self,
        db: Db,
        key: &Key<'_>,
        value: Restored<'_>,
        expiry: Expiry,
        now: u64,
    ) {
        match value {
            Restored::Packed(value_type, packed) => {
                self.put_value(db, key, (value_type, packed), expiry, now);
            }
            Restored::Compact(kind, value) => {
                self.put_tagged(db, key, Tag::of(kind), &value, expiry, now);
            }
            Restored::Stream(stream) => {
                self.heap.note_directory(0, stream.bytes());
                let id = self.larges.insert(Large::Stream(stream));
                self.put_tagged(db, key, Tag::large(Kind::Stream), &id.bytes(), expiry, now);
            }
        }
    }

    /// Stores a validated packed value, in the large form if it exceeds the pack limits.
    pub(crate) fn put_value(
        &mut self,
        db: Db,
        key: &Key<'_>,
        (value_type, packed): (Type, Cow<'_, [u8]>),
        expiry: Expiry,
        now: u64,
    ) {
        self.put_packed_as(
            db,
            key,
            value_type.tag(),
            &value_type.with_prefix(packed),
            expiry,
            now,
        );
    }
}

#[cfg(test)]
impl Shard {
    pub(crate) fn larges(&self) -> &crate::collection::Larges {
        &self.larges
    }

    pub(crate) fn free_pending_larges(&mut self, budget: usize) {
        self.larges.free_pending(&mut self.heap, budget);
    }
}
