//! Logs a `RENAME` or `COPY` between partitions without its value; see
//! [`shards::replay::reference`].

use super::WalBuffer;
use base::fault_injection::{Bug, is_injected};
use config::durability::Level;
use shards::command::changes::{ChangeRecord, other_db};
use shards::command::properties::Transfer;
use shards::replay::reference::Reference;
use shards::wal::{Body, Words};
use shards::{Db, Key, Shard};
use wire::{Args, Span};

/// A smaller value is logged whole. That takes under 100 µs, and keeps replay independent of other
/// cores.
const REFERENCE_BYTES_MIN: usize = 64 * 1024;

impl WalBuffer {
    /// Sets whether this core has joined a snapshot and has yet to write some partition.
    pub(crate) fn set_snapshotting(&mut self, is_snapshotting: bool) {
        self.is_snapshotting = is_snapshotting;
    }

    /// Whether this WAL can have an entry of a reference to a value of this size.
    ///
    /// Replay needs both entries or neither. A snapshot could include only one of the partitions,
    /// and the members of a replica set take their own snapshots at any time.
    pub fn accepts_reference(&self, db: Db, value_bytes: usize) -> bool {
        let may_be_separated = self.is_snapshotting && !is_injected(Bug::ReferenceAcrossSnapshot);
        let is_replayable = self.on && self.policy.level(db) != Level::None && !self.has_gap(db);
        value_bytes >= REFERENCE_BYTES_MIN && is_replayable && !self.is_raft && !may_be_separated
    }

    /// Logs the entry of a reference for the partition of `key`, which is its source or its target.
    /// Both must be in one group, or in the parts of one cross-shard write.
    pub fn log_reference(&mut self, db: Db, reference: Reference<'_>, key: &Key<'_>, now: u64) {
        assert!(self.group.is_some(), "an entry alone cannot be replayed");
        let mut bytes = Vec::new();
        let spans = reference.arguments().map(|argument| {
            let start = bytes.len() as u32;
            bytes.extend_from_slice(argument);
            Span {
                start,
                len: argument.len() as u32,
            }
        });
        let mut encoded = Vec::new();
        let body = Body::Command(Words::write(Args::new(&bytes, &spans), &mut encoded));
        self.append(key.partition().0, db, now, body, false);
        self.note_key(key);
    }

    /// Logs a command on this shard's keys as a reference, if possible. Returns whether it did.
    pub(super) fn record_reference(&mut self, shard: &Shard, change: &ChangeRecord<'_>) -> bool {
        let is_move = match change.command.properties.transfer {
            Transfer::Rename => true,
            Transfer::Copy => false,
            _ => return false,
        };
        let keys = [1, 2].map(|index| shard.key(change.args.get(index)));
        let [source, target] = &keys;
        let is_within_db = other_db(change.command, change.args).is_none_or(|db| db == change.db);
        let value_bytes = shard.value_bytes(change.db, target, change.now);
        if !is_within_db || !self.accepts_reference(change.db, value_bytes) {
            return false;
        }
        let reference = Reference {
            source: source.bytes,
            target: target.bytes,
            is_move,
        };
        let has_begun_group = self.join_group();
        for key in &keys {
            self.log_reference(change.db, reference, key, change.now);
        }
        if has_begun_group {
            self.end_group();
        }
        true
    }
}
