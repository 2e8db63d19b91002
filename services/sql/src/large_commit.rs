//! Makes a large commit appear at once although it is applied over many revisions.
//!
//! Writing its marker row commits it. From then on it *holds* the ranges that it changes. Nobody
//! else writes to them, and a snapshot from that time reads them at the revision before the commit.
//! Other ranges are unaffected. Deleting the marker, with the last part, makes it visible. After a
//! crash or a failover, new snapshots wait for that.
//!
//! This is for a database with one store. In a distributed one, such a commit is
//! [pending](crate::pending) instead, and readers wait for it.

use crate::layout::{APPLYING, CATALOG, TransactionId, pack, unpack};
use crate::maintenance::Task;
use crate::operation::Operation;
use crate::validation::Ranges;
use std::collections::VecDeque;
use std::sync::Arc;
use store::{Context, KeyRange, Result, Revision, Store, Value};

/// Further large commits wait, because every request examines all of them.
pub(crate) const APPLYING_MAX: usize = 16;

#[derive(Clone)]
pub(crate) struct LargeCommit {
    pub(crate) id: TransactionId,
    /// The last revision without the commit.
    base: Revision,
    /// The first revision with all of it. `Revision::MAX` until then.
    end: Revision,
    /// Whether it may have changed primary keys.
    moves_rows: bool,
    /// Sorted and disjoint. `None` holds every key.
    ranges: Option<Arc<[KeyRange]>>,
}

impl LargeCommit {
    /// `base` is the store's revision, and `operations` are those of the request that commits.
    pub(crate) fn new(
        id: TransactionId,
        base: Revision,
        operations: &[Operation<'_>],
    ) -> LargeCommit {
        let mut ranges = Vec::new();
        for operation in operations {
            if let Operation::Hold(start, end) = operation {
                ranges.push(KeyRange {
                    start: start.to_vec(),
                    end: Some(end.to_vec()),
                });
            }
        }
        let moves_rows = !operations.contains(&Operation::Tracked);
        LargeCommit::unfinished(id, base, ranges, moves_rows)
    }

    fn unfinished(
        id: TransactionId,
        base: Revision,
        ranges: Vec<KeyRange>,
        moves_rows: bool,
    ) -> LargeCommit {
        LargeCommit {
            id,
            base,
            end: Revision::MAX,
            moves_rows,
            ranges: (!ranges.is_empty()).then(|| ranges.into()),
        }
    }

    /// Commits it. The marker and the deadline are logged, so whichever node leads next goes on.
    pub(crate) fn begin(&self, ctx: &mut Context<'_>) -> Result<()> {
        debug_assert_eq!(
            self.base,
            ctx.revision(),
            "the commit has written nothing yet"
        );
        ctx.put_row(&self.marker_key(), &self.encode())?;
        Task::Apply.schedule(ctx)
    }

    /// Makes it visible to new snapshots, once its last part has been applied.
    pub(crate) fn delete_marker(&self, ctx: &mut Context<'_>) {
        ctx.delete_row(&self.marker_key());
    }

    /// Blocks the request. Returns the reply for its timeout, after which the client repeats it.
    pub(crate) fn wait_until_applied(&self, ctx: &mut Context<'_>, timeout_ms: u64) -> Value {
        ctx.wait_for_signal(timeout_ms, self.id.signal());
        Value::Null
    }

    fn marker_key(&self) -> Vec<u8> {
        if self.holds_everything() {
            APPLYING.to_vec()
        } else {
            self.id.with_prefix(APPLYING)
        }
    }

    fn encode(&self) -> Vec<u8> {
        let mut value = self.id.with_prefix(&self.base.to_be_bytes());
        if let Some(ranges) = &self.ranges {
            value.push(self.moves_rows.into());
            for range in ranges.iter() {
                pack(&mut value, &range.start);
                pack(&mut value, range.end.as_deref().unwrap_or_default());
            }
        }
        value
    }

    fn decode(value: &[u8]) -> Option<LargeCommit> {
        let (base, rest) = value.split_first_chunk()?;
        let (id, rest) = rest.split_at_checked(TransactionId::BYTES)?;
        // A marker that holds every key ends here, and does not tell whether rows move.
        let mut moves_rows = true;
        let mut ranges = Vec::new();
        if let Some((flag, packed)) = rest.split_first() {
            moves_rows = *flag != 0;
            let mut bounds = unpack(packed).map(<[u8]>::to_vec);
            while let Some(start) = bounds.next() {
                let end = bounds.next();
                ranges.push(KeyRange { start, end });
            }
        }
        let id = TransactionId::decode(id)?;
        let base = u64::from_be_bytes(*base);
        Some(LargeCommit::unfinished(id, base, ranges, moves_rows))
    }

    pub(crate) fn base(&self) -> Revision {
        self.base
    }

    pub(crate) fn holds_everything(&self) -> bool {
        self.ranges.is_none()
    }

    pub(crate) fn holds(&self, key: &[u8]) -> bool {
        let Some(ranges) = &self.ranges else {
            return true;
        };
        first_ending_after(ranges, key).is_some_and(|range| *range.start <= *key)
    }

    pub(crate) fn overlaps_any(&self, ranges: &Ranges) -> bool {
        ranges.iter().any(|(start, end)| self.overlaps(start, end))
    }

    fn overlaps(&self, start: &[u8], end: &[u8]) -> bool {
        let Some(ranges) = &self.ranges else {
            return true;
        };
        first_ending_after(ranges, start).is_some_and(|range| *range.start < *end)
    }

    /// Whether another commit with these operations must wait for this one.
    pub(crate) fn conflicts_with(&self, operations: &[Operation<'_>]) -> bool {
        operations.iter().any(|operation| match *operation {
            Operation::Put(key, _) | Operation::Delete(key) => self.holds(key),
            Operation::DropRange(start, end) | Operation::Hold(start, end) => {
                self.overlaps(start, end)
            }
            Operation::ChangeCatalog => self.holds(CATALOG),
            // A reader of the held ranges is ordered before this commit, which is not yet visible.
            Operation::Read(..) => false,
            Operation::DropSequence(_)
            | Operation::Move(..)
            | Operation::Tracked
            | Operation::At(_)
            | Operation::Counted
            | Operation::Serial(_) => false,
        })
    }

    /// Whether `revision` may have some of its changes, but not all.
    fn is_in_progress_at(&self, revision: Revision) -> bool {
        self.base < revision && revision < self.end
    }
}

fn first_ending_after<'a>(ranges: &'a [KeyRange], key: &[u8]) -> Option<&'a KeyRange> {
    let ends_by_key = |range: &KeyRange| range.end.as_deref().is_some_and(|end| end <= key);
    ranges.get(ranges.partition_point(ends_by_key))
}

/// The large commits that are being applied.
pub(crate) fn applying(store: &Store) -> Vec<LargeCommit> {
    let markers = store.rows(&KeyRange::prefix(APPLYING));
    markers
        .filter_map(|(_, value)| LargeCommit::decode(value))
        .collect()
}

/// The oldest revision that a new snapshot reads.
pub(crate) fn oldest_base(store: &Store) -> Revision {
    let bases = applying(store).into_iter().map(|commit| commit.base);
    bases.fold(store.revision(), Revision::min)
}

/// The revision at which a snapshot reads `key`.
pub(crate) fn revision_of<'a>(
    commits: impl IntoIterator<Item = &'a LargeCommit>,
    key: &[u8],
    snapshot: Revision,
) -> Revision {
    for commit in commits {
        if commit.is_in_progress_at(snapshot) && commit.holds(key) {
            return commit.base;
        }
    }
    snapshot
}

/// The applied large commits that a snapshot may still predate, in the order of their ends. They
/// are not logged, because whatever loses them also ends all snapshots.
#[derive(Default)]
pub(crate) struct AppliedCommits(VecDeque<LargeCommit>);

impl AppliedCommits {
    pub(crate) fn push(&mut self, commit: LargeCommit, end: Revision) {
        assert!(self.0.back().is_none_or(|last| last.end <= end));
        self.0.push_back(LargeCommit { end, ..commit });
    }

    fn ended_after(&self, revision: Revision) -> impl Iterator<Item = &LargeCommit> {
        let newest_first = self.0.iter().rev();
        newest_first.take_while(move |commit| commit.end > revision)
    }

    pub(crate) fn in_progress_at(&self, revision: Revision) -> impl Iterator<Item = &LargeCommit> {
        self.ended_after(revision)
            .filter(move |commit| commit.is_in_progress_at(revision))
    }

    /// Whether one of them may have given the row a new key after `revision`.
    pub(crate) fn may_have_moved(&self, key: &[u8], revision: Revision) -> bool {
        self.ended_after(revision)
            .any(|commit| commit.moves_rows && commit.holds(key))
    }

    /// The oldest revision that snapshots from `horizon` on read.
    pub(crate) fn oldest_needed(&self, applying: &[LargeCommit], horizon: Revision) -> Revision {
        let commits = self.ended_after(horizon).chain(applying);
        commits
            .map(|commit| commit.base)
            .fold(horizon, Revision::min)
    }

    pub(crate) fn forget_through(&mut self, compacted: Revision) {
        let count = self.0.partition_point(|commit| commit.end <= compacted);
        self.0.drain(..count);
    }
}
