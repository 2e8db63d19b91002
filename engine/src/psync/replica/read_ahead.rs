//! Buffers the start of a full sync, so that it can be validated before the replica discards its
//! data.
//!
//! The buffer is in memory because the data directory may be encrypted or absent.

use std::io::{self, BufRead, Read};

/// A reader that keeps what was consumed from it, and reports end of input after `limit` bytes.
pub(super) struct ReadAhead<R> {
    input: R,
    limit: usize,
    consumed: Vec<u8>,
}

impl<R: BufRead> ReadAhead<R> {
    pub(super) fn new(input: R, limit: usize) -> Self {
        ReadAhead {
            input,
            limit,
            consumed: Vec::new(),
        }
    }

    /// The whole input again, from its first byte and without the limit.
    pub(super) fn rewind(self) -> impl BufRead {
        io::Cursor::new(self.consumed).chain(self.input)
    }
}

impl<R: BufRead> Read for ReadAhead<R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let count = self.fill_buf()?.read(out)?;
        self.consume(count);
        Ok(count)
    }
}

impl<R: BufRead> BufRead for ReadAhead<R> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        let available = self.input.fill_buf()?;
        Ok(&available[..available.len().min(self.limit - self.consumed.len())])
    }

    fn consume(&mut self, count: usize) {
        if count > 0 {
            self.consumed.extend_from_slice(
                &self
                    .input
                    .fill_buf()
                    .expect("the bytes are already buffered")[..count],
            );
            self.input.consume(count);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rewinding_at_the_limit_loses_nothing() {
        let mut ahead = ReadAhead::new(io::BufReader::with_capacity(3, &b"0123456789"[..]), 4);
        assert_eq!(io::read_to_string(&mut ahead).unwrap(), "0123");
        assert_eq!(io::read_to_string(ahead.rewind()).unwrap(), "0123456789");
    }
}
