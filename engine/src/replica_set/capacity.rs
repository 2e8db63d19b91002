//! This member's profile, and the memory limit that it enforces as a leader.
//!
//! A leader's evictions apply to every member. One that has lower limits than another voter
//! therefore does not enforce them.

use super::{Context, ReplicaSet};
use config::settings::Settings;
use replication::{Capacity, LargerVoter, Profile};
use std::collections::BTreeMap;
use std::sync::atomic::Ordering::SeqCst;

/// Settings of one node that decide what data survives while it leads.
const COMPARED_SETTINGS: [&str; 5] = [
    "databases",
    "durability",
    "history-max-percent",
    "maxmemory-policy",
    "value-compression",
];

impl ReplicaSet {
    /// Publishes this node's profile. `unspillable_bytes` is its charged memory, or `None` while
    /// data can move to disk.
    pub(crate) fn report_profile(
        &self,
        settings: &Settings,
        unspillable_bytes: Option<u64>,
        has_expired_certificate: bool,
        forked_ms: u64,
    ) {
        let capacity = capacity(settings);
        let is_overfull =
            unspillable_bytes.is_some_and(|bytes| Capacity::exceeds(bytes, capacity.memory_bytes));
        let values = BTreeMap::from(COMPARED_SETTINGS.map(|name| {
            (
                name.to_owned(),
                settings.value(name).expect("it is a setting"),
            )
        }));
        self.raft().report_profile(Profile {
            capacity,
            is_overfull,
            has_expired_certificate,
            forked_ms,
            settings: values,
        });
    }
}

impl Context<'_> {
    /// The limit that a leader enforces; zero for none. `fixed_bytes` is the server's charged
    /// memory outside the shards.
    pub(crate) fn memory_bytes_max(&self, fixed_bytes: u64) -> u64 {
        let capacity = capacity(self.state.settings);
        let bytes_max = match self.set.raft().larger_voter(capacity) {
            LargerVoter::None => capacity.memory_bytes,
            // That voter takes over as soon as this node is overfull.
            LargerVoter::Available => 0,
            // The data stays for that voter's return, but must not grow without a limit.
            LargerVoter::Unavailable => {
                let held_bytes: u64 = self
                    .set
                    .cores
                    .iter()
                    .map(|core| core.held_bytes.load(SeqCst))
                    .sum();
                return capacity.memory_bytes.max(held_bytes + fixed_bytes);
            }
        };
        self.publish_held_bytes();
        bytes_max
    }

    pub(super) fn publish_held_bytes(&self) {
        self.set
            .progress(self.id)
            .held_bytes
            .store(self.state.shard.used_bytes() as u64, SeqCst);
    }
}

fn capacity(settings: &Settings) -> Capacity {
    Capacity {
        memory_bytes: settings.memory_bytes_max,
        disk_bytes: settings.disk_limit_bytes(),
    }
}
