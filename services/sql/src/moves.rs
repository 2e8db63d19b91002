//! Recent changes of primary key, so that a statement that waited for a row can find its newest
//! version.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use store::Revision;

const BYTES_MAX: usize = 1 << 20;
/// Estimated memory of a move beside its keys.
const MOVE_BYTES: usize = 160;

pub(crate) type Key = Arc<[u8]>;

struct Move {
    /// The revision that created the old key.
    created: Revision,
    /// Empty if the row was deleted and its key given to another.
    to: Key,
}

#[derive(Default)]
pub(crate) struct Moves {
    by_key: BTreeMap<(Key, Revision), Move>,
    by_age: VecDeque<(Key, Revision)>,
    bytes: usize,
    /// Moves up to this revision may be missing.
    lost_through: Revision,
}

impl Moves {
    pub(crate) fn record(&mut self, from: &[u8], to: &[u8], created: Revision, revision: Revision) {
        let id = (Key::from(from), revision);
        if !self.by_key.contains_key(&id) {
            self.bytes += MOVE_BYTES + from.len() + to.len();
            self.by_key.insert(
                id.clone(),
                Move {
                    created,
                    to: to.into(),
                },
            );
            self.by_age.push_back(id);
        }
        while self.bytes > BYTES_MAX {
            self.forget_through(self.by_age[0].1);
        }
    }

    /// Also stands for a commit that did not report its moves.
    pub(crate) fn forget_through(&mut self, revision: Revision) {
        self.lost_through = self.lost_through.max(revision);
        for id in self
            .by_age
            .drain(..self.by_age.partition_point(|(_, moved)| *moved <= revision))
        {
            self.bytes -= self
                .by_key
                .remove(&id)
                .map_or(0, |moved| MOVE_BYTES + id.0.len() + moved.to.len());
        }
    }

    pub(crate) fn is_complete_after(&self, revision: Revision) -> bool {
        self.lost_through <= revision
    }

    /// The last key of the row that had `key` at `since`, and the revision from which it had that
    /// key. `None` if it was replaced.
    pub(crate) fn follow(&self, key: &[u8], mut since: Revision) -> Option<(Key, Revision)> {
        let mut key = Key::from(key);
        while let Some(((_, revision), next)) = self
            .by_key
            .range((key.clone(), since + 1)..=(key.clone(), Revision::MAX))
            .next()
            && next.created <= since
        {
            (key, since) = (
                Some(next.to.clone()).filter(|to| !to.is_empty())?,
                *revision,
            );
        }
        Some((key, since))
    }
}
