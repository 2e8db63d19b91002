//! Extracts the writes from a command stream: tracks `SELECT`, buffers transactions until `EXEC`,
//! and reports what cannot be replayed.

use crate::ToolError;
use shards::command::{COMMANDS_BY_NUMBER, Resolved, keys_of, resolve};
use shards::rdb::{ITEM_NOTE_START, ItemAttributes};
use upstream::{CommandClass, search_definition};
use wire::{Args, Limits, Parsed, parse, put_request};

pub(super) const ANNOTATE: &[u8] = b"CACHE.ANNOTATE";
const TRANSACTION_BYTES_MAX: usize = 1024 * 1024 * 1024;

/// The `CACHE.ANNOTATE` request that a primary's note stands for, if it is about an item with
/// attributes.
fn annotation(ping: Args<'_>) -> Result<Option<Vec<u8>>, ToolError> {
    let Some(note) = ping
        .iter_from(1)
        .find(|note| note.starts_with(ITEM_NOTE_START))
    else {
        return Ok(None);
    };
    with_args(note, |fields| {
        let (key, prefix) = (fields.get(2), fields.get(3));
        let attributes = ItemAttributes::of_prefix(prefix)
            .ok_or_else(|| ToolError::new("the source sent an invalid item prefix"))?;
        Ok((!attributes.is_empty()).then(|| request(&[ANNOTATE, key, prefix])))
    })
}

/// Receives the contents of a command stream.
pub(super) trait Replay {
    /// Applies a write whose name and arity are valid.
    fn write(&mut self, db: u32, args: Args<'_>) -> Result<(), ToolError>;
    /// Applies a change to the search indexes.
    fn define(&mut self, db: u32, command: &[&[u8]]) -> Result<(), ToolError>;
    /// Notes a command that cannot be applied.
    fn skip(&mut self, db: u32, args: Args<'_>, reason: &str);
}

/// The state of a command stream.
#[derive(Debug)]
pub(super) struct Commands {
    /// The selected database.
    pub(super) db: u32,
    /// The writes since `MULTI`, with their databases.
    transaction: Option<Vec<(u32, Vec<u8>)>>,
    transaction_bytes: usize,
}

impl Commands {
    pub(super) fn new(db: u32) -> Commands {
        Commands {
            db,
            transaction: None,
            transaction_bytes: 0,
        }
    }

    pub(super) fn in_transaction(&self) -> bool {
        self.transaction.is_some()
    }

    /// Discards an unfinished transaction and returns its length.
    pub(super) fn abandon(self) -> usize {
        self.transaction.map_or(0, |writes| writes.len())
    }

    /// Processes one command. Returns whether the primary asks for an acknowledgement.
    pub(super) fn take(
        &mut self,
        raw: &[u8],
        args: Args<'_>,
        target: &mut impl Replay,
    ) -> Result<bool, ToolError> {
        if let Some(command) = search_definition(args) {
            return target.define(self.db, &command).map(|()| false);
        }
        match CommandClass::of(args)? {
            CommandClass::Select(db) => self.db = db,
            CommandClass::Begin => {
                (self.transaction, self.transaction_bytes) = (Some(Vec::new()), 0)
            }
            CommandClass::End => {
                for (db, raw) in self.transaction.take().unwrap_or_default() {
                    with_args(&raw, |args| target.write(db, args))?;
                }
            }
            CommandClass::Acknowledge => return Ok(true),
            CommandClass::Nothing => {
                if let Some(raw) = annotation(args)? {
                    with_args(&raw, |args| self.write(&raw, args, target))?;
                }
            }
            CommandClass::Tell => {}
            CommandClass::Change => self.write(raw, args, target)?,
            CommandClass::Remove(key) => {
                target.skip(self.db, args, "unsupported value type");
                let raw = request(&[b"DEL", key]);
                with_args(&raw, |args| self.write(&raw, args, target))?;
            }
            CommandClass::Unusable(_) if is_script(args) || is_subcommand(args, b"LOAD") => {
                self.write(raw, args, target)?
            }
            CommandClass::Unusable(_) if is_subcommand(args, b"FLUSH") => {}
            CommandClass::Unusable(reason) => target.skip(self.db, args, reason),
        }
        Ok(false)
    }

    fn write(
        &mut self,
        raw: &[u8],
        args: Args<'_>,
        target: &mut impl Replay,
    ) -> Result<(), ToolError> {
        let Some(writes) = &mut self.transaction else {
            return target.write(self.db, args);
        };
        self.transaction_bytes += raw.len();
        if self.transaction_bytes > TRANSACTION_BYTES_MAX {
            return Err(ToolError::new("a transaction exceeds 1 GiB"));
        }
        writes.push((self.db, raw.to_vec()));
        Ok(())
    }
}

/// Redis 4 and older log a script itself instead of its effects, as later versions could until 7.0.
pub(super) fn is_script(args: Args<'_>) -> bool {
    args.len() > 2
        && [&b"EVAL"[..], b"EVALSHA"]
            .iter()
            .any(|name| args.get(0).eq_ignore_ascii_case(name))
}

fn is_subcommand(args: Args<'_>, of_script: &[u8]) -> bool {
    args.len() > 1
        && args.get(0).eq_ignore_ascii_case(b"SCRIPT")
        && args.get(1).eq_ignore_ascii_case(of_script)
}

/// The keys that a command names. An unknown command has none.
pub(super) fn keys_of_args(args: Args<'_>) -> Vec<&[u8]> {
    let Resolved::Command(number) = resolve(args) else {
        return Vec::new();
    };
    let indices = keys_of(COMMANDS_BY_NUMBER[usize::from(number)], args);
    indices.map(|index| args.get(index)).collect()
}

/// The databases that a command names besides the selected one.
pub(super) fn other_databases(args: Args<'_>) -> Vec<u32> {
    let first = match args.get(0) {
        name if name.eq_ignore_ascii_case(b"SWAPDB") => 1,
        name if name.eq_ignore_ascii_case(b"MOVE") => 2,
        name if name.eq_ignore_ascii_case(b"COPY") => 3,
        _ => return Vec::new(),
    };
    let numbers = args.iter_from(first).filter_map(wire::number::parse_u64);
    numbers
        .filter(|db| *db < u16::MAX.into())
        .map(|db| db as u32)
        .collect()
}

pub(super) fn request(args: &[&[u8]]) -> Vec<u8> {
    let mut raw = Vec::new();
    put_request(&mut raw, args);
    raw
}

/// Calls `run` with the arguments of an encoded request.
pub(super) fn with_args<T>(
    raw: &[u8],
    run: impl FnOnce(Args<'_>) -> Result<T, ToolError>,
) -> Result<T, ToolError> {
    let mut spans = Vec::new();
    match parse(raw, &Limits::OPEN, &mut spans) {
        Parsed::Request { .. } => run(Args::new(raw, &spans)),
        _ => Err(ToolError::new("a command exceeds the protocol limits")),
    }
}
