//! Measures how much of a shard's memory may be evicted. Where that is uncertain, it errs toward
//! more, so that a write which fits runs.

use super::Scope;
use crate::collection::LargeId;
use crate::evict::Eviction;
use crate::key::{Db, Key};
use crate::keyspace::ENTRY_BYTES;
use crate::rng::Rng;
use crate::shard::Shard;
use crate::storage::heap::Handle;
use crate::storage::record::{Kind, Record};
use crate::storage::stub::charged_bytes;
use crate::storage::table::Entry;

/// The table slots that are drawn to size the keys without a TTL. Counting their memory exactly
/// would slow down every write.
const DRAWS: usize = 256;
/// Fewer samples are not extrapolated.
const SAMPLES_MIN: usize = 16;
/// An extrapolation is lowered by this fraction, for its sampling error.
const ERROR_DIVISOR: usize = 8;

/// One shard's memory in one scope.
#[derive(Clone, Copy, Default)]
pub(super) struct Usage {
    pub(super) bytes: usize,
    /// At most `bytes`.
    pub(super) evictable_bytes: usize,
    /// The mean size of a database's keys.
    pub(super) key_bytes: usize,
    /// The policy may evict whatever is written next.
    pub(super) evicts_new_keys: bool,
}

fn evicts_any(eviction: Eviction) -> bool {
    eviction != Eviction::NoEviction && !eviction.spares_lasting()
}

impl Shard {
    pub(super) fn usage_of(&self, scope: Scope) -> Usage {
        let bytes = self.bytes_in(scope);
        let protected_bytes = match scope {
            Some(db) => self.stores().charged_bytes_of(db.0) + self.protected_key_bytes(scope, db),
            // A flushed database is still in use, but is about to be freed.
            None if !self.can_evict(None) && self.pending_free.is_empty() => bytes,
            // The sizes of databases include their cold values.
            None if self.spills() => 0,
            None => {
                let store_bytes = self
                    .stores()
                    .resident_bytes()
                    .saturating_sub(self.stores().uncharged_bytes());
                let key_bytes: usize = (0..self.db_count())
                    .map(|db| self.protected_key_bytes(scope, Db(db)))
                    .sum();
                store_bytes + key_bytes
            }
        };
        Usage {
            bytes,
            evictable_bytes: bytes.saturating_sub(protected_bytes),
            key_bytes: scope.map_or(0, |db| bytes / self.len(db).max(1)),
            evicts_new_keys: evicts_any(
                scope.map_or(self.eviction(), |db| self.evictor.policies().of(db)),
            ),
        }
    }

    pub(super) fn bytes_in(&self, scope: Scope) -> usize {
        scope.map_or_else(|| self.retained_bytes(), |db| self.bytes_of_db(db))
    }

    /// Whether any key of `db` may be evicted at the limit of `scope`.
    pub(in crate::shard) fn evicts_any_key(&self, scope: Scope, db: Db) -> bool {
        evicts_any(self.evictor.policies().of(db))
            && (scope.is_some() || evicts_any(self.eviction()))
    }

    /// The memory of `db`, apart from its stores, that is not evicted at the limit of `scope`.
    fn protected_key_bytes(&self, scope: Scope, db: Db) -> usize {
        if self.evicts_any_key(scope, db) {
            return 0;
        }
        let may_evict = self.can_evict(Some(db))
            && (scope.is_some() || self.eviction() != Eviction::NoEviction);
        if may_evict && self.len_with_deadline(db) > 0 {
            self.persistent_bytes(db)
        } else {
            self.bytes_of_db(db) - self.stores().charged_bytes_of(db.0)
        }
    }

    /// The memory of a database's keys without a TTL. It is exact for a small database.
    fn persistent_bytes(&self, db: Db) -> usize {
        let keyspace = &self.dbs[usize::from(db.0)];
        let count = keyspace.len() - keyspace.timed();
        if count == 0 {
            return 0;
        }
        let mut sizes = Vec::new();
        if keyspace.len() <= DRAWS {
            keyspace.visit(&mut |_, entry| sizes.extend(self.bytes_if_persistent(entry)));
            return sizes.iter().sum();
        }
        // A fixed seed gives the same data the same estimate.
        let mut rng = Rng::new(1);
        for _ in 0..DRAWS {
            let partition = keyspace
                .partition_of_nth(rng.below(keyspace.len()))
                .expect("the index is below the key count");
            let table = keyspace
                .table(partition)
                .expect("a partition with keys has a table");
            sizes.extend(
                table
                    .pick(rng.next())
                    .and_then(|entry| self.bytes_if_persistent(entry)),
            );
        }
        sizes.sort_unstable();
        if sizes.len() < SAMPLES_MIN {
            return sizes.last().copied().unwrap_or(0);
        }
        // One huge key must not stand for many.
        let median_bytes = sizes[sizes.len() / 2];
        let mean_bytes = sizes
            .iter()
            .map(|bytes| median_bytes.min(*bytes))
            .sum::<usize>()
            / sizes.len();
        count * (mean_bytes - mean_bytes / ERROR_DIVISOR)
    }

    fn bytes_if_persistent(&self, entry: Entry) -> Option<usize> {
        self.raw_record(entry.handle)
            .deadline()
            .is_none()
            .then(|| self.memory_at(entry.handle))
    }
}

impl Shard {
    /// The memory of a key, or of the key that it stands for on a scratch shard. Zero if it does
    /// not exist.
    pub(crate) fn memory_of(&self, db: Db, key: &Key<'_>, now: u64) -> usize {
        let originals = self
            .headroom
            .as_ref()
            .and_then(|headroom| headroom.originals.as_ref());
        let original =
            originals.and_then(|originals| originals.get(&(db, key.bytes.to_vec())).copied());
        original.unwrap_or_else(|| {
            self.locate_live(db, key, now)
                .map_or(0, |(_, handle)| self.memory_at(handle))
        })
    }

    /// About what `MEMORY USAGE` reports for a record. O(1).
    fn memory_at(&self, handle: Handle) -> usize {
        let record = self.raw_record(handle);
        charged_bytes(record, self.heap.bytes_of(handle)) + ENTRY_BYTES + self.large_memory(record)
    }

    /// The approximate memory of a raw record's large collection, or zero. Measuring its table
    /// would not be O(1).
    pub(in crate::shard) fn large_memory(&self, record: Record<'_>) -> usize {
        if !record.tag().is_large() {
            return 0;
        }
        let id = LargeId::of(record);
        let len = self.larges.members(id).map_or(0, |members| members.len());
        self.larges.get(id).element_bytes() + len * record.core_kind().map_or(0, index_bytes)
    }
}

/// A score and a handle in the B+tree of a sorted set.
pub(crate) const ORDER_ENTRY_BYTES: usize = 12;

/// What an element of a large hash, set or sorted set takes outside its record.
pub(crate) fn index_bytes(kind: Kind) -> usize {
    if kind == Kind::SortedSet {
        ENTRY_BYTES + ORDER_ENTRY_BYTES
    } else {
        ENTRY_BYTES
    }
}
