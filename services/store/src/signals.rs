//! Wakes blocked commands for changes that are not logged, such as the release of a lock in a
//! service's [cache](crate::Context::cache).
//!
//! A handler waits for a signal, and another raises it. [`crate::Waiters`] reads a store's raised
//! signals as it reads its changes, so the cost depends only on the waiters that wake.

use std::collections::{BTreeSet, VecDeque};

/// If more are raised between two polls, or awaited at once, all waiters wake.
const RAISED_MAX: usize = 1024;
const AWAITED_MAX: usize = 65_536;

/// Names an event within one store. Its meaning is up to the service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Signal(pub u128);

/// The signals of one store.
#[derive(Default)]
pub(crate) struct Signals {
    /// Those for which a command has waited since they were last raised.
    awaited: BTreeSet<Signal>,
    /// The last ones raised, in order.
    raised: VecDeque<Signal>,
    /// The position after the last one.
    end: u64,
}

impl Signals {
    pub(crate) fn expect(&mut self, signal: Signal) {
        // A waiter that times out leaves its entry behind.
        if self.awaited.len() >= AWAITED_MAX {
            self.raise_all();
        }
        self.awaited.insert(signal);
    }

    pub(crate) fn raise(&mut self, signal: Signal) {
        if !self.awaited.remove(&signal) {
            return;
        }
        if self.raised.len() == RAISED_MAX {
            self.raised.pop_front();
        }
        self.raised.push_back(signal);
        self.end += 1;
    }

    /// Leaves a gap in the list, after which a reader must assume that any signal was raised.
    pub(crate) fn raise_all(&mut self) {
        if !self.awaited.is_empty() {
            self.awaited.clear();
            self.raised.clear();
            self.end += 1;
        }
    }

    pub(crate) fn end(&self) -> u64 {
        self.end
    }

    /// The signals from a position on. `None` if they are no longer known.
    pub(crate) fn raised_since(&self, position: u64) -> Option<impl Iterator<Item = Signal>> {
        let count = usize::try_from(self.end.checked_sub(position)?).ok()?;
        let first = self.raised.len().checked_sub(count)?;
        Some(self.raised.range(first..).copied())
    }
}
