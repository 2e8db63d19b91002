//! Commands on JSON documents.
//!
//! With a JSONPath, a command replies with an array that has an element per match, null where the
//! match has the wrong type. With a legacy path it replies with one result: a read with that of the
//! first match, and a write, which changes all matches, with that of the last.

pub(super) mod copies;
pub(super) mod read;
pub(super) mod set;
pub(super) mod update;

use super::{Call, errors};
use crate::collection::WrongKind;
use crate::key::Key;
use crate::shard::Shard;
use crate::storage::heap::Handle;
use crate::value::json::{Budget, Error, Kind, Number, Path, Plan, Value};
use wire::Reply;

/// A handler that fails writes no reply and changes nothing.
type Outcome = Result<(), Error>;

const NO_KEY: Error =
    Error::new("ERR could not perform this operation on a key that doesn't exist");
const NO_PATH: Error = Error::new("ERR Path does not exist");
const SYNTAX: Error = Error::new(errors::SYNTAX);

/// Runs a handler, and replies with its error if it fails.
#[inline(always)]
pub(super) fn run(
    shard: &mut Shard,
    call: &mut Call<'_, '_>,
    handler: fn(&mut Shard, &mut Call<'_, '_>) -> Outcome,
) {
    if let Err(error) = handler(shard, call) {
        call.reply.error(&error.to_string());
    }
}

impl From<WrongKind> for Error {
    fn from(_: WrongKind) -> Error {
        Error::new(errors::WRONG_TYPE)
    }
}

/// The document at the call's key and its record, for a write.
#[inline]
fn open<'s>(
    shard: &'s Shard,
    call: &Call<'_, '_>,
) -> Result<Option<(Handle, Value<'s>)>, WrongKind> {
    shard
        .locate_live(call.db, &call.key, call.now)
        .map(|(_, handle)| Ok((handle, shard.json_at(handle)?)))
        .transpose()
}

/// Applies a plan whose paths were evaluated with `budget`. Returns the number of edits.
#[inline]
fn edit(
    shard: &mut Shard,
    call: &Call<'_, '_>,
    handle: Handle,
    plan: &mut Plan<'_>,
    budget: &Budget,
) -> usize {
    let edits = shard.edit_json(call.db, &call.key, handle, plan, call.now);
    if edits > 0 && budget.has_used_redis_rule() {
        propagate_document(shard, call);
    }
    edits
}

/// Gives the WAL and replicas the result in place of the command. See [`Rules`].
///
/// [`Rules`]: crate::value::json::Rules
#[cold]
fn propagate_document(shard: &mut Shard, call: &Call<'_, '_>) {
    let text = text_of(shard, call, &call.key);
    shard.propagate_as(&[&[b"JSON.SET", call.key.bytes, b"$", &text]]);
}

/// The text of a document that the running command has written.
fn text_of(shard: &Shard, call: &Call<'_, '_>, key: &Key<'_>) -> Vec<u8> {
    let written = shard.locate_live(call.db, key, call.now);
    let root = written.and_then(|(_, handle)| shard.json_at(handle).ok());
    let mut text = Vec::new();
    root.expect("the command has written it").write(&mut text);
    text
}

/// The path at argument `index`, or the legacy root if the arguments end before it. At most
/// `args_max` arguments are allowed.
fn path_at(call: &Call<'_, '_>, index: usize, args_max: usize) -> Result<Path, Error> {
    if call.args.len() > args_max {
        let name = call.args.get(0).to_ascii_lowercase();
        return Err(format!(
            "ERR wrong number of arguments for '{}' command",
            name.escape_ascii()
        )
        .into());
    }
    Path::parse(if index < call.args.len() {
        call.args.get(index)
    } else {
        b"."
    })
}

/// The integer at argument `index`, or `default` if the arguments end before it.
fn integer_at(call: &Call<'_, '_>, index: usize, default: i64) -> Result<i64, Error> {
    if index < call.args.len() {
        crate::number::parse_i64(call.args.get(index)).ok_or(Error::new(errors::NOT_INTEGER))
    } else {
        Ok(default)
    }
}

/// Converts an index that may count from the end, and clamps it to `0..=max`.
fn clamp_index(index: i64, len: usize, max: usize) -> usize {
    (if index < 0 { index + len as i64 } else { index }).clamp(0, max as i64) as usize
}

/// The error for a legacy path without a match of the right type. The wording is that of Redis.
fn no_path_of(kind: Kind) -> Error {
    Error::new(match kind {
        Kind::Bool => "ERR Path does not exist or not a bool",
        Kind::Number => "ERR Path does not exist or does not contains a number",
        Kind::String => "ERR Path does not exist or not a string",
        Kind::Array => "ERR Path does not exist or not an array",
        Kind::Object | Kind::Null => "ERR Path does not exist or not an object",
    })
}

fn wrong_type(expected: Kind) -> Error {
    format!(
        "WRONGTYPE wrong type of path value - expected {}",
        kind_name(expected)
    )
    .into()
}

fn type_name(value: Value<'_>) -> &'static str {
    if value.as_number().is_some_and(Number::is_integer) {
        "integer"
    } else {
        kind_name(value.kind())
    }
}

fn kind_name(kind: Kind) -> &'static str {
    match kind {
        Kind::Null => "null",
        Kind::Bool => "boolean",
        Kind::Number => "number",
        Kind::String => "string",
        Kind::Array => "array",
        Kind::Object => "object",
    }
}

/// Replies with an array of the results, or for a legacy path with the last that is not null.
fn reply_results<T>(
    reply: &mut Reply<'_>,
    path: &Path,
    mut results: Vec<Option<T>>,
    mut write: impl FnMut(&mut Reply<'_>, T),
) {
    if path.is_legacy() {
        results = vec![results.into_iter().flatten().next_back()];
    } else {
        reply.array(results.len());
    }
    for result in results {
        match result {
            Some(result) => write(reply, result),
            None => reply.null(),
        }
    }
}

fn reply_count(reply: &mut Reply<'_>, count: usize) {
    reply.integer(count as i64);
}

/// Writes an integer or a double. An integer beyond 64 bits keeps its digits as a big number.
fn reply_number(reply: &mut Reply<'_>, value: Value<'_>) {
    match value.as_number().map(|number| (number, number.to_i64())) {
        Some((_, Some(integer))) => reply.integer(integer),
        Some((number, None)) if number.is_integer() => {
            reply.big_number(&String::from_utf8_lossy(value.text()))
        }
        Some((number, None)) => reply.double(number.to_f64()),
        None => reply.null(),
    }
}
