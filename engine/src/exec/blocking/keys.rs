//! Runs and retries blocking commands on the core that owns their keys.

use super::waitlist::{Client, WaitScope, Waiter};
use super::{
    Answer, Blocked, RETRIES_PER_ITERATION_MAX, WaitRegistration, awaited, deadline_after, execute,
    is_null_reply,
};
use crate::exec::context::WorkerContext;
use crate::exec::executor::held_key;
use base::request::Request;
use base::slot_map::CoreId;
use netio::Kernel;
use shards::command::{COMMANDS_BY_NUMBER, streams};
use shards::wal::Lsn;
use shards::{Db, Shard, Slot};

/// The outcome of one step through the waiters of a changed key.
pub(super) enum Retry {
    /// This iteration's retries are used up.
    OverBudget,
    /// A key lock postpones the remaining waiters.
    Locked,
    /// All waiters were retried, or the queue is suspended.
    Finished,
    /// The waiter stays blocked.
    NoData,
    /// The core of the waiter's connection must get an offer.
    Offer(Client),
    /// The waiter has disconnected.
    Gone(Client),
    Answer(Answer),
}

impl Blocked {
    /// Runs a request for the first time. Returns `None` if its client is now blocked.
    pub(super) fn attempt(
        &mut self,
        ctx: &mut WorkerContext<'_, impl Kernel>,
        client: Client,
        request: Request,
        hash: u32,
        slot: Slot,
    ) -> Option<Answer> {
        let command = COMMANDS_BY_NUMBER[usize::from(request.command)];
        let keys = awaited(command, request.args());
        let is_unattempted = self.list.has_pending_retry(request.db, &keys);
        if !is_unattempted && let Some((reply, until)) = try_once(ctx, &request, hash, slot) {
            return Some(Answer {
                client,
                reply,
                until,
                served: Some(request),
            });
        }
        let request = if streams::floats(request.args()) {
            pin(&ctx.executor.shard, &request, ctx.now.wall.0)
        } else {
            request
        };
        let keys = awaited(command, request.args());
        let wait_spec = command.patience.expect("only blocking commands wait");
        let ms = wait_spec
            .ms(request.args())
            .expect("the first attempt validated the timeout");
        let keys = keys.into_iter().map(Into::into).collect();
        let until = deadline_after(ctx.now.monotonic, ms);
        let db = request.db;
        let is_time_dependent = streams::claims(request.args());
        let scope = WaitScope::Whole(request, hash, slot);
        self.list.join(Waiter {
            client,
            db,
            keys,
            wait_spec,
            scope,
            is_time_dependent,
            until,
            is_unattempted,
        });
        None
    }

    /// Registers this core's share of a wait that `conn_core` coordinates.
    pub(super) fn join(&mut self, conn_core: CoreId, registration: WaitRegistration) {
        let WaitRegistration {
            handle,
            db,
            keys,
            wait_spec,
            is_time_dependent,
        } = registration;
        let client = Client { conn_core, handle };
        let scope = WaitScope::Part;
        self.list.join(Waiter {
            client,
            db,
            keys,
            wait_spec,
            scope,
            is_time_dependent,
            until: None,
            is_unattempted: false,
        });
    }

    /// Retries the next waiter of a changed key.
    pub(super) fn retry_next(
        &mut self,
        ctx: &mut WorkerContext<'_, impl Kernel>,
        db: Db,
        key: &[u8],
    ) -> Retry {
        let shard = &ctx.executor.shard;
        let locks = &ctx.executor.holds;
        if self.retries >= RETRIES_PER_ITERATION_MAX {
            return Retry::OverBudget;
        }
        if locks.is_held_whole() {
            // The shard may have been transferred to the lock holder.
            return Retry::Locked;
        }
        let kind = shard
            .peek_metadata(db, &shard.key(key), ctx.now.wall.0)
            .map(|found| found.kind());
        let Some(waiter) = self.list.next_waiter(db, key, kind) else {
            return Retry::Finished;
        };
        let client = waiter.client;
        let WaitScope::Whole(request, hash, slot) = &waiter.scope else {
            if locks.is_held(db, key) {
                return Retry::Locked;
            }
            self.list.offer(client, key);
            return Retry::Offer(client);
        };
        if held_key(request.command, request.args(), db, locks).is_some() {
            return Retry::Locked;
        }
        self.retries += 1;
        if client.conn_core != ctx.id && ctx.shared.waiting_sockets.has_left(client) {
            return Retry::Gone(client);
        }
        if let Some(error) = self.denials.remove(&client) {
            self.list.leave(client);
            return Retry::Answer(Answer::immediate(client, error.into()));
        }
        // As in Redis, only the first attempt counts as a keyspace hit or miss.
        let counts = ctx.executor.shard.pause_lookup_counts();
        let outcome = try_once(ctx, request, *hash, *slot);
        ctx.executor.shard.resume_lookup_counts(counts);
        let Some((reply, until)) = outcome else {
            self.list.record_retry(client, key);
            return Retry::NoData;
        };
        let served = Some(request.clone());
        self.list.leave(client);
        Retry::Answer(Answer {
            client,
            reply,
            until,
            served,
        })
    }
}

/// Runs the request once. Returns the reply and the LSN it must wait for, or `None` if there is no
/// data.
fn try_once(
    ctx: &mut WorkerContext<'_, impl Kernel>,
    request: &Request,
    hash: u32,
    slot: Slot,
) -> Option<(Vec<u8>, Lsn)> {
    ctx.executor.noticed = None;
    Some(execute(ctx, request, hash, slot)).filter(|(reply, _)| !is_null_reply(reply))
}

/// Replaces relative stream IDs such as `$` with their current values. Only valid for local keys.
pub(crate) fn pin(shard: &Shard, request: &Request, now: u64) -> Request {
    let arguments = streams::pinned(shard, request.db, request.args(), now);
    Request {
        no_touch: request.no_touch,
        ..Request::of(
            request.command,
            request.db,
            request.proto,
            arguments.iter().map(|argument| &**argument),
        )
    }
}
