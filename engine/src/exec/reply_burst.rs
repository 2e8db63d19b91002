//! Bounds the replies that one client's pipeline gets from this core in one event-loop iteration.
//!
//! A local request waits until its client has read the earlier replies. A forwarded one cannot: it
//! has its position in the request order, and other clients' requests would wait behind it. Its
//! sender limits only the number of requests in flight, as it cannot know the size of their
//! replies. So once a burst has used up its budget, its further reads fail.
//! Once the bursts of all clients have used up two budgets, so does any read with a large reply.

use crate::memory::transient::ALLOWANCE_BYTES_MIN;
use crate::runtime::core::Core;
use base::slot_map::CoreId;
use netio::{ConnId, Kernel};
use shards::command::{COMMANDS_BY_NUMBER, Flags};
use telemetry::metrics::Metrics;

/// Smaller replies are not counted. A connection's reply window bounds their total.
const COUNTED_BYTES_MIN: usize = 16 * 1024;
/// The budgets of all bursts of one iteration. One client alone cannot use them up.
const BURSTS_MAX: usize = 2;

/// The reply to a read that would add to an exhausted burst.
pub(crate) const BURST_TOO_LARGE: &[u8] =
    b"-OOM the replies to this pipeline exceed the memory for client buffers; use a shorter \
      one\r\n";

/// The latest burst. The requests of one connection follow each other in a batch, so one entry is
/// enough.
#[derive(Default)]
pub(crate) struct ReplyBurst {
    /// The connection's core and ID, and the start of the iteration.
    source: Option<(CoreId, ConnId, u64)>,
    bytes: usize,
    is_exhausted: bool,
}

/// All bursts of the latest iteration.
#[derive(Default)]
pub(crate) struct BurstTotal {
    iteration_ns: u64,
    bytes: usize,
    is_exhausted: bool,
}

impl BurstTotal {
    /// Whether a read must fail with [`BURST_TOO_LARGE`] in place of its reply of this size.
    #[inline]
    pub(crate) fn refuses(&self, bytes: usize, iteration_ns: u64) -> bool {
        bytes >= COUNTED_BYTES_MIN && self.is_exhausted && self.iteration_ns == iteration_ns
    }

    /// Replaces the reply `out[from..]` with the error, if it is that of such a read.
    #[inline]
    pub(crate) fn limit(
        &self,
        command: u16,
        out: &mut Vec<u8>,
        from: usize,
        iteration_ns: u64,
        metrics: &mut Metrics,
    ) {
        if self.refuses(out.len() - from, iteration_ns)
            && COMMANDS_BY_NUMBER[usize::from(command)]
                .flags
                .has(Flags::READONLY)
        {
            out.truncate(from);
            out.extend_from_slice(BURST_TOO_LARGE);
            metrics.count_failure(command, BURST_TOO_LARGE);
        }
    }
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
            *burst = ReplyBurst {
                source,
                ..ReplyBurst::default()
            };
        }
        burst.bytes += bytes;
        let total = &mut self.forwarding.burst_total;
        if total.iteration_ns != self.iteration_start_ns {
            *total = BurstTotal {
                iteration_ns: self.iteration_start_ns,
                ..BurstTotal::default()
            };
        }
        total.bytes += bytes;
        // This spares ordinary bursts a visit to every core's account.
        if total.bytes > ALLOWANCE_BYTES_MIN {
            let bytes_max = self
                .shared
                .memory_accounts
                .burst_bytes_max(self.executor.settings.memory_bytes_max);
            burst.is_exhausted = burst.bytes > bytes_max;
            total.is_exhausted = total.bytes / BURSTS_MAX > bytes_max;
        }
    }

    /// Whether this connection's reads must fail with [`BURST_TOO_LARGE`].
    #[inline]
    pub(crate) fn is_burst_exhausted(&self, from: CoreId, conn: ConnId) -> bool {
        let burst = &self.forwarding.burst;
        burst.is_exhausted && burst.source == Some((from, conn, self.iteration_start_ns))
    }
}
