//! The feature level in use, and the highest level that each member supports.

use super::Node;
use crate::api::handle::lock;
use crate::{Handle, Health, MEMBERS_MAX, Member, MemberId};
use shards::wal::{FeatureLevel, SharedLevel};
use std::collections::BTreeMap;
use std::sync::Mutex;

/// Shared with the engine.
pub(crate) struct KnownLevels {
    pub(crate) in_use: SharedLevel,
    /// From each peer's latest handshake.
    peers: Mutex<BTreeMap<MemberId, FeatureLevel>>,
}

impl Default for KnownLevels {
    fn default() -> KnownLevels {
        let in_use = SharedLevel::default();
        in_use.set(FeatureLevel::V3);
        KnownLevels {
            in_use,
            peers: Mutex::default(),
        }
    }
}

impl Node {
    /// The committed level, as far as this node has replayed the log.
    pub(crate) fn feature_level(&self) -> FeatureLevel {
        self.shared.levels.in_use.get()
    }

    pub(crate) fn learn_level(&self, id: MemberId, highest: FeatureLevel) {
        let mut peers = lock(&self.shared.levels.peers);
        if peers.len() >= 2 * MEMBERS_MAX {
            peers.retain(|id, _| self.membership().nodes.contains_key(id));
        }
        peers.insert(id, highest);
    }
}

impl Handle {
    /// The level in use, which the engine sets as it commits or replays a change. It starts at
    /// [`FeatureLevel::V3`], which has no record.
    pub fn feature_level(&self) -> &SharedLevel {
        &self.shared.levels.in_use
    }

    /// The highest level that a member supports. `None` if it is unreachable, since it may return
    /// as another release.
    pub fn highest_level(&self, member: &Member) -> Option<FeatureLevel> {
        if member.id == self.status().id {
            return Some(FeatureLevel::LATEST);
        }
        lock(&self.shared.levels.peers)
            .get(&member.id)
            .copied()
            .filter(|_| member.health == Health::Alive && member.error.is_none())
    }
}
