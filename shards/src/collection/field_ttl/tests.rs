//! Tests that the timer wheel frees expired fields and keeps to its per-tick budget.

use super::*;
use crate::key::{Db, KeySeed};
use crate::shard::{Deadline, Shard, ShardConfig};
use crate::value::Type;

const DB: Db = Db(0);
const NOW: u64 = 2_000_000_000_000;

fn shard() -> Shard {
    Shard::new(ShardConfig {
        key_seed: KeySeed::new(1),
        chance_seed: 1,
        db_count: 2,
    })
}

/// Adds fields to a hash, each with an optional TTL in milliseconds.
fn fill(shard: &mut Shard, key: &[u8], fields: impl Iterator<Item = (u32, Option<u64>)>) {
    let key = shard.key(key);
    let mut hash = shard
        .edit_fields(DB, key, NOW)
        .expect("the key holds no other type");
    for (number, after_ms) in fields {
        hash.set(
            &number.to_le_bytes(),
            b"value",
            after_ms.map(|after_ms| Deadline(NOW + after_ms)),
        );
    }
    hash.close();
}

#[test]
fn mass_field_expiry_is_incremental() {
    const COUNT: u32 = 200_000;
    const BUDGET: usize = 1000;
    let mut shard = shard();
    fill(&mut shard, b"few", (0..10).map(|number| (number, None)));
    let few_bytes = shard.used_bytes();
    fill(
        &mut shard,
        b"many",
        (0..COUNT)
            .map(|number| (number, Some(50)))
            .chain([(COUNT, None)]),
    );
    shard.check();
    shard.tick(NOW + 49, BUDGET);
    assert_eq!(shard.counts().expired_fields, 0);
    let mut ticks = 0;
    let mut before = 0;
    loop {
        let left = shard.tick(NOW + 50, BUDGET);
        let expired = shard.counts().expired_fields;
        assert!(
            expired - before <= BUDGET as u64 + 64,
            "a tick took {} fields",
            expired - before
        );
        ticks += 1;
        before = expired;
        // Expired fields are hidden even before they are freed.
        let key = shard.key(b"many");
        assert_eq!(
            shard.peek_hash(DB, &key, NOW + 50).map(|hash| hash.len()),
            Some(1)
        );
        if left == 0 {
            break;
        }
        assert_eq!(
            shard.next_deadline(),
            Some(Deadline(NOW + 50)),
            "the next tick is due immediately"
        );
    }
    assert!(ticks >= 200_000 / (BUDGET as u32 + 64));
    assert_eq!((before, shard.counts().expired), (u64::from(COUNT), 0));
    shard.check();
    assert!(
        shard.used_bytes() < few_bytes + 256 * 1024,
        "{} bytes used, baseline {few_bytes}",
        shard.used_bytes()
    );
}

#[test]
fn hash_is_deleted_with_its_last_field() {
    let mut shard = shard();
    let empty_bytes = shard.used_bytes();
    for (key, count) in [(&b"small"[..], 3), (b"large", 5000)] {
        fill(
            &mut shard,
            key,
            (0..count).map(|number| (number, Some(1 + u64::from(number) % 20))),
        );
    }
    shard.note_expired(true);
    for now in NOW..NOW + 21 {
        while shard.tick(now, 100) > 0 {}
    }
    let mut fields = 0;
    shard.drain_expired_fields(&mut |field| {
        fields += usize::from(field.db == DB && (field.key == b"small" || field.key == b"large"))
    });
    let mut keys = Vec::new();
    shard.drain_expired(&mut |_, key| keys.push(key.to_vec()));
    keys.sort();
    assert_eq!(keys, [&b"large"[..], b"small"]);
    // The last fields were removed with their hash.
    assert_eq!((shard.len(DB), fields), (0, 2 + 5000 - 250));
    while shard.backlog() > 0 || shard.next_deadline().is_some() {
        shard.tick(NOW + 30, 1000);
    }
    shard.check();
    assert!(
        shard.used_bytes() < empty_bytes + 128 * 1024,
        "{} bytes used, baseline {empty_bytes}",
        shard.used_bytes()
    );
}

#[test]
fn shortened_ttl_fires_on_time() {
    let mut shard = shard();
    for (key, count) in [(&b"small"[..], 3), (b"large", 5000)] {
        fill(
            &mut shard,
            key,
            (0..count).map(|number| (number, Some(1_000_000))),
        );
        fill(&mut shard, key, [(1, Some(10))].into_iter());
    }
    while shard.tick(NOW + 10, 100) > 0 {}
    assert_eq!(shard.counts().expired_fields, 2);
    shard.check();
}

#[test]
fn malformed_bytes_are_rejected() {
    let fields = [(&b"a"[..], Some(Deadline(7))), (b"b", None)];
    let mut packer = Packer::default();
    fields
        .iter()
        .for_each(|(name, deadline)| packer.push_pair(name, &stored(b"v", *deadline)));
    let good = value_of(&packer.finish());
    assert!(Type::TimedHash.is_valid(&good));
    assert!((0..good.len()).all(|length| !Type::TimedHash.is_valid(&good[..length])));
    for place in [0, 6] {
        let mut bad = good.clone();
        bad[place] = 9;
        assert!(
            !Type::TimedHash.is_valid(&bad),
            "expiry bounds that do not match the fields"
        );
    }
    let mut packer = Packer::default();
    packer.push_pair(b"a", b"short");
    assert!(
        !Type::TimedHash.is_valid(&[&[0; 12][..], &packer.finish()].concat()),
        "a value without an expiry prefix"
    );
}
