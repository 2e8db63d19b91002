//! What secondary indexes need from a shard: a feed of changed keys, read access to hashes, and
//! memory accounting.
//!
//! The feed is written below the command layer, where a key is touched or unlinked. It therefore
//! also covers expiry, eviction, replay, rollback and work done while the shard is on another core.
//! It may report a key that did not change.
//!
//! An index reads vectors where their hashes store them, by *address*. Code that moves or frees a
//! hash's elements must either report the key to the feed, or call
//! [`Indexing::invalidate_addresses`].

use crate::collection::compact::Layout;
use crate::collection::element::Element;
use crate::collection::elements::{Elements, Form};
use crate::collection::pack::Pack;
use crate::key::{Db, PartitionId};
use crate::modified_keys::{Fate, ModifiedKeys};
use crate::storage::heap::{Handle, Heap};
use std::cell::OnceCell;

/// A feed that outgrows this, as in one huge script, reports whole databases instead.
const FEED_BYTES_MAX: usize = 64 << 20;

#[derive(Default)]
pub(crate) struct Indexing {
    prefixes: Vec<(Db, Vec<u8>)>,
    /// Those of the indexes with vectors.
    addressed_prefixes: Vec<(Db, Vec<u8>)>,
    feed: ModifiedKeys,
    /// Index memory by database.
    bytes: Vec<usize>,
    /// By database, the index memory that removing one document is expected to free.
    document_bytes: Vec<usize>,
    address_epoch: u32,
}

impl Indexing {
    #[inline]
    pub(crate) fn is_on(&self) -> bool {
        !self.prefixes.is_empty()
    }

    fn covers(&self, db: Db, key: &[u8]) -> bool {
        any_covers(&self.prefixes, db, key)
    }

    /// Whether an index may read this hash's vectors by their address.
    pub(crate) fn uses_addresses_of(&self, db: Db, key: &[u8]) -> bool {
        any_covers(&self.addressed_prefixes, db, key)
    }

    pub(crate) fn set_addressed_prefixes(&mut self, prefixes: Vec<(Db, Vec<u8>)>) {
        self.addressed_prefixes = prefixes;
    }

    pub(crate) fn note_key(&mut self, db: Db, key: &[u8]) {
        if !self.covers(db, key) {
            return;
        }
        if self.feed.bytes() > FEED_BYTES_MAX {
            self.feed = ModifiedKeys::default();
            self.prefixes
                .chunk_by(|a, b| a.0 == b.0)
                .for_each(|prefixes| self.feed.note(prefixes[0].0, b"", None));
        }
        self.feed.note(db, key, Some(Fate::Written));
    }

    pub(crate) fn note_databases(&mut self, dbs: &[Db]) {
        for db in dbs
            .iter()
            .filter(|db| self.prefixes.iter().any(|(indexed, _)| indexed == *db))
        {
            self.feed.note(*db, b"", None);
        }
    }

    pub(crate) fn invalidate_addresses(&mut self) {
        self.address_epoch = self.address_epoch.wrapping_add(1);
    }

    pub(crate) fn bytes_of(&self, db: Db) -> usize {
        self.bytes.get(usize::from(db.0)).copied().unwrap_or(0)
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes.iter().sum()
    }

    pub(crate) fn set_prefixes(&mut self, prefixes: Vec<(Db, Vec<u8>)>) {
        self.prefixes = prefixes;
    }

    #[inline(always)]
    pub(crate) fn feed(&self) -> &ModifiedKeys {
        &self.feed
    }

    pub(crate) fn clear_feed(&mut self) {
        self.feed.clear();
    }

    #[inline]
    pub(crate) fn address_epoch(&self) -> u32 {
        self.address_epoch
    }

    /// Sets the memory of a database's indexes, and charges it to the heap.
    pub(crate) fn set_bytes(&mut self, heap: &mut Heap, db: Db, bytes: usize) {
        let before = std::mem::replace(entry_of(&mut self.bytes, db), bytes);
        heap.note_directory(before, bytes);
    }

    pub(crate) fn set_document_bytes(&mut self, db: Db, bytes: usize) {
        *entry_of(&mut self.document_bytes, db) = bytes;
    }

    /// Deducts a victim's expected part of the index memory. The indexes free it only when they
    /// read the feed, and until then eviction would remove further keys for it. The next
    /// [`Indexing::set_bytes`] corrects the estimate.
    #[cold]
    pub(crate) fn deduct_victim(&mut self, heap: &mut Heap, db: Db, victim: Handle) {
        if self.covers(db, heap.record(victim).key()) {
            let expected_bytes = *entry_of(&mut self.document_bytes, db);
            self.set_bytes(heap, db, self.bytes_of(db).saturating_sub(expected_bytes));
        }
    }
}

fn any_covers(prefixes: &[(Db, Vec<u8>)], db: Db, key: &[u8]) -> bool {
    let covers = |(indexed, prefix): &(Db, Vec<u8>)| *indexed == db && key.starts_with(prefix);
    prefixes.iter().any(covers)
}

fn entry_of(by_db: &mut Vec<usize>, db: Db) -> &mut usize {
    let index = usize::from(db.0);
    if index >= by_db.len() {
        by_db.resize(index + 1, 0);
    }
    &mut by_db[index]
}

/// A live hash, read in place without its expired fields.
pub struct HashView<'a> {
    pub(crate) elements: Elements<'a>,
    /// The fields as text, once a value that is stored as an integer has been asked for.
    pub(crate) text: OnceCell<Vec<u8>>,
    /// The key's partition.
    pub partition: PartitionId,
    /// When the key or its last field expires.
    pub expires_at: Option<u64>,
}

impl HashView<'_> {
    /// A field's value and expiry time.
    pub fn field(&self, name: &[u8]) -> Option<(&[u8], Option<u64>)> {
        match (self.elements.form, self.elements.value(name)?) {
            (Form::Timed(timed), Element::Text(value)) => {
                let deadline = timed.get(name)?.deadline;
                Some((value, deadline.map(|deadline| deadline.0)))
            }
            (_, Element::Text(value)) => Some((value, None)),
            (Form::Packed(pack), Element::Integer(_)) => {
                let text = self.text.get_or_init(|| pack.to_text(Layout::Pairs));
                let (_, value) = Pack::trusted(text).pairs().find(|pair| pair.0 == name)?;
                Some((value, None))
            }
            (_, Element::Integer(_)) => unreachable!("only a packed hash has integers"),
        }
    }

    /// Visits names and values until `visit` returns false.
    pub fn each(&self, visit: &mut dyn FnMut(&[u8], &[u8]) -> bool) {
        let mut cursor = 0;
        let mut continues = true;
        while continues {
            cursor = self.elements.scan(cursor, 64, &mut |name, value| {
                continues = continues && visit(name, value)
            });
            continues &= cursor != 0;
        }
    }
}
