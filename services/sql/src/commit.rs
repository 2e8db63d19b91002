//! Commits. A small transaction is one store transaction. A large one is staged in parts, committed by writing one row, and then
//! applied in slices, during which readers stay at the revision before it and other commits wait.

use crate::layout::{APPLYING, CATALOG, DROPPED, SEQUENCES, STAGED, applying, pack, unpack};
use crate::maintenance::Task;
use crate::request::{Request, list, timeout_ms};
use crate::state::release_locks;
use store::limits::{Allocation, KEY_BYTES_MAX, SCAN_KEYS_MAX, VALUE_BYTES_MAX};
use store::{Args, Context, Error, KeyRange, Result, Revision, Store, Value, Wake};

const OPERATIONS_MAX: usize = 8192;

enum Operation<'a> {
    Put(&'a [u8], &'a [u8]),
    Delete(&'a [u8]),
    DropRange(&'a [u8], &'a [u8]),
    DropSequence(&'a [u8]),
    ChangeCatalog,
    /// A range that must be unchanged since the snapshot. A request's ranges are sorted and disjoint.
    Read(&'a [u8], &'a [u8]),
}

/// Returns 0 once committed. If there were too many changes to validate in one call, returns the revision up to which the reads
/// are valid, and the client repeats the request with that snapshot.
pub(crate) fn commit(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Value> {
    let mut request = Request::parse_write(ctx, args)?;
    let timeout_ms = timeout_ms(args)?;
    request.register(ctx, args)?;
    let (staged, operations) = (args.unsigned("staged")?, parse(args)?);
    if applying(ctx).is_some() {
        return wait_until_applied(ctx, timeout_ms);
    }
    if let Some(validated) = validate(ctx, &operations, request.snapshot)? {
        return request.reply(ctx, validated);
    }
    if staged > 0 {
        if ctx.rows(&KeyRange::prefix(&request.id.after(STAGED))).len() as u64 != staged {
            return Err(Error::new("ABORTED", "part of the transaction was discarded"));
        }
        ctx.put_row(APPLYING, &request.id.after(&request.visible.to_be_bytes()))?;
        Task::Apply.schedule(ctx)?;
    }
    apply(ctx, &operations)?;
    release_locks(ctx, request.id, 0);
    request.awaits_wal = true;
    request.reply(ctx, 0)
}

pub(crate) fn stage(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Value> {
    let request = Request::parse_write(ctx, args)?;
    request.register(ctx, args)?;
    let key = [&request.id.after(STAGED)[..], &args.unsigned("index")?.to_be_bytes()].concat();
    // Nothing may fail once the transaction is committed.
    parse(&mut { *args })?;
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

/// A transaction that drops a table may also insert rows, and must not fill the server that way. Its operations follow `skip` arguments.
fn forced_allocation(args: &mut Args<'_>, skip: usize) -> Result<Allocation> {
    (0..skip).try_for_each(|_| args.bytes("argument").map(drop))?;
    Ok(if parse(args)?.iter().any(|operation| matches!(operation, Operation::Put(..))) { Allocation::Reserve } else { Allocation::None })
}

pub(crate) fn sync(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Value> {
    let mut request = Request::parse(ctx, args)?;
    let timeout_ms = timeout_ms(args)?;
    if applying(ctx).is_some_and(|(id, _)| id == request.id) {
        return wait_until_applied(ctx, timeout_ms);
    }
    request.awaits_wal = true;
    request.reply(ctx, Value::Null)
}

pub(crate) fn wait_until_applied(ctx: &mut Context<'_>, timeout_ms: u64) -> Result<Value> {
    ctx.wait(timeout_ms, Wake::RowDeleted(APPLYING.to_vec()));
    Ok(Value::Null)
}

/// Applies the next part of the committed large transaction, or makes it visible.
pub(crate) fn apply_staged(ctx: &mut Context<'_>) -> Result<()> {
    let Some((id, _)) = applying(ctx) else { return Ok(()) };
    let Some((key, packed)) = ctx.rows(&KeyRange::prefix(&id.after(STAGED))).next().map(|(key, value)| (key.to_vec(), value.to_vec()))
    else {
        ctx.delete_row(APPLYING);
        release_locks(ctx, id, 0);
        return Ok(());
    };
    apply(ctx, &parse(&mut Args::new(&unpack(&packed).collect::<Vec<_>>()))?)?;
    ctx.delete_row(&key);
    Task::Apply.schedule(ctx)
}

fn parse<'a>(args: &mut Args<'a>) -> Result<Vec<Operation<'a>>> {
    let sized = |args: &mut Args<'a>, what, max: usize| {
        let bytes = args.bytes(what)?;
        if bytes.len() <= max { Ok(bytes) } else { Err(Error::too_large(format!("the {what} exceeds {max} bytes"))) }
    };
    let key = |args: &mut Args<'a>| sized(args, "key", KEY_BYTES_MAX);
    list(args, OPERATIONS_MAX, |args| {
        Ok(match args.bytes("operation")? {
            b"PUT" => Operation::Put(key(args)?, sized(args, "value", VALUE_BYTES_MAX)?),
            b"DEL" => Operation::Delete(key(args)?),
            b"DROP" => Operation::DropRange(key(args)?, key(args)?),
            b"DROPSEQUENCE" => Operation::DropSequence(key(args)?),
            b"CATALOG" => Operation::ChangeCatalog,
            b"READ" => Operation::Read(args.bytes("start")?, args.bytes("end")?),
            _ => return Err(Error::syntax("unknown operation")),
        })
    })
}

/// Checks the read set against later changes. Returns the last revision checked if it stopped early.
fn validate(store: &Store, operations: &[Operation<'_>], snapshot: Revision) -> Result<Option<Revision>> {
    let reads: Vec<_> =
        operations.iter().filter_map(|op| if let Operation::Read(start, end) = op { Some((*start, *end)) } else { None }).collect();
    if reads.is_empty() {
        return Ok(None);
    }
    let mut previous = snapshot;
    for (examined, change) in store.changes(snapshot + 1)?.enumerate() {
        if examined >= SCAN_KEYS_MAX && change.revision > previous {
            return Ok(Some(previous));
        }
        if reads.get(reads.partition_point(|(_, end)| *end <= change.key)).is_some_and(|(start, _)| *start <= change.key) {
            return Err(Error::new("CONFLICT", "a concurrent transaction changed data that this one read"));
        }
        previous = change.revision;
    }
    Ok(None)
}

fn apply(ctx: &mut Context<'_>, operations: &[Operation<'_>]) -> Result<()> {
    for operation in operations {
        match *operation {
            Operation::Put(key, value) => ctx.put(key, value, 0)?,
            Operation::Delete(key) => _ = ctx.delete(key),
            Operation::DropRange(start, end) => {
                let key = [DROPPED, start].concat();
                let end = ctx.row(&key).unwrap_or(start).max(end).to_vec();
                ctx.put_row(&key, &end)?;
                Task::Delete.schedule(ctx)?;
            }
            Operation::DropSequence(id) => _ = ctx.delete_row(&[SEQUENCES, id].concat()),
            Operation::ChangeCatalog => ctx.put(CATALOG, b"", 0)?,
            Operation::Read(..) => {}
        }
    }
    Task::Compact.schedule(ctx)
}
