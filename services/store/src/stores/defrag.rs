//! Offers the rows of each leaf in memory to defragmentation, which may reallocate them.

use super::{StoreId, Stores};

/// The position of a pass over all leaves. Changes between its steps can make it miss some.
#[derive(Clone)]
pub struct LeafCursor {
    store: StoreId,
    table: usize,
    rank: usize,
}

impl LeafCursor {
    fn at_start_of(store: &StoreId) -> LeafCursor {
        LeafCursor {
            store: store.clone(),
            table: 0,
            rank: 0,
        }
    }
}

impl Stores {
    pub fn first_leaf(&self) -> Option<LeafCursor> {
        self.slots.ids().next().map(LeafCursor::at_start_of)
    }

    /// Visits at most one leaf. `reallocate` must not change the bytes. Returns the next position,
    /// or `None` at the end.
    pub fn defrag_leaf(
        &mut self,
        cursor: LeafCursor,
        reallocate: impl FnOnce(&mut Vec<u8>),
    ) -> Option<LeafCursor> {
        let slot = self.slots.get_mut(&cursor.store);
        let Some(tree) = slot.and_then(|slot| slot.store.tables.get_mut(cursor.table)) else {
            let mut later = self.slots.ids_from(&cursor.store);
            let next = later.find(|id| **id != cursor.store);
            return next.map(LeafCursor::at_start_of);
        };
        let (table, rank) = match tree.defrag_leaf(cursor.rank, reallocate) {
            Some(rank) => (cursor.table, rank),
            None => (cursor.table + 1, 0),
        };
        Some(LeafCursor {
            table,
            rank,
            ..cursor
        })
    }
}
