//! Decides for each write of the source whether to replay it, or to copy its keys again.
//!
//! A replay is right only if the target has the same values that the source had, and if one stream
//! orders all writes of the key. Where that is not certain, the key becomes *pending*: its commands
//! are dropped, and it is copied whole until a copy is known to be newer than all of them.

use crate::ToolError;
use crate::import::Import;
use crate::import::commands::{Replay, keys_of_args, other_databases};
use shards::Slot;
use std::collections::{BTreeMap, HashSet};
use wire::Args;
use wire::number::parse_u64;
use wire::slot::SLOT_COUNT;

/// With more pending keys than this, they are forgotten and a comparison finds them instead.
const PENDING_KEYS_MAX: usize = 500_000;
const PENDING_BYTES_MAX: usize = 64 << 20;

/// The keys of each database.
pub(super) type KeySets = BTreeMap<u32, HashSet<Vec<u8>>>;

/// Which primary's stream may be replayed for a slot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct SlotState {
    /// The primary's index.
    owner: Option<usize>,
    /// Another primary has written to the slot, so it is being moved.
    is_moving: bool,
}

/// What the target may lack.
#[derive(Default)]
pub(super) struct Changes {
    /// Empty if the source has one stream for all keys.
    slots: Vec<SlotState>,
    /// Pending keys that have changed since they were last copied.
    stale: KeySets,
    stale_count: usize,
    stale_bytes: usize,
    /// Pending keys that have been copied, and not named by a command since.
    copied: KeySets,
    /// The keys under comparison that no command has named since they were read from the source.
    pub(super) unchanged: HashSet<Vec<u8>>,
    /// Unknown keys may differ, so all must be compared and corrected.
    pub(super) needs_repair: bool,
    /// The source has flushed keys without the target doing so.
    pub(super) has_flushed: bool,
    /// The bytes of all snapshots and commands, for the progress display.
    pub(super) received_bytes: u64,
    /// Grows with every write that the source reports, even to keys that a filter leaves out.
    pub(super) write_count: u64,
}

impl Changes {
    /// Takes over the owners of a layout. All streams must have been applied up to a time after it
    /// was read, so that a former owner has no more writes for its slots.
    pub(super) fn set_owners(&mut self, owner_of: impl Fn(Slot) -> Option<usize>) {
        self.slots.resize(SLOT_COUNT.into(), SlotState::default());
        for (slot, state) in (0..).map(Slot).zip(&mut self.slots) {
            let owner = owner_of(slot);
            // Until its owner changes, a moving slot may yet be emptied on the old one.
            if owner != state.owner {
                *state = SlotState {
                    owner,
                    is_moving: false,
                };
            }
        }
    }

    pub(super) fn owner(&self, slot: Slot) -> Option<usize> {
        let state = self.slots.get(usize::from(slot.0));
        state.map_or(Some(0), |state| state.owner)
    }

    /// Whether the target can take a write to `key` from this primary's snapshot or stream.
    pub(super) fn admits(
        &mut self,
        primary: usize,
        db: u32,
        key: &[u8],
        is_deletion: bool,
    ) -> bool {
        if !self.slots.is_empty() {
            let state = &mut self.slots[usize::from(Slot::of(key).0)];
            let is_owner = state.owner == Some(primary);
            // After a move, the former owner deletes its copies.
            state.is_moving |= !is_owner && !is_deletion;
            if !is_owner || state.is_moving {
                return false;
            }
        }
        !self.is_pending(db, key)
    }

    pub(super) fn is_pending(&self, db: u32, key: &[u8]) -> bool {
        let has_key = |sets: &KeySets| sets.get(&db).is_some_and(|keys| keys.contains(key));
        has_key(&self.stale) || has_key(&self.copied)
    }

    pub(super) fn has_pending(&self) -> bool {
        self.stale_count > 0 || !self.copied.is_empty()
    }

    pub(super) fn stale_count(&self) -> usize {
        self.stale_count
    }

    pub(super) fn mark_stale(&mut self, db: u32, key: &[u8]) {
        self.unchanged.remove(key);
        if let Some(copied) = self.copied.get_mut(&db) {
            copied.remove(key);
        }
        let stale = self.stale.entry(db).or_default();
        if stale.contains(key) {
            return;
        }
        stale.insert(key.to_vec());
        self.stale_count += 1;
        self.stale_bytes += key.len();
        if self.stale_count > PENDING_KEYS_MAX || self.stale_bytes > PENDING_BYTES_MAX {
            self.take_stale();
            self.needs_repair = true;
        }
    }

    fn take_stale(&mut self) -> KeySets {
        self.stale_count = 0;
        self.stale_bytes = 0;
        std::mem::take(&mut self.stale)
    }

    /// Returns the keys to copy now. A command that names one from here on makes it stale again.
    pub(super) fn begin_copies(&mut self) -> KeySets {
        let keys = self.take_stale();
        for (db, keys) in &keys {
            self.copied
                .entry(*db)
                .or_default()
                .extend(keys.iter().cloned());
        }
        keys
    }

    /// Call it once all streams have been applied up to a time after the copies. The commands that
    /// follow are then newer than they are.
    pub(super) fn release_copied(&mut self) {
        self.copied.clear();
    }

    /// Handles a change of unknown keys.
    pub(super) fn note_flush(&mut self) {
        self.unchanged.clear();
        self.has_flushed = true;
        self.needs_repair = true;
    }
}

/// Applies one primary's stream.
pub(super) struct Applier<'a> {
    pub(super) import: &'a mut Import,
    pub(super) changes: &'a mut Changes,
    pub(super) primary: usize,
}

impl Applier<'_> {
    pub(super) fn note_received(&mut self, bytes: usize) {
        self.changes.received_bytes += bytes as u64;
        self.import.count_item(self.changes.received_bytes);
    }

    /// Waits for the target's replies.
    pub(super) fn drain(&mut self) -> Result<(), ToolError> {
        self.import
            .pipeline
            .drain(&mut self.import.position.tally)?;
        self.collect_doubts();
        Ok(())
    }

    fn collect_doubts(&mut self) {
        for (db, key) in self.import.pipeline.take_doubts() {
            self.changes.mark_stale(db, &key);
        }
    }

    fn write_without_keys(&mut self, db: u32, args: Args<'_>) -> Result<(), ToolError> {
        let name = args.get(0).to_ascii_uppercase();
        if matches!(&name[..], b"FLUSHALL" | b"FLUSHDB" | b"SWAPDB") {
            self.changes.unchanged.clear();
            let affects_part = !self.changes.slots.is_empty() || self.import.filter.is_set();
            // Pending keys would be looked for in the wrong database.
            let moves_pending = name == b"SWAPDB" && self.changes.has_pending();
            if affects_part || moves_pending {
                self.changes.note_flush();
                return Ok(());
            }
        }
        self.import.replay(db, args, None)
    }
}

impl Replay for Applier<'_> {
    fn write(&mut self, db: u32, args: Args<'_>) -> Result<(), ToolError> {
        self.collect_doubts();
        self.changes.write_count += 1;
        self.import.note_databases(args);
        let keys = keys_of_args(args);
        if keys.is_empty() {
            return self.write_without_keys(db, args);
        }
        let is = |name: &str| args.get(0).eq_ignore_ascii_case(name.as_bytes());
        let is_deletion = is("DEL") || is("UNLINK");
        let destinations = other_databases(args);
        // `SORT` may read keys that it does not name.
        let mut is_replayable =
            !is("SORT") && self.import.pipeline.layout().accepts_together(&keys);
        for key in &keys {
            if !self.changes.unchanged.is_empty() {
                self.changes.unchanged.remove(*key);
            }
            is_replayable &= self.import.filter.includes(key)
                && self.changes.admits(self.primary, db, key, is_deletion);
        }
        // Keys in doubt are known only in the selected database.
        if is_replayable && destinations.is_empty() {
            return self.import.replay(db, args, Some(keys[0]));
        }
        for key in keys.iter().filter(|key| self.import.filter.includes(key)) {
            for db in destinations.iter().chain([&db]) {
                self.changes.mark_stale(*db, key);
            }
        }
        Ok(())
    }

    fn define(&mut self, db: u32, command: &[&[u8]]) -> Result<(), ToolError> {
        // Each primary of a cluster propagates the same changes, but at its own pace.
        if self.changes.owner(Slot(0)) != Some(self.primary) {
            return Ok(());
        }
        self.import.change_definition(db, command)
    }

    fn skip(&mut self, db: u32, args: Args<'_>, reason: &str) {
        let words: Vec<Vec<u8>> = args
            .iter_from(0)
            .take(4)
            .map(<[u8]>::to_ascii_uppercase)
            .collect();
        let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
        match words[..] {
            // These mark the steps of a move, whose keys arrive as ordinary writes.
            [b"CLUSTER", b"SYNCSLOTS", ..] | [b"_FT._RESTOREIFNX" | b"FT._RESTOREIFNX", ..] => {}
            // A former owner drops its copies, unless a client has flushed the slots.
            [b"TRIMSLOTS", b"RANGES", _count, first] => {
                let first = parse_u64(first).and_then(|slot| self.changes.slots.get(slot as usize));
                if first.is_none_or(|state| state.owner == Some(self.primary) && !state.is_moving) {
                    self.changes.note_flush();
                }
            }
            [b"CLUSTER", b"FLUSHSLOT", ..] | [b"SFLUSH", ..] => self.changes.note_flush(),
            _ => self
                .import
                .skip_command(args, &format!("database {db}"), reason),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_moving_slot_is_not_replayed_until_its_owner_changes() {
        let mut changes = Changes::default();
        changes.set_owners(|_| Some(0));
        assert!(changes.admits(0, 0, b"{a}1", false));
        assert!(!changes.admits(1, 0, b"{a}2", false));
        changes.set_owners(|_| Some(0));
        assert!(!changes.admits(0, 0, b"{a}1", true), "it may have moved");
        assert!(changes.admits(0, 0, b"{b}", false));
        changes.set_owners(|_| Some(1));
        assert!(
            !changes.admits(0, 0, b"{a}1", true),
            "an old copy is deleted"
        );
        assert!(changes.admits(1, 0, b"{a}1", false));
    }

    #[test]
    fn a_key_stays_pending_until_no_command_follows_its_copy() {
        let mut changes = Changes::default();
        changes.mark_stale(0, b"quiet");
        changes.mark_stale(0, b"busy");
        assert_eq!(changes.begin_copies()[&0].len(), 2);
        assert!(!changes.admits(0, 0, b"busy", false));
        changes.mark_stale(0, b"busy");
        changes.release_copied();
        assert!(changes.admits(0, 0, b"quiet", false) && changes.admits(0, 3, b"busy", false));
        assert!(!changes.admits(0, 0, b"busy", false));
    }
}
