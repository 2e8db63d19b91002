//! Tests that the generic code handles an extension type, in both forms.

use super::*;
use crate::collection::WrongKind;
use crate::command::{COMMANDS_BY_NUMBER, Call, Command, Handler, Resolved, keys_of, resolve};
use crate::key::{Db, Key, KeySeed};
use crate::rdb::{self, Binding, Entry, Item, Leaf, OtherKind, Reader, Value};
use crate::savepoint::Savepoint;
use crate::shard::{Deadline, Expiry, Shard, ShardConfig};
use crate::snapshot::{SnapshotItem, Step, Tally};
use crate::storage::record::Tag;
use crate::value::{Large, Type};
use store::FeatureLevel;
use wire::{Args, Proto, Reply, Span};

const DB: Db = Db(0);
const NOW: u64 = 1_000;
/// One packed value, and one large enough that a collection would be snapshotted in parts.
const VALUES: [&[u8]; 2] = [b"abc", &[b'x'; 1_000]];

/// Appends samples, as a command handler would.
fn append(
    shard: &mut Shard,
    db: Db,
    key: &Key<'_>,
    values: &[u8],
    now: u64,
) -> Result<(), WrongKind> {
    let found = shard.locate_live(db, key, now).map(|(_, handle)| handle);
    if found.is_some_and(|handle| Type::of(shard.record(handle)) != Type::Samples) {
        return Err(WrongKind);
    }
    let in_place = shard.change_large(
        db,
        key,
        found,
        Tag::EXTENSION.with_large(true),
        now,
        |large, heap| {
            let Large::Samples(samples) = large else {
                unreachable!("the type was checked")
            };
            samples.undo.record(|| samples.values.len());
            samples.values.extend(values);
            heap.note_directory(0, values.len());
            ((), true)
        },
    );
    if in_place.is_none() {
        let old = shard
            .stored(db, key, now)
            .map(Stored::packed)
            .unwrap_or_default();
        let packed = [&old, values].concat();
        shard.put_value(db, key, (Type::Samples, packed.into()), Expiry::Keep, now);
    }
    Ok(())
}

fn new_shard() -> Shard {
    Shard::new(ShardConfig {
        key_seed: KeySeed::new(1),
        chance_seed: 2,
        db_count: 2,
    })
}

/// A shard with these samples under the key `k`.
fn shard_with(values: &[u8]) -> Shard {
    let mut shard = new_shard();
    add(&mut shard, values);
    shard
}

fn add(shard: &mut Shard, values: &[u8]) {
    append(shard, DB, &shard.key(b"k"), values, NOW).unwrap();
    shard.check();
}

fn read(shard: &Shard, key: &[u8]) -> Option<Vec<u8>> {
    let value = shard.stored(DB, &shard.key(key), NOW)?;
    assert_eq!(value.value_type(), Type::Samples);
    Some(value.packed().into_owned())
}

fn with_request<T>(
    arguments: &[impl AsRef<[u8]>],
    work: impl FnOnce(&Command, Args<'_>) -> T,
) -> T {
    let mut bytes = Vec::new();
    let mut spans = Vec::new();
    for argument in arguments {
        spans.push(Span {
            start: bytes.len() as u32,
            len: argument.as_ref().len() as u32,
        });
        bytes.extend_from_slice(argument.as_ref());
    }
    let args = Args::new(&bytes, &spans);
    let Resolved::Command(number) = resolve(args) else {
        panic!("not a valid request")
    };
    work(COMMANDS_BY_NUMBER[usize::from(number)], args)
}

fn send(shard: &mut Shard, arguments: &[impl AsRef<[u8]>]) -> String {
    with_request(arguments, |command, args| {
        let Handler::Shard(handler) = command.handler else {
            panic!("not a shard command")
        };
        let key = shard.key(
            keys_of(command, args)
                .next()
                .map_or(b"", |index| args.get(index)),
        );
        let mut reply = Vec::new();
        handler(
            shard,
            &mut Call {
                args,
                key,
                db: DB,
                now: NOW,
                reply: Reply::new(&mut reply, Proto::Resp2),
            },
        );
        shard.check();
        String::from_utf8_lossy(&reply)
            .replace("\r\n", " ")
            .trim_end()
            .to_string()
    })
}

fn run(shard: &mut Shard, line: &str) -> String {
    send(shard, &line.split(' ').collect::<Vec<_>>())
}

/// Snapshots the partition of `k`, and calls `meanwhile` before the first step.
fn snapshot(shard: &mut Shard, meanwhile: impl FnOnce(&mut Shard)) -> Vec<u8> {
    let mut items = Vec::new();
    let partition = shard.key(b"k").partition();
    shard.snapshot_begin(partition, NOW);
    meanwhile(shard);
    loop {
        if let Step::Done { count, digest } = shard.snapshot_step(1, 1, &mut items) {
            SnapshotItem::SectionEnd {
                partition: partition.0,
                count,
                digest,
            }
            .encode(&mut items);
            return items;
        }
    }
}

#[test]
fn every_type_has_its_own_codes() {
    let module = |value_type: &Type| crate::value::with_type!(value_type, T => T::RDB_MODULE);
    for value_type in Type::ALL {
        let tag = value_type.tag();
        let code = value_type.extension_code();
        assert_eq!(Type::with_code(tag, code), Some(*value_type));
        assert_eq!(
            (code.is_some(), module(value_type).is_some()),
            (tag.is_extension(), tag.is_extension()),
            "{value_type:?}"
        );
        assert!(
            matches!(code, None | Some(1 | 2 | 300)) || value_type.level() > FeatureLevel::OLDEST,
            "the previous release does not know {value_type:?}"
        );
        assert!(
            code.is_none()
                || Type::ALL
                    .iter()
                    .filter(|other| module(other) == module(value_type))
                    .count()
                    == 1,
            "{value_type:?}"
        );
    }
}

#[test]
fn record_layout_is_stable_and_validated() {
    let mut shard = shard_with(b"abc");
    let key = shard.key(b"k");
    shard.set_access(DB, &key, 0);
    assert_eq!(
        shard.export(DB, &key, NOW).unwrap(),
        b"\x06\0\0\0\x01\x05k\xAC\x02abc"
    );
    for (record, why) in [
        (&b"\x06\0\0\0\x01\x05k\xAD\x02abc"[..], "unknown code"),
        (b"\x06\0\0\0\x01\x05k\xAC\x82\0ab", "overlong code"),
        (b"\x06\0\0\0\x01\x00k", "no code"),
        (b"\x06\0\0\0\x01\x02k\xAC\x02", "invalid value"),
        (b"\x0E\0\0\0\x01\x06k\xAC\x02\0\0\0\0", "large"),
        (b"\x86\0\0\0\x01\x05k\xAC\x02abc", "field TTLs"),
    ] {
        assert!(shard.import(DB, &key, record, NOW).is_err(), "{why}");
    }
}

#[test]
fn type_encoding_and_size_are_reported() {
    for (values, encoding) in VALUES.into_iter().zip(["$6 packed", "$6 vector"]) {
        let mut shard = shard_with(values);
        run(&mut shard, "xadd s 1 f v");
        assert_eq!(
            ["type k", "type s"].map(|line| run(&mut shard, line)),
            ["+samples", "+stream"]
        );
        assert_eq!(
            run(&mut shard, "scan 0 count 1000 type SAMPLES"),
            "*2 $1 0 *1 $1 k"
        );
        assert_eq!(
            run(&mut shard, "scan 0 count 1000 type stream"),
            "*2 $1 0 *1 $1 s"
        );
        assert_eq!(run(&mut shard, "object encoding k"), encoding);
        let bytes = shard
            .inspect(DB, &shard.key(b"k"), NOW)
            .unwrap()
            .memory_bytes;
        assert!(
            (values.len()..values.len() + 64).contains(&bytes),
            "{bytes}"
        );
    }
}

#[test]
fn commands_of_other_types_reject_it() {
    let lines = "get k,append k x,setbit k 0 1,pfadd k a,llen k,rpush k a,sadd k a,sinter k,hset k \
        f v,hexpire k 1 fields 1 f,zadd k 1 a,zunion 1 k,geopos k a,sort k,xlen k,xadd k * f \
        v,xread streams k 0,xinfo stream k,xgroup create k g 0 mkstream,xsetid k 1";
    for values in VALUES {
        let mut shard = shard_with(values);
        for line in lines.split(',') {
            assert!(run(&mut shard, line).starts_with("-WRONGTYPE"), "{line}");
        }
        assert_eq!(read(&shard, b"k").unwrap(), values);
        run(&mut shard, "xadd s 1 f v");
        let stream = shard.key(b"s");
        assert_eq!(append(&mut shard, DB, &stream, b"a", NOW), Err(WrongKind));
    }
}

#[test]
fn copies_and_renames_keep_the_value() {
    for values in VALUES {
        let mut shard = shard_with(values);
        let mut other = new_shard();
        assert_eq!(
            ["copy k a", "rename a b", "pexpire b 5"].map(|line| run(&mut shard, line)),
            [":1", "+OK", ":1"]
        );
        assert_eq!(read(&shard, b"b").unwrap(), values);

        // Across shards, a command gets an excerpt, and a large value follows it.
        let key = shard.key(b"k");
        let excerpt = with_request(&["rename", "k", "z"], |command, args| {
            shard.excerpt(command, args, DB, &key, NOW)
        })
        .unwrap();
        other.put_excerpt(DB, &key, &excerpt, NOW);
        if excerpt.is_deferred() {
            let placeholder = other.export(DB, &key, NOW).unwrap();
            assert_eq!(
                other.carry_from(&mut shard, [(DB, key); 2], &placeholder, true, NOW),
                0
            );
        }
        shard.delete(DB, &key, NOW);
        assert_eq!(read(&other, b"k").unwrap(), values);
        [shard, other].iter().for_each(Shard::check);
    }
}

#[test]
fn snapshot_holds_the_value_at_its_start() {
    for (values, is_changed) in VALUES
        .into_iter()
        .flat_map(|values| [(values, false), (values, true)])
    {
        let mut shard = shard_with(values);
        let mut loaded = new_shard();
        let mut tally = Tally::default();
        let digest = shard.digest(DB, NOW);
        let items = snapshot(&mut shard, |shard| {
            if is_changed {
                add(shard, b"later");
            }
        });
        let mut rest = &items[..];
        while let Some(item) = SnapshotItem::take(&mut rest).unwrap() {
            tally
                .add(&item)
                .unwrap()
                .iter()
                .for_each(|record| loaded.load(record, None, NOW).unwrap());
        }
        loaded.check();
        assert_eq!(
            (read(&loaded, b"k").unwrap(), loaded.digest(DB, NOW)),
            (values.to_vec(), digest)
        );
        assert_eq!(shard.digest(DB, NOW) != digest, is_changed);
    }
}

#[test]
fn rewritten_commands_restore_it() {
    for values in VALUES {
        let mut shard = shard_with(values);
        let mut replica = new_shard();
        let key = shard.key(b"k");
        shard.set_deadline(DB, &key, Some(Deadline(5_000)), NOW);
        shard.remake(DB, &key, NOW, &mut |arguments| {
            assert_eq!(send(&mut replica, arguments), "+OK")
        });
        replica.reload(NOW).unwrap();
        assert_eq!(
            (read(&replica, b"k").unwrap(), replica.digest(DB, NOW)),
            (values.to_vec(), shard.digest(DB, NOW))
        );
    }
}

#[test]
fn rdb_encoding_is_a_module_value() {
    let mut shard = shard_with(b"abc");
    let mut payload = Vec::new();
    let mut leaf = Leaf::default();
    let mut file = Vec::new();
    shard.encode_value(DB, &shard.key(b"k"), NOW, &mut payload);
    let body = b"\x07\x81\xB1\xA9\xA9\x95\xEB\x3E\xB4\x00\x05\x03abc\x00";
    assert!(payload.starts_with(body) && rdb::decode(&payload).is_err());
    let is_accepted = |body: &[u8]| {
        let payload = [body, b"\x09\0"].concat();
        rdb::decode_packed(&[&payload[..], &rdb::crc64(&payload).to_le_bytes()].concat()).is_ok()
    };
    assert!(is_accepted(body) && (0..body.len()).all(|len| !is_accepted(&body[..len])));
    assert!(
        !is_accepted(&[&body[..11], b"\0\0"].concat()),
        "an invalid value"
    );
    assert!(
        !is_accepted(&[&body[..9], b"\x01", &body[10..]].concat()),
        "another module"
    );

    leaf.add(&snapshot(&mut shard, |_| {})).unwrap();
    let mut binding = Binding::begin(&[], &mut file);
    binding.add(&leaf.take(), &mut file);
    binding.end(&mut file);
    let mut reader = Reader::begin(&file[..]).unwrap();
    std::assert_matches!(
        reader.next(),
        Ok(Item::Key(Entry {
            key: b"k",
            value: Value::Other(OtherKind::Module),
            ..
        }))
    );
    std::assert_matches!(reader.next(), Ok(Item::End));
}

#[test]
fn reader_skips_module_values_that_it_cannot_restore() {
    let id = b"\x81\xB1\xA9\xA9\x95\xEB\x3E\xB4\x00";
    for data in [
        &b"\0"[..],
        b"\x05\0\0",
        b"\x02\x01\0",
        b"\x05\x01a\x05\x01b\0",
        b"\x02\x01\x05\x01a\0",
    ] {
        let file = [&b"REDIS0009\x07\x01k"[..], id, data, b"\xFF", &[0; 8]].concat();
        let mut reader = Reader::begin(&file[..]).unwrap();
        std::assert_matches!(
            reader.next(),
            Ok(Item::Key(Entry {
                value: Value::Other(OtherKind::Module),
                ..
            }))
        );
        std::assert_matches!(reader.next(), Ok(Item::End));
    }
}

#[test]
fn restore_obeys_the_feature_level() {
    let shard = shard_with(b"abc");
    let mut target = new_shard();
    let mut payload = Vec::new();
    shard.encode_value(DB, &shard.key(b"k"), NOW, &mut payload);
    let request = [&b"RESTORE"[..], b"k", b"0", &payload];
    let required = FeatureLevel::OLDEST;
    target.stores().level().set(FeatureLevel(required.0 - 1));
    assert!(send(&mut target, &request).starts_with("-UPGRADE") && read(&target, b"k").is_none());
    target.stores().level().set(required);
    assert_eq!(send(&mut target, &request), "+OK");
}

#[test]
fn savepoint_reverts_changes() {
    for (values, is_deleted) in VALUES
        .into_iter()
        .flat_map(|values| [(values, false), (values, true)])
    {
        let mut shard = shard_with(values);
        let mut savepoint = Savepoint::new(&shard);
        with_request(&["del", "k"], |command, args| {
            savepoint.prepare(&mut shard, command, args, DB, NOW)
        });
        add(&mut shard, b"more than fits in a record");
        add(&mut shard, b"and more");
        if is_deleted {
            run(&mut shard, "del k");
        }
        savepoint.roll_back(&mut shard, NOW);
        shard.check();
        assert_eq!(read(&shard, b"k").unwrap(), values);
    }
}

#[test]
fn large_value_is_freed_incrementally() {
    for line in ["del k", "set k v", "pexpire k 1", "flushall"] {
        let mut shard = shard_with(VALUES[1]);
        shard.defrag_begin();
        while shard.defrag_step(10) {}
        run(&mut shard, line);
        let mut ticks = 0;
        while shard.tick(NOW + 10_000, 100) > 0
            || shard.backlog() > 0
            || shard.next_deadline() == Some(Deadline(0))
        {
            shard.check();
            ticks += 1;
        }
        assert!(ticks >= 10, "{line}: {ticks}");
        assert_eq!(
            (shard.removed_large_now(), shard.larges().directory_bytes()),
            (0, 0),
            "{line}"
        );
    }
}
