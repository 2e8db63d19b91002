//! Keys to read again: rejected hashes that may become valid when one of their fields expires, and
//! postponed keys, at time zero.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// A key's share of both trees, and its reference counts.
const ENTRY_BYTES: usize = 112;

#[derive(Default)]
pub(super) struct Retries {
    times: BTreeMap<Arc<[u8]>, u64>,
    queue: BTreeSet<(u64, Arc<[u8]>)>,
    bytes: usize,
}

impl Retries {
    pub(super) fn set(&mut self, key: &[u8], time: Option<u64>) {
        if let Some((key, time)) = self.times.remove_entry(key) {
            self.bytes -= ENTRY_BYTES + key.len();
            self.queue.remove(&(time, key));
        }
        if let Some(time) = time {
            let key: Arc<[u8]> = key.into();
            self.bytes += ENTRY_BYTES + key.len();
            self.times.insert(key.clone(), time);
            self.queue.insert((time, key));
        }
    }

    pub(super) fn is_due(&self, now: u64) -> bool {
        self.queue.first().is_some_and(|(time, _)| *time <= now)
    }

    pub(super) fn first_due(&self, now: u64) -> Option<Arc<[u8]>> {
        self.queue
            .first()
            .filter(|(time, _)| *time <= now)
            .map(|(_, key)| key.clone())
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn into_garbage(self) -> impl Iterator<Item = ()> {
        self.times.into_iter().zip(self.queue).map(drop)
    }
}
