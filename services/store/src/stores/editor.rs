//! Direct access to a store's unversioned rows, for a caller that changes other data at the same
//! time and never rolls back.

use super::{Slot, StoreId, Stores};
use crate::codec::put_numbers;
use crate::mvcc::Table;
use crate::transaction::Op;
use crate::{Rows, Store};
use std::any::Any;
use std::mem::replace;
use std::ops::Deref;

/// The start of the names of the change index's stores, which belong to no service.
pub const CHANGE_INDEX_PREFIX: &str = "changes/";

/// A store that is taken out of its [`Stores`] until [`Stores::close`].
pub struct Editor {
    slot: Box<Slot>,
    ops: Vec<u8>,
    destroys: bool,
}

/// What the last editor has left for the next one.
#[derive(Default)]
pub(super) struct Spare {
    slot: Option<Box<Slot>>,
    ops: Vec<u8>,
}

const SPARE_BYTES_MAX: usize = 16 << 10;

impl Deref for Editor {
    type Target = Store;

    fn deref(&self) -> &Store {
        &self.slot.store
    }
}

impl Editor {
    /// Writes or deletes a row. The caller keeps it within the [limits](crate::limits).
    pub fn set(&mut self, key: &[u8], value: Option<&[u8]>) {
        value
            .map_or(Op::DeleteRow(key), |value| Op::PutRow(key, value))
            .encode(&mut self.ops);
        self.slot.store.tables[Table::Rows as usize].set(key, value);
    }

    /// Like [`Editor::set`], but faster for a key above all others.
    pub fn push(&mut self, key: &[u8], value: &[u8]) {
        Op::PutRow(key, value).encode(&mut self.ops);
        self.slot.store.tables[Table::Rows as usize].put_last(key, value);
    }

    /// Deletes the rows from `first` through `last`.
    pub fn delete_range(&mut self, first: &[u8], last: &[u8]) {
        Op::DeleteRows(first, last).encode(&mut self.ops);
        self.slot.store.tables[Table::Rows as usize].remove_range(first, last);
    }

    /// The rows from `start` on.
    pub fn rows_from(&self, start: &[u8]) -> Rows<'_> {
        self.table(Table::Rows).iter_from(start)
    }

    /// Data derived from the rows. Replay and loading reset it.
    pub fn cache(&mut self) -> &mut Option<Box<dyn Any + Send>> {
        &mut self.slot.cache
    }

    /// Whether the store was ever written.
    pub fn exists(&self) -> bool {
        self.slot.version > 0
    }

    /// Removes the store when it is closed.
    pub fn destroy(&mut self) {
        self.destroys = true;
        Op::Destroy.encode(&mut self.ops);
    }
}

impl Stores {
    /// Opens a store, which need not exist. No other method may be called until it is closed.
    pub fn open(&mut self, id: &StoreId) -> Editor {
        let empty = self.spare.slot.take().unwrap_or_default();
        let slot = if let Some(slot) = self.slots.get_mut(id) {
            replace(slot, empty)
        } else {
            empty
        };
        Editor {
            slot,
            ops: std::mem::take(&mut self.spare.ops),
            destroys: false,
        }
    }

    /// Returns a store, and appends its changes to `effects` for [`Stores::replay`].
    pub fn close(
        &mut self,
        id: &StoreId,
        Editor {
            mut slot,
            mut ops,
            destroys,
        }: Editor,
        now: u64,
        effects: &mut Vec<u8>,
    ) {
        if !ops.is_empty() {
            put_numbers(effects, [slot.store.revision(), now]);
            effects.append(&mut ops);
            self.version += 1;
            slot.version = self.version;
            self.accounts.measure(id, &mut slot);
        }
        ops.shrink_to(SPARE_BYTES_MAX);
        let slot = match self.slots.get_mut(id) {
            Some(place) => Some(replace(place, slot)),
            None if slot.version > 0 => self.slots.insert(id.clone(), slot),
            None => {
                slot.cache = None;
                Some(slot)
            }
        };
        self.spare = Spare { slot, ops };
        if self.cold.is_used {
            self.settle(id);
        }
        if destroys {
            self.reindex(id, true);
        }
    }
}
