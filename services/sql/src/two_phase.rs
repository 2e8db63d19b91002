//! A store's steps in a two-phase commit. See `docs/internals/distributed-sql.md`.
//!
//! No step waits for another transaction, so waiting for a prepared one cannot deadlock. Each
//! validates before its first write, because an error after that discards the lock table.

use crate::BATCH_KEYS_MAX;
use crate::commit;
use crate::home::{STORES_MAX, store_number};
use crate::layout::{DECISIONS, FORMAT, TransactionId, number};
use crate::ledger::{self, Counts};
use crate::maintenance::Task;
use crate::pending::{self, Pending, Phase};
use crate::request::{Request, flag, list};
use crate::state::{LEASE_MS, expire_leases, release_locks, state};
use crate::timeline::{TIMESTAMP_MIN, Timestamp};
use store::limits::Allocation;
use store::spill::Prefetch;
use store::{Args, Context, Error, FeatureLevel, KeyRange, Result, Value, array};

/// How many transactions the primary remembers having aborted, in case a late lock request
/// registers one again.
const ABORTED_MAX: usize = 4096;

enum Step {
    /// Prepares at the primary.
    Mark,
    /// Prepares at any other store.
    Log,
    /// Commits at the primary, and names the stores that were prepared.
    Decide(Timestamp, Vec<u64>),
}

/// The arguments of `SQL.PREPARE` before its operations.
struct Prepare {
    frees_memory: bool,
    primary: u64,
    step: Step,
    staged: u64,
}

impl Prepare {
    fn parse(args: &mut Args<'_>) -> Result<Prepare> {
        let (frees_memory, primary) = (flag(args, "force")?, store_number(args)?);
        let step = match args.bytes("step")? {
            b"MARK" => Step::Mark,
            b"LOG" => Step::Log,
            b"DECIDE" => {
                let (timestamp, count) = (
                    timestamp(args)?,
                    args.unsigned("count")?.min(STORES_MAX as u64 + 1),
                );
                Step::Decide(
                    timestamp,
                    (0..count)
                        .map(|_| store_number(args))
                        .collect::<Result<_>>()?,
                )
            }
            _ => return Err(Error::syntax("expected MARK, LOG or DECIDE")),
        };
        Ok(Prepare {
            frees_memory,
            primary,
            step,
            staged: args.unsigned("staged")?,
        })
    }
}

pub(crate) fn timestamp(args: &mut Args<'_>) -> Result<Timestamp> {
    Some(args.unsigned("timestamp")?)
        .filter(|timestamp| *timestamp >= TIMESTAMP_MIN)
        .ok_or_else(|| Error::syntax("invalid timestamp"))
}

fn aborted() -> Error {
    Error::new(
        "ABORTED",
        "the transaction lost its locks while it was committing",
    )
}

pub(crate) fn prepare(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Value> {
    ctx.feature_level()
        .require(FeatureLevel::V4, "a two-phase commit")?;
    let request = Request::parse(ctx, args)?.unless_expired(ctx)?;
    let (
        id,
        Prepare {
            primary,
            step,
            staged,
            ..
        },
    ) = (request.id, Prepare::parse(args)?);
    let operations = commit::parse(&mut { *args }, FeatureLevel::LATEST)?;
    commit::check_staged(ctx, id, staged, Some(&operations))?;
    let (now, own) = (ctx.now(), state(ctx));
    let expected = matches!(step, Step::Decide(..)).then_some(Phase::Marked);
    if !own.locks.contains(id)
        || own.aborted.contains(&(id.number, id.client))
        || own.phase_of(id) != expected
    {
        return Err(aborted());
    } else if expected.is_none() {
        own.check_pending_limit()?;
    }
    let mut pending = Pending::new(
        if matches!(step, Step::Mark) {
            Phase::Marked
        } else {
            Phase::Logged
        },
        primary,
        &operations,
    );
    (pending.after, pending.since_ms) = (own.timeline.seen(), now);
    if pending.phase == Phase::Logged {
        pending::log(ctx, id, 0, primary, *args)?;
        ctx.require_wal_wait();
    }
    if let Step::Decide(timestamp, stores) = step {
        if pending.is_counted {
            stores
                .iter()
                .filter(|other| **other != primary)
                .try_for_each(|other| ledger::add(ctx, *other, Counts::ONE_DECIDED))?;
        }
        ctx.put_row(
            &id.after(DECISIONS),
            &Vec::from_iter(
                [timestamp, now]
                    .into_iter()
                    .chain(stores)
                    .flat_map(u64::to_be_bytes),
            ),
        )?;
        pending.after = timestamp - 1;
    }
    state(ctx).pending.insert(id, pending);
    request.reply(ctx, Value::Null)
}

pub(crate) fn prepare_allocation(args: &mut Args<'_>) -> Result<Allocation> {
    crate::prefetch::skip(args, 0)?;
    if Prepare::parse(args)?.frees_memory {
        commit::forced_allocation(args, 0)
    } else {
        Ok(Allocation::Full)
    }
}

pub(crate) fn prepare_prefetch(args: &mut Args<'_>, prefetch: &mut Prefetch<'_>) -> Result<()> {
    crate::prefetch::skip(args, 0)?;
    Prepare::parse(args).and_then(|_| commit::prefetch_writes(args, prefetch))
}

/// Checks that the transaction still has its locks, and that its reads are valid at its commit
/// timestamp. Returns what [`commit::commit`] does.
pub(crate) fn validate(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Value> {
    let request = Request::parse(ctx, args)?.or_try(args);
    if flag(args, "registered")? && !state(ctx).locks.contains(request.id) {
        return Err(aborted());
    }
    state(ctx).timeline.observe(timestamp(args)?);
    let reads = commit::parse(args, FeatureLevel::LATEST)?;
    let validated = commit::validate(ctx, &request, &reads)?;
    request.reply(ctx, validated.unwrap_or(0))
}

/// Commits a prepared transaction at a timestamp, or aborts it. It can be repeated.
pub(crate) fn finish(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Value> {
    let request = Request::parse(ctx, args)?;
    let outcome = if args.keyword("0") {
        None
    } else {
        Some(timestamp(args)?)
    };
    match (state(ctx).phase_of(request.id), outcome) {
        (Some(Phase::Logged), Some(timestamp)) => {
            pending::commit_logged(ctx, request.id, timestamp)?
        }
        (Some(Phase::Applying(_)), _) => {}
        (Some(_), None) => {
            pending::remove(ctx, request.id);
            Task::Delete.schedule(ctx)?;
        }
        _ => pending::remove(ctx, request.id),
    }
    reply_durably(ctx, request, Value::Null)
}

/// At the primary, returns a transaction's commit timestamp, or 0 if it is aborted. An undecided
/// one is aborted if `force` is set or its locks are gone, and otherwise gives null.
pub(crate) fn resolve(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Value> {
    let (request, force) = (Request::parse(ctx, args)?, flag(args, "force")?);
    let (id, decision) = (
        request.id,
        ctx.row(&request.id.after(DECISIONS)).map(number),
    );
    expire_leases(ctx);
    if decision.is_none() {
        let own = state(ctx);
        if !force && own.locks.contains(id) {
            return request.reply(ctx, Value::Null);
        }
        own.aborted.insert((id.number, id.client));
        if own.aborted.len() > ABORTED_MAX {
            own.aborted.pop_first();
        }
        release_locks(ctx, id, 0);
    }
    reply_durably(ctx, request, decision.unwrap_or(0).into())
}

/// Only a write waits for the WAL at every durability level.
fn reply_durably(ctx: &mut Context<'_>, mut request: Request, result: Value) -> Result<Value> {
    if let Some(format) = ctx.row(FORMAT).map(<[u8]>::to_vec) {
        ctx.put_row(FORMAT, &format)?;
        ctx.require_wal_wait();
    }
    request.awaits_wal = true;
    request.reply(ctx, result)
}

/// Deletes the listed decisions, which all their stores have durably applied.
///
/// Returns `[client, transaction, primary, age]` for the transactions in doubt, and
/// `[client, transaction, stores]` for the decisions that their coordinators have left behind. With
/// `LEDGER`, it does [`ledger::adjust_and_list`] instead.
pub(crate) fn sweep(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Value> {
    let (request, now) = (Request::parse(ctx, args)?, ctx.now());
    if args.keyword("LEDGER") {
        // A count that a leader change could still revert would look like a lost commit.
        let entries = ledger::adjust_and_list(ctx, args)?;
        return reply_durably(ctx, request, entries);
    }
    let finished = list(args, BATCH_KEYS_MAX, TransactionId::parse)?;
    finished
        .iter()
        .for_each(|id| _ = ctx.delete_row(&id.after(DECISIONS)));
    let in_doubt = state(ctx)
        .pending
        .iter()
        .filter(|(_, pending)| pending.phase == Phase::Logged);
    let in_doubt: Value = in_doubt
        .map(|(id, own)| {
            array![
                id.client,
                id.number,
                own.primary,
                now.abs_diff(own.since_ms)
            ]
        })
        .collect();
    let abandoned = ctx
        .rows(&KeyRange::prefix(DECISIONS))
        .take(BATCH_KEYS_MAX)
        .filter_map(|(key, row)| {
            let (id, mut fields) = (
                TransactionId::decode(&key[DECISIONS.len()..])?,
                row.chunks(8).map(number),
            );
            (now.abs_diff(fields.nth(1)?) >= LEASE_MS)
                .then(|| array![id.client, id.number, fields.collect::<Value>()])
        });
    let result = array![in_doubt, abandoned.collect::<Value>()];
    request.reply(ctx, result)
}
