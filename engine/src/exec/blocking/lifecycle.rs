//! Starts and ends the waits of this core's blocked clients.

use super::{BlockedClient, Ended, Search, WaitLocation};
use crate::exec::blocking::{
    Client, UnblockReason, WaitRegistration, WaitStep, awaited, deadline_after, is_null_reply, only_carries_caller,
};
use crate::mesh::channels::Channel;
use crate::mesh::message::MeshMessage;
use crate::mesh::scatter_gather::{ShardQuery, ShardResponse};
use crate::net::connection::{Modes, Stalls};
use crate::net::read_buffer::ReadBuffer;
use crate::runtime::core::Core;
use base::request::{ReplyHandle, Request};
use base::slot_map::CoreId;
use netio::{ConnId, Kernel};
use shards::Slot;
use shards::command::{COMMANDS_BY_NUMBER, keys_of, streams};
use shards::stores::ServiceCommand;
use shards::wire::{Reply, put_request};

impl<K: Kernel> Core<K> {
    /// Starts a blocking request whose keys are on core `to`, or on several cores if `None`.
    pub(crate) fn begin_wait(&mut self, id: ConnId, to: Option<CoreId>, request: Request, hash: u32, slot: Slot) {
        // The connection's later requests, such as other clients' on a gateway connection, need not wait for this one's commit.
        if let Some(to) = to.filter(|_| only_carries_caller(request.command, request.args())) {
            let Some(conn) = self.clients.get_mut(id) else { return };
            conn.has_queued_locally |= to == self.id;
            let handle = ReplyHandle { conn: id, sequence: conn.reserve_reply() };
            return self.send_request(handle, to, self.append_caller(id, request), hash, slot);
        }
        // An aborted move repeats the request, which must then start from the same IDs.
        if (to.is_none() || self.shared.groups.is_sharded()) && streams::floats(request.args()) {
            return self.pin_and_wait(id, to, request, hash, slot);
        }
        let Some(conn) = self.connection(id) else { return };
        let handle = ReplyHandle { conn: id, sequence: conn.reserve_reply() };
        self.clients.stall(id, Stalls::WAIT);
        if to != Some(self.id) {
            self.shared.waiting_sockets.put(self.id, id, self.kernel.descriptor(id));
        }
        match to {
            None => self.begin_search(handle, request),
            Some(to) => {
                self.add_blocked(handle, WaitLocation::Core(to), &request);
                let request = self.append_caller(id, request);
                if to == self.id { self.take_wait(handle, request, hash, slot) } else { self.send_request(handle, to, request, hash, slot) }
            }
        }
        if self.is_draining() || self.connection(id).is_some_and(|conn| conn.ended) {
            self.leave_wait(id, UnblockReason::Gone);
        }
    }

    fn add_blocked(&mut self, handle: ReplyHandle, place: WaitLocation, request: &Request) {
        let request = Some(request.clone());
        self.blocked.connections.insert(handle.conn, BlockedClient { handle, place, denial: None, request, is_retrying: false });
    }

    /// Cancels a wait without a reply and puts its request back into the connection's input, unless it has already been served.
    pub(crate) fn retry_wait(&mut self, id: ConnId) {
        if self.blocked.connections.get_mut(&id).is_some_and(|blocked| !std::mem::replace(&mut blocked.is_retrying, true))
            && let Ended::DelegatedTo(core, handle) = self.end_early(id, UnblockReason::Gone)
        {
            self.send_message(core, Channel::Ask, MeshMessage::Wait(WaitStep::Leave(handle, UnblockReason::Gone)));
        }
    }

    /// Checks blocked commands against new permissions. A forbidden service command disconnects its client. Any other fails when it
    /// would have been served, as in Redis.
    pub(crate) fn end_forbidden_waits(&mut self) {
        let mut waiting: Vec<ConnId> = self.blocked.connections.keys().copied().collect();
        waiting.sort_unstable();
        waiting.into_iter().for_each(|id| self.recheck_wait(id));
    }

    fn recheck_wait(&mut self, id: ConnId) {
        let (Some(conn), Some(blocked)) = (self.clients.get(id), self.blocked.connections.get_mut(&id)) else { return };
        let Some(call) = blocked.request.as_ref() else { return };
        let command = COMMANDS_BY_NUMBER[usize::from(call.command)];
        let error = if conn.authenticated {
            let denial = conn.check(call.command, call.args(), call.db, &|name| self.executor.settings.db_meant(name)).err();
            denial.map(|denial| denial.error(conn.user_name(), command))
        } else {
            Some(b"NOAUTH Authentication required.".to_vec())
        };
        if error.is_some() && ServiceCommand::of(command).is_some() {
            return self.leave_wait(id, UnblockReason::Gone);
        }
        let denial = error.map(|error| {
            let mut reply = Vec::new();
            Reply::new(&mut reply, call.proto).error_bytes(&error);
            reply.into_boxed_slice()
        });
        if std::mem::replace(&mut blocked.denial, denial.clone()) != denial
            && let WaitLocation::Core(owner) = blocked.place
        {
            let step = WaitStep::Deny(blocked.handle, denial);
            self.send_push(owner, MeshMessage::Wait(step), 0);
        }
    }

    /// Resolves relative stream IDs such as `$` on core `to` or on all cores, then starts the blocking request.
    fn pin_and_wait(&mut self, id: ConnId, to: Option<CoreId>, request: Request, hash: u32, slot: Slot) {
        let query = ShardQuery::Pin(request.clone());
        let then = move |core: &mut Core<K>, id: ConnId, responses: Vec<ShardResponse>, _: &mut Reply<'_>| {
            let args = request.args();
            let keys: Vec<usize> = keys_of(COMMANDS_BY_NUMBER[usize::from(request.command)], args).collect();
            let mut words: Vec<Vec<u8>> = args.iter_from(0).map(<[u8]>::to_vec).collect();
            for response in responses {
                let ShardResponse::Pinned(owner, pinned_args) = response else { unreachable!("the question is for identifiers") };
                for index in keys.iter().filter(|index| core.placement.core_of(Slot::of(args.get(**index))) == owner) {
                    words[index + keys.len()].clone_from(&pinned_args[index + keys.len()]);
                }
            }
            let pinned = Request::of(request.command, request.db, request.proto, words.iter().map(|word| &word[..]));
            core.unstall(id, Stalls::JOINT);
            core.begin_wait(id, to, Request { no_touch: request.no_touch, ..pinned }, hash, slot);
            // A move may have begun since the request was admitted.
            if !core.moves.admits(&request) {
                core.retry_wait(id);
            }
        };
        match to {
            Some(to) => self.scatter_to(id, &[to], query, Box::new(then)),
            None => self.scatter(id, query, Box::new(then)),
        }
    }

    fn begin_search(&mut self, handle: ReplyHandle, request: Request) {
        let command = COMMANDS_BY_NUMBER[usize::from(request.command)];
        let wait_spec = command.patience.expect("only such commands may wait");
        let is_time_dependent = streams::claims(request.args());
        let mut joining: Vec<(CoreId, WaitRegistration)> = Vec::new();
        for key in awaited(command, request.args()) {
            let core = self.placement.core_of(Slot::of(key));
            let place = joining.iter().position(|(known, _)| *known == core).unwrap_or_else(|| {
                joining.push((core, WaitRegistration { handle, db: request.db, keys: Vec::new(), wait_spec, is_time_dependent }));
                joining.len() - 1
            });
            joining[place].1.keys.push(key.into());
        }
        // An invalid timeout does not matter: the command will fail.
        let until = deadline_after(self.now.monotonic, wait_spec.ms(request.args()).unwrap_or(0));
        if let Some(until) = until {
            self.blocked.due.insert((until, handle.conn));
        }
        let search = Search {
            request: request.clone(),
            cores: joining.iter().map(|(core, _)| *core).collect(),
            until,
            is_attempting: true,
            has_attempted: false,
            offers: Vec::new(),
            needs_retry: false,
            ending: None,
        };
        self.add_blocked(handle, WaitLocation::Here(Box::new(search)), &request);
        for (core, joining) in joining {
            self.send_message(core, Channel::Ask, MeshMessage::Wait(WaitStep::Join(Box::new(joining))));
        }
        self.begin_attempt(handle, request);
    }

    fn begin_attempt(&mut self, handle: ReplyHandle, request: Request) {
        if let Some(error) = self.blocked.connections.get(&handle.conn).and_then(|blocked| blocked.denial.clone()) {
            return self.complete_reply(handle, &error);
        }
        self.hold_pushes(handle);
        self.begin_cross_shard_for(handle, request);
    }

    /// Keeps pushes behind the reply of a blocking request that is being served.
    pub(crate) fn hold_pushes(&mut self, handle: ReplyHandle) {
        if let Some(conn) = self.connection(handle.conn) {
            conn.hold_pushes(handle.sequence);
        }
    }

    /// Whether an earlier attempt for this request found no data.
    pub(crate) fn has_attempted(&self, handle: ReplyHandle) -> bool {
        let blocked_client = self.blocked.connections.get(&handle.conn).filter(|blocked_client| blocked_client.handle == handle);
        matches!(blocked_client, Some(BlockedClient { place: WaitLocation::Here(search), .. }) if search.has_attempted)
    }

    /// Whether the wait ends regardless of what the current attempt finds. The first attempt never times out.
    pub(crate) fn is_over(&mut self, handle: ReplyHandle) -> bool {
        let Some(search) = self.search(handle) else { return false };
        search.ending.is_some_and(|ending| search.has_attempted || !matches!(ending, UnblockReason::Timeout))
    }

    fn search(&mut self, handle: ReplyHandle) -> Option<&mut Search> {
        match self.blocked.connections.get_mut(&handle.conn).filter(|blocked_client| blocked_client.handle == handle)?.place {
            WaitLocation::Here(ref mut search) => Some(search),
            WaitLocation::Core(_) => None,
        }
    }

    /// Handles an offer: an awaited key changed on core `from`, which waits for the outcome.
    pub(crate) fn on_offer(&mut self, from: CoreId, handle: ReplyHandle) {
        // If the client is no longer blocked, that core has already been notified.
        let Some(search) = self.search(handle) else { return };
        search.offers.push(from);
        if search.is_attempting {
            search.needs_retry = true;
        } else if self.shared.waiting_sockets.has_left(Client { conn_core: self.id, handle }) {
            self.leave_wait(handle.conn, UnblockReason::Gone);
        } else if let Some(search) = self.search(handle) {
            search.is_attempting = true;
            let request = search.request.clone();
            self.begin_attempt(handle, request);
        }
    }

    /// Handles a cross-shard attempt that found no data. Returns `true` if the caller must not send `reply`.
    pub(crate) fn continue_waiting(&mut self, handle: ReplyHandle, reply: &[u8]) -> bool {
        if !is_null_reply(reply) {
            return false;
        }
        if self.search(handle).is_some() {
            self.release_pushes(handle);
        }
        let is_closing = self.connection(handle.conn).is_some_and(|conn| conn.modes.has(Modes::CLOSE_AFTER_REPLY));
        let Some(search) = self.search(handle) else { return false };
        (search.is_attempting, search.has_attempted) = (false, true);
        if is_closing {
            search.ending = Some(UnblockReason::Gone);
        }
        if let Some(ending) = search.ending {
            let reply = ending.reply(search.request.proto);
            self.complete_reply(handle, &reply);
        } else if std::mem::take(&mut search.needs_retry) {
            search.is_attempting = true;
            let request = search.request.clone();
            self.begin_attempt(handle, request);
        } else {
            for core in std::mem::take(&mut search.offers) {
                self.send_message(core, Channel::Ask, MeshMessage::Wait(WaitStep::Pass(handle)));
            }
        }
        true
    }

    /// Unblocks the connection if `handle` is the reply it was waiting for.
    pub(crate) fn end_blocked(&mut self, handle: ReplyHandle, reply: &[u8]) {
        let Some(blocked) = self.blocked.connections.get_mut(&handle.conn).filter(|blocked| blocked.handle == handle) else { return };
        if let Some(request) = blocked.request.as_ref().filter(|_| blocked.is_retrying && reply.is_empty())
            && let Some(conn) = self.clients.get_mut(handle.conn).filter(|conn| !conn.modes.has(Modes::CLOSE_AFTER_REPLY))
        {
            let mut input = Vec::new();
            put_request(&mut input, &request.args().iter_from(0).collect::<Vec<_>>());
            input.extend_from_slice(conn.input.as_slice());
            (conn.input, conn.partial, conn.input_bytes_wanted) = (ReadBuffer::of(input), None, 0);
            conn.input.came_ns = self.iteration_start_ns;
        }
        if let Some(call) = blocked.request.take_if(|_| blocked.denial.as_deref() == Some(reply)) {
            // Records it in `ACL LOG`.
            self.denial(handle.conn, call.command, call.args());
            self.executor.metrics.commands[usize::from(call.command)].rejected += 1;
            self.executor.metrics.count_error(reply);
        }
        self.forget_blocked(handle.conn, false);
        self.unstall(handle.conn, Stalls::WAIT);
    }

    /// Deregisters an unblocked or closed connection from all cores.
    pub(crate) fn forget_blocked(&mut self, id: ConnId, is_gone: bool) {
        let Some(blocked_client) = self.blocked.connections.remove(&id) else { return };
        if !matches!(blocked_client.place, WaitLocation::Core(core) if core == self.id) {
            self.shared.waiting_sockets.unregister(self.id, id);
        }
        if let (WaitLocation::Core(owner), Some(_)) = (&blocked_client.place, &blocked_client.denial) {
            self.send_push(*owner, MeshMessage::Wait(WaitStep::Deny(blocked_client.handle, None)), 0);
        }
        let cores = match blocked_client.place {
            WaitLocation::Core(core) if is_gone => vec![core],
            WaitLocation::Core(_) => Vec::new(),
            WaitLocation::Here(search) => {
                if let Some(until) = search.until {
                    self.blocked.due.remove(&(until, id));
                }
                search.cores
            }
        };
        for core in cores {
            self.send_message(core, Channel::Ask, MeshMessage::Wait(WaitStep::Leave(blocked_client.handle, UnblockReason::Gone)));
        }
    }

    /// Unblocks a connection, unless it has already been served.
    pub(crate) fn leave_wait(&mut self, id: ConnId, ending: UnblockReason) {
        if matches!(ending, UnblockReason::Gone)
            && self.blocked.connections.contains_key(&id)
            && let Some(conn) = self.connection(id)
        {
            // This request gets no reply, so no later request may get one either.
            conn.modes.set(Modes::CLOSE_AFTER_REPLY, true);
        }
        if let Ended::DelegatedTo(core, handle) = self.end_early(id, ending) {
            self.send_message(core, Channel::Ask, MeshMessage::Wait(WaitStep::Leave(handle, ending)));
        }
    }

    /// Unblocks a connection locally, or returns the core that must decide.
    pub(crate) fn end_early(&mut self, id: ConnId, ending: UnblockReason) -> Ended {
        let Some(blocked_client) = self.blocked.connections.get_mut(&id) else { return Ended::Decided(false) };
        let handle = blocked_client.handle;
        match &mut blocked_client.place {
            WaitLocation::Core(core) => Ended::DelegatedTo(*core, handle),
            WaitLocation::Here(search) if search.is_attempting => {
                search.ending = Some(ending);
                Ended::Decided(true)
            }
            WaitLocation::Here(search) => {
                let reply = ending.reply(search.request.proto);
                self.executor.metrics.count_failure(search.request.command, &reply);
                self.complete_reply(handle, &reply);
                Ended::Decided(true)
            }
        }
    }

    /// Times out the waits that this core coordinates.
    pub(crate) fn end_overdue_searches(&mut self) {
        while let Some((until, id)) = self.blocked.due.first().copied().filter(|(until, _)| *until <= self.now.monotonic) {
            self.blocked.due.remove(&(until, id));
            self.end_early(id, UnblockReason::Timeout);
        }
    }

    /// Unblocks all of this core's connections. Waits owned by other cores end asynchronously.
    pub(crate) fn leave_all_waits(&mut self, ending: UnblockReason) {
        let mut waiting: Vec<ConnId> = self.blocked.connections.keys().copied().collect();
        waiting.sort_unstable();
        waiting.into_iter().for_each(|id| self.leave_wait(id, ending));
    }
}
