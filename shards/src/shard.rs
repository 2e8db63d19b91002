//! The data that one core owns, and the primitive operations that commands are built from.
//!
//! An operation never fails halfway: memory is freed before a command runs (see
//! [`Shard::make_room`]), so nothing can fail after the first change. No operation reads a clock.
//! `now` is the WAL entry's timestamp, so replay produces the same bytes.
//!
//! [`Shard`] composes subsystems that keep their state private and know nothing of it. Only its
//! own submodules see its fields. Start with `read`, `put` and `write`; `short` has their
//! fast paths. `eviction`, `expiry`, `residency`, `change_index` and `savepoint` each lend one
//! subsystem the fields that it needs, and carry out what it decides.

mod change_index;
mod collections;
mod compression;
mod cut;
mod damage;
mod defrag;
mod digest;
mod duplicate;
pub(crate) mod editors;
mod eviction;
pub(crate) mod excerpt;
mod expiry;
mod fill_leases;
pub(crate) mod headroom;
mod hidden_copy;
mod indexing;
mod invariants;
mod items;
mod load;
pub(crate) mod long_reply;
mod memory_shares;
mod observers;
pub(crate) mod partitions;
mod prefetch;
mod propagation;
mod put;
mod quotas;
mod read;
mod read_through;
mod residency;
mod rewrite;
pub(crate) mod savepoint;
mod scan;
mod short;
mod snapshot;
mod stores;
mod system;
mod transfer;
mod write;

pub use crate::evict::Usage;
pub use crate::storage::record::{Deadline, Kind, MalformedRecord};
pub use items::{ItemPlace, TaggedKeys};
pub use prefetch::SoughtIn;
pub use read::Inspected;
pub use read::KeyView;
pub use scan::Cursor;
pub use short::HashedKey;

pub(crate) use change_index::PartitionKeys;
pub(crate) use hidden_copy::ImportProgress;
pub(crate) use short::ShortItem;

use crate::IdmpWindow;
use crate::change_index::ChangeIndex;
use crate::cold::Residency;
use crate::collection::{Larges, PackLimits};
use crate::defrag::Defrag;
use crate::evict::{AccessTracker, Evictor, Shares};
use crate::expire::Expirer;
use crate::fill_leases::FillLeases;
use crate::indexing::Indexing;
use crate::key::{Db, Key, KeySeed};
use crate::keyspace::Keyspace;
use crate::libraries::Libraries;
use crate::modified_keys::ExpiredField;
use crate::modified_keys::ModifiedKeys;
use crate::propagation::Propagation;
use crate::quota::Quotas;
use crate::read_through::Sources;
use crate::rng::Rng;
use crate::storage::arena::Prefaulter;
use crate::storage::heap::{BufferOffer, Heap};
use crate::store_host::StoreHost;
use crate::system::Records;
use crate::value::json::Rules;
pub use cut::CutUser;
use digest::DigestScan;
use headroom::Headroom;
use partitions::Partitions;
use snapshot::{NO_SCAN, SnapshotScan};
use wire::Span;

/// What happens to a key's TTL when its value is replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expiry {
    /// Clear the TTL.
    Never,
    /// Keep the existing TTL, if any.
    Keep,
    /// Set a new expiry time. The caller has checked that it is in the future.
    At(Deadline),
}

/// The parameters of a new shard.
#[derive(Clone, Debug)]
pub struct ShardConfig {
    /// The seed of the key hash, shared by all cores.
    pub key_seed: KeySeed,
    /// The seed of the shard's RNG, used for sampling, `RANDOMKEY` and probabilistic counters.
    pub chance_seed: u64,
    /// The number of databases.
    pub db_count: u16,
}

/// Counts since the last `CONFIG RESETSTAT`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Reads that found a key.
    pub hits: u64,
    /// Reads that found no key.
    pub misses: u64,
    /// Expired keys.
    pub expired: u64,
    /// Expired hash fields, excluding those that expired together with their hash.
    pub expired_fields: u64,
    /// Evicted keys.
    pub evicted: u64,
    /// Deleted large values that are freed incrementally by later ticks.
    pub removed_large: u64,
}

/// A breakdown of a shard's memory, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Memory {
    /// Record slots and allocations, including dead ones, and versioned stores.
    pub records: usize,
    /// The part of `records` in dead slots, which new records reuse until the timer wheel drops
    /// their entries.
    pub dead: usize,
    /// Hash table buckets.
    pub buckets: usize,
    /// Hash table directories and search indexes.
    pub directories: usize,
    /// The timing wheel.
    pub wheel: usize,
    /// Resident memory, including unused parts of pages and cached free pages.
    pub resident: usize,
}

impl Memory {
    /// The bytes in use, which the budget limits.
    pub fn used(&self) -> usize {
        self.records.saturating_sub(self.dead) + self.buckets + self.directories + self.wheel
    }
}

/// Buffers that replay reuses.
#[derive(Default)]
pub(crate) struct ReplayBuffers {
    pub(crate) spans: Vec<Span>,
    pub(crate) reply: Vec<u8>,
}

/// The data that one core owns exclusively.
pub struct Shard {
    config: ShardConfig,
    pack_limits: PackLimits,
    /// See [`Shard::set_idmp_window`].
    idmp_window: IdmpWindow,
    /// See [`Shard::note_expired_field_names`].
    expired_field_names: Option<Vec<ExpiredField>>,
    /// The rules for the JSON command that is running.
    pub(crate) json_rules: Rules,
    pub(crate) long_reply: long_reply::Mode,
    /// See [`Shard::set_passive`].
    is_passive: bool,
    /// See [`Shard::refuse_services`].
    refuses_services: bool,

    // The data.
    heap: Heap,
    dbs: Vec<Keyspace>,
    /// Flushed databases that are being freed.
    pending_free: Vec<Keyspace>,
    /// Collections that are not packed in their records.
    larges: Larges,
    store_host: Box<StoreHost>,
    /// The node's function libraries, if this shard stores them.
    libraries: Libraries,
    system_records: Records,
    partitions: Partitions,
    /// See [`Shard::guests_mut`].
    foreign_shards: Vec<Shard>,

    // The subsystems.
    access: AccessTracker,
    evictor: Evictor,
    shares: Box<Shares>,
    quotas: Quotas,
    /// Set if large writes are admitted by their size.
    headroom: Option<Box<Headroom>>,
    expirer: Expirer,
    residency: Residency,
    /// Set if a sink reads through.
    sources: Option<Box<Sources>>,
    defrag: Defrag,
    rng: Rng,

    // Scans that must see the data as it was when they began.
    /// No snapshot or digest is scanning a lower partition. Every change compares its own with it.
    scanned_from: u16,
    snapshot: Option<Box<SnapshotScan>>,
    cuts: cut::Cuts,
    digests: Vec<DigestScan>,

    // Observers of changes.
    /// Whether `records_key_events`, `indexing` or the capture of `change_index` is on, or there
    /// are `fill_leases`, so that a write checks one flag.
    is_observed: bool,
    records_key_events: bool,
    records_new_keys: bool,
    records_misses: bool,
    key_events: ModifiedKeys,
    indexing: Indexing,
    change_index: ChangeIndex,
    fill_leases: FillLeases,
    propagation: Propagation,
    counts: Counts,
    /// See [`Shard::changes`].
    changes: u64,
    /// How many of `changes` were to system records.
    system_changes: u64,

    // Buffers.
    /// See [`Shard::offer_buffer`].
    offer: Option<BufferOffer>,
    replay_buffers: ReplayBuffers,
    items: items::ItemWriter,
}

// A script on several shards swaps one into its executor for each call, so large parts are boxed.
const _: () = assert!(size_of::<Shard>() <= 3 * 1024);

impl Shard {
    /// An empty shard. Reserves addresses, but no memory.
    pub fn new(config: ShardConfig) -> Shard {
        Shard {
            pack_limits: PackLimits::default(),
            idmp_window: IdmpWindow::default(),
            expired_field_names: None,
            json_rules: Rules::Redis,
            long_reply: long_reply::Mode::default(),
            is_passive: false,
            refuses_services: false,
            heap: Heap::new(),
            dbs: (0..config.db_count).map(|_| Keyspace::default()).collect(),
            pending_free: Vec::new(),
            larges: Larges::default(),
            store_host: Box::default(),
            libraries: Libraries::default(),
            system_records: Records::default(),
            partitions: Partitions::default(),
            foreign_shards: Vec::new(),
            access: AccessTracker::default(),
            evictor: Evictor::default(),
            shares: Box::default(),
            quotas: Quotas::default(),
            headroom: None,
            expirer: Expirer::new(),
            residency: Residency::default(),
            sources: None,
            defrag: Defrag::default(),
            rng: Rng::new(config.chance_seed),
            scanned_from: NO_SCAN,
            snapshot: None,
            cuts: cut::Cuts::default(),
            digests: Vec::new(),
            is_observed: false,
            records_key_events: false,
            records_new_keys: false,
            records_misses: false,
            key_events: ModifiedKeys::default(),
            indexing: Indexing::default(),
            change_index: ChangeIndex::default(),
            fill_leases: FillLeases::default(),
            propagation: Propagation::default(),
            counts: Counts::default(),
            changes: 0,
            system_changes: 0,
            offer: None,
            replay_buffers: ReplayBuffers::default(),
            items: items::ItemWriter::default(),
            config,
        }
    }

    /// The handle that prefaults the memory this shard will use next; see
    /// [`Prefaulter::prepare_next`].
    pub fn prefaulter(&self) -> Prefaulter {
        self.heap.prefaulter()
    }

    /// Hashes a key with this process' seed.
    #[inline]
    pub fn key<'k>(&self, bytes: &'k [u8]) -> Key<'k> {
        Key::new(bytes, &self.config.key_seed)
    }

    #[inline]
    pub(crate) fn key_seed(&self) -> &KeySeed {
        &self.config.key_seed
    }

    /// To draw while a value is borrowed, clone this and store it back with [`Shard::rng_mut`].
    #[inline]
    pub(crate) fn rng(&self) -> &Rng {
        &self.rng
    }

    #[inline]
    pub(crate) fn rng_mut(&mut self) -> &mut Rng {
        &mut self.rng
    }

    #[inline]
    pub(crate) fn replay_buffers_mut(&mut self) -> &mut ReplayBuffers {
        &mut self.replay_buffers
    }

    /// A counter that increases with every client-visible change, so a command must be logged
    /// exactly if it advanced the counter. It ignores expiry, which follows from the clock;
    /// eviction, which is reported separately (see [`Shard::note_victims`]); and access data.
    #[inline]
    pub fn changes(&self) -> u64 {
        self.changes
    }

    /// Counts everything since [`Shard::changes`] was `before` as one change.
    #[inline]
    pub(crate) fn merge_changes_since(&mut self, before: u64) {
        self.changes = before + 1;
    }

    /// The number of keys in a database. As in Redis, it includes expired keys that have not been
    /// removed.
    pub fn len(&self, db: Db) -> usize {
        self.dbs[usize::from(db.0)].len()
    }

    /// The number of keys with a TTL in a database.
    pub fn len_with_deadline(&self, db: Db) -> usize {
        self.dbs[usize::from(db.0)].timed()
    }

    /// The number of hashes with field TTLs in a database.
    pub fn len_with_field_deadlines(&self, db: Db) -> usize {
        self.dbs[usize::from(db.0)].hashes_timed()
    }

    /// The mean remaining TTL of a database's keys, for `INFO keyspace`. Zero if no key has one.
    pub fn ttl_ms_mean(&self, db: Db, now: u64) -> u64 {
        self.dbs[usize::from(db.0)]
            .deadline_mean()
            .map_or(0, |mean| mean.saturating_sub(now))
    }

    /// The number of databases.
    pub fn db_count(&self) -> u16 {
        self.config.db_count
    }

    /// A breakdown of this shard's memory.
    pub fn memory(&self) -> Memory {
        Memory {
            records: self.heap.bytes_records() + self.stores().resident_bytes(),
            dead: self.expirer.dead_bytes(),
            buckets: self.heap.bytes_blocks(),
            directories: self.heap.bytes_directories() - self.stores().resident_bytes(),
            wheel: self.expirer.wheel().bytes_used(),
            resident: self.heap.bytes_resident() + self.expirer.wheel().bytes(),
        }
    }

    /// The bytes in use, which the budget limits.
    #[inline]
    pub fn used_bytes(&self) -> usize {
        self.heap.bytes_records() - self.expirer.dead_bytes()
            + self.heap.bytes_blocks()
            + self.heap.bytes_directories()
            + self.expirer.wheel().bytes_used()
    }

    /// The statistics counters.
    #[inline]
    pub fn counts(&self) -> &Counts {
        &self.counts
    }

    /// `CONFIG RESETSTAT`.
    pub fn reset_counts(&mut self) {
        self.counts = Counts::default();
        self.defrag.reset_counts();
    }

    /// The number of deleted large values whose memory has not been freed yet.
    pub fn removed_large_now(&self) -> usize {
        self.larges.removed_len()
    }
}

#[cfg(test)]
mod tests;
