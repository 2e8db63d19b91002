//! Sets of partitions, which let a query count each document once while partitions move between
//! groups.

use std::ops::{BitAnd, BitOr, Not};

/// A subset of the 256 partitions.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize,
)]
pub struct Partitions(pub [u8; 32]);

impl Partitions {
    /// Every partition.
    pub const ALL: Partitions = Partitions([u8::MAX; 32]);

    /// Whether the set is empty.
    pub fn is_empty(&self) -> bool {
        *self == Partitions::default()
    }

    /// Whether `partition` is in the set.
    #[inline]
    pub fn contains(&self, partition: u8) -> bool {
        self.0[usize::from(partition / 8)] & (1 << (partition % 8)) != 0
    }

    pub(crate) fn insert(&mut self, partition: u8) {
        self.0[usize::from(partition / 8)] |= 1 << (partition % 8);
    }
}

impl FromIterator<u8> for Partitions {
    fn from_iter<I: IntoIterator<Item = u8>>(partitions: I) -> Partitions {
        let mut set = Partitions::default();
        partitions
            .into_iter()
            .for_each(|partition| set.insert(partition));
        set
    }
}

impl BitAnd for Partitions {
    type Output = Partitions;

    fn bitand(self, other: Partitions) -> Partitions {
        Partitions(std::array::from_fn(|at| self.0[at] & other.0[at]))
    }
}

impl BitOr for Partitions {
    type Output = Partitions;

    fn bitor(self, other: Partitions) -> Partitions {
        Partitions(std::array::from_fn(|at| self.0[at] | other.0[at]))
    }
}

impl Not for Partitions {
    type Output = Partitions;

    fn not(self) -> Partitions {
        Partitions(self.0.map(|byte| !byte))
    }
}
