//! Validation of the arguments that decide where a command runs: key counts, key-value pairs and
//! target databases.
//!
//! [`resolve`](super::resolve) checks the arity and each handler checks its own options. The
//! arguments covered here are also read before the handler runs, to split a command across shards,
//! save undo records and apply namespace rules. Handlers and those callers share the parsers below,
//! so a request means the same and fails alike when it is sent directly, in `MULTI` or from a
//! script.

use super::properties::{Action, ScriptSource, Transfer};
use super::{Command, Spread, errors};
use crate::key::Db;
use crate::number;
use wire::Args;

/// Checks a data command whose arity is valid. A request that fails must reach its handler unsplit;
/// the handler then returns the same error without touching a key.
///
/// # Errors
/// The text of the error reply.
pub fn check(command: &Command, args: Args<'_>, db_count: u16) -> Result<(), &'static str> {
    match command.spread {
        Spread::Each => mset_pairs(args),
        _ => target_db(command, args, db_count).map(drop),
    }
}

/// The destination database that a `MOVE` or `COPY` names. `None` for other commands.
///
/// # Errors
/// If the options are malformed or the database does not exist.
pub fn target_db(
    command: &Command,
    args: Args<'_>,
    db_count: u16,
) -> Result<Option<Db>, &'static str> {
    match command.properties.transfer {
        Transfer::ToDatabase => db_index(args.get(2), db_count).map(Some),
        Transfer::Copy => CopyOptions::parse(args, db_count).map(|options| options.db),
        _ => Ok(None),
    }
}

/// The `numkeys` argument of `EVAL`, `FCALL` and their variants.
///
/// # Errors
/// If it is not an integer, is negative, or exceeds the number of remaining arguments.
pub fn script_key_count(command: &Command, args: Args<'_>) -> Result<usize, &'static str> {
    let is_function = command.properties.action == Action::RunScript(ScriptSource::Function);
    let not_integer = if is_function {
        "ERR Bad number of keys provided"
    } else {
        errors::NOT_INTEGER
    };
    match usize::try_from(number::parse_i64(args.get(2)).ok_or(not_integer)?) {
        Err(_) => Err("ERR Number of keys can't be negative"),
        Ok(count) if count > args.len() - 3 => {
            Err("ERR Number of keys can't be greater than number of args")
        }
        Ok(count) => Ok(count),
    }
}

pub(super) fn mset_pairs(args: Args<'_>) -> Result<(), &'static str> {
    if args.len().is_multiple_of(2) {
        Err("ERR wrong number of arguments for 'mset' command")
    } else {
        Ok(())
    }
}

pub(super) fn db_index(arg: &[u8], db_count: u16) -> Result<Db, &'static str> {
    let index = number::parse_i64(arg).ok_or(errors::NOT_INTEGER)?;
    let index = i32::try_from(index).map_err(|_| errors::NOT_INT32)?;
    u16::try_from(index)
        .ok()
        .filter(|index| *index < db_count)
        .map(Db)
        .ok_or(errors::DB_OUT_OF_RANGE)
}

/// `[DB destination-db] [REPLACE]`. If `DB` is repeated, the last one applies.
#[derive(Default)]
pub(super) struct CopyOptions {
    pub(super) db: Option<Db>,
    pub(super) replace: bool,
}

impl CopyOptions {
    pub(super) fn parse(args: Args<'_>, db_count: u16) -> Result<CopyOptions, &'static str> {
        let mut options = CopyOptions::default();
        let mut rest = args.iter_from(3);
        while let Some(option) = rest.next() {
            if option.eq_ignore_ascii_case(b"REPLACE") {
                options.replace = true;
            } else if option.eq_ignore_ascii_case(b"DB") {
                options.db = Some(db_index(rest.next().ok_or(errors::SYNTAX)?, db_count)?);
            } else {
                return Err(errors::SYNTAX);
            }
        }
        Ok(options)
    }
}
