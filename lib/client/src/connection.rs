//! RESP requests and replies over a stream.

use crate::{Error, Stream};
use std::io::{BufRead, BufReader, ErrorKind, Read, Write};
use wire::reader::{ReadError, Reader};
use wire::{Value, put_request};
use zeroize::Zeroizing;

const BUFFER_BYTES: usize = 64 * 1024;
/// Default reply limit: twice the largest string.
const REPLY_BYTES_MAX: usize = 1 << 30;
const LINE_BYTES_MAX: usize = 64 * 1024;

/// Reads one reply at a time and consumes nothing beyond it, so other data (an RDB transfer) may
/// follow on the same input.
///
/// Memory grows with the bytes received, never with a declared length.
#[derive(Debug)]
pub struct ReplyReader(Reader);

impl ReplyReader {
    /// Creates a reader that rejects replies larger than `bytes_max`.
    pub fn new(bytes_max: usize) -> ReplyReader {
        ReplyReader(Reader::new(bytes_max))
    }

    /// Reads the next reply. After [`Error::Timeout`], another call resumes where this one stopped.
    pub fn read(&mut self, input: &mut impl BufRead) -> Result<Value, Error> {
        self.0.read(input).map_err(|error| match error {
            ReadError::Closed => Error::Closed,
            ReadError::TlsAlert => Error::TlsRequired,
            ReadError::Garbled(garbled) => Error::Protocol(garbled),
            ReadError::TooLarge(bytes_max) => Error::ReplyTooLarge(bytes_max),
            ReadError::Io(error) => error.into(),
        })
    }
}

/// Reads a line of at most 64 KiB and removes its terminator. For the parts of PSYNC and memcached
/// that are not RESP.
pub fn read_line(input: &mut impl BufRead) -> Result<Vec<u8>, Error> {
    let mut line = Vec::new();
    let count = input
        .take(LINE_BYTES_MAX as u64)
        .read_until(b'\n', &mut line)?;
    if line.pop() != Some(b'\n') {
        return Err(if count == LINE_BYTES_MAX {
            Error::ReplyTooLarge(LINE_BYTES_MAX)
        } else {
            Error::Closed
        });
    }
    line.pop_if(|last| *last == b'\r');
    Ok(line)
}

/// A connection to a RESP2 or RESP3 server.
#[derive(Debug)]
pub struct Connection {
    input: BufReader<Stream>,
    reader: ReplyReader,
}

impl Connection {
    /// Wraps a connected stream. Replies are limited to 1 GiB.
    pub fn new(stream: Stream) -> Connection {
        Connection::with_reply_limit(stream, REPLY_BYTES_MAX)
    }

    /// Wraps a connected stream, rejecting replies larger than `bytes_max`.
    pub fn with_reply_limit(stream: Stream, bytes_max: usize) -> Connection {
        Connection {
            input: BufReader::with_capacity(BUFFER_BYTES, stream),
            reader: ReplyReader::new(bytes_max),
        }
    }

    /// Sends one request.
    pub fn send<A: AsRef<[u8]>>(&mut self, args: &[A]) -> Result<(), Error> {
        // The request may contain a password.
        let mut request = Zeroizing::new(Vec::new());
        put_request(
            &mut request,
            &args.iter().map(AsRef::as_ref).collect::<Vec<_>>(),
        );
        self.send_raw(&request)
    }

    /// Sends requests that are already encoded.
    pub fn send_raw(&mut self, bytes: &[u8]) -> Result<(), Error> {
        Ok(self.input.get_mut().write_all(bytes)?)
    }

    /// Reads the next reply or push message. May be called again after [`Error::Timeout`].
    pub fn receive(&mut self) -> Result<Value, Error> {
        self.reader.read(&mut self.input)
    }

    /// Reads the next reply, skipping push messages. An error reply becomes [`Error::Server`].
    pub fn reply(&mut self) -> Result<Value, Error> {
        loop {
            match self.receive()? {
                Value::Push(_) => {}
                Value::Error(text) => return Err(Error::Server(text)),
                reply => return Ok(reply),
            }
        }
    }

    /// Sends a request and returns its [reply](Connection::reply).
    pub fn call<A: AsRef<[u8]>>(&mut self, args: &[A]) -> Result<Value, Error> {
        self.send(args)?;
        self.reply()
    }

    /// See [`read_line`].
    pub fn line(&mut self) -> Result<Vec<u8>, Error> {
        read_line(&mut self.input)
    }

    /// Checks, without blocking, whether the server has closed the connection. Unread replies are
    /// preserved.
    pub fn is_closed(&mut self) -> bool {
        if self.input.get_ref().socket().set_nonblocking(true).is_err() {
            return true;
        }
        let is_closed = match self.input.fill_buf() {
            Ok(bytes) => bytes.is_empty(),
            Err(error) => !matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted),
        };
        self.input
            .get_ref()
            .socket()
            .set_nonblocking(false)
            .is_err()
            || is_closed
    }

    /// Returns the stream, or `None` if unread data would be lost.
    pub fn into_stream(self) -> Option<Stream> {
        (self.input.buffer().is_empty() && !self.reader.0.is_within_reply())
            .then(|| self.input.into_inner())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::net::UnixStream;

    #[test]
    fn consumes_exactly_one_reply_at_any_buffer_size() {
        let bytes = b"*2\r\n$4\r\n\x15\r\nb\r\n%1\r\n+a\r\n_\r\n:7\r\nREDIS0011\n";
        for size in 1..=bytes.len() {
            let mut input = BufReader::with_capacity(size, &bytes[..]);
            let mut reader = ReplyReader::new(25);
            assert_eq!(
                reader.read(&mut input).unwrap().to_string(),
                r#"["\x15\r\nb" {+a null}]"#
            );
            assert_eq!(reader.read(&mut input).unwrap(), Value::Integer(7));
            assert_eq!(read_line(&mut input).unwrap(), b"REDIS0011");
        }
    }

    #[test]
    fn errors_name_their_cause() {
        let error = |mut bytes: &[u8]| ReplyReader::new(16).read(&mut bytes).unwrap_err();
        std::assert_matches!(error(b"$5\r\nab"), Error::Closed);
        std::assert_matches!(error(b"$99\r\n0123456789abcdef"), Error::ReplyTooLarge(16));
        std::assert_matches!(error(b"HTTP/1.1 400\r\n"), Error::Protocol(_));
        std::assert_matches!(error(b"\x15\x03\x03"), Error::TlsRequired);
        std::assert_matches!(
            read_line(&mut &vec![b'x'; LINE_BYTES_MAX + 1][..]),
            Err(Error::ReplyTooLarge(_))
        );
    }

    #[test]
    fn resumes_after_a_timeout_and_detects_a_closed_connection() {
        let (near, mut far) = UnixStream::pair().unwrap();
        near.set_nonblocking(true).unwrap();
        let mut connection = Connection::new(Stream::plain(near));
        far.write_all(b">1\r\n+push\r\n-ERR ").unwrap();
        std::assert_matches!(connection.reply(), Err(Error::Timeout));
        assert!(!connection.is_closed());
        far.write_all(b"no\r\n").unwrap();
        assert!(!connection.is_closed());
        std::assert_matches!(connection.reply(), Err(Error::Server(text)) if text == "ERR no");
        drop(far);
        assert!(connection.is_closed());
    }

    proptest::proptest! {
        #[test]
        fn chunking_never_changes_the_result(
            text in "([-+:$*%|_](-1|[0-3]|x)\r\n){0,8}",
            size in 1usize..9
        ) {
            let read = |size| {
                ReplyReader::new(64)
                    .read(&mut BufReader::with_capacity(size, text.as_bytes()))
                    .ok()
            };
            assert_eq!(read(size), read(64));
        }
    }
}
