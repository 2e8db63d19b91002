//! The feature level: the newest format that a server may log and send. See
//! `docs/internals/upgrades.md`.

use crate::{Error, Result};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::AtomicU8;
use std::sync::atomic::Ordering::SeqCst;

/// A version of the log entries, data files and peer messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FeatureLevel(pub u8);

impl FeatureLevel {
    /// The first level with replica sets. It has no record, so it is also the level of a member
    /// that has yet to replay its own.
    pub const V3: FeatureLevel = FeatureLevel(3);
    /// The formats of 0.2.0.
    pub const V4: FeatureLevel = FeatureLevel(4);
    /// Adds incremental snapshots, which only servers with `disk-limit` write.
    pub const V5: FeatureLevel = FeatureLevel(5);
    /// The formats of 0.3.0.
    pub const V6: FeatureLevel = FeatureLevel(6);
    /// The formats of 0.4.0.
    pub const V7: FeatureLevel = FeatureLevel(7);
    /// The level of the previous release, and the lowest at which this build serves clients or
    /// accepts a peer. It opens the data of lower levels, and raises them to this one.
    pub const OLDEST: FeatureLevel = FeatureLevel::V6;
    /// The highest, which standalone servers and new clusters use.
    pub const LATEST: FeatureLevel = FeatureLevel::V7;

    /// Refuses `feature` unless this level, the one in use, is at least `needed`.
    pub fn require(self, needed: FeatureLevel, feature: &str) -> Result<()> {
        if self >= needed {
            return Ok(());
        }
        let hint = "upgrade every node, then run `corewheel cluster finalize-upgrade`";
        Err(Error::new(
            "UPGRADE",
            format!(
                "{feature} needs feature level {needed}, but the cluster is at level {self}; {hint}"
            ),
        ))
    }
}

impl fmt::Display for FeatureLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The level in use on one server. Clones share the value, so all threads see a change at once.
#[derive(Clone, Debug)]
pub struct SharedLevel(Arc<AtomicU8>);

impl Default for SharedLevel {
    fn default() -> SharedLevel {
        SharedLevel(Arc::new(AtomicU8::new(FeatureLevel::LATEST.0)))
    }
}

impl SharedLevel {
    /// The current level.
    pub fn get(&self) -> FeatureLevel {
        FeatureLevel(self.0.load(SeqCst))
    }

    /// Changes the level.
    pub fn set(&self, level: FeatureLevel) {
        self.0.store(level.0, SeqCst);
    }
}
