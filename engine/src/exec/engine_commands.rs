//! Runs the commands that the engine answers itself, and the scatter-gather queries that they
//! start.

use crate::commands::{CommandContext, CommandHandler};
use crate::condition::Condition;
use crate::mesh::channels::Channel;
use crate::mesh::message::CoreMessage;
use crate::mesh::scatter_gather::{CoreQuery, CoreResponse};
use crate::net::connection::Stalls;
use crate::runtime::core::Core;
use crate::txn::multi::is_script;
use crate::txn::multi::session::watched_of;
use crate::txn::shard_transfer::BUSY;
use base::clock::NEVER;
use base::coordinator::{Replies, Responder};
use base::hashing::HashMap;
use base::request::{ReplyHandle, Request};
use base::slot_map::CoreId;
use netio::{ConnId, Kernel, MonotonicNs};
use std::sync::Arc;
use wire::{Proto, Reply};

/// The handler table and this core's pending scatter-gather queries.
pub(crate) struct EngineCommands<K: Kernel> {
    /// Indexed by command number.
    handlers: Vec<Option<CommandHandler<K>>>,
    gathers: HashMap<ReplyHandle, Gather<K>>,
    timeout_next: MonotonicNs,
    /// Collects the reply while a script calls an engine command. See [`Core::serve_script`].
    script_reply: Option<(Proto, Vec<u8>)>,
    pub(crate) delegated: Arc<Replies>,
    /// Each running helper thread has a clone. See [`Core::offload`].
    helpers: Arc<()>,
}

/// The most helper threads of one core. More work runs on the core itself, which slows down those
/// who send it.
const HELPERS_MAX: usize = 2;

/// Work that needs nothing of a core, and returns a reply.
pub(crate) type HelperWork = Box<dyn FnOnce() -> Vec<u8> + Send>;

/// Builds the reply from all responses, which arrive in any order. It writes nothing if it starts
/// another query.
pub(crate) type OnGathered<K> =
    Box<dyn FnOnce(&mut Core<K>, ConnId, Vec<CoreResponse>, &mut Reply<'_>) + Send>;

impl<K: Kernel> EngineCommands<K> {
    pub(crate) fn new() -> EngineCommands<K> {
        EngineCommands {
            handlers: crate::commands::table(),
            gathers: Default::default(),
            timeout_next: NEVER,
            script_reply: None,
            delegated: Default::default(),
            helpers: Arc::default(),
        }
    }

    /// The earliest timeout of a pending query.
    pub(crate) fn timeout_next(&self) -> MonotonicNs {
        self.timeout_next
    }

    /// Whether the query that will complete `handle` is still pending.
    pub(crate) fn is_gathering(&self, handle: &ReplyHandle) -> bool {
        self.gathers.contains_key(handle)
    }

    /// Makes the connection's pending query time out with `reply` at `until`, or earlier if the
    /// client disconnects.
    pub(crate) fn set_gather_timeout(&mut self, id: ConnId, until: MonotonicNs, reply: Vec<u8>) {
        if let Some(gather) = self
            .gather_of(id)
            .and_then(|handle| self.gathers.get_mut(&handle))
        {
            gather.timeout = Some((until, reply));
            self.timeout_next = self.timeout_next.min(until);
        }
    }

    /// Replaces the timeout reply of a pending query. With `at_once`, it times out immediately.
    pub(crate) fn set_timeout_reply(&mut self, handle: ReplyHandle, reply: Vec<u8>, at_once: bool) {
        let Some(gather) = self
            .gathers
            .get_mut(&handle)
            .filter(|gather| gather.timeout.is_some())
        else {
            return;
        };
        if let Some((until, last)) = &mut gather.timeout {
            *last = reply;
            if at_once {
                *until = MonotonicNs(0);
                self.timeout_next = MonotonicNs(0);
            }
        }
    }

    /// Lets another thread answer the connection's pending query. What `start` returns is dropped
    /// when the query ends.
    pub(crate) fn delegate(
        &mut self,
        id: ConnId,
        waker: K::Waker,
        start: impl FnOnce(Responder) -> Box<dyn Send>,
    ) {
        let Some(handle) = self.gather_of(id) else {
            return;
        };
        let job = start(self.delegated.responder(handle, waker));
        self.gathers
            .entry(handle)
            .and_modify(|gather| gather.then = Some(Box::new(move |_, _, _, _| drop(job))));
    }

    /// The connection's pending query; the newest, if a transaction started several.
    pub(crate) fn gather_of(&self, id: ConnId) -> Option<ReplyHandle> {
        let waiting = self
            .gathers
            .iter()
            .filter(|(handle, gather)| handle.conn == id && gather.then.is_some());
        waiting
            .map(|(handle, _)| *handle)
            .max_by_key(|handle| handle.sequence)
    }
}

/// A pending scatter-gather query, on the core that started it.
struct Gather<K: Kernel> {
    waiting: usize,
    responses: Vec<CoreResponse>,
    /// `None` once the query has timed out.
    then: Option<OnGathered<K>>,
    /// The deadline and the reply to send then.
    timeout: Option<(MonotonicNs, Vec<u8>)>,
    /// Keeps connections on their cores, if the query is about them.
    _connections_held: Option<Condition>,
}

impl<K: Kernel> Gather<K> {
    fn new(waiting: usize, then: OnGathered<K>) -> Gather<K> {
        Gather {
            waiting,
            responses: Vec::new(),
            then: Some(then),
            timeout: None,
            _connections_held: None,
        }
    }
}

/// The placeholder connection for commands called by scripts.
const NO_CONNECTION: ConnId = ConnId {
    index: u32::MAX,
    generation: 0,
};

impl<K: Kernel> Core<K> {
    /// Runs an engine command and records its metrics.
    pub(crate) fn serve(&mut self, id: ConnId, request: Request, reply: &mut Vec<u8>) {
        let started_ns = self.kernel.stamp_ns();
        self.scripts.take_error_counted();
        self.call_handler(id, &request, reply);
        let ns = self.kernel.stamp_ns().saturating_sub(started_ns);
        let tracking = self.executor.settings.latency_tracking;
        self.executor
            .metrics
            .count_run(request.command, ns, tracking);
        if reply.first() == Some(&b'-') {
            self.executor.metrics.commands[usize::from(request.command)].failed += 1;
            if !self.scripts.take_error_counted() {
                self.executor.metrics.count_error(reply);
            }
        }
        let args = request.args();
        let now = self.now.wall.0;
        if let Some(entry) = self
            .executor
            .note_if_large(request.command, args, reply.len(), now)
        {
            self.executor
                .name_client_of(entry, &self.kernel, &self.clients, id);
        }
        if self.executor.is_slow(ns) && !(reply.is_empty() && is_script(&request)) {
            self.sessions().note_slow(id, &request, ns);
        }
    }

    /// Runs an engine command for a script. See [`Core::responses_for_script`] for its
    /// scatter-gather queries.
    #[cold]
    pub(crate) fn serve_script(&mut self, request: &Request, reply: &mut Vec<u8>) {
        self.commands.script_reply = Some((request.proto, Vec::new()));
        self.call_handler(NO_CONNECTION, request, reply);
        if let Some((_, script_output)) = self.commands.script_reply.take() {
            reply.extend_from_slice(&script_output);
        }
    }

    /// Calls the handler of an engine command, without counting or timing it.
    pub(crate) fn call_handler(&mut self, id: ConnId, request: &Request, reply: &mut Vec<u8>) {
        if self.shared.groups.is_sharded()
            && CommandContext::new(self, id).forward_definition(request, reply)
        {
            return;
        }
        let handler = self.commands.handlers[usize::from(request.command)]
            .expect("every engine command has a handler");
        handler(&mut CommandContext::new(self, id), request, reply);
    }

    /// Queries all cores, including this one. The connection stalls until `then` has built the
    /// reply from the responses.
    pub(crate) fn scatter(&mut self, id: ConnId, query: CoreQuery, then: OnGathered<K>) {
        let cores: Vec<CoreId> = self.placement.cores().collect();
        self.scatter_to(id, &cores, query, then);
    }

    /// Like [`Core::scatter`], for the given cores.
    pub(crate) fn scatter_to(
        &mut self,
        id: ConnId,
        cores: &[CoreId],
        query: CoreQuery,
        then: OnGathered<K>,
    ) {
        if let Some((proto, mut script_output)) = self.commands.script_reply.take() {
            if let Some(responses) = self.responses_for_script(&query) {
                then(
                    self,
                    id,
                    responses,
                    &mut Reply::new(&mut script_output, proto),
                );
            }
            self.commands.script_reply = Some((proto, script_output));
            return;
        }
        let gather = Gather {
            _connections_held: query
                .concerns_clients()
                .then(|| self.shared.connection_migration.hold()),
            ..Gather::new(cores.len(), then)
        };
        let Some(handle) = self.begin_gather(id, gather) else {
            return;
        };
        let mut own = false;
        for core in cores {
            // A whole-keyspace read needs the same position in the request order on all shards.
            if *core == self.id && !query.is_ordered() {
                own = true;
            } else {
                self.mesh.send(
                    *core,
                    Channel::REQUESTS,
                    CoreMessage::Query(handle, Box::new(query.clone())),
                );
            }
        }
        if own {
            self.on_query(self.id, handle, &query);
        }
    }

    /// Stalls the connection, unless it is closed, and reserves the reply of `gather`.
    fn begin_gather(&mut self, id: ConnId, gather: Gather<K>) -> Option<ReplyHandle> {
        let handle = ReplyHandle {
            conn: id,
            sequence: self.connection(id)?.reserve_reply(),
        };
        self.clients.stall(id, Stalls::JOINT);
        self.commands.gathers.insert(handle, gather);
        Some(handle)
    }

    /// Whether [`Core::offload`] is possible. A script has no connection, and cannot wait.
    pub(crate) fn may_offload(&self, id: ConnId) -> bool {
        let running = Arc::strong_count(&self.commands.helpers) - 1;
        running < HELPERS_MAX && self.clients.get(id).is_some()
    }

    /// Runs `work` on a helper thread. The connection stalls until `then` has got its result, as
    /// the only response.
    pub(crate) fn offload(&mut self, id: ConnId, work: HelperWork, then: OnGathered<K>) {
        let Some(handle) = self.begin_gather(id, Gather::new(1, then)) else {
            return;
        };
        let responder = || {
            let replies = &self.commands.delegated;
            replies.responder(handle, self.kernel.waker())
        };
        let respond = responder();
        let running = self.commands.helpers.clone();
        let helpers = Arc::strong_count(&running) - 1;
        tracing::debug!(core = self.id.0, helpers, "a helper thread builds a reply");
        let spawned = base::spawn_helper("replies", move || {
            let reply = work();
            // Before the reply, so that the client's next request finds the place free.
            drop(running);
            respond(reply);
        });
        if let Err(error) = spawned {
            responder()(format!("-ERR cannot start a thread: {error}\r\n").into_bytes());
        }
    }

    /// Handles a reply from another thread.
    pub(crate) fn on_delegated_reply(&mut self, handle: ReplyHandle, reply: Vec<u8>) {
        let gather = self.commands.gathers.get(&handle);
        if gather.is_some_and(|gather| gather.waiting > 0) {
            self.on_response(handle, CoreResponse::Reply(reply));
        } else {
            // The query waits only for its timeout, or has already timed out.
            self.commands.set_timeout_reply(handle, reply, true);
        }
    }

    /// Stalls the connection until `until`, then sends `reply`.
    pub(crate) fn wait_for_timeout(&mut self, id: ConnId, until: MonotonicNs, reply: Vec<u8>) {
        if let Some((_, script_reply)) = &mut self.commands.script_reply {
            // A script cannot block, so its timeout expires immediately.
            return script_reply.extend(reply);
        }
        self.scatter_to(
            id,
            &[],
            CoreQuery::Sync,
            Box::new(|_, _, _, _| unreachable!("no core was queried")),
        );
        self.commands.set_gather_timeout(id, until, reply);
    }

    /// Resumes the connection unless it has another pending query.
    pub(crate) fn end_gather_stall(&mut self, id: ConnId) {
        if self.commands.gather_of(id).is_none() {
            self.unstall(id, Stalls::JOINT);
        }
    }

    /// Sends timeout replies for expired queries, for disconnected clients, and during shutdown.
    pub(crate) fn expire_gathers(&mut self) {
        let now = if self.is_draining() {
            NEVER
        } else {
            self.now.monotonic
        };
        let waiting = self
            .commands
            .gathers
            .iter()
            .filter_map(|(handle, gather)| Some((*handle, gather.timeout.as_ref()?.0)));
        let is_gone = |id| self.clients.get(id).is_none_or(|conn| conn.ended);
        let (ended, lasting): (Vec<_>, Vec<_>) =
            waiting.partition(|(handle, until)| *until <= now || is_gone(handle.conn));
        self.commands.timeout_next = lasting
            .iter()
            .map(|(_, until)| *until)
            .min()
            .unwrap_or(NEVER);
        for (handle, _) in ended {
            let gather = self
                .commands
                .gathers
                .get_mut(&handle)
                .expect("it was just listed");
            let (_, reply) = gather.timeout.take().expect("it was just listed");
            gather.then = None;
            if gather.waiting == 0 {
                self.commands.gathers.remove(&handle);
            }
            self.complete_reply(handle, &reply);
            self.end_gather_stall(handle.conn);
        }
    }

    /// Collects one core's response, and replies after the last one.
    pub(crate) fn on_response(&mut self, handle: ReplyHandle, response: CoreResponse) {
        let gather = self
            .commands
            .gathers
            .get_mut(&handle)
            .expect("a query is pending until its last response");
        gather.responses.push(response);
        gather.waiting -= 1;
        if gather.waiting > 0 {
            return;
        }
        let Gather {
            responses, then, ..
        } = self
            .commands
            .gathers
            .remove(&handle)
            .expect("it was just found");
        let Some(then) = then else { return };
        let Some(conn) = self.connection(handle.conn) else {
            return self.send_unwatch(watched_of(responses));
        };
        let proto = conn.proto;
        let mut reply = Vec::new();
        if responses
            .iter()
            .any(|response| matches!(response, CoreResponse::Busy))
        {
            self.send_unwatch(watched_of(responses));
            reply.extend_from_slice(BUSY);
        } else {
            then(
                self,
                handle.conn,
                responses,
                &mut Reply::new(&mut reply, proto),
            );
        }
        if reply.first() == Some(&b'-') {
            self.executor.metrics.count_error(&reply);
        }
        self.complete_reply(handle, &reply);
        if !reply.is_empty() {
            self.end_gather_stall(handle.conn);
        }
    }
}
