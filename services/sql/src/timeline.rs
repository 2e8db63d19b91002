//! Maps the timestamps of a distributed database to one store's revisions.
//!
//! Revisions follow the order in which commits are applied, and timestamps their serial order. The
//! two agree for each key, but a two-phase commit can be applied after an unrelated one with a
//! higher timestamp:
//!
//! ```text
//! revision    5   6   7   8
//! timestamp  10  16  12  18
//! ```
//!
//! The snapshot 14 sees all revisions through its *base*, 5, and the *late* revision 7.

use std::collections::VecDeque;
use store::{Error, Result, Revision, Store};

pub(crate) type Timestamp = u64;

/// A snapshot below this is a revision.
pub(crate) const TIMESTAMP_MIN: Timestamp = 1 << 60;

pub(crate) fn is_timestamp(snapshot: u64) -> bool {
    snapshot >= TIMESTAMP_MIN
}

/// Both bounds ascend along the timeline, unlike the timestamps, so they can be searched.
struct Commit {
    revision: Revision,
    timestamp: Timestamp,
    /// The highest timestamp of this commit and the earlier ones.
    highest_so_far: Timestamp,
    /// The lowest timestamp of this commit and the later ones.
    lowest_from_here: Timestamp,
}

/// The revisions that a snapshot sees: all up to `base`, and the `late` ones, which are sorted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Visible {
    pub(crate) base: Revision,
    pub(crate) late: Vec<Revision>,
}

impl Visible {
    pub(crate) fn through(base: Revision) -> Visible {
        Visible {
            base,
            late: Vec::new(),
        }
    }

    pub(crate) fn is_late(&self, revision: Revision) -> bool {
        self.late.binary_search(&revision).is_ok()
    }

    /// The last late revision that changed `key`.
    pub(crate) fn late_change(&self, store: &Store, key: &[u8]) -> Option<Revision> {
        if self.late.is_empty() {
            return None;
        }
        // The changes of one key are in timestamp order, so no visible one follows a hidden one.
        let changes = store.changes_of(key, self.base);
        changes
            .take_while(|revision| self.is_late(*revision))
            .last()
    }
}

#[derive(Default)]
pub(crate) struct Timeline {
    /// In the order of their revisions.
    commits: VecDeque<Commit>,
    /// The highest timestamp of the commits that are not listed.
    floor: Timestamp,
    /// The highest timestamp that the store has seen in any request.
    seen: Timestamp,
}

impl Timeline {
    /// The timeline is not logged, so a new leader knows only the highest applied timestamp.
    pub(crate) fn starting_at(floor: Timestamp) -> Timeline {
        Timeline {
            commits: VecDeque::new(),
            floor,
            seen: floor,
        }
    }

    /// Zero unless the store belongs to a distributed database.
    pub(crate) fn highest_seen(&self) -> Timestamp {
        self.seen
    }

    pub(crate) fn highest_applied(&self) -> Timestamp {
        match self.commits.back() {
            Some(last) => last.highest_so_far,
            None => self.floor,
        }
    }

    /// The lowest timestamp that can still be read.
    pub(crate) fn oldest_snapshot(&self) -> Timestamp {
        self.floor
    }

    /// `None` for a revision that no commit with a timestamp has made.
    pub(crate) fn timestamp_of(&self, revision: Revision) -> Option<Timestamp> {
        let position = self
            .commits
            .binary_search_by_key(&revision, |commit| commit.revision);
        Some(self.commits[position.ok()?].timestamp)
    }

    pub(crate) fn observe(&mut self, timestamp: Timestamp) {
        self.seen = self.seen.max(timestamp);
    }

    /// The timestamp of a commit that was not prepared. Readers have not waited for it, so it must
    /// be above every snapshot that has read here. Issued timestamps are even, so the next odd
    /// number is also below any that is yet to be issued.
    pub(crate) fn above_all_reads(&self, issued: Timestamp) -> Timestamp {
        issued.max(self.seen | 1)
    }

    pub(crate) fn push(&mut self, revision: Revision, timestamp: Timestamp) {
        debug_assert!(
            self.commits
                .back()
                .is_none_or(|last| last.revision < revision)
        );
        self.observe(timestamp);
        for earlier in self.commits.iter_mut().rev() {
            if earlier.lowest_from_here <= timestamp {
                break;
            }
            earlier.lowest_from_here = timestamp;
        }
        self.commits.push_back(Commit {
            revision,
            timestamp,
            highest_so_far: self.highest_applied().max(timestamp),
            lowest_from_here: timestamp,
        });
    }

    /// What a snapshot sees, which is a revision or a timestamp. `latest` is the store's revision.
    pub(crate) fn visible(&self, snapshot: u64, latest: Revision) -> Result<Visible> {
        if !is_timestamp(snapshot) {
            return Ok(Visible::through(snapshot));
        }
        // Some unlisted commit must be hidden from it, but its revision is no longer known.
        if snapshot < self.floor {
            return Err(Error::new(
                "ABORTED",
                "the snapshot has expired, or predates a restart, move or leader change of a \
                 partition",
            ));
        }
        if snapshot >= self.highest_applied() {
            return Ok(Visible::through(latest));
        }
        let first_hidden = self
            .commits
            .partition_point(|commit| commit.highest_so_far <= snapshot);
        debug_assert!(self.commits[first_hidden].timestamp > snapshot);
        let mut visible = Visible::through(self.commits[first_hidden].revision - 1);
        for commit in self.commits.range(first_hidden..) {
            if commit.lowest_from_here > snapshot {
                break;
            }
            if commit.timestamp <= snapshot {
                visible.late.push(commit.revision);
            }
        }
        Ok(visible)
    }

    pub(crate) fn forget_through(&mut self, compacted: Revision) {
        let count = self
            .commits
            .partition_point(|commit| commit.revision <= compacted);
        if let Some(last) = self.commits.drain(..count).next_back() {
            self.floor = last.highest_so_far;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use store::testing::Rng;

    #[test]
    fn a_snapshot_sees_exactly_the_commits_up_to_its_timestamp() {
        let mut rng = Rng::new(1);
        let mut timeline = Timeline::default();
        let commits = Vec::from_iter(
            (1..=200).map(|revision| (revision, TIMESTAMP_MIN + revision + rng.below(20) as u64)),
        );
        commits
            .iter()
            .for_each(|(revision, timestamp)| timeline.push(*revision, *timestamp));
        timeline.forget_through(50);
        assert!(timeline.visible(TIMESTAMP_MIN + 49, 200).is_err());
        for snapshot in TIMESTAMP_MIN + 70..TIMESTAMP_MIN + 230 {
            let Visible { base, late } = timeline.visible(snapshot, 200).unwrap();
            let expected = commits
                .iter()
                .filter(|(_, timestamp)| *timestamp <= snapshot)
                .map(|(revision, _)| *revision);
            assert!((1..=base).chain(late).eq(expected));
        }
    }
}
