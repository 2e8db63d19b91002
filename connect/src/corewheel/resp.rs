//! RESP2 replies, reduced to the distinctions that the connectors make.

use std::io::{self, BufRead, ErrorKind};
use wire::reader::{ReadError, Reader};
use wire::{Redirect, Value};

const RESP2_TYPES: &[u8] = b"+-:$*";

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
        let invalid = || {
            io::Error::new(
                ErrorKind::InvalidData,
                "the reply is not RESP; check the port, and whether it requires TLS",
            )
        };
        // Another protocol's server may close the connection without ending a line. That must not
        // pass for an outage, which is retried.
        match input.fill_buf() {
            Ok([kind, ..]) if !RESP2_TYPES.contains(kind) => return Err(invalid()),
            Err(error) if error.kind() != ErrorKind::Interrupted => return Err(error),
            _ => {}
        }
        match Reader::new(usize::MAX).read(input) {
            Ok(value) => Reply::from_value(value).ok_or_else(invalid),
            Err(ReadError::Io(error)) => Err(error),
            Err(ReadError::Closed) => Err(ErrorKind::UnexpectedEof.into()),
            Err(ReadError::TlsAlert | ReadError::Garbled(_) | ReadError::TooLarge(_)) => {
                Err(invalid())
            }
        }
    }

    /// `None` for RESP3 types.
    fn from_value(value: Value) -> Option<Reply> {
        Some(match value {
            Value::NullBulk | Value::NullArray => Reply::Null,
            Value::Bulk(bytes) => Reply::Scalar(bytes),
            Value::Status(text) => Reply::Scalar(text.into_bytes()),
            Value::Integer(number) => Reply::Scalar(number.to_string().into_bytes()),
            Value::Error(text) => Reply::Error(text),
            Value::Array(items) => {
                let items = items.into_iter().map(Reply::from_value);
                Reply::Array(items.collect::<Option<_>>()?)
            }
            _ => return None,
        })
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

    /// `None` unless this is a `MOVED` error.
    pub(crate) fn redirect(&self) -> Option<Redirect<'_>> {
        match self {
            Reply::Error(text) => Redirect::parse_moved(text),
            _ => None,
        }
    }
}
