//! A blocking client for a Corewheel server, replica set or sharded cluster.

pub(crate) mod cluster;
pub(crate) mod connection;
pub(crate) mod dump;
pub(crate) mod lock;
pub(crate) mod namespace;
pub(crate) mod partition;
pub(crate) mod resp;
pub(crate) mod scan;

const KEY_BYTES_SHOWN: usize = 200;

/// Names a key in a message, without control characters.
pub(crate) fn describe_key(key: &[u8]) -> String {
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
