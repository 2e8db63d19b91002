//! Hashes: fields with values and optional per-field TTLs.

mod value;

pub(crate) use value::{HashType, TimedHashType};

use super::PackLimits;
use super::compact::Compact;

impl PackLimits {
    /// Whether a packed hash stays packed with this field and its value.
    pub(crate) fn admits_pair(
        &self,
        pack: &Compact<'_>,
        is_new: bool,
        field: &[u8],
        value: &[u8],
    ) -> bool {
        let (count_max, bytes_max) = self.hash;
        pack.len() + usize::from(is_new) <= count_max
            && field.len() <= bytes_max
            && value.len() <= bytes_max
    }
}
