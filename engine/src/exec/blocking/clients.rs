//! Tracks this core's blocked connections, and retries those whose keys span several cores.

use super::{
    Blocked, Client, Sockets, UnblockReason, WaitRegistration, WaitStep, awaited, deadline_after,
    is_null_reply,
};
use crate::exec::executor::Executor;
use crate::net::clients::Clients;
use crate::net::connection::Modes;
use base::request::{ReplyHandle, Request};
use base::slot_map::{CoreId, SlotMap};
use netio::{ConnId, MonotonicNs};
use shards::Slot;
use shards::command::{COMMANDS_BY_NUMBER, streams};
use shards::stores::ServiceCommand;
use std::collections::BTreeMap;
use wire::Reply;

/// A blocked connection.
pub(crate) struct BlockedClient {
    pub(super) handle: ReplyHandle,
    place: WaitLocation,
    /// The error that the client gets instead of data, because it has lost a permission.
    pub(super) denial: Option<Box<[u8]>>,
    /// Retained because permissions may change, and its partition may move.
    pub(super) request: Request,
    /// The wait is being cancelled, and the request then starts again.
    pub(super) is_retrying: bool,
}

pub(super) enum WaitLocation {
    /// That core owns all the keys and decides how the wait ends.
    Core(CoreId),
    /// The keys span several cores, and this core coordinates.
    Here(Box<Search>),
}

pub(super) struct Search {
    request: Request,
    /// The cores on which the client is registered. Empty until [`Waits::register`].
    cores: Vec<CoreId>,
    until: Option<MonotonicNs>,
    /// An attempt is under way.
    is_attempting: bool,
    /// The cores that await the outcome of their offer.
    offers: Vec<CoreId>,
    /// At least one attempt has found no data.
    has_attempted: bool,
    /// An offer arrived during the attempt, which may have missed that key.
    needs_retry: bool,
    /// Unblocks the client if the current attempt finds no data.
    ending: Option<UnblockReason>,
}

/// The result of trying to unblock a client.
pub(crate) enum Ended {
    /// Decided locally; `true` if the client was blocked.
    Decided(bool),
    /// That core decides.
    DelegatedTo(CoreId, ReplyHandle),
}

/// What the event loop does after a step of [`Waits`]. A step reads nothing that its own actions
/// can change.
pub(super) enum Action {
    /// Sends a step to a key owner.
    Send(CoreId, WaitStep),
    /// Sends a step through a key owner's push queue.
    Push(CoreId, WaitStep),
    Reply(ReplyHandle, Vec<u8>),
    /// Runs the request as a cross-shard operation, unless its client has lost a permission.
    Attempt(ReplyHandle, Request),
    /// Sends the pushes that were held during an attempt.
    ReleasePushes(ReplyHandle),
}

/// The context of the steps on the core of a blocked client's connection.
pub(crate) struct Waits<'a> {
    pub(super) id: CoreId,
    pub(super) blocked: &'a mut Blocked,
    pub(super) clients: &'a mut Clients,
    pub(super) executor: &'a mut Executor,
    pub(super) sockets: &'a Sockets,
    pub(super) actions: Vec<Action>,
}

impl Blocked {
    /// The connections that are blocked in a selected request, in a deterministic order.
    pub(crate) fn clients_where(&self, select: impl Fn(&Request) -> bool) -> Vec<ConnId> {
        let selected = self
            .connections
            .iter()
            .filter(|(_, blocked)| select(&blocked.request));
        let mut clients: Vec<ConnId> = selected.map(|(id, _)| *id).collect();
        clients.sort_unstable();
        clients
    }

    pub(super) fn add(&mut self, handle: ReplyHandle, place: WaitLocation, request: Request) {
        self.connections.insert(
            handle.conn,
            BlockedClient {
                handle,
                place,
                denial: None,
                request,
                is_retrying: false,
            },
        );
    }

    /// Whether an earlier attempt for this request found no data.
    pub(crate) fn has_attempted(&self, handle: ReplyHandle) -> bool {
        let blocked_client = self
            .connections
            .get(&handle.conn)
            .filter(|blocked_client| blocked_client.handle == handle);
        matches!(
            blocked_client,
            Some(BlockedClient { place: WaitLocation::Here(search), .. }) if search.has_attempted
        )
    }

    /// Whether the wait ends regardless of what the current attempt finds. The first attempt never
    /// times out.
    pub(crate) fn is_over(&mut self, handle: ReplyHandle) -> bool {
        let Some(search) = self.search(handle) else {
            return false;
        };
        search
            .ending
            .is_some_and(|ending| search.has_attempted || !matches!(ending, UnblockReason::Timeout))
    }

    fn search(&mut self, handle: ReplyHandle) -> Option<&mut Search> {
        match self
            .connections
            .get_mut(&handle.conn)
            .filter(|blocked_client| blocked_client.handle == handle)?
            .place
        {
            WaitLocation::Here(ref mut search) => Some(search),
            WaitLocation::Core(_) => None,
        }
    }

    /// Takes the next timeout of a wait that this core coordinates, if it has expired.
    pub(super) fn take_overdue_search(&mut self, now: MonotonicNs) -> Option<ConnId> {
        self.due.first().filter(|(until, _)| *until <= now)?;
        self.due.pop_first().map(|(_, id)| id)
    }
}

impl Waits<'_> {
    /// Blocks a client whose keys are on several cores, and makes the first attempt.
    pub(super) fn begin_search(&mut self, handle: ReplyHandle, request: Request, now: MonotonicNs) {
        let command = COMMANDS_BY_NUMBER[usize::from(request.command)];
        let wait_spec = command.patience.expect("only blocking commands wait");
        // An invalid timeout does not matter: the command will fail.
        let until = deadline_after(now, wait_spec.ms(request.args()).unwrap_or(0));
        if let Some(until) = until {
            self.blocked.due.insert((until, handle.conn));
        }
        let search = Search {
            request: request.clone(),
            cores: Vec::new(),
            until,
            is_attempting: true,
            has_attempted: false,
            offers: Vec::new(),
            needs_retry: false,
            ending: None,
        };
        self.blocked.add(
            handle,
            WaitLocation::Here(Box::new(search)),
            request.clone(),
        );
        self.actions.push(Action::Attempt(handle, request));
    }

    /// Registers a client with the owners of its keys, unless it is registered or not blocked.
    pub(super) fn register(&mut self, handle: ReplyHandle, placement: SlotMap) {
        let search = self.blocked.search(handle);
        let Some(search) = search.filter(|search| search.cores.is_empty()) else {
            return;
        };
        let request = &search.request;
        let command = COMMANDS_BY_NUMBER[usize::from(request.command)];
        let mut keys_by_core: BTreeMap<CoreId, Vec<Box<[u8]>>> = BTreeMap::new();
        for key in awaited(command, request.args()) {
            let owner = placement.core_of(Slot::of(key));
            keys_by_core.entry(owner).or_default().push(key.into());
        }
        for (core, keys) in keys_by_core {
            let registration = WaitRegistration {
                handle,
                db: request.db,
                keys,
                wait_spec: command.patience.expect("only blocking commands wait"),
                is_time_dependent: streams::claims(request.args()),
            };
            search.cores.push(core);
            self.actions
                .push(Action::Send(core, WaitStep::Join(Box::new(registration))));
        }
    }

    /// Handles an offer: an awaited key changed on core `from`, which waits for the outcome.
    pub(super) fn on_offer(&mut self, from: CoreId, handle: ReplyHandle) {
        // If the client is no longer blocked, that core has already been notified.
        let Some(search) = self.blocked.search(handle) else {
            return;
        };
        search.offers.push(from);
        if search.is_attempting {
            search.needs_retry = true;
        } else if self.sockets.has_left(Client {
            conn_core: self.id,
            handle,
        }) {
            self.leave(handle.conn, UnblockReason::Gone);
        } else {
            search.is_attempting = true;
            self.actions
                .push(Action::Attempt(handle, search.request.clone()));
        }
    }

    /// Handles a cross-shard attempt that found no data. Returns `true` if the caller must not send
    /// `reply`.
    pub(crate) fn continue_waiting(&mut self, handle: ReplyHandle, reply: &[u8]) -> bool {
        if !is_null_reply(reply) {
            return false;
        }
        let is_closing = self
            .clients
            .get_mut(handle.conn)
            .is_some_and(|conn| conn.modes.has(Modes::CLOSE_AFTER_REPLY));
        let Some(search) = self.blocked.search(handle) else {
            return false;
        };
        self.actions.push(Action::ReleasePushes(handle));
        search.is_attempting = false;
        search.has_attempted = true;
        if is_closing {
            search.ending = Some(UnblockReason::Gone);
        }
        if let Some(ending) = search.ending {
            let reply = ending.reply(search.request.proto);
            self.actions.push(Action::Reply(handle, reply));
        } else if std::mem::take(&mut search.needs_retry) {
            search.is_attempting = true;
            self.actions
                .push(Action::Attempt(handle, search.request.clone()));
        } else {
            for core in std::mem::take(&mut search.offers) {
                self.actions
                    .push(Action::Send(core, WaitStep::Pass(handle)));
            }
        }
        true
    }

    /// Deregisters an unblocked or closed connection from all cores.
    pub(crate) fn forget(&mut self, id: ConnId, is_gone: bool) {
        let Some(blocked_client) = self.blocked.connections.remove(&id) else {
            return;
        };
        if !matches!(blocked_client.place, WaitLocation::Core(core) if core == self.id) {
            self.sockets.unregister(self.id, id);
        }
        if let (WaitLocation::Core(owner), Some(_)) =
            (&blocked_client.place, &blocked_client.denial)
        {
            self.actions.push(Action::Push(
                *owner,
                WaitStep::Deny(blocked_client.handle, None),
            ));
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
            self.actions.push(Action::Send(
                core,
                WaitStep::Leave(blocked_client.handle, UnblockReason::Gone),
            ));
        }
    }

    /// Unblocks a connection, unless it has already been served.
    pub(crate) fn leave(&mut self, id: ConnId, ending: UnblockReason) {
        if matches!(ending, UnblockReason::Gone)
            && self.blocked.connections.contains_key(&id)
            && let Some(conn) = self.clients.get_mut(id)
        {
            // This request gets no reply, so no later request may get one either.
            conn.modes.set(Modes::CLOSE_AFTER_REPLY, true);
        }
        if let Ended::DelegatedTo(core, handle) = self.end_early(id, ending) {
            self.actions
                .push(Action::Send(core, WaitStep::Leave(handle, ending)));
        }
    }

    /// Unblocks a connection locally, or returns the core that must decide.
    pub(crate) fn end_early(&mut self, id: ConnId, ending: UnblockReason) -> Ended {
        let Some(blocked_client) = self.blocked.connections.get_mut(&id) else {
            return Ended::Decided(false);
        };
        let handle = blocked_client.handle;
        match &mut blocked_client.place {
            WaitLocation::Core(core) => Ended::DelegatedTo(*core, handle),
            WaitLocation::Here(search) if search.is_attempting => {
                search.ending = Some(ending);
                Ended::Decided(true)
            }
            WaitLocation::Here(search) => {
                let reply = ending.reply(search.request.proto);
                self.executor
                    .metrics
                    .count_failure(search.request.command, &reply);
                self.actions.push(Action::Reply(handle, reply));
                Ended::Decided(true)
            }
        }
    }

    /// Cancels a wait without a reply and puts its request back into the connection's input, unless
    /// it has already been served.
    pub(crate) fn retry(&mut self, id: ConnId) {
        if self
            .blocked
            .connections
            .get_mut(&id)
            .is_some_and(|blocked| !std::mem::replace(&mut blocked.is_retrying, true))
            && let Ended::DelegatedTo(core, handle) = self.end_early(id, UnblockReason::Gone)
        {
            self.actions.push(Action::Send(
                core,
                WaitStep::Leave(handle, UnblockReason::Gone),
            ));
        }
    }

    /// Checks a blocked command against new permissions. A forbidden service command disconnects
    /// its client. Any other fails when it would have been served, as in Redis.
    pub(crate) fn recheck(&mut self, id: ConnId) {
        let (Some(conn), Some(blocked)) =
            (self.clients.get(id), self.blocked.connections.get_mut(&id))
        else {
            return;
        };
        let call = &blocked.request;
        let command = COMMANDS_BY_NUMBER[usize::from(call.command)];
        let error = if conn.authenticated {
            let denial = conn
                .check(call.command, call.args(), call.db, &|name| {
                    self.executor.settings.resolve_db(name)
                })
                .err();
            denial.map(|denial| denial.error(conn.user_name(), command))
        } else {
            Some(b"NOAUTH Authentication required.".to_vec())
        };
        if error.is_some() && ServiceCommand::of(command).is_some() {
            return self.leave(id, UnblockReason::Gone);
        }
        let denial = error.map(|error| {
            let mut reply = Vec::new();
            Reply::new(&mut reply, call.proto).error_bytes(&error);
            reply.into_boxed_slice()
        });
        if std::mem::replace(&mut blocked.denial, denial.clone()) != denial
            && let WaitLocation::Core(owner) = blocked.place
        {
            self.actions
                .push(Action::Push(owner, WaitStep::Deny(blocked.handle, denial)));
        }
    }
}
