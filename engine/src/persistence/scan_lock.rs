//! A fair lock for a shard's point-in-time scan. Snapshots and full syncs take turns, one partition at a time.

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

/// Allows one scan of a shard at a time.
#[derive(Debug, Default)]
pub struct ScanLock {
    inside: Option<Scanner>,
    waiting: Option<Scanner>,
}

impl ScanLock {
    /// Whether `who` may walk the next partition now; if not, it is the next to be let in, and asks again.
    pub fn enter(&mut self, who: Scanner) -> bool {
        let is_free = self.inside.is_none() && self.waiting.is_none_or(|waiting| waiting == who);
        if is_free {
            (self.inside, self.waiting) = (Some(who), None);
        } else if self.inside != Some(who) {
            self.waiting.get_or_insert(who);
        }
        is_free
    }

    /// `who` has walked its partition, or does not want to any more.
    pub fn leave(&mut self, who: Scanner) {
        self.inside = self.inside.filter(|inside| *inside != who);
        self.waiting = self.waiting.filter(|waiting| *waiting != who);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_walkers_take_turns_and_one_that_gives_up_is_in_nobodys_way() {
        let mut turnstile = ScanLock::default();
        assert!(turnstile.enter(Scanner::Snapshot));
        assert!(!turnstile.enter(Scanner::Replica));
        turnstile.leave(Scanner::Snapshot);
        assert!(!turnstile.enter(Scanner::Snapshot), "the other one is next");
        assert!(turnstile.enter(Scanner::Replica));
        turnstile.leave(Scanner::Replica);
        assert!(turnstile.enter(Scanner::Snapshot));
        assert!(!turnstile.enter(Scanner::Replica));
        turnstile.leave(Scanner::Replica);
        turnstile.leave(Scanner::Snapshot);
        assert!(turnstile.enter(Scanner::Snapshot), "nobody waits any more");
    }
}
