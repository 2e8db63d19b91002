//! Lists the keys for which a scan at a past revision may need the history.
//!
//! Only those that changed after that revision matter, but the history also has every key that
//! changed before it. A queue, for example, leaves a long run of deleted keys ahead of its first
//! row. The list of changes has only the later ones, but of all ranges and in the order of time.
//! So a scan steps through the history until that has cost as much as reading those changes, and
//! then reads them instead.

use super::{Table, history_key, unescape};
use crate::limits::SCAN_KEYS_MAX;
use crate::{KeyRange, Revision, Store};
use std::cmp::Ordering;

/// A seek in the history costs about as much as reading this many changes.
const CHANGES_PER_SEEK: usize = 32;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Direction {
    Ascending,
    Descending,
}

impl Direction {
    /// Whether a scan reaches `key` after `other`.
    pub(super) fn is_after(self, key: &[u8], other: &[u8]) -> bool {
        match self {
            Direction::Ascending => key.cmp(other) == Ordering::Greater,
            Direction::Descending => key.cmp(other) == Ordering::Less,
        }
    }
}

pub(super) struct OldKeys<'a> {
    store: &'a Store,
    range: &'a KeyRange,
    revision: Revision,
    direction: Direction,
    source: Source<'a>,
}

enum Source<'a> {
    History {
        seeks_left: usize,
    },
    /// The keys that are left, with the next one last.
    Changes(Vec<&'a [u8]>),
}

impl<'a> OldKeys<'a> {
    pub(super) fn new(
        store: &'a Store,
        range: &'a KeyRange,
        revision: Revision,
        direction: Direction,
    ) -> OldKeys<'a> {
        let source = if revision == store.revision() {
            Source::Changes(Vec::new())
        } else {
            let changes = count_later_changes(store, revision);
            let seeks_left = changes.map_or(usize::MAX, |count| count / CHANGES_PER_SEEK);
            Source::History { seeks_left }
        };
        OldKeys {
            store,
            range,
            revision,
            direction,
            source,
        }
    }

    /// The key after `previous`, which is the result of the last call.
    pub(super) fn next(&mut self, previous: Option<&[u8]>) -> Option<Vec<u8>> {
        match &mut self.source {
            Source::Changes(keys) => keys.pop().map(<[u8]>::to_vec),
            Source::History { seeks_left: 0 } => {
                self.source = Source::Changes(self.changed_keys(previous));
                self.next(previous)
            }
            Source::History { seeks_left } => {
                *seeks_left -= 1;
                self.seek(previous)
            }
        }
    }

    fn seek(&self, previous: Option<&[u8]>) -> Option<Vec<u8>> {
        let history = self.store.table(Table::History);
        let (found, _) = match self.direction {
            Direction::Ascending => {
                let start = match previous {
                    Some(key) => history_key(key, Revision::MAX),
                    None => history_key(&self.range.start, 0),
                };
                history.iter_from(&start).next()?
            }
            Direction::Descending => {
                let end = previous.or(self.range.end.as_deref());
                let below = KeyRange {
                    start: Vec::new(),
                    end: end.map(|key| history_key(key, 0)),
                };
                history.range(&below).next_back()?
            }
        };
        Some(unescape(found)).filter(|key| self.range.contains(key))
    }

    fn changed_keys(&self, previous: Option<&[u8]>) -> Vec<&'a [u8]> {
        let changes = self.store.changes(self.revision + 1);
        let mut keys: Vec<_> = changes
            .expect("the changes were counted")
            .map(|change| change.key)
            .filter(|key| self.range.contains(key))
            .filter(|key| previous.is_none_or(|previous| self.direction.is_after(key, previous)))
            .collect();
        keys.sort_unstable();
        keys.dedup();
        if self.direction == Direction::Ascending {
            keys.reverse();
        }
        keys
    }
}

/// `None` if the changes after `revision` are too many for one request, or may be incomplete.
fn count_later_changes(store: &Store, revision: Revision) -> Option<usize> {
    let mut changes = store.changes(revision + 1).ok()?;
    let count = changes.len();
    // Those of a running transaction are listed only when it commits.
    let is_complete = count <= SCAN_KEYS_MAX && changes.next_back()?.revision == store.revision();
    is_complete.then_some(count)
}
