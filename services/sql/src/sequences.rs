//! Sequences. Changes are logged at once and never rolled back. As in PostgreSQL, only the caller's
//! commit waits for the WAL.

use crate::args::flag;
use crate::layout::SEQUENCES;
use crate::request::Request;
use store::{Args, Context, Error, Result, Value, array};

#[derive(Clone, Copy)]
struct Position {
    last: i64,
    /// Whether `last` has been handed out. If not, it comes next.
    is_called: bool,
}

impl Position {
    fn encode(self) -> Vec<u8> {
        [&self.last.to_be_bytes()[..], &[self.is_called.into()]].concat()
    }

    fn decode(row: &[u8]) -> Option<Position> {
        let (last, is_called) = row.split_first_chunk()?;
        Some(Position {
            last: i64::from_be_bytes(*last),
            is_called: is_called == [1],
        })
    }
}

/// Consecutive values of a sequence.
struct Block {
    first: i64,
    last: i64,
    count: i64,
}

/// `SQL.SEQUENCE` with `GET` or `SET value is-called` returns the previous position.
/// `NEXT start increment min max cycle count` returns `[first value, count]`, or null if the
/// sequence is exhausted.
pub(crate) fn run(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Value> {
    let mut request = Request::parse_and_create_store(ctx, args)?;
    request.take_snapshot(ctx)?;
    let key = [SEQUENCES, args.bytes("id")?].concat();
    let position = ctx.row(&key).and_then(Position::decode);
    let mut result = position.map(|position| array![position.last, position.is_called]);
    let mut new_position = None;
    match args.bytes("action")? {
        b"GET" => {}
        b"SET" => {
            let last = args.integer("value")?;
            let is_called = flag(args, "is-called")?;
            new_position = Some(Position { last, is_called });
        }
        b"NEXT" => {
            let block = next_block(position, args)?;
            result = block.as_ref().map(|block| array![block.first, block.count]);
            new_position = block.map(|block| Position {
                last: block.last,
                is_called: true,
            });
        }
        _ => return Err(Error::syntax("expected GET, SET or NEXT")),
    }
    args.finish()?;
    if let Some(position) = new_position {
        ctx.put_row(&key, &position.encode())?;
    }
    request.reply(ctx, result)
}

/// A block ends at the sequence's bound, so it may have fewer values than were requested.
fn next_block(position: Option<Position>, args: &mut Args<'_>) -> Result<Option<Block>> {
    // With 128 bits, a step beyond a bound cannot overflow.
    let mut number = |what| args.integer(what).map(i128::from);
    let start = number("start")?;
    let increment = number("increment")?;
    let min = number("min")?;
    let max = number("max")?;
    let cycles = number("cycle")? != 0;
    let requested = number("count")?;
    if increment == 0 || requested < 1 || min > max {
        return Err(Error::syntax("the increment, count or range is empty"));
    }

    let mut first = match position {
        None => start,
        Some(position) if position.is_called => i128::from(position.last) + increment,
        Some(position) => i128::from(position.last),
    };
    if !(min..=max).contains(&first) {
        if !cycles {
            return Ok(None);
        }
        first = if increment > 0 { min } else { max };
    }
    let bound = if increment > 0 { max } else { min };
    let count = requested.min((bound - first) / increment + 1);
    let last = first + (count - 1) * increment;
    debug_assert!((min..=max).contains(&last));
    Ok(Some(Block {
        first: first as i64,
        last: last as i64,
        count: count as i64,
    }))
}
