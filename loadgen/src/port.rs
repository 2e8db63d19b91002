//! A trait for one thread's socket I/O, implemented on io_uring and, as a fallback, on epoll.
//!
//! A port owns descriptors and transfers bytes; it has no knowledge of replies, keys or the
//! schedule. Connections are numbered slots. A slot may be reused only after [`Sink::closed`]
//! reports that it has no I/O in flight.

use std::io;
use std::os::fd::OwnedFd;
use std::time::Duration;

pub(crate) mod poll;
pub(crate) mod ring;

/// How long [`Port::poll`] may block when no event is ready.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Wait {
    /// Do not block.
    Never,
    /// Block until an event occurs, at most this long.
    AtMost(Duration),
}

/// What to do with a connection after receiving bytes from it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// Keep it open.
    Keep,
    /// Close it: the bytes are not valid replies.
    Close,
}

/// Receives the events of [`Port::poll`].
pub(crate) trait Sink {
    /// Bytes arrived on `slot`. They are valid only during the call.
    fn received(&mut self, slot: usize, bytes: &[u8]) -> Verdict;
    /// `slot` is closed and may be used again.
    fn closed(&mut self, slot: usize, cause: io::Error);
}

/// Sockets of one thread.
pub(crate) trait Port: Sized {
    /// Creates a port for `slots` connections whose replies are usually smaller than `reply_bytes`.
    fn open(slots: usize, reply_bytes: usize) -> io::Result<Self>;

    /// The backend's name in reports.
    fn name() -> &'static str;

    /// Starts to receive on `fd` as `slot`.
    ///
    /// # Panics
    /// If the slot is taken.
    fn add(&mut self, slot: usize, fd: OwnedFd);

    /// Queues `bytes` after earlier sends and leaves `bytes` empty. Sending starts no later than
    /// the next poll. Bytes for a closed slot are dropped; [`Sink::closed`] has been or will be
    /// called for it.
    fn send(&mut self, slot: usize, bytes: &mut Vec<u8>);

    /// Closes the connection. [`Sink::closed`] follows in a later poll.
    fn close(&mut self, slot: usize, cause: io::Error);

    /// Submits queued sends, blocks as `wait` allows, and passes all events to `sink`. Returns the
    /// number of events.
    fn poll(&mut self, wait: Wait, sink: &mut impl Sink) -> io::Result<usize>;
}

/// I/O backend.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Io {
    /// io_uring if available, otherwise epoll.
    Auto,
    /// io_uring; fail if it is unavailable.
    Uring,
    /// epoll.
    Epoll,
}

#[cfg(test)]
mod tests {
    //! Both backends run the same test.

    use super::*;
    use std::io::{Read, Write};
    use std::os::unix::net::UnixStream;

    #[derive(Default)]
    struct Recorder {
        bytes: Vec<Vec<u8>>,
        closed: Vec<usize>,
        close_on: Option<u8>,
    }

    impl Sink for Recorder {
        fn received(&mut self, slot: usize, bytes: &[u8]) -> Verdict {
            self.bytes
                .resize_with(self.bytes.len().max(slot + 1), Vec::new);
            self.bytes[slot].extend_from_slice(bytes);
            if self.close_on.is_some_and(|stop| bytes.contains(&stop)) {
                Verdict::Close
            } else {
                Verdict::Keep
            }
        }

        fn closed(&mut self, slot: usize, _: io::Error) {
            self.closed.push(slot);
        }
    }

    const WAIT: Wait = Wait::AtMost(Duration::from_secs(5));

    fn pair() -> (OwnedFd, UnixStream) {
        let (local, peer) = UnixStream::pair().unwrap();
        local.set_nonblocking(true).unwrap();
        (local.into(), peer)
    }

    fn check_port<P: Port>() {
        let mut port = P::open(2, 100).unwrap();
        let mut seen = Recorder::default();
        let (local, mut peer) = pair();
        port.add(0, local);

        // Send more than any socket buffer holds, in order, while the peer reads slowly.
        let mut big: Vec<u8> = (0..3_000_000u32).map(|n| n as u8).collect();
        let expected: Vec<u8> = big.iter().copied().chain(*b"tail").collect();
        port.send(0, &mut big);
        assert!(big.is_empty());
        let mut tail = b"tail".to_vec();
        port.send(0, &mut tail);
        let reader = std::thread::spawn(move || {
            let mut got = vec![0; 3_000_004];
            peer.read_exact(&mut got).unwrap();
            peer.write_all(b"done").unwrap();
            (peer, got)
        });
        while seen.bytes.first().is_none_or(|bytes| bytes != b"done") {
            port.poll(WAIT, &mut seen).unwrap();
        }
        let (mut peer, got) = reader.join().unwrap();
        assert!(got == expected);

        // Receive more than all receive buffers together hold.
        seen.bytes[0].clear();
        let writer = std::thread::spawn(move || {
            peer.write_all(&vec![7; 9_000_000]).unwrap();
            peer
        });
        while seen.bytes[0].len() < 9_000_000 {
            port.poll(WAIT, &mut seen).unwrap();
        }
        assert!(seen.bytes[0].iter().all(|&byte| byte == 7));

        // The peer closes: this is reported once, and the slot can be reused.
        drop(writer.join().unwrap());
        while seen.closed.is_empty() {
            port.poll(WAIT, &mut seen).unwrap();
        }
        assert_eq!(seen.closed, [0]);
        port.send(0, &mut b"into the void".to_vec());
        let (local, mut peer) = pair();
        port.add(0, local);
        seen.bytes[0].clear();
        peer.write_all(b"again").unwrap();
        while seen.bytes[0] != b"again" {
            port.poll(WAIT, &mut seen).unwrap();
        }
        // The sink closes the connection.
        seen.close_on = Some(b'!');
        peer.write_all(b"!").unwrap();
        while seen.closed.len() < 2 {
            port.poll(WAIT, &mut seen).unwrap();
        }
        assert_eq!(peer.read(&mut [0; 8]).unwrap(), 0, "the peer sees EOF");
        // Close locally with bytes still queued.
        let (local, peer) = pair();
        port.add(1, local);
        port.send(1, &mut vec![1; 4_000_000]);
        port.poll(Wait::Never, &mut seen).unwrap();
        port.close(1, io::Error::other("enough"));
        while seen.closed.len() < 3 {
            port.poll(WAIT, &mut seen).unwrap();
        }
        assert_eq!(seen.closed, [0, 0, 1]);
        // An idle poll times out.
        assert_eq!(
            port.poll(Wait::AtMost(Duration::from_micros(100)), &mut seen)
                .unwrap(),
            0
        );
        // Dropping the port with a send in flight must not hang.
        let (local, _far) = pair();
        port.add(1, local);
        port.send(1, &mut vec![1; 4_000_000]);
        port.poll(Wait::Never, &mut seen).unwrap();
        drop(port);
        drop(peer);
    }

    #[test]
    fn epoll_moves_bytes_both_ways() {
        check_port::<poll::PollPort>();
    }

    #[test]
    fn uring_moves_bytes_both_ways() {
        // Sandboxes may forbid io_uring; then the tool itself uses epoll, which the test above
        // covers.
        match ring::RingPort::open(1, 100) {
            Ok(_) => check_port::<ring::RingPort>(),
            Err(error) => {
                // The harness captures `eprintln!`, and may have left its own line unfinished.
                let line = format!(
                    "\nSKIP io_uring: loadgen port::tests::uring_moves_bytes_both_ways: {error}\n"
                );
                std::io::stderr().write_all(line.as_bytes()).unwrap();
            }
        }
    }
}
