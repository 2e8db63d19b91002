//! The data directory: WAL, snapshots and recovery.

pub mod archive;
pub mod codec;
pub(crate) mod commit;
#[doc(hidden)]
pub mod counter_floor;
pub mod data_dir;
pub mod keyring;
pub mod records;
pub mod recovery;
pub mod restore_point;
pub mod scan_lock;
pub mod server;
pub mod snapshot;
pub(crate) mod task;
pub mod wal;
