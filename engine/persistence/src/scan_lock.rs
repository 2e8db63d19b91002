//! A fair lock for a shard's point-in-time scan. Snapshots, moves and followers take turns, one
//! partition at a time.

/// A user of the scan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scanner {
    /// The snapshot writer.
    Snapshot,
    /// A move to another group.
    Move,
    /// The full sync of a member of an asynchronous group.
    Follower,
}

/// Allows one scan of a shard at a time.
#[derive(Debug, Default)]
pub struct ScanLock {
    holder: Option<Scanner>,
    waiting: Option<Scanner>,
}

impl ScanLock {
    /// Tries to lock for the next partition. On failure, `who` is next in line and must retry.
    pub fn enter(&mut self, who: Scanner) -> bool {
        let is_free = self.holder.is_none() && self.waiting.is_none_or(|waiting| waiting == who);
        if is_free {
            self.holder = Some(who);
            self.waiting = None;
        } else if self.holder != Some(who) {
            self.waiting.get_or_insert(who);
        }
        is_free
    }

    pub fn is_held_by(&self, who: Scanner) -> bool {
        self.holder == Some(who)
    }

    /// Releases the lock, or stops waiting for it.
    pub fn leave(&mut self, who: Scanner) {
        self.holder = self.holder.filter(|holder| *holder != who);
        self.waiting = self.waiting.filter(|waiting| *waiting != who);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scanners_alternate_and_a_cancelled_waiter_does_not_block() {
        let mut lock = ScanLock::default();
        assert!(lock.enter(Scanner::Snapshot));
        assert!(!lock.enter(Scanner::Follower));
        lock.leave(Scanner::Snapshot);
        assert!(
            !lock.enter(Scanner::Snapshot),
            "the waiting scanner is next"
        );
        assert!(lock.enter(Scanner::Follower));
        lock.leave(Scanner::Follower);
        assert!(lock.enter(Scanner::Snapshot));
        assert!(!lock.enter(Scanner::Follower));
        lock.leave(Scanner::Follower);
        lock.leave(Scanner::Snapshot);
        assert!(lock.enter(Scanner::Snapshot), "no scanner is waiting");
    }
}
