//! The per-core spill log: files for data that does not fit in memory. See
//! `docs/internals/spill.md` for the invariants, and the engine's `runtime::features::spill` for
//! the path of a request that reads a cold value.
//!
//! A [`SpillLog`] holds the state, and is used by whichever core has the shard. Its [`SpillDriver`]
//! stays with the owning core and does all asynchronous I/O. The log is not needed for recovery:
//! the WAL and the snapshots have all of its data.
//!
//! # The life of an entry
//!
//! | Step | Module | What happens |
//! | --- | --- | --- |
//! | Spill | [`policy`] | Memory is short, so the shard appends a value and keeps only its ID. |
//! | Append | `blocks` | The value is encrypted into a block of the active segment, in memory. |
//! | Write | `driver` | The block is written. Only then is its memory freed. |
//! | Read | `reads` | A request prefetches the entry, waits, and then takes the value. |
//! | Move | `compaction` | The entry is copied out of a mostly empty segment, and keeps its ID. |
//! | Link | `linker` | A snapshot links and syncs the segment, and stores the entry's location. |
//! | Adopt | `adopter` | A restart links the segment back, and gives the entry a new ID. |
//! | Release | `log` | The owner frees the ID. A segment without live entries is deleted. |

mod accounts;
mod adopter;
mod blocks;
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
mod state;
mod stats;

pub use accounts::{SharedSpill, SpillReport};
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
    let folder = directory.spill();
    for file in task.list(&folder).await? {
        // A user's file in this folder stays.
        if is_file_name(&file.name) {
            task.unlink(&folder.join(&file.name)).await?;
        }
    }
    Ok(())
}
