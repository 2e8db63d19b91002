//! Maps the timestamps of a distributed database to one store's revisions.
//!
//! Revisions follow the order in which commits are applied, and timestamps their serial order. The
//! two agree for each key, but a two-phase commit can be applied after an unrelated one with a
//! higher timestamp.

use std::collections::VecDeque;
use store::{Error, Result, Revision, Store};

pub(crate) type Timestamp = u64;

/// A snapshot below this is a revision.
pub(crate) const TIMESTAMP_MIN: Timestamp = 1 << 60;

struct Commit {
    revision: Revision,
    timestamp: Timestamp,
    /// The highest timestamp up to here, and the lowest from here on.
    highest: Timestamp,
    lowest: Timestamp,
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
        self.late.first().and_then(|_| {
            store
                .changes_of(key, self.base)
                .take_while(|revision| self.is_late(*revision))
                .last()
        })
    }
}

#[derive(Default)]
pub(crate) struct Timeline {
    commits: VecDeque<Commit>,
    /// The highest timestamp of the commits that are not listed.
    floor: Timestamp,
    /// The highest timestamp that the store has seen in any request.
    seen: Timestamp,
}

impl Timeline {
    pub(crate) fn starting_at(floor: Timestamp) -> Timeline {
        Timeline {
            commits: VecDeque::new(),
            floor,
            seen: floor,
        }
    }

    pub(crate) fn seen(&self) -> Timestamp {
        self.seen
    }

    pub(crate) fn observe(&mut self, timestamp: Timestamp) {
        self.seen = self.seen.max(timestamp);
    }

    /// The timestamp of a commit that was not prepared: above every snapshot that has read here,
    /// and below any that is yet to be issued, because those are even.
    pub(crate) fn unread(&self, issued: Timestamp) -> Timestamp {
        issued.max(self.seen | 1)
    }

    pub(crate) fn highest(&self) -> Timestamp {
        self.commits
            .back()
            .map_or(self.floor, |commit| commit.highest)
    }

    pub(crate) fn push(&mut self, revision: Revision, timestamp: Timestamp) {
        self.observe(timestamp);
        self.commits
            .iter_mut()
            .rev()
            .take_while(|commit| commit.lowest > timestamp)
            .for_each(|commit| commit.lowest = timestamp);
        self.commits.push_back(Commit {
            revision,
            timestamp,
            highest: self.highest().max(timestamp),
            lowest: timestamp,
        });
    }

    /// What a snapshot sees, which is a revision or a timestamp.
    pub(crate) fn visible(&self, snapshot: u64, latest: Revision) -> Result<Visible> {
        if snapshot < TIMESTAMP_MIN {
            return Ok(Visible::through(snapshot));
        } else if snapshot < self.floor {
            return Err(Error::new(
                "ABORTED",
                "the snapshot has expired, or predates a restart, move or leader change of a \
                 partition",
            ));
        } else if snapshot >= self.highest() {
            return Ok(Visible::through(latest));
        }
        let first_hidden = self
            .commits
            .partition_point(|commit| commit.highest <= snapshot);
        let mixed = self
            .commits
            .range(first_hidden..)
            .take_while(|commit| commit.lowest <= snapshot);
        let late = mixed
            .filter(|commit| commit.timestamp <= snapshot)
            .map(|commit| commit.revision)
            .collect();
        Ok(Visible {
            base: self.commits[first_hidden].revision - 1,
            late,
        })
    }

    pub(crate) fn forget_through(&mut self, compacted: Revision) {
        let count = self
            .commits
            .partition_point(|commit| commit.revision <= compacted);
        self.floor = self
            .commits
            .drain(..count)
            .next_back()
            .map_or(self.floor, |commit| commit.highest);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use store::testing::Rng;

    #[test]
    fn a_snapshot_sees_exactly_the_commits_up_to_its_timestamp() {
        let (mut rng, mut timeline) = (Rng::new(1), Timeline::default());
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
