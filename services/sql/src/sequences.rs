//! Sequences. Changes are logged at once and never rolled back. As in PostgreSQL, only the caller's
//! commit waits for the WAL.

use crate::layout::SEQUENCES;
use crate::request::{Request, flag};
use store::{Args, Context, Error, Result, Value, array};

/// The last value, and whether it has been handed out.
type Position = (i64, bool);

/// `GET` and `SET value is-called` return the previous position.
/// `NEXT start increment min max cycle count` returns `[first value, count]`, or null if the
/// sequence is exhausted.
pub(crate) fn run(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Value> {
    let mut request = Request::parse_write(ctx, args)?;
    request.take_snapshot(ctx)?;
    let key = [SEQUENCES, args.bytes("id")?].concat();
    let position = ctx
        .row(&key)
        .and_then(<[u8]>::split_first_chunk)
        .map(|(value, is_called)| (i64::from_be_bytes(*value), is_called == [1]));
    let previous = position.map(|(value, is_called)| array![value, is_called]);
    let (next, result) = match args.bytes("action")? {
        b"GET" => (None, previous),
        b"SET" => (
            Some((args.integer("value")?, flag(args, "is-called")?)),
            previous,
        ),
        b"NEXT" => advance(position, args)?.unzip(),
        _ => return Err(Error::syntax("expected GET, SET or NEXT")),
    };
    args.finish()?;
    if let Some((value, is_called)) = next {
        ctx.put_row(
            &key,
            &[&value.to_be_bytes()[..], &[is_called.into()]].concat(),
        )?;
    }
    request.reply(ctx, result)
}

fn advance(position: Option<Position>, args: &mut Args<'_>) -> Result<Option<(Position, Value)>> {
    let mut number = |what| args.integer(what).map(i128::from);
    let (start, increment, min, max) = (
        number("start")?,
        number("increment")?,
        number("min")?,
        number("max")?,
    );
    let (cycles, count) = (number("cycle")? != 0, number("count")?);
    if increment == 0 || count < 1 || min > max {
        return Err(Error::syntax("the increment, count or range is empty"));
    }
    let (restart, limit) = if increment > 0 {
        (min, max)
    } else {
        (max, min)
    };
    let first = position.map_or(start, |(last, is_called)| {
        i128::from(last) + increment * i128::from(is_called)
    });
    let Some(first) = (min..=max)
        .contains(&first)
        .then_some(first)
        .or(cycles.then_some(restart))
    else {
        return Ok(None);
    };
    let count = count.min((limit - first) / increment + 1);
    Ok(Some((
        ((first + (count - 1) * increment) as i64, true),
        array![first as i64, count as i64],
    )))
}
