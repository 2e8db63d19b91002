//! Moves the leaves of a shard's stores to the spill log, and prefetches those that requests will
//! need.

use super::{StoreId, Stores};
use crate::mvcc::Table;
use crate::spill::{Contents, Prefetch, Reader, Spill, Sweep};
use crate::tree::Tree;
use crate::{Args, Command, Corrupt, Retention, Scope, Service, snapshot, transaction};
use std::sync::Arc;

/// The state of spilling.
#[derive(Default)]
pub(super) struct Cold {
    /// The part of [`Stores::bytes`] that is on disk.
    pub(super) saved_bytes: usize,
    /// Some leaves may be cold.
    pub(super) is_used: bool,
    /// Whether cold leaves return to memory when they are read.
    keeps_loaded: bool,
    /// Each [`crate::Snapshot`] holds a clone.
    pub(super) snapshots: Arc<()>,
    /// The store, table and row at which the hand continues.
    hand: Option<(StoreId, usize, usize)>,
}

impl Stores {
    /// The part of [`Stores::bytes`] that is in memory.
    #[inline]
    pub fn resident_bytes(&self) -> usize {
        self.bytes().saturating_sub(self.cold.saved_bytes)
    }

    /// Whether any leaf may be cold.
    #[inline]
    pub fn has_spilled(&self) -> bool {
        self.cold.is_used
    }

    /// Whether a snapshot exists. It keeps the entries of the leaves that it has yet to visit.
    pub fn has_snapshots(&self) -> bool {
        Arc::strong_count(&self.cold.snapshots) > 1
    }

    /// Sets whether cold leaves return to memory when they are read. Those that are changed always
    /// do.
    pub fn keep_loaded_leaves(&mut self, keeps: bool) {
        self.cold.keeps_loaded = keeps;
    }

    /// Like [`Stores::load`], for a chunk that stands for a cold leaf.
    pub fn load_cold(
        &mut self,
        id: &StoreId,
        chunk: &[u8],
        contents: Contents<'_>,
        log: Option<Arc<dyn Spill>>,
    ) -> Result<(), Corrupt> {
        self.cold.is_used |= log.is_some();
        self.restore(id, |store| {
            snapshot::load_cold(store, chunk, contents, log)
                .map(|()| false)
                .ok_or(Corrupt::Malformed)
        })
    }

    /// Spills the leaves that were not used since the hand's last lap. Returns whether it has
    /// finished a lap.
    pub fn sweep(&mut self, sweep: &mut Sweep<'_>) -> bool {
        self.cold.is_used = true;
        let (mut id, mut table, mut row) = self.cold.hand.take().unwrap_or((
            StoreId {
                db: 0,
                name: Default::default(),
            },
            0,
            0,
        ));
        while let Some(next) = self.slots.first_from(&id) {
            if next != id {
                table = 0;
                row = 0;
            }
            self.settle(&next);
            let store = &mut self.slots.get_mut(&next).expect("it was just found").store;
            // Deadlines are read in every iteration, and a history with a retention limit has a
            // small share of memory.
            let tables: &[Table] = match store.retention() == Retention::default() {
                true => &[Table::Current, Table::Rows, Table::Changes, Table::History],
                false => &[Table::Current, Table::Rows],
            };
            while let Some(current) = tables.get(table).filter(|_| !sweep.is_over()) {
                if let Some(next_row) = store.tables[*current as usize].sweep(row, sweep) {
                    row = next_row;
                } else {
                    table += 1;
                    row = 0;
                }
            }
            self.settle(&next);
            if table < tables.len() {
                self.cold.hand = Some((next, table, row));
                return false;
            }
            sweep.visits = sweep.visits.saturating_sub(1);
            id = StoreId {
                db: next.db,
                name: [&next.name[..], &[0]].concat().into(),
            };
            table = 0;
            row = 0;
        }
        true
    }

    /// Starts to read the cold leaves that a command [declares](Command::prefetch). Returns whether
    /// there is nothing to wait for.
    pub fn prefetch(&self, service: &Service, command: &Command, db: u16, args: &[&[u8]]) -> bool {
        let id = StoreId {
            db,
            name: service.store_name(command, args.first().copied()).into(),
        };
        let Some(store) = self.get(&id).filter(|_| command.scope != Scope::Each) else {
            return true;
        };
        let mut prefetch = Prefetch::new(store, Reader::Request);
        // The handler rejects a malformed request.
        _ = command.declare_reads(&mut Args::new(args), &mut prefetch);
        prefetch.is_ready()
    }

    /// Like [`Stores::prefetch`], for [`Stores::replay`].
    pub fn prefetch_replay(&self, id: &StoreId, effects: &[u8]) -> bool {
        let Some(store) = self.get(id) else {
            return true;
        };
        let mut prefetch = Prefetch::new(store, Reader::Background);
        transaction::prefetch(effects, &mut prefetch);
        prefetch.is_ready()
    }
}

impl Stores {
    /// Ends the reads of a store's cold leaves, and accounts for those that have moved.
    pub(super) fn settle(&mut self, id: &StoreId) {
        let Some(slot) = self.slots.get_mut(id) else {
            return;
        };
        slot.store
            .tables
            .iter_mut()
            .for_each(|table| table.settle(self.cold.keeps_loaded));
        let saved_bytes = slot.store.tables.iter().map(Tree::saved_bytes).sum();
        // Transient memory is uncharged only while it is resident.
        if slot.trim_limit.is_some() {
            self.accounts.measure(id, slot);
        }
        self.cold.saved_bytes = self.cold.saved_bytes + saved_bytes
            - std::mem::replace(&mut slot.saved_bytes, saved_bytes);
    }
}
