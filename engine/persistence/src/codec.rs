//! Compression and encryption of frame payloads.
//!
//! [`Encoder`] compresses a payload if that saves space, then encrypts it if the file has a key;
//! [`Decoder`] reverses this. The frame checksum covers the stored bytes, so files can be verified
//! without the key.
//!
//! Encryption is AES-256-GCM (NIST SP 800-38D). The nonce is the file's random prefix and the
//! frame's offset. It is unique because each file has its own key and no offset is encrypted twice.
//! The frame header is the associated data, which binds the payload to it. Frames without a payload
//! are stored unchanged.

use config::compression::Compression;
use config::keyring::Keyring;
use lz4_flex::block::{
    CompressTable, compress_into_with_table, decompress_into, get_maximum_output_size,
};
use ring::aead::{Aad, LessSafeKey, NONCE_LEN, Nonce};
use shards::wal::{FrameFlags, FrameHeader, FrameSpec, LogError, SegmentHeader, frame_bytes};

/// Bytes that encryption adds to a payload: its tag.
const TAG_BYTES: usize = 16;

/// Shorter payloads are not compressed, since the frame occupies one or two blocks either way.
const COMPRESS_BYTES_MIN: usize = 512;

/// Level 1 takes half the time of Zstandard's default, 3, and its output is a few percent larger.
const ZSTD_LEVEL: i32 = 1;

/// The largest buffer kept for reuse.
const BUFFER_BYTES_RETAINED: usize = 512 * 1024;

/// An upper bound on LZ4's compression ratio: one length byte encodes at most 255 bytes.
const LZ4_RATIO_MAX: u64 = 256;

/// One file's key and nonce prefix.
struct Cipher {
    key: LessSafeKey,
    number: u32,
    nonce_prefix: u32,
}

impl Cipher {
    fn of(header: &SegmentHeader, key: LessSafeKey) -> Cipher {
        Cipher {
            key,
            number: header.key_number,
            nonce_prefix: header.nonce_prefix,
        }
    }

    fn nonce(&self, at: u64) -> Nonce {
        let mut nonce = [0; NONCE_LEN];
        nonce[..4].copy_from_slice(&self.nonce_prefix.to_le_bytes());
        nonce[4..].copy_from_slice(&at.to_le_bytes());
        Nonce::assume_unique_for_key(nonce)
    }
}

/// Compression state. Reused, because initializing it costs more than compressing a small frame.
enum Compressor {
    None,
    Lz4(CompressTable),
    Zstd(Box<zstd::bulk::Compressor<'static>>),
}

impl Compressor {
    fn of(compression: Compression) -> Compressor {
        match compression {
            Compression::None => Compressor::None,
            Compression::Lz4 => Compressor::Lz4(CompressTable::default()),
            Compression::Zstd => {
                let compressor = zstd::bulk::Compressor::new(ZSTD_LEVEL)
                    .expect("the level is valid, so only allocation can fail");
                Compressor::Zstd(Box::new(compressor))
            }
        }
    }

    fn is(&self, compression: Compression) -> bool {
        matches!(
            (self, compression),
            (Compressor::None, Compression::None)
                | (Compressor::Lz4(_), Compression::Lz4)
                | (Compressor::Zstd(_), Compression::Zstd)
        )
    }

    /// Compresses into the start of `out`. Returns the length and the frame flag, or `None` if
    /// compression was skipped or failed.
    fn compress(&mut self, raw: &[u8], out: &mut Vec<u8>) -> Option<(usize, FrameFlags)> {
        if raw.len() < COMPRESS_BYTES_MIN {
            return None;
        }
        match self {
            Compressor::None => None,
            Compressor::Lz4(table) => {
                grow_to(out, get_maximum_output_size(raw.len()));
                Some((
                    compress_into_with_table(raw, out, table).ok()?,
                    FrameFlags::LZ4,
                ))
            }
            Compressor::Zstd(compressor) => {
                grow_to(out, zstd::zstd_safe::compress_bound(raw.len()));
                Some((
                    compressor.compress_to_buffer(raw, &mut out[..]).ok()?,
                    FrameFlags::ZSTD,
                ))
            }
        }
    }
}

/// Grows `buffer` to at least `bytes`. Its contents are unspecified.
fn grow_to(buffer: &mut Vec<u8>, bytes: usize) {
    if buffer.len() < bytes {
        buffer.resize(bytes, 0);
    }
}

/// Compresses and encrypts one file's frames.
pub(crate) struct Encoder {
    cipher: Option<Cipher>,
    compressor: Compressor,
    align_bytes: u32,
    /// The lowest offset that may still be encrypted. Prevents nonce reuse.
    at_min: u64,
    stored: Vec<u8>,
}

impl Encoder {
    /// An encoder for a new file with this header. `None` if the header's key is not in `keys`.
    pub(crate) fn of(header: &SegmentHeader, keys: &Keyring) -> Option<Encoder> {
        let cipher = match header.key_number {
            0 => None,
            _ => Some(Cipher::of(header, keys.of_file(header)?)),
        };
        Some(Encoder {
            cipher,
            compressor: Compressor::None,
            align_bytes: header.align_bytes,
            at_min: 0,
            stored: Vec::new(),
        })
    }

    /// Returns the bytes to store for `raw`, and sets the flags and key number in the otherwise
    /// complete `spec`. The result exceeds `raw` by at most the tag length. Without compression and
    /// encryption it is `raw` itself.
    ///
    /// # Panics
    /// If the file has a key and a frame at or after this offset was already encrypted: nonce reuse
    /// would expose both payloads.
    pub(crate) fn seal<'a>(
        &'a mut self,
        compression: Compression,
        spec: &mut FrameSpec,
        raw: &'a [u8],
    ) -> &'a [u8] {
        if raw.is_empty() {
            return raw;
        }
        if !self.compressor.is(compression) {
            self.compressor = Compressor::of(compression);
        }
        if self.stored.capacity() > BUFFER_BYTES_RETAINED {
            self.stored = Vec::new();
        }
        let whole = frame_bytes(self.bytes_max(raw.len()), self.align_bytes);
        let compressed = self.compressor.compress(raw, &mut self.stored);
        let compressed = compressed
            .filter(|(bytes, _)| frame_bytes(self.bytes_max(*bytes), self.align_bytes) < whole);
        let Encoder {
            cipher,
            align_bytes,
            at_min,
            stored,
            ..
        } = self;
        if let Some((_, how)) = compressed {
            spec.flags = spec.flags.with(how);
        }
        let Some(cipher) = cipher else {
            return compressed.map_or(raw, |(bytes, _)| &stored[..bytes]);
        };
        assert!(
            spec.at >= *at_min,
            "a file offset must not be encrypted twice"
        );
        let bytes = compressed.map_or(raw.len(), |(bytes, _)| bytes);
        grow_to(stored, bytes + TAG_BYTES);
        if compressed.is_none() {
            stored[..bytes].copy_from_slice(raw);
        }
        spec.flags = spec.flags.with(FrameFlags::ENCRYPTED);
        spec.key_number = cipher.number;
        *at_min = spec.at + frame_bytes(bytes + TAG_BYTES, *align_bytes) as u64;
        let vouched = spec.vouched((bytes + TAG_BYTES) as u32);
        let tag = cipher.key.seal_in_place_separate_tag(
            cipher.nonce(spec.at),
            Aad::from(vouched),
            &mut stored[..bytes],
        );
        let tag = tag.expect("frames are under 4 GiB, and the cipher's limit is 64 GiB");
        stored[bytes..bytes + TAG_BYTES].copy_from_slice(tag.as_ref());
        &stored[..bytes + TAG_BYTES]
    }

    /// The maximum stored size of a payload of `raw_bytes`.
    pub(crate) fn bytes_max(&self, raw_bytes: usize) -> usize {
        if self.cipher.is_some() {
            raw_bytes + TAG_BYTES
        } else {
            raw_bytes
        }
    }

    /// The memory held by the buffer.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.stored.capacity()
    }
}

/// Why a payload with a valid checksum could not be decoded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DecodeError {
    /// The key with this number does not decrypt it.
    WrongKey(u32),
    /// The payload is malformed.
    Damaged(LogError),
}

impl DecodeError {
    /// Converts to a [`LogError`], for callers that treat a wrong key like corruption.
    pub(crate) fn into_error(self) -> LogError {
        match self {
            DecodeError::Damaged(error) => error,
            DecodeError::WrongKey(number) => LogError {
                place: 0,
                why: format!("key {number} is not the one it was written with").into(),
            },
        }
    }
}

/// Decrypts and decompresses one file's frames.
pub struct Decoder {
    cipher: Option<Cipher>,
    zstd: Option<Box<zstd::bulk::Decompressor<'static>>>,
    opened: Vec<u8>,
    raw: Vec<u8>,
}

impl Decoder {
    /// A decoder for a file with this header. `None` if the header's key is not in `keys`.
    pub fn of(header: &SegmentHeader, keys: &Keyring) -> Option<Decoder> {
        let cipher = match header.key_number {
            0 => None,
            _ => Some(Cipher::of(header, keys.of_file(header)?)),
        };
        Some(Decoder {
            cipher,
            zstd: None,
            opened: Vec::new(),
            raw: Vec::new(),
        })
    }

    /// Returns the original payload.
    ///
    /// # Errors
    /// If the key is wrong or the frame is corrupt.
    pub fn open<'a>(
        &'a mut self,
        header: &FrameHeader,
        stored: &'a [u8],
    ) -> Result<&'a [u8], DecodeError> {
        let damaged = |why: &'static str| {
            Err(DecodeError::Damaged(LogError {
                place: header.at,
                why: why.into(),
            }))
        };
        if stored.is_empty() && header.flags.is_plain() {
            return Ok(stored);
        }
        let Decoder {
            cipher,
            zstd,
            opened,
            raw,
        } = self;
        for buffer in [&mut *opened, &mut *raw] {
            if buffer.capacity() > BUFFER_BYTES_RETAINED {
                *buffer = Vec::new();
            }
        }
        let compressed = match cipher {
            None if header.flags.have(FrameFlags::ENCRYPTED) => {
                return damaged("encrypted frame in an unencrypted file");
            }
            None => stored,
            Some(_) if !header.flags.have(FrameFlags::ENCRYPTED) => {
                return damaged("unencrypted frame in an encrypted file");
            }
            Some(cipher) if cipher.number != header.key_number => {
                return damaged("the frame and its file use different encryption keys");
            }
            Some(cipher) => {
                grow_to(opened, stored.len());
                let opened = &mut opened[..stored.len()];
                opened.copy_from_slice(stored);
                match cipher.key.open_in_place(
                    cipher.nonce(header.at),
                    Aad::from(header.vouched()),
                    opened,
                ) {
                    Ok(opened) => &*opened,
                    Err(_) => return Err(DecodeError::WrongKey(cipher.number)),
                }
            }
        };
        let raw_bytes = header.raw_bytes as usize;
        let decompressed = if header.flags.have(FrameFlags::LZ4) {
            if u64::from(header.raw_bytes) > LZ4_RATIO_MAX * compressed.len() as u64 {
                return damaged("invalid uncompressed frame length");
            }
            grow_to(raw, raw_bytes);
            let written = decompress_into(compressed, &mut raw[..raw_bytes]);
            written.ok().map(|bytes| &raw[..bytes])
        } else if header.flags.have(FrameFlags::ZSTD) {
            let zstd = zstd.get_or_insert_with(|| {
                Box::new(
                    zstd::bulk::Decompressor::new().expect("allocating a decompressor succeeds"),
                )
            });
            raw.clear();
            // Reserved but not initialized, so a bogus length in the header touches no memory.
            if raw.try_reserve_exact(raw_bytes).is_err() {
                return damaged("not enough memory to decompress the frame");
            }
            zstd.decompress_to_buffer(compressed, raw)
                .ok()
                .map(|_| &raw[..])
        } else {
            Some(compressed)
        };
        match decompressed {
            Some(raw) if raw.len() == raw_bytes => Ok(raw),
            _ => damaged("the frame has a valid checksum but cannot be decompressed"),
        }
    }
}

#[cfg(test)]
mod tests;

/// The reserved space must match the tag length.
const _: () = assert!(TAG_BYTES == ring::aead::MAX_TAG_LEN);
