//! The commands that take, release and renew locks. None of them writes to the WAL.

use crate::layout::applying;
use crate::lock_table::{Claim, Mode, TRANSACTIONS_MAX};
use crate::request::{Request, list, timeout_ms};
use crate::state::{expire_leases, release_locks, state, wake_waiters};
use crate::{BATCH_KEYS_MAX, REPLY_BYTES};
use std::collections::BTreeSet;
use store::{Args, Context, Error, Result, Value, Wake, array};

/// What to do about a conflicting lock.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Policy {
    Wait,
    /// Wait, and omit the value from the reply.
    Guard,
    Fail,
    Skip,
}

const MODES: [(&str, Mode); 4] =
    [("KEYSHARE", Mode::KeyShare), ("SHARE", Mode::Share), ("NOKEYUPDATE", Mode::NoKeyUpdate), ("UPDATE", Mode::Update)];
const POLICIES: [(&str, Policy); 4] = [("WAIT", Policy::Wait), ("GUARD", Policy::Guard), ("NOWAIT", Policy::Fail), ("SKIP", Policy::Skip)];

/// Locks keys in order. For as many as fit in a reply, returns `[newest value, changed since the snapshot]`, or null if skipped.
pub(crate) fn lock(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Value> {
    let mut request = Request::parse_write(ctx, args)?;
    let timeout_ms = timeout_ms(args)?;
    request.register(ctx, args)?;
    let savepoint = args.unsigned("savepoint")?;
    let wanted = list(args, BATCH_KEYS_MAX, |args| Ok((choice(args, MODES)?, choice(args, POLICIES)?, args.bytes("key")?)))?;
    // A commit that a previous leader began to apply has no locks to protect its keys.
    if applying(ctx).is_some_and(|(id, _)| !state(ctx).locks.contains(id)) {
        return crate::commit::wait_until_applied(ctx, timeout_ms);
    }
    let (mut granted, bytes_max) = (Vec::with_capacity(wanted.len()), ctx.cache_bytes_max());
    for &(mode, policy, key) in &wanted {
        let claim = Claim { id: request.id, key, mode, now: ctx.now() };
        match (state(ctx).locks.try_acquire(claim, savepoint, bytes_max)?, policy) {
            (false, Policy::Fail) => return Err(Error::new("NOWAIT", "could not obtain lock")),
            (false, Policy::Wait | Policy::Guard) => {
                state(ctx).locks.wait(claim)?;
                ctx.wait(timeout_ms, Wake::AnyChange);
                return Ok(Value::Null);
            }
            (is_granted, _) => granted.push(is_granted),
        }
    }
    state(ctx).locks.stop_waiting(request.id);
    let (mut results, mut bytes) = (Vec::with_capacity(wanted.len()), 0);
    for ((_, policy, key), is_granted) in wanted.into_iter().zip(granted) {
        let entry = request.read(ctx, key, request.visible)?;
        let changed = match entry {
            Some(entry) => entry.mod_revision > request.snapshot,
            None => request.snapshot < request.visible && ctx.get_at(key, request.snapshot)?.is_some(),
        };
        let value = entry.map(|entry| entry.value).filter(|_| policy != Policy::Guard);
        results.push(Value::from(is_granted.then(|| array![value, changed])));
        bytes += value.map_or(0, <[u8]>::len);
        if bytes >= REPLY_BYTES {
            break;
        }
    }
    request.reply(ctx, results)
}

fn choice<T>(args: &mut Args<'_>, choices: [(&str, T); 4]) -> Result<T> {
    let found = choices.into_iter().find(|(keyword, _)| args.keyword(keyword));
    found.map(|(_, choice)| choice).ok_or_else(|| Error::syntax("unknown lock mode or policy"))
}

pub(crate) fn cancel(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Value> {
    let request = Request::parse(ctx, args)?;
    state(ctx).locks.stop_waiting(request.id);
    wake_waiters(ctx);
    Ok(Value::Null)
}

pub(crate) fn release(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Value> {
    let request = Request::parse(ctx, args)?;
    release_locks(ctx, request.id, args.unsigned("savepoint")?);
    request.reply(ctx, Value::Null)
}

/// Also ends the client's unlisted transactions that are numbered below the request's, in case their release was lost.
/// Returns whether released locks still occupy memory, which further calls free.
pub(crate) fn renew(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Value> {
    let (request, now) = (Request::parse(ctx, args)?, ctx.now());
    let oldest_snapshot = Some(args.unsigned("oldest snapshot")?).filter(|revision| *revision != 0);
    let open = BTreeSet::from_iter(list(args, TRANSACTIONS_MAX, |args| args.unsigned("transaction"))?);
    state(ctx).renew(request.id.client, now)?.oldest_snapshot = oldest_snapshot;
    expire_leases(ctx);
    let known = state(ctx).locks.transactions_of(request.id.client);
    known.into_iter().filter(|id| *id < request.id && !open.contains(&id.number)).for_each(|id| release_locks(ctx, id, 0));
    let has_garbage = state(ctx).locks.sweep();
    request.reply(ctx, has_garbage)
}
