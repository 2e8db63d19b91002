//! The per-core spill log: scratch files for data that does not fit in memory. See `docs/internals/spill.md`.
//!
//! A [`SpillLog`] holds the state, and is used by whichever core has the shard. Its [`SpillDriver`] stays with the owning core and
//! does all asynchronous I/O. Nothing is synced, because the WAL and snapshots hold the same data and each start deletes the files.

mod compaction;
mod driver;
mod log;
mod reads;
mod segment;
mod slots;
mod space;
mod stats;

pub use driver::SpillDriver;
pub use log::SpillLog;
pub use space::SpillSpace;
pub use stats::SpillStats;

use crate::data_dir::DataDir;
use crate::task::TaskContext;
use netio::FileFailure;

/// Deletes the files of an earlier run, whose keys are gone. The caller holds the directory's lock.
pub(crate) async fn delete_files(task: &TaskContext, directory: &DataDir) -> Result<(), FileFailure> {
    for file in task.list(&directory.spill()).await?.iter().filter(|file| file.name.ends_with(segment::SUFFIX)) {
        task.unlink(&directory.spill().join(&file.name)).await?;
    }
    Ok(())
}
