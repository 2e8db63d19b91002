//! Splits an AOF or a replication stream into commands.

use super::UpstreamError;
use std::io::{self, Read};
use wire::{Args, Limits, Parsed, Partial};

/// The minimum size of one read.
const READ_BYTES: usize = 256 * 1024;

/// The result of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Next {
    /// A command, available through [`Requests::raw`] and [`Requests::args`].
    Command,
    /// No complete command is available yet.
    Quiet,
    /// End of input, with the length of a truncated last command.
    End(usize),
}

/// A streaming command parser. Memory is bounded by the longest command.
pub struct Requests<R> {
    input: R,
    buffer: Vec<u8>,
    /// The current command's start in `buffer`, and its length.
    from: usize,
    bytes: usize,
    /// The current command's offset in the input.
    at: u64,
    partial: Partial,
}

impl<R: Read> Requests<R> {
    /// `at` is the offset of the first byte of `input`.
    pub fn new(input: R, at: u64) -> Requests<R> {
        Requests {
            input,
            buffer: Vec::new(),
            from: 0,
            bytes: 0,
            at,
            partial: Partial::default(),
        }
    }

    /// The offset just past the current command.
    pub fn at(&self) -> u64 {
        self.at + self.bytes as u64
    }

    /// The current command's RESP encoding.
    pub fn raw(&self) -> &[u8] {
        &self.buffer[self.from..self.from + self.bytes]
    }

    /// The current command's arguments.
    pub fn args(&self) -> Args<'_> {
        Args::new(self.raw(), &self.partial.spans)
    }

    /// The underlying reader.
    pub fn input(&mut self) -> &mut R {
        &mut self.input
    }

    /// Advances to the next command, reading more input if needed.
    ///
    /// # Errors
    /// If the input is not a RESP command, or the read fails.
    pub fn read_next(&mut self) -> Result<Next, UpstreamError> {
        loop {
            if self.next_here()? == Next::Command {
                return Ok(Next::Command);
            }
            match self.fill() {
                Ok(0) => return Ok(Next::End(self.buffer.len() - self.from)),
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error)
                    if matches!(
                        error.kind(),
                        io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut
                    ) =>
                {
                    return Ok(Next::Quiet);
                }
                Err(error) => return Err(UpstreamError::new(format!("read failed: {error}"))),
            }
        }
    }

    /// Advances to the next command if it is already fully buffered.
    ///
    /// # Errors
    /// If the input is not a RESP command.
    pub fn next_here(&mut self) -> Result<Next, UpstreamError> {
        if self.bytes > 0 {
            self.consume(self.bytes);
            self.partial.clear();
        }
        loop {
            match self
                .partial
                .advance(&self.buffer[self.from..], &Limits::OPEN)
            {
                Parsed::Request { bytes } => {
                    self.bytes = bytes;
                    return Ok(Next::Command);
                }
                // Keepalive newlines.
                Parsed::Nothing { bytes } => {
                    self.consume(bytes);
                    self.partial.clear();
                }
                // An AOF annotation.
                Parsed::Inline { bytes, .. } if self.buffer[self.from] == b'#' => {
                    self.consume(bytes);
                    self.partial.clear();
                }
                Parsed::Incomplete => return Ok(Next::Quiet),
                Parsed::Inline { .. } | Parsed::Malformed(_) => {
                    return Err(UpstreamError::new(format!(
                        "damaged at byte {}: expected a RESP command",
                        self.at
                    )));
                }
            }
        }
    }

    fn consume(&mut self, bytes: usize) {
        self.from += bytes;
        self.at += bytes as u64;
        self.bytes = 0;
    }

    /// Appends more input to the buffer.
    fn fill(&mut self) -> io::Result<usize> {
        if self.from > 0 {
            self.buffer.drain(..self.from);
            self.from = 0;
            self.buffer.shrink_to(4 * READ_BYTES);
        }
        let filled = self.buffer.len();
        self.buffer.resize(filled + READ_BYTES.max(filled / 2), 0);
        let read = self.input.read(&mut self.buffer[filled..]);
        self.buffer.truncate(filled + *read.as_ref().unwrap_or(&0));
        read
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Yields one piece per read, alternating with `WouldBlock`.
    struct Pieces(Vec<Vec<u8>>, bool);

    impl Read for Pieces {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            self.1 = !self.1;
            if self.1 && !self.0.is_empty() {
                return Err(io::ErrorKind::WouldBlock.into());
            }
            let Some(piece) = (!self.0.is_empty()).then(|| self.0.remove(0)) else {
                return Ok(0);
            };
            buffer[..piece.len()].copy_from_slice(&piece);
            Ok(piece.len())
        }
    }

    /// A command's arguments and its end offset.
    type Found = (Vec<Vec<u8>>, u64);

    fn commands(bytes: &[u8], piece: usize) -> (Vec<Found>, Result<Next, UpstreamError>) {
        let mut requests = Requests::new(
            Pieces(bytes.chunks(piece).map(<[u8]>::to_vec).collect(), false),
            100,
        );
        let mut found = Vec::new();
        loop {
            match requests.read_next() {
                Ok(Next::Command) => found.push((
                    requests.args().iter_from(0).map(<[u8]>::to_vec).collect(),
                    requests.at(),
                )),
                Ok(Next::Quiet) => {}
                end => return (found, end),
            }
        }
    }

    #[test]
    fn parses_commands_split_across_reads() {
        let bytes = b"*2\r\n$6\r\nSELECT\r\n$1\r\n0\r\n#TS:1700000000\r\n\n\n*3\r\n$3\r\nSET\r\n\
            $1\r\nk\r\n$3\r\na\r\n\r\n*1\r\n$4\r\nPI";
        for piece in [1, 2, 5, 1000] {
            let (found, end) = commands(bytes, piece);
            assert_eq!(found[0], (vec![b"SELECT".to_vec(), b"0".to_vec()], 123));
            assert_eq!(
                found[1],
                (vec![b"SET".to_vec(), b"k".to_vec(), b"a\r\n".to_vec()], 170),
                "{piece}"
            );
            assert_eq!((found.len(), end.unwrap()), (2, Next::End(10)));
        }
    }

    #[test]
    fn parse_error_reports_the_offset() {
        let (found, end) = commands(b"*1\r\n$4\r\nPING\r\nhello\r\n", 1000);
        assert_eq!(found.len(), 1);
        assert_eq!(
            end.unwrap_err().text,
            "damaged at byte 114: expected a RESP command"
        );
    }
}
