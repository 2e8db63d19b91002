//! The writes that a namespace with links, counters or sinks refuses.

use super::changes::{other_db, written_keys};
use super::properties::{Action, Attribute, KeyspaceAction};
use super::{Category, Command, Flags, KeyAccess, Spread};
use crate::change_index::{Definition, Definitions, KEY_BYTES_MAX};
use crate::key::{Db, Key};
use crate::number::parse_u64;
use crate::shard::Shard;
use wire::Args;

/// Every write of a linked key sends its whole value, or its whole element.
const VALUE_BYTES_MAX: usize = 1 << 20;
/// A collection that merges by element must still fit a page, also after concurrent additions.
const COLLECTION_BYTES_MAX: usize = 32 << 20;

const ELEMENT_CATEGORIES: [Category; 4] = [
    Category::Hash,
    Category::Set,
    Category::Sortedset,
    Category::Geo,
];

const TOO_LARGE: &str = "is refused: a value in an active-active namespace is limited to 1 MiB";
const COLLECTION_TOO_LARGE: &str =
    "is refused: a hash, set or sorted set in an active-active namespace is limited to 32 MiB";
const KEY_TOO_LONG: &str = "is refused: a key with a link or sink is limited to 16 KiB";
const REPLACES_DATABASE: &str = "cannot merge between regions, and a namespace has links or \
    counters; delete its keys, or use REGION UNLINK and NOCOUNTERS";
const CANNOT_MERGE: &str =
    "cannot merge between regions, so it is not allowed in an active-active namespace";
const NOT_FOR_COUNTERS: &str = "cannot merge on a counter key; use INCR, INCRBY, DECR, DECRBY or \
    EXPIRE, which resets it with a time of 0";

/// Whether a command flushes or swaps `db`.
pub(super) fn replaces(command: &Command, args: Args<'_>, selected: Db, db: Db) -> bool {
    match command.properties.action {
        Action::Keyspace(KeyspaceAction::Flush) => db == selected,
        Action::Keyspace(KeyspaceAction::FlushAll) => true,
        Action::Keyspace(KeyspaceAction::Swap) => args
            .iter_from(1)
            .any(|arg| parse_u64(arg) == Some(db.0.into())),
        _ => false,
    }
}

/// The error reply for a write that the definitions forbid, whatever the data.
pub fn refusal(
    definitions: &Definitions,
    command: &Command,
    args: Args<'_>,
    db: Db,
) -> Option<Vec<u8>> {
    reason(definitions, command, args, db).map(|why| error(command, why))
}

fn error(command: &Command, why: &str) -> Vec<u8> {
    format!(
        "-ERR {} {why}\r\n",
        command.full_name.replace('|', " ").to_uppercase()
    )
    .into_bytes()
}

fn reason(
    definitions: &Definitions,
    command: &Command,
    args: Args<'_>,
    db: Db,
) -> Option<&'static str> {
    if command.spread == Spread::Everywhere {
        let replaces_merged = definitions
            .iter()
            .any(|(other, definition)| definition.merges() && replaces(command, args, db, *other));
        return replaces_merged.then_some(REPLACES_DATABASE);
    }
    if is_linked(definitions, db) {
        if command.flags.has_any(Flags::SERVICE | Flags::BLOCKING)
            || command.categories_own.has(Category::Stream)
            || command.categories_own.has(Category::Bloom)
        {
            return Some(CANNOT_MERGE);
        }
        // The first test saves a small request the loop.
        if args.size_bytes() > VALUE_BYTES_MAX
            && args.iter_from(1).any(|arg| arg.len() > VALUE_BYTES_MAX)
        {
            return Some(TOO_LARGE);
        }
    }

    // Finding the written keys allocates, and is needless unless an argument could be a refused
    // key.
    let may_refuse = |db: Db| {
        definitions.get(&db).is_some_and(|definition| {
            args.iter_from(1)
                .any(|arg| arg.len() > KEY_BYTES_MAX || definition.is_counter(arg))
        })
    };
    if !may_refuse(db) && !other_db(command, args).is_some_and(may_refuse) {
        return None;
    }
    let mut written = written_keys(command, args, db).into_iter();
    written.find_map(|(db, key)| reason_for_key(definitions.get(&db)?, command, key))
}

fn reason_for_key(definition: &Definition, command: &Command, key: &[u8]) -> Option<&'static str> {
    if !definition.covers(key) {
        return None;
    }
    if key.len() > KEY_BYTES_MAX {
        // Such a key may predate the link or sink, and can still be deleted.
        let may_create = command.flags.has_any(Flags::DENYOOM | Flags::MAY_GROW);
        return may_create.then_some(KEY_TOO_LONG);
    }
    let is_refused = definition.is_counter(key) && !command.properties.has(Attribute::ForCounters);
    is_refused.then_some(NOT_FOR_COUNTERS)
}

pub(super) fn is_linked(definitions: &Definitions, db: Db) -> bool {
    definitions
        .get(&db)
        .is_some_and(|definition| !definition.links.is_empty())
}

/// Whether a command would take a value beyond the limit. `old_bytes` gives its current size.
fn outgrows_limit(
    command: &Command,
    args: Args<'_>,
    bytes_max: usize,
    old_bytes: impl FnOnce() -> usize,
) -> bool {
    let properties = &command.properties;
    let padded_bytes = properties.padded_bytes(args);
    if padded_bytes > 0 {
        return padded_bytes > bytes_max as u64;
    }
    let key_spec = command.key_specs.iter().flatten().next();
    let overwrites = key_spec.is_some_and(|spec| spec.access.has(KeyAccess::OW))
        || (properties.replaces_value)(args);
    let added_bytes = || args.iter_from(2).map(<[u8]>::len).sum::<usize>();
    !overwrites && old_bytes() + added_bytes() > bytes_max
}

impl Shard {
    /// Like [`refusal`], and also checks the size of the value that a command may extend.
    pub fn change_refusal(
        &self,
        command: &Command,
        args: Args<'_>,
        db: Db,
        key: &Key<'_>,
        now: u64,
    ) -> Option<Vec<u8>> {
        let definitions = self.change_definitions();
        if let Some(refusal) = refusal(definitions, command, args, db) {
            return Some(refusal);
        }
        let is_limited = command.spread == Spread::Single
            && command.flags.has(Flags::DENYOOM)
            && is_linked(definitions, db);
        if !is_limited {
            return None;
        }
        let edits_elements = ELEMENT_CATEGORIES
            .iter()
            .any(|category| command.categories_own.has(*category));
        let (bytes_max, why) = if edits_elements && definitions[&db].merges_elements() {
            (COLLECTION_BYTES_MAX, COLLECTION_TOO_LARGE)
        } else {
            (VALUE_BYTES_MAX, TOO_LARGE)
        };
        outgrows_limit(command, args, bytes_max, || self.value_bytes(db, key, now))
            .then(|| error(command, why))
    }
}
