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

/// Puts the floor in this shard's system records in force on all cores.
pub(crate) fn adopt(shard: &Shard) {
    let floor = shard.system_records().get(RECORD).and_then(|value| str::from_utf8(value.get(1..)?).ok()?.parse().ok());
    shard.stores().counter_floor().store(floor.unwrap_or(0), SeqCst);
}

/// The record, which no command changes.
pub(crate) fn retained(stored: &Records) -> Option<(Vec<u8>, Vec<u8>)> {
    stored.get(RECORD).map(|value| (RECORD.to_vec(), value.clone()))
}
