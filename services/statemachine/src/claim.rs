//! The root store's record that its namespace has stores of its own.
//!
//! A claim precedes the system record by which requests are routed. It succeeds only on an empty
//! root store, which then refuses requests. Concurrent claims therefore agree, and a node that
//! lacks the system record cannot write to the wrong store.

use crate::RETENTION;
use crate::json::Object;
use crate::layout::CLAIM;
use store::{Context, Error, KeyRange, Result};

/// The format version of the row.
const VERSION: u8 = 1;

/// The number of stores that replace this one.
pub(crate) fn claimed(ctx: &Context<'_>) -> Option<u8> {
    ctx.row(CLAIM)?.last().copied()
}

/// Whether this is a root store without any data or setting.
pub(crate) fn is_possible(ctx: &Context<'_>) -> bool {
    ctx.name().is_empty()
        && ctx.revision() <= ctx.counter_floor().max(1)
        && ctx.stats().changes == 0
        && ctx.retention() == RETENTION
        && ctx.count(&KeyRange::ALL) + ctx.rows(&KeyRange::ALL).len() == 0
}

/// Replies with the number of the namespace's own stores, which is 0 if the root store is in use.
pub(crate) fn claim(ctx: &mut Context<'_>, count: u8) -> Result<Object> {
    if is_possible(ctx) {
        ctx.put_row(CLAIM, &[VERSION, count])?;
        ctx.require_wal_wait();
    }
    Ok(Object::new().with("stores", claimed(ctx).unwrap_or(0)))
}

/// Fails in a root store that others have replaced.
pub(crate) fn check(ctx: &Context<'_>) -> Result<()> {
    let Some(count) = claimed(ctx) else {
        return Ok(());
    };
    Err(Error::new(
        "TRYAGAIN",
        format!(
            "the namespace's stores are being set up; if this lasts, run SM.CONFIG STORES {count}"
        ),
    ))
}
