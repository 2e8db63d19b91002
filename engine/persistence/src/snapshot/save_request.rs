//! Lets a backup ask for a snapshot through the data directory, which is all that it can reach.
//!
//! The backup creates a file. The server deletes it when a snapshot that began afterwards has
//! succeeded or failed. Only a server with unlogged data looks for it.

use super::Snapshots;
use crate::data_dir::DataDir;
use crate::task::TaskContext;
use netio::MonotonicNs;
use std::cell::Cell;
use std::rc::Rc;

const POLL_NS: u64 = 1_000_000_000;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    #[default]
    Absent,
    /// The file exists, and an earlier snapshot may be in progress.
    Found,
    /// The snapshot of this number serves the request.
    Saving(u64),
}

/// The file operation that a request needs next.
pub(super) struct Step {
    stage: Rc<Cell<Stage>>,
    is_served: bool,
}

#[derive(Default)]
pub(super) struct SaveRequest {
    stage: Rc<Cell<Stage>>,
    poll_next_ns: u64,
}

impl SaveRequest {
    /// Call while no earlier step is running.
    pub(super) fn advance(
        &mut self,
        snapshots: &Snapshots,
        has_unlogged_data: bool,
        now: MonotonicNs,
    ) -> Option<Step> {
        let is_served = match self.stage.get() {
            Stage::Absent if has_unlogged_data && now.0 >= self.poll_next_ns => false,
            Stage::Found => {
                self.stage.set(Stage::Saving(snapshots.want(false)?));
                return None;
            }
            Stage::Saving(number) if snapshots.has_ended(number) => true,
            Stage::Absent | Stage::Saving(_) => return None,
        };
        self.poll_next_ns = now.0 + POLL_NS;
        Some(Step {
            stage: self.stage.clone(),
            is_served,
        })
    }
}

impl Step {
    pub(super) async fn run(self, ctx: TaskContext, directory: DataDir) {
        let path = directory.save_request();
        if self.is_served {
            if let Err(failure) = ctx.unlink_if_present(&path).await {
                tracing::warn!("cannot answer a backup's request for a snapshot: {failure}");
            }
            self.stage.set(Stage::Absent);
            return;
        }
        // A backup that gets no answer reports that itself.
        let listed = ctx.list(directory.root()).await.unwrap_or_default();
        if listed.iter().any(|file| path.ends_with(&file.name)) {
            self.stage.set(Stage::Found);
        }
    }
}
