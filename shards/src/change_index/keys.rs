//! What the index needs from the data of the partition that it has open.

use super::{Content, Element};
use crate::key::Key;
use crate::storage::record::{Deadline, Record};
use std::borrow::Cow;

/// What reading a key costs besides its size, in bytes of a page.
const READ_COST: usize = 128;
/// The same for a cold value, which blocks the core.
const COLD_READ_COST: usize = 16 << 10;

/// The live keys of one partition in one namespace, at one time.
pub(crate) trait Keys {
    /// A key's record as it is in memory, which may be a stub.
    fn raw_record(&self, key: &Key<'_>) -> Option<Record<'_>>;

    /// A key's record with its value, even if that is cold.
    fn record(&self, key: &Key<'_>) -> Option<Record<'_>>;

    /// The bytes of a raw record, in the form that another shard can store.
    fn portable<'s>(&'s self, record: Record<'s>) -> Cow<'s, [u8]>;

    /// The approximate size of a value, or zero for a missing key. O(1).
    fn value_bytes(&self, key: &Key<'_>) -> usize;

    /// Equal for equal values and expiry times.
    fn value_digest(&self, key: &Key<'_>) -> u64;

    fn is_cold(&self, key: &Key<'_>) -> bool;

    /// Visits one hash bucket, expired keys included. Returns the next cursor, or `None` at the
    /// end.
    fn scan_bucket(&self, cursor: u32, visit: &mut dyn FnMut(&[u8])) -> Option<u32>;

    /// `None` if the key is missing, has another type or lacks the element.
    fn element(&self, key: &Key<'_>, element: &Element) -> Option<Content>;

    /// Sets or removes an element of a key that is missing or has its type. Returns whether that
    /// was a write.
    fn put_element(&mut self, key: &Key<'_>, element: &Element, content: Option<&Content>) -> bool;

    fn set_deadline(&mut self, key: &Key<'_>, deadline: Option<Deadline>);

    /// Stores the value of a validated record.
    fn put_record(&mut self, key: &Key<'_>, record: Record<'_>, deadline: Option<Deadline>);

    fn put_string(&mut self, key: &Key<'_>, value: &[u8], deadline: Option<Deadline>);

    /// Returns whether the key existed.
    fn delete(&mut self, key: &Key<'_>) -> bool;

    /// What reading a key costs besides its size, in bytes of a page.
    fn read_cost(&self, key: &Key<'_>) -> usize {
        if self.is_cold(key) {
            COLD_READ_COST
        } else {
            READ_COST
        }
    }
}

/// A sink gets values as commands return them, so only the command layer can implement this.
pub(crate) trait SinkKeys: Keys {
    /// Appends a key's entry in the reply to `SINK READ`.
    fn write_entry(&mut self, key: Key<'_>, out: &mut Vec<u8>);
}
