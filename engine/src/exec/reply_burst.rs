//! Bounds the replies that one client's pipeline gets from this core in one event-loop iteration.
//!
//! A local request waits until its client has read the earlier replies. A forwarded one cannot: it has its position in the request order,
//! and other clients' requests would wait behind it. Its sender limits only the number of requests in flight, as it cannot know the size of
//! their replies. So once a burst has used up its budget, its further reads fail.

use crate::memory::transient::ALLOWANCE_BYTES_MIN;
use crate::runtime::core::Core;
use base::slot_map::CoreId;
use netio::{ConnId, Kernel};

/// Smaller replies are not counted. A connection's reply window bounds their total.
const COUNTED_BYTES_MIN: usize = 16 * 1024;

/// The reply to a read that would add to an exhausted burst.
pub(crate) const BURST_TOO_LARGE: &[u8] = b"-OOM the replies to this pipeline exceed the memory for client buffers; use a shorter one\r\n";

/// The latest burst. The requests of one connection follow each other in a batch, so one entry is enough.
#[derive(Default)]
pub(crate) struct ReplyBurst {
    /// The connection's core and ID, and the start of the iteration.
    source: Option<(CoreId, ConnId, u64)>,
    bytes: usize,
    is_exhausted: bool,
}

impl<K: Kernel> Core<K> {
    /// Counts a reply that was copied for a connection of the core `from`.
    #[inline]
    pub(crate) fn count_reply(&mut self, from: CoreId, conn: ConnId, bytes: usize) {
        if bytes >= COUNTED_BYTES_MIN {
            self.count_large_reply(from, conn, bytes);
        }
    }

    #[cold]
    fn count_large_reply(&mut self, from: CoreId, conn: ConnId, bytes: usize) {
        let source = Some((from, conn, self.iteration_start_ns));
        let burst = &mut self.forwarding.burst;
        if burst.source != source {
            *burst = ReplyBurst { source, ..ReplyBurst::default() };
        }
        burst.bytes += bytes;
        // The first test spares ordinary bursts a visit to every core's account.
        burst.is_exhausted = burst.bytes > ALLOWANCE_BYTES_MIN
            && burst.bytes > self.shared.memory_accounts.burst_bytes_max(self.executor.settings.memory_bytes_max);
    }

    /// Whether this connection's reads must fail with [`BURST_TOO_LARGE`].
    #[inline]
    pub(crate) fn is_burst_exhausted(&self, from: CoreId, conn: ConnId) -> bool {
        let burst = &self.forwarding.burst;
        burst.is_exhausted && burst.source == Some((from, conn, self.iteration_start_ns))
    }
}
