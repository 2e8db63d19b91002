//! Idempotency keys. A reply is stored in the transaction that produced it, so both survive a crash
//! or neither does.

use crate::admin::KEY_TTL;
use crate::json::Object;
use crate::layout::{Cause, IDEMPOTENCY_KEYS};
use crate::request::Request;
use store::{Context, Error, Result};

/// Runs `change` unless the request's key has been used. Failures are not remembered.
pub(crate) fn once(
    ctx: &mut Context<'_>,
    request: &Request<'_>,
    operation: Cause,
    change: impl FnOnce(&mut Context<'_>) -> Result<Object>,
) -> Result<Object> {
    let Some(key) = request.get("KEY") else {
        return change(ctx);
    };
    // A create may have no ID yet, so its key is unique in the namespace.
    let scope = if operation == Cause::Create {
        ""
    } else {
        request.text("ID")
    };
    let row = [
        IDEMPOTENCY_KEYS,
        &[operation as u8],
        scope.as_bytes(),
        b"\0",
        key.as_bytes(),
    ]
    .concat();
    let fingerprint = request.fingerprint().to_be_bytes();
    if let Some(stored) = ctx.row(&row) {
        let conflict = || {
            Error::new(
                "CONFLICT",
                format!("idempotency key '{key}' was used for a different request"),
            )
        };
        return Ok(Object(
            stored
                .strip_prefix(&fingerprint)
                .ok_or_else(conflict)?
                .to_vec(),
        )
        .with("replayed", true));
    }
    let reply = change(ctx)?;
    ctx.put_row(&row, &[&fingerprint, &reply.0[..]].concat())?;
    ctx.set_deadline(&row, ctx.now() + KEY_TTL.get(ctx))?;
    Ok(reply)
}
