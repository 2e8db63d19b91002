//! The command table, and the commands that run on a shard.
//!
//! [`COMMANDS`] is the single declaration of each command: its name, arity, flags, key positions,
//! ACL categories and documentation. `COMMAND`, ACL checks, routing and completion all read it.
//!
//! Every handler depends only on the shard's state, the arguments and the call's `now`. It writes
//! exactly one reply and finishes validation before it changes anything.

pub mod bits;
pub mod blocking;
mod bloom;
pub mod cache;
pub mod change_rules;
pub mod changes;
mod cold_keys;
pub mod counters;
pub mod dump;
pub mod errors;
mod excerpt;
pub mod expire;
pub mod fused;
pub mod geo;
pub mod hash_expire;
pub mod hashes;
pub mod help;
pub mod hyperloglog;
mod increx;
pub mod introspect;
mod json;
pub mod keys;
pub mod lcs;
pub mod lists;
pub mod long_reply;
mod memcached;
mod missing_keys;
pub mod object;
pub mod properties;
mod reply_limit;
pub mod scan;
pub mod sets;
mod sinks;
pub mod sort;
pub mod sorted_sets;
pub mod spec;
pub mod streams;
pub mod strings;
mod suggestions;
pub mod syntax;
pub mod table;
#[cfg(test)]
pub(crate) mod test_support;
pub mod validate;

pub use introspect::keys_with_access;
pub use spec::{Category, Command, Flags, Handler, KeyAccess, Keys, Spread};
pub use table::{
    COMMAND_COUNT, COMMANDS, COMMANDS_BY_NUMBER, KeyIndices, Resolved, find, keys_of, resolve,
};

use crate::key::{Db, Key};
use crate::number;
use crate::shard::{HashedKey, KeyView, Kind, Shard};
use store::FeatureLevel;
use wire::{Args, Reply};

/// The maximum length of a string that a command may build, Redis's `proto-max-bulk-len`. It fits
/// in both a reply and a request.
pub const STRING_BYTES_MAX: usize = wire::Limits::OPEN.bulk_bytes_max;

/// The maximum sample size with repetition (a negative count), which the collection's size does not
/// bound.
pub const REPEATED_DRAWS_MAX: usize = 1 << 24;

/// How a command samples random elements.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Draw {
    /// Up to this many distinct elements.
    Different(usize),
    /// Exactly this many elements, possibly repeated.
    Repeated(usize),
}

/// Whether an argument is `keyword` in any case.
#[inline(always)]
fn is_keyword(argument: &[u8], keyword: &str) -> bool {
    // Clients mostly send the keyword as it is written here, and others mostly differ in length.
    argument.len() == keyword.len()
        && (argument == keyword.as_bytes() || argument.eq_ignore_ascii_case(keyword.as_bytes()))
}

/// The context of one command running on a shard.
pub struct Call<'a, 'r> {
    /// The arguments, starting with the command name. The arity has been checked.
    pub args: Args<'a>,
    /// The first key, already hashed for routing. Meaningless for commands without keys.
    pub key: Key<'a>,
    /// The connection's database.
    pub db: Db,
    /// The command's timestamp in Unix milliseconds.
    pub now: u64,
    /// The reply writer. Exactly one reply must be written.
    pub reply: Reply<'r>,
}

impl<'a> Call<'a, '_> {
    /// The key at argument `index`. Reuses the first key's hash and hashes any other key.
    #[inline]
    pub fn key_at(&self, shard: &Shard, index: usize) -> Key<'a> {
        let bytes = self.args.get(index);
        if std::ptr::eq(bytes, self.key.bytes) {
            self.key
        } else {
            shard.key(bytes)
        }
    }

    /// Like [`Call::key_at`], for a command that uses every `step`th argument as a key, in order.
    /// Prefetches a group of keys at a time.
    fn keys_in_order(&self, step: usize) -> impl FnMut(&Shard, usize) -> Key<'a> + use<'a> {
        const GROUP: usize = 16;
        let args = self.args;
        let db = self.db;
        let mut group = [HashedKey {
            hash: 0,
            slot: self.key.slot,
            db,
        }; GROUP];
        let mut nth = GROUP;
        move |shard, index| {
            if nth == GROUP {
                let keys = &mut group[..(args.len() - index).div_ceil(step).min(GROUP)];
                for (hashed, index) in keys.iter_mut().zip((index..).step_by(step)) {
                    let Key { hash, slot, .. } = shard.key(args.get(index));
                    *hashed = HashedKey { hash, slot, db };
                }
                if keys.len() > 1 {
                    shard.prefetch_keys(keys);
                }
                nth = 0;
            }
            nth += 1;
            Key {
                bytes: args.get(index),
                hash: group[nth - 1].hash,
                slot: group[nth - 1].slot,
            }
        }
    }

    /// Whether the argument at `index` equals `keyword`, ignoring case.
    #[inline]
    pub fn arg_is(&self, index: usize, keyword: &str) -> bool {
        is_keyword(self.args.get(index), keyword)
    }

    /// Parses the argument at `index` as an integer. Replies with an error and returns `None` on
    /// failure.
    #[inline]
    pub fn integer_at(&mut self, index: usize) -> Option<i64> {
        self.integer_at_or(index, errors::NOT_INTEGER)
    }

    /// Like [`Call::integer_at`], with a custom error message.
    #[inline]
    pub fn integer_at_or(&mut self, index: usize, error: &str) -> Option<i64> {
        let number = number::parse_i64(self.args.get(index));
        if number.is_none() {
            self.reply.error(error);
        }
        number
    }

    /// Like [`Call::integer_at`], for a 32-bit integer. `error` replaces both default messages: not
    /// an integer, and out of range.
    pub fn small_integer_at(&mut self, index: usize, error: Option<&str>) -> Option<i32> {
        let number = self.integer_at_or(index, error.unwrap_or(errors::NOT_INTEGER))?;
        let small = i32::try_from(number).ok();
        if small.is_none() {
            self.reply.error(error.unwrap_or(errors::NOT_INT32));
        }
        small
    }

    /// Parses the argument at `index` as a sample size. Replies with an error and returns `None` on
    /// failure.
    pub fn draw_at(&mut self, index: usize) -> Option<Draw> {
        let count = self.integer_at(index)?;
        match (
            usize::try_from(count),
            usize::try_from(count.unsigned_abs()),
        ) {
            (Ok(count), _) => Some(Draw::Different(count)),
            (Err(_), Ok(count)) if count <= REPEATED_DRAWS_MAX => Some(Draw::Repeated(count)),
            (Err(_), _) if count == i64::MIN => {
                self.reply.error(
                    "ERR value is out of range, value must between -9223372036854775807 and \
                     9223372036854775807",
                );
                None
            }
            (Err(_), _) => {
                self.reply.error("ERR value is out of range");
                None
            }
        }
    }

    /// Like [`Call::integer_at_or`], for an integer of at least `least`.
    pub fn integer_from_at(&mut self, index: usize, least: i64, error: &str) -> Option<i64> {
        let number = self.integer_at_or(index, error)?;
        if number < least {
            self.reply.error(error);
            return None;
        }
        Some(number)
    }

    /// Parses the argument at `index` as a float. Replies with `error` and returns `None` on
    /// failure.
    pub fn fraction_at(&mut self, index: usize, error: &str) -> Option<f64> {
        let number = number::parse_f64(self.args.get(index));
        if number.is_none() {
            self.reply.error(error);
        }
        number
    }

    /// Parses the argument at `index` as a database index. Replies with an error and returns `None`
    /// if it is invalid.
    pub fn db_at(&mut self, shard: &Shard, index: usize) -> Option<Db> {
        validate::db_index(self.args.get(index), shard.db_count())
            .inspect_err(|error| self.reply.error(error))
            .ok()
    }

    /// The database with this index, if it exists.
    pub fn db_of(shard: &Shard, number: i32) -> Option<Db> {
        u16::try_from(number)
            .ok()
            .filter(|number| *number < shard.db_count())
            .map(Db)
    }

    /// Whether the feature level in use lets `feature` be logged. Otherwise replies with an error.
    pub(crate) fn has_level(&mut self, shard: &Shard, needed: FeatureLevel, feature: &str) -> bool {
        // A logged command had its level. A member may replay it before it knows that level, or
        // while the data of an earlier release has yet to be raised.
        if shard.is_replaying() {
            return true;
        }
        let allowed = shard.feature_level().require(needed, feature);
        if let Err(error) = &allowed {
            self.reply
                .error(&format!("{} {}", error.code, error.message));
        }
        allowed.is_ok()
    }

    /// The value of a string record. Replies with an error and returns `None` for any other type.
    #[inline]
    pub(crate) fn string_of<'s>(&mut self, found: &KeyView<'s>) -> Option<&'s [u8]> {
        if found.is(Kind::String) {
            Some(found.value)
        } else {
            self.reply.error(errors::WRONG_TYPE);
            None
        }
    }
}
