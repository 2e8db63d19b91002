//! Saves and loads stores in chunks.
//!
//! A chunk starts with a table number and holds that table's rows. A store's last chunk starts with
//! [`TRAILER`] and holds its header and digest. In an incremental snapshot, a chunk that comes with
//! a location holds a table number and a [`LeafSummary`]. A block of postings is saved as one row.

use crate::codec::{put_bytes, put_numbers, take_bytes, take_number};
use crate::mvcc::{Gap, Header, Table};
use crate::spill::{Contents, Location, Spill};
use crate::tree::{LeafSummary, Leaves, Row, SpillEntry, Tree, is_block, is_valid_block};
use crate::{Change, Corrupt, Entry, Retention, Store, StoreId};
use std::fmt;
use std::sync::Arc;

const TRAILER: u8 = 0xff;
const CHUNK_BYTES: usize = if cfg!(test) { 200 } else { 64 * 1024 };

/// A point-in-time copy of some stores, yielding their chunks. It shares memory with the live
/// stores until they change.
pub struct Snapshot {
    stores: Vec<Remaining>,
    is_incremental: bool,
    /// See [`crate::Stores::has_snapshots`].
    _token: Arc<()>,
}

struct Remaining {
    id: StoreId,
    tables: Vec<Leaves>,
    trailer: Vec<u8>,
}

impl Snapshot {
    pub(crate) fn of<'a>(
        stores: impl Iterator<Item = (&'a StoreId, &'a Store)>,
        token: Arc<()>,
    ) -> Snapshot {
        let copy = |(id, store): (&StoreId, &Store)| {
            let mut trailer = vec![TRAILER];
            put_numbers(&mut trailer, store.header.to_numbers());
            put_numbers(&mut trailer, [store.digest()]);
            Remaining {
                id: id.clone(),
                tables: store.tables.clone().map(Tree::into_leaves).into(),
                trailer,
            }
        };
        Snapshot {
            stores: stores.map(copy).collect(),
            is_incremental: false,
            _token: token,
        }
    }

    /// Whether the next chunk starts with a cold leaf that is still being read. Taking it now would
    /// block.
    pub fn awaits_disk(&mut self) -> bool {
        let tables = self
            .stores
            .last_mut()
            .map_or(&mut [][..], |store| &mut store.tables);
        tables
            .iter_mut()
            .rev()
            .find(|leaves| !leaves.is_empty())
            .is_some_and(|leaves| !leaves.prefetch(self.is_incremental))
    }

    /// Makes [`Snapshot::next_chunk`] refer to the cold leaves in linked segments instead of
    /// reading them.
    pub fn set_incremental(&mut self) {
        self.is_incremental = true;
    }

    /// The next chunk, with a location if it stands for a cold leaf.
    pub fn next_chunk(&mut self) -> Option<(StoreId, Vec<u8>, Option<Location>)> {
        let store = self.stores.last_mut()?;
        while let Some(table) = store.tables.len().checked_sub(1) {
            let mut chunk = vec![table as u8];
            let leaves = &mut store.tables[table];
            // A chunk ends early rather than wait for the disk.
            while chunk.len() < CHUNK_BYTES
                && (leaves.prefetch(self.is_incremental) || chunk.len() == 1)
            {
                if self.is_incremental
                    && let Some((location, summary)) = leaves.peek_linked()
                {
                    if chunk.len() > 1 {
                        break;
                    }
                    summary.encode(&mut chunk);
                    leaves.skip_next();
                    return Some((store.id.clone(), chunk, Some(location)));
                }
                if !leaves.visit_next(|(key, value)| {
                    [key, value]
                        .iter()
                        .for_each(|bytes| put_bytes(&mut chunk, bytes))
                }) {
                    store.tables.pop();
                    break;
                }
            }
            if chunk.len() > 1 {
                return Some((store.id.clone(), chunk, None));
            }
        }
        self.stores
            .pop()
            .map(|store| (store.id, store.trailer, None))
    }
}

impl fmt::Debug for Snapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list()
            .entries(self.stores.iter().map(|store| &store.id))
            .finish()
    }
}

impl Iterator for Snapshot {
    type Item = (StoreId, Vec<u8>);

    fn next(&mut self) -> Option<Self::Item> {
        assert!(!self.is_incremental, "the caller would lose the locations");
        self.next_chunk().map(|(id, chunk, _)| (id, chunk))
    }
}

/// Adds a chunk to a store that is being loaded.
pub(crate) fn load(store: &mut Store, mut chunk: &[u8]) -> Result<(), Corrupt> {
    let kind = *chunk.split_off_first().ok_or(Corrupt::Malformed)?;
    if kind == TRAILER {
        store.header = take_header(&mut chunk).ok_or(Corrupt::Malformed)?;
        return if take_number(&mut chunk) == Some(store.digest()) {
            Ok(())
        } else {
            Err(Corrupt::Digest)
        };
    }
    let table = *Table::ALL
        .get(usize::from(kind))
        .ok_or(Corrupt::Malformed)?;
    let rows = std::iter::from_fn(|| (!chunk.is_empty()).then(|| take_row(&mut chunk, table)));
    let rows = rows.collect::<Option<Vec<_>>>().ok_or(Corrupt::Malformed)?;
    load_rows(store, table, &rows).ok_or(Corrupt::Malformed)
}

fn load_rows(store: &mut Store, table: Table, rows: &[Row<'_>]) -> Option<()> {
    let tree = &mut store.tables[table as usize];
    if matches!(table, Table::Current) && rows.iter().copied().any(is_block) {
        return tree.load_with_blocks(rows);
    }
    tree.load_rows(rows);
    Some(())
}

/// Like [`load`], for a chunk that stands for a cold leaf. `None` if it is malformed.
pub(crate) fn load_cold(
    store: &mut Store,
    chunk: &[u8],
    contents: Contents<'_>,
    log: Option<Arc<dyn Spill>>,
) -> Option<()> {
    let decoded = chunk.split_first().and_then(|(table, rest)| {
        Some((
            *Table::ALL.get(usize::from(*table))?,
            LeafSummary::decode(rest)?,
        ))
    });
    let decoded = decoded.filter(|(table, summary)| match table {
        Table::Current => true,
        Table::History | Table::Changes | Table::Rows => !summary.has_blocks(),
        Table::Deadlines | Table::Schedule | Table::Gaps => false,
    });
    match contents {
        Contents::Entry(id) => {
            let entry = SpillEntry::new(log?, id);
            let (table, summary) = decoded?;
            store.tables[table as usize].load_cold(&summary, entry)
        }
        Contents::Bytes(stored) => {
            let (table, summary) = decoded?;
            let rows = summary.rows(stored)?;
            rows.iter()
                .all(|row| is_valid(*row, table))
                .then(|| load_rows(store, table, &rows))?
        }
    }
}

fn take_header(input: &mut &[u8]) -> Option<Header> {
    let mut number = || take_number(input);
    let revision = number()?;
    let compacted = number()?;
    let purged = number()?;
    let time_ms = number()?;
    let retention = Retention {
        revisions: number()?,
        age_ms: number()?,
    };
    (compacted <= revision && revision <= i64::MAX as u64).then_some(Header {
        revision,
        compacted,
        purged,
        time_ms,
        retention,
    })
}

fn take_row<'a>(input: &mut &'a [u8], table: Table) -> Option<Row<'a>> {
    let row = (
        take_bytes(input, u16::MAX.into())?,
        take_bytes(input, usize::MAX)?,
    );
    is_valid(row, table).then_some(row)
}

fn is_valid(row: Row<'_>, table: Table) -> bool {
    match table {
        Table::Current if is_block(row) => is_valid_block(row),
        Table::Current | Table::History => Entry::decode(row).is_some(),
        Table::Changes => Change::decode(row).is_some(),
        Table::Rows => true,
        Table::Deadlines => row.1.len() == 8,
        Table::Schedule => row.0.len() >= 8,
        Table::Gaps => Gap::decode(row).is_some(),
    }
}
