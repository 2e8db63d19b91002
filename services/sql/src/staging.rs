//! Stores the parts of a transaction that is too large for one request.
//!
//! Staged parts are logged, but no read sees them. After the commit they are
//! [applied](crate::apply) one at a time. Without one, they are deleted once their transaction has
//! left the lock table.

use crate::args::{self, HEADER_ARGS};
use crate::layout::{TransactionId, pack_args, unpack};
use crate::maintenance::Task;
use crate::operation::{self, Operation};
use crate::request::Request;
use crate::state::state;
use store::limits::Allocation;
use store::{Args, Context, Error, Result, Store, Value};

/// `registered index`.
const ARGS_BEFORE_OPERATIONS: usize = 2;

/// `SQL.STAGE`. Staged parts evict nothing, so a transaction that can never fit fails here, before
/// any key has made way for it.
pub(crate) fn stage(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Value> {
    let headroom = ctx.headroom();
    if headroom.staging_bytes == 0 {
        return Err(Error::new(
            "OOM",
            "the transaction is larger than the memory that is free or can be evicted; write fewer \
             rows at a time, or raise maxmemory, disk-limit or the namespace's max-memory",
        ));
    }
    if headroom.is_staging_paused {
        return Err(Error::new(
            "TRYAGAIN",
            "this core has used its share of the memory for staged writes",
        ));
    }
    force_stage(ctx, args)
}

/// `SQL.FORCESTAGE`, for a transaction that frees memory.
pub(crate) fn force_stage(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Value> {
    let request = Request::parse_and_create_store(ctx, args)?;
    request.register(ctx, args)?;
    let index = args.unsigned("index")?;
    // Nothing may fail once the transaction is committed, on whichever node applies it.
    let operations = operation::parse(*args)?;
    if operations.iter().any(Operation::is_about_whole_commit) {
        return Err(Error::syntax(
            "AT, COUNTED, HOLD, MOVE and TRACKED cannot be staged",
        ));
    }

    let key = request.id.part(index);
    let mut part = Vec::new();
    pack_args(&mut part, *args)?;
    ctx.put_row(&key, &part)?;
    let cache_bytes_max = ctx.cache_bytes_max();
    let state = state(ctx);
    if state.clock.is_some() || state.timeline.highest_seen() > 0 {
        state
            .part_indexes
            .add_part(request.id, index, &operations, cache_bytes_max);
    }
    // That task starts the deletion of abandoned parts.
    Task::Compact.schedule(ctx)?;
    request.reply(ctx, Value::Null)
}

pub(crate) fn forced_allocation(args: &mut Args<'_>) -> Result<Allocation> {
    args::skip(args, HEADER_ARGS + ARGS_BEFORE_OPERATIONS)?;
    operation::forced_allocation(*args)
}

pub(crate) fn parts_left(store: &Store, id: TransactionId) -> usize {
    store.rows(&id.parts()).len()
}

/// Fails unless all parts are there. Some are deleted if the transaction was out of the lock table
/// for a while.
pub(crate) fn check_parts(store: &Store, id: TransactionId, staged_parts: u64) -> Result<()> {
    if staged_parts > 0 && parts_left(store, id) as u64 != staged_parts {
        return Err(Error::new(
            "ABORTED",
            "part of the transaction was discarded",
        ));
    }
    Ok(())
}

/// In a distributed database, a commit must also name the ranges of its parts, for which readers
/// will wait. A client that began to commit before the database had a second store may not have.
pub(crate) fn check_parts_and_ranges(
    store: &Store,
    id: TransactionId,
    staged_parts: u64,
    operations: &[Operation<'_>],
) -> Result<()> {
    check_parts(store, id, staged_parts)?;
    if staged_parts > 0 && !operations.iter().any(Operation::is_hold) {
        return Err(Error::new("ABORTED", "the database became distributed"));
    }
    Ok(())
}

/// Passes a transaction's next part, if it has one, to `apply`, and deletes it in the same store
/// transaction.
pub(crate) fn consume_part(
    ctx: &mut Context<'_>,
    id: TransactionId,
    apply: impl FnOnce(&mut Context<'_>, &[Operation<'_>]) -> Result<()>,
) -> Result<()> {
    let Some((key, part)) = ctx.rows(&id.parts()).next() else {
        return Ok(());
    };
    let key = key.to_vec();
    let part = part.to_vec();
    let arguments: Vec<&[u8]> = unpack(&part).collect();
    apply(ctx, &operation::parse(Args::new(&arguments))?)?;
    ctx.delete_row(&key);
    Ok(())
}
