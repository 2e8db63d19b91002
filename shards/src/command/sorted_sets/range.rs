//! Sorted set range commands: by rank, by score and lexicographic.

use super::super::Call;
use crate::collection::order::Direction;
use crate::collection::sorted_set::{Point, SortedSet};
use crate::command::{errors, long_reply};
use crate::shard::Shard;
use std::ops::Range;

const SCORE_BOUND: &str = "ERR min or max is not a float";
const LEX_BOUND: &str = "ERR min or max not valid string range item";

/// The kind of range.
#[derive(Clone, Copy, PartialEq, Eq)]
enum By {
    Rank,
    Score,
    Lex,
}

/// The bounds of a requested range.
#[derive(Clone, Copy)]
enum Bounds<'a> {
    /// Inclusive ranks. Negative ranks count from the end.
    Ranks(i64, i64),
    Points([Point<'a>; 2]),
}

impl<'a> Bounds<'a> {
    /// Parses the bounds at arguments `low` and `high`. Replies with an error and returns `None` if
    /// they are invalid.
    fn parse(call: &mut Call<'a, '_>, by: By, low: usize, high: usize) -> Option<Bounds<'a>> {
        let min = call.args.get(low);
        let max = call.args.get(high);
        match by {
            By::Rank => Some(Bounds::Ranks(call.integer_at(low)?, call.integer_at(high)?)),
            By::Score => {
                let points =
                    score_bound(min)
                        .zip(score_bound(max))
                        .map(|((min, above), (max, below))| {
                            let low = if above {
                                Point::AfterScore(min)
                            } else {
                                Point::BeforeScore(min)
                            };
                            let high = if below {
                                Point::BeforeScore(max)
                            } else {
                                Point::AfterScore(max)
                            };
                            Bounds::Points([low, high])
                        });
                if points.is_none() {
                    call.reply.error(SCORE_BOUND);
                }
                points
            }
            By::Lex => {
                let points = lex_bound(min, End::Low).zip(lex_bound(max, End::High));
                if points.is_none() {
                    call.reply.error(LEX_BOUND);
                }
                points.map(|(low, high)| Bounds::Points([low, high]))
            }
        }
    }

    /// The ranks of the members in range. For `Down`, the requested ranks count from the highest
    /// member.
    fn ranks(&self, set: &SortedSet<'_>, direction: Direction) -> Range<usize> {
        let (start, end) = match self {
            Bounds::Points(points) => return set.places(points),
            Bounds::Ranks(start, end) => (*start, *end),
        };
        // The length is bounded by memory, so it fits in an `i64`.
        let len = set.len() as i64;
        let from_end = |rank: i64| if rank < 0 { rank + len } else { rank };
        let start = from_end(start).max(0);
        let end = from_end(end).min(len - 1);
        if start > end {
            return 0..0;
        }
        match direction {
            Direction::Up => start as usize..end as usize + 1,
            Direction::Down => (len - 1 - end) as usize..(len - start) as usize,
        }
    }
}

/// Which end of a range a bound is.
#[derive(Clone, Copy, PartialEq, Eq)]
enum End {
    Low,
    High,
}

/// Parses a score and whether it is exclusive. Like Redis's `strtod`, accepts leading whitespace
/// and the empty string.
fn score_bound(text: &[u8]) -> Option<(f64, bool)> {
    let (text, open) = match text {
        [b'(', rest @ ..] => (rest, true),
        _ => (text, false),
    };
    if text.is_empty() {
        return Some((0.0, open));
    }
    let number = std::str::from_utf8(text)
        .ok()?
        .trim_start_matches([' ', '\t', '\n', '\x0b', '\x0c', '\r']);
    number
        .parse()
        .ok()
        .filter(|score: &f64| !score.is_nan())
        .map(|score| (score, open))
}

/// Parses `-`, `+`, `[member` or `(member`.
fn lex_bound(text: &[u8], end: End) -> Option<Point<'_>> {
    match (text, end) {
        ([b'-'], _) => Some(Point::Start),
        ([b'+'], _) => Some(Point::End),
        ([b'[', member @ ..], End::Low) | ([b'(', member @ ..], End::High) => {
            Some(Point::BeforeMember(member))
        }
        ([b'(', member @ ..], End::Low) | ([b'[', member @ ..], End::High) => {
            Some(Point::AfterMember(member))
        }
        _ => None,
    }
}

/// The settings that the command name implies.
#[derive(Clone, Copy)]
struct Form {
    by: Option<By>,
    direction: Option<Direction>,
    /// The argument index of the first bound.
    first: usize,
    stores: bool,
}

/// A parsed range request.
struct Selection<'a> {
    bounds: Bounds<'a>,
    direction: Direction,
    offset: i64,
    /// The maximum number of members. Negative means no limit.
    limit: i64,
    with_scores: bool,
}

impl<'a> Selection<'a> {
    /// Replies with an error and returns `None` if the request is invalid.
    fn parse(call: &mut Call<'a, '_>, form: Form) -> Option<Selection<'a>> {
        let Form {
            mut by,
            mut direction,
            first,
            stores,
        } = form;
        let mut offset = 0;
        let mut limit = -1;
        let mut with_scores = false;
        let mut index = first + 2;
        while index < call.args.len() {
            if !stores && call.arg_is(index, "WITHSCORES") {
                with_scores = true;
            } else if call.arg_is(index, "LIMIT") && index + 2 < call.args.len() {
                offset = call.integer_at(index + 1)?;
                limit = call.integer_at(index + 2)?;
                index += 2;
            } else if direction.is_none() && call.arg_is(index, "REV") {
                direction = Some(Direction::Down);
            } else if by.is_none() && call.arg_is(index, "BYLEX") {
                by = Some(By::Lex);
            } else if by.is_none() && call.arg_is(index, "BYSCORE") {
                by = Some(By::Score);
            } else {
                call.reply.error(errors::SYNTAX);
                return None;
            }
            index += 1;
        }
        let by = by.unwrap_or(By::Rank);
        let direction = direction.unwrap_or(Direction::Up);
        if limit != -1 && by == By::Rank {
            call.reply.error(
                "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or \
                 BYLEX",
            );
            return None;
        }
        if with_scores && by == By::Lex {
            call.reply
                .error("ERR syntax error, WITHSCORES not supported in combination with BYLEX");
            return None;
        }
        // In reverse order the upper bound comes first, except for ranks, which count from the
        // other end instead.
        let swapped = direction == Direction::Down && by != By::Rank;
        let (low, high) = if swapped {
            (first + 1, first)
        } else {
            (first, first + 1)
        };
        let bounds = Bounds::parse(call, by, low, high)?;
        Some(Selection {
            bounds,
            direction,
            offset,
            limit,
            with_scores,
        })
    }

    /// The ranks of the selected members.
    fn ranks(&self, set: &SortedSet<'_>) -> Range<usize> {
        let mut ranks = self.bounds.ranks(set, self.direction);
        if let Bounds::Ranks(..) = self.bounds {
            return ranks;
        }
        // A negative offset skips everything.
        let skipped = usize::try_from(self.offset)
            .unwrap_or(usize::MAX)
            .min(ranks.len());
        let taken = usize::try_from(self.limit)
            .unwrap_or(usize::MAX)
            .min(ranks.len() - skipped);
        match self.direction {
            Direction::Up => {
                ranks.start += skipped;
                ranks.end = ranks.start + taken;
            }
            Direction::Down => {
                ranks.end -= skipped;
                ranks.start = ranks.end - taken;
            }
        }
        ranks
    }
}

/// `ZRANGE key start stop [BYSCORE | BYLEX] [REV] [LIMIT offset count] [WITHSCORES]`
pub fn zrange(shard: &mut Shard, call: &mut Call<'_, '_>) {
    reply_range(shard, call, None, None);
}

/// `ZREVRANGE key start stop [WITHSCORES]`
pub fn zrevrange(shard: &mut Shard, call: &mut Call<'_, '_>) {
    reply_range(shard, call, Some(By::Rank), Some(Direction::Down));
}

/// `ZRANGEBYSCORE key min max [WITHSCORES] [LIMIT offset count]`
pub fn zrangebyscore(shard: &mut Shard, call: &mut Call<'_, '_>) {
    reply_range(shard, call, Some(By::Score), Some(Direction::Up));
}

/// `ZREVRANGEBYSCORE key max min [WITHSCORES] [LIMIT offset count]`
pub fn zrevrangebyscore(shard: &mut Shard, call: &mut Call<'_, '_>) {
    reply_range(shard, call, Some(By::Score), Some(Direction::Down));
}

/// `ZRANGEBYLEX key min max [LIMIT offset count]`
pub fn zrangebylex(shard: &mut Shard, call: &mut Call<'_, '_>) {
    reply_range(shard, call, Some(By::Lex), Some(Direction::Up));
}

/// `ZREVRANGEBYLEX key max min [LIMIT offset count]`
pub fn zrevrangebylex(shard: &mut Shard, call: &mut Call<'_, '_>) {
    reply_range(shard, call, Some(By::Lex), Some(Direction::Down));
}

fn reply_range(
    shard: &mut Shard,
    call: &mut Call<'_, '_>,
    by: Option<By>,
    direction: Option<Direction>,
) {
    let Some(selection) = Selection::parse(
        call,
        Form {
            by,
            direction,
            first: 2,
            stores: false,
        },
    ) else {
        return;
    };
    let Ok(set) = call.sorted_set(shard) else {
        return;
    };
    let Some(set) = set else {
        return call.reply.array(0);
    };
    let ranks = selection.ranks(&set);
    let count = ranks.len();
    call.begin_members(count, selection.with_scores);
    if long_reply::is_long(count) {
        let source = long_reply::Source::SortedSet {
            lowest_rank: ranks.start,
            direction: selection.direction,
            with_scores: selection.with_scores,
        };
        return long_reply::write_elements(shard, call, long_reply::Selection { source, count });
    }
    set.visit(ranks, selection.direction, &mut |member, score| {
        call.member(member, score, selection.with_scores)
    });
}

/// `ZRANGESTORE dst src min max [BYSCORE | BYLEX] [REV] [LIMIT offset count]`
pub fn zrangestore(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let Some(selection) = Selection::parse(
        call,
        Form {
            by: None,
            direction: None,
            first: 3,
            stores: true,
        },
    ) else {
        return;
    };
    let target = call.key_at(shard, 1);
    let source = call.key_at(shard, 2);
    call.key = source;
    let Ok(set) = call.sorted_set(shard) else {
        return;
    };
    // Copy the members, because the destination may be the source.
    let mut members: Vec<(Vec<u8>, f64)> = Vec::new();
    if let Some(set) = set {
        set.visit(
            selection.ranks(&set),
            Direction::Up,
            &mut |member, score| members.push((member.to_vec(), score)),
        );
    }
    let scored: Vec<(&[u8], f64)> = members
        .iter()
        .map(|(member, score)| (&member[..], *score))
        .collect();
    if !call.may_store_scored(shard, &target, &scored) {
        return;
    }
    shard.store_sorted_set(call.db, &target, &scored, call.now);
    call.reply.integer(scored.len() as i64);
}

/// `ZCOUNT key min max`
pub fn zcount(shard: &mut Shard, call: &mut Call<'_, '_>) {
    count(shard, call, By::Score);
}

/// `ZLEXCOUNT key min max`
pub fn zlexcount(shard: &mut Shard, call: &mut Call<'_, '_>) {
    count(shard, call, By::Lex);
}

fn count(shard: &mut Shard, call: &mut Call<'_, '_>, by: By) {
    let Some(bounds) = Bounds::parse(call, by, 2, 3) else {
        return;
    };
    let Ok(set) = call.sorted_set(shard) else {
        return;
    };
    call.reply
        .integer(set.map_or(0, |set| bounds.ranks(&set, Direction::Up).len() as i64));
}

/// `ZREMRANGEBYRANK key start stop`
pub fn zremrangebyrank(shard: &mut Shard, call: &mut Call<'_, '_>) {
    remove(shard, call, By::Rank);
}

/// `ZREMRANGEBYSCORE key min max`
pub fn zremrangebyscore(shard: &mut Shard, call: &mut Call<'_, '_>) {
    remove(shard, call, By::Score);
}

/// `ZREMRANGEBYLEX key min max`
pub fn zremrangebylex(shard: &mut Shard, call: &mut Call<'_, '_>) {
    remove(shard, call, By::Lex);
}

fn remove(shard: &mut Shard, call: &mut Call<'_, '_>, by: By) {
    let Some(bounds) = Bounds::parse(call, by, 2, 3) else {
        return;
    };
    let Some(mut set) = call.open_sorted_set(shard) else {
        return;
    };
    let ranks = bounds.ranks(&set.view(), Direction::Up);
    let removed = ranks.len();
    set.remove_places(ranks);
    set.close();
    call.reply.integer(removed as i64);
}
