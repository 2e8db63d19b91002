//! Incremental scans of a namespace's existing keys, to erase a prefix or to apply retention rules.

use base::slot_map::CoreId;
use config::namespaces::ttl::Before;
use config::settings::Settings;
use shards::shard::Cursor;
use shards::{Db, Deadline, Kind, Shard};

/// Keys scanned per step. At about 100 ns each, a step takes 50 microseconds.
const KEYS_PER_STEP: usize = 512;

/// The result of one erase step on one worker.
#[derive(Clone, Copy, Debug)]
pub struct KeysErased {
    /// The worker.
    pub core: CoreId,
    /// The cursor for the next step; zero at the end.
    pub next: Cursor,
    /// Erased keys by type, in the order of [`Kind::ALL`].
    pub keys: [u64; Kind::ALL.len()],
    /// The memory that they used.
    pub bytes: u64,
    /// Keys that were skipped because a cross-shard command had locked them.
    pub locked: u64,
}

impl KeysErased {
    /// Scans the next slice of a namespace. Returns an empty result, and the keys with this prefix.
    pub(crate) fn scan(
        core: CoreId,
        shard: &mut Shard,
        db: Db,
        prefix: &[u8],
        from: Cursor,
        now: u64,
    ) -> (KeysErased, Vec<(Vec<u8>, Kind)>) {
        if from == Cursor::default() {
            // A value that is being computed may hold the data that is erased.
            shard.end_fill_leases_under(db, prefix);
        }
        let mut found = Vec::new();
        let next = shard.scan_keys(db, from, KEYS_PER_STEP, now, &mut |record| {
            if record.key.starts_with(prefix) {
                found.push((record.key.to_vec(), record.kind()));
            }
        });
        (
            KeysErased {
                core,
                next,
                keys: [0; Kind::ALL.len()],
                bytes: 0,
                locked: 0,
            },
            found,
        )
    }

    /// Counts a key that is about to be deleted.
    pub(crate) fn count(&mut self, shard: &Shard, (db, key): (Db, &[u8]), kind: Kind, now: u64) {
        self.bytes += shard
            .inspect(db, &shard.key(key), now)
            .map_or(0, |seen| seen.memory_bytes as u64);
        let index = Kind::ALL.iter().position(|other| *other == kind);
        self.keys[index.expect("Kind::ALL lists every kind")] += 1;
    }
}

/// One slice of erasing a worker's versioned stores.
#[derive(Clone, Debug)]
pub struct StoreErasure {
    pub(crate) db: Db,
    pub(crate) prefix: Vec<u8>,
    pub(crate) may_write_all_keys: bool,
    /// Empty at the start.
    pub(crate) position: Vec<u8>,
}

/// The response to a [`StoreErasure`].
pub struct StoresErased {
    /// Where to continue. Empty at the end.
    pub(crate) next: Vec<u8>,
    /// In the order of [`shards::stores::Tally::NAMES`].
    pub(crate) counts: Vec<u64>,
}

/// The position of the continuous retention scan.
#[derive(Debug, Default)]
pub(crate) struct RetentionScan {
    db: Db,
    next: Cursor,
}

impl RetentionScan {
    /// Scans the next slice of keys, which may predate a rule or have been written on another
    /// server. Returns the expiry times to set.
    pub(crate) fn step(
        &mut self,
        shard: &mut Shard,
        settings: &Settings,
        now: u64,
    ) -> Vec<(Db, Vec<u8>, Deadline)> {
        let rules = |db: Db| {
            settings
                .namespaces
                .iter()
                .find(|namespace| namespace.db >= db && !namespace.retention.is_empty())
        };
        let Some(namespace) = rules(self.db).or_else(|| rules(Db(0))) else {
            return Vec::new();
        };
        let db = namespace.db;
        let mut found = Vec::new();
        let from = if db == self.db {
            self.next
        } else {
            Cursor::default()
        };
        self.next = shard.scan_keys(db, from, KEYS_PER_STEP, now, &mut |record| {
            // The key was not just written, so the default TTL does not apply.
            let deadline =
                namespace.new_expiry(record.key, Before::Persistent, record.deadline, true, now);
            found.extend(deadline.map(|deadline| (db, record.key.to_vec(), deadline)));
        });
        self.db = if self.next == Cursor::default() {
            Db(db.0 + 1)
        } else {
            db
        };
        found
    }
}
