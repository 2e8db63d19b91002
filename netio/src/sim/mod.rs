//! A deterministic simulator that runs any number of workers and clients on one thread.
//!
//! [`SimNet`] owns the simulated time, connections and in-flight data. [`SimNet::kernel`] opens a
//! backend in it, on which the production worker code runs unchanged. A test driver steps the
//! workers, runs the clients and advances time with [`SimNet::advance_to_next_event`].
//!
//! Guarantees:
//! - The same seed and calls produce the same history, byte for byte, on every machine.
//!   [`SimNet::digest`] distinguishes histories. Nothing depends on real clocks, threads, sockets
//!   or hash order.
//! - [`Kernel::turn`](crate::Kernel::turn) never blocks, and time advances only on request.
//! - The network is as adverse as TCP allows: data is delayed and split anywhere, connections are
//!   reordered relative to each other, sends are partial, wakeups are late, and connections are
//!   reset according to [`SimOptions::reset_one_in`]. Within a connection, data stays intact and in
//!   order.
//! - Every buffer is bounded, so a peer that does not read applies backpressure to the sender.
//!
//! Files live on a [`SimDisk`], which outlives the backends and can outlive the `SimNet`. A test
//! can therefore kill a server at any point and restart it from what is on disk.

mod core;
mod disk;
mod net;
mod rng;

pub use self::core::{Sim, SimWaker};
pub use disk::{DiskOptions, SimDisk};
pub use rng::Rng;

use crate::clock::Now;
use crate::options::Options;
use net::{Endpoint, Net};
use std::cell::RefCell;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

/// Delays, limits and fault rates of the simulated network.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SimOptions {
    /// One-way network latency.
    pub delay_ns: RangeInclusive<u64>,
    /// Latency of a wakeup between workers.
    pub wake_delay_ns: RangeInclusive<u64>,
    /// Size of each socket send and receive buffer.
    pub socket_bytes_max: usize,
    /// Maximum bytes delivered at once.
    pub segment_bytes_max: usize,
    /// One in this many transfers is short. Zero disables this.
    pub short_one_in: u32,
    /// One in this many deliveries resets the connection instead. Zero disables this.
    pub reset_one_in: u32,
    /// Descriptor limit per worker. Further connections wait in the backlog.
    pub conns_per_core_max: usize,
    /// Listen backlog per worker. Further connections are refused.
    pub backlog_max: usize,
    /// Wall-clock time at monotonic time zero.
    pub wall_start_ms: u64,
}

impl Default for SimOptions {
    fn default() -> SimOptions {
        SimOptions {
            delay_ns: 5_000..=200_000,
            wake_delay_ns: 500..=20_000,
            socket_bytes_max: 64 * 1024,
            segment_bytes_max: 32 * 1024,
            short_one_in: 4,
            reset_one_in: 0,
            conns_per_core_max: 100_000,
            backlog_max: 4_096,
            // The first of January 2026.
            wall_start_ms: 1_767_225_600_000,
        }
    }
}

/// One simulated client's connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ClientId(usize);

/// The state of a connection as its client sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientView {
    /// More data may arrive, or unread data remains.
    Open,
    /// The server closed gracefully, and all data was read.
    Ended,
    /// The connection was refused or reset, and everything that arrived before was read.
    Reset,
}

/// A simulated network and clock. Clones share the same state.
#[derive(Clone)]
pub struct SimNet(Rc<RefCell<Net>>);

impl SimNet {
    /// Creates an empty simulation.
    pub fn new(seed: u64, options: SimOptions) -> SimNet {
        assert!(
            options.socket_bytes_max > 0 && options.segment_bytes_max > 0,
            "socket and segment sizes must be positive"
        );
        SimNet(Rc::new(RefCell::new(Net::new(seed, options))))
    }

    /// Opens a backend in process 0. Workers of one process share their listening ports.
    pub fn kernel(&self, options: Options) -> Sim {
        self.kernel_of(0, options)
    }

    /// Opens a backend in the given process. It cannot listen on a port that another process uses.
    pub fn kernel_of(&self, process: u32, options: Options) -> Sim {
        Sim::open(Rc::clone(&self.0), process, options)
    }

    /// A process's disk. It lasts as long as the simulation, across backend restarts.
    pub fn disk(&self, process: u32) -> SimDisk {
        self.0.borrow_mut().disk(process)
    }

    /// Gives a process a disk from another simulation. Call it before the process does any file
    /// I/O.
    pub fn insert_disk(&self, process: u32, disk: SimDisk) {
        self.0.borrow_mut().insert_disk(process, disk);
    }

    /// The simulated time.
    pub fn now(&self) -> Now {
        self.0.borrow().now()
    }

    /// Advances time to the next scheduled event or worker deadline, whichever is first.
    ///
    /// Returns false if there is neither, in which case only clients can make progress.
    pub fn advance_to_next_event(&self) -> bool {
        self.0.borrow_mut().advance_to_next_event()
    }

    /// The monotonic time to which [`SimNet::advance_to_next_event`] would move.
    pub fn next_event_ns(&self) -> Option<u64> {
        self.0.borrow().next_event_ns()
    }

    /// Whether events are pending for the backend with this waker.
    pub fn has_input(&self, kernel: &SimWaker) -> bool {
        self.0.borrow().has_input(&kernel.0)
    }

    /// Advances time by `duration`, running all events that become due, in order.
    pub fn advance(&self, duration: Duration) {
        let until_ns = self.now().monotonic.0 + duration.as_nanos() as u64;
        self.0.borrow_mut().advance_until(until_ns);
    }

    /// Steps the wall clock forward or backward by `by_ms`. Workers see the change in their next
    /// iteration.
    pub fn move_wall_clock(&self, by_ms: i64) {
        self.0.borrow_mut().move_wall_clock(by_ms);
    }

    /// Lets each worker's wall clock lag by less than `max_ms`, as during a long event-loop
    /// iteration. Zero turns drift off.
    pub fn set_clock_drift(&self, max_ms: u64) {
        self.0.borrow_mut().drift_ms = max_ms;
    }

    /// Whether any worker has pending events, in which case it should run before time advances.
    pub fn busy(&self) -> bool {
        self.0.borrow().busy()
    }

    /// A hash of the history so far.
    pub fn digest(&self) -> u64 {
        self.0.borrow().digest()
    }

    /// Starts a client connection. It is reset if there is no listener when it arrives.
    pub fn connect(&self, to: SocketAddr) -> ClientId {
        ClientId(self.0.borrow_mut().connect(Endpoint::Tcp(to)))
    }

    /// Like [`SimNet::connect`], for a Unix socket.
    pub fn connect_unix(&self, to: &Path) -> ClientId {
        ClientId(self.0.borrow_mut().connect(Endpoint::Unix(to.to_owned())))
    }

    /// Writes from the client. Returns how many bytes its socket accepted.
    pub fn client_send(&self, client: ClientId, bytes: &[u8]) -> usize {
        self.0.borrow_mut().client_send(client.0, bytes)
    }

    /// Reads all data delivered to the client. A client that never reads applies backpressure.
    pub fn client_received(&self, client: ClientId) -> Vec<u8> {
        self.client_received_at_most(client, usize::MAX)
    }

    /// Reads at most `bytes_max` bytes, as a slow client would.
    pub fn client_received_at_most(&self, client: ClientId, bytes_max: usize) -> Vec<u8> {
        self.0.borrow_mut().client_received(client.0, bytes_max)
    }

    /// The state of the client's connection.
    pub fn client_view(&self, client: ClientId) -> ClientView {
        self.0.borrow().client_view(client.0)
    }

    /// Shuts down the client's write side. It can still read.
    pub fn client_finish(&self, client: ClientId) {
        self.0.borrow_mut().client_finish(client.0);
    }

    /// Closes the client's socket. As with real sockets, unread data turns the close into a reset.
    pub fn client_close(&self, client: ClientId) {
        self.0.borrow_mut().client_close(client.0);
    }
}
