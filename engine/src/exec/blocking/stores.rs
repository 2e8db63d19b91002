//! Blocking service commands, such as `KV.WATCH` and `LOCK.ACQUIRE`.
//!
//! The store's core keeps the request and reruns it when [`Waiters`] wakes it. The handler also produces the reply to a timeout.
//! Commands that check ACLs while they run take this path too, because it carries their caller to the store's core.

use super::waitlist::Client;
use super::{UnblockReason, deadline_after, is_null_reply};
use crate::net::connection::Modes;
use crate::runtime::core::Core;
use base::clock::NEVER;
use base::request::Request;
use netio::{ConnId, Kernel, MonotonicNs};
use shards::Slot;
use shards::command::{COMMANDS_BY_NUMBER, Flags};
use shards::stores::{Attempt, Authorizer, Revision, ServiceCommand, StoreId, Waiters};
use shards::wal::Lsn;
use std::collections::{BTreeSet, HashMap};

/// The reply bytes of the reruns in one event-loop iteration, and the minimum that one rerun counts as.
const RERUN_BYTES_MAX: usize = 4 * 1024 * 1024;
const RERUN_BYTES_MIN: usize = 8 * 1024;

/// The clients that are blocked on this core's stores, numbered in arrival order.
#[derive(Default)]
pub(super) struct StoreWaits {
    waiters: Waiters,
    calls: HashMap<u64, (StoreId, Call)>,
    numbers: HashMap<Client, u64>,
    timeouts: BTreeSet<(MonotonicNs, u64)>,
    /// Woken writers that must wait until this core may write again.
    postponed: Vec<(u64, Revision)>,
    next_number: u64,
}

struct Call {
    client: Client,
    request: Request,
    slot: Slot,
    /// The caller, if its permissions are restricted.
    user: Option<Box<[u8]>>,
    until: Option<MonotonicNs>,
    ending: Option<UnblockReason>,
}

impl StoreWaits {
    /// Schedules the end of a client's wait. Returns `false` if it is not blocked on a store.
    pub(super) fn end(&mut self, client: Client, ending: UnblockReason) -> bool {
        self.numbers.get(&client).copied().map(|number| self.end_call(number, ending)).is_some()
    }

    fn end_call(&mut self, number: u64, ending: UnblockReason) {
        let Some((id, call)) = self.calls.get_mut(&number) else { return };
        // A disconnect overrides a timeout, whose last run could still claim something.
        call.ending = call.ending.filter(|earlier| *earlier != UnblockReason::Timeout).or(Some(ending));
        self.waiters.wake(number, id);
        self.postponed.extract_if(.., |(other, _)| *other == number).for_each(|woken| self.waiters.push_ready(woken));
    }

    fn remove(&mut self, number: u64) -> Call {
        let (_, call) = self.calls.remove(&number).expect("every waiter has a call");
        self.numbers.remove(&call.client);
        self.timeouts.remove(&(call.until.unwrap_or(NEVER), number));
        call
    }
}

fn needs_authorizer(request: &Request) -> bool {
    ServiceCommand::of(COMMANDS_BY_NUMBER[usize::from(request.command)]).is_some_and(|service| service.checks_keys(request.args()))
}

impl<K: Kernel> Core<K> {
    /// If the command needs its caller, appends one argument: `+` and the user's name, or nothing for an unrestricted connection.
    pub(super) fn append_caller(&self, id: ConnId, request: Request) -> Request {
        if !needs_authorizer(&request) {
            return request;
        }
        let restricted = self.clients.get(id).filter(|conn| conn.modes.has(Modes::CHECKED));
        let caller = restricted.map(|conn| [b"+", conn.user_name()].concat()).unwrap_or_default();
        let args: Vec<&[u8]> = request.args().iter_from(0).chain([&caller[..]]).collect();
        Request::of(request.command, request.db, request.proto, args.into_iter())
    }

    /// Runs a service command for the first time.
    pub(super) fn attempt_on_store(&mut self, client: Client, mut request: Request, slot: Slot) {
        let mut user = None;
        if needs_authorizer(&request) {
            let args = request.args();
            user = args.get(args.len() - 1).get(1..).map(Box::from);
            request = Request::of(request.command, request.db, request.proto, args.iter_from(0).take(args.len() - 1));
        }
        self.blocked.stores.next_number += 1;
        self.run_store_call(self.blocked.stores.next_number, Call { client, request, slot, user, until: None, ending: None }, None);
    }

    /// When [`Core::serve_store_waiters`] next has work.
    #[inline]
    pub(crate) fn store_waiters_due(&self) -> MonotonicNs {
        let waits = &self.blocked.stores;
        if waits.calls.is_empty() {
            NEVER
        } else if waits.waiters.has_work(self.executor.shard.stores()) || (!waits.postponed.is_empty() && self.may_write_stores()) {
            MonotonicNs(0)
        } else {
            waits.timeouts.first().map_or(NEVER, |(until, _)| *until)
        }
    }

    /// Reruns the commands that a change, a timeout or a disconnect has woken.
    pub(crate) fn serve_store_waiters(&mut self) {
        let may_write = self.may_write_stores();
        let waits = &mut self.blocked.stores;
        waits.waiters.poll(self.executor.shard.stores());
        if may_write {
            waits.postponed.drain(..).for_each(|woken| waits.waiters.push_ready(woken));
        }
        while let Some(&(_, number)) = waits.timeouts.first().filter(|(until, _)| *until <= self.now.monotonic) {
            waits.timeouts.pop_first();
            waits.end_call(number, UnblockReason::Timeout);
        }
        let mut bytes = 0;
        while bytes < RERUN_BYTES_MAX
            && let Some((number, quiet_through)) = self.blocked.stores.waiters.pop_ready()
        {
            let waits = &mut self.blocked.stores;
            let (_, call) = &waits.calls[&number];
            let writes = COMMANDS_BY_NUMBER[usize::from(call.request.command)].flags.has(Flags::WRITE);
            if may_write || !writes {
                let mut call = waits.remove(number);
                if writes && call.client.conn_core != self.id && self.shared.waiting_sockets.has_left(call.client) {
                    call.ending = Some(UnblockReason::Gone);
                }
                bytes += self.run_store_call(number, call, Some(quiet_through)).max(RERUN_BYTES_MIN);
            } else if let Some(ending) = call.ending {
                // The handler cannot undo its earlier writes now, so this must not look like a normal timeout.
                let call = waits.remove(number);
                let reply = match ending {
                    UnblockReason::Timeout => b"-TRYAGAIN timed out while writes are suspended; repeat the request\r\n".to_vec(),
                    _ => ending.reply(call.request.proto),
                };
                self.answer(call.client, &reply, Lsn(0));
            } else {
                waits.postponed.push((number, quiet_through));
            }
        }
    }

    /// Runs a call, then replies or blocks it. Returns the size of the reply.
    fn run_store_call(&mut self, number: u64, mut call: Call, quiet_through: Option<Revision>) -> usize {
        let cancelled = call.ending.filter(|ending| *ending != UnblockReason::Timeout);
        let authorizer = call.user.as_ref().map(|user| self.authorizer(user, &call.request));
        self.executor.shard.begin_attempt(Attempt {
            can_wait: call.ending.is_none(),
            quiet_through,
            is_cancelled: cancelled.is_some(),
            authorizer,
        });
        // A command that has taken its place in a queue has already passed the memory limit.
        let service = ServiceCommand::of(COMMANDS_BY_NUMBER[usize::from(call.request.command)]);
        let is_admitted = quiet_through.is_some() && service.is_some_and(ServiceCommand::needs_cancellation);
        (self.executor.may_wait, self.executor.granted) = (true, is_admitted);
        let mut reply = Vec::new();
        let until = self.execute(&call.request, 0, call.slot, &mut reply);
        (self.executor.may_wait, self.executor.granted) = (false, false);
        let Some((id, wait)) = self.executor.shard.end_attempt() else {
            if is_null_reply(&reply) {
                self.executor.metrics.count_run(call.request.command, 0, self.executor.settings.latency_tracking);
            }
            let reply = cancelled.map_or(reply, |ending| ending.reply(call.request.proto));
            self.answer(call.client, &reply, until);
            return reply.len();
        };
        if quiet_through.is_none() {
            call.until = deadline_after(self.now.monotonic, wait.timeout_ms);
        }
        let waits = &mut self.blocked.stores;
        waits.waiters.insert(self.executor.shard.stores(), number, id.clone(), wait);
        waits.timeouts.extend(call.until.map(|until| (until, number)));
        waits.numbers.insert(call.client, number);
        waits.calls.insert(number, (id, call));
        0
    }

    fn authorizer(&self, name: &[u8], request: &Request) -> Authorizer {
        let (user, command, db) = (self.auth.users().get(name).cloned(), request.command, request.db);
        Box::new(move |key, access| user.as_ref().is_some_and(|user| user.rights.allows_store_key(command, db, key, access)))
    }
}
