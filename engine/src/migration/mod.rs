//! Executes `MIGRATE`.
//!
//! A background thread talks to the target, and the client's core polls for the result. Keys stay available meanwhile. Each is
//! watched from when it is serialized, and deleted only if unchanged. A changed key is sent again under a key lock, so that a
//! continuous writer cannot prevent completion. No write is lost, and a key always exists on at least one server.

mod driver;
mod pool;
mod sender;

use crate::mesh::scatter_gather::ShardResponse;
use crate::txn::watch::Watched;
use base::request::{DbKey, ReplyHandle};
use sender::Outcome;
use shards::Db;
use shards::number::Digits;
use shards::wire::{Reply, put_request};
use std::collections::HashSet;
use std::sync::{Arc, OnceLock};

pub use pool::Idle;
pub(crate) use sender::Target;

/// Maximum concurrent migrations per core. Each uses a thread.
const IN_PROGRESS_MAX: usize = 16;

/// The options and progress of a `MIGRATE`.
#[derive(Debug)]
pub(crate) struct Plan {
    pub(crate) target: Arc<Target>,
    /// `COPY`: keep the local keys.
    pub(crate) copies: bool,
    /// `REPLACE`: overwrite keys on the target.
    pub(crate) replaces: bool,
    /// Keys that this migration has already stored on the target.
    sent: HashSet<DbKey>,
    /// The target's first error.
    refusal: Option<String>,
}

impl Plan {
    pub(crate) fn new(target: Target, copies: bool, replaces: bool) -> Plan {
        Plan { target: target.into(), copies, replaces, sent: HashSet::new(), refusal: None }
    }

    /// Writes the final reply.
    fn answer(&self, reply: &mut Reply<'_>) {
        match &self.refusal {
            Some(why) => reply.error(&format!("ERR Target instance replied with error: {why}")),
            None if self.sent.is_empty() => reply.status("NOKEY"),
            None => reply.ok(),
        }
    }
}

/// A serialized key.
#[derive(Clone, Debug)]
pub struct Packed {
    pub(crate) watched: Watched,
    /// The `DUMP` payload.
    payload: Vec<u8>,
    /// The remaining TTL; zero if none.
    ttl_ms: u64,
}

/// A migration in progress.
struct Migration {
    handle: ReplyHandle,
    plan: Plan,
    /// Keys still to send.
    left: Vec<DbKey>,
    sending: Option<Sending>,
}

struct Sending {
    watched: Vec<Watched>,
    outcome: Arc<OnceLock<Outcome>>,
}

/// This core's `MIGRATE` commands in progress.
#[derive(Default)]
pub(crate) struct Migrations(Vec<Migration>);

impl Migrations {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// The first error among the shards' responses.
fn failure_in(responses: &[ShardResponse]) -> Option<&str> {
    responses.iter().find_map(|response| if let ShardResponse::Failed(why) = response { Some(&**why) } else { None })
}

/// The text of an error reply.
fn text_of(error: &[u8]) -> String {
    String::from_utf8_lossy(error).trim_end().to_owned()
}

/// The bytes of a bulk reply, if it is one.
fn bulk_of(reply: &[u8]) -> Option<&[u8]> {
    let end = reply.iter().position(|byte| *byte == b'\n')?;
    if reply.first() != Some(&b'$') || reply.get(1) == Some(&b'-') { None } else { reply[end + 1..].strip_suffix(b"\r\n") }
}

/// One `RESTORE` for each key.
fn requests_of(packed: &[Packed], replaces: impl Fn(&DbKey) -> bool) -> Vec<u8> {
    let mut out = Vec::new();
    for Packed { watched, payload, ttl_ms } in packed {
        let ttl_ms = Digits::of_u64(*ttl_ms);
        let words: [&[u8]; 5] = [b"RESTORE", &watched.key.1, ttl_ms.as_bytes(), payload, b"REPLACE"];
        put_request(&mut out, if replaces(&watched.key) { &words } else { &words[..4] });
    }
    out
}

/// The keys paired with `db`, sorted and deduplicated.
pub(crate) fn in_db<'k>(db: Db, keys: impl Iterator<Item = &'k [u8]>) -> Vec<DbKey> {
    let mut keys: Vec<DbKey> = keys.map(|key| (db, key.into())).collect();
    keys.sort_unstable();
    keys.dedup();
    keys
}
