//! Recent changes of primary key, so that a statement that waited for a row can find its newest
//! version.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use store::Revision;

const BYTES_MAX: usize = 1 << 20;
/// Estimated memory of a move beside its keys.
const MOVE_BYTES: usize = 160;

pub(crate) type Key = Arc<[u8]>;
/// The old key, and the revision of the move.
type MoveId = (Key, Revision);

struct Move {
    /// The revision that created the old key.
    created: Revision,
    /// Empty if the row was deleted and its key given to another.
    to: Key,
}

#[derive(Default)]
pub(crate) struct Moves {
    by_key: BTreeMap<MoveId, Move>,
    /// The same moves, in the order of their revisions.
    by_age: VecDeque<MoveId>,
    bytes: usize,
    /// Moves up to this revision may be missing.
    lost_through: Revision,
}

fn move_bytes(from: &[u8], to: &[u8]) -> usize {
    MOVE_BYTES + from.len() + to.len()
}

impl Moves {
    pub(crate) fn record(&mut self, from: &[u8], to: &[u8], created: Revision, revision: Revision) {
        debug_assert!(self.by_age.back().is_none_or(|(_, last)| *last <= revision));
        let id = (Key::from(from), revision);
        if !self.by_key.contains_key(&id) {
            self.bytes += move_bytes(from, to);
            let to = Key::from(to);
            self.by_key.insert(id.clone(), Move { created, to });
            self.by_age.push_back(id);
        }
        while self.bytes > BYTES_MAX {
            let (_, oldest) = self.by_age[0];
            self.forget_through(oldest);
        }
    }

    /// Also stands for a commit that did not report its moves.
    pub(crate) fn forget_through(&mut self, revision: Revision) {
        self.lost_through = self.lost_through.max(revision);
        let count = self.by_age.partition_point(|(_, moved)| *moved <= revision);
        for id in self.by_age.drain(..count) {
            let forgotten = self.by_key.remove(&id).expect("both lists have each move");
            let (from, _) = id;
            self.bytes -= move_bytes(&from, &forgotten.to);
        }
    }

    pub(crate) fn is_complete_after(&self, revision: Revision) -> bool {
        self.lost_through <= revision
    }

    /// The last key of the row that had `key` at `since`, and the revision from which it had that
    /// key. `None` if it was replaced.
    pub(crate) fn follow(&self, key: &[u8], mut since: Revision) -> Option<(Key, Revision)> {
        let mut key = Key::from(key);
        while let Some((revision, next)) = self.first_move_after(&key, since) {
            // The row was deleted, and the one that moved got its key afterwards.
            if next.created > since {
                break;
            }
            if next.to.is_empty() {
                return None;
            }
            key = next.to.clone();
            since = revision;
        }
        Some((key, since))
    }

    fn first_move_after(&self, key: &Key, since: Revision) -> Option<(Revision, &Move)> {
        let later = (key.clone(), since + 1)..=(key.clone(), Revision::MAX);
        let ((_, revision), first) = self.by_key.range(later).next()?;
        Some((*revision, first))
    }
}
