//! Logs an event-loop iteration that delayed its core's other clients, with the command behind it.

use crate::runtime::core::Core;
use netio::{Kernel, MonotonicNs};
use shards::command::COMMANDS_BY_NUMBER;
use telemetry::latency::CommandTime;

/// A longer iteration is reported.
pub(super) const LONG_ITERATION_NS: u64 = 5_000_000;

/// A core logs at most one line in this time.
const LOG_INTERVAL_NS: u64 = 60_000_000_000;

#[derive(Default)]
pub(super) struct LongIterations {
    next_line_at: MonotonicNs,
    /// Long iterations since the last line.
    unreported: u64,
}

impl<K: Kernel> Core<K> {
    /// Call at the end of an iteration that took `ns`, at least [`LONG_ITERATION_NS`].
    #[cold]
    pub(super) fn report_long_iteration(&mut self, ns: u64) {
        // A command that took longer ran in slices.
        let is_cause = |long: &CommandTime| long.at_ms == self.now.wall.0 && long.ns <= ns;
        // Without a long command, the usual reason is that the thread did not have its CPU.
        let Some(cause) = self.executor.latency.last_long_command().filter(is_cause) else {
            return;
        };
        let log = &mut self.long_iterations;
        if self.now.monotonic < log.next_line_at {
            log.unreported += 1;
            return;
        }
        log.next_line_at = MonotonicNs(self.now.monotonic.0 + LOG_INTERVAL_NS);
        tracing::info!(
            core = self.id.0,
            iteration_us = ns / 1000,
            command = COMMANDS_BY_NUMBER[usize::from(cause.command)].name,
            command_us = cause.ns / 1000,
            unreported = std::mem::take(&mut log.unreported),
            "a long command delayed the other clients of a core"
        );
    }
}
