//! The hook through which the engine compresses and encrypts log frames.

use shards::wal::{FrameHeader, FrameSpec, SegmentHeader};

/// Creates the encoder or decoder of one segment. Errors are messages for the operator.
pub trait Codec: Send + Sync {
    /// The number of the key for new segments, or 0 for no encryption.
    fn key_number(&self) -> u32;
    /// The encoder for a new segment.
    fn encoder(&self, header: &SegmentHeader) -> Result<Box<dyn FrameEncoder>, String>;
    /// The decoder for an existing segment.
    fn decoder(&self, header: &SegmentHeader) -> Result<Box<dyn FrameDecoder>, String>;
}

/// Encodes the frames of one segment, at increasing offsets.
pub trait FrameEncoder {
    /// Returns the bytes to store, and sets the flags and key number in `spec`.
    fn encode<'a>(&'a mut self, spec: &mut FrameSpec, raw: &'a [u8]) -> &'a [u8];
}

/// Decodes the frames of one segment, in any order.
pub trait FrameDecoder {
    /// Returns the original bytes.
    fn decode<'a>(&'a mut self, header: &FrameHeader, stored: &'a [u8])
    -> Result<&'a [u8], String>;
}

/// Neither compresses nor encrypts.
pub struct PlainCodec;

impl Codec for PlainCodec {
    fn key_number(&self) -> u32 {
        0
    }

    fn encoder(&self, _: &SegmentHeader) -> Result<Box<dyn FrameEncoder>, String> {
        Ok(Box::new(PlainCodec))
    }

    fn decoder(&self, _: &SegmentHeader) -> Result<Box<dyn FrameDecoder>, String> {
        Ok(Box::new(PlainCodec))
    }
}

impl FrameEncoder for PlainCodec {
    fn encode<'a>(&'a mut self, _: &mut FrameSpec, raw: &'a [u8]) -> &'a [u8] {
        raw
    }
}

impl FrameDecoder for PlainCodec {
    fn decode<'a>(
        &'a mut self,
        header: &FrameHeader,
        stored: &'a [u8],
    ) -> Result<&'a [u8], String> {
        if header.flags.is_plain() {
            Ok(stored)
        } else {
            Err("the frame is compressed or encrypted".into())
        }
    }
}
