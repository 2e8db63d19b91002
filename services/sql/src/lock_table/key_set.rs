//! The locks of a transaction that has many, in a few bytes each.
//!
//! Keys are sorted and front-coded, in *chunks* of one table each. Beyond the memory for locks,
//! adjacent chunks are *coarsened*: only their first and last key remain, and stand for every key
//! between them. That makes others wait for rows that the transaction has not locked, but never
//! lets one through.

use super::{Grant, GroupId};
use std::collections::BTreeMap;
use std::ops::Bound;
use store::varint;

/// A lookup decodes one chunk.
const CHUNK_BYTES: usize = 512;
/// Long keys would otherwise get a chunk each.
const CHUNK_LOCKS_MIN: usize = 16;
/// Estimated memory of a chunk beside its keys.
const CHUNK_OVERHEAD_BYTES: usize = 192;
/// How many chunks are coarsened at once. A table with fewer, such as the catalog, stays exact.
const COARSENED_CHUNKS: usize = 16;
/// The client starts each key with this many bytes that identify its table or index.
const TABLE_ID_BYTES: usize = 4;

/// Whether a group of locks has not been released.
pub(super) type IsHeld<'a> = &'a dyn Fn(GroupId) -> bool;

#[derive(Default)]
pub(super) struct KeySet {
    /// By first key. They do not overlap.
    chunks: BTreeMap<Box<[u8]>, Chunk>,
    /// Where coarsening continues.
    hand: Box<[u8]>,
    bytes: usize,
}

struct Chunk {
    last_key: Vec<u8>,
    /// In an exact chunk, the distinct grants that its locks refer to.
    grants: Vec<Grant>,
    /// `shared bytes | suffix length | position of the grant | suffix` for each lock, with the
    /// numbers as varints. A key repeats for each of its grants. It is empty in a coarsened chunk,
    /// where each grant applies to every key.
    locks: Vec<u8>,
    len: usize,
}

/// A grant that a set has for a key.
pub(super) struct Found {
    pub(super) grant: Grant,
    /// Otherwise the transaction may have locked only keys around it.
    pub(super) is_exact: bool,
}

impl KeySet {
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Includes released grants.
    pub(super) fn get(&self, key: &[u8]) -> Vec<Found> {
        let mut found = Vec::new();
        let Some((first_key, chunk)) = self.chunk_around(key) else {
            return found;
        };
        let is_exact = !chunk.is_coarsened();
        if !is_exact {
            found.extend(chunk.grants.iter().map(|&grant| Found { grant, is_exact }));
        }
        chunk.visit(first_key, |own, grant| {
            if own == key {
                found.push(Found { grant, is_exact });
            }
            own <= key
        });
        found
    }

    /// Whether any key from `first` through `last` has a grant, which may have been released.
    pub(super) fn overlaps(&self, first: &[u8], last: &[u8]) -> bool {
        let span = (Bound::Included(first), Bound::Included(last));
        if self.chunks.range::<[u8], _>(span).next().is_some() {
            return true;
        }
        let Some((first_key, chunk)) = self.chunk_around(first) else {
            return false;
        };
        let mut overlaps = chunk.is_coarsened();
        chunk.visit(first_key, |own, _| {
            overlaps = (first..=last).contains(&own);
            own < first
        });
        overlaps
    }

    fn chunk_around(&self, key: &[u8]) -> Option<(&[u8], &Chunk)> {
        let (first_key, chunk) = self.chunks.range::<[u8], _>(through(key)).next_back()?;
        (*key <= *chunk.last_key).then_some((first_key, chunk))
    }

    /// Returns whether that took a new chunk.
    pub(super) fn insert(&mut self, key: &[u8], grant: Grant, is_held: IsHeld<'_>) -> bool {
        let count = self.chunks.len();
        if let Some((first_key, chunk)) = self.chunks.range_mut::<[u8], _>(through(key)).next_back()
        {
            let is_inside = *key <= *chunk.last_key;
            if is_inside && !chunk.is_coarsened() {
                let first_key = first_key.clone();
                self.insert_into(&first_key, key, grant, is_held);
                return self.chunks.len() > count;
            }
            if is_inside || chunk.has_capacity_for(key) {
                self.bytes -= chunk.bytes(first_key);
                if is_inside {
                    add_to_span(&mut chunk.grants, grant, is_held);
                } else {
                    chunk.push(key, grant);
                }
                self.bytes += chunk.bytes(first_key);
                return false;
            }
        }
        // Descending keys would otherwise get a chunk each.
        let next = self.chunks.range::<[u8], _>(from(key)).next();
        match next.filter(|(_, chunk)| chunk.has_capacity_for(key)) {
            Some((first_key, _)) => self.insert_into(&first_key.clone(), key, grant, is_held),
            None => {
                let mut chunk = Chunk::starting_at(key);
                chunk.push(key, grant);
                self.add(key.into(), chunk);
            }
        }
        self.chunks.len() > count
    }

    /// Rewrites an exact chunk, without its released locks.
    fn insert_into(&mut self, first_key: &[u8], key: &[u8], grant: Grant, is_held: IsHeld<'_>) {
        let old = self.remove(first_key);
        let mut new_first_key = None;
        let mut new = Chunk::starting_at(&[]);
        let mut push = |own: &[u8], grant| {
            // Ending a full chunk with the new key lets ascending keys be appended from there.
            if old.is_full() && own > key && new.len > 0 && *new.last_key == *key {
                let first_key = new_first_key.take().expect("it has the new key");
                self.add(
                    first_key,
                    std::mem::replace(&mut new, Chunk::starting_at(&[])),
                );
            }
            if new_first_key.is_none() {
                new_first_key = Some(own.into());
                new.last_key = own.to_vec();
            }
            new.push(own, grant);
        };
        let mut unplaced = Some(grant);
        old.visit(first_key, |own, own_grant| {
            if let Some(grant) = unplaced.take_if(|_| key < own) {
                push(key, grant);
            }
            if is_held(own_grant.group) {
                push(own, own_grant);
            }
            true
        });
        if let Some(grant) = unplaced {
            push(key, grant);
        }
        self.add(new_first_key.expect("the last chunk has a lock"), new);
    }

    /// Replaces the next few adjacent chunks of one table with their span. The time is bounded.
    pub(super) fn coarsen(&mut self, is_held: IsHeld<'_>) {
        let next = self.chunks.range::<[u8], _>(from(&self.hand));
        let mut first_keys =
            Vec::from_iter(next.take(COARSENED_CHUNKS + 1).map(|(key, _)| key.clone()));
        let table = first_keys.first().map(|key| table_of(key));
        let in_table = first_keys.partition_point(|key| Some(table_of(key)) == table);
        let count = in_table.min(COARSENED_CHUNKS);
        // After the last chunk, it starts again with the first.
        self.hand = first_keys.drain(count..).next().unwrap_or_default();
        if count < COARSENED_CHUNKS {
            return;
        }
        let mut span = Chunk::starting_at(&[]);
        for first_key in &first_keys {
            let chunk = self.remove(first_key);
            for grant in chunk.grants {
                add_to_span(&mut span.grants, grant, is_held);
            }
            span.last_key = chunk.last_key;
        }
        self.add(first_keys.swap_remove(0), span);
    }

    /// Frees one chunk of a set that has been released. Returns false if there is none.
    pub(super) fn free_chunk(&mut self) -> bool {
        let Some((first_key, chunk)) = self.chunks.pop_last() else {
            return false;
        };
        self.bytes -= chunk.bytes(&first_key);
        true
    }

    fn add(&mut self, first_key: Box<[u8]>, chunk: Chunk) {
        self.bytes += chunk.bytes(&first_key);
        let replaced = self.chunks.insert(first_key, chunk);
        debug_assert!(replaced.is_none(), "chunks do not overlap");
    }

    fn remove(&mut self, first_key: &[u8]) -> Chunk {
        let chunk = self.chunks.remove(first_key).expect("it was just found");
        self.bytes -= chunk.bytes(first_key);
        chunk
    }
}

/// Keeps the oldest held grant of each mode, because a savepoint releases the later ones first.
fn add_to_span(grants: &mut Vec<Grant>, grant: Grant, is_held: IsHeld<'_>) {
    grants.retain(|own| is_held(own.group));
    if !is_held(grant.group) {
        return;
    }
    match grants.iter_mut().find(|own| own.mode == grant.mode) {
        Some(own) => own.group = own.group.min(grant.group),
        None => grants.push(grant),
    }
}

impl Chunk {
    /// The first lock is coded against the chunk's first key.
    fn starting_at(first_key: &[u8]) -> Chunk {
        Chunk {
            last_key: first_key.to_vec(),
            grants: Vec::new(),
            locks: Vec::new(),
            len: 0,
        }
    }

    fn is_coarsened(&self) -> bool {
        self.len == 0
    }

    fn is_full(&self) -> bool {
        self.len >= CHUNK_LOCKS_MIN && self.locks.len() >= CHUNK_BYTES
    }

    fn has_capacity_for(&self, key: &[u8]) -> bool {
        !self.is_coarsened() && !self.is_full() && table_of(&self.last_key) == table_of(key)
    }

    fn bytes(&self, first_key: &[u8]) -> usize {
        CHUNK_OVERHEAD_BYTES
            + first_key.len()
            + self.last_key.capacity()
            + self.locks.capacity()
            + self.grants.capacity() * size_of::<Grant>()
    }

    /// `key` must not be below the last one.
    fn push(&mut self, key: &[u8], grant: Grant) {
        let pairs = key.iter().zip(&self.last_key);
        let shared = pairs.take_while(|(a, b)| a == b).count();
        let suffix = &key[shared..];
        let position = self.grants.iter().rposition(|own| *own == grant);
        let position = position.unwrap_or_else(|| {
            self.grants.push(grant);
            self.grants.len() - 1
        });
        for number in [shared, suffix.len(), position] {
            varint::put(number as u64, &mut self.locks);
        }
        self.locks.extend_from_slice(suffix);
        self.len += 1;
        key.clone_into(&mut self.last_key);
        if self.is_full() {
            self.locks.shrink_to_fit();
        }
    }

    /// Visits the exact locks in order, until `visit` returns false.
    fn visit(&self, first_key: &[u8], mut visit: impl FnMut(&[u8], Grant) -> bool) {
        let mut key = first_key.to_vec();
        let mut rest = &self.locks[..];
        while !rest.is_empty() {
            key.truncate(take_varint(&mut rest));
            let suffix_len = take_varint(&mut rest);
            let grant = self.grants[take_varint(&mut rest)];
            key.extend_from_slice(&rest[..suffix_len]);
            rest = &rest[suffix_len..];
            if !visit(&key, grant) {
                return;
            }
        }
    }
}

fn take_varint(input: &mut &[u8]) -> usize {
    varint::take(input).expect("a lock is complete") as usize
}

fn table_of(key: &[u8]) -> &[u8] {
    &key[..key.len().min(TABLE_ID_BYTES)]
}

fn through(key: &[u8]) -> (Bound<&[u8]>, Bound<&[u8]>) {
    (Bound::Unbounded, Bound::Included(key))
}

fn from(key: &[u8]) -> (Bound<&[u8]>, Bound<&[u8]>) {
    (Bound::Included(key), Bound::Unbounded)
}
