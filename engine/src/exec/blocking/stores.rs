//! Blocking service commands, such as `KV.WATCH` and `LOCK.ACQUIRE`.
//!
//! The store's core keeps the request and reruns it when [`Waiters`] wakes it. The handler also
//! produces the reply to a timeout. Commands that check ACLs while they run take this path too,
//! because it carries their caller to the store's core.

use super::waitlist::Client;
use super::{Answer, UnblockReason, deadline_after, execute, is_null_reply};
use crate::exec::context::WorkerContext;
use crate::net::connection::{Connection, Modes};
use auth::Users;
use base::clock::NEVER;
use base::request::Request;
use netio::{Kernel, MonotonicNs};
use shards::Slot;
use shards::command::{COMMANDS_BY_NUMBER, Flags};
use shards::stores::{Attempt, Authorizer, Revision, ServiceCommand, StoreId, Stores, Waiters};
use std::collections::{BTreeSet, HashMap};

/// The reply bytes of the reruns in one event-loop iteration, and the minimum that one rerun counts
/// as.
const RERUN_BYTES_MAX: usize = 4 * 1024 * 1024;
const RERUN_BYTES_MIN: usize = 8 * 1024;

/// The clients that are blocked on this core's stores, numbered in arrival order.
#[derive(Default)]
pub(crate) struct StoreWaits {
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
        self.numbers
            .get(&client)
            .copied()
            .map(|number| self.end_call(number, ending))
            .is_some()
    }

    fn end_call(&mut self, number: u64, ending: UnblockReason) {
        let Some((id, call)) = self.calls.get_mut(&number) else {
            return;
        };
        // A disconnect overrides a timeout, whose last run could still claim something.
        call.ending = call
            .ending
            .filter(|earlier| *earlier != UnblockReason::Timeout)
            .or(Some(ending));
        self.waiters.wake(number, id);
        self.postponed
            .extract_if(.., |(other, _)| *other == number)
            .for_each(|woken| self.waiters.push_ready(woken));
    }

    fn remove(&mut self, number: u64) -> Call {
        let (_, call) = self.calls.remove(&number).expect("every waiter has a call");
        self.numbers.remove(&call.client);
        self.timeouts.remove(&(call.until.unwrap_or(NEVER), number));
        call
    }

    /// Runs a service command for the first time. Returns `None` if it blocks.
    pub(super) fn attempt(
        &mut self,
        ctx: &mut WorkerContext<'_, impl Kernel>,
        users: &Users,
        client: Client,
        mut request: Request,
        slot: Slot,
    ) -> Option<Answer> {
        let mut user = None;
        if needs_authorizer(&request) {
            let args = request.args();
            user = args.get(args.len() - 1).get(1..).map(Box::from);
            request = Request::of(
                request.command,
                request.db,
                request.proto,
                args.iter_from(0).take(args.len() - 1),
            );
        }
        self.next_number += 1;
        self.run(
            ctx,
            users,
            self.next_number,
            Call {
                client,
                request,
                slot,
                user,
                until: None,
                ending: None,
            },
            None,
        )
    }

    /// When [`StoreWaits::wake`] or [`StoreWaits::rerun`] next has work.
    #[inline]
    pub(crate) fn due(&self, stores: &Stores, may_write: impl FnOnce() -> bool) -> MonotonicNs {
        if self.calls.is_empty() {
            NEVER
        } else if self.waiters.has_work(stores) || (!self.postponed.is_empty() && may_write()) {
            MonotonicNs(0)
        } else {
            self.timeouts.first().map_or(NEVER, |(until, _)| *until)
        }
    }

    /// Wakes the calls whose store has changed or whose timeout has expired.
    pub(super) fn wake(&mut self, stores: &Stores, may_write: bool, now: MonotonicNs) {
        self.waiters.poll(stores);
        if may_write {
            self.postponed
                .drain(..)
                .for_each(|woken| self.waiters.push_ready(woken));
        }
        while let Some(&(_, number)) = self.timeouts.first().filter(|(until, _)| *until <= now) {
            self.timeouts.pop_first();
            self.end_call(number, UnblockReason::Timeout);
        }
    }

    /// Reruns woken calls until one has a reply. `bytes` is what this iteration's reruns have used
    /// of their budget.
    pub(super) fn rerun(
        &mut self,
        ctx: &mut WorkerContext<'_, impl Kernel>,
        users: &Users,
        may_write: bool,
        bytes: &mut usize,
    ) -> Option<Answer> {
        while *bytes < RERUN_BYTES_MAX
            && let Some((number, quiet_through)) = self.waiters.pop_ready()
        {
            let (_, call) = &self.calls[&number];
            let writes = COMMANDS_BY_NUMBER[usize::from(call.request.command)]
                .flags
                .has(Flags::WRITE);
            if may_write || !writes {
                let mut call = self.remove(number);
                if writes
                    && call.client.conn_core != ctx.id
                    && ctx.shared.waiting_sockets.has_left(call.client)
                {
                    call.ending = Some(UnblockReason::Gone);
                }
                let answer = self.run(ctx, users, number, call, Some(quiet_through));
                *bytes += answer
                    .as_ref()
                    .map_or(0, |answer| answer.reply.len())
                    .max(RERUN_BYTES_MIN);
                if answer.is_some() {
                    return answer;
                }
            } else if let Some(ending) = call.ending {
                // The handler cannot undo its earlier writes now, so this must not look like a
                // normal timeout.
                let call = self.remove(number);
                let reply = match ending {
                    UnblockReason::Timeout => {
                        b"-TRYAGAIN timed out while writes are suspended; repeat the request\r\n"
                            .to_vec()
                    }
                    _ => ending.reply(call.request.proto),
                };
                return Some(Answer::immediate(call.client, reply));
            } else {
                self.postponed.push((number, quiet_through));
            }
        }
        None
    }

    /// Runs a call. Returns `None` if it blocks.
    fn run(
        &mut self,
        ctx: &mut WorkerContext<'_, impl Kernel>,
        users: &Users,
        number: u64,
        mut call: Call,
        quiet_through: Option<Revision>,
    ) -> Option<Answer> {
        let cancelled = call
            .ending
            .filter(|ending| *ending != UnblockReason::Timeout);
        let authorizer = call
            .user
            .as_ref()
            .map(|user| authorizer(users, user, &call.request));
        ctx.executor.shard.begin_attempt(Attempt {
            can_wait: call.ending.is_none(),
            quiet_through,
            is_cancelled: cancelled.is_some(),
            authorizer,
        });
        // A command that has taken its place in a queue has already passed the memory limit.
        let service = ServiceCommand::of(COMMANDS_BY_NUMBER[usize::from(call.request.command)]);
        let is_admitted =
            quiet_through.is_some() && service.is_some_and(ServiceCommand::needs_cancellation);
        ctx.executor.granted = is_admitted;
        let (reply, until) = execute(ctx, &call.request, 0, call.slot);
        ctx.executor.granted = false;
        let Some((id, wait)) = ctx.executor.shard.end_attempt() else {
            if is_null_reply(&reply) {
                ctx.executor.metrics.count_run(
                    call.request.command,
                    0,
                    ctx.executor.settings.latency_tracking,
                );
            }
            let reply = cancelled.map_or(reply, |ending| ending.reply(call.request.proto));
            return Some(Answer {
                client: call.client,
                reply,
                until,
                served: None,
            });
        };
        if quiet_through.is_none() {
            call.until = deadline_after(ctx.now.monotonic, wait.timeout_ms);
        }
        self.waiters
            .insert(ctx.executor.shard.stores(), number, id.clone(), wait);
        self.timeouts
            .extend(call.until.map(|until| (until, number)));
        self.numbers.insert(call.client, number);
        self.calls.insert(number, (id, call));
        None
    }
}

fn needs_authorizer(request: &Request) -> bool {
    ServiceCommand::of(COMMANDS_BY_NUMBER[usize::from(request.command)])
        .is_some_and(|service| service.checks_keys(request.args()))
}

/// If the command needs its caller, appends one argument: `+` and the user's name, or nothing for
/// an unrestricted connection.
pub(super) fn append_caller(conn: &Connection, request: Request) -> Request {
    if !needs_authorizer(&request) {
        return request;
    }
    let caller = if conn.modes.has(Modes::CHECKED) {
        [b"+", conn.user_name()].concat()
    } else {
        Vec::new()
    };
    let args: Vec<&[u8]> = request.args().iter_from(0).chain([&caller[..]]).collect();
    Request::of(request.command, request.db, request.proto, args.into_iter())
}

fn authorizer(users: &Users, name: &[u8], request: &Request) -> Authorizer {
    let user = users.get(name).cloned();
    let command = request.command;
    let db = request.db;
    Box::new(move |key, access| {
        user.as_ref()
            .is_some_and(|user| user.rights.allows_store_key(command, db, key, access))
    })
}
