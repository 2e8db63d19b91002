//! HyperLogLog commands; see [`crate::hyperloglog`].

use super::Call;
use crate::hyperloglog::{self as sketches, Registers, Sketch, SketchError, Update};
use crate::number::Digits;
use crate::shard::{Expiry, Kind, Shard};

impl Call<'_, '_> {
    /// Validates a string as a HyperLogLog. Replies with an error and returns `None` if it is not
    /// one.
    fn sketch<'v>(&mut self, value: &'v [u8]) -> Option<Sketch<'v>> {
        match Sketch::check(value) {
            Ok(sketch) => return Some(sketch),
            Err(SketchError::WrongFormat) => self
                .reply
                .error("WRONGTYPE Key is not a valid HyperLogLog string value."),
            Err(SketchError::Corrupt) => {
                self.reply.error("INVALIDOBJ Corrupted HLL object detected")
            }
        }
        None
    }
}

/// `PFADD key [element ...]`
pub fn pfadd(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let args = call.args;
    let sparse_bytes_max = shard.pack_limits().hyperloglog;
    let updates = || args.iter_from(2).map(Update::of);
    let (mut value, mut is_changed) = match shard.peek_key(call.db, &call.key, call.now) {
        None => (sketches::empty(), true),
        Some(found) => {
            let Some(value) = call.string_of(&found) else {
                return;
            };
            let Some(sketch) = call.sketch(value) else {
                return;
            };
            if sketch.is_dense() {
                if !updates().any(|update| sketch.rank(update.index) < update.rank) {
                    return call.reply.integer(0);
                }
                let bytes = value.len();
                let value = shard.resize(call.db, &call.key, bytes, call.now);
                for update in updates() {
                    sketches::raise_dense(value, update);
                }
                sketches::set_cached_count(value, None);
                return call.reply.integer(1);
            }
            // Copying a sparse value costs less than searching it to see whether it will change.
            let mut copy = Vec::with_capacity(value.len() + sketches::GROWTH_BYTES_TYPICAL);
            copy.extend_from_slice(value);
            (copy, false)
        }
    };
    for update in updates() {
        is_changed |= sketches::raise(&mut value, update, sparse_bytes_max);
    }
    if !is_changed {
        return call.reply.integer(0);
    }
    sketches::set_cached_count(&mut value, None);
    shard.put(
        call.db,
        &call.key,
        Kind::String,
        &value,
        Expiry::Keep,
        call.now,
    );
    call.reply.integer(1);
}

/// `PFCOUNT key [key ...]`: with several keys, the cardinality of their union.
pub fn pfcount(shard: &mut Shard, call: &mut Call<'_, '_>) {
    if call.args.len() == 2 {
        return count_one(shard, call);
    }
    let mut registers = Registers::default();
    for index in 1..call.args.len() {
        let key = call.key_at(shard, index);
        let Some(found) = shard.read_key(call.db, &key, call.now) else {
            continue;
        };
        let Some(sketch) = call.string_of(&found).and_then(|value| call.sketch(value)) else {
            return;
        };
        registers.merge(&sketch);
    }
    call.reply.integer(registers.count() as i64);
}

/// One shard's part of a `PFCOUNT`. The reply is the union of its keys as a bulk string, or an
/// error followed by the index of the failed key among them.
pub fn pfcount_part(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let mut union: Option<Registers> = None;
    for index in 1..call.args.len() {
        let key = call.key_at(shard, index);
        let Some(found) = shard.read_key(call.db, &key, call.now) else {
            continue;
        };
        let Some(sketch) = call.string_of(&found).and_then(|value| call.sketch(value)) else {
            return call.reply.integer(index as i64 - 1);
        };
        if call.args.len() == 2 {
            return call.reply.bulk(found.value);
        }
        union.get_or_insert_default().merge(&sketch);
    }
    let empty = sketches::empty();
    let dense = union.map(|registers| registers.to_dense(&empty));
    call.reply.bulk(&dense.unwrap_or(empty));
}

/// The result of a `PFCOUNT`, from the values that [`pfcount_part`] has replied with.
pub fn count_union<'a>(values: impl Iterator<Item = &'a [u8]>) -> u64 {
    let mut registers = Registers::default();
    for value in values {
        registers.merge(&Sketch::check(value).expect("its shard has validated it"));
    }
    registers.count()
}

/// Caches the cardinality in the value. This counts as a write, so that all copies of the value
/// stay byte-identical.
fn count_one(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let Some(found) = shard.read_key(call.db, &call.key, call.now) else {
        return call.reply.integer(0);
    };
    let Some(value) = call.string_of(&found) else {
        return;
    };
    if let Some(count) = Sketch::cached_count(value) {
        return call.reply.integer(count as i64);
    }
    let Some(sketch) = call.sketch(value) else {
        return;
    };
    let count = sketches::count(&sketch);
    let bytes = value.len();
    if !shard.is_passive() {
        sketches::set_cached_count(
            shard.resize(call.db, &call.key, bytes, call.now),
            Some(count),
        );
        shard.propagate_as(&[&[b"PFCOUNT", call.key.bytes]]);
    }
    call.reply.integer(count as i64);
}

/// `PFMERGE destkey [sourcekey ...]`
pub fn pfmerge(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let mut registers = Registers::default();
    let mut any_dense = false;
    for index in 1..call.args.len() {
        let key = call.key_at(shard, index);
        let Some(found) = shard.read_key(call.db, &key, call.now) else {
            continue;
        };
        let Some(sketch) = call.string_of(&found).and_then(|value| call.sketch(value)) else {
            return;
        };
        registers.merge(&sketch);
        any_dense |= sketch.is_dense();
    }
    let empty = sketches::empty();
    let previous = shard
        .peek_key(call.db, &call.key, call.now)
        .map_or(empty.as_slice(), |found| found.value);
    let mut value = if any_dense {
        registers.to_dense(previous)
    } else {
        registers.raise_all(previous.to_vec(), shard.pack_limits().hyperloglog)
    };
    sketches::set_cached_count(&mut value, None);
    shard.put(
        call.db,
        &call.key,
        Kind::String,
        &value,
        Expiry::Keep,
        call.now,
    );
    call.reply.ok();
}

/// `PFDEBUG (GETREG | DECODE | ENCODING | TODENSE) key`: for testing the sparse and dense
/// encodings.
pub fn pfdebug(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let Some(found) = shard.peek_key(call.db, &call.key, call.now) else {
        return call.reply.error("ERR The specified key does not exist");
    };
    let Some(sketch) = call.string_of(&found).and_then(|value| call.sketch(value)) else {
        return;
    };
    if !["GETREG", "DECODE", "ENCODING", "TODENSE"]
        .iter()
        .any(|name| call.arg_is(1, name))
    {
        let text = [b"ERR Unknown PFDEBUG subcommand '", call.args.get(1), b"'"].concat();
        return call.reply.error_bytes(&text);
    }
    if call.arg_is(1, "ENCODING") {
        return call
            .reply
            .status(if sketch.is_dense() { "dense" } else { "sparse" });
    }
    if call.arg_is(1, "DECODE") {
        return if sketch.is_dense() {
            call.reply.error("ERR HLL encoding is not sparse")
        } else {
            call.reply.bulk(&decoded(&sketch))
        };
    }
    if call.arg_is(1, "GETREG") {
        let mut registers = Registers::default();
        registers.merge(&sketch);
        call.reply.array(sketches::REGISTERS);
        registers
            .ranks()
            .iter()
            .for_each(|rank| call.reply.integer(i64::from(*rank)));
    } else {
        call.reply.integer(i64::from(!sketch.is_dense()));
    }
    if !sketch.is_dense() {
        let mut value = found.value.to_vec();
        sketches::make_dense(&mut value);
        shard.put(
            call.db,
            &call.key,
            Kind::String,
            &value,
            Expiry::Keep,
            call.now,
        );
    }
}

/// Formats the runs of a sparse value: `z:` for zeros, `Z:` for zeros with a two-byte opcode, and
/// `v:` for a value and its run length.
fn decoded(sketch: &Sketch<'_>) -> Vec<u8> {
    let mut text = Vec::new();
    for run in sketch.runs() {
        if !text.is_empty() {
            text.push(b' ');
        }
        match (run.rank, run.bytes) {
            (0, 1) => text.extend_from_slice(b"z:"),
            (0, _) => text.extend_from_slice(b"Z:"),
            (rank, _) => text.extend_from_slice(format!("v:{rank},").as_bytes()),
        }
        text.extend_from_slice(Digits::of_u64(run.len as u64).as_bytes());
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::test_support::{empty_shard, execute, run};
    use crate::key::Db;
    use crate::simd::testing::with_each_instruction_set;
    use std::ops::Range;

    fn add(shard: &mut Shard, key: &str, elements: Range<u32>) {
        let elements: String = elements.map(|element| format!(" {element}")).collect();
        run(shard, &format!("PFADD {key}{elements}"), 0);
    }

    fn registers(shard: &Shard, key: &str) -> Vec<u8> {
        let found = shard.peek_key(Db(0), &shard.key(key.as_bytes()), 0);
        let sketch = Sketch::check(found.unwrap().value).unwrap();
        let mut registers = Registers::default();
        registers.merge(&sketch);
        registers.ranks().to_vec()
    }

    #[test]
    fn union_equals_adding_all_elements_to_one_key() {
        // Empty, sparse, sparse with a dense union, and dense inputs.
        for (left, right) in [(0, 0), (50, 70), (1100, 1100), (50, 2500), (2500, 50)] {
            with_each_instruction_set(|| {
                let mut shard = empty_shard();
                add(&mut shard, "left", 0..left);
                add(&mut shard, "right", left..left + right);
                add(&mut shard, "all", 0..left + right);
                let count = execute(&mut shard, "PFCOUNT all", 0);
                assert_eq!(execute(&mut shard, "PFCOUNT left missing right", 0), count);
                for destination in ["new", "left"] {
                    run(&mut shard, &format!("PFMERGE {destination} left right"), 0);
                    assert!(registers(&shard, destination) == registers(&shard, "all"));
                    let line = format!("PFCOUNT {destination}");
                    assert_eq!(execute(&mut shard, &line, 0), count);
                }
            });
        }
    }

    #[test]
    fn corrupt_input_is_rejected_and_changes_nothing() {
        let mut shard = empty_shard();
        add(&mut shard, "valid", 0..10);
        let before = registers(&shard, "valid");
        // One register too many, and half of a two-byte run.
        for (key, suffix) in [("long", "0"), ("cut", "A")] {
            add(&mut shard, key, 10..20);
            run(&mut shard, &format!("APPEND {key} {suffix}"), 0);
            for command in ["PFADD", "PFCOUNT", "PFCOUNT valid", "PFMERGE valid"] {
                let reply = execute(&mut shard, &format!("{command} {key}"), 0);
                assert!(reply.starts_with(b"-INVALIDOBJ"), "{command} {key}");
            }
        }
        assert!(registers(&shard, "valid") == before);
    }
}
