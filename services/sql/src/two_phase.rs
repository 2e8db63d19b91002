//! A store's steps in a commit that involves several stores.
//!
//! Stores do not call each other. The client coordinates, in
//! `sql/storage/src/transaction/commit/two_phase.rs`, and picks one written store as the *primary*.
//! For a transaction that writes to the primary P and another store S, it sends:
//!
//! | Step | Command | To | Effect |
//! | --- | --- | --- | --- |
//! | 1 | `PREPARE MARK` | P | Readers of the written keys wait. Nothing is logged |
//! | | `PREPARE LOG` | S | The same, and the writes are logged. S can no longer abort by itself |
//! | 2 | `CLOCK NEXT` | Home store | Issues the commit timestamp |
//! | 3 | `VALIDATE` | Stores that it only locked, or read serializably | Confirms locks and reads |
//! | | `VALIDATE` | P and S, if a read was overwritten | Checks it as a [pivot](validation) |
//! | 4 | `PREPARE DECIDE` | P | Logs P's writes and the decision. **This commits** |
//! | 5 | `FINISH` | P and S | Applies the writes, and releases locks and readers |
//! | 6 | `SWEEP` | P | Deletes the decision |
//!
//! No reader sees half of the transaction. A snapshot that must include it was issued after step 2,
//! and so after step 1. In each store it finds the writes either applied or [pending], and waits
//! for the latter.
//!
//! The commit point is when P's decision becomes durable. If the coordinator disappears, any client
//! asks P and sends `FINISH` in its place; see [`crate::recovery`].
//!
//! No step waits for another transaction, so waiting for a prepared one cannot deadlock.
//! `docs/internals/distributed-sql.md` says what breaks without each rule.

use crate::args::{STORES_MAX, flag, skip_header, store_number, timestamp};
use crate::layout::{PENDING, TransactionId};
use crate::maintenance::Task;
use crate::operation::{self, Operation};
use crate::pending::{self, Pending, PendingRow, Phase};
use crate::recovery::Decision;
use crate::request::Request;
use crate::state::state;
use crate::timeline::Timestamp;
use crate::{apply, ledger, staging, validation};
use store::limits::Allocation;
use store::{Args, Context, Error, Result, Value};

enum Step {
    /// Prepares at the primary.
    Mark,
    /// Prepares at any other store.
    Log,
    /// Commits at the primary.
    Decide {
        timestamp: Timestamp,
        /// All stores that were prepared, including the primary.
        stores: Vec<u64>,
    },
}

/// The arguments of `SQL.PREPARE` before its operations.
pub(crate) struct Prepare {
    frees_memory: bool,
    primary: u64,
    step: Step,
    staged_parts: u64,
}

impl Prepare {
    pub(crate) fn parse(args: &mut Args<'_>) -> Result<Prepare> {
        let frees_memory = flag(args, "force")?;
        let primary = store_number(args)?;
        let step = match args.bytes("step")? {
            b"MARK" => Step::Mark,
            b"LOG" => Step::Log,
            b"DECIDE" => {
                let timestamp = timestamp(args)?;
                // The home store comes in addition to the others.
                let count = args.unsigned("count")?.min(STORES_MAX as u64 + 1);
                let mut stores = Vec::new();
                for _ in 0..count {
                    stores.push(store_number(args)?);
                }
                Step::Decide { timestamp, stores }
            }
            _ => return Err(Error::syntax("expected MARK, LOG or DECIDE")),
        };
        Ok(Prepare {
            frees_memory,
            primary,
            step,
            staged_parts: args.unsigned("staged")?,
        })
    }
}

/// `SQL.PREPARE` is steps 1 and 4. The primary gets its operations in both.
pub(crate) fn prepare(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Value> {
    let request = Request::parse(ctx, args)?;
    request.check_snapshot(ctx)?;
    let id = request.id;
    let prepare = Prepare::parse(args)?;
    let operations = operation::parse(*args)?;
    staging::check_parts_and_ranges(ctx, id, prepare.staged_parts, &operations)?;
    check_may_prepare(ctx, id, &prepare.step)?;

    let phase = match prepare.step {
        Step::Mark => Phase::Marked,
        Step::Log | Step::Decide { .. } => Phase::Logged,
    };
    let mut pending = Pending::new(phase, prepare.primary, &operations);
    pending.prepared_ms = ctx.now();
    // The commit timestamp is issued after this step, so it exceeds all that the store has seen.
    pending.after = state(ctx).timeline.highest_seen();

    match prepare.step {
        // The primary logs its writes with the decision, which saves it one log commit.
        Step::Mark => state(ctx).pending.mark(id, pending),
        Step::Log => {
            pending::log(ctx, id, pending, *args)?;
            // The primary may commit as soon as this is acknowledged.
            ctx.require_wal_wait();
        }
        Step::Decide { timestamp, stores } => {
            let is_counted = pending.is_counted;
            pending.after = timestamp - 1;
            // The writes stay pending. Applying them now would show them to readers before the
            // decision is durable, and a leader change could still abort the other stores' parts.
            pending::log(ctx, id, pending, *args)?;
            ctx.require_wal_wait();
            if is_counted {
                ledger::count_decision(ctx, prepare.primary, &stores)?;
            }
            Decision::log(ctx, id, timestamp, stores)?;
        }
    }
    request.reply(ctx, Value::Null)
}

fn check_may_prepare(ctx: &mut Context<'_>, id: TransactionId, step: &Step) -> Result<()> {
    let state = state(ctx);
    // Unlike other commands, a prepare never registers its transaction. One that is missing from
    // the lock table has lost its locks, so others may have changed its rows.
    let has_locks = state.locks.contains(id);
    // Another store may already have been told that it is aborted.
    let was_aborted = state.aborted.contains(id);
    // Without its mark, readers have not waited for the primary's writes.
    let expected_phase = match step {
        Step::Mark | Step::Log => None,
        Step::Decide { .. } => Some(Phase::Marked),
    };
    if !has_locks || was_aborted || state.pending.phase_of(id) != expected_phase {
        return Err(lost_locks());
    }
    // A decision replaces its mark, and needs no further entry.
    if expected_phase.is_none() {
        state.pending.check_capacity()?;
    }
    Ok(())
}

fn lost_locks() -> Error {
    Error::new(
        "ABORTED",
        "the transaction lost its locks while it was committing",
    )
}

pub(crate) fn prepare_allocation(args: &mut Args<'_>) -> Result<Allocation> {
    skip_header(args)?;
    if Prepare::parse(args)?.frees_memory {
        operation::forced_allocation(*args)
    } else {
        Ok(Allocation::Full)
    }
}

/// `SQL.VALIDATE` is step 3. It checks that the transaction still has its locks, and that its reads
/// are valid at its commit timestamp. It returns a [`validation::Validation`]. A transaction
/// without writes, in any database, sends it with the timestamp 0.
pub(crate) fn validate(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Value> {
    let mut request = Request::parse(ctx, args)?;
    request.parse_try(args);
    if flag(args, "registered")? && !state(ctx).locks.contains(request.id) {
        return Err(lost_locks());
    }
    let timestamp = optional_timestamp(args)?;
    // Later commits here get higher timestamps, so they cannot invalidate the reads.
    state(ctx).timeline.observe(timestamp.unwrap_or(0));
    let reads = operation::parse(*args)?;
    let validation = validation::validate_at(ctx, &request, &reads, timestamp)?;
    request.reply(ctx, validation)
}

fn optional_timestamp(args: &mut Args<'_>) -> Result<Option<Timestamp>> {
    if args.keyword("0") {
        Ok(None)
    } else {
        timestamp(args).map(Some)
    }
}

/// `SQL.FINISH` is step 5. It commits a prepared transaction at a timestamp, or with 0 aborts it.
/// Any client may send it, any number of times.
///
/// With `NOSYNC` it shares the next sync of the WAL, and its reply does not wait for that. Before
/// the decision is deleted, a request without it must then succeed in the same epoch.
pub(crate) fn finish(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Value> {
    let request = Request::parse(ctx, args)?;
    let id = request.id;
    let committed_at = optional_timestamp(args)?;
    let needs_sync = !args.keyword("NOSYNC");
    args.finish()?;
    match (state(ctx).pending.phase_of(id), committed_at) {
        (Some(Phase::Logged), Some(timestamp)) => commit_logged(ctx, id, timestamp)?,
        (Some(Phase::Marked | Phase::Logged), None) => {
            pending::end_transaction(ctx, id);
            // It may have left staged parts.
            Task::Delete.schedule(ctx)?;
        }
        // An earlier request has committed it.
        (Some(Phase::Applying(_)), _) => {}
        // Nothing is logged to apply: it has been finished already, or was never decided here.
        (None, _) | (Some(Phase::Marked), Some(_)) => pending::end_transaction(ctx, id),
    }
    if !needs_sync {
        return request.reply(ctx, Value::Null);
    }
    // The primary deletes its decision once all stores have replied, so none may be in doubt again
    // after a leader change.
    request.reply_durably(ctx, Value::Null)
}

fn commit_logged(ctx: &mut Context<'_>, id: TransactionId, timestamp: Timestamp) -> Result<()> {
    let row = ctx.row(&id.with_prefix(PENDING));
    debug_assert!(row.is_some(), "a logged transaction has a row");
    let row = row.unwrap_or_default().to_vec();
    let row = PendingRow::decode(&row);
    let operations = row.operations()?;
    // The primary has counted the commit with its decision.
    let is_primary = Decision::timestamp_of(ctx, id).is_some();
    if operations.contains(&Operation::Counted) && !is_primary {
        ledger::count_application(ctx, row.primary)?;
    }
    apply::commit_at(ctx, id, timestamp, &operations)
}
