//! Compresses and encrypts the Raft log in the same way as WAL segments.

use crate::codec::{Decoder, Encoder};
use config::compression::Compression;
use config::keyring::Keyring;
use replication::{Codec, FrameDecoder, FrameEncoder};
use shards::wal::{FrameHeader, FrameSpec, SegmentHeader};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// The keys and compression of the Raft log. Changes apply from the next segment.
#[derive(Default)]
pub struct LogCodec(Mutex<(Keyring, Compression)>);

impl LogCodec {
    /// A codec that encrypts with the newest of `keys`, if there are any.
    pub fn new(keys: Keyring, compression: Compression) -> LogCodec {
        LogCodec(Mutex::new((keys, compression)))
    }

    pub fn configure(&self, keys: Keyring, compression: Compression) {
        *self.lock() = (keys, compression);
    }

    fn lock(&self) -> MutexGuard<'_, (Keyring, Compression)> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn missing_key(header: &SegmentHeader, keys: &Keyring) -> String {
    format!(
        "it is encrypted with key {}, and {}",
        header.key_number,
        keys.describe()
    )
}

impl Codec for LogCodec {
    fn key_number(&self) -> u32 {
        self.lock().0.newest().unwrap_or(0)
    }

    fn encoder(&self, header: &SegmentHeader) -> Result<Box<dyn FrameEncoder>, String> {
        let (keys, compression) = &*self.lock();
        Ok(Box::new(SegmentEncoder(
            Encoder::of(header, keys).ok_or_else(|| missing_key(header, keys))?,
            *compression,
        )))
    }

    fn decoder(&self, header: &SegmentHeader) -> Result<Box<dyn FrameDecoder>, String> {
        let (keys, _) = &*self.lock();
        Ok(Box::new(
            Decoder::of(header, keys).ok_or_else(|| missing_key(header, keys))?,
        ))
    }
}

struct SegmentEncoder(Encoder, Compression);

impl FrameEncoder for SegmentEncoder {
    fn encode<'a>(&'a mut self, spec: &mut FrameSpec, raw: &'a [u8]) -> &'a [u8] {
        self.0.seal(self.1, spec, raw)
    }
}

impl FrameDecoder for Decoder {
    fn decode<'a>(
        &'a mut self,
        header: &FrameHeader,
        stored: &'a [u8],
    ) -> Result<&'a [u8], String> {
        self.open(header, stored)
            .map_err(|error| error.into_error().why.into_owned())
    }
}
