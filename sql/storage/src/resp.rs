//! The part of RESP2 that the engine's internal socket needs.

use bytes::{Buf, Bytes, BytesMut};
use sql_types::{Error, Result};
use std::io::{self, Write};

/// Far above the engine's page size.
const LENGTH_MAX: i64 = 64 << 20;
const DEPTH_MAX: usize = 8;
/// A smaller string is copied, so that it does not keep the input buffer alive.
const UNCOPIED_BYTES_MIN: i64 = 32 << 10;

/// Encoded arguments.
#[derive(Default)]
pub(crate) struct Args {
    count: usize,
    encoded: Vec<u8>,
}

impl Args {
    pub(crate) fn of(args: &[&str]) -> Args {
        args.iter().fold(
            Args {
                count: 0,
                encoded: Vec::with_capacity(256),
            },
            Args::arg,
        )
    }

    pub(crate) fn arg(mut self, arg: impl AsRef<[u8]>) -> Args {
        let arg = arg.as_ref();
        match arg.len() {
            // Formatting would take longer than copying a short argument.
            short @ ..10 => {
                self.encoded
                    .extend_from_slice(&[b'$', b'0' + short as u8, b'\r', b'\n'])
            }
            short @ ..100 => self.encoded.extend_from_slice(&[
                b'$',
                b'0' + short as u8 / 10,
                b'0' + short as u8 % 10,
                b'\r',
                b'\n',
            ]),
            long => _ = write!(self.encoded, "${long}\r\n"),
        }
        self.encoded.extend_from_slice(arg);
        self.encoded.extend_from_slice(b"\r\n");
        self.count += 1;
        self
    }

    pub(crate) fn number(self, number: impl itoa::Integer) -> Args {
        self.arg(itoa::Buffer::new().format(number))
    }

    pub(crate) fn flag(self, flag: bool) -> Args {
        self.arg(if flag { "1" } else { "0" })
    }

    pub(crate) fn append(mut self, other: &Args) -> Args {
        self.count += other.count;
        self.encoded.extend_from_slice(&other.encoded);
        self
    }

    pub(crate) fn bytes(&self) -> usize {
        self.encoded.len()
    }

    pub(crate) fn request(&self) -> Bytes {
        [
            b"*",
            itoa::Buffer::new().format(self.count).as_bytes(),
            b"\r\n",
            &self.encoded,
        ]
        .concat()
        .into()
    }
}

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

fn parse_integer(text: &[u8]) -> Option<i64> {
    let (sign, digits) = text
        .strip_prefix(b"-")
        .map_or((1, text), |digits| (-1, digits));
    digits.first()?;
    digits.iter().try_fold(0_i64, |sum, digit| {
        sum.checked_mul(10)?
            .checked_add(sign * i64::from(char::from(*digit).to_digit(10)?))
    })
}

/// Parses replies incrementally.
#[derive(Default)]
pub(crate) struct Decoder {
    pub(crate) input: BytesMut,
    /// Unfinished arrays with their lengths.
    open: Vec<(Vec<Reply>, usize)>,
}

impl Decoder {
    /// Returns `None` if more input is needed.
    pub(crate) fn decode(&mut self) -> io::Result<Option<Reply>> {
        while let Some(end) = self.input.iter().position(|byte| *byte == b'\n') {
            let [kind, line @ .., b'\r'] = &self.input[..end] else {
                return Err(io::ErrorKind::InvalidData.into());
            };
            let mut used = end + 1;
            let mut reply = match (kind, parse_integer(line)) {
                (b'+', _) => Some(Reply::Bytes(Bytes::copy_from_slice(line))),
                (b'-', _) => Some(Reply::Error(String::from_utf8_lossy(line).into_owned())),
                (b':', Some(number)) => Some(Reply::Integer(number)),
                (b'$' | b'*', Some(-1)) => Some(Reply::Null),
                (b'$', Some(len @ 0..=LENGTH_MAX)) => {
                    used += len as usize + 2;
                    if used > self.input.len() {
                        self.input.reserve(used - self.input.len());
                        break;
                    }
                    if len < UNCOPIED_BYTES_MIN {
                        Some(Reply::Bytes(Bytes::copy_from_slice(
                            &self.input[end + 1..used - 2],
                        )))
                    } else {
                        let whole = self.input.split_to(std::mem::take(&mut used)).freeze();
                        Some(Reply::Bytes(whole.slice(end + 1..whole.len() - 2)))
                    }
                }
                (b'*', Some(0)) => Some(Reply::Array(Vec::new())),
                (b'*', Some(len @ 1..=LENGTH_MAX)) if self.open.len() < DEPTH_MAX => {
                    self.open
                        .push((Vec::with_capacity(len.min(1024) as usize), len as usize));
                    None
                }
                _ => return Err(io::ErrorKind::InvalidData.into()),
            };
            self.input.advance(used);
            while let Some(item) = reply {
                let Some((items, _)) = self.open.last_mut() else {
                    return Ok(Some(item));
                };
                items.push(item);
                reply = self
                    .open
                    .pop_if(|(items, len)| items.len() == *len)
                    .map(|(items, _)| Reply::Array(items));
            }
        }
        self.input.reserve(4096);
        Ok(None)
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
