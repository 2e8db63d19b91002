//! WAL entries for versioned stores, erasures and partition moves.

use super::WalBuffer;
use config::durability::Level;
use shards::partitions::{Change, PARTITIONS_DB};
use shards::stores::{StoreId, partition_of};
use shards::wal::{Body, Entry, PARTITION_ALL, Words};
use shards::{Db, Key, PartitionId, Shard};
use wire::Args;

impl WalBuffer {
    /// Appends a step of a partition's move.
    pub fn record_partition_change(
        &mut self,
        partition: PartitionId,
        change: Change<'_>,
        now: u64,
    ) {
        change.encode(|body| self.append(partition.0, PARTITIONS_DB, now, body, false));
        self.close_if_large();
    }

    /// Appends the mark of an [erasure](Entry::is_erasure) in `db`.
    pub fn record_erasure(&mut self, db: Db, now: u64) {
        if self.is_on() && self.policy.level(db) != Level::None {
            self.append(PARTITION_ALL, Entry::ERASURE_DB, now, Body::Tick, false);
        }
    }

    /// Appends one entry for each transaction of the shard's last store operation.
    pub fn record_stores(&mut self, shard: &Shard, now: u64) {
        shard
            .stores()
            .effects()
            .iter()
            .for_each(|(id, effects)| self.record_store(id, partition_of(id), effects, now));
    }

    /// Appends a command with which the change index has edited a key.
    pub fn record_edit(&mut self, db: Db, key: &Key<'_>, args: Args<'_>, now: u64) {
        if self.is_on() && self.policy.level(db) != Level::None {
            let mut words = std::mem::take(&mut self.words);
            let body = Body::Command(Words::write(args, &mut words));
            self.append(key.partition().0, db, now, body, false);
            self.words = words;
            self.note_key(key);
            self.close_if_large();
        }
    }

    /// Appends one transaction of a store.
    pub fn record_store(&mut self, id: &StoreId, partition: PartitionId, effects: &[u8], now: u64) {
        if self.is_on() && self.policy.level(Db(id.db)) != Level::None {
            self.append(
                partition.0,
                Db(id.db),
                now,
                Body::StoreChange {
                    name: &id.name,
                    effects,
                },
                false,
            );
            self.close_if_large();
        }
    }
}
