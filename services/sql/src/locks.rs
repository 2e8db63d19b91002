//! The commands that take and release locks. Locks are not logged.
//!
//! A blocked request runs again from its start when the transaction that it waits for
//! [signals](TransactionId::signal). The locks that it got before it blocked are still its own.
//!
//! After a leader change, commits that are logged but not applied have no locks, and nobody knows
//! which they had. All lock requests wait for those commits instead.

use crate::args::{list, timeout_ms};
use crate::layout::{TransactionId, key_after};
use crate::lock_table::{Claim, LockLimits, Mode, Run, TRANSACTIONS_MAX};
use crate::request::{Request, View, decline};
use crate::rows::{self, NewestVersion};
use crate::state::{State, release_locks, state};
use crate::{BATCH_KEYS_MAX, REPLY_BYTES};
use store::{Args, Context, Error, KeyRange, Result, Value, array};

/// What to lock.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Target {
    /// The key, which need not exist.
    Key,
    /// The same, without its value in the reply.
    Guard,
    /// The same with its value, for a foreign key that refers to it.
    Referenced,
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
#[derive(Clone, Copy, PartialEq, Eq)]
enum OnConflict {
    Wait,
    Fail,
    Skip,
}

const POLICIES: [(&str, (Target, OnConflict)); 10] = [
    ("GUARD", (Target::Guard, OnConflict::Wait)),
    ("ROWWAIT", (Target::Row, OnConflict::Wait)),
    ("NEW", (Target::New, OnConflict::Wait)),
    ("WAIT", (Target::Key, OnConflict::Wait)),
    ("NOWAIT", (Target::Key, OnConflict::Fail)),
    ("SKIP", (Target::Key, OnConflict::Skip)),
    ("ROWNOWAIT", (Target::Row, OnConflict::Fail)),
    ("ROWSKIP", (Target::Row, OnConflict::Skip)),
    ("RUN", (Target::Run, OnConflict::Skip)),
    ("REFERENCE", (Target::Referenced, OnConflict::Wait)),
];

/// One item of a lock request.
#[derive(Clone, Copy)]
struct Wanted<'a> {
    mode: Mode,
    target: Target,
    on_conflict: OnConflict,
    key: &'a [u8],
}

impl<'a> Wanted<'a> {
    fn parse(args: &mut Args<'a>) -> Result<Wanted<'a>> {
        let mut mode = Mode::parse(args)?;
        let (target, on_conflict) = parse_policy(args)?;
        // The SQL process of 0.3.0 sends a writer's table lock so until it has seen level 6.
        if target == Target::Guard && mode == Mode::KeyShare {
            mode = Mode::RowExclusive;
        }
        Ok(Wanted {
            mode,
            target,
            on_conflict,
            key: args.bytes("key")?,
        })
    }
}

fn parse_policy(args: &mut Args<'_>) -> Result<(Target, OnConflict)> {
    for (keyword, policy) in POLICIES {
        if args.keyword(keyword) {
            return Ok(policy);
        }
    }
    Err(Error::syntax("unknown lock policy"))
}

/// What became of one item.
enum Outcome {
    /// Its part of the reply.
    Granted(Value),
    Skipped,
    /// A `TRY` request met a conflict.
    Declined,
    /// The transaction is in the key's queue, and must wait for this other one.
    Queued(TransactionId),
}

/// One run of a lock request.
struct Locker {
    request: Request,
    limits: LockLimits,
    /// The snapshot of an earlier run, if that blocked on a row.
    first_snapshot: Option<u64>,
    /// The size of the values in the reply so far.
    reply_bytes: usize,
}

/// `SQL.LOCK` locks keys in order. For as many as fit in a reply, it returns
/// `[newest value, changed since the snapshot]`, or null if skipped. A row that has moved also has
/// its new key, which is empty if unknown.
pub(crate) fn lock(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Value> {
    let mut request = Request::parse_and_create_store(ctx, args)?;
    request.parse_try(args);
    let timeout_ms = if request.is_try { 0 } else { timeout_ms(args)? };
    request.register(ctx, args)?;
    let savepoint = args.unsigned("savepoint")?;
    let wanted = list(args, BATCH_KEYS_MAX, Wanted::parse)?;
    if let Some(reply) = wait_for_commits(ctx, &mut request, &wanted, timeout_ms)? {
        return Ok(reply);
    }

    let id = request.id;
    // A request without a snapshot gets a new one in each run, but must follow the rows that it
    // first found.
    let first_snapshot = state(ctx).locks.snapshot_before_wait(id);
    let mut locker = Locker {
        first_snapshot: first_snapshot.filter(|first| *first < request.snapshot),
        request,
        limits: LockLimits {
            savepoint,
            bytes_max: ctx.cache_bytes_max(),
        },
        reply_bytes: 0,
    };
    let mut results = Vec::with_capacity(wanted.len());
    for item in wanted {
        let outcome = if item.target == Target::Run {
            locker.lock_run(ctx, item)?
        } else {
            locker.lock_key(ctx, item)?
        };
        match outcome {
            Outcome::Granted(result) => results.push(result),
            Outcome::Skipped => results.push(Value::Null),
            Outcome::Declined => return Ok(decline(ctx)),
            Outcome::Queued(blocker) => {
                ctx.wait_for_signal(timeout_ms, blocker.signal());
                return Ok(Value::Null);
            }
        }
        if locker.reply_bytes >= REPLY_BYTES {
            break;
        }
    }

    leave_queue(ctx, id);
    locker.request.reply(ctx, results)
}

fn leave_queue(ctx: &mut Context<'_>, id: TransactionId) {
    // If it has the lock, those behind it go on waiting for its release.
    if state(ctx).locks.is_waiting_for_unheld_lock(id) {
        ctx.raise(id.signal());
    }
    state(ctx).locks.stop_waiting(id);
}

/// Takes the snapshot, unless an unapplied commit is in the way. Then it returns the reply.
fn wait_for_commits(
    ctx: &mut Context<'_>,
    request: &mut Request,
    wanted: &[Wanted<'_>],
    timeout_ms: u64,
) -> Result<Option<Value>> {
    // A commit that a previous leader began to apply has no locks to protect its keys.
    let mut applying = request.applying.iter();
    if let Some(unlocked) = applying.find(|large| !state(ctx).locks.contains(large.id)) {
        if request.is_try {
            return Ok(Some(decline(ctx)));
        }
        return Ok(Some(unlocked.wait_until_applied(ctx, timeout_ms)));
    }
    let checked = request
        .take_snapshot(ctx)
        .and_then(|()| check_pending(ctx, request, wanted));
    match (checked, request.obstacle.get()) {
        (Ok(()), _) => Ok(None),
        (Err(_), Some(_)) if request.is_try => Ok(Some(decline(ctx))),
        // Most commits finish by themselves. The client gets the error only after the timeout.
        (Err(_), Some(pending)) if ctx.can_wait() => {
            ctx.wait_for_signal(timeout_ms, pending.signal());
            Ok(Some(Value::Null))
        }
        (Err(error), _) => Err(error),
    }
}

fn check_pending(ctx: &mut Context<'_>, request: &Request, wanted: &[Wanted<'_>]) -> Result<()> {
    if state(ctx).pending.is_empty() {
        return Ok(());
    }
    if let Some(holder) = pending_lock_holder(state(ctx), request.id, wanted) {
        return Err(request.blocked_by(ctx, holder));
    }
    // The keys that a pending commit adds are locked, which is all that a run needs to know.
    request.check_pending(ctx, View::Latest, |pending| {
        let mut read = wanted.iter().filter(|item| item.target != Target::Run);
        read.any(|item| pending.writes_key(item.key))
    })
}

/// A pending commit whose locks the request must wait for, although the lock table would not make
/// it wait.
fn pending_lock_holder(
    state: &State,
    id: TransactionId,
    wanted: &[Wanted<'_>],
) -> Option<TransactionId> {
    // A commit that was prepared under an earlier leader stands for the locks that it had, which
    // may be any.
    for (other, _) in state.pending.iter() {
        if !state.locks.contains(other) {
            return Some(other);
        }
    }
    // A client may know that a holder has committed, so its locks must not make a request fail or
    // skip a row.
    let never_waiting = wanted
        .iter()
        .filter(|item| item.on_conflict != OnConflict::Wait);
    never_waiting
        .flat_map(|item| state.locks.blockers(id, item.key, item.mode))
        .find(|holder| state.pending.contains(*holder))
}

impl Locker {
    fn lock_key(&mut self, ctx: &mut Context<'_>, item: Wanted<'_>) -> Result<Outcome> {
        let request = &mut self.request;
        let newest = if item.target == Target::Row {
            rows::follow_row(ctx, request, item.key, self.first_snapshot)?
        } else {
            rows::read_key(ctx, request, item.key)?
        };
        let exists = newest.value.is_some();
        if item.target == Target::Row && !exists {
            return Ok(self.granted(item, newest));
        }

        let mut claim = Claim {
            id: request.id,
            key: newest.moved_to.as_deref().unwrap_or(item.key),
            mode: item.mode,
            now: ctx.now(),
            is_for_row: matches!(item.target, Target::Row | Target::Referenced | Target::New),
        };
        let locks = &mut state(ctx).locks;
        let may_proceed = if item.target == Target::New && exists {
            // The insert will be a duplicate, unless the holder removes the key. Only the mode that
            // allows that conflicts with the weakest one.
            claim.mode = Mode::KeyShare;
            !locks.is_blocked(claim)
        } else {
            locks.try_acquire(claim, self.limits)
        };
        if may_proceed {
            return Ok(self.granted(item, newest));
        }

        match item.on_conflict {
            OnConflict::Skip => Ok(Outcome::Skipped),
            // Even the error would wait for the WAL, and hold up the connection.
            OnConflict::Fail | OnConflict::Wait if request.is_try => Ok(Outcome::Declined),
            OnConflict::Fail => Err(Error::new("NOWAIT", "could not obtain lock")),
            OnConflict::Wait => {
                let row_snapshot = (item.target == Target::Row).then_some(request.snapshot);
                if !locks.is_queued_for(claim) {
                    leave_queue(ctx, claim.id);
                }
                let snapshot = self.first_snapshot.or(row_snapshot);
                Ok(Outcome::Queued(state(ctx).locks.wait(claim, snapshot)?))
            }
        }
    }

    fn granted(&mut self, item: Wanted<'_>, newest: NewestVersion) -> Outcome {
        let value = newest.value.filter(|_| item.target != Target::Guard);
        self.reply_bytes += value.as_ref().map_or(0, Vec::len);
        Outcome::Granted(match newest.moved_to {
            Some(key) => array![value, newest.has_changed, &key[..]],
            None => array![value, newest.has_changed],
        })
    }

    /// If the run is skipped, the client locks its keys one by one.
    fn lock_run(&mut self, ctx: &mut Context<'_>, item: Wanted<'_>) -> Result<Outcome> {
        let run = Run::parse(item.key)?;
        if !self.is_vacant(ctx, &run)? {
            return Ok(Outcome::Skipped);
        }
        let locks = &mut state(ctx).locks;
        if !locks.try_acquire_run(self.request.id, &run, item.mode, self.limits) {
            return Ok(Outcome::Skipped);
        }
        Ok(Outcome::Granted(array![Value::Null, false]))
    }

    /// Whether no key has existed between the run's first and last since the snapshot.
    fn is_vacant(&mut self, ctx: &Context<'_>, run: &Run<'_>) -> Result<bool> {
        let span = KeyRange {
            start: run.first().to_vec(),
            end: Some(key_after(run.last())),
        };
        let mut is_vacant = true;
        // The scan also visits the keys of all later revisions.
        ctx.scan_at(&span, self.request.base_revision(run.first()), |_, _| {
            is_vacant = false;
            false
        })?;
        self.request.show_range(ctx, &span, self.request.latest);
        Ok(is_vacant)
    }
}

/// Runs instead of a blocked `SQL.LOCK` whose client has disconnected.
pub(crate) fn cancel(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Value> {
    let request = Request::parse(ctx, args)?;
    leave_queue(ctx, request.id);
    Ok(Value::Null)
}

/// `SQL.RELEASE`.
pub(crate) fn release(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Value> {
    let request = Request::parse(ctx, args)?;
    release_locks(ctx, request.id, args.unsigned("savepoint")?);
    request.reply(ctx, Value::Null)
}

/// `SQL.WAITS` returns `[client, transaction, client, transaction]` for each waiter and a
/// transaction that it waits for. Clients find the deadlocks that span stores from these.
pub(crate) fn waits(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Value> {
    let request = Request::parse(ctx, args)?;
    let now = ctx.now();
    let edges = state(ctx).locks.wait_edges(now).take(TRANSACTIONS_MAX);
    let edges: Value = edges
        .map(|(waiter, other)| array![waiter.client, waiter.number, other.client, other.number])
        .collect();
    request.reply(ctx, edges)
}
