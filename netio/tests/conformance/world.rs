//! The test environment: a backend and its clients.

use netio::{BufferId, ConnId, Event, Kernel, ListenerId, Options, Sent, Wait};
use std::fmt::Debug;
use std::net::SocketAddr;
use std::path::PathBuf;

/// The result of a client's read.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ReadResult {
    Bytes(Vec<u8>),
    Nothing,
    End,
}

pub(crate) trait World {
    type Kernel: Kernel;
    type Client: Debug;
    /// More than the socket buffers between a backend and a client can hold.
    const FLOOD_BYTES: usize;

    /// Opens a backend. Several may be open at once.
    fn open(&mut self, options: Options) -> Self::Kernel;
    /// A listening address whose port the backend picks.
    fn address(&mut self) -> SocketAddr;
    fn connect(&mut self, to: SocketAddr) -> Self::Client;
    /// Writes without blocking. Returns the number of bytes written.
    fn write(&mut self, client: &mut Self::Client, bytes: &[u8]) -> usize;
    fn read(&mut self, client: &mut Self::Client) -> ReadResult;
    /// Shuts down the client's write side.
    fn shutdown_write(&mut self, client: &mut Self::Client);
    /// Closes the client without reading pending data.
    fn disconnect(&mut self, client: Self::Client);
    /// An empty directory that is removed with the environment.
    fn directory(&mut self) -> PathBuf;
    /// Advances simulated time. Does nothing on the real OS.
    fn advance_time(&mut self);
}

/// Iterations after which a test counts as stuck. Each waits a few milliseconds at most.
pub(crate) const ITERATIONS_MAX: usize = 5_000;

/// Calls `turn` until `done` returns true. `done` receives each event, and `None` after each
/// iteration.
pub(crate) fn poll_until<W: World>(
    world: &mut W,
    kernel: &mut W::Kernel,
    what: &str,
    mut done: impl FnMut(&mut W, &mut W::Kernel, Option<Event>) -> bool,
) {
    let mut events = Vec::new();
    for _ in 0..ITERATIONS_MAX {
        kernel
            .turn(
                Wait::AtMost(std::time::Duration::from_millis(2)),
                &mut events,
            )
            .unwrap();
        let mut finished = false;
        for event in events.drain(..) {
            finished |= done(world, kernel, Some(event));
        }
        if finished || done(world, kernel, None) {
            return;
        }
        world.advance_time();
    }
    panic!("stuck: {what}");
}

/// Listens on one port and accepts one client.
pub(crate) fn one_connection<W: World>(
    world: &mut W,
    kernel: &mut W::Kernel,
) -> (W::Client, ConnId, ListenerId) {
    let at = world.address();
    let listener = kernel.listen(&netio::Listen::Tcp(at)).unwrap();
    let to = kernel.listener_addr(listener).unwrap();
    let client = world.connect(to);
    let mut found = None;
    poll_until(world, kernel, "accept", |_, _, event| {
        if let Some(Event::Accepted { conn, listener: by }) = event {
            assert_eq!(by, listener);
            found = Some(conn);
        }
        found.is_some()
    });
    (client, found.unwrap(), listener)
}

/// Copies a lent buffer and gives it back.
pub(crate) fn take<K: Kernel>(kernel: &mut K, buffer: BufferId) -> Vec<u8> {
    let bytes = kernel.bytes(buffer).to_vec();
    assert!(!bytes.is_empty());
    kernel.release(buffer);
    bytes
}

/// Reads exactly `count` bytes.
pub(crate) fn read_exactly<W: World>(
    world: &mut W,
    kernel: &mut W::Kernel,
    client: &mut W::Client,
    count: usize,
) -> Vec<u8> {
    let mut bytes = Vec::new();
    poll_until(world, kernel, "the client reads", |world, _, event| {
        assert!(event.is_none(), "unexpected {event:?}");
        if let ReadResult::Bytes(more) = world.read(client) {
            bytes.extend(more);
        }
        bytes.len() >= count
    });
    assert_eq!(bytes.len(), count);
    bytes
}

/// A pseudorandom pattern in which misplaced bytes are detectable.
pub(crate) fn pattern(count: usize) -> Vec<u8> {
    (0..count)
        .map(|at| {
            (at as u64)
                .wrapping_mul(0x9E37_79B9_7F4A_7C15)
                .to_le_bytes()[7]
        })
        .collect()
}

/// Sends data that is known to fit, possibly in several partial sends.
pub(crate) fn send_all<K: Kernel>(kernel: &mut K, conn: ConnId, bytes: &[u8]) {
    let mut from = 0;
    loop {
        match kernel.send(conn, &bytes[from..]) {
            Sent::All => return,
            Sent::Part {
                taken_bytes: taken @ 1..,
            } => from += taken,
            other => panic!("the socket should be open and have space: {other:?}"),
        }
    }
}
