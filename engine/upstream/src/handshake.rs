//! Parts of the replica handshake shared by `REPLICAOF` and `corewheel import`.

use super::{Peer, UpstreamError};

/// Tells a primary which formats this replica reads. Servers that reject an option work without it.
///
/// # Errors
/// If the connection fails.
pub fn announce_capabilities(primary: &mut Peer) -> Result<(), UpstreamError> {
    primary.call(&[
        b"REPLCONF",
        b"capa",
        b"eof",
        b"capa",
        b"psync2",
        b"capa",
        b"any-listpack",
    ])?;
    // Without a version, Valkey falls back to RDB 11 and aborts the transfer at the first hash with
    // field expiry.
    primary.call(&[b"REPLCONF", b"version", b"9.0.0"]).map(drop)
}

/// The database in which the command stream starts, if this RDB auxiliary field names it. A source
/// that is itself a replica forwards its primary's stream without a new `SELECT`.
pub fn stream_database(name: &[u8], value: &[u8]) -> Option<u32> {
    if name == b"repl-stream-db" {
        std::str::from_utf8(value).ok()?.parse().ok()
    } else {
        None
    }
}
