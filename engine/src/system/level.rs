//! The system record `feature-level`. See `docs/internals/upgrades.md`.
//!
//! Its format version byte is 2, which makes a level 3 release refuse the data. That release logs no such record.

use super::{SystemRecordError, replicated};
use crate::shared_state::SharedState;
use shards::system::Records;
use shards::wal::{FeatureLevel, SharedLevel};

pub(super) const RECORD: &[u8] = b"feature-level";
const FORMAT_VERSION: u8 = 2;

/// The record's value, unless the level has none.
pub(super) fn encode(level: FeatureLevel) -> Option<Vec<u8>> {
    (level > FeatureLevel::V3).then(|| vec![FORMAT_VERSION, level.0])
}

pub(super) fn decode(stored: &Records) -> Result<FeatureLevel, SystemRecordError> {
    match stored.get(RECORD).map(Vec::as_slice) {
        None => Ok(FeatureLevel::V3),
        Some(&[FORMAT_VERSION, level]) if FeatureLevel(level) <= FeatureLevel::LATEST => Ok(FeatureLevel(level)),
        Some(_) => Err(SystemRecordError::Version(RECORD.to_vec())),
    }
}

impl SharedState {
    /// The newest format that this server may log and send.
    pub(crate) fn feature_level(&self) -> FeatureLevel {
        self.shared_level().get()
    }

    pub(crate) fn shared_level(&self) -> &SharedLevel {
        self.replica_set.handle().map_or(&self.system.standalone_level, |handle| handle.feature_level())
    }

    /// On a member, adopts the level in the committed system records.
    pub(super) fn follow_level(&self, stored: &Records) -> Result<(), SystemRecordError> {
        let level = decode(stored)?;
        self.system.lock().level = Some(level);
        self.shared_level().set(level);
        Ok(())
    }

    /// On a leader, selects the latest level if the replica set is new. A new group instead copies the first group's level.
    pub(super) fn choose_first_level(&self, stored: &Records, joins_cluster: bool) {
        if self.replica_set.is_member() && !joins_cluster && !replicated::has_had_leader(stored) {
            self.system.lock().level = Some(FeatureLevel::LATEST);
            self.shared_level().set(FeatureLevel::LATEST);
        }
    }
}
