//! `corewheel connect sink` and `load`: keys as the rows of a PostgreSQL or SQLite table.

mod database;
mod eviction;
pub(crate) mod follow;
mod gaps;
pub(crate) mod load;
mod options;
pub(crate) mod page;
mod progress;
mod registry;
mod retry;
mod table;
pub(crate) mod value;

pub(crate) use options::{LoadOptions, SinkOptions};

const PROGRESS_INTERVAL: std::time::Duration = std::time::Duration::from_secs(5);
const KEY_BYTES_SHOWN: usize = 200;

/// Names a key in a message, without control characters.
fn describe_key(key: &[u8]) -> String {
    let ellipsis = if key.len() > KEY_BYTES_SHOWN {
        "..."
    } else {
        ""
    };
    format!(
        "key \"{}\"{ellipsis}",
        key[..key.len().min(KEY_BYTES_SHOWN)].escape_ascii()
    )
}
