//! Point and range reads, at the transaction's snapshot or at the newest revision.

use crate::layout::pack;
use crate::request::{Request, flag, key_range, list};
use crate::{BATCH_KEYS_MAX, REPLY_BYTES};
use store::{Args, Context, Entry, Result, Revision, Value, array};

/// The most changes that one request examines, apart from the rest of a revision.
const CHANGES_MAX: usize = 10_000;

fn view(args: &mut Args<'_>) -> Result<fn(&Request, &[u8]) -> Revision> {
    Ok(if flag(args, "latest")? { Request::latest_of } else { Request::snapshot_of })
}

/// Returns the values of as many leading keys as fit in a reply.
pub(crate) fn get(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Value> {
    let mut request = Request::parse(ctx, args)?.or_try(args);
    let revision_of = view(args)?;
    let (mut values, mut bytes) = (Vec::new(), 0);
    for key in list(args, BATCH_KEYS_MAX, |args| args.bytes("key"))? {
        let value = request.read(ctx, key, revision_of(&request, key))?.map(|entry| entry.value);
        values.push(Value::from(value));
        bytes += value.map_or(0, <[u8]>::len);
        if bytes >= REPLY_BYTES {
            break;
        }
    }
    request.reply(ctx, values)
}

/// Returns the packed keys and values, and the last key examined unless the range is exhausted.
/// The range must lie within one table, because large commits hold whole tables.
pub(crate) fn scan(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Value> {
    let mut request = Request::parse(ctx, args)?.or_try(args);
    let (revision_of, range, reverse, limit) = (view(args)?, key_range(args)?, flag(args, "reverse")?, args.unsigned("limit")?);
    let revision = revision_of(&request, &range.start);
    let (mut page, mut last, mut found, mut examined) = (Vec::new(), None, 0, 0);
    let visit = |key: &[u8], entry: Option<Entry<'_>>| {
        if let Some(entry) = entry {
            if found == 1 {
                page.reserve((page.len() * BATCH_KEYS_MAX.min(limit as usize) * 5 / 4).min(REPLY_BYTES));
            }
            pack(&mut page, key);
            pack(&mut page, entry.value);
            found += 1;
        }
        examined += 1;
        last = (found >= limit || examined >= BATCH_KEYS_MAX || page.len() >= REPLY_BYTES).then(|| key.to_vec());
        last.is_none()
    };
    if reverse { ctx.scan_back_at(&range, revision, visit) } else { ctx.scan_at(&range, revision, visit) }?;
    request.observe(ctx, &range, revision);
    request.reply(ctx, array![page, last])
}

/// An estimate for the planner: it includes commits that are not yet visible or durable.
pub(crate) fn count(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Value> {
    let request = Request::parse(ctx, args)?.or_try(args);
    let count = ctx.count(&key_range(args)?);
    request.reply(ctx, count)
}

/// Returns the packed keys and values at as many leading positions as fit in a reply, and how many those are. Like [`count`], it is
/// only good for estimates.
pub(crate) fn sample(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Value> {
    let request = Request::parse(ctx, args)?;
    let (range, mut page, mut answered) = (key_range(args)?, Vec::new(), 0_usize);
    for position in list(args, BATCH_KEYS_MAX, |args| args.unsigned("position"))? {
        if let Some(entry) = ctx.nth(&range, position as usize) {
            pack(&mut page, entry.key);
            pack(&mut page, entry.value);
        }
        answered += 1;
        if page.len() >= REPLY_BYTES {
            break;
        }
    }
    request.reply(ctx, array![page, answered])
}

/// Compares a range at the snapshot with its contents at revision `since`, which may be older or newer.
///
/// Returns the revision at which the snapshot reads the range, the packed keys that changed, and the last revision examined unless the
/// list is complete. The keys are null if `since` is zero or the history is gone. The range must lie within one table.
pub(crate) fn changes(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Value> {
    let mut request = Request::parse(ctx, args)?;
    let (range, since, examined) = (key_range(args)?, args.unsigned("since")?, args.unsigned("examined")?);
    let revision = request.snapshot_of(&range.start);
    let mut previous = since.min(revision).max(examined);
    let (mut keys, mut last) = (None, None);
    if since > 0
        && let Ok(changes) = ctx.changes(previous + 1)
    {
        let keys = keys.insert(Vec::new());
        for (count, change) in changes.take_while(|change| change.revision <= since.max(revision)).enumerate() {
            if change.revision > previous && (count >= CHANGES_MAX || keys.len() >= REPLY_BYTES) {
                last = Some(previous);
                break;
            }
            if range.contains(change.key) {
                pack(keys, change.key);
            }
            previous = change.revision;
        }
    }
    request.observe(ctx, &range, revision);
    request.reply(ctx, array![revision, keys, last])
}
