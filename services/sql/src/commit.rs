//! Commits in one store, in one phase.
//!
//! One store transaction checks that the transaction still has its locks, validates its reads,
//! writes, and releases the locks. Nothing can come between those, so safety needs no clock. For a
//! [large commit](crate::large_commit), the write is only a marker, and the locks stay until its
//! staged parts have been applied.

use crate::args::{self, HEADER_ARGS, timeout_ms};
use crate::large_commit::{self, LargeCommit};
use crate::lock_table::END_TRANSACTION;
use crate::operation::{self, Operation};
use crate::request::Request;
use crate::state::{release_locks, state};
use crate::timeline::Timestamp;
use crate::validation::{self, Validation};
use crate::{apply, home, staging};
use store::limits::Allocation;
use store::{Args, Context, Result, Value};

/// `BLOCK ms registered staged`.
const ARGS_BEFORE_OPERATIONS: usize = 4;

/// `SQL.COMMIT` returns a [`Validation`]. It has committed if that is complete.
///
/// In a distributed database, any store but the home needs `AT`, with a timestamp that was issued
/// after the transaction registered.
pub(crate) fn commit(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Value> {
    let request = Request::parse_and_create_store(ctx, args)?;
    let timeout_ms = timeout_ms(args)?;
    request.register(ctx, args)?;
    let staged_parts = args.unsigned("staged")?;
    let operations = operation::parse(*args)?;
    commit_operations(ctx, request, timeout_ms, staged_parts, &operations)
}

/// Commits a registered transaction that has neither staged parts nor reads to validate.
pub(crate) fn commit_without_waiting(
    ctx: &mut Context<'_>,
    request: Request,
    operations: &[Operation<'_>],
) -> Result<Value> {
    assert!(
        request.applying.is_empty(),
        "a large commit may be in the way"
    );
    commit_operations(ctx, request, 0, 0, operations)
}

fn commit_operations(
    ctx: &mut Context<'_>,
    request: Request,
    timeout_ms: u64,
    staged_parts: u64,
    operations: &[Operation<'_>],
) -> Result<Value> {
    let issued = operations.iter().find_map(|operation| match operation {
        Operation::At(timestamp) => Some(*timestamp),
        _ => None,
    });
    if issued.is_some() || state(ctx).clock.is_some() {
        commit_with_timestamp(ctx, request, issued, staged_parts, operations)
    } else {
        commit_without_timestamp(ctx, request, timeout_ms, staged_parts, operations)
    }
}

/// In a database with one store, revisions alone order the commits.
fn commit_without_timestamp(
    ctx: &mut Context<'_>,
    mut request: Request,
    timeout_ms: u64,
    staged_parts: u64,
    operations: &[Operation<'_>],
) -> Result<Value> {
    let mut large = None;
    if staged_parts > 0 {
        large = Some(LargeCommit::new(request.id, request.latest, operations));
    }
    if let Some(other) = large_commit_in_the_way(ctx, &request, large.as_ref(), operations) {
        return Ok(other.wait_until_applied(ctx, timeout_ms));
    }
    let validation = validation::validate(ctx, &request, operations)?;
    if validation != Validation::Complete {
        return request.reply(ctx, validation);
    }

    if let Some(large) = large {
        staging::check_parts(ctx, request.id, staged_parts)?;
        assert!(request.applying.len() < large_commit::APPLYING_MAX);
        large.begin(ctx)?;
    } else {
        apply::record_moves(ctx, operations);
    }
    apply::write(ctx, operations, None)?;
    // Others may take the locks before this commit is durable. Their own commits follow it in the
    // WAL, and a reply that shows its writes waits for it.
    release_locks(ctx, request.id, END_TRANSACTION);
    request.awaits_wal = true;
    request.reply(ctx, Validation::Complete)
}

/// A large commit that must be applied before this commit. `large` is set if that is large too.
fn large_commit_in_the_way<'a>(
    ctx: &Context<'_>,
    request: &'a Request,
    large: Option<&LargeCommit>,
    operations: &[Operation<'_>],
) -> Option<&'a LargeCommit> {
    let waits_for_all = large.is_some_and(|large| {
        let has_no_slot = request.applying.len() >= large_commit::APPLYING_MAX;
        // History cannot be compacted past a large commit, so shorter ones must then stop
        // overtaking it.
        large.holds_everything() || has_no_slot || ctx.headroom().is_history_full(ctx)
    });
    request.applying.iter().find(|other| {
        // A transaction has only one marker and one list of parts.
        let is_same_transaction = other.id == request.id;
        waits_for_all || is_same_transaction || other.conflicts_with(operations)
    })
}

/// In a distributed database, a snapshot is a timestamp, so every commit needs one.
fn commit_with_timestamp(
    ctx: &mut Context<'_>,
    mut request: Request,
    issued: Option<Timestamp>,
    staged_parts: u64,
    operations: &[Operation<'_>],
) -> Result<Value> {
    state(ctx).pending.check_capacity()?;
    staging::check_parts_and_ranges(ctx, request.id, staged_parts, operations)?;
    let validation = validation::validate(ctx, &request, operations)?;
    if validation != Validation::Complete {
        return request.reply(ctx, validation);
    }

    let issued = match issued {
        Some(issued) => issued,
        None => home::issue_timestamp(ctx)?,
    };
    let timestamp = state(ctx).timeline.above_all_reads(issued);
    apply::commit_at(ctx, request.id, timestamp, operations)?;
    request.awaits_wal = true;
    request.reply(ctx, Validation::Complete)
}

pub(crate) fn forced_allocation(args: &mut Args<'_>) -> Result<Allocation> {
    args::skip(args, HEADER_ARGS + ARGS_BEFORE_OPERATIONS)?;
    operation::forced_allocation(*args)
}

/// `SQL.SYNC` waits until the store has no unapplied commit of the transaction, and until its WAL
/// is durable.
pub(crate) fn sync(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Value> {
    let mut request = Request::parse(ctx, args)?;
    let timeout_ms = timeout_ms(args)?;
    if let Some(large) = request.applying.iter().find(|large| large.id == request.id) {
        return Ok(large.wait_until_applied(ctx, timeout_ms));
    }
    if state(ctx).pending.contains(request.id) {
        // Its coordinator may have died. After the timeout, the client learns how to resolve it.
        if !ctx.can_wait() {
            return Err(request.blocked_by(ctx, request.id));
        }
        ctx.wait_for_signal(timeout_ms, request.id.signal());
        return Ok(Value::Null);
    }
    request.awaits_wal = true;
    request.reply(ctx, Value::Null)
}
