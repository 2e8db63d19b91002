//! Commands that pop members from either end of a sorted set.

use super::super::Call;
use crate::collection::order::Direction;
use crate::command::errors;
use crate::key::Key;
use crate::number::Digits;
use crate::shard::editors::SortedSetEdit;
use crate::shard::{Kind, Shard};
use std::ops::Range;
use wire::Proto;

/// The ranks of the `count` lowest members for `Up`, or the `count` highest for `Down`.
fn end(len: usize, direction: Direction, count: i64) -> Range<usize> {
    let count = usize::try_from(count).unwrap_or(usize::MAX).min(len);
    match direction {
        Direction::Up => 0..count,
        Direction::Down => len - count..len,
    }
}

/// `ZPOPMIN key [count]`
pub fn zpopmin(shard: &mut Shard, call: &mut Call<'_, '_>) {
    pop(shard, call, Direction::Up);
}

/// `ZPOPMAX key [count]`
pub fn zpopmax(shard: &mut Shard, call: &mut Call<'_, '_>) {
    pop(shard, call, Direction::Down);
}

fn pop(shard: &mut Shard, call: &mut Call<'_, '_>, direction: Direction) {
    if call.args.len() > 3 {
        return call.reply.error(errors::SYNTAX);
    }
    let counted = call.args.len() == 3;
    let Some(count) = (if counted {
        call.integer_from_at(2, 0, errors::NOT_POSITIVE)
    } else {
        Some(1)
    }) else {
        return;
    };
    let Some(set) = call.open_sorted_set(shard) else {
        return;
    };
    let ranks = end(set.view().len(), direction, count);
    // Without a count, the single pair is never nested.
    let nested = counted && call.reply.proto() == Proto::Resp3;
    call.reply
        .array(if nested { ranks.len() } else { ranks.len() * 2 });
    take(call, set, ranks, direction, nested);
}

/// Replies with the members at `ranks` and removes them.
fn take(
    call: &mut Call<'_, '_>,
    mut set: SortedSetEdit<'_, '_>,
    ranks: Range<usize>,
    direction: Direction,
    nested: bool,
) {
    set.view()
        .visit(ranks.clone(), direction, &mut |member, score| {
            if nested {
                call.reply.array(2);
            }
            call.reply.bulk(member);
            call.reply.double(score);
        });
    set.remove_places(ranks);
    set.close();
}

/// `BZPOPMIN key [key ...] timeout`
pub fn bzpopmin(shard: &mut Shard, call: &mut Call<'_, '_>) {
    pop_any(shard, call, Direction::Up);
}

/// `BZPOPMAX key [key ...] timeout`
pub fn bzpopmax(shard: &mut Shard, call: &mut Call<'_, '_>) {
    pop_any(shard, call, Direction::Down);
}

/// Pops one member from the first non-empty sorted set.
fn pop_any(shard: &mut Shard, call: &mut Call<'_, '_>, direction: Direction) {
    let keys = 1..call.args.len() - 1;
    if !call.check_timeout_at(keys.end) {
        return;
    }
    let Some((key, set)) = first_set(shard, call, keys) else {
        return;
    };
    let ranks = end(set.view().len(), direction, 1);
    call.reply.array(3);
    call.reply.bulk(key.bytes);
    take(call, set, ranks, direction, false);
    shard.propagate_as(&[&[pop_name(direction), key.bytes]]);
}

/// The name of the single-key command that pops from this end.
fn pop_name(direction: Direction) -> &'static [u8] {
    if direction == Direction::Up {
        b"ZPOPMIN"
    } else {
        b"ZPOPMAX"
    }
}

/// `BZMPOP timeout numkeys key [key ...] MIN | MAX [COUNT count]`
pub fn bzmpop(shard: &mut Shard, call: &mut Call<'_, '_>) {
    pop_some(shard, call, 2);
}

/// `ZMPOP numkeys key [key ...] MIN | MAX [COUNT count]`
pub fn zmpop(shard: &mut Shard, call: &mut Call<'_, '_>) {
    pop_some(shard, call, 1);
}

/// Pops members from the first non-empty sorted set. `numkeys` is at index `at`, after the timeout
/// if there is one.
fn pop_some(shard: &mut Shard, call: &mut Call<'_, '_>, at: usize) {
    let Some(keys) = call.integer_from_at(at, 1, "ERR numkeys should be greater than 0") else {
        return;
    };
    let keys = usize::try_from(keys).unwrap_or(usize::MAX);
    let Some((direction, mut index)) = keys
        .checked_add(at + 1)
        .filter(|index| *index < call.args.len())
        .and_then(|index| {
            let direction = if call.arg_is(index, "MIN") {
                Some(Direction::Up)
            } else {
                call.arg_is(index, "MAX").then_some(Direction::Down)
            };
            Some((direction?, index + 1))
        })
    else {
        return call.reply.error(errors::SYNTAX);
    };
    let mut count = None;
    while index < call.args.len() {
        if count.is_some() || !call.arg_is(index, "COUNT") || index + 1 >= call.args.len() {
            return call.reply.error(errors::SYNTAX);
        }
        count = call.integer_from_at(index + 1, 1, "ERR count should be greater than 0");
        if count.is_none() {
            return;
        }
        index += 2;
    }
    if at > 1 && !call.check_timeout_at(1) {
        return;
    }
    let Some((key, set)) = first_set(shard, call, at + 1..at + 1 + keys) else {
        return;
    };
    let ranks = end(set.view().len(), direction, count.unwrap_or(1));
    call.reply.array(2);
    call.reply.bulk(key.bytes);
    call.reply.array(ranks.len());
    let count = Digits::of_u64(ranks.len() as u64);
    take(call, set, ranks, direction, true);
    shard.propagate_as(&[&[pop_name(direction), key.bytes, count.as_bytes()]]);
}

/// Opens the first existing key among the arguments at `keys`. Replies and returns `None` if all
/// are missing or that key has another type.
fn first_set<'s, 'a>(
    shard: &'s mut Shard,
    call: &mut Call<'a, '_>,
    keys: Range<usize>,
) -> Option<(Key<'a>, SortedSetEdit<'s, 'a>)> {
    for index in keys {
        let key = call.key_at(shard, index);
        match shard.peek_view(call.db, &key, Kind::SortedSet, call.now) {
            Ok(None) => {}
            Ok(Some(_)) => {
                call.key = key;
                return Some((key, call.open_sorted_set(shard)?));
            }
            Err(_) => {
                call.reply.error(errors::WRONG_TYPE);
                return None;
            }
        }
    }
    call.reply.null_array();
    None
}
