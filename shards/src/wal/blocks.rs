//! Sequential reader for snapshot blocks. A snapshot file is complete before it is used, so unlike
//! in a WAL, any invalid block means corruption.

use super::frame::{FrameHeader, FrameKind, Parsed, frame_bytes, parse_frame};
use super::{LogError, SEGMENT_HEADER_BYTES, SegmentHeader};

/// A callback that receives a block's header and payload, and may reject them.
pub type TakeBlock<'a> = dyn FnMut(&FrameHeader, &[u8]) -> Result<(), LogError> + 'a;

/// An incremental parser for one file of blocks.
#[derive(Debug)]
pub struct Blocks {
    seed: u32,
    align_bytes: u32,
    /// The next block's number, and the offset of the first byte of `buffer`.
    number: u64,
    at: u64,
    /// Buffered bytes of an incomplete block.
    buffer: Vec<u8>,
}

impl Blocks {
    /// Starts reading after the file header.
    pub fn begin(header: &SegmentHeader, seed: u32) -> Blocks {
        Blocks {
            seed,
            align_bytes: header.align_bytes,
            number: 0,
            at: SEGMENT_HEADER_BYTES as u64,
            buffer: Vec::new(),
        }
    }

    /// Consumes consecutive bytes, starting at [`SEGMENT_HEADER_BYTES`], and passes each completed
    /// block to `take`. Buffers at most one incomplete block.
    ///
    /// # Errors
    /// If the bytes are not the next block, or `take` fails. The error's offset is relative to the
    /// file.
    pub fn feed(&mut self, bytes: &[u8], take: &mut TakeBlock<'_>) -> Result<(), LogError> {
        let mut buffer = std::mem::take(&mut self.buffer);
        if buffer.is_empty() {
            let used = self.parse(bytes, take)?;
            self.buffer.extend_from_slice(&bytes[used..]);
            return Ok(());
        }
        buffer.extend_from_slice(bytes);
        let used = self.parse(&buffer, take)?;
        buffer.drain(..used);
        self.buffer = buffer;
        Ok(())
    }

    /// Signals the end of the file.
    ///
    /// # Errors
    /// If it ends within a block.
    pub fn finish(self) -> Result<(), LogError> {
        if self.buffer.is_empty() {
            Ok(())
        } else {
            Err(LogError {
                place: self.at,
                why: "truncated block".into(),
            })
        }
    }

    fn parse(&mut self, bytes: &[u8], take: &mut TakeBlock<'_>) -> Result<usize, LogError> {
        let mut used = 0;
        while used < bytes.len() {
            let refused = |why: &'static str| {
                Err(LogError {
                    place: self.at,
                    why: why.into(),
                })
            };
            let (header, payload) = match parse_frame(&bytes[used..], self.seed) {
                Parsed::Frame(header, payload) => (header, payload),
                Parsed::Incomplete(_) => break,
                Parsed::Invalid => return refused("block checksum mismatch"),
            };
            if header.kind()? != FrameKind::Block {
                return refused("invalid block header");
            }
            if header.at != self.at || header.first_lsn.0 != self.number {
                return refused("misplaced block");
            }
            let step = frame_bytes(payload.len(), self.align_bytes);
            if step > bytes.len() - used {
                break;
            }
            take(&header, payload).map_err(|error| LogError {
                place: self.at,
                why: error.why,
            })?;
            self.number += 1;
            self.at += step as u64;
            used += step;
        }
        Ok(used)
    }
}

#[cfg(test)]
mod tests {
    use super::super::frame::append_block;
    use super::super::{Generation, NodeId, SegmentKind, StreamId};
    use super::*;
    use proptest::prelude::*;

    const ALIGN_BYTES: u32 = 512;

    fn file(payloads: &[Vec<u8>]) -> (SegmentHeader, Vec<u8>) {
        let header = SegmentHeader {
            kind: SegmentKind::Snapshot,
            node: NodeId([1; 16]),
            stream: StreamId {
                generation: Generation(1),
                core: 0,
            },
            core_count: 1,
            partitions: 0..256,
            seq: 1,
            created_ms: 0,
            align_bytes: ALIGN_BYTES,
            key_number: 0,
            nonce_prefix: 0,
            room_bytes: 0,
        };
        let mut bytes = header.to_bytes().to_vec();
        let (_, seed) = SegmentHeader::read(&bytes).unwrap();
        for (number, payload) in payloads.iter().enumerate() {
            append_block(&mut bytes, payload, number as u64, 0, ALIGN_BYTES, seed);
        }
        (header, bytes)
    }

    fn read(file: &[u8], chunk: usize) -> Result<Vec<Vec<u8>>, LogError> {
        let (header, seed) = SegmentHeader::read(file)?;
        let mut blocks = Blocks::begin(&header, seed);
        let mut found = Vec::new();
        for bytes in file[SEGMENT_HEADER_BYTES..].chunks(chunk) {
            blocks.feed(bytes, &mut |_, payload| {
                found.push(payload.to_vec());
                Ok(())
            })?;
        }
        blocks.finish().map(|()| found)
    }

    proptest! {
        #[test]
        fn blocks_round_trip_for_any_chunking(
            payloads in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..3000), 0..8),
            chunk in 1usize..4000,
        ) {
            let (_, bytes) = file(&payloads);
            prop_assert_eq!(read(&bytes, chunk), Ok(payloads));
        }

        #[test]
        fn corruption_is_always_detected(
            payloads in prop::collection::vec(prop::collection::vec(any::<u8>(), 1..900), 1..5),
            at in any::<prop::sample::Index>(),
            bit in 0u32..8,
            cut in any::<bool>(),
        ) {
            let (_, mut bytes) = file(&payloads);
            let at = SEGMENT_HEADER_BYTES + at.index(bytes.len() - SEGMENT_HEADER_BYTES);
            if cut {
                bytes.truncate(at);
            } else {
                bytes[at] ^= 1 << bit;
            }
            // Truncation at a block boundary is detected by the caller, which knows the file's
            // length. Padding is not checked.
            let found = read(&bytes, 700);
            prop_assert!(
                found.is_err()
                    || found.unwrap() == payloads[..]
                    || (cut && at.is_multiple_of(ALIGN_BYTES as usize))
            );
        }
    }

    #[test]
    fn reordered_blocks_are_rejected() {
        let (header, mut bytes) = file(&[vec![1; 100], vec![2; 100]]);
        let (first, second) = bytes[SEGMENT_HEADER_BYTES..].split_at_mut(512);
        first.swap_with_slice(second);
        let error = read(&bytes, 512).unwrap_err();
        assert_eq!(
            (error.place, &*error.why),
            (header.to_bytes().len() as u64, "misplaced block")
        );
    }
}
