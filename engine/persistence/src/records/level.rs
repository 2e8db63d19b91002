//! The system record `feature-level`. See `docs/internals/upgrades.md`.
//!
//! Its format version byte is 2, which makes a level 3 release refuse the data. That release logs
//! no such record.

use super::SystemRecordError;
use shards::system::Records;
use shards::wal::FeatureLevel;

pub const RECORD: &[u8] = b"feature-level";
const FORMAT_VERSION: u8 = 2;

/// The record's value, unless the level has none.
pub fn encode(level: FeatureLevel) -> Option<Vec<u8>> {
    (level > FeatureLevel::V3).then(|| vec![FORMAT_VERSION, level.0])
}

pub fn decode(stored: &Records) -> Result<FeatureLevel, SystemRecordError> {
    match stored.get(RECORD).map(Vec::as_slice) {
        None => Ok(FeatureLevel::V3),
        Some(&[FORMAT_VERSION, level]) if FeatureLevel(level) <= FeatureLevel::LATEST => {
            Ok(FeatureLevel(level))
        }
        Some(_) => Err(SystemRecordError::Version(RECORD.to_vec())),
    }
}
