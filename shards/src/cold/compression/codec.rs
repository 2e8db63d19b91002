//! Compresses and expands single values with zstd.
//!
//! A *frame* here is a zstd frame without its magic number. It has the value's length, but no
//! checksum and no dictionary ID, because it never leaves memory.

use zstd::zstd_safe::{self, CCtx, CDict, DCtx, DDict};

/// zstd's level without a dictionary, and with one for short values.
pub(super) const LEVEL: i32 = 1;
const MAGIC: [u8; 4] = zstd_safe::MAGICNUMBER.to_le_bytes();
/// The longest header of a frame, with the magic number.
const HEADER_BYTES_MAX: usize = 18;
/// A larger buffer is freed after its use.
const BUFFER_BYTES_RETAINED: usize = 64 << 10;

/// Among this many random bytes, about 57 are distinct. Text has under 40, and Base64 about 41.
const WINDOW_BYTES: usize = 64;
const RANDOM_DISTINCT_MIN: u32 = 50;

pub(super) struct Dictionary {
    encoder: CDict<'static>,
    decoder: DDict<'static>,
}

impl Dictionary {
    /// `None` if the samples are too few or too alike.
    pub(super) fn train(
        samples: &[u8],
        lengths: &[usize],
        bytes_max: usize,
        level: i32,
    ) -> Option<Dictionary> {
        const ID: std::ops::Range<usize> = 4..8;
        let mut content = zstd::dict::from_continuous(samples, lengths, bytes_max).ok()?;
        // Frames leave out an ID of zero.
        content[ID].fill(0);
        Some(Dictionary {
            encoder: CDict::create(&content, level),
            decoder: DDict::create(&content),
        })
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.encoder.sizeof() + self.decoder.sizeof()
    }
}

#[derive(Default)]
pub(super) struct Encoder(CCtx<'static>);

impl Encoder {
    pub(super) fn compress(&mut self, value: &[u8], dictionary: Option<&Dictionary>) -> Vec<u8> {
        let mut frame = Vec::with_capacity(zstd_safe::compress_bound(value.len()));
        let context = &mut self.0;
        let result = match dictionary {
            Some(dictionary) => {
                context.compress_using_cdict(&mut frame, value, &dictionary.encoder)
            }
            None => context.compress(&mut frame, value, LEVEL),
        };
        result.expect("the buffer has room for any frame");
        assert!(frame.starts_with(&MAGIC));
        frame.drain(..MAGIC.len());
        frame
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.0.sizeof()
    }
}

#[derive(Default)]
pub(super) struct Decoder {
    context: DCtx<'static>,
    /// Joins the magic number and a frame.
    input: Vec<u8>,
}

impl Decoder {
    /// `value` must have the [`expanded_len`] of the frame.
    pub(super) fn expand(
        &mut self,
        frame: &[u8],
        dictionary: Option<&Dictionary>,
        value: &mut [u8],
    ) {
        let Decoder { context, input } = self;
        input.extend_from_slice(&MAGIC);
        input.extend_from_slice(frame);
        let result = match dictionary {
            Some(dictionary) => context.decompress_using_ddict(value, input, &dictionary.decoder),
            None => context.decompress(value, input),
        };
        assert_eq!(result.ok(), Some(value.len()), "a frame in memory is valid");
        input.clear();
        input.shrink_to(BUFFER_BYTES_RETAINED);
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.context.sizeof() + self.input.capacity()
    }
}

/// The length of a frame's value.
pub(crate) fn expanded_len(frame: &[u8]) -> usize {
    let mut header = [0; HEADER_BYTES_MAX];
    let (magic, rest) = header.split_at_mut(MAGIC.len());
    magic.copy_from_slice(&MAGIC);
    let len = rest.len().min(frame.len());
    rest[..len].copy_from_slice(&frame[..len]);
    let stated = zstd_safe::get_frame_content_size(&header).ok().flatten();
    stated.expect("every frame states its length") as usize
}

/// Whether a value appears to be compressed or encrypted already. This costs far less than trying.
pub(super) fn looks_random(value: &[u8]) -> bool {
    let is_random_at = |start: usize| {
        let Some(window) = value[start..].first_chunk::<WINDOW_BYTES>() else {
            return false;
        };
        let mut seen = [0u64; 4];
        for byte in window {
            seen[usize::from(byte >> 6)] |= 1 << (byte & 63);
        }
        seen.iter().map(|bits| bits.count_ones()).sum::<u32>() >= RANDOM_DISTINCT_MIN
    };
    is_random_at(value.len() / 4) && is_random_at(value.len() / 2)
}
