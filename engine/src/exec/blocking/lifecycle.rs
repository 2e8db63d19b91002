//! Starts and ends the waits of this core's connections.

use super::clients::{Action, WaitLocation, Waits};
use super::stores::append_caller;
use super::{UnblockReason, only_carries_caller};
use crate::exec::executor::held_key;
use crate::mesh::channels::Channel;
use crate::mesh::message::CoreMessage;
use crate::mesh::scatter_gather::{CoreQuery, CoreResponse};
use crate::net::clients::Clients;
use crate::net::connection::{Modes, Stalls};
use crate::net::read_buffer::ReadBuffer;
use crate::runtime::core::Core;
use crate::txn::task::ShardTask;
use base::request::{ReplyHandle, Request};
use base::slot_map::CoreId;
use netio::{ConnId, Kernel};
use shards::Slot;
use shards::command::{COMMANDS_BY_NUMBER, keys_of, streams};
use wire::{Reply, put_request};

impl<K: Kernel> Core<K> {
    /// Runs a step on this core's blocked connections, then carries out its actions in order.
    pub(crate) fn with_waits<R>(&mut self, step: impl FnOnce(&mut Waits<'_>) -> R) -> R {
        let Core {
            blocked,
            clients,
            executor,
            shared,
            ..
        } = self;
        let mut waits = Waits {
            id: self.id,
            blocked,
            clients,
            executor,
            sockets: &shared.waiting_sockets,
            actions: Vec::new(),
        };
        let result = step(&mut waits);
        for action in waits.actions {
            match action {
                Action::Send(to, step) => {
                    self.send_message(to, Channel::REQUESTS, CoreMessage::Wait(step))
                }
                Action::Push(to, step) => self.send_push(to, CoreMessage::Wait(step), 0),
                Action::Reply(handle, reply) => self.complete_reply(handle, &reply),
                Action::ReleasePushes(handle) => {
                    self.pubsub.release_pushes(&mut self.clients, handle)
                }
                Action::Attempt(handle, request) => {
                    if let Some(error) = self
                        .blocked
                        .connections
                        .get(&handle.conn)
                        .and_then(|blocked| blocked.denial.clone())
                    {
                        self.complete_reply(handle, &error);
                    } else {
                        hold_pushes(&mut self.clients, handle);
                        self.begin_attempt(handle, request);
                    }
                }
            }
        }
        result
    }

    /// Makes the owners of a blocked client's keys report their changes. Call before an attempt,
    /// or while it has the keys locked.
    pub(crate) fn register_wait(&mut self, handle: ReplyHandle) {
        let placement = self.placement;
        self.with_waits(|waits| waits.register(handle, placement));
    }

    /// Starts a blocking request whose keys are on core `to`, or on several cores if `None`.
    pub(crate) fn begin_wait(
        &mut self,
        id: ConnId,
        to: Option<CoreId>,
        mut request: Request,
        hash: u32,
        slot: Slot,
    ) {
        // The connection's later requests, such as other clients' on a gateway connection, need not
        // wait for this one's commit.
        if let Some(to) = to.filter(|_| only_carries_caller(request.command, request.args())) {
            let Some(conn) = self.clients.get_mut(id) else {
                return;
            };
            conn.has_queued_locally |= to == self.id;
            let handle = ReplyHandle {
                conn: id,
                sequence: conn.reserve_reply(),
            };
            let request = append_caller(conn, request);
            return self.send_request(handle, to, request, hash, slot);
        }
        // An aborted move repeats the request, which must then start from the same IDs.
        if (to.is_none() || self.shared.groups.is_sharded()) && streams::floats(request.args()) {
            return self.pin_and_wait(id, to, request, hash, slot);
        }
        let Some(conn) = self.clients.get_mut(id) else {
            return;
        };
        let handle = ReplyHandle {
            conn: id,
            sequence: conn.reserve_reply(),
        };
        if let Some(to) = to {
            self.blocked
                .add(handle, WaitLocation::Core(to), request.clone());
            request = append_caller(conn, request);
        }
        self.clients.stall(id, Stalls::WAIT);
        if to != Some(self.id) {
            self.shared
                .waiting_sockets
                .put(self.id, id, self.kernel.descriptor(id));
        }
        let now = self.now.monotonic;
        match to {
            None => self.with_waits(|waits| waits.begin_search(handle, request, now)),
            Some(to) if to != self.id => self.send_request(handle, to, request, hash, slot),
            Some(_) => {
                if self.clients.is_tracked(id, &request) {
                    self.with_pubsub(|pubsub| pubsub.mark_tracked(pubsub.id, handle));
                }
                let command = request.command;
                let locked = held_key(command, request.args(), request.db, &self.executor.holds);
                if let Some(locked) = locked.map(Box::<[u8]>::from) {
                    let task = ShardTask::Blocking(handle, hash, slot, request);
                    self.executor.holds.enqueue_for_key(&locked, task);
                } else if self
                    .executor
                    .awaits_data(command, request.args(), request.db)
                {
                    self.schedule(ShardTask::Blocking(handle, hash, slot, request));
                } else {
                    self.attempt(self.id, handle, request, hash, slot);
                }
            }
        }
        if self.is_draining() || self.connection(id).is_some_and(|conn| conn.ended) {
            self.with_waits(|waits| waits.leave(id, UnblockReason::Gone));
        }
    }

    /// Resolves relative stream IDs such as `$` on core `to` or on all cores, then starts the
    /// blocking request.
    fn pin_and_wait(
        &mut self,
        id: ConnId,
        to: Option<CoreId>,
        request: Request,
        hash: u32,
        slot: Slot,
    ) {
        let query = CoreQuery::Pin(request.clone());
        let then = move |core: &mut Core<K>,
                         id: ConnId,
                         responses: Vec<CoreResponse>,
                         _: &mut Reply<'_>| {
            let args = request.args();
            let keys: Vec<usize> =
                keys_of(COMMANDS_BY_NUMBER[usize::from(request.command)], args).collect();
            let mut arguments: Vec<Vec<u8>> = args.iter_from(0).map(<[u8]>::to_vec).collect();
            for response in responses {
                let CoreResponse::Pinned(owner, pinned_args) = response else {
                    unreachable!("a Pin query returns pinned arguments")
                };
                for index in keys
                    .iter()
                    .filter(|index| core.placement.core_of(Slot::of(args.get(**index))) == owner)
                {
                    arguments[index + keys.len()].clone_from(&pinned_args[index + keys.len()]);
                }
            }
            let pinned = Request::of(
                request.command,
                request.db,
                request.proto,
                arguments.iter().map(|argument| &argument[..]),
            );
            core.unstall(id, Stalls::JOINT);
            core.begin_wait(
                id,
                to,
                Request {
                    no_touch: request.no_touch,
                    ..pinned
                },
                hash,
                slot,
            );
            // A move may have begun since the request was admitted.
            if !core.moves.admits(&request) {
                core.with_waits(|waits| waits.retry(id));
            }
        };
        match to {
            Some(to) => self.scatter_to(id, &[to], query, Box::new(then)),
            None => self.scatter(id, query, Box::new(then)),
        }
    }

    /// Unblocks the connection if `handle` is the reply it was waiting for.
    pub(crate) fn end_blocked(&mut self, handle: ReplyHandle, reply: &[u8]) {
        let Some(blocked) = self
            .blocked
            .connections
            .get(&handle.conn)
            .filter(|blocked| blocked.handle == handle)
        else {
            return;
        };
        if blocked.is_retrying
            && reply.is_empty()
            && let Some(conn) = self
                .clients
                .get_mut(handle.conn)
                .filter(|conn| !conn.modes.has(Modes::CLOSE_AFTER_REPLY))
        {
            let mut input = Vec::new();
            put_request(
                &mut input,
                &blocked.request.args().iter_from(0).collect::<Vec<_>>(),
            );
            input.extend_from_slice(conn.input.as_slice());
            conn.input = ReadBuffer::of(input);
            conn.partial = None;
            conn.input_bytes_wanted = 0;
            conn.input.came_ns = self.iteration_start_ns;
        }
        if blocked.denial.as_deref() == Some(reply) {
            let call = blocked.request.clone();
            // Records it in `ACL LOG`.
            self.sessions()
                .denial(handle.conn, call.command, call.args());
            self.executor.metrics.commands[usize::from(call.command)].rejected += 1;
            self.executor.metrics.count_error(reply);
        }
        self.with_waits(|waits| waits.forget(handle.conn, false));
        self.unstall(handle.conn, Stalls::WAIT);
    }

    pub(crate) fn end_forbidden_waits(&mut self) {
        self.blocked
            .clients_where(|_| true)
            .into_iter()
            .for_each(|id| self.with_waits(|waits| waits.recheck(id)));
    }

    /// Unblocks all of this core's connections. Waits owned by other cores end asynchronously.
    pub(crate) fn leave_all_waits(&mut self, ending: UnblockReason) {
        self.blocked
            .clients_where(|_| true)
            .into_iter()
            .for_each(|id| self.with_waits(|waits| waits.leave(id, ending)));
    }
}

/// Keeps pushes behind the reply of a blocking request that is being served.
pub(super) fn hold_pushes(clients: &mut Clients, handle: ReplyHandle) {
    if let Some(conn) = clients.get_mut(handle.conn) {
        conn.hold_pushes(handle.sequence);
    }
}
