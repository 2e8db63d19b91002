//! Compaction and status.

use crate::deletion::View;
use crate::lease;
use store::{Access, Accesses, Args, Context, KeyRange, Result, Retention, Value};

pub(crate) fn compact(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Value> {
    ctx.compact(args.unsigned("revision")?)?;
    Ok(ctx.revision().into())
}

pub(crate) fn set_retention(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Value> {
    let mut retention = Retention::default();
    loop {
        match args.one_of(&["REVISIONS", "AGE"]) {
            Some("REVISIONS") => retention.revisions = args.unsigned("revision count")?,
            Some("AGE") => retention.age_ms = args.unsigned("age")?,
            _ => break args.finish()?,
        }
    }
    ctx.set_retention(retention);
    Ok(Value::Ok)
}

pub(crate) fn status(ctx: &mut Context<'_>, _: &mut Args<'_>) -> Result<Value> {
    let stats = ctx.stats();
    let retention = ctx.retention();
    Ok(Value::Map(vec![
        ("revision", ctx.revision().into()),
        ("compacted", ctx.compacted().into()),
        ("keys", View::of(ctx)?.count(&KeyRange::ALL).into()),
        ("changes", stats.changes.into()),
        ("leases", lease::count(ctx).into()),
        ("bytes", stats.bytes.into()),
        ("retention-revisions", retention.revisions.into()),
        ("retention-age", retention.age_ms.into()),
        ("digest", format!("{:016x}", ctx.digest()).into()),
        ("importing", crate::import::is_running(ctx).into()),
    ]))
}

/// Compaction discards the history of every key.
pub(crate) fn all_keys_written(_: &mut Args<'_>, accesses: &mut Accesses) -> Result<()> {
    accesses.push((KeyRange::ALL, Access::Write));
    Ok(())
}
