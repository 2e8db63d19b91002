//! The quotas of a shard's databases. `shard/quotas.rs` enforces them.

use crate::collection::Larges;
use crate::evict::Eviction;
use crate::key::Db;
use crate::storage::heap::Heap;

/// The quota of one database on one shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Bound {
    /// Maximum number of keys, or `None` for no limit.
    pub keys_max: Option<usize>,
    /// Maximum memory, as counted by [`crate::Shard::bytes_by_db`].
    pub bytes_max: Option<usize>,
    /// Eviction policy for this database, at its quota and when the whole shard is full. `None`
    /// uses the shard's policy.
    pub eviction: Option<Eviction>,
}

/// The quota that a database has reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Full {
    /// The key limit.
    Keys,
    /// The memory limit.
    Memory,
}

/// The quotas of all databases.
#[derive(Clone, Debug, Default)]
pub(crate) struct Quotas {
    /// Indexed by database; empty if no database has a quota.
    bounds: Vec<Bound>,
    /// Most recently measured memory of large collections, by database.
    large_bytes: Vec<usize>,
}

impl Quotas {
    /// Sets the quotas, indexed by database. Call [`Quotas::measure_larges`] next.
    pub(crate) fn set(&mut self, bounds: Vec<Bound>) {
        self.bounds = bounds;
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.bounds.is_empty()
    }

    pub(crate) fn of(&self, db: Db) -> Option<Bound> {
        self.bounds.get(usize::from(db.0)).copied()
    }

    /// Measures the large collections if any database has a memory quota, or if the databases
    /// `have_shares` of memory. O(n) in their number.
    pub(crate) fn measure_larges(
        &mut self,
        larges: &Larges,
        heap: &Heap,
        db_count: usize,
        have_shares: bool,
    ) {
        self.large_bytes.clear();
        if self
            .bounds
            .iter()
            .any(|bound| bound.bytes_max.is_some() || have_shares)
        {
            self.large_bytes.resize(db_count, 0);
            larges.add_bytes_by_db(heap, &mut self.large_bytes);
        }
    }

    /// The memory of a database's large collections, as last measured and corrected.
    pub(crate) fn large_bytes(&self, db: Db) -> usize {
        self.large_bytes
            .get(usize::from(db.0))
            .copied()
            .unwrap_or(0)
    }

    /// Corrects the last measurement for one collection.
    pub(crate) fn note_large_change(&mut self, db: Db, before: usize, after: usize) {
        if let Some(bytes) = self.large_bytes.get_mut(usize::from(db.0)) {
            *bytes = (*bytes + after).saturating_sub(before);
        }
    }
}
