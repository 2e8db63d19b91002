//! Excerpts: as much of a value as one cross-shard command needs.
//!
//! A command whose keys depend on each other runs on a scratch shard that holds their excerpts. An
//! excerpt is never much larger than what the command reads on a single shard, so its complexity
//! does not depend on where the keys are.

use super::list::{End, List};
use super::pack::Packer;
use super::{Large, LargeId, Larges, View};
use crate::command::properties::{Inputs, Properties, Transfer};
use crate::command::{Category, Command, Keys, Spread, keys_of, sort, streams};
use crate::key::{Db, Key};
use crate::shard::{Deadline, Expiry, Kind, Shard};
use crate::storage::record::Record;
use wire::Args;

/// `RENAME` and `COPY` export a longer string only once they are known to succeed.
const EAGER_COPY_BYTES_MAX: usize = 16 * 1024;

/// What a command needs of an existing key.
#[derive(Clone, Debug)]
pub struct Excerpt {
    content: Content,
    expires_at: Option<Deadline>,
    /// The memory of the whole key.
    memory_bytes: usize,
}

#[derive(Clone, Debug)]
enum Content {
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

/// Whether the command uses the key's value, as opposed to replacing it or testing its existence.
fn reads_value(command: &Command, args: Args<'_>, key: &[u8]) -> bool {
    let mut keys = keys_of(command, args).map(|index| args.get(index));
    match command.properties().inputs {
        _ if command.spread == Spread::First => false,
        Inputs::All => true,
        Inputs::None => false,
        Inputs::First => key == args.get(1),
        Inputs::AfterFirst => keys.next() != Some(key) || keys.any(|source| source == key),
        Inputs::FirstAndPatterns => key == args.get(1) || sort::names_by_pattern(args),
    }
}

fn elements<'a>(kind: Kind, elements: impl Iterator<Item = &'a [u8]>) -> Content {
    let mut packer = Packer::default();
    elements.for_each(|element| packer.push(element));
    Content::Elements(kind, packer.finish())
}

impl Larges {
    fn can_change_shard(&self, id: LargeId) -> bool {
        !self.is_in_snapshot(id)
            && !self.trimmed.contains(&id)
            && !self.get(id).is_undo_active()
            && self
                .members(id)
                .is_none_or(|members| members.store.is_detached())
    }
}

impl Shard {
    /// What a multi-key command needs of `key`. `None` if it does not exist or, for `XREADGROUP`,
    /// lacks the consumer group.
    pub fn excerpt(
        &self,
        command: &Command,
        args: Args<'_>,
        db: Db,
        key: &Key<'_>,
        now: u64,
    ) -> Option<Excerpt> {
        let found = self.peek_metadata(db, key, now)?;
        if command.keys == Keys::Streams {
            self.stream(self.find_stream(db, key, now).ok()??)
                .group(streams::group_name(args)?)?;
        }
        let is_on_strings = [Category::String, Category::Bitmap, Category::Hyperloglog]
            .into_iter()
            .any(|of| command.categories_own.has(of));
        let Properties {
            transfer, inputs, ..
        } = *command.properties();
        let takes_any_type = matches!(transfer, Transfer::Copy | Transfer::Rename)
            || inputs == Inputs::FirstAndPatterns;
        let content = match (transfer, found.kind) {
            _ if !reads_value(command, args, key.bytes) => Content::Opaque,
            (Transfer::Copy | Transfer::Rename, _)
                if found.is_large || self.value_bytes(db, key, now) > EAGER_COPY_BYTES_MAX =>
            {
                Content::Deferred
            }
            (Transfer::Member, Kind::Set) => {
                let (set, member) = (self.peek_set(db, key, now).ok()??, args.get(3));
                // One filler stands for all other members, so that the excerpt becomes empty only
                // if the set does.
                let (has_member, filler): (_, &[u8]) = (
                    set.contains(member),
                    if member == b"a" { b"b" } else { b"a" },
                );
                let members = [
                    has_member.then_some(member),
                    (set.len() > usize::from(has_member)).then_some(filler),
                ];
                elements(Kind::Set, members.into_iter().flatten())
            }
            (_, Kind::List) if command.spread == Spread::Move => self.list_ends(db, key, now)?,
            _ if transfer == Transfer::Member || command.spread == Spread::Move => Content::Opaque,
            (_, Kind::String) if is_on_strings || takes_any_type => {
                Content::Record(self.export(db, key, now)?)
            }
            (_, Kind::Stream)
                if !is_on_strings && self.live_record(db, key, now)?.tag().is_extension() =>
            {
                Content::Record(self.export(db, key, now)?)
            }
            (_, kind) if is_on_strings || matches!(kind, Kind::String | Kind::Stream) => {
                Content::Opaque
            }
            (_, kind) if found.is_large => Content::InPlace(kind),
            _ => Content::Record(self.export(db, key, now)?),
        };
        Some(Excerpt {
            content,
            expires_at: found.deadline,
            memory_bytes: self.memory_of(db, key, now),
        })
    }

    /// Call before [`Shard::excerpt`]. Evicts the key if the command needs its value and that is
    /// unreadable. Returns whether it did.
    #[doc(hidden)]
    pub fn evict_unreadable_input(
        &mut self,
        command: &Command,
        args: Args<'_>,
        db: Db,
        key: &[u8],
        now: u64,
    ) -> bool {
        // The first key that exists is read later, by its owner.
        self.spills()
            && (command.spread == Spread::First || reads_value(command, args, key))
            && self.evict_unreadable_key(db, key, now)
    }

    /// The first and last element of a list.
    fn list_ends(&self, db: Db, key: &Key<'_>, now: u64) -> Option<Content> {
        let view = self.peek_view(db, key, Kind::List, now).ok()??;
        let ends = match view {
            View::Large(Large::List(list), _) => {
                [0, list.len() - 1].map(|index| list.walk(index, End::Tail).next())
            }
            View::Packed(pack) => [pack.iter().next(), pack.iter().last()],
            _ => unreachable!("the key holds a list"),
        };
        Some(elements(
            Kind::List,
            ends.into_iter().flatten().take(view.len()),
        ))
    }

    /// Stores an excerpt in a scratch shard.
    ///
    /// # Panics
    /// If the exporting shard was corrupt.
    pub fn put_excerpt(&mut self, db: Db, key: &Key<'_>, excerpt: &Excerpt, now: u64) {
        let (expiry, mut placeholder) = (
            excerpt.expires_at.map_or(Expiry::Never, Expiry::At),
            Packer::default(),
        );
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
        &mut self.larges.foreign_shards
    }

    /// The collection under `key`, whose record in this shard is `record`.
    #[inline]
    pub(super) fn view_or_foreign<'s>(
        &'s self,
        db: Db,
        key: &Key<'_>,
        record: Record<'s>,
        now: u64,
    ) -> View<'s> {
        if !self.larges.foreign_shards.is_empty()
            && let Some(view) = self.foreign_view(db, key, record.kind(), now)
        {
            return view;
        }
        self.view_of(record, now)
    }

    #[cold]
    fn foreign_view(&self, db: Db, key: &Key<'_>, kind: Kind, now: u64) -> Option<View<'_>> {
        self.larges
            .foreign_shards
            .iter()
            .find_map(|foreign_shard| foreign_shard.peek_view(db, key, kind, now).ok()?)
    }

    /// Stores the value of `from` in `source` under `to`, with the expiry time of the record
    /// `placeholder`. Returns the bytes copied.
    ///
    /// With `is_move`, the caller must delete `from` next. A list, a stream or a detached
    /// collection then changes owner in O(1), unless a snapshot still has to write it.
    ///
    /// # Panics
    /// If `from` does not exist.
    pub fn carry_from(
        &mut self,
        source: &mut Shard,
        [from, to]: [(Db, Key<'_>); 2],
        placeholder: &[u8],
        is_move: bool,
        now: u64,
    ) -> usize {
        let expiry = Record::trusted(placeholder)
            .deadline()
            .map_or(Expiry::Never, Expiry::At);
        if is_move {
            source.before_change(from.0, &from.1);
        }
        let record = source
            .live_record(from.0, &from.1, now)
            .expect("the source exists");
        let (tag, access, mut copied) = (record.tag(), record.access(), 0);
        if is_move && tag.is_large() && source.larges.can_change_shard(LargeId::of(record)) {
            let (id, mut value) = (LargeId::of(record), record.value().to_vec());
            if let Some(members) = source.larges.members(id) {
                members
                    .store
                    .transfer_accounting(&mut source.heap, &mut self.heap);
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
            let packed = source.flattened(record);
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
