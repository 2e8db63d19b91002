//! Point and range reads, at the transaction's snapshot or at the newest revision.

use crate::layout::pack;
use crate::request::{Request, flag, key_range, list};
use crate::state::state;
use crate::{BATCH_KEYS_MAX, REPLY_BYTES};
use store::{Args, Context, Entry, Result, Value, array};

/// The most changes that one request examines, apart from the rest of a revision.
const CHANGES_MAX: usize = 10_000;

/// Returns the values of as many leading keys as fit in a reply.
pub(crate) fn get(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Value> {
    let mut request = Request::parse(ctx, args)?.or_try(args);
    let (is_latest, keys) = (
        flag(args, "latest")?,
        list(args, BATCH_KEYS_MAX, |args| args.bytes("key"))?,
    );
    request.take_snapshot(ctx)?;
    request.check_pending(ctx, is_latest, |pending| {
        keys.iter().any(|key| pending.overlaps(key, None))
    })?;
    let (mut values, mut bytes) = (Vec::new(), 0);
    for key in keys {
        let revision = if is_latest {
            request.latest_of(key)
        } else {
            request.snapshot_of(ctx, key)
        };
        let value = request.read(ctx, key, revision)?.map(|entry| entry.value);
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
    let (is_latest, range, reverse, limit) = (
        flag(args, "latest")?,
        key_range(args)?,
        flag(args, "reverse")?,
        args.unsigned("limit")?,
    );
    request.take_snapshot(ctx)?;
    request.check_pending(ctx, is_latest, |pending| {
        pending.overlaps(&range.start, range.end.as_deref())
    })?;
    let revision = if is_latest {
        request.latest_of(&range.start)
    } else {
        request.base_of(&range.start)
    };
    let last_late = request.visible.late.last().copied().filter(|_| !is_latest);
    let (mut page, mut last, mut found, mut examined) = (Vec::new(), None, 0, 0);
    let visit = |key: &[u8], entry: Option<Entry<'_>>| {
        let late = last_late.and_then(|_| request.visible.late_change(ctx, key));
        if let Some(entry) = late.map_or(entry, |late| ctx.get_at(key, late).unwrap_or(entry)) {
            if found == 1 {
                page.reserve(
                    (page.len() * BATCH_KEYS_MAX.min(limit as usize) * 5 / 4).min(REPLY_BYTES),
                );
            }
            pack(&mut page, key);
            pack(&mut page, entry.value);
            found += 1;
        }
        examined += 1;
        last = (found >= limit || examined >= BATCH_KEYS_MAX || page.len() >= REPLY_BYTES)
            .then(|| key.to_vec());
        last.is_none()
    };
    if reverse {
        ctx.scan_back_at(&range, revision, visit)
    } else {
        ctx.scan_at(&range, revision, visit)
    }?;
    request.observe(ctx, &range, last_late.unwrap_or(revision));
    request.reply(ctx, array![page, last])
}

/// An estimate for the planner: it includes commits that are not yet visible or durable.
pub(crate) fn count(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Value> {
    let request = Request::parse(ctx, args)?.or_try(args);
    let count = ctx.count(&key_range(args)?);
    request.reply(ctx, count)
}

/// Returns the packed keys and values at as many leading positions as fit in a reply, and how many
/// those are. Like [`count`], it is only good for estimates.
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

/// Compares a range at the snapshot with its contents at revision `since`, which may be older or
/// newer.
///
/// Returns the revision at which the snapshot reads the range, the packed keys that changed, and
/// the last revision examined unless the list is complete. The keys are null if `since` is zero or
/// the history is gone. The range must lie within one table.
///
/// A timestamp may see some later revisions too, which a fourth field reports. All later changes
/// are therefore listed.
pub(crate) fn changes(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Value> {
    let mut request = Request::parse(ctx, args)?;
    let (range, since, examined) = (
        key_range(args)?,
        args.unsigned("since")?,
        args.unsigned("examined")?,
    );
    request.take_snapshot(ctx)?;
    request.check_pending(ctx, false, |pending| {
        pending.overlaps(&range.start, range.end.as_deref())
    })?;
    let revision = request.base_of(&range.start);
    let newest = if state(ctx).timeline.seen() > 0 {
        request.latest
    } else {
        revision
    };
    let mut previous = since.min(revision).max(examined);
    let (mut keys, mut last) = (None, None);
    if since > 0
        && let Ok(changes) = ctx.changes(previous + 1)
    {
        let keys = keys.insert(Vec::new());
        for (count, change) in changes
            .take_while(|change| change.revision <= since.max(newest))
            .enumerate()
        {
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
    request.observe(
        ctx,
        &range,
        request.visible.late.last().copied().unwrap_or(revision),
    );
    let result = if request.visible.late.is_empty() {
        array![revision, keys, last]
    } else {
        array![revision, keys, last, true]
    };
    request.reply(ctx, result)
}
