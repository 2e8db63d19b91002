//! Reads RDB lengths and strings while tracking the offset and checksum. Buffers grow with the
//! input, never by a declared length.

use super::{
    ENCODED, ENCODED_I8, ENCODED_I16, ENCODED_I32, ENCODED_LZF, LEN_6_BIT, LEN_14_BIT, LEN_32_BIT,
    LEN_64_BIT, STRING_BYTES_MAX, crc64_append, lzf,
};
use crate::number::Digits;
use std::fmt;
use std::io::{self, BufRead};

/// An error while reading an RDB file.
#[derive(Debug)]
pub enum ReadError {
    /// An I/O error.
    Input(io::Error),
    /// The input ended unexpectedly.
    Ended {
        /// Bytes read so far.
        at: u64,
    },
    /// The input is corrupt.
    Damaged {
        /// The byte offset of the error.
        at: u64,
        /// What is wrong.
        what: &'static str,
    },
    /// The input does not start with the Redis or Valkey magic string.
    NotRdb,
    /// An unsupported RDB version.
    Version {
        /// `Redis` or `Valkey`.
        family: &'static str,
        /// The number in the file's first nine bytes.
        version: u16,
    },
}

impl fmt::Display for ReadError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ReadError::Input(error) => write!(f, "read failed: {error}"),
            ReadError::Ended { at } => write!(f, "truncated at byte {at}"),
            ReadError::Damaged { at, what } => write!(f, "damaged at byte {at}: {what}"),
            ReadError::NotRdb => {
                f.write_str("not an RDB file: it begins with neither REDIS nor VALKEY")
            }
            ReadError::Version { family, version } => {
                write!(
                    f,
                    "RDB version {version} of {family} is not supported (supported: Redis 1 to 15, \
                     Valkey 80)"
                )
            }
        }
    }
}

impl std::error::Error for ReadError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            ReadError::Input(error) => Some(error),
            _ => None,
        }
    }
}

/// An input with its offset and running checksum.
pub(super) struct Source<R> {
    pub(super) input: R,
    /// Bytes consumed since the start of the file.
    pub(super) at: u64,
    /// The checksum of those bytes.
    pub(super) crc: u64,
    updates_crc: bool,
    /// A scratch buffer for compressed data.
    compressed: Vec<u8>,
}

/// A string's length prefix.
enum Head {
    Plain(u64),
    Encoded(u8),
}

impl<R: BufRead> Source<R> {
    pub(super) fn new(input: R, at: u64, crc: u64) -> Source<R> {
        Source {
            input,
            at,
            crc,
            updates_crc: true,
            compressed: Vec::new(),
        }
    }

    /// For a part of a payload, whose checksum is verified as a whole.
    pub(super) fn without_checksum(input: R) -> Source<R> {
        Source {
            updates_crc: false,
            ..Source::new(input, 0, 0)
        }
    }

    pub(super) fn damaged<T>(&self, what: &'static str) -> Result<T, ReadError> {
        Err(ReadError::Damaged { at: self.at, what })
    }

    /// Consumes `count` bytes and passes them to `take` in as many chunks as the input delivers.
    fn read_chunks(
        &mut self,
        mut count: u64,
        mut take: impl FnMut(&[u8]),
    ) -> Result<(), ReadError> {
        while count > 0 {
            let buffered = match self.input.fill_buf() {
                Ok([]) => return Err(ReadError::Ended { at: self.at }),
                Ok(buffered) => buffered,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) => return Err(ReadError::Input(error)),
            };
            let chunk = &buffered[..usize::try_from(count)
                .map_or(buffered.len(), |count| count.min(buffered.len()))];
            if self.updates_crc {
                self.crc = crc64_append(self.crc, chunk);
            }
            take(chunk);
            let taken = chunk.len();
            self.input.consume(taken);
            self.at += taken as u64;
            count -= taken as u64;
        }
        Ok(())
    }

    pub(super) fn skip(&mut self, count: u64) -> Result<(), ReadError> {
        self.read_chunks(count, |_| {})
    }

    /// Consumes the bytes that `parse` takes from those already buffered. `parse` returns their
    /// number and its result, or `None` if they do not suffice.
    #[inline(always)]
    pub(super) fn read_buffered<T>(
        &mut self,
        parse: impl FnOnce(&[u8]) -> Option<(usize, T)>,
    ) -> Result<Option<T>, ReadError> {
        let buffered = match self.input.fill_buf() {
            Ok(buffered) => buffered,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => return Ok(None),
            Err(error) => return Err(ReadError::Input(error)),
        };
        let Some((taken, result)) = parse(buffered) else {
            return Ok(None);
        };
        if self.updates_crc {
            self.crc = crc64_append(self.crc, &buffered[..taken]);
        }
        self.input.consume(taken);
        self.at += taken as u64;
        Ok(Some(result))
    }

    #[inline]
    pub(super) fn array<const N: usize>(&mut self) -> Result<[u8; N], ReadError> {
        match self.read_buffered(|buffered| Some((N, *buffered.first_chunk()?)))? {
            Some(bytes) => Ok(bytes),
            None => self.array_in_chunks(),
        }
    }

    #[cold]
    fn array_in_chunks<const N: usize>(&mut self) -> Result<[u8; N], ReadError> {
        let mut bytes = [0; N];
        let mut filled = 0;
        self.read_chunks(N as u64, |chunk| {
            bytes[filled..filled + chunk.len()].copy_from_slice(chunk);
            filled += chunk.len();
        })?;
        Ok(bytes)
    }

    pub(super) fn byte(&mut self) -> Result<u8, ReadError> {
        self.array::<1>().map(|[byte]| byte)
    }

    fn head(&mut self) -> Result<Head, ReadError> {
        let first = self.byte()?;
        let low = u64::from(first & 0x3F);
        Ok(match first >> 6 {
            LEN_6_BIT => Head::Plain(low),
            LEN_14_BIT => Head::Plain(low << 8 | u64::from(self.byte()?)),
            ENCODED => Head::Encoded(first),
            _ if first == LEN_32_BIT => Head::Plain(u64::from(u32::from_be_bytes(self.array()?))),
            _ if first == LEN_64_BIT => Head::Plain(u64::from_be_bytes(self.array()?)),
            _ => return self.damaged("invalid length encoding"),
        })
    }

    /// Reads a length. Counts and other integers use the same encoding.
    pub(super) fn length(&mut self) -> Result<u64, ReadError> {
        match self.head()? {
            Head::Plain(length) => Ok(length),
            Head::Encoded(_) => self.damaged("expected a length, found an encoded string"),
        }
    }

    /// Reads the next string into `text`. Returns `false` if it exceeds the maximum length and was
    /// skipped.
    pub(super) fn string(&mut self, text: &mut Vec<u8>) -> Result<bool, ReadError> {
        const LONGEST: u64 = STRING_BYTES_MAX as u64;
        text.clear();
        let mut push_integer =
            |number: i64| text.extend_from_slice(Digits::of_i64(number).as_bytes());
        match self.head()? {
            Head::Encoded(ENCODED_I8) => push_integer(i64::from(i8::from_le_bytes(self.array()?))),
            Head::Encoded(ENCODED_I16) => {
                push_integer(i64::from(i16::from_le_bytes(self.array()?)))
            }
            Head::Encoded(ENCODED_I32) => {
                push_integer(i64::from(i32::from_le_bytes(self.array()?)))
            }
            Head::Encoded(ENCODED_LZF) => {
                let compressed_bytes = self.length()?;
                let value_bytes = self.length()?;
                // Compression never expands data, so a compressed length over the limit means that
                // the string is corrupt or too long.
                if value_bytes > LONGEST || compressed_bytes > LONGEST {
                    return self.skip(compressed_bytes).map(|()| false);
                }
                let mut compressed = std::mem::take(&mut self.compressed);
                compressed.clear();
                self.read_chunks(compressed_bytes, |chunk| {
                    compressed.extend_from_slice(chunk)
                })?;
                let decompressed = lzf::decompress(&compressed, value_bytes as usize);
                compressed.shrink_to(RETAINED_BYTES_MAX);
                self.compressed = compressed;
                let Some(decompressed) = decompressed else {
                    return self.damaged("invalid LZF data");
                };
                *text = decompressed;
            }
            Head::Encoded(_) => return self.damaged("unknown string encoding"),
            Head::Plain(length) if length > LONGEST => return self.skip(length).map(|()| false),
            Head::Plain(length) => {
                self.read_chunks(length, |chunk| text.extend_from_slice(chunk))?
            }
        }
        Ok(true)
    }

    /// Skips a string.
    pub(super) fn skip_string(&mut self) -> Result<(), ReadError> {
        let bytes = match self.head()? {
            Head::Plain(length) => length,
            Head::Encoded(ENCODED_I8) => 1,
            Head::Encoded(ENCODED_I16) => 2,
            Head::Encoded(ENCODED_I32) => 4,
            Head::Encoded(ENCODED_LZF) => {
                let compressed_bytes = self.length()?;
                self.length()?;
                compressed_bytes
            }
            Head::Encoded(_) => return self.damaged("unknown string encoding"),
        };
        self.skip(bytes)
    }
}

/// The capacity that a scratch buffer may retain after a long string.
pub(super) const RETAINED_BYTES_MAX: usize = 1024 * 1024;
