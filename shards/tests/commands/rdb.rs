//! RDB file tests: files from Redis and Valkey, constructed encodings, truncated and corrupt files,
//! and our own output.

use proptest::prelude::*;
use shards::Kind;
use shards::rdb::{
    Collection, Entry, Item, OtherKind, Position, ReadError, Reader, Value, Writer, crc64,
};
use std::collections::BTreeMap;
use std::io::{BufReader, Read};

/// Every value type that Redis 7.0.15 writes, in three databases, saved under an LFU eviction
/// policy.
const REDIS_7_0: &[u8] = include_bytes!("../dumps/redis-7.0.15.rdb");

/// RDB version 11, with the stream and set encodings of Redis 7.2, from a Valkey build between 8.0
/// and 8.1.
const VALKEY_8: &[u8] = include_bytes!("../dumps/valkey-8.rdb");

/// A decoded key: database, key, value or reason for skipping it, and expiry time.
type DecodedKey = (u32, Vec<u8>, Result<Vec<u8>, OtherKind>, Option<u64>);

#[derive(Debug, Default, PartialEq, Eq)]
struct Contents {
    keys: Vec<DecodedKey>,
    about: Vec<(Vec<u8>, Vec<u8>)>,
    libraries: Vec<Vec<u8>>,
    module_data: usize,
}

impl Contents {
    fn take(&mut self, item: Item<'_>) -> bool {
        match item {
            Item::About { name, value } => self.about.push((name.to_vec(), value.to_vec())),
            Item::Sizes { .. } => {}
            Item::Key(Entry {
                db,
                key,
                value,
                expires_at_ms,
            }) => {
                let value = match value {
                    Value::String(text) => Ok(text.to_vec()),
                    Value::Item(item) => Ok(item.text.to_vec()),
                    Value::Collection(collection) => Ok(describe(collection)),
                    Value::Json(document) => Ok(document.dump()),
                    Value::Bloom(filter) => Ok(filter.dump()),
                    Value::Other(kind) => Err(kind),
                };
                self.keys.push((db, key.to_vec(), value, expires_at_ms));
            }
            Item::Library(code) => self.libraries.push(code.to_vec()),
            Item::ModuleData => self.module_data += 1,
            Item::End => return false,
        }
        true
    }
}

/// Formats a collection's type, length and elements. Sets and hashes are sorted.
fn describe(collection: Collection<'_>) -> Vec<u8> {
    let mut elements: Vec<Vec<u8>> = match collection.kind() {
        Kind::Stream => {
            let mut entries = Vec::new();
            collection.visit_entries(&mut |id, fields| {
                let fields: Vec<Vec<u8>> = fields
                    .map(|(name, value)| [name, b"=", value].concat())
                    .collect();
                entries.push([id.text().as_bytes(), b"(", &fields.join(&b' '), b")"].concat());
            });
            entries
        }
        Kind::SortedSet => collection
            .scored()
            .map(|(member, score)| [member, format!("={score}").as_bytes()].concat())
            .collect(),
        Kind::Hash => collection
            .pairs()
            .map(|(field, value)| [field, b"=", value].concat())
            .collect(),
        _ => collection.elements().map(<[u8]>::to_vec).collect(),
    };
    assert_eq!(elements.len(), collection.len());
    if matches!(collection.kind(), Kind::Set | Kind::Hash) {
        elements.sort();
    }
    [
        format!("{:?} {}: ", collection.kind(), collection.len()).into_bytes(),
        elements.join(&b' '),
    ]
    .concat()
}

fn read(bytes: &[u8]) -> Result<Contents, ReadError> {
    let mut reader = Reader::begin(bytes)?;
    let mut contents = Contents::default();
    while contents.take(reader.next()?) {}
    assert!(reader.has_ended());
    assert_eq!(reader.next()?, Item::End);
    assert!(
        reader.into_input().is_empty(),
        "the reader must consume the whole file"
    );
    Ok(contents)
}

fn file(magic: &str, body: &[u8]) -> Vec<u8> {
    let mut bytes = [magic.as_bytes(), body, &[255]].concat();
    let checksum = crc64(&bytes);
    bytes.extend_from_slice(&checksum.to_le_bytes());
    bytes
}

#[test]
fn reads_every_redis_7_type() {
    let contents = read(REDIS_7_0).unwrap();
    let by_name: BTreeMap<&[u8], &DecodedKey> = contents
        .keys
        .iter()
        .map(|found| (found.1.as_slice(), found))
        .collect();
    assert_eq!(by_name.len(), 21);
    let is = |name: &[u8], db: u32, value: Result<&[u8], OtherKind>, expires_at_ms: Option<u64>| {
        let found = by_name[name];
        assert_eq!(
            (
                found.0,
                found.2.as_ref().map(Vec::as_slice).map_err(|kind| *kind),
                found.3
            ),
            (db, value, expires_at_ms)
        );
    };
    is(b"greeting", 0, Ok(b"hello"), None);
    is(b"number", 0, Ok(b"42"), None);
    is(b"negative", 0, Ok(b"-70000"), None);
    is(b"binary", 0, Ok(b"a\nb\x01c"), None);
    is(b"packed", 0, Ok("abc".repeat(100).as_bytes()), None);
    is(b"lasting", 0, Ok(b"v"), Some(4_102_444_800_000));
    is(b"third", 3, Ok(b"3"), None);
    is(b"l", 15, Ok(b"List 1: x"), None);
    is(
        b"stream",
        0,
        Ok(b"Stream 2: 1-1(a=1) 3-0(c=3)"),
        Some(4_102_444_800_000),
    );
    for (name, value) in [
        ("smalllist", "List 3: a b 3"),
        ("tinylist", "List 9: 1 2 3 4 5 6 7 8 9"),
        ("plainlist", &format!("List 1: {}", "y".repeat(20_000))),
        ("intset", "Set 3: 1 2 300"),
        ("textset", "Set 3: a b c"),
        ("packedzset", "SortedSet 3: a=1 b=2.5 c=inf"),
        ("bigzset", "SortedSet 4: d=-inf a=1 b=2.5 c=inf"),
        ("packedhash", "Hash 2: a=1 b=2"),
        ("bighash", "Hash 3: a=1 b=2 c=3"),
    ] {
        is(name.as_bytes(), 0, Ok(value.as_bytes()), None);
    }
    let long = by_name[&b"biglist"[..]].2.as_ref().unwrap();
    assert!(
        long.starts_with(b"List 4040: 1 ") && long.ends_with(&b"x".repeat(80)),
        "{}",
        long[..100].escape_ascii()
    );
    assert_eq!((contents.libraries.len(), contents.module_data), (1, 0));
    assert!(
        contents.libraries[0].starts_with(b"#!lua name="),
        "{}",
        contents.libraries[0].escape_ascii()
    );
    assert!(
        contents
            .about
            .contains(&(b"redis-ver".to_vec(), b"7.0.15".to_vec()))
    );
}

#[test]
fn reads_valkey_version_11() {
    let contents = read(VALKEY_8).unwrap();
    let others = contents
        .keys
        .iter()
        .filter(|found| found.2.is_err())
        .count();
    assert_eq!(
        (contents.keys.len(), others, contents.libraries.len()),
        (11, 0, 1)
    );
    let holds = |db, key: &[u8], value: Result<&[u8], OtherKind>, expires_at_ms| {
        assert!(
            contents
                .keys
                .contains(&(db, key.to_vec(), value.map(<[u8]>::to_vec), expires_at_ms)),
            "{}",
            key.escape_ascii()
        );
    };
    holds(0, b"lasting", Ok(b"v"), Some(4_102_444_800_000));
    holds(7, b"seventh", Ok(b"7"), None);
    holds(0, b"stream", Ok(b"Stream 1: 1-1(a=1)"), None);
    holds(0, b"packedset", Ok(b"Set 2: a b"), None);
}

#[test]
fn skips_empty_and_module_values() {
    let cases: Vec<(&str, u8, Vec<u8>, OtherKind)> = vec![
        ("REDIS0009", 1, b"\x00".to_vec(), OtherKind::EmptyCollection),
        (
            "REDIS0009",
            16,
            b"\x07\x07\0\0\0\0\0\xff".to_vec(),
            OtherKind::EmptyCollection,
        ),
        (
            "REDIS0009",
            7,
            b"\x81\x00\x01\x02\x03\x04\x05\x06\x07\x01\x05\x02\x41\x01\x03....\x04........\x05\x03a\
              bc\x00".to_vec(),
            OtherKind::Module,
        ),
    ];
    for (magic, number, value, kind) in cases {
        // Finding the next key shows that the value was skipped exactly.
        let body = [&[number, 1, b'k'][..], &value, b"\x00\x05after\x01!"].concat();
        let contents =
            read(&file(magic, &body)).unwrap_or_else(|error| panic!("{magic} {number}: {error}"));
        assert_eq!(
            contents.keys,
            [
                (0, b"k".to_vec(), Err(kind), None),
                (0, b"after".to_vec(), Ok(b"!".to_vec()), None)
            ],
            "{magic} {number}"
        );
    }
}

#[test]
fn reads_collections_of_other_versions() {
    let cases: [(&str, u8, &[u8], &str); 16] = [
        ("REDIS0005", 1, b"\x02\x01a\xc0\x05", "List 2: a 5"),
        (
            "REDIS0009",
            10,
            b"\x0d\x0d\0\0\0\x0a\0\0\0\x01\0\0\xf2\xff",
            "List 1: 1",
        ),
        (
            "REDIS0009",
            14,
            b"\x02\x0d\x0d\0\0\0\x0a\0\0\0\x01\0\0\xf2\xff\x0e\x0e\0\0\0\x0a\0\0\0\x01\0\0\x01b\
              \xff",
            "List 2: 1 b",
        ),
        ("REDIS0005", 2, b"\x02\x01a\xc0\x05", "Set 2: 5 a"),
        (
            "REDIS0006",
            3,
            b"\x03\x01a\x031.5\x01c\xfe\x01d\xff",
            "SortedSet 3: d=-inf a=1.5 c=inf",
        ),
        (
            "REDIS0008",
            5,
            b"\x01\x01a\0\0\0\0\0\0\xf8\x3f",
            "SortedSet 1: a=1.5",
        ),
        (
            "REDIS0009",
            12,
            b"\x10\x10\0\0\0\x0d\0\0\0\x02\0\0\x01a\x03\xf2\xff",
            "SortedSet 1: a=1",
        ),
        (
            "REDIS0006",
            9,
            b"\x08\x01\x01f\x01\x01v\0\xff",
            "Hash 1: f=v",
        ),
        ("REDIS0006", 4, b"\x01\x01f\x01v", "Hash 1: f=v"),
        (
            "REDIS0009",
            13,
            b"\x10\x10\0\0\0\x0d\0\0\0\x02\0\0\x01a\x03\xf2\xff",
            "Hash 1: a=1",
        ),
        ("REDIS0012", 22, b"\x01\x05\x01f\x01v", "Hash 1: f=v"),
        (
            "REDIS0012",
            23,
            b"\x0e\x0e\0\0\0\x03\0\x81f\x02\x07\x01\x05\x01\xff",
            "Hash 1: f=7",
        ),
        (
            "REDIS0012",
            24,
            b"\x01\x02\x03\x04\x05\0\0\0\x02\x00\x01f\x01v\x05\x01g\x01w",
            "Hash 2: f=v g=w",
        ),
        (
            "REDIS0012",
            25,
            b"\x05\0\0\0\0\0\0\0\x0e\x0e\0\0\0\x03\0\x81f\x02\x07\x01\x05\x01\xff",
            "Hash 1: f=7",
        ),
        (
            "VALKEY080",
            22,
            b"\x02\x01f\x01v\xff\xff\xff\xff\xff\xff\xff\xff\x01g\x01w\x01\x02\x03\x04\x05\0\0\0",
            "Hash 2: f=v g=w",
        ),
        (
            "VALKEY080",
            20,
            b"\x0c\x0c\0\0\0\x02\0\x81a\x02\x07\x01\xff",
            "Set 2: 7 a",
        ),
    ];
    for (magic, number, value, expected) in cases {
        let body = [&[number, 1, b'k'][..], value, b"\x00\x05after\x01!"].concat();
        let contents =
            read(&file(magic, &body)).unwrap_or_else(|error| panic!("{magic} {number}: {error}"));
        assert_eq!(
            contents.keys,
            [
                (0, b"k".to_vec(), Ok(expected.as_bytes().to_vec()), None),
                (0, b"after".to_vec(), Ok(b"!".to_vec()), None)
            ],
            "{magic} {number}"
        );
        // Removing the value's last byte must cause an error.
        let short = [&[number, 1, b'k'][..], &value[..value.len() - 1]].concat();
        std::assert_matches!(
            read(&file(magic, &short)),
            Err(ReadError::Ended { .. } | ReadError::Damaged { .. }),
            "{magic} {number}"
        );
    }
}

#[test]
fn hash_templates_are_read_as_hashes() {
    let template = b"\xf2\x07\x02\x01a\x01b";
    let names_in_listpack = b"\x00\x0d\x0d\0\0\0\x02\0\x81a\x02\x81b\x02\xff";
    let names_in_strings = b"\x01\x02\x01a\x01b";
    let values_in_listpack = b"\x0e\x0e\0\0\0\x03\0\x07\x01\x01\x01\x81x\x02\xff";
    let values_in_strings = b"\xc0\x01\x01x";
    let cases: [(u8, &[u8], &[u8]); 6] = [
        (29, names_in_listpack, values_in_listpack),
        (29, names_in_strings, values_in_listpack),
        (30, b"", values_in_listpack),
        (31, names_in_listpack, values_in_strings),
        (31, names_in_strings, values_in_strings),
        (32, b"\x07", values_in_strings),
    ];
    for (number, names, values) in cases {
        let key = [&[number, 1, b'k'], names, values].concat();
        let bytes = file("REDIS0015", &[&template[..], &key].concat());
        let expected = (0, b"k".to_vec(), Ok(b"Hash 2: a=1 b=x".to_vec()), None);
        assert_eq!(read(&bytes).unwrap().keys, [expected], "{number}");

        let has_own_names = matches!(number, 29 | 31);
        assert_eq!(read(&file("REDIS0015", &key)).is_ok(), has_own_names);
        for length in 0..bytes.len() {
            assert!(read(&bytes[..length]).is_err(), "{number} {length}");
        }
    }
    let one_name = b"\xf2\x07\x01\x01a\x1e\x01k";
    assert!(
        read(&file(
            "REDIS0015",
            &[&one_name[..], values_in_listpack].concat()
        ))
        .is_err()
    );
}

#[test]
fn handles_metadata_opcodes() {
    let body = [
        &b"\xfa\x04name\x05value"[..],
        b"\xf7\x81\x00\x01\x02\x03\x04\x05\x06\x07\x02\x02\x05\x01x\x00",
        b"\xf5\x03lua",
        b"\xf3\x03job\x02\x00\x05\x06\x07",
        b"\xfe\x03\xfb\x01\x01\xf4\x40\x64\x01\x00",
        b"\xfd\x01\x00\x00\x00\xf9\xff\x00\x01a\x01b",
        b"\xfc\xe8\x03\x00\x00\x00\x00\x00\x00\xf8\x05\x00\x01c\x01d",
        b"\xfc\xff\xff\xff\xff\xff\xff\xff\xff\x00\x01e\x01f",
        b"\x00\x01g\x01h",
    ]
    .concat();
    let contents = read(&file("VALKEY080", &body)).unwrap();
    let key = |key: &[u8], value: &[u8], expires_at_ms| {
        (3, key.to_vec(), Ok(value.to_vec()), expires_at_ms)
    };
    // An expiry time applies only to the next key. A negative one becomes zero.
    assert_eq!(
        contents.keys,
        [
            key(b"a", b"b", Some(1000)),
            key(b"c", b"d", Some(1000)),
            key(b"e", b"f", Some(0)),
            key(b"g", b"h", None)
        ]
    );
    assert_eq!(
        (
            contents.about.len(),
            contents.libraries,
            contents.module_data
        ),
        (1, vec![b"lua".to_vec()], 1)
    );
    // Only Valkey has the slot import opcode.
    std::assert_matches!(
        read(&file("REDIS0012", &body)),
        Err(ReadError::Damaged { .. })
    );
}

#[test]
fn invalid_files_fail_with_an_offset() {
    for bytes in [
        &b""[..],
        b"REDIS",
        b"*1\r\n$4\r\nPING\r\n",
        b"REDIS00x1 ",
        b"MEMCACHED",
    ] {
        std::assert_matches!(read(bytes), Err(ReadError::NotRdb));
    }
    for magic in [
        "REDIS0000",
        "REDIS0016",
        "REDIS0080",
        "VALKEY011",
        "VALKEY081",
    ] {
        std::assert_matches!(
            read(&file(magic, b"")),
            Err(ReadError::Version { .. }),
            "{magic}"
        );
    }
    let damaged_at = |body: &[u8], offset: u64| match read(&file("REDIS0011", body)) {
        Err(ReadError::Damaged { at, .. }) => assert_eq!(at, offset, "{}", body.escape_ascii()),
        other => panic!("{}: {other:?}", body.escape_ascii()),
    };
    damaged_at(b"\x06\x01k", 12);
    damaged_at(b"\x08\x01k", 12);
    damaged_at(b"\x3f\x01k", 12);
    damaged_at(b"\x7f\x01k", 10);
    damaged_at(b"\xf6", 10);
    damaged_at(b"\xfe\x81\x00\x00\x00\x01\x00\x00\x00\x00", 19);
    damaged_at(b"\x00\xc4", 11);
    damaged_at(b"\x00\x82", 11);
    damaged_at(b"\x00\x01k\xc3\x02\x09\x00a", 17);
    damaged_at(b"\x07\x01k\x00\x06", 14);
    damaged_at(b"\x0a\x01k\x03zip", 16);
    damaged_at(b"\x02\x01k\x02\x01a\x01a", 17);
    // Declared lengths without the data.
    for body in [
        &b"\x00\x81\xff\xff\xff\xff\xff\xff\xff\xff"[..],
        b"\x01\x81\x7f\xff\xff\xff\xff\xff\xff\xff",
        b"\x00\x01k\x80\x1f\xff\xff\xff",
    ] {
        std::assert_matches!(
            read(&file("REDIS0011", body)),
            Err(ReadError::Ended { .. }),
            "{}",
            body.escape_ascii()
        );
    }
}

#[test]
fn checksum_is_optional_but_verified() {
    let good = file("REDIS0011", b"\x00\x01k\x01v");
    let (body, _) = good.split_last_chunk::<8>().unwrap();
    assert_eq!(
        read(&[body, &[0; 8]].concat()).unwrap(),
        read(&good).unwrap()
    );
    std::assert_matches!(
        read(&[body, &[1; 8]].concat()),
        Err(ReadError::Damaged { .. })
    );
}

#[test]
fn truncation_is_detected() {
    for length in 0..REDIS_7_0.len() {
        assert!(read(&REDIS_7_0[..length]).is_err(), "{length}");
    }
}

#[test]
fn bit_flips_are_detected() {
    for bit in (0..REDIS_7_0.len() * 8).step_by(3) {
        let mut damaged = REDIS_7_0.to_vec();
        damaged[bit / 8] ^= 1 << (bit % 8);
        assert!(read(&damaged).is_err(), "bit {bit}");
    }
}

#[test]
fn resumes_from_any_position() {
    let whole = read(REDIS_7_0).unwrap();
    let mut positions = Vec::new();
    let mut reader = Reader::begin(REDIS_7_0).unwrap();
    loop {
        positions.push(reader.position());
        if reader.next().unwrap() == Item::End {
            break;
        }
    }
    for position in positions {
        let Position { at, .. } = position;
        let mut first = Reader::begin(REDIS_7_0).unwrap();
        let mut second = Reader::resume(&REDIS_7_0[at as usize..], position);
        let mut contents = Contents::default();
        while first.position().at < at {
            contents.take(first.next().unwrap());
        }
        while contents.take(second.next().unwrap()) {}
        assert_eq!(contents, whole, "from {at}");
    }
}

/// A reader that returns a limited number of bytes per call.
struct ShortReader<'a>(&'a [u8], usize);

impl Read for ShortReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        let count = self.1.min(buffer.len()).min(self.0.len());
        buffer[..count].copy_from_slice(&self.0[..count]);
        self.0 = &self.0[count..];
        Ok(count)
    }
}

#[test]
fn short_reads_do_not_change_results() {
    let whole = read(REDIS_7_0).unwrap();
    for piece in [1, 2, 7, 100] {
        let mut reader = Reader::begin(BufReader::with_capacity(
            piece,
            ShortReader(REDIS_7_0, piece),
        ))
        .unwrap();
        let mut contents = Contents::default();
        while contents.take(reader.next().unwrap()) {}
        assert_eq!(contents, whole);
    }
}

#[test]
fn trailing_bytes_are_not_consumed() {
    let bytes = [REDIS_7_0, b"*1\r\n$4\r\nPING\r\n"].concat();
    let mut reader = Reader::begin(&bytes[..]).unwrap();
    while reader.next().unwrap() != Item::End {}
    assert_eq!(reader.into_input(), b"*1\r\n$4\r\nPING\r\n");
}

proptest! {
    #[test]
    fn written_files_round_trip(
        databases in prop::collection::vec(
            (
                0u32..20,
                prop::collection::vec(
                    (
                        any::<Vec<u8>>(),
                        value(),
                        prop::option::of(0u64..=i64::MAX as u64),
                    ),
                    0..20,
                ),
            ),
            0..5,
        ),
    ) {
        let mut writer = Writer::begin(Vec::new());
        writer.about("name", "value").unwrap();
        let mut expected = Vec::new();
        let mut payload = b"\x04\x02\x01f\x01v\x01g\xc0\x05\x09\x00".to_vec();
        payload.extend_from_slice(&crc64(&payload).to_le_bytes());
        let hash = shards::rdb::decode(&payload).unwrap();
        for (db, keys) in &databases {
            writer.database(*db, keys.len() as u64, 0).unwrap();
            for (key, value, expires_at_ms) in keys {
                writer.string(key, value, *expires_at_ms).unwrap();
                expected.push((*db, key.clone(), Ok(value.clone()), *expires_at_ms));
                writer
                    .collection(key, &hash.collection().unwrap(), *expires_at_ms)
                    .unwrap();
                expected.push((
                    *db,
                    key.clone(),
                    Ok(b"Hash 2: f=v g=5".to_vec()),
                    *expires_at_ms,
                ));
            }
        }
        let bytes = writer.end().unwrap();
        let contents = read(&bytes).unwrap();
        prop_assert_eq!(contents.keys, expected);
        prop_assert_eq!(contents.about, [(b"name".to_vec(), b"value".to_vec())]);
        prop_assert!(bytes.starts_with(b"REDIS0009"));
    }

    #[test]
    fn arbitrary_input_never_panics(body: Vec<u8>, kind in 0u8..30, valkey: bool) {
        let magic = if valkey { "VALKEY080" } else { "REDIS0014" };
        let _ = read(&body);
        let _ = read(&[magic.as_bytes(), &body].concat());
        let _ = read(&file(magic, &[&[kind, 1, b'k'], &body[..]].concat()));
    }

    #[test]
    fn corruption_is_detected(position in 0..REDIS_7_0.len(), new: u8, count in 1usize..9) {
        let mut bytes = REDIS_7_0.to_vec();
        let end = (position + count).min(bytes.len());
        bytes[position..end].fill(new);
        prop_assert_eq!(read(&bytes).is_ok(), bytes == REDIS_7_0);
    }
}

fn value() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![
        any::<Vec<u8>>(),
        "[ab]{0,300}".prop_map(String::into_bytes),
        any::<i64>().prop_map(|number| number.to_string().into_bytes())
    ]
}

#[test]
fn reads_checksumless_versions_and_key_metadata() {
    let with_metadata = file("REDIS0013", b"\xf3\x01meta\x02\x05\x00\x00\x01k\x01v");
    for bytes in [
        &b"REDIS0001\x00\x01k\x01v\xff"[..],
        b"REDIS0004\x00\x01k\x01v\xff",
        &with_metadata,
    ] {
        assert_eq!(
            read(bytes).unwrap().keys,
            [(0, b"k".to_vec(), Ok(b"v".to_vec()), None)]
        );
    }
}
