//! The document table: dense IDs for keys, and a copy of each document's indexed values.
//!
//! The copy tells an update which postings to remove, and lets queries filter, sort and group
//! without reading the hash.

use super::slots::Slots;
use super::{DocId, allocation_bytes};
use crate::limits::UNIT_BYTES;
use foldhash::quality::FixedState;
use hashbrown::HashTable;
use roaring::RoaringBitmap;
use std::hash::BuildHasher;

/// The length that marks a missing value.
const MISSING: u32 = u32::MAX;
/// A key's share of its table, at the average load.
const TABLE_ENTRY_BYTES: usize = 14;

pub(crate) struct Document {
    /// The key, then each field's value, as written by [`push_cell`]. See [`super::extract`] for
    /// their forms.
    cells: Box<[u8]>,
    /// When the key or an indexed field expires; `u64::MAX` if never.
    pub(super) expires_at: u64,
    /// The number of terms in all TEXT fields.
    pub(crate) length: u32,
    pub(crate) partition: u8,
}

pub(crate) fn push_cell(cells: &mut Vec<u8>, value: Option<&[u8]>) {
    cells.extend_from_slice(
        &value
            .map_or(MISSING, |value| value.len() as u32)
            .to_le_bytes(),
    );
    cells.extend_from_slice(value.unwrap_or_default());
}

/// The cells in order, followed by missing values without end.
pub(super) fn cells(mut bytes: &[u8]) -> impl Iterator<Item = Option<&[u8]>> {
    std::iter::repeat_with(move || {
        let (length, rest) = bytes.split_first_chunk()?;
        bytes = rest;
        // `MISSING` is out of bounds.
        bytes.split_off(..u32::from_le_bytes(*length) as usize)
    })
}

/// The items of a list that was written with [`push_cell`].
pub(crate) fn items(list: &[u8]) -> impl Iterator<Item = &[u8]> {
    cells(list).map_while(|item| item)
}

pub(crate) fn numbers(cell: &[u8]) -> impl Iterator<Item = f64> {
    cell.as_chunks().0.iter().copied().map(f64::from_le_bytes)
}

impl Document {
    pub(crate) fn key(&self) -> &[u8] {
        cells(&self.cells).next().flatten().unwrap_or_default()
    }

    pub(crate) fn value(&self, field: usize) -> Option<&[u8]> {
        cells(&self.cells).nth(field + 1).flatten()
    }

    pub(super) fn encoded(&self) -> &[u8] {
        &self.cells
    }

    /// The work units of reading all values.
    pub(crate) fn cost(&self) -> usize {
        1 + self.cells.len() / UNIT_BYTES
    }
}

pub(crate) struct Documents {
    slots: Slots<Document>,
    /// Key hashes and IDs, split by the hash's top byte so that growth rehashes few keys at a time.
    tables: Vec<HashTable<(u32, DocId)>>,
    hasher: FixedState,
    live: RoaringBitmap,
    by_partition: Vec<RoaringBitmap>,
    /// Released IDs. The lowest is reused first, which keeps pages and bitmaps dense.
    free: RoaringBitmap,
    len: usize,
    cell_bytes: usize,
    total_length: u64,
}

/// Widens a stored hash, because the table uses both its top and bottom bits.
fn spread(hash: u32) -> u64 {
    u64::from(hash).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

impl Documents {
    pub(super) fn new(seed: u64) -> Documents {
        let tables = vec![HashTable::new(); 256];
        let hasher = FixedState::with_seed(seed);
        let by_partition = vec![RoaringBitmap::new(); 256];
        Documents {
            slots: Slots::new(),
            tables,
            hasher,
            live: Default::default(),
            by_partition,
            free: Default::default(),
            len: 0,
            cell_bytes: 0,
            total_length: 0,
        }
    }

    /// The sum of every [`Document::length`].
    pub(crate) fn total_length(&self) -> u64 {
        self.total_length
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn ids(&self) -> &RoaringBitmap {
        &self.live
    }

    pub(crate) fn ids_in(&self, partition: u8) -> &RoaringBitmap {
        &self.by_partition[usize::from(partition)]
    }

    pub(crate) fn get(&self, id: DocId) -> Option<&Document> {
        self.slots.get(id)
    }

    pub(crate) fn find(&self, key: &[u8]) -> Option<DocId> {
        let (table, hash) = self.locate(key);
        self.tables[table]
            .find(spread(hash), |entry| {
                entry.0 == hash && self[entry.1].key() == key
            })
            .map(|entry| entry.1)
    }

    fn locate(&self, key: &[u8]) -> (usize, u32) {
        let hash = self.hasher.hash_one(key);
        ((hash >> 56) as usize, hash as u32)
    }

    /// Allocates an ID for a new key. [`Documents::update`] must follow.
    pub(super) fn insert(&mut self, key: &[u8], partition: u8) -> DocId {
        let id = self.free.min().unwrap_or(self.len as DocId);
        self.free.remove(id);
        self.live.insert(id);
        self.by_partition[usize::from(partition)].insert(id);
        self.len += 1;
        let (table, hash) = self.locate(key);
        self.tables[table].insert_unique(spread(hash), (hash, id), |entry| spread(entry.0));
        self.slots.insert(
            id,
            Document {
                cells: Box::default(),
                expires_at: u64::MAX,
                length: 0,
                partition,
            },
        );
        id
    }

    pub(super) fn update(&mut self, id: DocId, cells: &[u8], expires_at: u64, length: u32) {
        let document = self.slots.get_mut(id).expect("the ID is in use");
        self.total_length = self.total_length + u64::from(length) - u64::from(document.length);
        document.expires_at = expires_at;
        document.length = length;
        if document.cells.len() == cells.len() {
            document.cells.copy_from_slice(cells);
        } else {
            self.cell_bytes = self.cell_bytes + allocation_bytes(cells.len())
                - allocation_bytes(document.cells.len());
            document.cells = cells.into();
        }
    }

    pub(super) fn remove(&mut self, id: DocId) {
        let document = self.slots.remove(id).expect("the ID is in use");
        let (table, hash) = self.locate(document.key());
        let table = &mut self.tables[table];
        table
            .find_entry(spread(hash), |entry| entry.1 == id)
            .expect("every document is in a table")
            .remove();
        if table.len() < table.capacity() / 4 {
            table.shrink_to_fit(|entry| spread(entry.0));
        }
        self.live.remove(id);
        self.by_partition[usize::from(document.partition)].remove(id);
        self.free.insert(id);
        self.len -= 1;
        self.total_length -= u64::from(document.length);
        self.cell_bytes -= allocation_bytes(document.cells.len());
    }

    pub(super) fn bytes(&self) -> usize {
        let partition_bytes = size_of_val(&*self.by_partition) + self.len * size_of::<u16>();
        self.slots.bytes()
            + self.cell_bytes
            + partition_bytes
            + size_of_val(&*self.tables)
            + self.len * TABLE_ENTRY_BYTES
    }

    pub(super) fn into_garbage(self) -> impl Iterator<Item = ()> {
        self.slots.into_garbage()
    }
}

impl std::ops::Index<DocId> for Documents {
    type Output = Document;

    fn index(&self, id: DocId) -> &Document {
        self.get(id).expect("the ID is in use")
    }
}
