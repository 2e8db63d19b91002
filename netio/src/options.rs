//! Backend options: sizes and disabled features.

/// Options for one worker's backend. The defaults suit a worker that serves thousands of
/// connections.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// Size of one receive buffer. A request that fits is parsed in place.
    pub receive_buffer_bytes: u32,
    /// Receive buffers per worker: a power of two up to [`RECEIVE_BUFFERS_MAX`]. An idle connection
    /// holds none.
    pub receive_buffers: u16,
    /// Maximum events per event-loop iteration. The rest wait, in order, for the next one.
    pub events_per_turn_max: usize,
    /// The listen backlog.
    pub accept_backlog: u32,
    /// io_uring features to disable even if available, for benchmarks and tests.
    pub without: Without,
}

/// io_uring features to disable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Without {
    /// If set, the kernel runs completion work at any time, not only when the worker enters the
    /// ring.
    pub deferred_task_work: bool,
    /// If set, each accept and receive is submitted separately.
    pub multishot: bool,
    /// If set, other workers are woken through their eventfd.
    pub ring_messages: bool,
    /// If set, every system call looks up the ring's descriptor.
    pub registered_ring: bool,
    /// If set, completions are not batched: the first one ends the wait.
    pub gathering: bool,
}

/// The Linux limit on entries in a provided-buffer ring.
pub const RECEIVE_BUFFERS_MAX: u16 = 1 << 15;
const RECEIVE_BUFFERS_DEFAULT: u16 = 512;
const _: () = assert!(RECEIVE_BUFFERS_DEFAULT.is_power_of_two());
const _: () = assert!(RECEIVE_BUFFERS_DEFAULT <= RECEIVE_BUFFERS_MAX);

impl Default for Options {
    fn default() -> Options {
        Options {
            receive_buffer_bytes: 16 * 1024,
            receive_buffers: RECEIVE_BUFFERS_DEFAULT,
            events_per_turn_max: 1024,
            accept_backlog: 4096,
            without: Without::default(),
        }
    }
}

impl Options {
    /// # Panics
    /// If a size is invalid. The sizes are our own constants, not user input.
    pub(crate) fn assert_valid(&self) {
        assert!(
            self.receive_buffers.is_power_of_two() && self.receive_buffers <= RECEIVE_BUFFERS_MAX
        );
        assert!(self.receive_buffer_bytes >= 64 && self.receive_buffer_bytes <= 1 << 24);
        assert!(
            self.events_per_turn_max >= 2,
            "one connection may have two events"
        );
        assert!(self.accept_backlog > 0 && self.accept_backlog <= i32::MAX as u32);
    }
}
