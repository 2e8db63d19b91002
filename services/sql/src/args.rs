//! Reads the arguments that several commands have.

use crate::timeline::{Timestamp, is_timestamp};
use store::{Args, Error, KeyRange, Result};

/// Stores are numbered from 1 to this. The home store is number 0.
pub(crate) const STORES_MAX: usize = 256;
/// The arguments of [`crate::request::Request::parse`].
pub(crate) const HEADER_ARGS: usize = 6;

pub(crate) fn skip(args: &mut Args<'_>, count: usize) -> Result<()> {
    for _ in 0..count {
        args.bytes("argument")?;
    }
    Ok(())
}

/// Skips the arguments that every command starts with, and any `TRY` or `BLOCK ms`.
pub(crate) fn skip_header(args: &mut Args<'_>) -> Result<()> {
    skip(args, HEADER_ARGS)?;
    if !args.keyword("TRY") && args.keyword("BLOCK") {
        skip(args, 1)?;
    }
    Ok(())
}

pub(crate) fn flag(args: &mut Args<'_>, what: &str) -> Result<bool> {
    Ok(args.unsigned(what)? != 0)
}

/// An end below the start gives an empty range.
pub(crate) fn key_range(args: &mut Args<'_>) -> Result<KeyRange> {
    let start = args.bytes("start")?;
    let end = args.bytes("end")?.max(start);
    Ok(KeyRange {
        start: start.to_vec(),
        end: Some(end.to_vec()),
    })
}

/// Reads `BLOCK ms`. After that time the reply is null, and the client repeats the request.
pub(crate) fn timeout_ms(args: &mut Args<'_>) -> Result<u64> {
    if !args.keyword("BLOCK") {
        return Err(Error::syntax("missing BLOCK"));
    }
    args.unsigned("timeout")
}

pub(crate) fn timestamp(args: &mut Args<'_>) -> Result<Timestamp> {
    let timestamp = args.unsigned("timestamp")?;
    if !is_timestamp(timestamp) {
        return Err(Error::syntax("invalid timestamp"));
    }
    Ok(timestamp)
}

pub(crate) fn store_number(args: &mut Args<'_>) -> Result<u64> {
    let store = args.unsigned("store")?;
    if store > STORES_MAX as u64 {
        return Err(Error::syntax("no such store"));
    }
    Ok(store)
}

/// Parses the remaining arguments as at most `max` items.
pub(crate) fn list<'a, T>(
    args: &mut Args<'a>,
    max: usize,
    item: impl Fn(&mut Args<'a>) -> Result<T>,
) -> Result<Vec<T>> {
    let mut items = Vec::new();
    while !args.is_empty() {
        if items.len() == max {
            return Err(too_many_items(max));
        }
        items.push(item(args)?);
    }
    Ok(items)
}

pub(crate) fn too_many_items(max: usize) -> Error {
    Error::too_large(format!("the request has more than {max} items"))
}
