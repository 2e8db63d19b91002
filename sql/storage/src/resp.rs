//! Requests and replies on the engine's internal socket, which speaks RESP2. `wire` does the
//! encoding and the framing.

use bytes::{Buf, Bytes, BytesMut};
use core::fmt::NumBuffer;
use sql_types::{Error, Result};
use std::io;
use wire::ArgList;
use wire::frame::{Aggregate, Frame, Limits, Stop};

/// Far above the engine's page size.
const LIMITS: Limits = Limits {
    line_bytes_max: 64 << 20,
    length_max: 64 << 20,
};
const DEPTH_MAX: usize = 8;
/// A smaller string is copied, so that it does not keep the input buffer alive.
const UNCOPIED_BYTES_MIN: usize = 32 << 10;
/// The declared count of an array is not trusted beyond this.
const PREALLOCATED_ITEMS_MAX: usize = 1024;
/// The least free space for a read.
const READ_BYTES_MIN: usize = 4096;

/// Encoded arguments, built by chaining.
#[derive(Default)]
pub(crate) struct Args(ArgList);

impl Args {
    pub(crate) fn of(args: &[&str]) -> Args {
        Args(ArgList::of(args))
    }

    pub(crate) fn arg(mut self, arg: impl AsRef<[u8]>) -> Args {
        self.0.push(arg);
        self
    }

    pub(crate) fn number(self, number: impl Integer) -> Args {
        number.append_to(self)
    }

    pub(crate) fn flag(self, flag: bool) -> Args {
        self.arg(if flag { "1" } else { "0" })
    }

    pub(crate) fn append(mut self, other: &Args) -> Args {
        self.0.append(&other.0);
        self
    }

    pub(crate) fn bytes(&self) -> usize {
        self.0.size_bytes()
    }

    pub(crate) fn request(&self) -> Bytes {
        self.0.request().into()
    }
}

/// An argument in decimal digits. The trait behind `format_into` cannot be named as a bound.
pub(crate) trait Integer {
    fn append_to(self, args: Args) -> Args;
}

macro_rules! integers {
    ($($ty:ty),*) => {$(
        impl Integer for $ty {
            fn append_to(self, args: Args) -> Args {
                args.arg(self.format_into(&mut NumBuffer::new()))
            }
        }
    )*};
}

integers!(u16, u32, u64, usize, i64);

/// Appends a string with its 32-bit length.
pub(crate) fn pack(out: &mut Vec<u8>, bytes: &[u8]) {
    out.extend_from_slice(&(bytes.len() as u32).to_be_bytes());
    out.extend_from_slice(bytes);
}

/// Reads the next string that [`pack`] wrote.
pub(crate) fn take_packed<'a>(packed: &mut &'a [u8]) -> Option<&'a [u8]> {
    let len = u32::from_be_bytes(*packed.split_off(..4)?.first_chunk()?);
    packed.split_off(..len as usize)
}

#[derive(Debug, PartialEq)]
pub(crate) enum Reply {
    Null,
    Integer(i64),
    Bytes(Bytes),
    Error(String),
    Array(Vec<Reply>),
}

pub(crate) fn malformed() -> Error {
    Error::internal("unexpected reply from the server")
}

impl Reply {
    pub(crate) fn integer(self) -> Result<i64> {
        if let Reply::Integer(number) = self {
            Ok(number)
        } else {
            Err(malformed())
        }
    }

    pub(crate) fn unsigned(self) -> Result<u64> {
        self.integer()?.try_into().map_err(|_| malformed())
    }

    pub(crate) fn flag(self) -> Result<bool> {
        Ok(self.integer()? != 0)
    }

    pub(crate) fn bytes(self) -> Result<Bytes> {
        if let Reply::Bytes(bytes) = self {
            Ok(bytes)
        } else {
            Err(malformed())
        }
    }

    pub(crate) fn text(self) -> Result<String> {
        Ok(String::from_utf8_lossy(&self.bytes()?).into_owned())
    }

    pub(crate) fn list(self) -> Result<Vec<Reply>> {
        if let Reply::Array(items) = self {
            Ok(items)
        } else {
            Err(malformed())
        }
    }

    pub(crate) fn fields<const N: usize>(self) -> Result<[Reply; N]> {
        self.list()?.try_into().map_err(|_| malformed())
    }

    pub(crate) fn optional<T>(self, convert: impl FnOnce(Reply) -> Result<T>) -> Result<Option<T>> {
        if self == Reply::Null {
            Ok(None)
        } else {
            convert(self).map(Some)
        }
    }
}

/// Parses replies incrementally. It consumes each frame as it arrives, so a large reply is neither
/// buffered whole nor scanned twice.
#[derive(Default)]
pub(crate) struct Decoder {
    pub(crate) input: BytesMut,
    /// Unfinished arrays with their lengths.
    open: Vec<(Vec<Reply>, usize)>,
}

impl Decoder {
    /// Returns `None` if more input is needed.
    pub(crate) fn decode(&mut self) -> io::Result<Option<Reply>> {
        // The frames before it are decoded, and leave the input together.
        let mut position = 0;
        while position < self.input.len() {
            let (frame, end) = match Frame::read(&self.input, position, &LIMITS) {
                Ok(scanned) => scanned,
                Err(Stop::Incomplete { bytes_min }) => {
                    let missing_bytes = bytes_min - self.input.len();
                    self.input.advance(position);
                    self.input.reserve(missing_bytes.max(READ_BYTES_MIN));
                    return Ok(None);
                }
                Err(Stop::Invalid(..)) => return Err(io::ErrorKind::InvalidData.into()),
            };
            position = end;
            let value = match frame {
                Frame::Bulk(content) if content.len() >= UNCOPIED_BYTES_MIN => {
                    let content_end = end - b"\r\n".len();
                    let content = content_end - content.len()..content_end;
                    position = 0;
                    Reply::Bytes(self.input.split_to(end).freeze().slice(content))
                }
                Frame::Bulk(content) | Frame::Status(content) => {
                    Reply::Bytes(Bytes::copy_from_slice(content))
                }
                Frame::Error(text) => Reply::Error(String::from_utf8_lossy(text).into_owned()),
                Frame::Integer(number) => Reply::Integer(number),
                Frame::NullBulk | Frame::NullArray => Reply::Null,
                Frame::Aggregate(Aggregate::Array, 0) => Reply::Array(Vec::new()),
                Frame::Aggregate(Aggregate::Array, count) if self.open.len() < DEPTH_MAX => {
                    let items = Vec::with_capacity(count.min(PREALLOCATED_ITEMS_MAX));
                    self.open.push((items, count));
                    continue;
                }
                _ => return Err(io::ErrorKind::InvalidData.into()),
            };
            if let Some(reply) = self.add(value) {
                self.input.advance(position);
                return Ok(Some(reply));
            }
        }
        self.input.clear();
        self.input.reserve(READ_BYTES_MIN);
        Ok(None)
    }

    /// Adds `value` to the innermost open array. Returns the reply, if that completes it.
    #[inline]
    fn add(&mut self, mut value: Reply) -> Option<Reply> {
        while let Some((items, _)) = self.open.last_mut() {
            items.push(value);
            let (items, _) = self.open.pop_if(|(items, count)| items.len() == *count)?;
            value = Reply::Array(items);
        }
        Some(value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decode(input: &[u8], chunk: usize) -> Option<Reply> {
        let mut decoder = Decoder::default();
        let mut results = input.chunks(chunk).filter_map(|part| {
            decoder.input.extend_from_slice(part);
            decoder.decode().transpose()
        });
        results.next()?.ok()
    }

    #[test]
    fn strings_around_the_copying_threshold_are_intact() {
        for length in [UNCOPIED_BYTES_MIN - 1, UNCOPIED_BYTES_MIN] {
            let content = "x".repeat(length);
            let input = format!("*2\r\n${length}\r\n{content}\r\n:1\r\n");
            let items = vec![Reply::Bytes(content.into()), Reply::Integer(1)];
            assert_eq!(decode(input.as_bytes(), 1000), Some(Reply::Array(items)));
        }
    }

    #[test]
    fn chunking_does_not_matter_even_for_damaged_replies() {
        let input = b"*2\r\n:-7\r\n*3\r\n$2\r\n\r\n\r\n$-1\r\n*0\r\n";
        let inner = vec![
            Reply::Bytes("\r\n".into()),
            Reply::Null,
            Reply::Array(Vec::new()),
        ];
        assert_eq!(
            decode(input, 1),
            Some(Reply::Array(vec![Reply::Integer(-7), Reply::Array(inner)]))
        );
        for (index, byte) in
            (0..input.len()).flat_map(|index| (0..=255).map(move |byte| (index, byte)))
        {
            let mut damaged = *input;
            damaged[index] = byte;
            assert_eq!(decode(&damaged, 1), decode(&damaged, 100));
        }
    }
}
