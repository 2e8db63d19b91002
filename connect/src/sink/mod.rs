//! `corewheel connect sink` and `load`: keys as the rows of a PostgreSQL or SQLite table.

mod cursor;
mod database;
pub(crate) mod follow;
pub(crate) mod load;
mod load_check;
mod options;
mod overwrite;
pub(crate) mod page;
mod progress;
mod read_through;
mod registry;
mod reset;
mod retry;
mod rewind;
mod row;
mod table;
pub(crate) mod value;

use crate::corewheel::describe_key;
pub(crate) use options::{LoadOptions, SinkOptions};

const PROGRESS_INTERVAL: std::time::Duration = std::time::Duration::from_secs(5);
