//! The demo's client in a sharded cluster.

use super::Client;
use client::Error;
use serde_json::Value;
use shards::{PartitionId, Slot};

impl Client {
    /// Starts a rebalance once `count` groups have joined. Returns whether it has finished.
    pub(super) fn balance(&mut self, count: u16) -> Result<bool, Error> {
        let map = self.map()?;
        let groups = map["groups"].as_array().filter(|groups| groups.len() == usize::from(count) && map["remaining"] == 0);
        match groups {
            Some(groups) if groups.iter().any(|group| group["partitions"] == 0) => {
                self.connection.call(&["REPLICASET", "REBALANCE"]).map(|_| false)
            }
            _ => Ok(groups.is_some()),
        }
    }

    /// This group's share of the load.
    pub(super) fn beat_in_group(&mut self, rate: u32) -> Result<(), Error> {
        let map = self.map()?;
        self.beat(rate, |key| map.is_null() || map["owners"][usize::from(PartitionId::of(Slot::of(key.as_bytes())).0)] == map["own"])
    }

    /// Null if there is only one group.
    fn map(&mut self) -> Result<Value, Error> {
        let status = self.connection.call(&["REPLICASET", "STATUS"])?;
        Ok(serde_json::from_slice::<Value>(status.bytes()).unwrap_or_default()["sharding"].take())
    }
}
