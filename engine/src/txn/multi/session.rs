//! A connection's `MULTI` state: its queued commands and watched keys.
//!
//! Commands on keys run atomically. Engine commands (`PING`, `CONFIG`, …) change nothing that a
//! transaction protects: they run afterwards, one at a time, and their replies take their places in
//! the array.

mod exec;
mod pipeline;
mod queries;

pub(crate) use pipeline::{InterruptedPipelines, is_script_on};

use super::{Replies, Transaction};
use crate::condition::Condition;
use crate::exec::admission::shard::Demand;
use crate::exec::executor::{Executor, OUT_OF_MEMORY};
use crate::memory::reserve::{reserve_bytes, write_bytes_max};
use crate::mesh::scatter_gather::CoreResponse;
use crate::namespaces::rules::TOO_MUCH_MEMORY;
use crate::net::clients::Clients;
use crate::net::connection::Modes;
use crate::runtime::core::Core;
use crate::watches::Watched;
use base::request::Request;
use base::slot_map::CoreId;
use netio::{ConnId, Kernel};
use persistence::records::catalog::SharedCatalog;
use queries::{QueriedPrefixes, WRITE_AFTER_QUERY};
use shards::Db;
use shards::command::properties::{Action, Attribute, properties_of};
use shards::command::{COMMANDS_BY_NUMBER, Flags};
use wire::Reply;
use wire::error::EXEC_ABORTED;

const TOO_LARGE: &[u8] = b"-ERR the transaction is larger than client-query-buffer-limit\r\n";

/// A connection's queued commands and watched keys.
#[derive(Debug, Default)]
pub struct Multi {
    /// Inside `MULTI`.
    is_open: bool,
    /// A command was rejected, so `EXEC` will abort.
    is_aborted: bool,
    queued: Vec<Request>,
    queued_bytes: usize,
    queried: QueriedPrefixes,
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
    /// Keeps keys from being removed between an earlier step and a `CLIENT PAUSE`.
    _pending_pause: Option<Condition>,
}

impl RunningExec {
    /// A command whose keys are known only during execution. It runs as its own transaction on all
    /// shards.
    pub(crate) fn with_undeclared_keys(request: Request) -> RunningExec {
        RunningExec::standalone(Transaction {
            requests: [request].into(),
            ..Transaction::default()
        })
    }

    /// A standalone command that runs as its own transaction.
    pub(crate) fn standalone(transaction: Transaction) -> RunningExec {
        RunningExec {
            transaction,
            steps: None,
        }
    }
}

impl Multi {
    /// Starts queueing commands for `db`. Returns false if a transaction is already open.
    pub(crate) fn open(&mut self, db: Db) -> bool {
        if self.is_open {
            return false;
        }
        self.is_open = true;
        self.db = db;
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

    /// The core to which the running script was sent.
    pub(crate) fn script_core(&self) -> Option<CoreId> {
        self.scripts.owner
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
            + self
                .watched
                .iter()
                .map(|watched| size_of::<Watched>() + watched.key.1.len())
                .sum::<usize>()
            + self
                .rest
                .as_ref()
                .map_or(0, |rest| rest.replies.bytes().len())
    }
}

impl Clients {
    /// Queues or rejects a command of a connection that is inside `MULTI`, and replies.
    pub(crate) fn queue_in_multi(
        &mut self,
        id: ConnId,
        executor: &mut Executor,
        catalog: &SharedCatalog,
        request: Request,
        now: u64,
        reply: &mut Reply<'_>,
    ) {
        let command = COMMANDS_BY_NUMBER[usize::from(request.command)];
        let Some(conn) = self.get_mut(id) else { return };
        let has_room = executor.admit(Demand::Memory, now).is_ok();
        let has_quotas = executor.quotas.rule_writes();
        let settings = &executor.settings;
        let is_from_primary = conn.modes.has(Modes::SOURCE);
        let multi = conn.multi.as_mut().expect("MULTI mode implies MULTI state");
        // It would run after the transaction's data commands, and so delete documents that were
        // written after it.
        let drops_documents = command.properties.has(Attribute::DropsIndex)
            && request
                .args()
                .iter_from(2)
                .any(|arg| arg.eq_ignore_ascii_case(b"DD"));
        if command.flags.has(Flags::NO_MULTI) || drops_documents {
            multi.is_aborted = true;
            return reply.error("ERR Command not allowed inside a transaction");
        }
        if multi.queued.is_empty() {
            multi.queried = QueriedPrefixes::default();
        }
        multi.queued_bytes += request.bytes.len() + request.spans.len() * size_of::<wire::Span>();
        let bytes = multi.queued_bytes;
        let adds_data = command.flags.has(Flags::DENYOOM);
        let rejection = if !has_room
            && (adds_data || bytes > reserve_bytes(None, settings.memory_bytes_max as usize))
        {
            // Reads and deletions are still queued when memory is full, but the queue itself takes
            // memory.
            Some(OUT_OF_MEMORY)
        } else if is_from_primary {
            // The primary joins the writes of many clients, and has checked and bounded them.
            None
        } else if bytes as u64
            > executor
                .quotas
                .reserves()
                .server_write_bytes_max(settings, executor.shard.spills())
        {
            // The queue does not count toward `maxmemory`, so this also bounds one that only reads.
            Some(OUT_OF_MEMORY)
        } else if has_quotas
            && adds_data
            && settings
                .namespaces
                .get(multi.db)
                .is_some_and(|of| bytes as u64 > write_bytes_max(of))
        {
            // Once it has started, a transaction adds all its data.
            Some(TOO_MUCH_MEMORY)
        } else if multi.queried.is_changed_by(&request, multi.db) {
            Some(WRITE_AFTER_QUERY)
        } else {
            (bytes > settings.query_bytes_max).then_some(TOO_LARGE)
        };
        if let Some(error) = rejection {
            multi.is_aborted = true;
            multi.queued = Vec::new();
            multi.queued_bytes = 0;
            return reply.raw(error);
        }
        let db = multi.db;
        if command.properties.action == Action::Select
            && let Some(selected) = settings.resolve_db(request.args().get(1))
        {
            multi.db = selected;
        }
        if !multi.is_aborted {
            multi.queried.note(&request, db, catalog);
            multi.queued.push(Request { db, ..request });
        }
        reply.raw(b"+QUEUED\r\n");
    }

    /// The queued commands that `request` is about to run: all of them for `EXEC`, otherwise none.
    pub(crate) fn queued_by(&self, id: ConnId, request: &Request) -> Vec<Request> {
        let is_exec = properties_of(request.command).action == Action::Exec;
        let multi = self
            .get(id)
            .and_then(|conn| conn.multi.as_ref())
            .filter(|multi| is_exec && !multi.is_aborted);
        multi.map(|multi| multi.queued.clone()).unwrap_or_default()
    }

    /// Makes the connection's open transaction, if any, abort at `EXEC`. Call when a command is
    /// rejected.
    pub(crate) fn mark_multi_aborted(&mut self, id: ConnId) {
        if let Some(multi) = self.get_mut(id).and_then(|conn| conn.multi.as_mut()) {
            multi.is_aborted |= multi.is_open;
        }
    }

    /// Call when `MULTI` itself is rejected. The commands up to `EXEC` are then discarded too.
    pub(crate) fn begin_aborted_multi(&mut self, id: ConnId) {
        let Some(conn) = self.get_mut(id) else { return };
        let multi = conn.multi.get_or_insert_default();
        multi.is_open = true;
        multi.is_aborted = true;
        conn.modes.set(Modes::MULTI, true);
    }

    /// Releases the push messages held back during a reply, unless part of the reply is still to
    /// come.
    pub(crate) fn end_reply(&mut self, id: ConnId) {
        let Some(conn) = self.get_mut(id) else { return };
        if conn.multi.as_ref().is_none_or(|multi| !multi.is_running()) {
            conn.end_reply();
        }
    }
}

impl<K: Kernel> Core<K> {
    /// Call when `EXEC` itself is rejected. Discards the transaction, and wraps the error in
    /// `reply` in an `EXECABORT`.
    pub(crate) fn abort_multi(&mut self, id: ConnId, reply: &mut Vec<u8>) {
        self.forget_multi(id);
        let why = std::mem::take(reply);
        reply.push(b'-');
        reply.extend_from_slice(EXEC_ABORTED.as_bytes());
        // Omit the `ERR` prefix, as Redis does: it adds that only at a later stage.
        reply.extend_from_slice(why.strip_prefix(b"-ERR ").unwrap_or(&why[1..]));
    }

    /// Discards the connection's queued commands and unwatches its keys.
    pub(crate) fn forget_multi(&mut self, id: ConnId) {
        let Some(conn) = self.connection(id) else {
            return;
        };
        conn.modes.set(Modes::MULTI, false);
        if let Some(multi) = conn.multi.take() {
            self.drop_multi(*multi);
        }
    }

    /// Unwatches the keys of a discarded `MULTI` state.
    pub(crate) fn drop_multi(&mut self, multi: Multi) {
        self.send_unwatch(multi.watched);
        if let Some(running) = multi.running {
            self.send_unwatch(running.transaction.watched.to_vec());
        }
    }

    /// Adds keys to those that a connection watches.
    pub(crate) fn note_watched(&mut self, id: ConnId, watched: Vec<Watched>) {
        match self.connection(id) {
            Some(conn) => conn.multi.get_or_insert_default().watched.extend(watched),
            None => self.send_unwatch(watched),
        }
    }
}

/// Collects the watched keys from the cores' responses.
pub(crate) fn watched_of(responses: Vec<CoreResponse>) -> Vec<Watched> {
    let watched_in = |response: CoreResponse| match response {
        CoreResponse::Watched(watched) => watched,
        CoreResponse::Packed(packed, _) => {
            packed.into_iter().map(|packed| packed.watched).collect()
        }
        _ => Vec::new(),
    };
    responses.into_iter().flat_map(watched_in).collect()
}
