//! Estimates what compression would gain, from a sample of one database.

use super::step::VALUE_BYTES_MIN;
use super::training::Sample;
use crate::cold::stubs::WHOLE_BYTES_MAX;
use crate::cold::{Context, Residency};
use crate::key::Db;
use crate::keyspace::{ENTRY_BYTES, ScanPosition};
use crate::storage::stub::charged_bytes;

/// Either limit keeps taking a sample to about a millisecond.
const KEYS_MAX: usize = 4096;
const VALUE_BYTES_MAX: usize = 2 << 20;
/// What a record with a frame needs besides that and its key.
const RECORD_OVERHEAD_BYTES: usize = 20;

/// The input of an estimate. Running it trains a dictionary, which needs another thread.
#[derive(Default)]
pub struct Estimation {
    sample: Sample,
    keys: usize,
    plain_bytes: usize,
    /// The part of it that compression leaves as it is.
    fixed_bytes: usize,
    /// The length of the values that it would compress.
    value_bytes: usize,
}

/// The memory of the sampled keys.
#[derive(Clone, Copy, Debug)]
pub struct Estimate {
    pub keys: usize,
    pub plain_bytes: usize,
    pub compressed_bytes: usize,
}

impl Estimation {
    pub fn run(self) -> Estimate {
        let (value_bytes, without) = self.sample.measure(None);
        let (_, with) = self.sample.measure(self.sample.train().as_ref());
        let fraction = with.min(without) as f64 / value_bytes.max(1) as f64;
        let compressed_bytes = self.fixed_bytes + (self.value_bytes as f64 * fraction) as usize;
        Estimate {
            keys: self.keys,
            plain_bytes: self.plain_bytes,
            compressed_bytes: compressed_bytes.min(self.plain_bytes),
        }
    }
}

impl Residency {
    /// Samples the first keys of a database in hash order, without those whose value is on disk.
    pub(crate) fn sample_database(&self, cx: &Context<'_>, db: Db) -> Estimation {
        let mut estimation = Estimation::default();
        let mut position = ScanPosition::at_start_of(db);
        let mut visits = 0;
        let mut handles = Vec::new();
        while position.db(cx.dbs) == Some(db) && visits < KEYS_MAX {
            position.visit_bucket(cx.dbs, |_, entry| handles.push(entry.handle));
            visits += handles.len();
            for handle in handles.drain(..) {
                if estimation.value_bytes >= VALUE_BYTES_MAX {
                    return estimation;
                }
                let record = cx.heap.record(handle);
                if record.is_on_disk() {
                    continue;
                }
                let memory_bytes = cx.memory_bytes(handle);
                let plain_bytes = charged_bytes(record, memory_bytes) + ENTRY_BYTES;
                estimation.keys += 1;
                estimation.plain_bytes += plain_bytes;
                let is_movable = cx
                    .movable_bytes(handle)
                    .is_some_and(|it| it <= WHOLE_BYTES_MAX);
                let value = is_movable.then(|| self.packed_value(cx, handle));
                match value.filter(|value| value.len() >= VALUE_BYTES_MIN) {
                    Some(value) => {
                        estimation.sample.add(&value);
                        estimation.value_bytes += value.len();
                        estimation.fixed_bytes +=
                            record.key().len() + RECORD_OVERHEAD_BYTES + ENTRY_BYTES;
                    }
                    None => estimation.fixed_bytes += plain_bytes,
                }
            }
        }
        estimation
    }
}
