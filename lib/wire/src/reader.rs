//! Reads replies from a blocking, buffered input that the caller provides.

use crate::value::{Extent, Garbled, Value};
use std::io::{self, BufRead, ErrorKind};

/// The first byte of a TLS alert record.
const TLS_ALERT: u8 = 0x15;

/// Why no reply was read.
#[derive(Debug)]
pub enum ReadError {
    /// The input ended.
    Closed,
    /// The server answered a plaintext request with a TLS alert.
    TlsAlert,
    /// The server sent something other than RESP.
    Garbled(Garbled),
    /// The reply is larger than this many bytes.
    TooLarge(usize),
    /// The input failed. After a timeout, another call resumes where this one stopped.
    Io(io::Error),
}

/// Reads one reply at a time and consumes nothing beyond it, so other data (an RDB transfer) may
/// follow on the same input.
///
/// Memory grows with the bytes received, never with a declared length.
#[derive(Debug)]
pub struct Reader {
    /// The part of the current reply that has already been consumed.
    partial: Vec<u8>,
    extent: Extent,
    bytes_max: usize,
}

impl Reader {
    /// Creates a reader that rejects replies larger than `bytes_max`.
    pub fn new(bytes_max: usize) -> Reader {
        Reader {
            partial: Vec::new(),
            extent: Extent::default(),
            bytes_max,
        }
    }

    /// Whether a part of a reply has been consumed.
    pub fn is_within_reply(&self) -> bool {
        !self.partial.is_empty()
    }

    /// Reads the next reply.
    pub fn read(&mut self, input: &mut impl BufRead) -> Result<Value, ReadError> {
        loop {
            let chunk = match input.fill_buf() {
                Ok([]) => return Err(ReadError::Closed),
                Ok([TLS_ALERT, ..]) if self.partial.is_empty() => return Err(ReadError::TlsAlert),
                Ok(chunk) => chunk,
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                Err(error) => return Err(ReadError::Io(error)),
            };
            // A reply that lies within one chunk is parsed in place.
            let consumed = self.partial.len();
            let bytes = if consumed > 0 {
                self.partial.extend_from_slice(chunk);
                &self.partial[..]
            } else {
                chunk
            };
            let length = self.extent.find(bytes).map_err(ReadError::Garbled)?;
            let end = length.unwrap_or(bytes.len());
            if end > self.bytes_max {
                return Err(ReadError::TooLarge(self.bytes_max));
            }
            if length.is_some()
                && let Some((reply, _)) = Value::take(bytes).map_err(ReadError::Garbled)?
            {
                input.consume(end - consumed);
                *self = Reader::new(self.bytes_max);
                return Ok(reply);
            }
            if consumed == 0 {
                self.partial.extend_from_slice(chunk);
            }
            let count = chunk.len();
            input.consume(count);
        }
    }
}
