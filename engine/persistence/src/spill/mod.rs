//! The per-core spill log: files for data that does not fit in memory. See
//! `docs/internals/spill.md`.
//!
//! A [`SpillLog`] holds the state, and is used by whichever core has the shard. Its [`SpillDriver`]
//! stays with the owning core and does all asynchronous I/O. A segment becomes durable only when a
//! snapshot [links](linker) it. Each start deletes the log's own names, and [adopts](adopter) the
//! segments of the snapshot that it loads.

mod adopter;
mod compaction;
mod damage;
mod driver;
mod linker;
mod log;
pub mod policy;
mod reads;
mod retained;
mod segment;
mod slots;
mod space;
mod stats;

pub(crate) use adopter::Adopter;
pub use damage::DamageResponse;
pub use driver::SpillDriver;
pub(crate) use linker::Linker;
pub use log::SpillLog;
pub(crate) use retained::note_snapshots;
pub use retained::snapshot_only_bytes;
pub(crate) use segment::is_file_name;
pub use space::SpillSpace;
pub use stats::SpillStats;

use crate::data_dir::DataDir;
use crate::task::TaskContext;
use netio::FileFailure;

/// Deletes the files of an earlier run. Snapshots have their own links. The caller holds the
/// directory's lock.
pub(crate) async fn delete_files(
    task: &TaskContext,
    directory: &DataDir,
) -> Result<(), FileFailure> {
    for file in task
        .list(&directory.spill())
        .await?
        .iter()
        .filter(|file| is_file_name(&file.name))
    {
        task.unlink(&directory.spill().join(&file.name)).await?;
    }
    Ok(())
}
