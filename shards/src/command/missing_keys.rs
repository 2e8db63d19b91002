//! Finds the keys that a command needs from a [read-through sink](crate::read_through).

use super::changes::{other_db, written_keys};
use super::properties::Attribute;
use super::{Command, Flags, keys_of, sort};
use crate::key::Db;
use crate::read_through::{Holder, Presence};
use crate::shard::Shard;
use wire::Args;

const SORT_PATTERN: &[u8] =
    b"-ERR a pattern of SORT must not match keys under a read-through prefix\r\n";
const TAGS: &[u8] = b"-ERR a key under a read-through prefix cannot have tags, because an \
    invalidation would not reach its row\r\n";

/// The keys that a request names, also in another database.
fn named_keys<'a>(
    command: &Command,
    args: Args<'a>,
    db: Db,
) -> impl Iterator<Item = (Db, &'a [u8])> {
    let is_of_keys = !command.flags.has(Flags::SERVICE);
    let named = keys_of(command, args).map(move |index| (db, args.get(index)));
    let targets = other_db(command, args).map(|_| written_keys(command, args, db));
    named
        .chain(targets.into_iter().flatten())
        .filter(move |_| is_of_keys)
}

/// The keys whose existence or value can affect a request.
fn needed_keys<'a>(
    command: &Command,
    args: Args<'a>,
    db: Db,
) -> impl Iterator<Item = (Db, &'a [u8])> {
    let needs_keys = (command.properties.needs_keys)(args);
    named_keys(command, args, db).filter(move |_| needs_keys)
}

impl Shard {
    /// A cheap test that is true whenever [`Shard::require_keys`] would make a request wait.
    #[inline(never)]
    pub fn may_need_loads(&self, command: &Command, args: Args<'_>, db: Db) -> bool {
        needed_keys(command, args, db).any(|(db, key)| self.may_need_load(db, key))
    }

    /// Starts all loads that a request needs, so that they overlap.
    pub fn require_keys(
        &mut self,
        command: &Command,
        args: Args<'_>,
        db: Db,
        now: u64,
    ) -> Presence {
        if let Some(error) = self.read_through_refusal(command, args, db) {
            return Presence::Failed(error);
        }
        let presences =
            needed_keys(command, args, db).map(|(db, key)| self.require_key(db, key, now));
        presences.max().unwrap_or(Presence::Known)
    }

    /// Those of a request's keys that are not known. Starts their loads.
    pub fn unknown_keys<'a>(
        &mut self,
        command: &Command,
        args: Args<'a>,
        db: Db,
        now: u64,
    ) -> Vec<(Db, &'a [u8])> {
        needed_keys(command, args, db)
            .filter(|(db, key)| self.require_key(*db, key, now) != Presence::Known)
            .collect()
    }

    /// Pins those of a request's keys that are known.
    pub fn pin_keys(
        &mut self,
        holder: Holder,
        command: &Command,
        args: Args<'_>,
        db: Db,
        now: u64,
    ) {
        for (db, key) in needed_keys(command, args, db) {
            if self.require_key(db, key, now) == Presence::Known {
                self.pin_key(holder, db, key);
            }
        }
    }

    /// The error for a request that could overlook a row.
    fn read_through_refusal(
        &self,
        command: &Command,
        args: Args<'_>,
        db: Db,
    ) -> Option<&'static [u8]> {
        if !self.fences().is_empty() && !command.properties.has(Attribute::PassesFences) {
            let error =
                named_keys(command, args, db).find_map(|(db, key)| self.fence_error(db, key));
            if error.is_some() {
                return error;
            }
        }
        if command.flags.has(Flags::TOUCHES_ARBITRARY_KEYS) && sort::names_by_pattern(args) {
            let may_match = |pattern: &[u8]| {
                let star = pattern.iter().position(|byte| *byte == b'*');
                star.is_some_and(|star| self.has_rows_under(db, &pattern[..star]))
            };
            return args.iter_from(2).any(may_match).then_some(SORT_PATTERN);
        }
        let is_tagged = (command.properties.sets_tags)(args) && self.has_source(db, args.get(1));
        is_tagged.then_some(TAGS)
    }
}
