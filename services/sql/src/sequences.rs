//! Sequences. Changes are logged at once and never rolled back. As in PostgreSQL, only the caller's
//! commit waits for the WAL.

use crate::args::flag;
use crate::layout::SEQUENCES;
use crate::request::Request;
use store::limits::KEY_BYTES_MAX;
use store::{Args, Context, Error, Result, Store, Value, array};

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
    let id = args.bytes("id")?;
    let key = [SEQUENCES, id].concat();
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
            let block = Advance::parse(id, args)?.next_block(position);
            result = block.as_ref().map(|block| array![block.first, block.count]);
            new_position = block.map(|block| block.end());
        }
        _ => return Err(Error::syntax("expected GET, SET or NEXT")),
    }
    args.finish()?;
    if let Some(position) = new_position {
        ctx.put_row(&key, &position.encode())?;
    }
    request.reply(ctx, result)
}

/// A request for the next values of a sequence. With 128 bits, a step beyond a bound cannot
/// overflow.
pub(crate) struct Advance<'a> {
    id: &'a [u8],
    start: i128,
    increment: i128,
    min: i128,
    max: i128,
    cycles: bool,
    count: i128,
}

impl<'a> Advance<'a> {
    /// Reads `start increment min max cycle count`.
    pub(crate) fn parse(id: &'a [u8], args: &mut Args<'_>) -> Result<Advance<'a>> {
        let mut number = |what| args.integer(what).map(i128::from);
        let advance = Advance {
            id,
            start: number("start")?,
            increment: number("increment")?,
            min: number("min")?,
            max: number("max")?,
            cycles: number("cycle")? != 0,
            count: number("count")?,
        };
        if advance.increment == 0 || advance.count < 1 || advance.min > advance.max {
            return Err(Error::syntax("the increment, count or range is empty"));
        }
        if id.len() > KEY_BYTES_MAX {
            return Err(Error::too_large("the ID of the sequence is too long"));
        }
        Ok(advance)
    }

    /// A block ends at the sequence's bound, so it may have fewer values than were requested.
    fn next_block(&self, position: Option<Position>) -> Option<Block> {
        let Advance {
            increment,
            min,
            max,
            ..
        } = *self;
        let mut first = match position {
            None => self.start,
            Some(position) if position.is_called => i128::from(position.last) + increment,
            Some(position) => i128::from(position.last),
        };
        if !(min..=max).contains(&first) {
            if !self.cycles {
                return None;
            }
            first = if increment > 0 { min } else { max };
        }
        let bound = if increment > 0 { max } else { min };
        let count = self.count.min((bound - first) / increment + 1);
        let last = first + (count - 1) * increment;
        debug_assert!((min..=max).contains(&last));
        Some(Block {
            first: first as i64,
            last: last as i64,
            count: count as i64,
        })
    }
}

impl Block {
    fn end(&self) -> Position {
        Position {
            last: self.last,
            is_called: true,
        }
    }
}

/// The values that a [program](crate::program) has taken and not yet logged, with the keys of their
/// sequences.
#[derive(Default)]
pub(crate) struct Draws(Vec<(Vec<u8>, Block)>);

impl Draws {
    /// Returns the first value, unless the sequence ends before the last.
    pub(crate) fn take_all(&mut self, store: &Store, advance: &Advance<'_>) -> Option<i64> {
        let key = [SEQUENCES, advance.id].concat();
        let position = match self.0.iter().rfind(|(earlier, _)| *earlier == key) {
            Some((_, block)) => Some(block.end()),
            None => store.row(&key).and_then(Position::decode),
        };
        let block = advance.next_block(position)?;
        if i128::from(block.count) < advance.count {
            return None;
        }
        let first = block.first;
        self.0.push((key, block));
        Some(first)
    }

    pub(crate) fn first_values(&self) -> impl Iterator<Item = i64> {
        self.0.iter().map(|(_, block)| block.first)
    }

    pub(crate) fn log(&self, ctx: &mut Context<'_>) -> Result<()> {
        for (key, block) in &self.0 {
            ctx.put_row(key, &block.end().encode())?;
        }
        Ok(())
    }
}
