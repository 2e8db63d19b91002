//! The state of read-through sinks, whose tables hold the keys that are not in memory. See
//! `docs/internals/read-through.md`.
//!
//! A missing key under such a prefix is *known* to be absent only if its deletion has yet to reach
//! the table, or a *load* has just found no row. No command may use it otherwise.
//!
//! None of this is logged or replicated. Losing it only repeats a load.
//!
//! # Invariants
//!
//! 1. A key has at most one load. A write, flush or erasure cancels it, so a row that was read
//!    earlier is never installed.
//! 2. A *pinned* key is in memory or known to be absent, and is not evicted.

use crate::change_index::{Definitions, KEY_BYTES_MAX, Position, ReadThrough, Sink};
use crate::key::{Db, PartitionId};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;

/// The memory of one sink's loads on a shard.
const LOADS_BYTES_MAX: usize = 16 << 20;
/// The memory of one sink's absent keys on a shard. The oldest are forgotten first.
const ABSENT_BYTES_MAX: usize = 1 << 20;
/// What a load or an absent key takes besides its name.
const ENTRY_BYTES: usize = 64;
/// A load's ID starts from the time, so that IDs differ between terms and sort by age.
const IDS_PER_MS: u64 = 1024;

/// The error when the connector has not answered in time.
pub const TIMED_OUT: &[u8] = b"-TRYAGAIN the key is not in memory, and loading it timed out; \
    check the sink's connector and its database\r\n";
/// The error when a command finds out too late that it needs a row.
pub const NOT_LOADED: &[u8] = b"-TRYAGAIN the key is not in memory, and a running transaction \
    cannot wait for its row\r\n";
pub(crate) const NOT_LEADING: &[u8] =
    b"-TRYAGAIN the key is not in memory, and only the leader can load it\r\n";
const TOO_MANY_LOADS: &[u8] =
    b"-TRYAGAIN the key is not in memory, and too many others are being loaded\r\n";

/// A prefix whose keys no command may use, because neither they nor their absence can be trusted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fence {
    pub db: Db,
    pub prefix: Vec<u8>,
    pub cause: FenceCause,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FenceCause {
    /// The settings require a sink that the data lacks.
    NoSink,
    /// The table may be newer than the keys.
    Suspended,
}

impl FenceCause {
    fn error(self) -> &'static [u8] {
        match self {
            FenceCause::NoSink => {
                b"-TRYAGAIN the key is under read-through-prefixes, and has no sink yet; start its \
                connector with --read-through\r\n"
            }
            FenceCause::Suspended => {
                b"-TRYAGAIN the key's sink is suspended, and its table may be newer; see \
                `corewheel region status`\r\n"
            }
        }
    }
}

/// Whether a command can use its keys. The later variants take precedence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Presence {
    /// Each is in memory or known to be absent.
    Known,
    Loading,
    /// With the error reply.
    Failed(&'static [u8]),
}

/// Who has pinned keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Holder {
    /// The requests that wait for loads.
    Waiters,
    /// The same, while they are scheduled again.
    RetriedWaiters,
    /// The running command.
    Command,
    /// The running single-shard transaction.
    Transaction,
    /// The cross-shard operation with this core and number.
    Lock(u16, u64),
}

/// A key whose row a connector must read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Miss {
    pub db: Db,
    /// The sink's ID.
    pub sink: u64,
    /// The load's ID.
    pub id: u64,
    pub key: Box<[u8]>,
    pub unsent: Unsent,
}

/// What the sink has yet to do to a key's row. The connector applies it to its answer, because a
/// load cannot wait for the sink: its next page may need a commit that waits for this load.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Unsent {
    /// What the sink has done already. The row is valid only if the table's cursor has reached it.
    pub after: Option<Position>,
    /// Whether a flush or swap comes last, which deletes the row under `--delete-on-flush`.
    pub is_flushed: bool,
    /// The row's next state, as an entry of `SINK READ`.
    pub entry: Option<Arc<[u8]>>,
}

/// A shard's read-through sinks.
#[derive(Default)]
pub(crate) struct Sources {
    sources: Vec<Source>,
    fences: Vec<Fence>,
    is_leading: bool,
    /// The shard's own. A cross-shard command also names the keys of others.
    partitions: Range<u16>,
    last_id: u64,
    /// The loads that the engine has yet to pass on.
    misses: Vec<Miss>,
    /// By holder and namespace. There are few holders at a time.
    pins: BTreeMap<(Holder, Db), BTreeSet<Box<[u8]>>>,
}

struct Source {
    db: Db,
    sink: Sink,
    settings: ReadThrough,
    loads: BTreeMap<Box<[u8]>, Load>,
    loads_bytes: usize,
    /// Until when each key is known to be absent.
    absent: BTreeMap<Box<[u8]>, u64>,
    /// Oldest first. An entry may outlast its key's entry in `absent`.
    absent_queue: VecDeque<(Box<[u8]>, u64)>,
    absent_bytes: usize,
}

#[derive(Clone, Copy)]
struct Load {
    state: LoadState,
    deadline_ms: u64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum LoadState {
    Requested(u64),
    /// Kept until the waiters have seen it.
    Failed(&'static [u8]),
}

// Definitions.
impl Sources {
    /// `None` without a read-through sink or a fence. Loads and absences start over, since a
    /// partition may have had another leader meanwhile.
    pub(crate) fn define(
        previous: Option<Box<Sources>>,
        definitions: &Definitions,
        fences: Vec<Fence>,
        is_leading: bool,
        partitions: Range<u16>,
    ) -> Option<Box<Sources>> {
        let mut next = previous.unwrap_or_default();
        next.sources.clear();
        for (db, definition) in definitions {
            let sinks = definition.sinks.iter();
            next.sources
                .extend(sinks.filter_map(|sink| Source::new(*db, sink)));
        }
        next.fences = fences;
        next.is_leading = is_leading;
        next.partitions = partitions;
        next.misses.clear();
        // These have been promised their keys.
        next.pins
            .retain(|(holder, _), _| matches!(holder, Holder::Lock(..) | Holder::Transaction));
        (!next.sources.is_empty() || !next.fences.is_empty()).then_some(next)
    }

    pub(crate) fn fences(&self) -> &[Fence] {
        &self.fences
    }

    /// The error reply for a key under a fence.
    pub(crate) fn fence_error(&self, db: Db, key: &[u8]) -> Option<&'static [u8]> {
        let is_covering = |fence: &&Fence| fence.db == db && key.starts_with(&fence.prefix);
        Some(self.fences.iter().find(is_covering)?.cause.error())
    }

    pub(crate) fn is_leading(&self) -> bool {
        self.is_leading
    }

    pub(crate) fn is_own(&self, partition: PartitionId) -> bool {
        self.partitions.contains(&partition.0)
    }

    /// The sinks of a namespace.
    pub(crate) fn sinks(&self, db: Db) -> impl Iterator<Item = &Sink> {
        let sources = self.sources.iter().filter(move |source| source.db == db);
        sources.map(|source| &source.sink)
    }

    /// The sink whose table may hold the key.
    pub(crate) fn sink_of(&self, db: Db, key: &[u8]) -> Option<&Sink> {
        self.source(db, key).map(|source| &source.sink)
    }

    fn source(&self, db: Db, key: &[u8]) -> Option<&Source> {
        self.sources.iter().find(|source| source.covers(db, key))
    }

    fn source_mut(&mut self, db: Db, key: &[u8]) -> Option<&mut Source> {
        let mut sources = self.sources.iter_mut();
        sources.find(|source| source.covers(db, key))
    }
}

// Loads.
impl Sources {
    /// `None` unless the key has a load.
    pub(crate) fn load_of(&self, db: Db, key: &[u8]) -> Option<Presence> {
        Some(match self.source(db, key)?.loads.get(key)?.state {
            LoadState::Requested(_) => Presence::Loading,
            LoadState::Failed(error) => Presence::Failed(error),
        })
    }

    /// The key has a sink, and no load.
    pub(crate) fn start_load(&mut self, db: Db, key: &[u8], unsent: Unsent, now: u64) -> Presence {
        let id = (self.last_id + 1).max(now * IDS_PER_MS);
        let source = self.source_mut(db, key).expect("the key has a sink");
        if source.loads_bytes >= LOADS_BYTES_MAX {
            return Presence::Failed(TOO_MANY_LOADS);
        }
        source.loads_bytes += bytes_of(key);
        let load = Load {
            state: LoadState::Requested(id),
            deadline_ms: now + source.settings.timeout_ms,
        };
        let earlier = source.loads.insert(key.into(), load);
        assert!(earlier.is_none(), "a key has one load");
        let sink = source.sink.id;
        self.last_id = id;
        self.misses.push(Miss {
            db,
            sink,
            id,
            key: key.into(),
            unsent,
        });
        Presence::Loading
    }

    pub(crate) fn take_misses(&mut self) -> Vec<Miss> {
        std::mem::take(&mut self.misses)
    }

    /// Whether the load still awaits its row.
    pub(crate) fn is_requested(&self, miss: &Miss) -> bool {
        let source = self.source(miss.db, &miss.key);
        let load = source.and_then(|source| source.loads.get(&miss.key));
        load.is_some_and(|load| load.state == LoadState::Requested(miss.id))
    }

    /// Ends a [requested](Sources::is_requested) load, and pins its key for the waiters.
    pub(crate) fn complete(&mut self, miss: &Miss, exists: bool, now: u64) {
        debug_assert!(self.is_requested(miss));
        let source = self.source_mut(miss.db, &miss.key).expect("it has a load");
        source.remove_load(&miss.key);
        if !exists {
            source.remember_absent(&miss.key, now);
        }
        self.pin(Holder::Waiters, miss.db, &miss.key);
    }

    /// Fails a [requested](Sources::is_requested) load.
    pub(crate) fn fail(&mut self, miss: &Miss, error: &'static [u8]) {
        debug_assert!(self.is_requested(miss));
        let source = self.source_mut(miss.db, &miss.key).expect("it has a load");
        let load = source.loads.get_mut(&miss.key).expect("it has a load");
        load.state = LoadState::Failed(error);
    }

    /// Fails the overdue loads, and forgets old absences. Returns the namespace and the sink of
    /// each load that has failed.
    pub(crate) fn expire(&mut self, now: u64) -> Vec<(Db, u64)> {
        let mut overdue = Vec::new();
        for source in &mut self.sources {
            source.forget_absent_until(now);
            for load in source.loads.values_mut() {
                if load.deadline_ms <= now && !matches!(load.state, LoadState::Failed(_)) {
                    load.state = LoadState::Failed(TIMED_OUT);
                    overdue.push((source.db, source.sink.id));
                }
            }
        }
        overdue
    }

    pub(crate) fn is_absent(&self, db: Db, key: &[u8], now: u64) -> bool {
        let source = self.source(db, key);
        let until_ms = source.and_then(|source| source.absent.get(key));
        until_ms.is_some_and(|until_ms| now < *until_ms)
    }

    /// Call when a key is written or deleted.
    pub(crate) fn forget(&mut self, db: Db, key: &[u8]) {
        if let Some(source) = self.source_mut(db, key) {
            source.remove_load(key);
            source.absent.remove(key);
        }
    }

    /// Call when the rows under a prefix are erased.
    pub(crate) fn cancel_loads(&mut self, db: Db, prefix: &[u8]) {
        for source in self.sources.iter_mut().filter(|source| source.db == db) {
            source.remove_loads(|key, _| key.starts_with(prefix));
        }
    }

    /// Call when a namespace is flushed or swapped.
    pub(crate) fn forget_namespace(&mut self, db: Db) {
        self.cancel_loads(db, b"");
        for source in self.sources.iter_mut().filter(|source| source.db == db) {
            source.forget_absent_until(u64::MAX);
        }
        self.pins.retain(|(_, other), _| *other != db);
    }
}

// Pins.
impl Sources {
    pub(crate) fn pin(&mut self, holder: Holder, db: Db, key: &[u8]) {
        self.pins
            .entry((holder, db))
            .or_default()
            .insert(key.into());
    }

    pub(crate) fn unpin(&mut self, holder: Holder) {
        self.pins.retain(|(other, _), _| *other != holder);
    }

    pub(crate) fn is_pinned(&self, db: Db, key: &[u8]) -> bool {
        let mut pins = self.pins.iter();
        pins.any(|((_, other), keys)| *other == db && keys.contains(key))
    }

    /// Call before all waiters are scheduled again. Those that still wait pin their keys anew.
    pub(crate) fn begin_retry(&mut self) {
        let is_of_waiters = |(holder, _): &(Holder, Db), _: &mut _| *holder == Holder::Waiters;
        let pins: Vec<_> = self.pins.extract_if(.., is_of_waiters).collect();
        for ((_, db), mut keys) in pins {
            let retried = self.pins.entry((Holder::RetriedWaiters, db));
            retried.or_default().append(&mut keys);
        }
    }

    /// Call afterwards. The next request for a key whose load has failed starts another.
    pub(crate) fn end_retry(&mut self) {
        self.unpin(Holder::RetriedWaiters);
        for source in &mut self.sources {
            source.remove_loads(|_, load| matches!(load.state, LoadState::Failed(_)));
        }
    }
}

impl Source {
    fn new(db: Db, sink: &Sink) -> Option<Source> {
        Some(Source {
            db,
            settings: sink.read_through?,
            sink: sink.clone(),
            loads: BTreeMap::new(),
            loads_bytes: 0,
            absent: BTreeMap::new(),
            absent_queue: VecDeque::new(),
            absent_bytes: 0,
        })
    }

    /// A longer key cannot have a row.
    fn covers(&self, db: Db, key: &[u8]) -> bool {
        self.db == db && key.starts_with(&self.sink.prefix) && key.len() <= KEY_BYTES_MAX
    }

    fn remove_load(&mut self, key: &[u8]) {
        if self.loads.remove(key).is_some() {
            self.loads_bytes -= bytes_of(key);
        }
    }

    fn remove_loads(&mut self, is_removed: impl Fn(&[u8], &Load) -> bool) {
        for (key, _) in self.loads.extract_if(.., |key, load| is_removed(key, load)) {
            self.loads_bytes -= bytes_of(&key);
        }
    }

    fn remember_absent(&mut self, key: &[u8], now: u64) {
        let until_ms = now + self.settings.absent_ms;
        self.absent.insert(key.into(), until_ms);
        self.absent_queue.push_back((key.into(), until_ms));
        self.absent_bytes += 2 * bytes_of(key);
        self.forget_absent_until(now);
    }

    /// Also enforces the budget.
    fn forget_absent_until(&mut self, now: u64) {
        while let Some(&(_, until_ms)) = self.absent_queue.front()
            && (until_ms <= now || self.absent_bytes > ABSENT_BYTES_MAX)
        {
            let (key, _) = self.absent_queue.pop_front().expect("it has a front");
            self.absent_bytes -= 2 * bytes_of(&key);
            if self.absent.get(&key) == Some(&until_ms) {
                self.absent.remove(&key);
            }
        }
    }
}

fn bytes_of(key: &[u8]) -> usize {
    ENTRY_BYTES + key.len()
}

#[cfg(test)]
mod tests;
