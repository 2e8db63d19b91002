//! A Unix socket whose reader is woken only by input.
//!
//! Linux wakes those who wait for such a socket whenever the peer has read from it, because there
//! is room to write again. A blocking `read` and Tokio's `UnixStream` both wait in a way that
//! includes this event, so each request would wake its sender once before the reply does.

use bytes::BytesMut;
use std::future::poll_fn;
use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixStream;
use std::time::Duration;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

const READ_BYTES_MIN: usize = 4 << 10;

/// The stream never blocks.
pub(super) struct Socket(AsyncFd<UnixStream>);

impl Socket {
    /// Lets the current runtime poll the stream.
    pub(super) fn register(stream: UnixStream) -> io::Result<Socket> {
        register_for(stream, Interest::READABLE).map(Socket)
    }

    pub(super) fn unregister(self) -> UnixStream {
        self.0.into_inner()
    }

    /// Whether it is open and has no input, as far as the runtime has noticed.
    pub(super) fn is_idle(&self) -> bool {
        let read = |stream: &UnixStream| Ok(rustix::io::read(stream, &mut [0_u8])?);
        let result: io::Result<usize> = self.0.try_io(Interest::READABLE, read);
        result.is_err_and(|error| would_block(&error))
    }

    /// Appends at least one byte to `input`. Cancel safe.
    pub(super) async fn read(&self, input: &mut BytesMut) -> io::Result<()> {
        loop {
            let mut readiness = poll_fn(|context| self.0.poll_read_ready(context)).await?;
            let result = read_available(self.0.get_ref(), input);
            // A read that has left room has emptied the socket, which saves asking again.
            if input.len() < input.capacity() {
                readiness.clear_ready();
            }
            match result {
                Err(error) if would_block(&error) => {}
                result => return result,
            }
        }
    }

    /// Returns how many bytes it has written. Cancel safe.
    pub(super) async fn write(&self, bytes: &[u8]) -> io::Result<usize> {
        match self.0.get_ref().write(bytes) {
            Err(error) if would_block(&error) => Box::pin(self.write_when_possible(bytes)).await,
            result => result,
        }
    }

    pub(super) async fn write_all(&self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            bytes = &bytes[self.write(bytes).await?..];
        }
        Ok(())
    }

    async fn write_when_possible(&self, bytes: &[u8]) -> io::Result<usize> {
        // A descriptor can be registered only once.
        let copy = register_for(self.0.get_ref().try_clone()?, Interest::WRITABLE)?;
        loop {
            let mut readiness = poll_fn(|context| copy.poll_write_ready(context)).await?;
            if let Ok(result) = readiness.try_io(|copy| copy.get_ref().write(bytes)) {
                return result;
            }
        }
    }
}

fn register_for(stream: UnixStream, interest: Interest) -> io::Result<AsyncFd<UnixStream>> {
    // SAFETY: The stream owns its descriptor, and this module never replaces a registered stream.
    Ok(unsafe { AsyncFd::register_with_interest(stream, interest) }?)
}

/// Blocks the thread until it has appended to `input`. Returns false if nothing came in time.
pub(super) fn read_within(
    stream: &UnixStream,
    input: &mut BytesMut,
    limit: Duration,
) -> io::Result<bool> {
    let mut entry = libc::pollfd {
        fd: stream.as_raw_fd(),
        events: libc::POLLIN,
        revents: 0,
    };
    // SAFETY: The pointer is to one entry, whose descriptor is open. An error or a signal only ends
    // the wait early, so the result does not matter.
    unsafe { libc::poll(&raw mut entry, 1, limit.as_millis() as libc::c_int) };
    match read_available(stream, input) {
        Err(error) if would_block(&error) => Ok(false),
        result => result.map(|()| true),
    }
}

/// The end of the stream is an error.
fn read_available(stream: &UnixStream, input: &mut BytesMut) -> io::Result<()> {
    input.reserve(READ_BYTES_MIN);
    let (filled, _) = rustix::io::read(stream, input.spare_capacity_mut())?;
    let count = filled.len();
    if count == 0 {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    // SAFETY: The read has initialized that many bytes after the old length.
    unsafe { input.set_len(input.len() + count) };
    Ok(())
}

pub(super) fn would_block(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::WouldBlock
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pair() -> (Socket, Socket) {
        let register = |stream: UnixStream| {
            stream.set_nonblocking(true).unwrap();
            Socket::register(stream).unwrap()
        };
        let (first, second) = UnixStream::pair().unwrap();
        (register(first), register(second))
    }

    #[tokio::test]
    async fn a_message_larger_than_the_buffers_arrives_whole_before_the_end() {
        let (sender, receiver) = pair();
        let message = Vec::from_iter((0..3_000_000_u32).map(|index| (index % 251) as u8));
        let send = async {
            sender.write_all(&message).await.unwrap();
            drop(sender);
        };
        let receive = async {
            let mut input = BytesMut::new();
            loop {
                if let Err(error) = receiver.read(&mut input).await {
                    return (input, error.kind());
                }
            }
        };
        let ((), (input, end)) = tokio::join!(send, receive);
        assert!(input == message);
        assert_eq!(end, io::ErrorKind::UnexpectedEof);
    }

    #[tokio::test]
    async fn a_blocking_read_tells_silence_from_input() {
        let (sender, receiver) = pair();
        let receiver = receiver.unregister();
        let mut input = BytesMut::new();
        assert!(!read_within(&receiver, &mut input, Duration::ZERO).unwrap());
        sender.write_all(b"reply").await.unwrap();
        assert!(read_within(&receiver, &mut input, Duration::ZERO).unwrap());
        assert_eq!(input, b"reply"[..]);
    }
}
