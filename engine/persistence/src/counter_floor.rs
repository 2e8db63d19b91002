//! The system record that `restore --raise-counters` writes: a number that revisions and IDs must exceed from then on.

use shards::Shard;
use shards::system::Records;
use std::sync::atomic::Ordering::SeqCst;

/// The record's name.
pub const RECORD: &[u8] = b"setting/counter-floor";
const FORMAT_VERSION: u8 = 1;

/// The record's value.
pub fn encode(floor: u64) -> Vec<u8> {
    [&[FORMAT_VERSION], floor.to_string().as_bytes()].concat()
}

/// Applies the floor in this shard's system records to all cores.
pub fn adopt(shard: &Shard) {
    shard.stores().counter_floor().store(read(shard.system_records()), SeqCst);
}

fn read(records: &Records) -> u64 {
    records.get(RECORD).and_then(|value| str::from_utf8(value.get(1..)?).ok()?.parse().ok()).unwrap_or(0)
}

/// Keeps a group's own floor in the records that it copies from another group, if its own is higher.
pub fn keep_higher(stored: &Records, mut copied: Records) -> Records {
    if read(stored) > read(&copied) {
        copied.extend(retained(stored));
    }
    copied
}

/// The record, which no command changes.
pub fn retained(stored: &Records) -> Option<(Vec<u8>, Vec<u8>)> {
    stored.get(RECORD).map(|value| (RECORD.to_vec(), value.clone()))
}
