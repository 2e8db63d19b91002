//! The keys of the rows that a statement has met, however many those are.

use super::{Layer, SegmentFile, WRITE_BYTES, resident_bytes_max};
use bytes::Bytes;
use sql_types::{Budget, Memory, Result};
use std::sync::Arc;

/// A statement may have several sets, beside its joins and sorts.
const RESIDENT_DIVISOR: usize = 2;

/// A set of storage keys that continues in a temporary file.
pub struct KeySet {
    keys: Layer,
    memory: Memory,
    resident: Budget,
    file: Option<Arc<SegmentFile>>,
}

impl KeySet {
    /// The keys in memory count toward the statement's limit.
    pub fn new(statement: &Memory) -> KeySet {
        KeySet {
            keys: Layer::default(),
            memory: statement.clone(),
            resident: statement.budget(),
            file: None,
        }
    }

    /// Whether the key has been inserted.
    pub fn contains(&self, key: &[u8]) -> Result<bool> {
        Ok(self.keys.get(key)?.is_some())
    }

    /// Returns whether the key is new.
    pub fn insert(&mut self, key: Bytes) -> Result<bool> {
        if self.contains(&key)? {
            return Ok(false);
        }
        if self.resident.bytes() >= resident_bytes_max(&self.memory) / RESIDENT_DIVISOR {
            let file = match &self.file {
                Some(file) => file,
                None => self.file.insert(SegmentFile::new(&self.memory)?),
            };
            self.keys.spill(file)?;
            self.resident.clear();
        }
        self.resident.charge_bytes(WRITE_BYTES + key.len())?;
        self.keys.resident.insert(key, None);
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_set_larger_than_its_memory_knows_its_keys() {
        let mut set = KeySet::new(&Memory::new(64 << 10));
        let key = |number: u32| {
            let scattered = number.wrapping_mul(2_654_435_761);
            Bytes::from([[0, 0, 0, 9], scattered.to_be_bytes()].concat())
        };
        assert!((0..3000).all(|number| set.insert(key(number)).unwrap()));
        assert!(set.keys.has_runs());
        assert!((0..3000).all(|number| !set.insert(key(number)).unwrap()));
        assert!((3000..6000).all(|number| !set.contains(&key(number)).unwrap()));
    }
}
