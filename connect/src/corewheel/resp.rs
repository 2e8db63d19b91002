//! RESP2 requests and replies. Memory grows with the bytes received, never with a declared length.

use std::io::{self, BufRead, ErrorKind, Read, Write};

const LINE_BYTES_MAX: u64 = 64 << 10;
const DEPTH_MAX: u32 = 8;

/// The encoded arguments of a request, or of a part of one.
#[derive(Default)]
pub(crate) struct Args {
    count: usize,
    bytes: Vec<u8>,
}

impl Args {
    pub(crate) fn of(arguments: &[&str]) -> Args {
        let mut args = Args::default();
        arguments.iter().for_each(|argument| args.push(argument));
        args
    }

    pub(crate) fn push(&mut self, argument: impl AsRef<[u8]>) {
        self.count += 1;
        let _ = write!(self.bytes, "${}\r\n", argument.as_ref().len());
        self.bytes.extend_from_slice(argument.as_ref());
        self.bytes.extend_from_slice(b"\r\n");
    }

    pub(crate) fn append(&mut self, other: &Args) {
        self.count += other.count;
        self.bytes.extend_from_slice(&other.bytes);
    }

    pub(crate) fn count(&self) -> usize {
        self.count
    }

    pub(crate) fn size_bytes(&self) -> usize {
        self.bytes.len()
    }

    pub(crate) fn request(&self) -> Vec<u8> {
        [format!("*{}\r\n", self.count).as_bytes(), &self.bytes].concat()
    }
}

#[derive(Debug, PartialEq)]
pub(crate) enum Reply {
    Null,
    /// A string, or the digits of an integer.
    Scalar(Vec<u8>),
    Error(String),
    Array(Vec<Reply>),
}

impl Reply {
    pub(crate) fn read(input: &mut impl BufRead) -> io::Result<Reply> {
        Reply::read_nested(input, 0)
    }

    fn read_nested(input: &mut impl BufRead, depth: u32) -> io::Result<Reply> {
        let invalid = || {
            io::Error::new(
                ErrorKind::InvalidData,
                "the reply is not RESP; check the port, and whether it requires TLS",
            )
        };
        let mut line = Vec::new();
        input.take(LINE_BYTES_MAX).read_until(b'\n', &mut line)?;
        if line.first().is_some_and(|kind| !b"+-:$*".contains(kind)) {
            return Err(invalid());
        }
        let [kind, text @ .., b'\r', b'\n'] = &line[..] else {
            return Err(ErrorKind::UnexpectedEof.into());
        };
        let length = || {
            String::from_utf8_lossy(text)
                .parse::<u64>()
                .map_err(|_| invalid())
        };
        match kind {
            b'+' | b':' => Ok(Reply::Scalar(text.to_vec())),
            b'-' => Ok(Reply::Error(String::from_utf8_lossy(text).into_owned())),
            _ if text == b"-1" => Ok(Reply::Null),
            b'$' => {
                let mut bytes = Vec::new();
                input.take(length()?).read_to_end(&mut bytes)?;
                input.read_exact(&mut [0; 2])?;
                Ok(Reply::Scalar(bytes))
            }
            _ if depth == DEPTH_MAX => Err(invalid()),
            _ => (0..length()?)
                .map(|_| Reply::read_nested(input, depth + 1))
                .collect::<io::Result<_>>()
                .map(Reply::Array),
        }
    }

    /// Empty unless this is a scalar.
    pub(crate) fn bytes(&self) -> &[u8] {
        if let Reply::Scalar(bytes) = self {
            bytes
        } else {
            &[]
        }
    }

    /// Empty unless this is a scalar in UTF-8.
    pub(crate) fn text(&self) -> &str {
        str::from_utf8(self.bytes()).unwrap_or_default()
    }

    /// Empty unless this is an array.
    pub(crate) fn items(&self) -> &[Reply] {
        if let Reply::Array(items) = self {
            items
        } else {
            &[]
        }
    }

    /// Null if there is no such element.
    pub(crate) fn item(&self, index: usize) -> &Reply {
        self.items().get(index).unwrap_or(&Reply::Null)
    }

    /// The slot and address of a `MOVED` error.
    pub(crate) fn redirect(&self) -> Option<(usize, &str)> {
        let Reply::Error(text) = self else {
            return None;
        };
        let (slot, address) = text.strip_prefix("MOVED ")?.split_once(' ')?;
        Some((slot.parse().ok()?, address))
    }
}
