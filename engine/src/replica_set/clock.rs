//! Keeps a wrong system clock out of the log, and resets a logged clock that is ahead.
//!
//! Expiry is derived from logged timestamps, and nodes free expired keys at different moments. If
//! the clock simply went back, a key would come back to life on some nodes only. A reset therefore
//! logs a `Tick` for each single partition, which removes everything in it that has expired. Later
//! entries may have any timestamp.

use super::Context;
use super::member::Role;
use netio::Kernel;
use std::sync::atomic::Ordering::SeqCst;

/// A smaller lead is not worth a scan of all keys.
const RESET_LEAD_MS_MIN: u64 = 1000;

impl Context<'_> {
    /// How far this core's clock is ahead of the system's.
    fn clock_lead_ms(&self, kernel: &impl Kernel) -> u64 {
        self.now.wall.0.saturating_sub(kernel.now().wall.0)
    }

    /// A follower's clock only hides keys from reads, so it may return to a system clock that was
    /// corrected.
    #[inline]
    pub(crate) fn must_rewind_clock(&self, kernel: &impl Kernel) -> bool {
        self.member.is_passive()
            && self.has_shard
            && self.clock_lead_ms(kernel) > self.set.raft().clock_skew_ms()
    }

    /// Continues from the entry clock, which has been raised for a new term.
    pub(super) fn begin_term_clock(&mut self) {
        self.set.raft().report_progress(self.id.0, self.now.wall.0);
        // These remember this node's last term, which may have preceded a reset.
        self.set.expired_ms.store(0, SeqCst);
        if self.state.wal_buffer.clock_ms() > self.now.wall.0 {
            self.state.wal_buffer.rewind_clock();
        }
    }

    /// Whether a drained leader sets its clock back to the system's now. It refuses during a
    /// snapshot or a partition move.
    pub(crate) fn accepts_clock_reset(
        &self,
        kernel: &impl Kernel,
        is_moving: impl FnOnce() -> bool,
    ) -> bool {
        if !self.set.raft().resets_clock() || self.clock_lead_ms(kernel) < RESET_LEAD_MS_MIN {
            return false;
        }
        let is_refused = self.snapshots.is_in_progress() || is_moving();
        if is_refused {
            self.set.raft().refuse_clock_reset();
        }
        !is_refused
    }

    /// Logs the entry clock after it was set back.
    pub(crate) fn log_clock_reset(&mut self) {
        self.set.expired_ms.store(0, SeqCst);
        self.state.wal_buffer.rewind_clock();
        self.state.wal_buffer.log_clock(self.now.wall.0);
        // A backup whose log contains the old timestamps would restore them.
        self.snapshots.request_compaction();
    }

    /// Runs on every periodic tick. Followers free keys by the oldest clock among the leader's
    /// cores that they replay. So when keys expire on one core, the idle ones log their clocks too.
    pub(crate) fn log_expiry_tick(&mut self) {
        if self.member.role != Role::Leader || self.is_stopping {
            return;
        }
        let expired = self.expired_count();
        if std::mem::replace(&mut self.member.expired, expired) != expired {
            self.set.expired_ms.fetch_max(self.now.wall.0, SeqCst);
        }
        if self.state.wal_buffer.clock_ms() < self.set.expired_ms.load(SeqCst) {
            self.state.wal_buffer.log_clock(self.now.wall.0);
        }
    }
}
