//! Where the vectors of a field are stored.
//!
//! A vector in a hash is read in place, by its address. When the source has moved values, each
//! address is looked up again on its next use. Vectors without an address, such as those of JSON
//! documents, are copied.

use super::documents::Documents;
use super::{DocId, allocation_bytes};
use crate::source::Addresses;
use crate::vector::{Element, Encoded, VectorOptions};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use twox_hash::XxHash3_64;

/// The normalized vectors of one field of a document.
pub(super) struct NewVector {
    /// One vector, or several in a row.
    pub(super) components: Vec<f32>,
    /// The factor by which a hash's value gives `components`. `None` if they must be copied.
    pub(super) scale: Option<f32>,
}

pub(super) enum Storage {
    /// Normalized little-endian `f32`s.
    Copy(Box<[u8]>),
    /// The source's epoch is in the upper half of `address`.
    InPlace { address: AtomicU64, scale: f32 },
}

/// What is needed to read vectors, for the duration of a slice.
#[derive(Clone, Copy)]
pub(crate) struct Lookup<'a> {
    documents: &'a Documents,
    source: &'a dyn Addresses,
    epoch: u32,
}

impl<'a> Lookup<'a> {
    pub(super) fn new(documents: &'a Documents, source: &'a dyn Addresses) -> Lookup<'a> {
        Lookup {
            documents,
            source,
            epoch: source.epoch(),
        }
    }

    fn address(self, key: &[u8], field: &str) -> Option<u64> {
        self.source
            .find(key, field.as_bytes())
            .map(|address| u64::from(self.epoch) << 32 | u64::from(address))
    }
}

impl Storage {
    /// Also returns a digest of the key and the vector, which is the same in every process.
    pub(super) fn new(
        lookup: Lookup<'_>,
        key: &[u8],
        field: &str,
        vector: &NewVector,
    ) -> (Storage, u64) {
        let bytes = Vec::from_iter(
            vector
                .components
                .iter()
                .map(|component| component.to_le_bytes()),
        )
        .into_flattened();
        let digest = XxHash3_64::oneshot_with_seed(XxHash3_64::oneshot(key), &bytes);
        let in_place = vector.scale.and_then(|scale| {
            Some(Storage::InPlace {
                address: lookup.address(key, field)?.into(),
                scale,
            })
        });
        (
            in_place.unwrap_or_else(|| Storage::Copy(bytes.into())),
            digest,
        )
    }

    /// `None` if the source has lost the value without a refresh.
    #[inline]
    pub(super) fn read<'a>(
        &'a self,
        lookup: Lookup<'a>,
        id: DocId,
        field: &str,
        options: &VectorOptions,
    ) -> Option<Encoded<'a>> {
        let (address, scale) = match self {
            Storage::Copy(bytes) => {
                return Some(Encoded {
                    bytes,
                    element: Element::Float32,
                    scale: 1.0,
                });
            }
            Storage::InPlace { address, scale } => (address, *scale),
        };
        if (address.load(Relaxed) >> 32) as u32 != lookup.epoch {
            address.store(lookup.address(lookup.documents[id].key(), field)?, Relaxed);
        }
        let bytes =
            lookup
                .source
                .read(address.load(Relaxed) as u32, field.len(), options.bytes())?;
        Some(Encoded {
            bytes,
            element: options.element,
            scale,
        })
    }

    /// Whether the address is outdated or what the source has now. Anything else means that a
    /// change went unreported.
    pub(super) fn is_consistent(&self, lookup: Lookup<'_>, id: DocId, field: &str) -> bool {
        let Storage::InPlace { address, .. } = self else {
            return true;
        };
        let known = address.load(Relaxed);
        let actual = lookup.address(lookup.documents[id].key(), field);
        actual.is_some_and(|actual| known == actual || known >> 32 != actual >> 32)
    }

    pub(super) fn bytes(&self) -> usize {
        if let Storage::Copy(bytes) = self {
            allocation_bytes(bytes.len())
        } else {
            0
        }
    }
}
