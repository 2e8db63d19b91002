//! Which of a database's stores has a key. This is part of the disk format.
//!
//! A key starts with a 32-bit storage identifier. If its top bit is set, the next 8 bits choose one
//! of 256 stores, each in another partition of the cluster. All other keys are in the home store.

use bytes::Bytes;

/// The identifier of a table or index, with which each of its keys starts.
pub(crate) const STORAGE_ID_BYTES: usize = 4;
const COUNTER_BITS: u32 = 23;
const PLACED: u32 = 1 << 31;
const SLOTS_PER_PARTITION: u16 = 64;
/// About 256 divided by the golden ratio, and odd. Consecutive stores thus differ in their core,
/// which owns a contiguous range of partitions, and in their group, which owns evenly spaced ones.
const PARTITION_STRIDE: u16 = 157;

/// One of a database's stores.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Place(pub(crate) u16);

impl Place {
    /// The store with the catalog, the sequences and the tables that are not partitions.
    pub const HOME: Place = Place(0);
    /// The highest counter of [`Place::storage`].
    pub const COUNTER_MAX: u32 = (1 << COUNTER_BITS) - 2;

    /// One of the other stores.
    pub fn other(index: u8) -> Place {
        Place(u16::from(index) + 1)
    }

    /// The store of a table or index.
    pub fn of_storage(storage: u32) -> Place {
        if storage < PLACED {
            Place::HOME
        } else {
            Place::other((storage >> COUNTER_BITS) as u8)
        }
    }

    /// A storage identifier in this store. Counter 0 is the catalog.
    pub fn storage(self, counter: u32) -> u32 {
        self.0.checked_sub(1).map_or(counter, |index| {
            PLACED | u32::from(index) << COUNTER_BITS | counter
        })
    }

    /// The key that stands for a catalog key in this store.
    pub fn mirror(self, key: &Bytes) -> Bytes {
        if self == Place::HOME {
            key.clone()
        } else {
            [&self.storage(0).to_be_bytes(), &key[STORAGE_ID_BYTES..]]
                .concat()
                .into()
        }
    }

    pub(crate) fn of(key: &[u8]) -> Place {
        key.first_chunk().map_or(Place::HOME, |storage| {
            Place::of_storage(u32::from_be_bytes(*storage))
        })
    }

    /// The first name of the form `home.number.salt` that hashes to the store's partition.
    pub(crate) fn store_name(self, home: &str) -> String {
        let wanted = (partition_of(home) + self.0 * PARTITION_STRIDE) % 256;
        (0_u32..)
            .map(|salt| format!("{home}.{}.{salt}", self.0))
            .find(|name| partition_of(name) == wanted)
            .unwrap_or_default()
    }
}

/// By the CRC-16 of Redis Cluster.
pub(crate) fn partition_of(store: &str) -> u16 {
    let shift = |crc: u16, _| (crc << 1) ^ ((crc >> 15) * 0x1021);
    "sql/".bytes().chain(store.bytes()).fold(0, |crc, byte| {
        (0..8).fold(crc ^ u16::from(byte) << 8, shift)
    }) % 16_384
        / SLOTS_PER_PARTITION
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn each_store_has_its_own_keys_and_partition() {
        let places = || (0..=255).map(Place::other);
        assert!(places().all(|place| {
            [0, Place::COUNTER_MAX + 1].map(|counter| Place::of_storage(place.storage(counter)))
                == [place; 2]
        }));
        assert_eq!(
            BTreeSet::from_iter(places().map(|place| partition_of(&place.store_name("5")))).len(),
            256
        );
    }
}
