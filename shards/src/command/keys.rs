//! Generic key commands, which work on every value type.

use super::validate::CopyOptions;
use super::{Call, errors};
use crate::key::{Db, Key};
use crate::shard::Shard;
use crate::storage::record::Record;

/// `DEL key [key ...]` and `UNLINK`. They are identical here, because a shard always frees large
/// values incrementally.
pub fn del(shard: &mut Shard, call: &mut Call<'_, '_>) {
    del_with(shard, call, call.keys_in_order(1));
}

/// `key_at` returns the key at an argument index.
#[inline]
pub(super) fn del_with<'k>(
    shard: &mut Shard,
    call: &mut Call<'_, '_>,
    mut key_at: impl FnMut(&Shard, usize) -> Key<'k>,
) {
    let deleted = (1..call.args.len())
        .filter(|index| shard.delete(call.db, &key_at(shard, *index), call.now))
        .count();
    call.reply.integer(deleted as i64);
}

/// `EXISTS key [key ...]`: a key named twice counts twice.
pub fn exists(shard: &mut Shard, call: &mut Call<'_, '_>) {
    count_keys(shard, call, |shard, db, key, now| {
        shard.read_metadata(db, key, now).is_some()
    });
}

/// `TOUCH key [key ...]`
pub fn touch(shard: &mut Shard, call: &mut Call<'_, '_>) {
    count_keys(shard, call, |shard, db, key, now| {
        shard.read_metadata(db, key, now).is_some() && shard.touch(db, key, now)
    });
}

fn count_keys(
    shard: &mut Shard,
    call: &mut Call<'_, '_>,
    mut counts: impl FnMut(&mut Shard, Db, &Key<'_>, u64) -> bool,
) {
    let mut count = 0;
    for index in 1..call.args.len() {
        let key = call.key_at(shard, index);
        count += i64::from(counts(shard, call.db, &key, call.now));
    }
    call.reply.integer(count);
}

/// `TYPE key`
pub fn r#type(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let found = shard.read_metadata(call.db, &call.key, call.now);
    let name = found.map_or("none", |found| found.kind().name());
    call.reply.status(name);
}

/// `RENAME key newkey`
pub fn rename(shard: &mut Shard, call: &mut Call<'_, '_>) {
    if rename_key(shard, call, Existing::Replace).is_some() {
        call.reply.ok();
    }
}

/// `RENAMENX key newkey`
pub fn renamenx(shard: &mut Shard, call: &mut Call<'_, '_>) {
    if let Some(renamed) = rename_key(shard, call, Existing::Keep) {
        call.reply.integer(i64::from(renamed));
    }
}

/// What to do if the destination key exists.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Existing {
    Replace,
    Keep,
}

/// Returns whether the key was renamed. Replies with an error and returns `None` if it is missing
/// or too large. Renaming a key to itself does nothing and returns `false`, as for an existing
/// destination.
fn rename_key(shard: &mut Shard, call: &mut Call<'_, '_>, existing: Existing) -> Option<bool> {
    let db = call.db;
    let now = call.now;
    let source = call.key_at(shard, 1);
    let target = call.key_at(shard, 2);
    if shard.peek_metadata(db, &source, now).is_none() {
        call.reply.error(errors::NO_SUCH_KEY);
        return None;
    }
    if source.bytes == target.bytes {
        return Some(false);
    }
    if existing == Existing::Keep && shard.peek_metadata(db, &target, now).is_some() {
        return Some(false);
    }
    if !shard.is_portable(db, &source, now) {
        call.reply.error(errors::TOO_LONG_TO_CARRY);
        return None;
    }
    relocate(shard, (db, &source), (db, &target), now);
    Some(true)
}

/// Moves a live record to another key or database.
fn relocate(shard: &mut Shard, source: (Db, &Key<'_>), target: (Db, &Key<'_>), now: u64) {
    if !shard.move_large(source, target, now) {
        copy_record(shard, source, target, now);
        shard.delete(source.0, source.1, now);
    }
}

/// Copies a live record, including its TTL, to another key or database.
fn copy_record(shard: &mut Shard, source: (Db, &Key<'_>), target: (Db, &Key<'_>), now: u64) {
    if shard.copy_packed(source, target, now) || shard.copy_large(source, target, now) {
        return;
    }
    let record = shard
        .export(source.0, source.1, now)
        .expect("the caller checked that the key exists");
    shard.import_valid(target.0, target.1, Record::trusted(&record), now);
}

/// `COPY source destination [DB destination-db] [REPLACE]`
pub fn copy(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let (target_db, replace) = match CopyOptions::parse(call.args, shard.db_count()) {
        Ok(options) => (options.db.unwrap_or(call.db), options.replace),
        Err(error) => return call.reply.error(error),
    };
    let source = call.key_at(shard, 1);
    let target = call.key_at(shard, 2);
    if call.db == target_db && source.bytes == target.bytes {
        return call.reply.error(errors::SAME_OBJECT);
    }
    let absent = shard.read_metadata(call.db, &source, call.now).is_none();
    if absent || (!replace && shard.peek_metadata(target_db, &target, call.now).is_some()) {
        return call.reply.integer(0);
    }
    if !shard.is_portable(call.db, &source, call.now) {
        return call.reply.error(errors::TOO_LONG_TO_CARRY);
    }
    let bytes = shard.memory_of(call.db, &source, call.now);
    if !call.may_store(shard, target_db, &target, bytes) {
        return;
    }
    copy_record(shard, (call.db, &source), (target_db, &target), call.now);
    call.reply.integer(1);
}

/// `MOVE key db`
pub fn r#move(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let Some(target_db) = call.db_at(shard, 2) else {
        return;
    };
    if target_db == call.db {
        return call.reply.error(errors::SAME_OBJECT);
    }
    let absent = shard.peek_metadata(call.db, &call.key, call.now).is_none();
    if absent
        || shard
            .peek_metadata(target_db, &call.key, call.now)
            .is_some()
    {
        return call.reply.integer(0);
    }
    if !shard.is_portable(call.db, &call.key, call.now) {
        return call.reply.error(errors::TOO_LONG_TO_CARRY);
    }
    if !call.may_move(shard, target_db) {
        return;
    }
    relocate(
        shard,
        (call.db, &call.key),
        (target_db, &call.key),
        call.now,
    );
    call.reply.integer(1);
}

/// `RANDOMKEY`
pub fn randomkey(shard: &mut Shard, call: &mut Call<'_, '_>) {
    match shard.random_key(call.db, call.now) {
        Some(key) => call.reply.bulk(&key),
        None => call.reply.null(),
    }
}

/// `DBSIZE`, for this shard only.
pub fn dbsize(shard: &mut Shard, call: &mut Call<'_, '_>) {
    call.reply.integer(shard.len(call.db) as i64);
}

/// `FLUSHDB [ASYNC | SYNC]`, for this shard only.
pub fn flushdb(shard: &mut Shard, call: &mut Call<'_, '_>) {
    if flush_syntax_ok(call) {
        shard.clear(call.db);
        call.reply.ok();
    }
}

/// `FLUSHALL [ASYNC | SYNC]`, for this shard only.
pub fn flushall(shard: &mut Shard, call: &mut Call<'_, '_>) {
    if flush_syntax_ok(call) {
        for db in 0..shard.db_count() {
            shard.clear(Db(db));
        }
        call.reply.ok();
    }
}

/// Accepts `ASYNC` and `SYNC`, which behave the same here. Replies with an error for any other
/// option.
fn flush_syntax_ok(call: &mut Call<'_, '_>) -> bool {
    let ok = match call.args.len() {
        1 => true,
        2 => call.arg_is(1, "ASYNC") || call.arg_is(1, "SYNC"),
        _ => false,
    };
    if !ok {
        call.reply.error(errors::SYNTAX);
    }
    ok
}

/// `SWAPDB index1 index2`, for this shard only.
pub fn swapdb(shard: &mut Shard, call: &mut Call<'_, '_>) {
    // Both indexes are parsed before either is range-checked.
    let Some(first) = call.small_integer_at(1, Some("ERR invalid first DB index")) else {
        return;
    };
    let Some(second) = call.small_integer_at(2, Some("ERR invalid second DB index")) else {
        return;
    };
    match (Call::db_of(shard, first), Call::db_of(shard, second)) {
        (Some(first), Some(second)) => {
            shard.swap(first, second);
            call.reply.ok();
        }
        _ => call.reply.error(errors::DB_OUT_OF_RANGE),
    }
}

#[cfg(test)]
mod tests {
    use crate::command::test_support::{empty_shard, execute, run};
    use crate::shard::Shard;

    #[test]
    fn copy_of_a_stream_has_its_state_and_is_independent() {
        let mut shard = empty_shard();
        for id in 1..=250 {
            run(&mut shard, &format!("XADD source {id}-0 field {id}"), 1);
        }
        for line in [
            "XGROUP CREATE source readers 0",
            "XREADGROUP GROUP readers alice COUNT 5 STREAMS source >",
            "XDEL source 3-0 150-0 250-0",
            "XTRIM source MINID 2-0",
            "COPY source copy",
        ] {
            run(&mut shard, line, 2);
        }
        let state = |shard: &mut Shard, key: &str| {
            execute(shard, &format!("XINFO STREAM {key} FULL COUNT 0"), 3)
        };
        let original = state(&mut shard, "source");
        assert_eq!(state(&mut shard, "copy"), original);
        for key in ["copy", "source"] {
            assert_eq!(state(&mut shard, key), original);
            run(&mut shard, &format!("XADD {key} 251-0 field new"), 3);
            run(&mut shard, &format!("XACK {key} readers 4-0"), 3);
            shard.check();
        }
        assert_eq!(state(&mut shard, "copy"), state(&mut shard, "source"));
    }

    #[test]
    fn copy_of_a_list_is_packed_if_it_fits() {
        let element = "x".repeat(200);
        // 40 of these elements are within the limit of 8 KiB.
        for (len, encoding) in [(40, "listpack"), (41, "quicklist"), (90, "quicklist")] {
            let mut shard = empty_shard();
            for _ in 0..100 {
                run(&mut shard, &format!("RPUSH source {element}"), 0);
            }
            run(&mut shard, &format!("LPOP source {}", 100 - len), 0);
            run(&mut shard, "COPY source copy", 0);
            let reply = execute(&mut shard, "OBJECT ENCODING copy", 0);
            assert!(
                reply.ends_with(format!("{encoding}\r\n").as_bytes()),
                "{len}"
            );
            let elements = execute(&mut shard, "LRANGE source 0 -1", 0);
            assert_eq!(execute(&mut shard, "LRANGE copy 0 -1", 0), elements);
            shard.check();
        }
    }
}
