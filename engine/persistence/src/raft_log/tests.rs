//! Replay and digests, without a replication shard.

use super::apply::{ApplyError, Changed, apply};
use crate::wal::replicated::Position;
use base::request::Request;
use base::slot_map::SlotMap;
use netio::sim::Rng;
use replication::{Batch, Payload};
use shards::wal::{Lsn, PARTITION_ALL, encode_command};
use shards::{Db, KeySeed, PackLimits, PartitionId, Shard, ShardConfig, Slot};
use wire::Proto;

const NOW_MS: u64 = 1_800_000_000_000;

/// A batch from a leader with one core. `script` has commands separated by semicolons.
fn batch(term: u64, first: u64, script: &str) -> Batch {
    let mut bytes = Vec::new();
    for line in script.split("; ") {
        let request = Request::of(0, Db(0), Proto::Resp2, line.split(' ').map(str::as_bytes));
        let partition = if line.starts_with("SWAPDB") {
            PARTITION_ALL
        } else {
            PartitionId::of(Slot::of(request.args().get(1))).0
        };
        encode_command(partition, Db(0), NOW_MS, NOW_MS, request.args(), &mut bytes);
    }
    bytes.extend(3000u32.to_le_bytes());
    let last_lsn = Lsn(first + script.matches("; ").count() as u64);
    let payload = Payload {
        core: 0,
        slots: 0..16384,
        first_lsn: Lsn(first),
        last_lsn,
        clock_ms: NOW_MS,
        bytes,
    };
    Batch {
        index: 7,
        term,
        time_ms: NOW_MS,
        payloads: vec![payload],
    }
}

/// The digest of a follower with this many cores after it has applied `batches`.
fn follow(cores: u16, batches: &[&Batch]) -> Result<u64, ApplyError> {
    let map = SlotMap::new(cores);
    let mut sum = 0u64;
    for core in map.cores() {
        let mut shard = Shard::new(ShardConfig {
            key_seed: KeySeed::new(cores.into()),
            chance_seed: 0,
            db_count: 2,
        });
        let mut positions = Position::all_after(None);
        for batch in batches {
            apply(
                batch,
                &mut shard,
                PackLimits::default(),
                &map.partitions_of(core),
                &mut positions,
                &mut Changed::default(),
            )?;
        }
        shard.begin_digest(0, NOW_MS);
        sum = sum.wrapping_add(shard.step_digests(usize::MAX).unwrap().sum);
    }
    Ok(sum)
}

#[test]
fn replay_is_idempotent_on_any_number_of_cores() {
    let first = batch(2, 1, "INCR a; RPUSH b x; SWAPDB 0 1; INCR c");
    let second = batch(3, 1, "INCR c; SADD d x");
    let expected = follow(1, &[&first, &second]).unwrap();
    for cores in [1, 3, 8] {
        assert_eq!(
            follow(cores, &[&first, &first, &second, &first, &second]).unwrap(),
            expected
        );
    }
}

#[test]
fn the_digest_covers_keys_values_types_expiry_times_and_databases() {
    let scripts = [
        "SET a 1",
        "SET b 1",
        "SET a 2",
        "SET a 1 EX 999",
        "SET a 1; SWAPDB 0 1",
        "SADD a 1",
        "RPUSH a 1",
    ];
    let digests = scripts.map(|script| follow(2, &[&batch(2, 1, script)]).unwrap());
    assert_eq!(
        std::collections::BTreeSet::from(digests).len(),
        scripts.len()
    );
}

#[test]
fn a_missing_or_failing_entry_is_an_error() {
    let first = batch(2, 1, "SET a 1");
    for (next, why) in [
        (batch(2, 3, "SET a 2"), "missing"),
        (batch(3, 2, "SET a 2"), "missing"),
        (batch(2, 2, "LPOP a"), "WRONGTYPE"),
    ] {
        let error = follow(2, &[&first, &next]).unwrap_err().to_string();
        assert!(
            error.contains("log index 7") && error.contains(why),
            "{error}"
        );
    }
}

#[test]
fn a_malformed_payload_never_panics() {
    let mut rng = Rng::new(1);
    let mut errors = 0;
    for _ in 0..300 {
        let mut batch = batch(2, 1, "INCR a; RPUSH b x; SWAPDB 0 1");
        let payload = &mut batch.payloads[0];
        let at = rng.within(&(0..=payload.bytes.len() as u64 - 1)) as usize;
        match rng.within(&(0..=3)) {
            0 => payload.bytes.truncate(at),
            1 => payload.last_lsn = Lsn(u64::MAX >> (at % 64)),
            2 => payload.slots = at as u16 * 999..u16::MAX,
            _ => payload.bytes[at] ^= 1 << rng.within(&(0..=7)),
        }
        errors += usize::from(follow(1, &[&batch]).is_err());
    }
    assert!(errors > 100, "{errors}");
}
