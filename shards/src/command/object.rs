//! Key introspection: encoding, eviction metadata and memory usage.
//!
//! These commands do not count as an access to the key. The engine implements `DEBUG` and `MEMORY`
//! and calls this module for the per-key subcommands.

use super::{Call, errors};
use crate::key::Key;
use crate::rdb;
use crate::shard::{Inspected, Shard, Usage};
use crate::value::{Stored, ValueType, with_type};

/// `OBJECT ENCODING key`
pub fn encoding(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let key = call.key_at(shard, 2);
    shard.restore_large(call.db, &key, 0, call.now);
    match shard.stored(call.db, &key, call.now) {
        Some(value) => call.reply.bulk(encoding_of(value).as_bytes()),
        None => call.reply.null(),
    }
}

fn encoding_of(value: Stored<'_>) -> &'static str {
    with_type!(value.value_type(), T => T::encoding(value))
}

/// `OBJECT REFCOUNT key`: values are never shared.
pub fn refcount(shard: &mut Shard, call: &mut Call<'_, '_>) {
    if inspect(shard, call).is_some() {
        call.reply.integer(1);
    }
}

/// `OBJECT IDLETIME key`
pub fn idletime(shard: &mut Shard, call: &mut Call<'_, '_>) {
    match inspect(shard, call).map(|inspected| inspected.usage) {
        None => {}
        Some(Usage::IdleMs(idle_ms)) => call.reply.integer((idle_ms / 1000) as i64),
        Some(Usage::Frequency(_)) => call.reply.error(
            "ERR An LFU maxmemory policy is selected, idle time not tracked. Please note that when \
             switching between policies at runtime LRU and LFU data will take some time to adjust.",
        ),
    }
}

/// `OBJECT FREQ key`
pub fn freq(shard: &mut Shard, call: &mut Call<'_, '_>) {
    match inspect(shard, call).map(|inspected| inspected.usage) {
        None => {}
        Some(Usage::Frequency(uses)) => call.reply.integer(i64::from(uses)),
        Some(Usage::IdleMs(_)) => call.reply.error(
            "ERR An LFU maxmemory policy is not selected, access frequency not tracked. Please \
             note that when switching between policies at runtime LRU and LFU data will take some \
             time to adjust.",
        ),
    }
}

/// Inspects the key at argument 2. Replies with null and returns `None` if it is missing.
fn inspect(shard: &Shard, call: &mut Call<'_, '_>) -> Option<Inspected> {
    let inspected = shard.inspect(call.db, &call.key_at(shard, 2), call.now);
    if inspected.is_none() {
        call.reply.null();
    }
    inspected
}

/// `MEMORY USAGE key [SAMPLES count]`: the result is exact, regardless of `SAMPLES`.
pub fn memory_usage(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let mut index = 3;
    while index < call.args.len() {
        if !call.arg_is(index, "SAMPLES") || index + 1 == call.args.len() {
            return call.reply.error(errors::SYNTAX);
        }
        match call.integer_at(index + 1) {
            Some(0..) => index += 2,
            Some(_) => return call.reply.error(errors::SYNTAX),
            None => return,
        }
    }
    if let Some(inspected) = inspect(shard, call) {
        call.reply.integer(inspected.memory_bytes as i64);
    }
}

/// `DEBUG OBJECT key`. The reported address is always zero, because records move.
pub fn debug_object(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let key = call.key_at(shard, 2);
    match debug_line(shard, call, &key) {
        Some(line) => call.reply.status(&line),
        None => call.reply.error(errors::NO_SUCH_KEY),
    }
}

fn debug_line(shard: &Shard, call: &Call<'_, '_>, key: &Key<'_>) -> Option<String> {
    let inspected = shard.inspect(call.db, key, call.now)?;
    let value = shard.stored(call.db, key, call.now)?;
    let mut payload = Vec::new();
    shard.encode_value(call.db, key, call.now, &mut payload);
    let encoding = encoding_of(value);
    let serialized_bytes = payload.len() - rdb::FRAME_BYTES;
    let (idle_seconds, used_seconds) = match inspected.usage {
        Usage::IdleMs(idle_ms) => (idle_ms / 1000, call.now.saturating_sub(idle_ms) / 1000),
        Usage::Frequency(_) => (0, call.now / 1000),
    };
    // Redis's LRU clock has 24 bits.
    let lru = used_seconds & 0xFF_FFFF;
    Some(format!(
        "Value at:0x0 refcount:1 encoding:{encoding} serializedlength:{serialized_bytes} lru:{lru} \
         lru_seconds_idle:{idle_seconds}"
    ))
}
