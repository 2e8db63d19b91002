//! `KV.INCR`: a bounded counter, stored as a versioned key with a decimal value.

use crate::deletion::View;
use crate::{kv, lease};
use store::{Args, Context, Error, Result, Value, array};

pub(crate) fn increment(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Value> {
    let key = kv::parse_key(args)?;
    let mut by = 1;
    let mut min = i64::MIN;
    let mut max = i64::MAX;
    let mut ttl_ms = None;
    loop {
        match args.one_of(&["BY", "MIN", "MAX", "TTL"]) {
            Some("BY") => by = args.integer("increment")?,
            Some("MIN") => min = args.integer("minimum")?,
            Some("MAX") => max = args.integer("maximum")?,
            Some("TTL") => ttl_ms = Some(lease::parse_ttl(args)?),
            _ => break args.finish()?,
        }
    }
    if min > max {
        return Err(Error::syntax("MIN is greater than MAX"));
    }
    let (old, lease) = match (View::of(ctx)?.get(key), ttl_ms) {
        (Some(entry), _) => (
            Args::new(&[entry.value]).integer("the current value")?,
            entry.tag,
        ),
        (None, Some(ttl_ms)) => (0, lease::create(ctx, 0, ttl_ms)?),
        (None, None) => (0, 0),
    };
    let new = i128::from(old) + i128::from(by);
    if new < min.into() || new > max.into() {
        let bound = if new < min.into() {
            format!("below the minimum {min}")
        } else {
            format!("above the maximum {max}")
        };
        return Err(Error::new("BOUNDS", format!("{new} is {bound}")));
    }
    kv::put(ctx, key, new.to_string().as_bytes(), lease)?;
    Ok(array![ctx.revision(), new as i64])
}
