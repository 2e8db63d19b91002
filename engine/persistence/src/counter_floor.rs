//! The system record with a number that revisions and IDs must exceed, because the data has [gone
//! back in time](crate::timeline).

use crate::records::fork;
use shards::Shard;
use shards::system::Records;
use std::sync::atomic::Ordering::SeqCst;

/// The record's name.
const RECORD: &[u8] = b"setting/counter-floor";
const FORMAT_VERSION: u8 = 1;

/// Applies the floor in this shard's system records to all cores, unless the timeline's is higher.
pub fn adopt(shard: &Shard) {
    shard
        .stores()
        .counter_floor()
        .fetch_max(read(shard.system_records(), RECORD), SeqCst);
}

fn read(records: &Records, name: &[u8]) -> u64 {
    records
        .get(name)
        .and_then(|value| str::from_utf8(value.get(1..)?).ok()?.parse().ok())
        .unwrap_or(0)
}

/// Keeps a group's own floor and fork time in the records that it copies from another group, where
/// its own are higher.
pub fn keep_higher(stored: &Records, mut copied: Records) -> Records {
    for name in [RECORD, fork::RECORD] {
        if read(stored, name) > read(&copied, name) {
            copied.insert(name.to_vec(), stored[name].clone());
        }
    }
    copied
}

/// The record of the floor in force, which no command changes.
pub fn record(shard: &Shard) -> Option<(Vec<u8>, Vec<u8>)> {
    let floor = shard
        .stores()
        .counter_floor()
        .load(SeqCst)
        .max(read(shard.system_records(), RECORD));
    (floor > 0).then(|| {
        (
            RECORD.to_vec(),
            [&[FORMAT_VERSION], floor.to_string().as_bytes()].concat(),
        )
    })
}
