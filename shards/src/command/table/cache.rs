//! Command table: fill leases.

use super::arguments::has_option;
use super::presets::{FAST_READ, NONDETERMINISTIC, OVERWRITE, READ, READ_UPDATE, UPDATE};
use super::row::{Group, Row};
use super::strings::setex_events;
use crate::command::blocking::Limit;
use crate::command::cache;
use crate::command::properties::{Attribute, Form};
use crate::command::spec::Handler::Shard;
use crate::command::spec::{Category, Flags, KeyAccess, KeyAccesses};
use crate::events::Events;
use crate::storage::record::Kind;
use store::FeatureLevel;
use wire::Args;

pub(super) const GROUP: Group = Group {
    name: "cache",
    categories: &[Category::String],
    rows: COMMANDS,
};

/// In alphabetical order. Leases are not logged, so taking or releasing one counts as a read.
const COMMANDS: &[Row] = &[
    Row::new("cache.get", -2, Shard(cache::get))
        .about("7.4.0", "O(1), and O(log n) in the leases for a miss")
        .flags(FAST_READ)
        .waits(Kind::String, Limit::Block)
        .minds_removal()
        .key(
            1,
            &[KeyAccess::RW, KeyAccess::Access, KeyAccess::VariableFlags],
        )
        .key_access(get_access)
        .attributes(&[Attribute::UsesFillLease])
        .tips(NONDETERMINISTIC)
        .docs(
            "key [LEASE milliseconds] [BLOCK milliseconds]",
            "Reads a string. If it is missing, one caller gets the lease to fill it.",
        ),
    Row::new("cache.release", 3, Shard(cache::release))
        .about("7.4.0", "O(log n) in the leases")
        .flags(FAST_READ)
        .key(1, UPDATE)
        .attributes(&[Attribute::UsesFillLease])
        .uses_value(|_| false)
        .docs(
            "key lease",
            "Gives up a fill lease, so that another client gets it.",
        ),
    Row::new("cache.set", -5, Shard(cache::set))
        .about("7.4.0", "O(log n) in the leases")
        .flags(&[Flags::WRITE, Flags::DENYOOM])
        .key(1, OVERWRITE)
        .writes(Form::Outcome, Events::Custom(setex_events))
        .level(FeatureLevel::V6)
        .attributes(&[Attribute::UsesFillLease])
        .uses_value(|_| false)
        .docs(
            "key value (EX seconds | PX milliseconds) [LEASE lease]",
            "Stores a string, unless a write has overtaken its fill lease.",
        ),
];

/// A lease keeps other clients from filling the key, so it needs write permission.
fn get_access(args: Args<'_>) -> KeyAccesses {
    let takes_lease = has_option(args, 2, &["lease"]);
    KeyAccesses::of(if takes_lease { READ_UPDATE } else { READ })
}
