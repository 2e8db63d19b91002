//! Commits. A small transaction is one store transaction. A large one is staged in parts, committed
//! by writing one row, and then applied in slices while it [holds](crate::holds) its ranges.

use crate::holds::{self, ACTIVE_MAX, Hold};
use crate::layout::{
    CATALOG, DROPPED, SCRATCH, SEQUENCES, STAGED, TransactionId, pack, take_packed, unpack,
};
use crate::maintenance::Task;
use crate::request::{Request, timeout_ms};
use crate::state::{release_locks, state};
use crate::timeline::Timestamp;
use crate::{home, pending, two_phase};
use store::limits::{Allocation, KEY_BYTES_MAX, SCAN_KEYS_MAX, VALUE_BYTES_MAX};
use store::spill::Prefetch;
use store::{Args, Context, Error, FeatureLevel, KeyRange, Result, Revision, Value, Wake};

const OPERATIONS_MAX: usize = 8192;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Operation<'a> {
    Put(&'a [u8], &'a [u8]),
    Delete(&'a [u8]),
    DropRange(&'a [u8], &'a [u8]),
    DropSequence(&'a [u8]),
    ChangeCatalog,
    /// A range that must be unchanged since the snapshot. A request's ranges are sorted and
    /// disjoint.
    Read(&'a [u8], &'a [u8]),
    /// A range that a large commit changes or depends on, likewise sorted and disjoint. Without
    /// any, it holds every key.
    Hold(&'a [u8], &'a [u8]),
    /// A row of a small commit has a new key. If that is empty, the row was deleted and its key
    /// given to another.
    Move(&'a [u8], &'a [u8]),
    /// The commit has no moves beside those that it lists.
    Tracked,
    /// The lowest timestamp that the commit may get.
    At(Timestamp),
    /// Every store of a two-phase commit enters it in its [ledger](crate::ledger). The front end
    /// sends this from feature level 6. The store does not check that, because its group may learn
    /// the level a moment later, and must not fail commits meanwhile.
    Counted,
}

impl Operation<'_> {
    fn as_put(&self) -> Option<(&[u8], &[u8])> {
        if let Operation::Put(key, value) = self {
            Some((key, value))
        } else {
            None
        }
    }

    fn conflicts_with(&self, hold: &Hold) -> bool {
        match *self {
            Operation::Put(key, _) | Operation::Delete(key) => hold.contains(key),
            Operation::DropRange(start, end) | Operation::Hold(start, end) => {
                hold.overlaps(start, end)
            }
            Operation::ChangeCatalog => hold.contains(CATALOG),
            Operation::DropSequence(_)
            | Operation::Read(..)
            | Operation::Move(..)
            | Operation::Tracked
            | Operation::At(_)
            | Operation::Counted => false,
        }
    }
}

/// Returns 0 once committed. If there were too many changes to validate in one call, returns the
/// revision up to which the reads are valid, and the client repeats the request with that snapshot.
///
/// In a distributed database, any store but the home needs `AT`, with a timestamp that was issued
/// after the transaction registered.
pub(crate) fn commit(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Value> {
    let mut request = Request::parse_write(ctx, args)?;
    let timeout_ms = timeout_ms(args)?;
    request.register(ctx, args)?;
    let (staged, operations) = (args.unsigned("staged")?, parse(args, FeatureLevel::LATEST)?);
    let issued = operations.iter().find_map(|operation| {
        if let Operation::At(timestamp) = operation {
            Some(*timestamp)
        } else {
            None
        }
    });
    if issued.is_some() || state(ctx).clock.is_some() {
        return commit_with_timestamp(ctx, request, issued, staged, &operations);
    }
    let hold = if staged > 0 {
        Some(new_hold(ctx, &request, &operations)?)
    } else {
        None
    };
    // History cannot be compacted past a hold, so shorter commits must then stop overtaking it.
    let is_crowded = request.active.len() >= ACTIVE_MAX || ctx.headroom().is_history_full(ctx);
    let needs_all = hold
        .as_ref()
        .is_some_and(|hold| hold.holds_everything() || is_crowded);
    let is_in_the_way = |other: &&Hold| {
        needs_all || other.id == request.id || operations.iter().any(|op| op.conflicts_with(other))
    };
    if let Some(other) = request.active.iter().find(is_in_the_way) {
        return wait_until_applied(ctx, other, timeout_ms);
    }
    if let Some(validated) = validate(ctx, &request, &operations)? {
        return request.reply(ctx, validated);
    }
    if let Some(hold) = hold {
        check_staged(ctx, request.id, staged, None)?;
        ctx.put_row(&hold.marker(), &hold.encode())?;
        Task::Apply.schedule(ctx)?;
    } else {
        record_moves(ctx, &operations);
    }
    apply(ctx, &operations, b"")?;
    release_locks(ctx, request.id, 0);
    request.awaits_wal = true;
    request.reply(ctx, 0)
}

fn commit_with_timestamp(
    ctx: &mut Context<'_>,
    mut request: Request,
    issued: Option<Timestamp>,
    staged: u64,
    operations: &[Operation<'_>],
) -> Result<Value> {
    ctx.feature_level()
        .require(FeatureLevel::V4, "a distributed database")?;
    state(ctx).check_pending_limit()?;
    check_staged(ctx, request.id, staged, Some(operations))?;
    if let Some(validated) = validate(ctx, &request, operations)? {
        return request.reply(ctx, validated);
    }
    let issued = issued.map_or_else(|| home::issue(ctx), Ok)?;
    let timestamp = state(ctx).timeline.unread(issued);
    pending::commit(ctx, request.id, timestamp, operations)?;
    request.awaits_wal = true;
    request.reply(ctx, 0)
}

/// Fails unless all parts are there. If the other operations are given, they must hold the ranges
/// of those parts.
pub(crate) fn check_staged(
    ctx: &Context<'_>,
    id: TransactionId,
    staged: u64,
    operations: Option<&[Operation<'_>]>,
) -> Result<()> {
    if staged > 0 && ctx.rows(&id.parts()).len() as u64 != staged {
        Err(Error::new(
            "ABORTED",
            "part of the transaction was discarded",
        ))
    } else if staged > 0
        && operations.is_some_and(|all| {
            !all.iter()
                .any(|operation| matches!(operation, Operation::Hold(..)))
        })
    {
        Err(Error::new("ABORTED", "the database became distributed"))
    } else {
        Ok(())
    }
}

/// Declares the keys that a small commit writes.
pub(crate) fn prefetch(args: &mut Args<'_>, prefetch: &mut Prefetch<'_>) -> Result<()> {
    crate::prefetch::skip(args, 2).and_then(|()| prefetch_writes(args, prefetch))
}

pub(crate) fn prefetch_writes(args: &mut Args<'_>, prefetch: &mut Prefetch<'_>) -> Result<()> {
    for operation in parse(args, FeatureLevel::LATEST)? {
        if let Operation::Put(key, _) | Operation::Delete(key) = operation {
            prefetch.key(key);
        }
    }
    Ok(())
}

fn new_hold(ctx: &Context<'_>, request: &Request, operations: &[Operation<'_>]) -> Result<Hold> {
    let range = |operation: &Operation<'_>| match operation {
        Operation::Hold(start, end) => Some(KeyRange {
            start: start.to_vec(),
            end: Some(end.to_vec()),
        }),
        _ => None,
    };
    let ranges: Vec<_> = operations.iter().filter_map(range).collect();
    if !ranges.is_empty() {
        ctx.feature_level()
            .require(FeatureLevel::V4, "a commit that holds only its own tables")?;
    }
    Ok(Hold::new(
        request.id,
        request.latest,
        ranges,
        !operations.contains(&Operation::Tracked),
    ))
}

/// Runs before the writes, while the old keys exist.
pub(crate) fn record_moves(ctx: &mut Context<'_>, operations: &[Operation<'_>]) {
    let revision = ctx.next_revision();
    for operation in operations {
        if let Operation::Move(from, to) = operation
            && let Some(created) = ctx.get(from).map(|entry| entry.create_revision)
        {
            state(ctx).moves.record(from, to, created, revision);
        }
    }
    if !operations.contains(&Operation::Tracked)
        && operations
            .iter()
            .any(|op| matches!(op, Operation::Delete(_)))
    {
        state(ctx).moves.forget_through(revision);
    }
}

/// Staged parts evict nothing, so a transaction that can never fit fails here, before any key has
/// made way for it.
pub(crate) fn stage(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Value> {
    let headroom = ctx.headroom();
    if headroom.staging_bytes == 0 {
        let remedy = "write fewer rows at a time, or raise maxmemory, disk-limit or the \
            namespace's max-memory";
        return Err(Error::new(
            "OOM",
            format!(
                "the transaction is larger than the memory that is free or can be evicted; {remedy}"
            ),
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

pub(crate) fn force_stage(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Value> {
    let request = Request::parse_write(ctx, args)?;
    request.register(ctx, args)?;
    let key = [
        &request.id.after(STAGED)[..],
        &args.unsigned("index")?.to_be_bytes(),
    ]
    .concat();
    // Nothing may fail once the transaction is committed, on whichever node applies it.
    if parse(&mut { *args }, ctx.feature_level())?
        .iter()
        .any(|operation| {
            matches!(
                operation,
                Operation::Hold(..)
                    | Operation::Move(..)
                    | Operation::Tracked
                    | Operation::At(_)
                    | Operation::Counted
            )
        })
    {
        return Err(Error::syntax(
            "AT, COUNTED, HOLD, MOVE and TRACKED cannot be staged",
        ));
    }
    let mut packed = Vec::new();
    while !args.is_empty() {
        pack(&mut packed, args.bytes("operation")?);
    }
    ctx.put_row(&key, &packed)?;
    Task::Compact.schedule(ctx)?;
    request.reply(ctx, Value::Null)
}

pub(crate) fn forced_commit_allocation(args: &mut Args<'_>) -> Result<Allocation> {
    forced_allocation(args, 10)
}

pub(crate) fn forced_stage_allocation(args: &mut Args<'_>) -> Result<Allocation> {
    forced_allocation(args, 8)
}

/// A transaction that drops a table may also insert rows, and must not fill the server that way.
/// Its operations follow `skip` arguments.
pub(crate) fn forced_allocation(args: &mut Args<'_>, skip: usize) -> Result<Allocation> {
    (0..skip).try_for_each(|_| args.bytes("argument").map(drop))?;
    Ok(
        if parse(args, FeatureLevel::LATEST)?
            .iter()
            .any(|operation| matches!(operation, Operation::Put(..)))
        {
            Allocation::Reserve
        } else {
            Allocation::None
        },
    )
}

pub(crate) fn sync(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Value> {
    let mut request = Request::parse(ctx, args)?;
    let timeout_ms = timeout_ms(args)?;
    if let Some(own) = request.active.iter().find(|hold| hold.id == request.id) {
        return wait_until_applied(ctx, own, timeout_ms);
    } else if state(ctx).phase_of(request.id).is_some() {
        ctx.wait(timeout_ms, Wake::AnyChange);
        return if ctx.can_wait() {
            Ok(Value::Null)
        } else {
            Err(request.blocked_by(ctx, request.id))
        };
    }
    request.awaits_wal = true;
    request.reply(ctx, Value::Null)
}

pub(crate) fn wait_until_applied(
    ctx: &mut Context<'_>,
    hold: &Hold,
    timeout_ms: u64,
) -> Result<Value> {
    ctx.wait(timeout_ms, Wake::RowDeleted(hold.marker()));
    Ok(Value::Null)
}

/// Applies a part of the large commit that has the fewest left. The last part makes the commit
/// visible.
pub(crate) fn apply_staged(ctx: &mut Context<'_>) -> Result<()> {
    let shortest = holds::active(ctx)
        .into_iter()
        .min_by_key(|hold| ctx.rows(&hold.id.parts()).len());
    let Some(hold) = shortest else {
        return pending::apply_staged(ctx);
    };
    let revision = ctx.next_revision();
    if !take_part(ctx, hold.id, |ctx, operations| apply(ctx, operations, b""))? {
        // Only a new revision tells the snapshots with the commit from those without it.
        if ctx.revision() < revision {
            apply(
                ctx,
                &[Operation::Put(SCRATCH, b""), Operation::Delete(SCRATCH)],
                b"",
            )?;
        }
        ctx.delete_row(&hold.marker());
        release_locks(ctx, hold.id, 0);
        state(ctx).finished.push(hold, revision);
    }
    Task::Apply.schedule(ctx)
}

/// Removes a transaction's next staged part and passes it to `apply`. Returns whether more are
/// left.
pub(crate) fn take_part(
    ctx: &mut Context<'_>,
    id: TransactionId,
    apply: impl FnOnce(&mut Context<'_>, &[Operation<'_>]) -> Result<()>,
) -> Result<bool> {
    let next = ctx
        .rows(&id.parts())
        .next()
        .map(|(key, value)| (key.to_vec(), value.to_vec()));
    if let Some((key, packed)) = next {
        apply(
            ctx,
            &parse(
                &mut Args::new(&unpack(&packed).collect::<Vec<_>>()),
                FeatureLevel::LATEST,
            )?,
        )?;
        ctx.delete_row(&key);
    }
    Ok(ctx.rows(&id.parts()).len() > 0)
}

/// `level` matters only for operations that are stored as they were sent.
pub(crate) fn parse<'a>(args: &mut Args<'a>, level: FeatureLevel) -> Result<Vec<Operation<'a>>> {
    let sized = |args: &mut Args<'a>, what, max: usize| {
        let bytes = args.bytes(what)?;
        if bytes.len() <= max {
            Ok(bytes)
        } else {
            Err(Error::too_large(format!("the {what} exceeds {max} bytes")))
        }
    };
    let key = |args: &mut Args<'a>| sized(args, "key", KEY_BYTES_MAX);
    let mut operations = Vec::new();
    while !args.is_empty() && operations.len() <= OPERATIONS_MAX {
        let operation = match args.bytes("operation")? {
            b"PUTS" => {
                level.require(FeatureLevel::V4, "packed rows")?;
                parse_puts(args.bytes("rows")?, &mut operations)?;
                continue;
            }
            b"PUT" => Operation::Put(key(args)?, sized(args, "value", VALUE_BYTES_MAX)?),
            b"DEL" => Operation::Delete(key(args)?),
            b"DROP" => Operation::DropRange(key(args)?, key(args)?),
            b"DROPSEQUENCE" => Operation::DropSequence(key(args)?),
            b"CATALOG" => Operation::ChangeCatalog,
            b"READ" => Operation::Read(args.bytes("start")?, args.bytes("end")?),
            b"HOLD" => Operation::Hold(sized(args, "start", 64)?, sized(args, "end", 64)?),
            b"MOVE" => Operation::Move(key(args)?, key(args)?),
            b"TRACKED" => Operation::Tracked,
            b"COUNTED" => Operation::Counted,
            b"AT" => Operation::At(two_phase::timestamp(args)?),
            _ => return Err(Error::syntax("unknown operation")),
        };
        operations.push(operation);
    }
    if operations.len() <= OPERATIONS_MAX {
        Ok(operations)
    } else {
        Err(Error::too_large(format!(
            "the request has more than {OPERATIONS_MAX} items"
        )))
    }
}

/// Reads packed keys and values.
fn parse_puts<'a>(mut packed: &'a [u8], operations: &mut Vec<Operation<'a>>) -> Result<()> {
    while !packed.is_empty() && operations.len() <= OPERATIONS_MAX {
        let pair = take_packed(&mut packed).zip(take_packed(&mut packed));
        let pair = pair
            .filter(|(key, value)| key.len() <= KEY_BYTES_MAX && value.len() <= VALUE_BYTES_MAX);
        let (key, value) =
            pair.ok_or_else(|| Error::syntax("a packed row is truncated or too large"))?;
        operations.push(Operation::Put(key, value));
    }
    Ok(())
}

/// Checks the read set against later changes. Returns the last revision checked if it stopped
/// early.
pub(crate) fn validate(
    ctx: &mut Context<'_>,
    request: &Request,
    operations: &[Operation<'_>],
) -> Result<Option<Revision>> {
    let reads: Vec<_> = operations
        .iter()
        .filter_map(|op| {
            if let Operation::Read(start, end) = op {
                Some((*start, *end))
            } else {
                None
            }
        })
        .collect();
    if reads.is_empty() {
        return Ok(None);
    }
    let conflict = || {
        Err(Error::new(
            "CONFLICT",
            "a concurrent transaction changed data that this one read",
        ))
    };
    let visible = state(ctx)
        .timeline
        .visible(request.snapshot, request.latest)?;
    let (snapshot, mut others) = (
        visible.base,
        state(ctx)
            .pending
            .iter()
            .filter(|(id, _)| **id != request.id),
    );
    if others.any(|(_, pending)| {
        reads
            .iter()
            .any(|(start, end)| pending.overlaps(start, Some(end)))
    }) {
        return conflict();
    }
    // The snapshot did not see such a commit, although some of its changes have earlier revisions.
    if state(ctx)
        .finished
        .partial_at(snapshot)
        .any(|hold| reads.iter().any(|(start, end)| hold.overlaps(start, end)))
    {
        return conflict();
    }
    let mut previous = snapshot;
    for (examined, change) in ctx.changes(snapshot + 1)?.enumerate() {
        if examined >= SCAN_KEYS_MAX && change.revision > previous {
            return Ok(Some(previous));
        }
        let was_read = reads
            .get(reads.partition_point(|(_, end)| *end <= change.key))
            .is_some_and(|(start, _)| *start <= change.key);
        if was_read && !visible.is_late(change.revision) {
            return conflict();
        }
        previous = change.revision;
    }
    Ok(None)
}

pub(crate) fn apply(
    ctx: &mut Context<'_>,
    operations: &[Operation<'_>],
    catalog_version: &[u8],
) -> Result<()> {
    for run in operations.chunk_by(|a, b| a.as_put().and(b.as_put()).is_some()) {
        match run[0] {
            Operation::Put(..) => ctx.put_all(run.iter().filter_map(Operation::as_put))?,
            Operation::Delete(key) => _ = ctx.delete(key),
            Operation::DropRange(start, end) => {
                let key = [DROPPED, start].concat();
                let end = ctx.row(&key).unwrap_or(start).max(end).to_vec();
                ctx.put_row(&key, &end)?;
                Task::Delete.schedule(ctx)?;
            }
            Operation::DropSequence(id) => _ = ctx.delete_row(&[SEQUENCES, id].concat()),
            Operation::ChangeCatalog => ctx.put(CATALOG, catalog_version, 0)?,
            Operation::Read(..)
            | Operation::Hold(..)
            | Operation::Move(..)
            | Operation::Tracked
            | Operation::At(_)
            | Operation::Counted => {}
        }
    }
    Task::Compact.schedule(ctx)
}
