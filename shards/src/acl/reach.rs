//! The databases that a request accesses, for checking `db=` rules.

use super::databases::Databases;
use crate::Db;
use crate::command::{Command, Handler, keys_of};
use crate::number;
use wire::Args;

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
pub fn by_number(argument: &[u8]) -> Option<Db> {
    number::parse_u64(argument)
        .and_then(|db| u16::try_from(db).ok())
        .map(Db)
}

impl Reach {
    /// The first database that a request accesses outside `allowed`. An argument that resolves to
    /// no database is not allowed.
    pub(super) fn first_forbidden(
        allowed: &Databases,
        command: &Command,
        args: Args<'_>,
        db: Db,
        find: Find<'_>,
    ) -> Option<Reach> {
        let is_forbidden = |reach: &Reach| match *reach {
            Reach::Current(db) => !allowed.contains(db),
            Reach::Named(index) => !find(args.get(index)).is_some_and(|db| allowed.contains(db)),
            Reach::All => true,
        };
        if let Some(databases) = command.properties.databases {
            return databases(args, db).into_iter().find(is_forbidden);
        }
        let uses_keys =
            matches!(command.handler, Handler::Shard(_)) || keys_of(command, args).next().is_some();
        uses_keys.then_some(Reach::Current(db)).filter(is_forbidden)
    }
}
