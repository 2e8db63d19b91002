//! Argument parsing and error messages that schemas and queries share.

use crate::limits::NAME_BYTES_MAX;
use std::fmt::Display;
use std::ops::RangeInclusive;
use store::{Args, Error, Result};

/// The start of a client's text, for an error message.
pub(crate) fn quoted(text: impl AsRef<[u8]>) -> String {
    let text = text.as_ref();
    format!(
        "'{}'",
        String::from_utf8_lossy(&text[..text.len().min(64)]).escape_debug()
    )
}

/// The same between backticks, as in Redis's messages.
pub(crate) fn ticked(text: impl AsRef<[u8]>) -> String {
    let quoted = quoted(text);
    format!("`{}`", &quoted[1..quoted.len() - 1])
}

/// Fails at the next argument. Options that Redis has are refused as unsupported.
pub(crate) fn unknown<T>(args: &mut Args<'_>) -> Result<T> {
    const UNSUPPORTED: [&str; 9] = [
        "TEMPORARY",
        "SKIPINITIALSCAN",
        "LANGUAGE_FIELD",
        "EXPANDER",
        "EXPLAINSCORE",
        "FORMAT",
        "WITHSCHEMA",
        "WITHCURSOR",
        "ASYNC",
    ];
    match args.one_of(&UNSUPPORTED) {
        Some(option) => Err(unsupported(format_args!("option '{option}'"))),
        None => Err(Error::syntax(format!(
            "Unknown argument {}",
            ticked(args.bytes("an argument")?)
        ))),
    }
}

/// Replaces an error's text with Redis's.
pub(crate) fn worded<T>(result: Result<T>, text: &str) -> Result<T> {
    result.map_err(|_| Error::syntax(text))
}

pub(crate) fn unsupported(what: impl Display) -> Error {
    Error::syntax(format!("{what} is not supported"))
}

/// Refuses the next argument by name.
pub(crate) fn refuse<T>(args: &mut Args<'_>, what: &str) -> Result<T> {
    Err(unsupported(format_args!(
        "{what} {}",
        quoted(args.bytes(what)?)
    )))
}

pub(crate) fn at_most(count: usize, max: usize, what: &str) -> Result<()> {
    if count > max {
        Err(Error::too_large(format!("more than {max} {what}")))
    } else {
        Ok(())
    }
}

pub(crate) fn name(args: &mut Args<'_>, what: &str) -> Result<String> {
    let name = args.text(what)?;
    if name.is_empty() || name.len() > NAME_BYTES_MAX {
        return Err(Error::syntax(format!(
            "{what} must have 1 to {NAME_BYTES_MAX} bytes"
        )));
    }
    Ok(name.to_owned())
}

pub(crate) fn integer(
    args: &mut Args<'_>,
    what: &str,
    range: RangeInclusive<usize>,
) -> Result<usize> {
    let value = args
        .text(what)?
        .parse()
        .ok()
        .filter(|value| range.contains(value));
    value.ok_or_else(|| {
        Error::syntax(format!(
            "{what} must be an integer from {} to {}",
            range.start(),
            range.end()
        ))
    })
}

pub(crate) fn number(args: &mut Args<'_>, what: &str) -> Result<f64> {
    let text = args.bytes(what)?;
    parse_number(text)
        .ok_or_else(|| Error::syntax(format!("{what} {} is not a number", quoted(text))))
}

/// Accepts infinities but not NaN.
pub(crate) fn parse_number(text: &[u8]) -> Option<f64> {
    str::from_utf8(text)
        .ok()?
        .parse()
        .ok()
        .filter(|number: &f64| !number.is_nan())
}

/// Reads a count and that many arguments.
pub(crate) fn counted<'a>(args: &mut Args<'a>, what: &str, max: usize) -> Result<Vec<&'a [u8]>> {
    let count = integer(args, &format!("the argument count of {what}"), 0..=max)?;
    (0..count)
        .map(|_| {
            args.bytes(what)
                .map_err(|_| Error::syntax(format!("{what} has fewer than {count} arguments")))
        })
        .collect()
}
