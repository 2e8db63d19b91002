//! The commands that take, release and renew locks. None of them writes to the WAL.

use crate::lock_runs::Run;
use crate::lock_table::{Claim, Mode, TRANSACTIONS_MAX};
use crate::moves::Key;
use crate::request::{Request, decline, list, timeout_ms};
use crate::rows::{Location, locate};
use crate::state::{expire_leases, release_locks, state, wake_waiters};
use crate::{BATCH_KEYS_MAX, REPLY_BYTES, holds};
use std::collections::BTreeSet;
use store::{Args, Context, Error, KeyRange, Result, Revision, Value, Wake, array};

/// What to lock.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Target {
    /// The key, which need not exist.
    Key,
    /// The same, without its value in the reply.
    Guard,
    /// The row that has the key in the snapshot, wherever it is now. Nothing is locked if it is
    /// gone.
    Row,
    /// The key if it is free. If it exists, the request only waits until nobody is removing it.
    New,
    /// Packed keys of one table in ascending order, if no key from the first to the last exists, is
    /// in the snapshot or is locked.
    Run,
}

/// What to do about a conflicting lock.
#[derive(Clone, Copy)]
enum Conflict {
    Wait,
    Fail,
    Skip,
}

const MODES: [(&str, Mode); 4] = [
    ("KEYSHARE", Mode::KeyShare),
    ("SHARE", Mode::Share),
    ("NOKEYUPDATE", Mode::NoKeyUpdate),
    ("UPDATE", Mode::Update),
];
const POLICIES: [(&str, (Target, Conflict)); 9] = [
    ("GUARD", (Target::Guard, Conflict::Wait)),
    ("ROWWAIT", (Target::Row, Conflict::Wait)),
    ("NEW", (Target::New, Conflict::Wait)),
    ("WAIT", (Target::Key, Conflict::Wait)),
    ("NOWAIT", (Target::Key, Conflict::Fail)),
    ("SKIP", (Target::Key, Conflict::Skip)),
    ("ROWNOWAIT", (Target::Row, Conflict::Fail)),
    ("ROWSKIP", (Target::Row, Conflict::Skip)),
    ("RUN", (Target::Run, Conflict::Skip)),
];

/// The reply for one key, if its lock is granted.
#[derive(Default)]
struct Answer {
    value: Option<Vec<u8>>,
    changed: bool,
    /// A row's new key, which is empty if unknown.
    moved_to: Option<Key>,
}

/// Locks keys in order. For as many as fit in a reply, returns
/// `[newest value, changed since the snapshot]`, or null if skipped. A row that has moved also has
/// its new key, which is empty if unknown.
pub(crate) fn lock(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Value> {
    let mut request = Request::parse_write(ctx, args)?.or_try(args);
    let timeout_ms = if request.is_try { 0 } else { timeout_ms(args)? };
    request.register(ctx, args)?;
    let savepoint = args.unsigned("savepoint")?;
    let wanted = list(args, BATCH_KEYS_MAX, |args| {
        Ok((
            choice(args, &MODES)?,
            choice(args, &POLICIES)?,
            args.bytes("key")?,
        ))
    })?;
    // A commit that a previous leader began to apply has no locks to protect its keys.
    if let Some(hold) = request
        .active
        .iter()
        .find(|hold| !state(ctx).locks.contains(hold.id))
    {
        return if request.is_try {
            Ok(decline(ctx))
        } else {
            crate::commit::wait_until_applied(ctx, hold, timeout_ms)
        };
    }
    if let Err(error) = request
        .take_snapshot(ctx)
        .and_then(|()| check_pending(ctx, &request, &wanted))
    {
        return match error.code {
            "PENDING" if request.is_try => Ok(decline(ctx)),
            "PENDING" if ctx.can_wait() => {
                ctx.wait(timeout_ms, Wake::AnyChange);
                Ok(Value::Null)
            }
            _ => Err(error),
        };
    }
    // A request without a snapshot gets a new one in each run, but must follow the rows that it
    // first found.
    let first_snapshot = state(ctx)
        .locks
        .snapshot_before_wait(request.id)
        .filter(|first| *first < request.snapshot);
    let (mut results, mut bytes, mut left_a_key) = (Vec::with_capacity(wanted.len()), 0, false);
    let (now, bytes_max) = (ctx.now(), ctx.cache_bytes_max());
    for (mode, (target, conflict), key) in wanted {
        if target == Target::Run {
            let (run, claim) = (
                Run::parse(key)?,
                Claim {
                    id: request.id,
                    key,
                    mode,
                    now,
                },
            );
            let is_granted = is_vacant(ctx, &mut request, &run)?
                && state(ctx)
                    .locks
                    .try_acquire_run(claim, run, savepoint, bytes_max)?;
            results.push(if is_granted {
                array![Value::Null, false]
            } else {
                Value::Null
            });
            continue;
        }
        let answer = if target == Target::Row {
            find_row(ctx, &mut request, key, first_snapshot)?
        } else {
            read(ctx, &mut request, key)?
        };
        let claim = Claim {
            id: request.id,
            key: answer.moved_to.as_deref().unwrap_or(key),
            mode,
            now,
        };
        let locks = &mut state(ctx).locks;
        let (claim, is_granted) = match (target, answer.value.is_some()) {
            (Target::Row, false) => (None, true),
            (Target::New, true) => {
                let claim = Claim {
                    mode: Mode::KeyShare,
                    ..claim
                };
                (Some(claim), !locks.is_blocked(claim))
            }
            _ => (Some(claim), locks.try_acquire(claim, savepoint, bytes_max)?),
        };
        left_a_key |= claim.is_none_or(|claim| claim.mode != mode || claim.key != key);
        match (claim.filter(|_| !is_granted), conflict) {
            (Some(_), Conflict::Fail | Conflict::Wait) if request.is_try => {
                return Ok(decline(ctx));
            }
            (Some(_), Conflict::Fail) => return Err(Error::new("NOWAIT", "could not obtain lock")),
            (Some(_), Conflict::Skip) => results.push(Value::Null),
            (Some(claim), Conflict::Wait) => {
                locks.wait(
                    claim,
                    first_snapshot.or((target == Target::Row).then_some(request.snapshot)),
                )?;
                ctx.wait(timeout_ms, Wake::AnyChange);
                return Ok(Value::Null);
            }
            (None, _) => {
                let value = answer.value.filter(|_| target != Target::Guard);
                bytes += value.as_ref().map_or(0, Vec::len);
                results.push(match answer.moved_to {
                    Some(key) => array![value, answer.changed, &key[..]],
                    None => array![value, answer.changed],
                });
            }
        }
        if bytes >= REPLY_BYTES {
            break;
        }
    }
    // Those behind it in the queue would otherwise wait for a release that never comes.
    let blocked_others = left_a_key && state(ctx).locks.is_waiting(request.id);
    state(ctx).locks.stop_waiting(request.id);
    if blocked_others {
        wake_waiters(ctx);
    }
    request.reply(ctx, results)
}

fn check_pending(
    ctx: &mut Context<'_>,
    request: &Request,
    wanted: &[(Mode, (Target, Conflict), &[u8])],
) -> Result<()> {
    // A commit that was prepared under an earlier leader stands for the locks that it had, which
    // may be any.
    let own = &*state(ctx);
    let unlocked = own
        .pending
        .keys()
        .copied()
        .find(|id| !own.locks.contains(*id));
    // A client may know that a holder has committed, so its locks must not make a request fail or
    // skip a row.
    let impatient = wanted.iter().filter(|(_, (_, conflict), _)| {
        !matches!(conflict, Conflict::Wait) && !own.pending.is_empty()
    });
    let holders = impatient.flat_map(|&(mode, _, key)| {
        own.locks.blockers(Claim {
            id: request.id,
            key,
            mode,
            now: 0,
        })
    });
    let blocker = unlocked
        .into_iter()
        .chain(holders)
        .find(|id| own.pending.contains_key(id));
    if let Some(id) = blocker {
        return Err(request.blocked_by(ctx, id));
    }
    // The keys that a pending commit adds are locked, which is all that a run needs to know.
    let keys = || {
        wanted
            .iter()
            .filter(|(_, (target, _), _)| *target != Target::Run)
    };
    request.check_pending(ctx, true, |pending| {
        keys().any(|(.., key)| pending.overlaps(key, None))
    })
}

fn is_vacant(ctx: &Context<'_>, request: &mut Request, run: &Run) -> Result<bool> {
    let (range, mut is_vacant) = (
        KeyRange {
            start: run.first().to_vec(),
            end: Some([run.last(), &[0]].concat()),
        },
        true,
    );
    // The scan also visits the keys of all later revisions.
    ctx.scan_at(&range, request.base_of(run.first()), |_, _| {
        is_vacant = false;
        false
    })?;
    request.observe(ctx, &range, request.latest);
    Ok(is_vacant)
}

fn read(ctx: &Context<'_>, request: &mut Request, key: &[u8]) -> Result<Answer> {
    let (since, latest) = (request.snapshot_of(ctx, key), request.latest_of(key));
    let entry = request.read(ctx, key, latest)?;
    let changed = match entry {
        Some(entry) => entry.mod_revision > since,
        None => since < latest && ctx.get_at(key, since)?.is_some(),
    };
    Ok(Answer {
        value: entry.map(|entry| entry.value.to_vec()),
        changed,
        moved_to: None,
    })
}

fn find_row(
    ctx: &mut Context<'_>,
    request: &mut Request,
    key: &[u8],
    first_snapshot: Option<Revision>,
) -> Result<Answer> {
    let first = first_snapshot
        .and_then(|first| state(ctx).timeline.visible(first, request.latest).ok())
        .map(|first| {
            let base = holds::revision_of(
                request
                    .active
                    .iter()
                    .chain(state(ctx).finished.partial_at(first.base)),
                key,
                first.base,
            );
            first.late_change(ctx, key).unwrap_or(base)
        });
    let since = first
        .filter(|first| *first >= ctx.compacted())
        .unwrap_or_else(|| request.snapshot_of(ctx, key));
    let latest = request.latest_of(key);
    let newest = request.read(ctx, key, latest)?;
    if let Some(entry) = newest.filter(|entry| entry.mod_revision <= since) {
        return Ok(Answer {
            value: Some(entry.value.to_vec()),
            ..Answer::default()
        });
    }
    Ok(match locate(ctx, request, key, since)? {
        Location::Absent => Answer::default(),
        Location::Deleted => Answer {
            changed: true,
            ..Answer::default()
        },
        Location::Unknown => Answer {
            value: None,
            changed: true,
            moved_to: Some(Key::default()),
        },
        Location::At(now) => Answer {
            changed: true,
            moved_to: (*now != *key).then(|| now.clone()),
            ..read(ctx, request, &now)?
        },
    })
}

fn choice<T: Copy>(args: &mut Args<'_>, choices: &[(&str, T)]) -> Result<T> {
    let found = choices.iter().find(|(keyword, _)| args.keyword(keyword));
    found
        .map(|(_, choice)| *choice)
        .ok_or_else(|| Error::syntax("unknown lock mode or policy"))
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

/// Returns `[client, transaction, client, transaction]` for each waiter and a transaction that it
/// waits for.
pub(crate) fn waits(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Value> {
    let (request, now) = (Request::parse(ctx, args)?, ctx.now());
    let edges = state(ctx).locks.waits(now).take(TRANSACTIONS_MAX);
    let edges: Value = edges
        .map(|(waiter, other)| array![waiter.client, waiter.number, other.client, other.number])
        .collect();
    request.reply(ctx, edges)
}

/// Also ends the client's unlisted transactions that are numbered below the request's, in case
/// their release was lost. Returns whether released locks still occupy memory, which further calls
/// free.
pub(crate) fn renew(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Value> {
    let (request, now) = (Request::parse(ctx, args)?, ctx.now());
    let mut oldest_snapshot =
        Some(args.unsigned("oldest snapshot")?).filter(|revision| *revision != 0);
    if args.keyword("TIMESTAMP") {
        // If the oldest has expired, the next may need all that is left.
        let base = state(ctx)
            .timeline
            .visible(args.unsigned("timestamp")?, request.latest)
            .map_or(0, |visible| visible.base);
        oldest_snapshot = Some(oldest_snapshot.map_or(base, |oldest| oldest.min(base)));
    }
    let open = BTreeSet::from_iter(list(args, TRANSACTIONS_MAX, |args| {
        args.unsigned("transaction")
    })?);
    state(ctx).renew(request.id.client, now)?.oldest_snapshot = oldest_snapshot;
    expire_leases(ctx);
    let known = state(ctx).locks.transactions_of(request.id.client);
    known
        .into_iter()
        .filter(|id| *id < request.id && !open.contains(&id.number))
        .for_each(|id| release_locks(ctx, id, 0));
    let has_garbage = state(ctx).locks.sweep();
    request.reply(ctx, has_garbage)
}
