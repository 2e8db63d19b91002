//! The system records that suspend links and sinks after a [fork](crate::timeline).

use super::SystemRecordError;
use shards::Db;
use shards::number::parse_u64;
use shards::system::Records;
use std::collections::BTreeMap;

pub(crate) const RECORD: &[u8] = b"setting/forked-at";
const RESUMED_PREFIX: &[u8] = b"setting/resumed-at/";

/// When the data last forked, and when each namespace was last resumed.
#[derive(Clone, Default, PartialEq)]
pub struct Fork {
    recorded_ms: u64,
    /// From this node's timeline file. It is recorded when the node leads.
    pub(super) local_ms: u64,
    resumed_ms: BTreeMap<Db, u64>,
}

impl Fork {
    /// Zero if the data has never forked.
    pub fn time_ms(&self) -> u64 {
        self.recorded_ms.max(self.local_ms)
    }

    /// The time in this node's timeline file.
    pub fn local_ms(&self) -> u64 {
        self.local_ms
    }

    /// Whether the link or sink with this ID, which is its creation time, belongs to the original.
    pub fn suspends(&self, db: Db, id: u64) -> bool {
        id.max(self.resumed_ms.get(&db).copied().unwrap_or(0)) < self.time_ms()
    }

    pub(super) fn resume(&mut self, db: Db, now_ms: u64) {
        self.resumed_ms.insert(db, now_ms.max(self.time_ms()));
    }

    /// The system records, without their version byte.
    pub fn records(&self) -> impl Iterator<Item = (Vec<u8>, Vec<u8>)> {
        let resumed = self.resumed_ms.iter().map(|(db, time_ms)| {
            (
                [RESUMED_PREFIX, db.0.to_string().as_bytes()].concat(),
                *time_ms,
            )
        });
        let forked_ms = self.time_ms();
        let forked = (forked_ms > 0).then(|| (RECORD.to_vec(), forked_ms));
        resumed
            .chain(forked)
            .map(|(name, time_ms)| (name, time_ms.to_string().into_bytes()))
    }

    pub(super) fn from_records(stored: &Records) -> Result<Fork, SystemRecordError> {
        let mut fork = Fork::default();
        for (name, value) in stored {
            let invalid =
                || SystemRecordError::Invalid(name.clone(), "invalid database or time".into());
            let time_ms = || value.get(1..).and_then(parse_u64).ok_or_else(invalid);
            if name == RECORD {
                fork.recorded_ms = time_ms()?;
            } else if let Some(number) = name.strip_prefix(RESUMED_PREFIX) {
                let db = parse_u64(number)
                    .and_then(|db| db.try_into().ok())
                    .ok_or_else(invalid)?;
                fork.resumed_ms.insert(Db(db), time_ms()?);
            }
        }
        Ok(fork)
    }
}
