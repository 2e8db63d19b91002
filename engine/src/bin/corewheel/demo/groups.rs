//! The demo's client in a sharded cluster.

use super::Client;
use client::Error;
use serde_json::Value;
use shards::{PartitionId, Slot};

impl Client {
    /// Whether `count` groups serve.
    pub(super) fn has_groups(&mut self, count: u16) -> bool {
        let serves = |group: &Value| group["state"] == "serving" && group["leader"].is_string();
        count == 1
            || self
                .map()
                .is_ok_and(|map| (0..usize::from(count)).all(|index| serves(&map["groups"][index])))
    }

    /// Starts a rebalance unless one has started. Returns whether it has finished.
    pub(super) fn balance(&mut self) -> Result<bool, Error> {
        let map = self.map()?;
        if map["planned"] == 0 {
            return self
                .connection
                .call(&["REPLICASET", "REBALANCE"])
                .map(|_| false);
        }
        Ok(map["remaining"] == 0)
    }

    /// This group's share of the load.
    pub(super) fn beat_in_group(&mut self, rate: u32) -> Result<(), Error> {
        let map = self.map()?;
        self.beat(rate, |key| {
            map.is_null()
                || map["owners"][usize::from(PartitionId::of(Slot::of(key.as_bytes())).0)]
                    == map["own"]
        })
    }

    /// Null if there is only one group.
    fn map(&mut self) -> Result<Value, Error> {
        let status = self.connection.call(&["REPLICASET", "STATUS"])?;
        Ok(serde_json::from_slice::<Value>(status.bytes()).unwrap_or_default()["sharding"].take())
    }
}
