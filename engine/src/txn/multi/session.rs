//! A connection's `MULTI` state, and the assembly of the `EXEC` reply.
//!
//! Commands on keys run atomically. Engine commands (`PING`, `CONFIG`, …) change nothing that a transaction protects: they run
//! afterwards, one at a time, and their replies take their places in the array.

mod exec;
mod pipeline;

pub(crate) use pipeline::InterruptedPipelines;

use super::{Replies, Transaction};
use crate::condition::Condition;
use crate::mesh::scatter_gather::ShardResponse;
use crate::txn::watch::Watched;
use base::request::Request;
use shards::command::properties::{Action, properties_of};
use shards::wal::Lsn;
use shards::{Db, number};

/// A connection's queued commands and watched keys.
#[derive(Debug, Default)]
pub struct Multi {
    /// Inside `MULTI`.
    is_open: bool,
    /// A command was rejected, so `EXEC` will abort.
    is_aborted: bool,
    queued: Vec<Request>,
    queued_bytes: usize,
    /// The database of the next queued command.
    db: Db,
    watched: Vec<Watched>,
    /// The transaction being executed.
    running: Option<RunningExec>,
    scripts: pipeline::ScriptPipeline,
    /// The rest of an `EXEC` that is waiting for an engine command.
    rest: Option<Rest>,
}

/// A running transaction and the layout of its reply.
#[derive(Debug)]
pub(crate) struct RunningExec {
    transaction: Transaction,
    /// The commands of an `EXEC`, in order. `None` for a standalone command.
    steps: Option<Vec<Step>>,
}

#[derive(Debug)]
enum Step {
    /// Runs on a shard, as part of the transaction.
    Shard,
    /// The engine answers it.
    Engine(Request),
    /// Denied by an ACL change since it was queued.
    Denied(String),
}

/// The commands of an `EXEC` that still need replies. Its shard commands have already run.
#[derive(Debug)]
struct Rest {
    steps: std::vec::IntoIter<Step>,
    replies: Replies,
    /// The number of replies already emitted.
    emitted: usize,
    /// The LSN that the replies must wait for.
    until: Lsn,
    /// Keeps keys from being removed between an earlier step and a `CLIENT PAUSE`.
    _pending_pause: Option<Condition>,
}

impl RunningExec {
    /// A standalone command that runs as its own transaction.
    pub(crate) fn standalone(transaction: Transaction) -> RunningExec {
        RunningExec { transaction, steps: None }
    }
}

impl Multi {
    /// Starts queueing commands for `db`. Returns false if a transaction is already open.
    pub(crate) fn open(&mut self, db: Db) -> bool {
        if self.is_open {
            return false;
        }
        (self.is_open, self.db) = (true, db);
        true
    }

    /// The keys that the connection watches.
    pub(crate) fn watched(&self) -> &[Watched] {
        &self.watched
    }

    /// Stops watching. The caller must notify the cores that own the keys.
    pub(crate) fn take_watched(&mut self) -> Vec<Watched> {
        std::mem::take(&mut self.watched)
    }

    /// The database of the next queued command; `None` outside `MULTI`.
    pub(crate) fn db_next(&self) -> Option<Db> {
        self.is_open.then_some(self.db)
    }

    /// Whether commands are being queued, and none has been rejected.
    pub(crate) fn may_execute(&self) -> bool {
        self.is_open && !self.is_aborted
    }

    /// The queued commands.
    pub(crate) fn queued(&self) -> &[Request] {
        &self.queued
    }

    /// The number of keys that the connection watches.
    pub(crate) fn watched_count(&self) -> usize {
        self.watched.len()
    }

    /// Whether there is no open transaction and no watched key.
    pub(crate) fn is_closed(&self) -> bool {
        !self.is_open && self.watched.is_empty()
    }

    /// Whether part of a reply is still to come.
    fn is_running(&self) -> bool {
        self.running.is_some() || self.rest.is_some()
    }

    /// The memory held by this state.
    pub(crate) fn memory_bytes(&self) -> usize {
        size_of::<Multi>()
            + self.queued_bytes
            + self.queued.capacity() * size_of::<Request>()
            + self.watched.iter().map(|watched| size_of::<Watched>() + watched.key.1.len()).sum::<usize>()
            + self.rest.as_ref().map_or(0, |rest| rest.replies.bytes().len())
    }
}

/// Inside a transaction, `WAIT` and `WAITAOF` must not block. Sets their timeout to 1 ms, so that they report the current state.
fn without_blocking(request: Request) -> Request {
    let (args, last) = (request.args(), request.args().len() - 1);
    let waits = properties_of(request.command).action == Action::Wait;
    if !waits || number::parse_i64(args.get(last)).is_none_or(|ms| ms < 0) {
        return request;
    }
    Request::of(request.command, request.db, request.proto, args.iter_from(0).take(last).chain([&b"1"[..]]))
}

/// Collects the watched keys from the cores' responses.
pub(crate) fn watched_of(responses: Vec<ShardResponse>) -> Vec<Watched> {
    let watched_in = |response: ShardResponse| match response {
        ShardResponse::Watched(watched) => watched,
        ShardResponse::Packed(packed, _) => packed.into_iter().map(|packed| packed.watched).collect(),
        _ => Vec::new(),
    };
    responses.into_iter().flat_map(watched_in).collect()
}
