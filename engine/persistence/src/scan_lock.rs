//! A fair lock for a shard's point-in-time scan. Snapshots and full syncs take turns, one partition
//! at a time.

/// A user of the scan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scanner {
    /// The snapshot writer.
    Snapshot,
    /// A replica's full sync.
    Replica,
    /// A move to another group.
    Move,
}

/// [`Scanner`] is a released type, which cannot get another variant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ScanUser {
    Scanner(Scanner),
    /// The full sync of a member of an asynchronous group.
    Follower,
}

/// Allows one scan of a shard at a time.
#[derive(Debug, Default)]
pub struct ScanLock {
    holder: Option<ScanUser>,
    waiting: Option<ScanUser>,
}

impl ScanLock {
    /// Tries to lock for the next partition. On failure, `who` is next in line and must retry.
    pub fn enter(&mut self, who: Scanner) -> bool {
        self.enter_as(ScanUser::Scanner(who))
    }

    pub(crate) fn enter_as(&mut self, who: ScanUser) -> bool {
        let is_free = self.holder.is_none() && self.waiting.is_none_or(|waiting| waiting == who);
        if is_free {
            self.holder = Some(who);
            self.waiting = None;
        } else if self.holder != Some(who) {
            self.waiting.get_or_insert(who);
        }
        is_free
    }

    /// Releases the lock, or stops waiting for it.
    pub fn leave(&mut self, who: Scanner) {
        self.leave_as(ScanUser::Scanner(who));
    }

    pub(crate) fn leave_as(&mut self, who: ScanUser) {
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
        assert!(!lock.enter(Scanner::Replica));
        lock.leave(Scanner::Snapshot);
        assert!(
            !lock.enter(Scanner::Snapshot),
            "the waiting scanner is next"
        );
        assert!(lock.enter(Scanner::Replica));
        lock.leave(Scanner::Replica);
        assert!(lock.enter(Scanner::Snapshot));
        assert!(!lock.enter(Scanner::Replica));
        lock.leave(Scanner::Replica);
        lock.leave(Scanner::Snapshot);
        assert!(lock.enter(Scanner::Snapshot), "no scanner is waiting");
    }
}
