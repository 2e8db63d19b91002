//! Tests of loads, absences and the definition's format.

use super::*;
use crate::change_index::Definition;
use std::sync::Arc;

const DB: Db = Db(0);
const SETTINGS: ReadThrough = ReadThrough {
    timeout_ms: 3000,
    absent_ms: 1000,
};

fn with_sink(known: &Definition, name: &str, prefix: &str) -> Result<Definition, String> {
    known.edited(5, 0, |definition| {
        definition.sinks.push(Sink {
            id: definition.version,
            name: name.into(),
            prefix: prefix.into(),
            read_through: Some(SETTINGS),
        });
        Ok(())
    })
}

fn sources() -> Box<Sources> {
    let definition = with_sink(&Definition::default(), "s", "k").unwrap();
    let definitions = [(DB, Arc::new(definition))].into();
    Sources::define(None, &definitions, Vec::new(), true, 0..256).unwrap()
}

fn request(sources: &mut Sources, key: &[u8], now: u64) -> Miss {
    let presence = sources.start_load(DB, key, Unsent::default(), now);
    assert_eq!(presence, Presence::Loading);
    sources.take_misses().pop().unwrap()
}

#[test]
fn format_2_is_stable() {
    const STORED: &[u8] =
        b"\x02\x05\x80\x80\xc0\x02\x00\x00\x01\x05\x01s\x01k\x00\x01\x01\x05\x04\xb8\x17\xe8\x07";
    let definition = with_sink(&Definition::default(), "s", "k").unwrap();
    assert_eq!(definition.encode(), STORED);
    assert_eq!(Definition::decode(STORED), Some(definition));
    assert!((0..STORED.len()).all(|len| Definition::decode(&STORED[..len]).is_none()));
}

#[test]
fn a_key_has_one_source() {
    let first = with_sink(&Definition::default(), "s", "user:").unwrap();
    assert!(with_sink(&first, "t", "cart:").is_ok());
    assert!(with_sink(&first, "t", "u").unwrap_err().contains("overlap"));
    let with_counter = first.edited(9, 0, |definition| {
        definition.counters.push(b"n".into());
        Ok(())
    });
    assert!(with_counter.unwrap_err().contains("links or counters"));
}

#[test]
fn a_row_that_was_read_before_a_write_is_outdated() {
    let mut sources = sources();
    let first = request(&mut sources, b"k", 1);
    assert_eq!(sources.load_of(DB, b"k"), Some(Presence::Loading));
    assert!(sources.take_misses().is_empty() && sources.is_requested(&first));
    sources.forget(DB, b"k");
    let second = request(&mut sources, b"k", 1);
    assert!(!sources.is_requested(&first) && sources.is_requested(&second));
}

#[test]
fn a_load_times_out_and_then_starts_over() {
    let mut sources = sources();
    request(&mut sources, b"k", 1);
    assert!(sources.expire(3000).is_empty());
    assert_eq!(sources.expire(3001).len(), 1);
    assert_eq!(sources.load_of(DB, b"k"), Some(Presence::Failed(TIMED_OUT)));
    sources.end_retry();
    request(&mut sources, b"k", 3001);
}

#[test]
fn absence_ends_with_time_a_write_or_its_budget() {
    let mut sources = sources();
    let key = |number: usize| format!("k{number}").into_bytes();
    let count = ABSENT_BYTES_MAX / ENTRY_BYTES;
    for number in 0..=count {
        let miss = request(&mut sources, &key(number), 1);
        sources.complete(&miss, false, 1);
    }
    assert!(!sources.is_absent(DB, &key(0), 1));
    assert!(sources.is_absent(DB, &key(count), 1000) && !sources.is_absent(DB, &key(count), 1001));
    sources.forget(DB, &key(count));
    assert!(!sources.is_absent(DB, &key(count), 1));
}
