//! Tests streams against a map model, their packed encoding, and the memory freed by removals.

use super::*;
use crate::collection::snapshot_cursor::Budget;
use crate::key::Db;
use crate::storage::heap::Heap;
use proptest::prelude::*;
use std::ops::{Bound, ControlFlow};

type FieldPairs = Vec<(Vec<u8>, Vec<u8>)>;

#[derive(Clone, Debug)]
enum Step {
    /// Appends several entries, each with this offset from the last ID.
    Add(u64, u64, FieldPairs, usize),
    /// Removes the nth entry.
    Remove(usize),
    Trim(bool, usize, usize),
    Group(u8),
    /// Delivers this many entries to a consumer.
    Deliver(u8, u8, usize),
    Acknowledge(u8, usize),
    RemoveConsumer(u8, u8),
    /// Like `XSETID`, so that trimmed IDs can be reused.
    SetLast,
}

/// Few names, so that many entries share them. Values are near the varint and node size boundaries.
fn fields() -> impl Strategy<Value = FieldPairs> {
    let name =
        prop::sample::select(vec![&b"a"[..], b"b", b"", b"temperature"]).prop_map(<[u8]>::to_vec);
    let length = prop_oneof![10 => 0..12usize, 2 => 100..140usize, 1 => 4000..5000usize];
    prop::collection::vec((name, length.prop_map(|length| vec![b'v'; length])), 1..4)
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        8 => (0..3u64, 0..4u64, fields(), prop_oneof![1..4usize, 1..250usize])
            .prop_map(|(ms, seq, field_pairs, times)| Step::Add(ms, seq, field_pairs, times)),
        4 => any::<usize>().prop_map(Step::Remove),
        2 => (any::<bool>(), 0..300usize, prop_oneof![Just(usize::MAX), 0..200usize])
            .prop_map(|(rough, keep, most)| Step::Trim(rough, keep, most)),
        2 => (0..3u8).prop_map(Step::Group),
        4 => (0..3u8, 0..3u8, 0..50usize)
            .prop_map(|(group, consumer, count)| Step::Deliver(group, consumer, count)),
        3 => (0..3u8, any::<usize>()).prop_map(|(group, nth)| Step::Acknowledge(group, nth)),
        1 => (0..3u8, 0..3u8).prop_map(|(group, consumer)| Step::RemoveConsumer(group, consumer)),
        1 => Just(Step::SetLast),
    ]
}

type Model = BTreeMap<EntryId, FieldPairs>;

fn pairs(field_pairs: &FieldPairs) -> impl ExactSizeIterator<Item = (&[u8], &[u8])> + Clone {
    field_pairs
        .iter()
        .map(|(name, value)| (&name[..], &value[..]))
}

fn visited(
    stream: &Stream,
    from: EntryId,
    to: EntryId,
    order: ReadOrder,
) -> Vec<(EntryId, FieldPairs)> {
    let mut all = Vec::new();
    stream
        .entries()
        .visit(from, to, order, &mut |Entry { id, fields }| {
            all.push((
                id,
                fields
                    .map(|(name, value)| (name.to_vec(), value.to_vec()))
                    .collect(),
            ));
            ControlFlow::Continue(())
        });
    all
}

fn apply(stream: &mut Stream, model: &mut Model, limits: NodeLimits, step: Step) {
    match step {
        Step::Add(ms, seq, field_pairs, times) => {
            for _ in 0..times {
                let last = stream.last();
                let id = EntryId {
                    ms: last.ms + ms,
                    seq: if ms > 0 { seq } else { last.seq + seq + 1 },
                };
                stream.push(limits, id, pairs(&field_pairs));
                model.insert(id, field_pairs.clone());
            }
        }
        Step::Remove(nth) => {
            let id = model
                .keys()
                .nth(nth % model.len().max(1))
                .copied()
                .unwrap_or_default();
            assert_eq!(stream.remove(id), model.remove(&id).is_some());
            assert!(!stream.remove(id));
        }
        Step::Trim(is_rough, keep, most) => {
            let before = model.len();
            let keep = match model.keys().nth(keep) {
                Some(first) if most % 2 == 0 => Keep::From(*first),
                _ => Keep::Last(keep),
            };
            // Only an approximate trim has a limit.
            let (removed, cut) = stream.trim(&Trim {
                keep,
                is_rough,
                most: if is_rough { most } else { usize::MAX },
            });
            cut.iter().for_each(Stream::check);
            let due = match keep {
                Keep::Last(count) => before.saturating_sub(count),
                Keep::From(first) => model.range(..first).count(),
            };
            assert!(
                if is_rough {
                    removed <= due.min(most)
                } else {
                    removed == due
                },
                "{removed} of {due}"
            );
            (0..removed).for_each(|_| drop(model.pop_first()));
        }
        Step::Group(group) if stream.group(&[group]).is_none() => {
            stream.add_group(&[group], Group::new(EntryId::MIN, Some(0)))
        }
        Step::Group(group) => drop(stream.remove_group(&[group])),
        Step::Deliver(group, consumer, count) if stream.group(&[group]).is_some() => stream
            .edit_group(&[group], |group, reading| {
                let consumer = group
                    .find(&[consumer])
                    .unwrap_or_else(|| group.add(&[consumer], 5));
                let mut given = Vec::new();
                reading.entries.visit(
                    group.last.next().unwrap(),
                    EntryId::MAX,
                    ReadOrder::OldestFirst,
                    &mut |entry| {
                        given.push(entry.id);
                        if given.len() < count {
                            ControlFlow::Continue(())
                        } else {
                            ControlFlow::Break(())
                        }
                    },
                );
                for id in given {
                    reading.advance(group, id);
                    group.give(
                        id,
                        Pending {
                            consumer,
                            count: 1,
                            at_ms: 7,
                        },
                    );
                }
            }),
        Step::Acknowledge(group, nth) if stream.group(&[group]).is_some() => {
            stream.edit_group(&[group], |group, _| {
                let len = group.pending_len();
                let id = group
                    .pending_from(EntryId::MIN)
                    .nth(nth % len.max(1))
                    .map(|(id, _)| id);
                assert_eq!(id.is_some_and(|id| group.acknowledge(id)), len > 0);
                assert_eq!(group.pending_len(), len.saturating_sub(1));
            })
        }
        Step::RemoveConsumer(group, consumer) if stream.group(&[group]).is_some() => stream
            .edit_group(&[group], |group, _| {
                let len = group.pending_len();
                let left = group
                    .find(&[consumer])
                    .map_or(0, |consumer| group.remove(consumer));
                assert_eq!(group.pending_len(), len - left);
            }),
        Step::Deliver(..) | Step::Acknowledge(..) | Step::RemoveConsumer(..) => {}
        Step::SetLast => {
            let last = stream
                .entries()
                .last_id()
                .unwrap_or_default()
                .max(stream.last_removed());
            stream.set_last(last, None, None);
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(300))]

    #[test]
    fn stream_matches_model(
        steps in prop::collection::vec(step(), 1..40),
        entries in 0..12usize,
        bytes in prop_oneof![Just(0usize), Just(4096)]
    ) {
        let limits = NodeLimits { bytes, entries };
        let mut stream = Stream::default();
        let mut model = Model::new();
        for step in steps {
            apply(&mut stream, &mut model, limits, step);
            stream.check();
            prop_assert_eq!(stream.entries().len(), model.len());
            prop_assert_eq!(
                stream.entries().last_id(),
                model.last_key_value().map(|(id, _)| *id)
            );
        }
        let all: Vec<(EntryId, FieldPairs)> = model.clone().into_iter().collect();
        prop_assert_eq!(
            &visited(&stream, EntryId::MIN, EntryId::MAX, ReadOrder::OldestFirst),
            &all
        );
        for (from, to) in [
            (0, 1),
            (all.len() / 3, all.len() / 2),
            (all.len() / 2, all.len()),
        ] {
            let bound = |at: usize| all.get(at).map_or(EntryId::MAX, |(id, _)| *id);
            let from = bound(from);
            let to = bound(to).previous().unwrap_or_default();
            let part: Vec<_> = if from > to {
                vec![]
            } else {
                model
                    .range((Bound::Included(from), Bound::Included(to)))
                    .collect()
            };
            let part: Vec<_> = part
                .into_iter()
                .map(|(id, field_pairs)| (*id, field_pairs.clone()))
                .collect();
            prop_assert_eq!(&visited(&stream, from, to, ReadOrder::OldestFirst), &part);
            prop_assert_eq!(
                visited(&stream, from, to, ReadOrder::NewestFirst),
                part.into_iter().rev().collect::<Vec<_>>()
            );
        }
        for (id, field_pairs) in all.iter().step_by(7) {
            let found = stream.entries().get(*id).expect("the entry exists");
            prop_assert!(found.fields.eq(pairs(field_pairs)));
        }
        // The packed form does not depend on node boundaries.
        let packed = stream.pack(ConsumerTimes::Included);
        let again =
            Stream::unpack(&packed, NodeLimits::default()).expect("the stream was just packed");
        again.check();
        prop_assert_eq!(again.pack(ConsumerTimes::Included), packed);
        while stream.free_some(50) > 0 {
            stream.check();
        }
        prop_assert_eq!((stream.weight(), stream.entries().bytes()), (0, 0));
    }

    #[test]
    fn snapshot_has_contents_at_its_start(
        first in prop::collection::vec(step(), 1..30),
        then in prop::collection::vec((step(), 0..4usize), 0..80),
        len in 1..60usize,
        entries in 1..12usize,
        finishes: bool
    ) {
        let limits = NodeLimits {
            bytes: 4096,
            entries,
        };
        let mut stream = Stream::default();
        let mut model = Model::new();
        first
            .into_iter()
            .for_each(|step| apply(&mut stream, &mut model, limits, step));
        if stream.is_longer_than(0, 0) {
            let expected = stream.pack(ConsumerTimes::Included);
            stream.begin_snapshot();
            let mut left = Stream::default();
            let mut rest = None;
            let mut changes = then.into_iter();
            while rest.is_none_or(|rest: StreamRest| !rest.is_over()) {
                let parts = match changes.next() {
                    Some((change, parts)) => {
                        apply(&mut stream, &mut model, limits, change);
                        stream.check();
                        parts
                    }
                    None if finishes => 1,
                    None => break,
                };
                for _ in 0..parts {
                    let Some(part) = stream.emit_next(Budget { len, bytes: 1000 }) else {
                        continue;
                    };
                    prop_assert!(
                        rest.is_none_or(|before| part.rest < before),
                        "{:?} after {:?}",
                        part.rest,
                        rest
                    );
                    prop_assert!(
                        left.append_part(&part.packed, NodeLimits::default())
                            .is_some()
                    );
                    left.check();
                    rest = Some(part.rest);
                    if part.rest.is_over() {
                        break;
                    }
                }
            }
            if rest.is_some_and(|rest| rest.is_over()) {
                prop_assert_eq!(left.pack(ConsumerTimes::Included), expected);
            }
            let mut garbage = stream.end_snapshot().expect("a snapshot was in progress");
            while garbage.free_some(20) > 0 {}
            prop_assert_eq!(
                (
                    garbage.weight(),
                    garbage.entries().bytes(),
                    garbage.group_bytes
                ),
                (0, 0, 0)
            );
        }
        stream.check();
        prop_assert_eq!(stream.entries().len(), model.len());
    }

    #[test]
    fn malformed_bytes_are_rejected(
        steps in prop::collection::vec(step(), 1..6),
        at: usize,
        bit in 0..8u32
    ) {
        let mut stream = Stream::default();
        let mut model = Model::new();
        steps
            .into_iter()
            .for_each(|step| apply(&mut stream, &mut model, NodeLimits::default(), step));
        let packed = stream.pack(ConsumerTimes::Included);
        prop_assert!(
            Stream::unpack(&packed[..at % packed.len()], NodeLimits::default()).is_none(),
            "truncated"
        );
        prop_assert!(
            Stream::unpack(&[&packed[..], b"\0"].concat(), NodeLimits::default()).is_none(),
            "trailing bytes"
        );
        let mut other = packed.clone();
        other[at % packed.len()] ^= 1 << bit;
        // Anything that still decodes is canonical.
        if let Some(stream) = Stream::unpack(&other, NodeLimits::default()) {
            stream.check();
            prop_assert_eq!(stream.pack(ConsumerTimes::Included), other);
        }
    }
}

#[test]
fn packed_layout_is_stable() {
    let mut stream = Stream::default();
    for (ms, value) in [(5, b"x"), (5, b"y"), (7, b"z")] {
        let id = EntryId {
            ms,
            seq: stream.last().seq + 1,
        };
        stream.push(
            NodeLimits::default(),
            id,
            [(&b"f"[..], &value[..])].into_iter(),
        );
    }
    stream.remove(EntryId { ms: 5, seq: 2 });
    stream.add_group(b"g", Group::new(EntryId { ms: 5, seq: 1 }, Some(1)));
    stream.edit_group(b"g", |group, _| {
        let consumer = group.add(b"c", 9);
        group.give(
            EntryId { ms: 5, seq: 1 },
            Pending {
                consumer,
                count: 2,
                at_ms: 8,
            },
        );
    });
    assert_eq!(
        stream.pack(ConsumerTimes::Included),
        b"\x02\x07\x03\x03\x05\x02\x05\x01\x01\x01f\x01x\x02\x03\x00\x01z\x01\x01g\x05\x01\x02\x01\
          \x01c\x09\x00\x01\x05\x01\x00\x08\x02"
    );
}

#[test]
fn a_large_entry_takes_little_more_than_its_size() {
    let value = vec![b'x'; 1 << 20];
    let mut stream = Stream::default();
    stream.push(
        NodeLimits::default(),
        EntryId { ms: 1, seq: 1 },
        [(&b"field"[..], &value[..])].into_iter(),
    );
    let overhead_bytes = stream.bytes() - value.len();
    assert!(overhead_bytes < 1000, "{overhead_bytes} bytes");
}

#[test]
fn tiny_stream_is_small_and_removals_free_memory() {
    let mut stream = Stream::default();
    stream.push(
        NodeLimits::default(),
        EntryId { ms: 1, seq: 1 },
        [(&b"field"[..], &b"value"[..])].into_iter(),
    );
    assert!(stream.bytes() < 700, "{} bytes", stream.bytes());
    let mut shard = crate::shard::Shard::new(crate::shard::ShardConfig {
        key_seed: crate::KeySeed::new(1),
        chance_seed: 1,
        db_count: 1,
    });
    let before = shard.used_bytes();
    let db = Db(0);
    let key = shard.key(b"stream");
    let found = shard.start_stream(db, &key, 1);
    for ms in 1..20_000 {
        shard.edit_stream(db, &key, found, |stream| {
            stream.push(
                NodeLimits::default(),
                EntryId { ms, seq: 0 },
                [(&b"f"[..], &b"v"[..])].into_iter(),
            )
        });
    }
    shard.check();
    let cut = shard.edit_stream(db, &key, found, |stream| {
        stream
            .trim(&Trim {
                keep: Keep::Last(5),
                is_rough: false,
                most: usize::MAX,
            })
            .1
    });
    shard.free_stream_part_later(cut.expect("a large trim is freed later"));
    shard.check();
    shard.delete(db, &key, 1);
    while shard.larges().has_pending_free() {
        shard.free_pending_larges(100);
        shard.check();
    }
    assert_eq!(
        shard.memory().directories,
        shard.memory().directories.min(before + 4096)
    );
    let _ = Heap::new();
}
