//! Compares the commands on whole bitmaps with models that handle one bit at a time.

use crate::command::test_support::{empty_shard, execute};
use crate::key::Db;
use crate::shard::{Expiry, Kind, Shard};
use crate::simd::testing::with_each_instruction_set;
use proptest::prelude::*;

/// Stretches of noise, zeros and ones, whose lengths straddle the kernels' block sizes.
fn bitmap() -> impl Strategy<Value = Vec<u8>> {
    let stretch = prop_oneof![
        prop::collection::vec(any::<u8>(), 0..20),
        prop::collection::vec(any::<u8>(), 880..1000),
        (0..1000usize).prop_map(|len| vec![0x00; len]),
        (0..1000usize).prop_map(|len| vec![0xff; len]),
    ];
    prop::collection::vec(stretch, 0..4).prop_map(|stretches| stretches.concat())
}

fn index() -> impl Strategy<Value = i64> {
    prop_oneof![-20..20i64, -3000..3000i64, -25_000..25_000i64]
}

fn shard_with(values: &[Vec<u8>]) -> Shard {
    let mut shard = empty_shard();
    for (number, value) in values.iter().enumerate() {
        let name = format!("key{number}");
        let key = shard.key(name.as_bytes());
        shard.put(Db(0), &key, Kind::String, value, Expiry::Never, 0);
    }
    shard
}

fn integer(shard: &mut Shard, line: &str) -> i64 {
    let reply = String::from_utf8(execute(shard, line, 0)).unwrap();
    reply.strip_prefix(':').unwrap().trim_end().parse().unwrap()
}

fn bit(value: &[u8], position: i64) -> bool {
    let byte = value.get(position as usize / 8).copied().unwrap_or(0);
    byte & 0x80 >> (position % 8) != 0
}

/// The positions of the bits in an inclusive range, whose indexes count `unit_bits` each.
fn positions(value: &[u8], start: i64, end: i64, unit_bits: i64) -> std::ops::Range<i64> {
    let len = value.len() as i64 * 8 / unit_bits;
    let from_left = |index: i64| {
        if index < 0 {
            (len + index).max(0)
        } else {
            index
        }
    };
    from_left(start) * unit_bits..(from_left(end) + 1).min(len) * unit_bits
}

/// One bit of the result of `BITOP`, from the first source's bit and the number of other set bits.
fn combined_bit(operation: &str, first: bool, others_set: usize, others: usize) -> bool {
    match operation {
        "AND" => first && others_set == others,
        "OR" => first || others_set > 0,
        "XOR" => first != (others_set % 2 == 1),
        "NOT" => !first,
        "DIFF" => first && others_set == 0,
        "DIFF1" => !first && others_set > 0,
        "ANDOR" => first && others_set > 0,
        "ONE" => usize::from(first) + others_set == 1,
        _ => unreachable!("{operation}"),
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]

    #[test]
    fn bitcount_and_bitpos_match_the_model(value in bitmap(), start in index(), end in index()) {
        let mut shard = shard_with(std::slice::from_ref(&value));
        let mut cases = Vec::new();
        for (start, end) in [(0, -1), (start, -1), (start, end)] {
            for (unit, unit_bits) in [("BYTE", 8), ("BIT", 1)] {
                let range = positions(&value, start, end, unit_bits);
                let count = range.clone().filter(|position| bit(&value, *position)).count();
                let is_reversed = start < 0 && end < 0 && start > end;
                let count = if is_reversed { 0 } else { count as i64 };
                cases.push((format!("BITCOUNT key0 {start} {end} {unit}"), count));
                for wanted in [false, true] {
                    let found = range.clone().find(|position| bit(&value, *position) == wanted);
                    let line = format!("BITPOS key0 {} {start} {end} {unit}", u8::from(wanted));
                    cases.push((line, found.unwrap_or(-1)));
                }
            }
        }
        with_each_instruction_set(|| {
            for (line, expected) in &cases {
                assert_eq!(integer(&mut shard, line), *expected, "{line}");
            }
        });
    }

    #[test]
    fn bitop_matches_the_model(
        operation in prop::sample::select(
            &["AND", "OR", "XOR", "NOT", "DIFF", "DIFF1", "ANDOR", "ONE"][..]
        ),
        mut sources in prop::collection::vec(bitmap(), 2..5),
    ) {
        if operation == "NOT" {
            sources.truncate(1);
        }
        let (first, others) = sources.split_first().unwrap();
        let mut expected = vec![0u8; sources.iter().map(Vec::len).max().unwrap()];
        for position in 0..expected.len() as i64 * 8 {
            let others_set = others.iter().filter(|other| bit(other, position)).count();
            if combined_bit(operation, bit(first, position), others_set, others.len()) {
                expected[position as usize / 8] |= 0x80 >> (position % 8);
            }
        }
        let keys: String = (0..sources.len()).map(|number| format!(" key{number}")).collect();
        with_each_instruction_set(|| {
            let mut shard = shard_with(&sources);
            let len = integer(&mut shard, &format!("BITOP {operation} result{keys}"));
            assert_eq!(len, expected.len() as i64);
            let result = shard.peek_key(Db(0), &shard.key(b"result"), 0);
            assert_eq!(result.map_or(&[][..], |found| found.value), expected);
        });
    }
}
