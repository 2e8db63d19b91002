//! `restore --raise-counters`.
//!
//! No revision or ID counter advances faster than once a microsecond. The current time in microseconds is therefore above all that were
//! issued, whether the backup knows of them or not, and also after earlier restores.

use super::Target;
use crate::{ToolError, now_ms};
use persistence::counter_floor;
use persistence::raft_log::StandaloneWal;
use shards::wal::GenerationManifest;

impl Target<'_> {
    /// Logs the counter floor in the generation that `manifest` begins. Returns the manifest of the next one.
    pub(super) fn raise_counters(&self, manifest: GenerationManifest) -> Result<GenerationManifest, ToolError> {
        let floor = (now_ms().max(self.base.clock_ms) + 1) * 1000;
        let (directory, keys) = (self.directory.clone(), self.keys.clone());
        let next = StandaloneWal::add_system_record(directory, keys, manifest, counter_floor::RECORD, &counter_floor::encode(floor));
        let next = next.map_err(ToolError::step(format!("cannot write to {}", self.directory.log().display())))?;
        eprintln!("revisions, fencing tokens and job IDs continue after {floor}; older history counts as compacted");
        Ok(next)
    }
}
