//! The databases that a request accesses, for checking `db=` rules.

use super::databases::Databases;
use crate::Db;
use crate::command::{Command, Handler, keys_of};
use crate::number;
use crate::wire::Args;

/// The database, or all databases, that a request accesses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reach {
    /// The connection's selected database.
    Current(Db),
    /// The database named at this argument index.
    Named(usize),
    /// All databases.
    All,
}

/// Resolves a database name or number. It must agree with how the command resolves it.
pub type Find<'a> = &'a dyn Fn(&[u8]) -> Option<Db>;

/// Resolves a database by number only, for contexts without namespace names.
pub fn by_number(word: &[u8]) -> Option<Db> {
    number::parse_u64(word).and_then(|db| u16::try_from(db).ok()).map(Db)
}

/// Commands that expose or modify keys of every database.
const ALL_DATABASE_COMMANDS: &[&str] = &[
    "bigkeys",
    "cluster|countkeysinslot",
    "cluster|getkeysinslot",
    "debug",
    "flushall",
    // Exposes the arguments of the running function.
    "function|stats",
    "hotkeys",
    "monitor",
    "namespace|list",
    "psync",
    "replicaof",
    "slaveof",
    "slowlog|get",
    "slowlog|times",
    "sync",
];

impl Reach {
    /// The first database that a request accesses outside `allowed`. An argument that resolves to no database is not allowed.
    pub(super) fn first_forbidden(allowed: &Databases, command: &Command, args: Args<'_>, db: Db, find: Find<'_>) -> Option<Reach> {
        let current = || Some(Reach::Current(db)).filter(|_| !allowed.contains(db));
        let is_allowed = |index: usize| find(args.get(index)).is_some_and(|db| allowed.contains(db));
        let named = |index: usize| Some(Reach::Named(index)).filter(|_| !is_allowed(index));
        match command.full_name {
            "select" => named(1),
            "swapdb" => named(1).or_else(|| named(2)),
            "move" => current().or_else(|| named(2)),
            "copy" => {
                let follows_db = |index: &usize| args.get(index - 1).eq_ignore_ascii_case(b"db");
                current().or_else(|| (4..args.len()).filter(follows_db).find_map(named))
            }
            "namespace|config" | "namespace|drop" | "namespace|erase" | "namespace|info" => named(2),
            "namespace|create" if args.len() > 4 && args.get(3).eq_ignore_ascii_case(b"db") => named(4),
            // Uses the first free database, which could be any.
            "namespace|create" => Some(Reach::All),
            // Equivalent to `NAMESPACE CONFIG` on any database.
            "config|set" if (2..args.len()).step_by(2).any(|index| args.get(index).eq_ignore_ascii_case(b"namespaces")) => Some(Reach::All),
            name if ALL_DATABASE_COMMANDS.contains(&name) => Some(Reach::All),
            // Exposes the names of modified keys in every database.
            "client|tracking" if (3..args.len()).any(|index| args.get(index).eq_ignore_ascii_case(b"bcast")) => Some(Reach::All),
            _ if command.group == "search" => current(),
            _ if matches!(command.handler, Handler::Shard(_)) || keys_of(command, args).next().is_some() => current(),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::COMMANDS_BY_NUMBER;

    #[test]
    fn all_database_commands_exist() {
        for name in ALL_DATABASE_COMMANDS {
            assert!(COMMANDS_BY_NUMBER.iter().any(|command| command.full_name == *name), "{name}");
        }
    }
}
