//! The JSON commands that only read.

use super::{
    NO_KEY, NO_PATH, Outcome, SYNTAX, clamp_index, integer_at, no_path_of, path_at, reply_count,
    reply_number, reply_results, type_name, wrong_type,
};
use crate::collection::WrongKind;
use crate::command::Call;
use crate::command::reply_limit::{ReplyLimit, TOO_LARGE};
use crate::shard::Shard;
use crate::value::json::{
    Budget, Document, Error, Format, Kind, Path, Printer, Value, find_simple,
};
use std::collections::BTreeSet;
use wire::{Proto, Reply};

/// Looks up the document at the call's key, and counts the access.
#[inline]
fn read<'s>(shard: &'s mut Shard, call: &Call<'_, '_>) -> Result<Option<Value<'s>>, WrongKind> {
    shard
        .read_handle(call.db, &call.key, call.now)
        .map(|handle| shard.json_at(handle))
        .transpose()
}

/// `JSON.GET key [INDENT indent] [NEWLINE newline] [SPACE space] [path ...]`
pub(in crate::command) fn get(shard: &mut Shard, call: &mut Call<'_, '_>) -> Outcome {
    let Some(handle) = shard.read_handle(call.db, &call.key, call.now) else {
        get_options(call)?;
        call.reply.null();
        return Ok(());
    };
    let root = shard.json_at(handle)?;
    if call.args.len() == 3
        && let Some((value, is_legacy)) = find_simple(call.args.get(2), root)
        && let Some((is_quoted, text)) = value.as_plain()
    {
        reply_plain(&mut call.reply, text, is_quoted, is_legacy);
        return Ok(());
    }
    get_any(root, shard.reply_bytes_max(call.db), call)
}

/// Replies with the JSON text of one scalar, in an array unless the path is a legacy one.
#[inline]
fn reply_plain(reply: &mut Reply<'_>, text: &[u8], is_quoted: bool, is_legacy: bool) {
    // Literals of a known length are copied without a call.
    #[inline(always)]
    fn between<const N: usize>(reply: &mut Reply<'_>, before: &[u8; N], text: &[u8], after: &[u8]) {
        reply.bulk_header(text.len() + 2 * N);
        reply.raw(before);
        reply.raw(text);
        reply.raw(after);
    }
    match (is_quoted, is_legacy) {
        (true, false) => between(reply, b"[\"", text, b"\"]\r\n"),
        (false, false) => between(reply, b"[", text, b"]\r\n"),
        (true, true) => between(reply, b"\"", text, b"\"\r\n"),
        (false, true) => reply.bulk(text),
    }
}

/// Paths, each with its text.
type Paths<'a> = Vec<(&'a [u8], Path)>;

fn get_options<'a>(call: &Call<'a, '_>) -> Result<(Format<'a>, Paths<'a>), Error> {
    const PATHS_BYTES_MAX: usize = 64 << 10;
    let mut format = Format::default();
    let mut texts = Vec::new();
    let mut args = call.args.iter_from(2).peekable();
    while let Some(arg) = args.next() {
        match arg {
            _ if arg.eq_ignore_ascii_case(b"indent") => {
                format.indent = args.next().ok_or(SYNTAX)?
            }
            _ if arg.eq_ignore_ascii_case(b"newline") => {
                format.newline = args.next().ok_or(SYNTAX)?
            }
            _ if arg.eq_ignore_ascii_case(b"space") => format.space = args.next().ok_or(SYNTAX)?,
            _ if arg.eq_ignore_ascii_case(b"format") && args.peek().is_some() => {
                if !args
                    .next()
                    .is_some_and(|name| name.eq_ignore_ascii_case(b"string"))
                {
                    return Err(Error::new("ERR JSON.GET supports only FORMAT STRING"));
                }
            }
            // Older clients send this option, which has no effect.
            _ if arg.eq_ignore_ascii_case(b"noescape") => {}
            _ => texts.push(arg),
        }
    }
    if texts.len() > 1 && texts.iter().map(|text| text.len()).sum::<usize>() > PATHS_BYTES_MAX {
        return Err(Error::new(
            "ERR the JSON paths are longer than 64 KiB together",
        ));
    }
    texts.extend(texts.is_empty().then_some(&b"."[..]));
    Ok((
        format,
        texts
            .into_iter()
            .map(|text| Ok((text, Path::parse(text)?)))
            .collect::<Result<_, Error>>()?,
    ))
}

#[inline(never)]
fn get_any(root: Value<'_>, bytes_max: usize, call: &mut Call<'_, '_>) -> Outcome {
    let (format, paths) = get_options(call)?;
    let is_legacy = paths.iter().all(|(_, path)| path.is_legacy());
    let mut budget = Budget::default();
    let mut selections = Vec::new();
    let mut seen = BTreeSet::new();
    for (text, path) in paths
        .iter()
        .filter(|(text, _)| paths.len() == 1 || seen.insert(*text))
    {
        let matches = path.select(root, &mut budget)?;
        if is_legacy && matches.is_empty() {
            return Err(NO_PATH);
        }
        selections.push((*text, matches));
    }
    let mut text = Vec::with_capacity(256);
    let mut printer = Printer::new(&mut text, format, bytes_max);
    match &selections[..] {
        [(_, matches)] if paths.len() == 1 => print_matches(&mut printer, matches, is_legacy),
        _ => printer.object(selections.into_iter(), |printer, matches| {
            print_matches(printer, &matches, is_legacy)
        }),
    }
    if printer.is_full() {
        return Err(Error::new(TOO_LARGE));
    }
    call.reply.bulk(&text);
    Ok(())
}

fn print_matches(printer: &mut Printer<'_>, matches: &[Value<'_>], is_legacy: bool) {
    if is_legacy {
        printer.value(matches[0])
    } else {
        printer.array(matches.iter().copied(), Printer::value)
    }
}

/// `JSON.MGET key [key ...] path`
pub(in crate::command) fn mget(shard: &mut Shard, call: &mut Call<'_, '_>) -> Outcome {
    let last = call.args.len() - 1;
    let bytes_max = shard.reply_bytes_max(call.db);
    let path = Path::parse(call.args.get(last))?;
    let mut text = Vec::new();
    let mut ends = Vec::new();
    let mut budget = Budget::default();
    for index in 1..last {
        let handle = shard.read_handle(call.db, &call.key_at(shard, index), call.now);
        if let Some(root) = handle.and_then(|handle| shard.json_at(handle).ok()) {
            let matches = path.select(root, &mut budget)?;
            if !path.is_legacy() || !matches.is_empty() {
                print_matches(
                    &mut Printer::new(&mut text, Format::default(), bytes_max),
                    &matches,
                    path.is_legacy(),
                );
            }
        }
        if text.len() > bytes_max {
            return Err(Error::new(TOO_LARGE));
        }
        ends.push(text.len());
    }
    call.reply.array(ends.len());
    for (start, end) in [0].iter().chain(&ends).zip(&ends) {
        if start == end {
            call.reply.null()
        } else {
            call.reply.bulk(&text[*start..*end])
        }
    }
    Ok(())
}

/// The matches of a path; for a legacy path only the first.
fn select<'s>(root: Value<'s>, path: &Path, budget: &mut Budget) -> Result<Vec<Value<'s>>, Error> {
    let mut matches = path.select(root, budget)?;
    matches.truncate(if path.is_legacy() { 1 } else { usize::MAX });
    Ok(matches)
}

/// The matches of the path in argument 2, with `None` for those of another type. A legacy path
/// whose match has another type is an error, and so is a JSONPath with a missing key.
fn select_kind<'s>(
    shard: &'s mut Shard,
    call: &Call<'_, '_>,
    path: &Path,
    kind: Kind,
    mismatch: fn(Kind) -> Error,
) -> Result<Option<Vec<Option<Value<'s>>>>, Error> {
    let Some(root) = read(shard, call)? else {
        return if path.is_legacy() {
            Ok(None)
        } else {
            Err(NO_KEY)
        };
    };
    match &select(root, path, &mut Budget::default())?[..] {
        [value] if path.is_legacy() && value.kind() != kind => Err(mismatch(kind)),
        matches => Ok(Some(
            matches
                .iter()
                .map(|value| (value.kind() == kind).then_some(*value))
                .collect(),
        )),
    }
}

/// `JSON.STRLEN`, `JSON.ARRLEN` and `JSON.OBJLEN`, with the arguments `key [path]`.
pub(in crate::command) fn len(shard: &mut Shard, call: &mut Call<'_, '_>, kind: Kind) -> Outcome {
    let path = path_at(call, 2, 3)?;
    let matches = select_kind(
        shard,
        call,
        &path,
        kind,
        if kind == Kind::Array {
            no_path_of
        } else {
            wrong_type
        },
    )?;
    if path.is_legacy() && kind != Kind::Object && matches.as_ref().is_some_and(Vec::is_empty) {
        return Err(NO_PATH);
    }
    let write = |reply: &mut Reply<'_>, value: Value<'_>| {
        reply_count(
            reply,
            value.as_string().map_or_else(|| value.count(), <[u8]>::len),
        )
    };
    reply_results(&mut call.reply, &path, matches.unwrap_or_default(), write);
    Ok(())
}

/// `JSON.OBJKEYS key [path]`
pub(in crate::command) fn objkeys(shard: &mut Shard, call: &mut Call<'_, '_>) -> Outcome {
    let path = path_at(call, 2, 3)?;
    let limit = ReplyLimit::new(shard, call.db, &call.reply);
    let matches = select_kind(shard, call, &path, Kind::Object, no_path_of)?.unwrap_or_default();
    reply_limited(&mut call.reply, limit, &path, matches, |reply, object| {
        reply.array(object.count());
        object.members().for_each(|(name, _)| reply.bulk(name));
    });
    Ok(())
}

/// Like [`reply_results`], for results that may repeat much of the document.
fn reply_limited(
    reply: &mut Reply<'_>,
    limit: ReplyLimit,
    path: &Path,
    values: Vec<Option<Value<'_>>>,
    write: fn(&mut Reply<'_>, Value<'_>),
) {
    reply_results(reply, path, values, |reply, value| {
        limit.write(reply, |reply| write(reply, value))
    });
    limit.refuses(reply);
}

/// `JSON.ARRINDEX key path value [start [stop]]`
pub(in crate::command) fn arrindex(shard: &mut Shard, call: &mut Call<'_, '_>) -> Outcome {
    let path = path_at(call, 2, 6)?;
    let wanted = Document::parse(call.args.get(3))?;
    let start = integer_at(call, 4, 0)?;
    let stop = integer_at(call, 5, 0)?;
    let arrays = select_kind(shard, call, &path, Kind::Array, wrong_type)?.ok_or(NO_KEY)?;
    if path.is_legacy() && arrays.is_empty() {
        return Err(NO_PATH);
    }
    let mut budget = Budget::default();
    let mut search = |array: Value<'_>| {
        let len = array.count();
        let start = clamp_index(start, len, len.saturating_sub(1));
        let stop = if stop == 0 {
            len
        } else {
            clamp_index(stop, len, len)
        };
        for (index, element) in (start..stop).zip(array.elements_from(start)) {
            if wanted.root().equals(element, true, &mut budget)? {
                return Ok(index as i64);
            }
        }
        Ok(-1)
    };
    let results = arrays
        .into_iter()
        .map(|array| array.map(&mut search).transpose())
        .collect::<Result<_, Error>>()?;
    reply_results(&mut call.reply, &path, results, |reply, index| {
        reply.integer(index)
    });
    Ok(())
}

/// `JSON.TYPE key [path]`
pub(in crate::command) fn type_of(shard: &mut Shard, call: &mut Call<'_, '_>) -> Outcome {
    let path = path_at(call, 2, 3)?;
    let matches = read(shard, call)?
        .map(|root| select(root, &path, &mut Budget::default()))
        .transpose()?;
    if call.reply.proto() == Proto::Resp3 {
        call.reply.array(1);
    }
    match matches {
        Some(matches) => {
            let names = matches
                .into_iter()
                .map(|value| Some(type_name(value)))
                .collect();
            reply_results(&mut call.reply, &path, names, |reply, name| {
                reply.bulk(name.as_bytes())
            });
        }
        None => call.reply.null(),
    }
    Ok(())
}

/// `JSON.RESP key [path]`
pub(in crate::command) fn resp(shard: &mut Shard, call: &mut Call<'_, '_>) -> Outcome {
    let path = path_at(call, 2, 3)?;
    let limit = ReplyLimit::new(shard, call.db, &call.reply);
    match read(shard, call)?
        .map(|root| select(root, &path, &mut Budget::default()))
        .transpose()?
    {
        Some(matches) if path.is_legacy() && matches.is_empty() => return Err(NO_PATH),
        Some(matches) => reply_limited(
            &mut call.reply,
            limit,
            &path,
            matches.into_iter().map(Some).collect(),
            reply_value,
        ),
        None => call.reply.null(),
    }
    Ok(())
}

fn reply_value(reply: &mut Reply<'_>, value: Value<'_>) {
    match value.kind() {
        Kind::Null => reply.null(),
        Kind::Bool => reply.status(if value.as_bool() == Some(true) {
            "true"
        } else {
            "false"
        }),
        Kind::Number => reply_number(reply, value),
        Kind::String => reply.bulk(value.text()),
        Kind::Array => {
            reply.array(1 + value.count());
            reply.status("[");
            value
                .children()
                .for_each(|element| reply_value(reply, element));
        }
        Kind::Object => {
            reply.array(1 + 2 * value.count());
            reply.status("{");
            for (name, member) in value.members() {
                reply.bulk(name);
                reply_value(reply, member);
            }
        }
    }
}

/// `JSON.DEBUG MEMORY key [path]`: the memory of a whole document, or the size of a part's data.
pub(in crate::command) fn memory(shard: &mut Shard, call: &mut Call<'_, '_>) -> Outcome {
    let path = path_at(call, 3, 4)?;
    let whole = shard.value_bytes(call.db, &call.key, call.now);
    let mut budget = Budget::default();
    let Some(root) = read(shard, call)? else {
        if path.is_legacy() {
            call.reply.integer(0)
        } else {
            call.reply.array(0)
        }
        return Ok(());
    };
    let mut sizes = Vec::new();
    for value in select(root, &path, &mut budget)? {
        let size = if path.is_root() {
            whole
        } else {
            value.size_up_to(usize::MAX)
        };
        budget.spend_on(size)?;
        sizes.push(Some(size));
    }
    if path.is_legacy() && sizes.is_empty() {
        return Err(NO_PATH);
    }
    reply_results(&mut call.reply, &path, sizes, reply_count);
    Ok(())
}
