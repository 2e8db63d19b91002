//! Commands on hashes.

use super::long_reply::{self, Selection, Source};
use super::reply_limit::ReplyLimit;
use super::{Call, Draw, errors};
use crate::collection::WrongKind;
use crate::collection::element::Text;
use crate::collection::elements::Elements;
use crate::long_double::LongDouble;
use crate::number::{self, Digits};
use crate::shard::editors::HashEditor;
use crate::shard::{Kind, Shard};
use wire::{Proto, Reply};

/// Looks up the hash at the call's key. Replies with an error and returns `None` if the key has
/// another type.
fn read<'s>(shard: &'s mut Shard, call: &mut Call<'_, '_>) -> Option<Option<Elements<'s>>> {
    shard
        .view_hash(call.db, &call.key, call.now)
        .map_err(|WrongKind| call.reply.error(errors::WRONG_TYPE))
        .ok()
}

/// Like [`read`], but opens the hash for writing.
fn edit<'s, 'k>(shard: &'s mut Shard, call: &mut Call<'k, '_>) -> Option<HashEditor<'s, 'k>> {
    shard
        .edit_hash(call.db, call.key, call.now)
        .map_err(|WrongKind| call.reply.error(errors::WRONG_TYPE))
        .ok()
}

/// `HSET key field value [field value ...]`
pub fn hset(shard: &mut Shard, call: &mut Call<'_, '_>) {
    if let Some(new) = set_pairs(
        shard,
        call,
        "ERR wrong number of arguments for 'hset' command",
    ) {
        call.reply.integer(new);
    }
}

/// `HMSET key field value [field value ...]`
pub fn hmset(shard: &mut Shard, call: &mut Call<'_, '_>) {
    if set_pairs(
        shard,
        call,
        "ERR wrong number of arguments for 'hmset' command",
    )
    .is_some()
    {
        call.reply.ok();
    }
}

/// Sets the fields and returns how many are new. On failure, replies with an error and returns
/// `None`.
fn set_pairs(shard: &mut Shard, call: &mut Call<'_, '_>, arity_error: &str) -> Option<i64> {
    if !call.args.len().is_multiple_of(2) {
        call.reply.error(arity_error);
        return None;
    }
    let db = call.db;
    let key = call.key;
    let args = call.args;
    let pairs = (2..args.len())
        .step_by(2)
        .map(|index| (args.get(index), args.get(index + 1)));
    let now = shard.changes_hash_at(db, &key, call.now);
    let found = shard.locate_live(db, &key, now);
    let fields = pairs.clone().map(|(field, _)| field);
    let new = shard.change_members(db, &key, found, (Kind::Hash, fields), now, |hash, heap| {
        (
            pairs
                .clone()
                .filter(|(field, value)| hash.set(heap, field, value))
                .count(),
            true,
        )
    });
    if let Some(new) = new {
        return Some(new as i64);
    }
    let Ok(mut hash) = shard.edit_found_hash(db, key, found, now) else {
        call.reply.error(errors::WRONG_TYPE);
        return None;
    };
    let new = pairs
        .filter(|(field, value)| hash.set(field, value))
        .count();
    hash.close();
    Some(new as i64)
}

/// `HSETNX key field value`
pub fn hsetnx(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let Some(mut hash) = edit(shard, call) else {
        return;
    };
    let is_new = hash.get(call.args.get(2)).is_none();
    if is_new {
        hash.set(call.args.get(2), call.args.get(3));
        hash.close();
    }
    call.reply.integer(i64::from(is_new));
}

/// `HGET key field`
pub fn hget(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let Some(hash) = read(shard, call) else {
        return;
    };
    reply_value(
        hash.and_then(|hash| hash.get(call.args.get(2))),
        &mut call.reply,
    );
}

/// `HMGET key field [field ...]`
pub fn hmget(shard: &mut Shard, call: &mut Call<'_, '_>) {
    reply_values(shard, call, 2);
}

/// Replies with the values of the fields named from argument `first` onward.
pub(super) fn reply_values(shard: &mut Shard, call: &mut Call<'_, '_>, first: usize) {
    let limit = ReplyLimit::new(shard, call.db, &call.reply);
    let Some(hash) = read(shard, call) else {
        return;
    };
    call.reply.array(call.args.len() - first);
    for field in call.args.iter_from(first) {
        if limit.refuses(&mut call.reply) {
            return;
        }
        reply_value(hash.and_then(|hash| hash.get(field)), &mut call.reply);
    }
}

fn reply_value(value: Option<Text<'_>>, reply: &mut Reply<'_>) {
    match value {
        Some(value) => reply.bulk(&value),
        None => reply.null(),
    }
}

/// `HGETALL key`
pub fn hgetall(shard: &mut Shard, call: &mut Call<'_, '_>) {
    list::<true, true>(shard, call);
}

/// `HKEYS key`
pub fn hkeys(shard: &mut Shard, call: &mut Call<'_, '_>) {
    list::<true, false>(shard, call);
}

/// `HVALS key`
pub fn hvals(shard: &mut Shard, call: &mut Call<'_, '_>) {
    list::<false, true>(shard, call);
}

fn list<const WITH_FIELDS: bool, const WITH_VALUES: bool>(
    shard: &mut Shard,
    call: &mut Call<'_, '_>,
) {
    let Some(hash) = read(shard, call) else {
        return;
    };
    let count = hash.map_or(0, |hash| hash.len());
    if WITH_FIELDS && WITH_VALUES {
        call.reply.map(count);
    } else {
        call.reply.array(count);
    }
    if long_reply::is_long(count) {
        let source = Source::Hash {
            with_fields: WITH_FIELDS,
            with_values: WITH_VALUES,
        };
        long_reply::write_elements(shard, call, Selection { source, count });
    } else if let Some(hash) = hash {
        hash.visit(&mut |field, value| {
            if WITH_FIELDS {
                call.reply.bulk(field);
            }
            if WITH_VALUES {
                call.reply.bulk(value);
            }
        });
    }
}

/// `HLEN key`
pub fn hlen(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let Some(hash) = read(shard, call) else {
        return;
    };
    call.reply.integer(hash.map_or(0, |hash| hash.len()) as i64);
}

/// `HEXISTS key field`
pub fn hexists(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let Some(hash) = read(shard, call) else {
        return;
    };
    let exists = hash.is_some_and(|hash| hash.contains(call.args.get(2)));
    call.reply.integer(i64::from(exists));
}

/// `HSTRLEN key field`
pub fn hstrlen(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let Some(hash) = read(shard, call) else {
        return;
    };
    let value = hash.and_then(|hash| hash.get(call.args.get(2)));
    call.reply
        .integer(value.map_or(0, |value| value.len()) as i64);
}

/// `HDEL key field [field ...]`
pub fn hdel(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let Some(mut hash) = edit(shard, call) else {
        return;
    };
    let removed = call
        .args
        .iter_from(2)
        .filter(|field| hash.remove(field))
        .count();
    hash.close();
    call.reply.integer(removed as i64);
}

/// `HINCRBY key field increment`
pub fn hincrby(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let Some(increment) = call.integer_at(3) else {
        return;
    };
    shard.announce_increment(call.db, increment);
    let Some(mut hash) = edit(shard, call) else {
        return;
    };
    let field = call.args.get(2);
    let Some(current) = hash
        .get(field)
        .map_or(Some(0), |value| number::parse_i64(&value))
    else {
        return call.reply.error("ERR hash value is not an integer");
    };
    let Some(sum) = current.checked_add(increment) else {
        return call
            .reply
            .error("ERR increment or decrement would overflow");
    };
    hash.update(field, Digits::of_i64(sum).as_bytes());
    hash.close();
    call.reply.integer(sum);
}

/// `HINCRBYFLOAT key field increment`
pub fn hincrbyfloat(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let Some(increment) = LongDouble::parse(call.args.get(3)) else {
        return call.reply.error(errors::NOT_FLOAT);
    };
    if !increment.is_finite() {
        return call.reply.error("ERR value is NaN or Infinity");
    }
    let Some(mut hash) = edit(shard, call) else {
        return;
    };
    let field = call.args.get(2);
    let Some(current) = hash
        .get(field)
        .map_or(Some(LongDouble::ZERO), |value| LongDouble::parse(&value))
    else {
        return call.reply.error("ERR hash value is not a float");
    };
    let Some(sum) = current.sum(increment) else {
        return call
            .reply
            .error("ERR increment would produce NaN or Infinity");
    };
    let text = sum.to_string();
    let deadline = hash.update(field, text.as_bytes());
    hash.close();
    // Propagate the result, because Redis's floating-point arithmetic depends on the platform.
    let set: &[&[u8]] = &[b"HSET", call.key.bytes, field, text.as_bytes()];
    match deadline.map(|deadline| Digits::of_u64(deadline.0)) {
        None => shard.propagate_as(&[set]),
        Some(at) => shard.propagate_as(&[
            set,
            &[
                b"HPEXPIREAT",
                call.key.bytes,
                at.as_bytes(),
                b"FIELDS",
                b"1",
                field,
            ],
        ]),
    }
    call.reply.bulk(text.as_bytes());
}

/// `HRANDFIELD key [count [WITHVALUES]]`
pub fn hrandfield(shard: &mut Shard, call: &mut Call<'_, '_>) {
    if call.args.len() == 2 {
        return reply_random_field(shard, call);
    }
    let Some(draw) = call.draw_at(2) else { return };
    let with_values = call.args.len() == 4 && call.arg_is(3, "WITHVALUES");
    if call.args.len() > 3 && !with_values {
        return call.reply.error(errors::SYNTAX);
    }
    // Twice the count must still fit in an `i64`.
    if with_values && matches!(draw, Draw::Different(count) if count > i64::MAX as usize / 2) {
        return call.reply.error("ERR value is out of range");
    }
    if read(shard, call).is_none() {
        return;
    }
    let mut rng = shard.rng().clone();
    let hash = shard.peek_hash(call.db, &call.key, call.now);
    match (hash, draw) {
        (None, _) => call.reply.array(0),
        (Some(hash), Draw::Different(count)) => {
            pairs_header(count.min(hash.len()), with_values, &mut call.reply);
            hash.sample(count, &mut rng, &mut |field, value| {
                reply_pair(field, value, with_values, &mut call.reply)
            });
        }
        (Some(hash), Draw::Repeated(count)) => {
            let limit = ReplyLimit::new(shard, call.db, &call.reply);
            pairs_header(count, with_values, &mut call.reply);
            for (field, value) in (0..count).map_while(|_| hash.pick(&mut rng)) {
                if limit.refuses(&mut call.reply) {
                    break;
                }
                reply_pair(&field.text(), &value.text(), with_values, &mut call.reply);
            }
        }
    }
    *shard.rng_mut() = rng;
}

/// `HRANDFIELD key`
fn reply_random_field(shard: &mut Shard, call: &mut Call<'_, '_>) {
    if read(shard, call).is_none() {
        return;
    }
    let mut rng = shard.rng().clone();
    let picked = shard
        .peek_hash(call.db, &call.key, call.now)
        .and_then(|hash| hash.pick(&mut rng));
    reply_value(picked.map(|(field, _)| field.text()), &mut call.reply);
    *shard.rng_mut() = rng;
}

/// Writes the array header. Field-value pairs are nested arrays in RESP3 and flattened in RESP2.
fn pairs_header(count: usize, with_values: bool, reply: &mut Reply<'_>) {
    reply.array(if with_values && reply.proto() == Proto::Resp2 {
        count * 2
    } else {
        count
    });
}

fn reply_pair(field: &[u8], value: &[u8], with_values: bool, reply: &mut Reply<'_>) {
    if with_values && reply.proto() == Proto::Resp3 {
        reply.array(2);
    }
    reply.bulk(field);
    if with_values {
        reply.bulk(value);
    }
}
