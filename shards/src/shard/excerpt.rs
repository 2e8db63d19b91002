//! Excerpts: as much of a value as one cross-shard command needs.
//!
//! A command whose keys depend on each other runs on a scratch shard that holds their excerpts. An
//! excerpt is never much larger than what the command reads on a single shard, so its complexity
//! does not depend on where the keys are.

use super::{Deadline, Expiry, Kind, Shard};
use crate::collection::list::List;
use crate::collection::pack::Packer;
use crate::collection::{Large, LargeId, View};
use crate::key::{Db, Key};
use crate::modified_keys::Fate;
use crate::storage::record::Record;

/// What a command needs of an existing key.
#[derive(Clone, Debug)]
pub struct Excerpt {
    content: Content,
    type_name: &'static str,
    expires_at: Option<Deadline>,
    /// The memory of the whole key.
    memory_bytes: usize,
}

#[derive(Clone, Debug)]
pub(crate) enum Content {
    /// The whole record.
    Record(Vec<u8>),
    /// Some elements, packed.
    Elements(Kind, Vec<u8>),
    /// Nothing: the command overwrites the key, tests its existence or rejects its type.
    Opaque,
    /// A large collection that is read in its own shard; see [`Shard::guests_mut`].
    InPlace(Kind),
    /// The large source of `RENAME` or `COPY`; see [`Shard::carry_from`].
    Deferred,
}

impl Excerpt {
    pub(crate) fn new(
        content: Content,
        type_name: &'static str,
        expires_at: Option<Deadline>,
        memory_bytes: usize,
    ) -> Excerpt {
        Excerpt {
            content,
            type_name,
            expires_at,
            memory_bytes,
        }
    }

    /// What `TYPE` returns for the key. Its placeholder may have another type.
    pub fn type_name(&self) -> &'static str {
        self.type_name
    }

    /// Whether the command needs access to the key's shard.
    pub fn needs_shard(&self) -> bool {
        matches!(self.content, Content::InPlace(_) | Content::Deferred)
    }

    /// Whether the command moves or copies a placeholder, which [`Shard::carry_from`] must replace.
    pub fn is_deferred(&self) -> bool {
        matches!(self.content, Content::Deferred)
    }

    /// The bytes that were copied out of the shard.
    pub fn size_bytes(&self) -> usize {
        if let Content::Record(bytes) | Content::Elements(_, bytes) = &self.content {
            bytes.len()
        } else {
            0
        }
    }
}

impl Shard {
    /// Stores an excerpt in a scratch shard.
    ///
    /// # Panics
    /// If the exporting shard was corrupt.
    pub fn put_excerpt(&mut self, db: Db, key: &Key<'_>, excerpt: &Excerpt, now: u64) {
        let expiry = excerpt.expires_at.map_or(Expiry::Never, Expiry::At);
        let mut placeholder = Packer::default();
        if let Some(headroom) = &mut self.headroom {
            headroom.note_original(db, key.bytes, excerpt.memory_bytes);
        }
        match &excerpt.content {
            Content::Record(record) => self
                .import(db, key, record, now)
                .expect("a shard exported it"),
            Content::Elements(kind, packed) => self.put_packed(db, key, *kind, packed, expiry, now),
            Content::InPlace(kind) => self.put(db, key, *kind, &placeholder.finish(), expiry, now),
            Content::Opaque | Content::Deferred => {
                // No multi-key command accepts a hash as its input.
                placeholder.push_pair(b"", b"");
                self.put(db, key, Kind::Hash, &placeholder.finish(), expiry, now);
            }
        }
    }

    /// The shards whose collections a scratch shard reads in place of its own placeholders.
    pub fn guests_mut(&mut self) -> &mut Vec<Shard> {
        &mut self.foreign_shards
    }

    /// The collection under `key`, whose record in this shard is `record`.
    #[inline]
    pub(super) fn view_or_foreign<'s>(
        &'s self,
        db: Db,
        key: &Key<'_>,
        record: Record<'s>,
        kind: Kind,
        now: u64,
    ) -> View<'s> {
        if !self.foreign_shards.is_empty()
            && let Some(view) = self.foreign_view(db, key, kind, now)
        {
            return view;
        }
        self.view_of(record, now)
    }

    #[cold]
    fn foreign_view(&self, db: Db, key: &Key<'_>, kind: Kind, now: u64) -> Option<View<'_>> {
        self.foreign_shards
            .iter()
            .find_map(|foreign_shard| foreign_shard.peek_view(db, key, kind, now).ok()?)
    }

    /// Stores the value of `from` in `source` under `to`, with the expiry time of the record
    /// `placeholder`. Returns the bytes copied.
    ///
    /// With `is_move`, the caller must delete `from` next. A long string, a list, a stream or a
    /// detached collection then changes owner in O(1), unless a snapshot still has to write it.
    ///
    /// # Panics
    /// If `from` does not exist.
    pub fn carry_from(
        &mut self,
        source: &mut Shard,
        keys: [(Db, Key<'_>); 2],
        placeholder: &[u8],
        is_move: bool,
        now: u64,
    ) -> usize {
        let deadline = Record::trusted(placeholder).deadline();
        self.carry(source, keys, deadline, is_move, now)
    }

    /// Like [`Shard::carry_from`], with the source's expiry time.
    pub(crate) fn carry_with_ttl(
        &mut self,
        source: &mut Shard,
        keys: [(Db, Key<'_>); 2],
        is_move: bool,
        now: u64,
    ) {
        let (db, key) = &keys[0];
        let record = source.live_raw_record(*db, key, now);
        let deadline = record.expect("the source exists").deadline();
        self.carry(source, keys, deadline, is_move, now);
    }

    fn carry(
        &mut self,
        source: &mut Shard,
        [from, to]: [(Db, Key<'_>); 2],
        deadline: Option<Deadline>,
        is_move: bool,
        now: u64,
    ) -> usize {
        let expiry = deadline.map_or(Expiry::Never, Expiry::At);
        if is_move && let Some(string) = source.take_long_string(from.0, &from.1, now) {
            source.touch_key(from.0, from.1.bytes, Fate::Removed);
            let access = source.access.clock(now).coarse(string.access);
            let copied = self.put_long_string(to.0, &to.1, string.value, deadline, now);
            self.set_access(to.0, &to.1, access);
            return copied;
        }
        if is_move {
            source.before_change(from.0, &from.1);
        }
        let record = source
            .live_record(from.0, &from.1, now)
            .expect("the source exists");
        let tag = record.tag();
        let access = record.access();
        let mut copied = 0;
        if is_move && tag.is_large() && source.larges.can_change_shard(LargeId::of(record)) {
            let id = LargeId::of(record);
            let mut value = record.value().to_vec();
            if let Some(members) = source.larges.members(id) {
                members.transfer_accounting(&mut source.heap, &mut self.heap);
            }
            let large = std::mem::replace(source.larges.get_mut(id), Large::List(List::default()));
            source.heap.note_directory(large.directory_bytes(), 0);
            self.heap.note_directory(0, large.directory_bytes());
            *value.last_chunk_mut().expect("the value ends with the ID") =
                self.larges.insert(large).bytes();
            self.put_tagged(to.0, &to.1, tag, &value, expiry, now);
        } else if let Some(copy) = source.duplicate(from.0, &from.1, Some(&mut self.heap), now) {
            copied = copy.copied_bytes();
            self.put_duplicate(to.0, &to.1, copy, Some(expiry), now);
        } else {
            let record = source
                .live_record(from.0, &from.1, now)
                .expect("the source exists");
            let packed = source.value_of(record, 0).flattened();
            let value = packed.as_deref().unwrap_or(record.value());
            self.put_packed_as(to.0, &to.1, tag.with_large(false), value, expiry, now);
            copied = value.len();
        }
        self.set_access(to.0, &to.1, source.access.clock(now).coarse(access));
        copied
    }

    /// Takes over the keyspace hits and misses of a scratch shard.
    pub fn adopt_lookup_counts(&mut self, scratch: &mut Shard) {
        self.counts.hits += std::mem::take(&mut scratch.counts.hits);
        self.counts.misses += std::mem::take(&mut scratch.counts.misses);
    }
}
