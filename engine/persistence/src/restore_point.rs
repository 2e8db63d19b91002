//! The stored form of a cluster's restore point.

use replication::offline::Marker;
use serde::{Deserialize, Serialize};

/// A consistent cut through the logs of all groups. The first group logs it as JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestorePoint {
    /// Each group's name and marker. The first group comes first.
    pub markers: Vec<(String, Marker)>,
    /// When the cluster last [forked](crate::timeline), which distinguishes a restored cluster's
    /// points from its original's.
    #[serde(default)]
    pub forked_ms: u64,
}

impl RestorePoint {
    /// Parses the note of a marker.
    pub fn from_note(note: &[u8]) -> Option<RestorePoint> {
        serde_json::from_slice(note)
            .ok()
            .filter(|point: &RestorePoint| !point.markers.is_empty())
    }

    /// The time on the first group's leader, in Unix milliseconds.
    pub fn time_ms(&self) -> u64 {
        self.markers.first().map_or(0, |(_, marker)| marker.time_ms)
    }
}
