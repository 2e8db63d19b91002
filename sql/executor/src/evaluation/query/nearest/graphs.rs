//! The graphs of this process: loading them, following commits, linking, and their memory.
//!
//! The first search of an index loads its vectors. A background task links them, and until then
//! searches measure them one by one. A graph only moves forward. A statement with an older snapshot
//! or with its own writes also takes the entries in which it differs from the graph as candidates.

use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use sql_planner::metadata::{Oid, Table};
use sql_storage::{Database, Isolation, KeyRange};
use sql_types::{Memory, Result};
use tokio::sync::{Notify, RwLock};

use super::graph::{Graph, row_key};
use crate::catalog::rules::BoundIndex;
use crate::evaluation::Context;
use crate::foundation::{layout, lock};

/// All graphs together may take this fraction of the process's memory limit.
const MEMORY_SHARE: usize = 4;
/// No user has this name.
const MEMORY_ACCOUNT: &str = "\0graphs";
/// The engine keeps ten seconds of history, so a graph must advance more often than that.
const FOLLOW_INTERVAL: Duration = Duration::from_secs(3);
/// After this time without a search, a graph may be evicted for another.
const EVICTABLE_AFTER: Duration = Duration::from_secs(60);
/// A slice of linking holds up searches for about a millisecond.
const SLICE_WORK_UNITS: usize = 8192;
/// Beyond its size and this many unread entries, a graph stops following commits.
const UNREAD_SLACK: usize = 1024;

/// A database and the storage identifier of an index.
type Key = (Oid, u32);

#[derive(Default)]
pub(crate) struct Graphs {
    all: Arc<Mutex<HashMap<Key, Arc<Shared>>>>,
    memory: OnceLock<Memory>,
}

struct Shared {
    store: Database,
    range: KeyRange,
    graph: Arc<RwLock<Graph>>,
    searched: Mutex<Instant>,
    /// Wakes the background task for new nodes.
    added: Notify,
}

fn key(context: &Context, index: &BoundIndex) -> Key {
    (context.catalog().database().oid, index.definition.storage)
}

impl Graphs {
    /// The keys of about `breadth` rows near `target`, and of those that the graph may lack. `None`
    /// if the graph cannot serve this statement.
    pub(super) async fn candidates(
        &self,
        context: &Context,
        table: &Table,
        index: &BoundIndex,
        target: &[f32],
        breadth: usize,
    ) -> Result<Option<BTreeSet<Bytes>>> {
        // This transaction may have built the index or changed its table.
        if !Arc::ptr_eq(context.catalog().committed(), context.catalog()) {
            return Ok(None);
        }
        let shared = self.open(context, table, index);
        let transaction = context.transaction();
        // The statement's first request may wait for a table lock, so it must not hold the graph.
        let known = shared.graph.read().await.version;
        let (version, changed) = transaction.changed_keys(&shared.range, known).await?;
        let mut graph = shared.graph.read().await;
        let is_current = graph.version == known
            && graph.unread().is_empty()
            && changed.is_some_and(|changed| changed.is_empty());
        let mut differing = Vec::new();
        if !is_current {
            drop(graph);
            let mut own = shared.graph.write().await;
            let (_, changed) = transaction.changed_keys(&shared.range, own.version).await?;
            if version.precedes(own.version) {
                let Some(changed) = changed else {
                    return Ok(None);
                };
                differing = changed;
                differing.extend(own.unread().iter().cloned());
            } else {
                let entries = shared.store.count(&shared.range).await? as usize;
                if !self.reserve(&mut own, entries) {
                    self.refuse(context, index, own.bytes_for(entries));
                    return Ok(None);
                }
                match changed {
                    Some(changed) => own.advance(version, changed),
                    None => own.compare(context, &shared.range, version).await?,
                }
                own.read_changes(context, table, index).await?;
                shared.added.notify_one();
            }
            graph = own.downgrade();
        }
        let Some(nearest) = graph.nearest(target, breadth) else {
            return Ok(None);
        };
        let written = transaction.written_keys(&shared.range)?;
        let entries = nearest.iter().chain(&differing).chain(&written);
        Ok(Some(entries.map(|entry| row_key(table, entry)).collect()))
    }

    /// How many vectors the graph of an index has, and how many of them wait to be linked.
    pub(crate) async fn sizes(&self, context: &Context, index: &BoundIndex) -> Option<[u64; 2]> {
        let shared = lock(&self.all).get(&key(context, index))?.clone();
        let graph = shared.graph.read().await;
        Some([graph.len() as u64, graph.vectors.pending()])
    }

    fn open(&self, context: &Context, table: &Table, index: &BoundIndex) -> Arc<Shared> {
        let pool = &context.session().instance.pool;
        let new_memory = || pool.memory(MEMORY_ACCOUNT, pool.limit() / MEMORY_SHARE);
        let memory = self.memory.get_or_init(new_memory);
        let key = key(context, index);
        let mut all = lock(&self.all);
        let shared = all.entry(key).or_insert_with(|| {
            tokio::spawn(maintain(Arc::downgrade(&self.all), key, Instant::now()));
            Arc::new(Shared {
                store: context.session().database.store.clone(),
                range: layout::range(index.definition.storage),
                graph: Arc::new(RwLock::new(Graph::new(table, index, memory.budget()))),
                searched: Mutex::new(Instant::now()),
                added: Notify::new(),
            })
        });
        *lock(&shared.searched) = Instant::now();
        shared.clone()
    }

    /// Reserves the memory for this many entries, and evicts idle graphs if it must.
    fn reserve(&self, graph: &mut Graph, entries: usize) -> bool {
        let needed = graph.bytes_for(entries);
        let Some(added) = needed.checked_sub(graph.budget.bytes()) else {
            graph.budget.resize(needed);
            return true;
        };
        let can_fit = self.memory.get().is_some_and(|all| needed <= all.limit());
        while graph.budget.charge_bytes(added).is_err() {
            let mut all = lock(&self.all);
            let ages = all
                .iter()
                .map(|(key, own)| (lock(&own.searched).elapsed(), *key));
            match ages.max() {
                Some((age, key)) if can_fit && age > EVICTABLE_AFTER => _ = all.remove(&key),
                _ => return false,
            }
        }
        true
    }

    fn refuse(&self, context: &Context, index: &BoundIndex, bytes: usize) {
        lock(&self.all).remove(&key(context, index));
        let warning = error!(
            OUT_OF_MEMORY,
            "the graph of index \"{}\" needs {} MiB, so the search reads the whole table",
            index.definition.name,
            bytes.div_ceil(1 << 20)
        );
        let hint = "All graphs together may use a quarter of sql-memory-mb.";
        context.session().notify("WARNING", warning.with_hint(hint));
    }
}

/// Links the nodes of one graph and follows the commits to its index, while it is listed.
async fn maintain(all: Weak<Mutex<HashMap<Key, Arc<Shared>>>>, key: Key, mut followed: Instant) {
    let find = || lock(&*all.upgrade()?).get(&key).cloned();
    let Some(own) = find().as_ref().map(Arc::downgrade) else {
        return;
    };
    // A later graph of the same index has a task of its own.
    while let Some(shared) = find().filter(|found| Arc::as_ptr(found) == own.as_ptr()) {
        if followed.elapsed() >= FOLLOW_INTERVAL {
            followed = Instant::now();
            if shared.follow().await == Ok(false)
                && let Some(all) = all.upgrade()
            {
                lock(&all).remove(&key);
                return;
            }
        }
        if shared.graph.read().await.vectors.pending() == 0 {
            _ = tokio::time::timeout(FOLLOW_INTERVAL, shared.added.notified()).await;
            continue;
        }
        let mut graph = shared.graph.clone().write_owned().await;
        _ = tokio::task::spawn_blocking(move || graph.vectors.link(SLICE_WORK_UNITS)).await;
    }
}

impl Shared {
    /// Notes the entries that commits have changed, while the engine still knows which those are.
    /// Returns false if the index is empty, as it is once it has been dropped or rebuilt.
    async fn follow(&self) -> Result<bool, ()> {
        let known = self.graph.read().await.version;
        let reader = self.store.begin(Isolation::ReadCommitted);
        let changes = reader.changed_keys(&self.range, known).await;
        reader.rollback().await;
        let (version, changed) = changes.map_err(drop)?;
        let mut graph = self.graph.write().await;
        // Otherwise the next search compares all entries.
        if let Some(changed) = changed
            && graph.version == known
            && graph.unread().len() + changed.len() <= graph.len() + UNREAD_SLACK
        {
            graph.advance(version, changed);
        }
        drop(graph);
        Ok(self.store.count(&self.range).await.map_err(drop)? > 0)
    }
}
