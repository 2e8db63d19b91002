//! The columnar cache: the committed rows of scanned tables, as arrays.
//!
//! An entry is immutable, and its chunks are exact at its version. A scan asks the engine which
//! keys differ between that version and its snapshot, reads the ranges of their chunks again, and
//! leaves a new entry.

mod decode;
mod scan;

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex, Once, OnceLock, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use sql_executor::{Context, StoredRows};
use sql_planner::metadata::{Oid, Table};
use sql_storage::{Database, Isolation, KeyRange, RangeVersion};
use sql_types::{Budget, Memory, Type, TypeArena};

use crate::batch::Batch;
use crate::lock;

/// The rows from which a chunk ends, at the next page.
pub(crate) const CHUNK_ROWS: usize = 4096;
const TABLES_MAX: usize = 256;
/// The engine keeps ten seconds of history, so entries must advance more often than that.
const INVALIDATION_INTERVAL: Duration = Duration::from_secs(3);
/// After this time without a scan, an entry may be evicted for another.
const EVICTABLE_AFTER: Duration = Duration::from_secs(10);
const LIFETIME: Duration = Duration::from_secs(600);

/// A database and a storage identifier.
type Key = (Oid, u32);

pub(crate) struct ColumnCache {
    entries: Mutex<HashMap<Key, Arc<Entry>>>,
    memory: OnceLock<Memory>,
    invalidation_task: Once,
}

#[derive(Clone)]
struct Entry {
    store: Database,
    range: KeyRange,
    owner: String,
    /// The number of columns that the table had.
    width: usize,
    version: RangeVersion,
    /// The types of the chunks' arrays, by position in the table.
    columns: BTreeMap<usize, Type>,
    /// Keeps those types, because an entry outlives its catalog.
    _types: TypeArena,
    /// In key order. There may be gaps between them.
    chunks: Vec<Arc<Chunk>>,
    /// The rows that the last scan found.
    rows: usize,
    scanned: Instant,
}

struct Chunk {
    range: KeyRange,
    batch: Batch,
    budget: Budget,
}

fn key(context: &Context, table: &Table) -> Key {
    (context.catalog().database().oid, table.storage)
}

/// The declared type of a column, or that of the row's key.
fn column_type(table: &Table, position: usize) -> Type {
    table
        .columns
        .get(position)
        .map_or(Type::Bytea, |column| column.ty)
}

impl Entry {
    /// Whether the arrays still have the types of the table's columns. Adding a column moves the
    /// key.
    fn describes(&self, table: &Table) -> bool {
        let is_same = |(position, ty): (&usize, &Type)| {
            let current = column_type(table, *position);
            current == *ty && current.version() == ty.version()
        };
        table.columns.len() == self.width && self.columns.iter().all(is_same)
    }

    /// Moves to another version, given the keys that differ.
    fn advance(&mut self, version: RangeVersion, changed: Option<Vec<Bytes>>) {
        self.version = version;
        let Some(mut changed) = changed else {
            return self.chunks.clear();
        };
        changed.sort_unstable();
        let first_from = |start: &Bytes| changed.get(changed.partition_point(|key| key < start));
        self.chunks.retain(|chunk| {
            first_from(&chunk.range.start).is_none_or(|key| *key >= chunk.range.end)
        });
    }

    fn bytes(&self) -> usize {
        self.chunks.iter().map(|chunk| chunk.budget.bytes()).sum()
    }
}

impl ColumnCache {
    pub(crate) fn new() -> Self {
        Self {
            entries: Mutex::default(),
            memory: OnceLock::new(),
            invalidation_task: Once::new(),
        }
    }

    /// The fraction of a table's rows that the cache holds, if it has been scanned.
    pub(crate) fn coverage(&self, context: &Context, table: &Table) -> Option<f64> {
        let entry = lock(&self.entries).get(&key(context, table))?.clone();
        Some(
            entry
                .chunks
                .iter()
                .map(|chunk| chunk.batch.rows)
                .sum::<usize>() as f64
                / entry.rows.max(1) as f64,
        )
    }

    /// The entry to start from. Its chunks are kept if they have all the columns.
    fn entry_for(
        &self,
        key: Option<Key>,
        stored: &StoredRows,
        table: &Table,
        positions: &[usize],
    ) -> Entry {
        let known = key
            .and_then(|key| lock(&self.entries).get(&key).cloned())
            .filter(|entry| entry.describes(table));
        let mut columns = known
            .as_ref()
            .map(|entry| entry.columns.clone())
            .unwrap_or_default();
        columns.extend(
            positions
                .iter()
                .map(|position| (*position, column_type(table, *position))),
        );
        let known = known.filter(|entry| entry.columns.len() == columns.len());
        if let (Some(key), None) = (key, &known) {
            lock(&self.entries).remove(&key);
        }
        let (version, chunks) = known
            .map(|entry| (entry.version, entry.chunks.clone()))
            .unwrap_or_default();
        let store = stored.store.clone();
        let range = stored.range.clone();
        let owner = table.owner.clone();
        let width = table.columns.len();
        Entry {
            store,
            range,
            owner,
            width,
            version,
            _types: columns.values().copied().collect(),
            columns,
            chunks,
            rows: 0,
            scanned: Instant::now(),
        }
    }

    fn publish(self: &Arc<Self>, key: Key, entry: Entry) {
        let mut entries = lock(&self.entries);
        entries.insert(key, Arc::new(entry));
        if entries.len() > TABLES_MAX
            && let Some((&oldest, _)) = entries.iter().min_by_key(|(_, entry)| entry.scanned)
        {
            entries.remove(&oldest);
        }
        self.invalidation_task
            .call_once(|| _ = tokio::spawn(invalidate_periodically(Arc::downgrade(self))));
    }

    /// Reserves memory for a chunk. It may evict tables that are idle, or whose owner is another
    /// and holds over half of the cache.
    fn reserve(&self, key: Key, owner: &str, bytes: usize, context: &Context) -> Option<Budget> {
        let memory = self.memory.get_or_init(|| context.cache_memory());
        let mut budget = memory.budget();
        while budget.charge_bytes(bytes).is_err() {
            let mut entries = lock(&self.entries);
            let mut held = HashMap::<&str, usize>::new();
            entries
                .values()
                .for_each(|entry| *held.entry(&entry.owner).or_default() += entry.bytes());
            let is_greedy =
                |entry: &Entry| entry.owner != owner && held[&*entry.owner] > memory.limit() / 2;
            let victims = entries.iter().filter(|(own, entry)| {
                **own != key && (entry.scanned.elapsed() > EVICTABLE_AFTER || is_greedy(entry))
            });
            let victim = *victims.min_by_key(|(_, entry)| entry.scanned)?.0;
            entries.remove(&victim);
        }
        Some(budget)
    }
}

/// Drops the chunks that commits have changed, while the engine still knows which those are.
async fn invalidate_periodically(cache: Weak<ColumnCache>) {
    loop {
        tokio::time::sleep(INVALIDATION_INTERVAL).await;
        let Some(cache) = cache.upgrade() else { return };
        let entries: Vec<_> = lock(&cache.entries)
            .iter()
            .map(|(key, entry)| (*key, Arc::downgrade(entry)))
            .collect();
        for (key, old) in entries
            .into_iter()
            .filter_map(|(key, entry)| Some((key, entry.upgrade()?)))
        {
            let changes = old
                .store
                .begin(Isolation::ReadCommitted)
                .changed_keys(&old.range, old.version)
                .await;
            let mut entries = lock(&cache.entries);
            match changes {
                _ if !entries
                    .get(&key)
                    .is_some_and(|current| Arc::ptr_eq(current, &old)) => {}
                Ok((version, changed)) if old.scanned.elapsed() < LIFETIME => {
                    let mut entry = Entry::clone(&old);
                    entry.advance(version, changed);
                    entries.insert(key, Arc::new(entry));
                }
                _ => _ = entries.remove(&key),
            }
        }
    }
}
