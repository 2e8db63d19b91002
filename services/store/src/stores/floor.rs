//! The counter floor: a number above every revision and ID that was issued before the data was
//! restored from a backup.

use super::{StoreId, Stores};
use crate::mvcc::Gap;
use crate::transaction::Op;
use crate::{Revision, Store};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;

impl Stores {
    /// The floor, or zero if there is none.
    pub fn counter_floor(&self) -> &AtomicU64 {
        &self.counter_floor
    }

    /// Replaces [`Stores::counter_floor`] with the server's.
    pub fn share_counter_floor(&mut self, floor: Arc<AtomicU64>) {
        self.counter_floor = floor;
    }

    /// The revision of a store, which need not exist yet.
    pub(crate) fn revision_of(&self, id: &StoreId) -> Revision {
        self.get(id)
            .map_or_else(|| self.revision_floor(id).unwrap_or(1), Store::revision)
    }

    pub(super) fn revision_floor(&self, id: &StoreId) -> Option<Revision> {
        Some(self.counter_floor.load(SeqCst))
            .filter(|floor| *floor > 0 && self.service(id).raises_revision)
    }

    /// Replay takes the new revision from the entry's base revision.
    pub(super) fn raise_if_needed(&mut self, id: &StoreId, now: u64) {
        let Some(floor) = self.revision_floor(id) else {
            return;
        };
        let Some(slot) = self
            .slots
            .get_mut(id)
            .filter(|slot| slot.store.revision() < floor)
        else {
            return;
        };
        let last = std::mem::replace(&mut slot.store.header.revision, floor);
        let complete = slot.store.skipped_after.take().unwrap_or(last);
        self.write(id, now, |ctx| {
            ctx.apply(Op::Gap(Gap {
                complete,
                last,
                floor,
            }));
            Ok(())
        });
    }
}
