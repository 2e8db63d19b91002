//! Sizes a write, so that `shard/headroom` can admit it. A new collection gets its typical size.
//! Other sizes are lower bounds, so that a write which fits is not refused.
//!
//! Most writes are sized by their arguments before they run. A handler that computes or copies a
//! value asks just before it stores that.

pub use crate::shard::headroom::{
    HeadroomLedger, Limits, SMALL_WRITE_BYTES_MAX, SPILLED_WRITE_BYTES_MAX, Scope,
    UNCHECKED_BYTES_MAX, error_reply,
};

use crate::collection::pack::Pack;
use crate::command::properties::Attribute;
use crate::command::{
    Call, Category, Command, Flags, Handler, KeyAccess, STRING_BYTES_MAX, keys_of,
};
use crate::key::{Db, Key};
use crate::keyspace::ENTRY_BYTES;
use crate::shard::headroom::{Growth, ORDER_ENTRY_BYTES, index_bytes};
use crate::shard::{Kind, Shard};
use crate::value::{Type, json};
use std::collections::BTreeMap;
use std::ops::Range;
use wire::Args;

/// The least by which the record of an element exceeds its packed form.
const HEADER_BYTES: usize = 4;
/// What an element typically wastes in its allocation and in its table.
const SLACK_BYTES: usize = 6;
/// With fewer elements, a collection may be packed.
const LARGE_LEN_MIN: usize = 512;

/// A request that is about to run.
#[derive(Clone, Copy)]
pub struct Write<'a> {
    pub command: &'a Command,
    pub args: Args<'a>,
    pub db: Db,
}

impl Write<'_> {
    fn stores_arguments(&self) -> bool {
        let Command {
            flags,
            handler,
            categories_own,
            ..
        } = self.command;
        flags.has(Flags::DENYOOM)
            && !flags.has_any(Flags::AMPLIFIES | Flags::SERVICE)
            && matches!(handler, Handler::Shard(_))
            && !categories_own.has(Category::Hyperloglog)
    }

    /// The memory that the arguments at `indexes` take as a key's value. Small elements take
    /// several times their length.
    fn value_bytes(&self, indexes: Range<usize>) -> usize {
        let argument_bytes = indexes
            .clone()
            .map(|index| self.args.get(index).len())
            .sum();
        let layouts = [
            (Category::Set, Kind::Set, 1),
            (Category::Hash, Kind::Hash, 2),
            (Category::Sortedset, Kind::SortedSet, 2),
            (Category::Geo, Kind::SortedSet, 3),
        ];
        let layout = layouts
            .into_iter()
            .find(|(category, ..)| self.command.categories_own.has(*category));
        let Some((_, kind, arguments_per_element)) = layout else {
            return argument_bytes;
        };
        let len = indexes.len() / arguments_per_element;
        if len < LARGE_LEN_MIN {
            return argument_bytes;
        }
        if kind != Kind::SortedSet {
            return collection_bytes(kind, len, argument_bytes);
        }
        // The member is an element's last argument. The others become its score.
        let member_bytes: usize = indexes
            .rev()
            .step_by(arguments_per_element)
            .map(|index| self.args.get(index).len())
            .sum();
        collection_bytes(kind, len, member_bytes + len * size_of::<f64>())
    }

    fn may_delete(&self) -> bool {
        self.command.flags.has(Flags::WRITE)
            && !self.command.flags.has_any(Flags::DENYOOM | Flags::MAY_GROW)
    }

    /// Whether it keeps all of the old value. A set may already have the members that are inserted.
    fn appends(&self) -> bool {
        let inserts = self
            .command
            .key_specs
            .iter()
            .flatten()
            .all(|spec| spec.access.has(KeyAccess::Insert));
        self.command.properties.has(Attribute::Appends)
            || (inserts && self.command.categories_own.has(Category::List))
    }
}

impl Shard {
    /// Admits this shard's part of a command or transaction by its arguments. Commands with
    /// [`Flags::AMPLIFIES`] are left out.
    ///
    /// # Errors
    /// The reply, if it does not fit.
    pub fn admit_arguments(&mut self, writes: &[Write<'_>], now: u64) -> Result<(), &'static [u8]> {
        let Some(partitions) = self.admitted_partitions() else {
            return Ok(());
        };
        let write_bytes: usize = writes.iter().map(|write| write.args.size_bytes()).sum();
        // A transaction may make room for itself, also on other shards.
        if (write_bytes <= SMALL_WRITE_BYTES_MAX && !self.has_bounds())
            || writes.iter().any(Write::may_delete)
        {
            return Ok(());
        }
        let mut keys: BTreeMap<(Db, &[u8]), Growth> = BTreeMap::new();
        for write in writes.iter().filter(|write| write.stores_arguments()) {
            let Write { command, args, db } = *write;
            let mut positions = keys_of(command, args).peekable();
            while let Some(position) = positions.next() {
                let key = self.key(args.get(position));
                if !partitions.contains(&key.partition().0) {
                    continue;
                }
                let end = positions.peek().copied().unwrap_or(args.len());
                let value_bytes = write.value_bytes(position + 1..end);
                let key_bytes = key.bytes.len() + HEADER_BYTES + ENTRY_BYTES;
                let growth = keys.entry((db, key.bytes)).or_insert_with(|| {
                    let old_bytes = self.memory_of(db, &key, now);
                    Growth {
                        old_bytes,
                        new_bytes: old_bytes,
                    }
                });
                // Any other write may replace all that the key holds.
                growth.new_bytes = value_bytes
                    + if write.appends() {
                        growth.new_bytes.max(key_bytes)
                    } else {
                        key_bytes
                    };
            }
        }
        let mut totals: BTreeMap<Db, Growth> = BTreeMap::new();
        for ((db, _), growth) in keys {
            let total = totals.entry(db).or_default();
            total.old_bytes += growth.old_bytes;
            total.new_bytes += growth.new_bytes;
        }
        totals
            .into_iter()
            .try_for_each(|(db, growth)| self.claim(&[Some(db), None], db, growth, write_bytes))
    }

    /// Admits a command with [`Flags::AMPLIFIES`] by the string that it pads or the JSON values
    /// that it writes.
    ///
    /// # Errors
    /// The reply, if it does not fit.
    pub fn admit_amplified(
        &mut self,
        Write { command, args, db }: Write<'_>,
        now: u64,
    ) -> Result<(), &'static [u8]> {
        let properties = &command.properties;
        let mut new_bytes = properties.padded_bytes(args) as usize;
        if let Some(copied_bytes) = properties.copied_bytes {
            // Counting the copies evaluates a path a second time, which is needed only if a
            // document might not fit.
            let is_tight = self.headroom_bytes(Some(db)) < json::SIZE_MAX;
            new_bytes = args.size_bytes().max(if is_tight {
                copied_bytes(self, args, db, now) as usize
            } else {
                0
            });
        }
        // The handler has an error of its own for a value beyond the largest size.
        if new_bytes <= UNCHECKED_BYTES_MAX || new_bytes > STRING_BYTES_MAX {
            return Ok(());
        }
        let old_bytes = keys_of(command, args)
            .map(|index| self.memory_of(db, &self.key(args.get(index)), now))
            .sum();
        let growth = Growth {
            old_bytes,
            new_bytes,
        };
        self.claim(&[Some(db), None], db, growth, growth.bytes())
    }
}

impl Call<'_, '_> {
    /// Whether a value of `new_bytes` may replace `target`. Otherwise replies with an error.
    pub(crate) fn may_store(
        &mut self,
        shard: &mut Shard,
        db: Db,
        target: &Key<'_>,
        new_bytes: usize,
    ) -> bool {
        if new_bytes <= UNCHECKED_BYTES_MAX {
            return true;
        }
        let growth = Growth {
            old_bytes: shard.memory_of(db, target, self.now),
            new_bytes,
        };
        shard
            .claim(&[Some(db), None], db, growth, growth.bytes())
            .inspect_err(|error| self.reply.raw(error))
            .is_ok()
    }

    /// Like [`Call::may_store`], for a sorted set in the request's database.
    pub(crate) fn may_store_scored(
        &mut self,
        shard: &mut Shard,
        target: &Key<'_>,
        scored: &[(&[u8], f64)],
    ) -> bool {
        let bytes = scored
            .iter()
            .map(|(member, score)| member.len() + size_of_val(score))
            .sum();
        self.may_store(
            shard,
            self.db,
            target,
            collection_bytes(Kind::SortedSet, scored.len(), bytes),
        )
    }

    /// Like [`Call::may_store`], for moving the request's key to `db`. That adds nothing to the
    /// server.
    pub(crate) fn may_move(&mut self, shard: &mut Shard, db: Db) -> bool {
        let growth = Growth {
            old_bytes: 0,
            new_bytes: shard.memory_of(self.db, &self.key, self.now),
        };
        shard
            .claim(&[Some(db)], db, growth, growth.bytes())
            .inspect_err(|error| self.reply.raw(error))
            .is_ok()
    }
}

/// The memory of a large collection whose `len` elements take `packed_bytes` when they are packed.
pub(crate) fn collection_bytes(kind: Kind, len: usize, packed_bytes: usize) -> usize {
    // The nodes of a B+tree are about two thirds full.
    let order_slack_bytes = if kind == Kind::SortedSet {
        ORDER_ENTRY_BYTES / 2
    } else {
        0
    };
    packed_bytes + len * (HEADER_BYTES + SLACK_BYTES + index_bytes(kind) + order_slack_bytes)
}

/// The memory of a validated packed value once it is stored.
pub(crate) fn packed_bytes(value_type: Type, packed: &[u8]) -> usize {
    let kind = [Kind::Hash, Kind::Set, Kind::SortedSet]
        .into_iter()
        .find(|kind| Type::of_kind(*kind) == value_type);
    kind.map_or(packed.len(), |kind| {
        collection_bytes(kind, Pack::trusted(packed).len(), packed.len())
    })
}
