//! Replays a `RENAME` or `COPY` that was logged without its value.
//!
//! Such a command has an entry in each of its two partitions, which different shards may replay.
//! The source's entry [gives](Shard::give) the value, and the target's [takes](Shard::take) it.

use super::lost;
use crate::key::{Db, PartitionId};
use crate::shard::{Shard, ShardConfig};
use crate::wal::{Body, Entry, LogError, refused};
use wire::slot::Slot;

/// A command whose two keys are in different partitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reference<'a> {
    pub source: &'a [u8],
    pub target: &'a [u8],
    /// Whether the source is deleted.
    pub is_move: bool,
}

impl<'a> Reference<'a> {
    /// The command of an entry that is one half of a reference.
    #[inline]
    pub fn of(entry: &Entry<'a>) -> Option<Reference<'a>> {
        let Body::Command(arguments) = entry.body else {
            return None;
        };
        if arguments.len() != 3 {
            return None;
        }
        let mut arguments = arguments.iter();
        let is_move = match arguments.next()? {
            b"RENAME" => true,
            b"COPY" => false,
            _ => return None,
        };
        let reference = Reference {
            source: arguments.next()?,
            target: arguments.next()?,
            is_move,
        };
        let [source, target] = reference.partitions();
        let is_half = source != target && [source.0, target.0].contains(&entry.partition);
        is_half.then_some(reference)
    }

    /// The arguments of both entries.
    pub fn arguments(&self) -> [&'a [u8]; 3] {
        let name: &[u8] = if self.is_move { b"RENAME" } else { b"COPY" };
        [name, self.source, self.target]
    }

    /// The partitions of the source and the target.
    pub fn partitions(&self) -> [PartitionId; 2] {
        [self.source, self.target].map(|key| PartitionId::of(Slot::of(key)))
    }
}

/// A value on its way from a reference's source to its target.
pub struct Handover(Content);

enum Content {
    /// A shard with only the source key, because that can hold any value without copying it.
    Value(Box<Shard>),
    Missing,
    /// The value was cold and is unreadable.
    Lost,
}

impl Handover {
    /// Stands for a source that does not exist.
    pub fn missing() -> Handover {
        Handover(Content::Missing)
    }
}

impl Shard {
    /// Replays the entry in a reference's source partition.
    ///
    /// # Errors
    /// If the entry names an unknown database.
    pub fn give(
        &mut self,
        entry: &Entry<'_>,
        reference: Reference<'_>,
    ) -> Result<Handover, LogError> {
        self.check_db(entry)?;
        self.limit_cold_copies();
        let db = entry.db;
        let now = entry.clock_ms;
        if lost::is_lost(self, db, reference.source, now) {
            if reference.is_move {
                lost::forget(self, db, reference.source);
            }
            return Ok(Handover(Content::Lost));
        }
        let source = self.key(reference.source);
        if self.peek_metadata(db, &source, now).is_none() {
            return Ok(Handover::missing());
        }
        let mut holder = Box::new(Shard::new(ShardConfig {
            key_seed: *self.key_seed(),
            chance_seed: 0,
            db_count: 1,
        }));
        holder.set_pack_limits(*self.pack_limits());
        // It never needs a huge page.
        holder.fit_to_limit(0, 0);
        let keys = [(db, source), (Db(0), source)];
        holder.carry_with_ttl(self, keys, reference.is_move, now);
        if reference.is_move {
            self.delete(db, &source, now);
        }
        Ok(Handover(Content::Value(holder)))
    }

    /// Replays the entry in a reference's target partition. The inner error is that of a source
    /// that did not exist, and the target is then deleted.
    ///
    /// # Errors
    /// If the entry names an unknown database.
    pub fn take(
        &mut self,
        entry: &Entry<'_>,
        reference: Reference<'_>,
        handover: Handover,
    ) -> Result<Result<(), String>, LogError> {
        self.check_db(entry)?;
        let db = entry.db;
        let now = entry.clock_ms;
        let target = self.key(reference.target);
        lost::forget(self, db, reference.target);
        match handover.0 {
            Content::Value(mut holder) => {
                let keys = [(Db(0), self.key(reference.source)), (db, target)];
                if holder.peek_metadata(Db(0), &keys[0].1, now).is_none() {
                    return Err(refused("the two entries of a rename or copy do not match"));
                }
                self.carry_with_ttl(&mut holder, keys, true, now);
            }
            Content::Lost => lost::lose(self, db, reference.target, None, now),
            Content::Missing => {
                self.delete(db, &target, now);
                return Ok(Err("the source of a rename or copy does not exist".into()));
            }
        }
        Ok(Ok(()))
    }
}
