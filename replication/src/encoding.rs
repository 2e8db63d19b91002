//! The rkyv encoding of log records and peer messages. Everything is validated when it is decoded.

use rkyv::api::high::{HighDeserializer, HighSerializer, HighValidator};
use rkyv::bytecheck::CheckBytes;
use rkyv::rancor::{Failure, Fallible};
use rkyv::ser::allocator::ArenaHandle;
use rkyv::ser::{Allocator, Writer};
use rkyv::vec::{ArchivedVec, VecResolver};
use rkyv::with::{ArchiveWith, DeserializeWith, SerializeWith};
use rkyv::{Archive, Deserialize, Place, Serialize};

/// A type with an rkyv encoding.
pub trait Encoding: Sized {
    /// Appends the encoding to `buffer`.
    fn encode(&self, buffer: Vec<u8>) -> Vec<u8>;
    /// Validates and decodes.
    fn decode(bytes: &[u8]) -> Option<Self>;
}

impl<T> Encoding for T
where
    T: Archive + for<'a> Serialize<HighSerializer<Vec<u8>, ArenaHandle<'a>, Failure>>,
    T::Archived:
        for<'a> CheckBytes<HighValidator<'a, Failure>> + Deserialize<T, HighDeserializer<Failure>>,
{
    fn encode(&self, buffer: Vec<u8>) -> Vec<u8> {
        rkyv::api::high::to_bytes_in(self, buffer)
            .expect("frames are far smaller than rkyv's 2 GiB limit")
    }

    fn decode(bytes: &[u8]) -> Option<T> {
        rkyv::from_bytes::<T, Failure>(bytes).ok()
    }
}

/// Decodes a `Vec<u8>` with one copy instead of element by element.
pub struct Bytes;

impl ArchiveWith<Vec<u8>> for Bytes {
    type Archived = ArchivedVec<u8>;
    type Resolver = VecResolver;

    fn resolve_with(field: &Vec<u8>, resolver: VecResolver, out: Place<ArchivedVec<u8>>) {
        field.resolve(resolver, out);
    }
}

impl<S: Fallible + Allocator + Writer + ?Sized> SerializeWith<Vec<u8>, S> for Bytes {
    fn serialize_with(field: &Vec<u8>, serializer: &mut S) -> Result<VecResolver, S::Error> {
        field.serialize(serializer)
    }
}

impl<D: Fallible + ?Sized> DeserializeWith<ArchivedVec<u8>, Vec<u8>, D> for Bytes {
    fn deserialize_with(field: &ArchivedVec<u8>, _: &mut D) -> Result<Vec<u8>, D::Error> {
        Ok(field.to_vec())
    }
}
