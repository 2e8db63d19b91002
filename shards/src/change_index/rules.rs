//! The writes that a namespace with links, counters or sinks refuses.

use super::{Definition, Definitions, KEY_BYTES_MAX};
use crate::command::changes::{other_db, written_keys};
use crate::command::properties::{Action, Attribute, KeyspaceAction};
use crate::command::{Category, Command, Flags, KeyAccess, Spread};
use crate::key::{Db, Key};
use crate::number::parse_u64;
use crate::shard::Shard;
use wire::Args;

/// Every write of a linked key sends its whole value.
const VALUE_BYTES_MAX: usize = 1 << 20;

/// The databases that a flush or swap replaces.
pub(super) fn replaces(command: &Command, args: Args<'_>, selected: Db, db: Db) -> bool {
    match command.properties().action {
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

const TOO_LARGE: &str = "is refused: a value in an active-active namespace is limited to 1 MiB";

fn reason(
    definitions: &Definitions,
    command: &Command,
    args: Args<'_>,
    db: Db,
) -> Option<&'static str> {
    if command.spread == Spread::Everywhere {
        return (definitions.iter().any(|(other, definition)| {
            definition.merges() && replaces(command, args, db, *other)
        }))
        .then_some(
            "cannot merge between regions, and a namespace has links or counters; delete its keys, \
             or use REGION UNLINK and NOCOUNTERS",
        );
    }
    let own = definitions.get(&db);
    if own.is_some_and(|definition| !definition.links.is_empty()) {
        if command.flags.has_any(Flags::SERVICE | Flags::BLOCKING)
            || command.categories_own.has(Category::Stream)
        {
            return Some(
                "cannot merge between regions, so it is not allowed in an active-active namespace",
            );
        }
        if args.size_bytes() > VALUE_BYTES_MAX
            && args.iter_from(1).any(|arg| arg.len() > VALUE_BYTES_MAX)
        {
            return Some(TOO_LARGE);
        }
    }
    let may_refuse = |definition: &Definition| {
        args.iter_from(1)
            .any(|arg| arg.len() > KEY_BYTES_MAX || definition.is_counter(arg))
    };
    if !own
        .into_iter()
        .chain(other_db(command, args).and_then(|db| definitions.get(&db)))
        .any(|definition| may_refuse(definition))
    {
        return None;
    }
    written_keys(command, args, db)
        .into_iter()
        .find_map(|(db, key)| {
            let definition = definitions
                .get(&db)
                .filter(|definition| definition.covers(key))?;
            if key.len() > KEY_BYTES_MAX {
                let may_create = command.flags.has_any(Flags::DENYOOM | Flags::MAY_GROW);
                return may_create
                    .then_some("is refused: a key with a link or sink is limited to 16 KiB");
            }
            (definition.is_counter(key) && !command.properties().has(Attribute::ForCounters))
                .then_some(
                    "cannot merge on a counter key; use INCR, INCRBY, DECR, DECRBY or EXPIRE, \
                     which resets it with a time of 0",
                )
        })
}

impl Shard {
    /// Like [`refusal`], and also checks the size of the value that a command may extend.
    #[doc(hidden)]
    pub fn change_refusal(
        &self,
        command: &Command,
        args: Args<'_>,
        db: Db,
        key: &Key<'_>,
        now: u64,
    ) -> Option<Vec<u8>> {
        let definitions = &self.change_index.definitions;
        let outgrows = || {
            let (properties, spec) = (
                command.properties(),
                command.key_specs.iter().flatten().next(),
            );
            let overwrites = spec.is_some_and(|spec| spec.access.has(KeyAccess::OW))
                || (properties.replaces_value)(args);
            let added: usize = args.iter_from(2).map(<[u8]>::len).sum();
            match properties.padded_bytes(args) {
                0 => !overwrites && self.value_bytes(db, key, now) + added > VALUE_BYTES_MAX,
                padded => padded > VALUE_BYTES_MAX as u64,
            }
        };
        let is_limited = command.spread == Spread::Single
            && command.flags.has(Flags::DENYOOM)
            && definitions
                .get(&db)
                .is_some_and(|definition| !definition.links.is_empty());
        reason(definitions, command, args, db)
            .or_else(|| (is_limited && outgrows()).then_some(TOO_LARGE))
            .map(|why| error(command, why))
    }
}
