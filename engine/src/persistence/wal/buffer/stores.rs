//! WAL entries for versioned stores.

use super::WalBuffer;
use crate::persistence::wal::policy::Level;
use shards::stores::partition_of;
use shards::wal::Body;
use shards::{Db, Shard};

impl WalBuffer {
    /// Appends one entry for each transaction of the shard's last store operation.
    pub(crate) fn record_stores(&mut self, shard: &Shard, now: u64) {
        for (id, effects) in shard.stores().effects() {
            if self.is_on() && self.ladder.level(Db(id.db)) != Level::None {
                self.append(partition_of(id).0, Db(id.db), now, Body::StoreChange { name: &id.name, effects }, false);
                self.close_if_large();
            }
        }
    }
}
