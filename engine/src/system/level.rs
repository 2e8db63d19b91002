//! The feature level in use. See `docs/internals/upgrades.md`.

use super::{SharedDefinitions, replicated};
use persistence::records::SystemRecordError;
use persistence::records::level::decode;
use shards::system::Records;
use shards::wal::{FeatureLevel, SharedLevel};

impl<'a> SharedDefinitions<'a> {
    /// The newest format that this server may log and send.
    pub(crate) fn feature_level(&self) -> FeatureLevel {
        self.shared_level().get()
    }

    pub(crate) fn shared_level(&self) -> &'a SharedLevel {
        self.raft.map_or(&self.records.standalone_level, |handle| {
            handle.feature_level()
        })
    }

    /// On a member, adopts the level in the committed system records.
    pub(super) fn follow_level(&self, stored: &Records) -> Result<(), SystemRecordError> {
        let level = decode(stored)?;
        self.records.lock().level = Some(level);
        self.shared_level().set(level);
        Ok(())
    }

    /// On a leader, selects the initial level if the replica set is new. A new group instead copies
    /// the first group's level.
    pub(super) fn choose_first_level(&self, stored: &Records, joins_cluster: bool) {
        if self.raft.is_some() && !joins_cluster && !replicated::has_had_leader(stored) {
            self.records.lock().level = Some(FeatureLevel::LATEST);
            self.shared_level().set(FeatureLevel::LATEST);
        }
    }
}
