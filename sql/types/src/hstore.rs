//! The text format of `hstore`. A value is a `jsonb` object of strings and nulls, whose keys have
//! the same order.

use crate::error::{ensure, error};
use crate::{Datum, Dimension, Json, Result, Type};

/// Of several pairs with one key, the first counts.
pub(crate) fn build(pairs: impl IntoIterator<Item = (String, Option<String>)>) -> Datum {
    let mut members: Vec<_> = pairs
        .into_iter()
        .map(|(key, value)| (key, value.map_or(Json::Null, Json::String)))
        .collect();
    members.reverse();
    Json::object(members).into()
}

pub(crate) fn pairs(json: &Json) -> impl ExactSizeIterator<Item = (&str, Option<&str>)> {
    let members = if let Json::Object(members) = json {
        &members[..]
    } else {
        &[]
    };
    members.iter().map(|(key, value)| {
        (
            key.as_str(),
            if let Json::String(text) = value {
                Some(text.as_str())
            } else {
                None
            },
        )
    })
}

/// Of an array of keys and values in turn, or of one with two columns.
pub(crate) fn of_array(array: &Datum) -> Result<Datum> {
    let dimensions = crate::array::dimensions(array, Type::AnyArray);
    let (pairs, rest) = array.as_array().unwrap_or_default().as_chunks();
    ensure!(
        rest.is_empty() && matches!(dimensions[..], [] | [_] | [_, Dimension { length: 2, .. }]),
        ARRAY_SUBSCRIPT_ERROR,
        "array must have an even number of elements, or two columns"
    );
    of_values(pairs.iter().map(|[key, value]| (key, value)))
}

pub(crate) fn of_values<'a>(pairs: impl Iterator<Item = (&'a Datum, &'a Datum)>) -> Result<Datum> {
    let pairs = pairs
        .map(|(key, value)| Some((key.as_str()?.to_owned(), value.as_str().map(str::to_owned))))
        .collect::<Option<Vec<_>>>();
    pairs.map(build).ok_or_else(|| {
        error!(
            NULL_VALUE_NOT_ALLOWED,
            "null value not allowed for hstore key"
        )
    })
}

pub(crate) fn parse(text: &str) -> Result<Datum> {
    let mut rest = text.trim_ascii_start();
    let mut pairs = Vec::new();
    while !rest.is_empty() {
        pairs.push(take_pair(&mut rest).ok_or_else(|| {
            error!(
                SYNTAX_ERROR,
                "syntax error in hstore at position {}",
                text.len() - rest.len()
            )
        })?);
    }
    Ok(build(pairs))
}

fn take_pair(rest: &mut &str) -> Option<(String, Option<String>)> {
    let key = take_word(rest, '=')?;
    *rest = rest.strip_prefix("=>")?.trim_ascii_start();
    let is_quoted = rest.starts_with('"');
    let value = take_word(rest, ',')?;
    *rest = rest
        .strip_prefix(',')
        .or(rest.is_empty().then_some(""))?
        .trim_ascii_start();
    Some((
        key,
        (is_quoted || !value.eq_ignore_ascii_case("null")).then_some(value),
    ))
}

/// Reads a word that is quoted, or else ends before `stop` or a space, and the spaces after it.
fn take_word(rest: &mut &str, stop: char) -> Option<String> {
    let is_quoted = rest.starts_with('"');
    let mut chars = rest[usize::from(is_quoted)..].chars();
    let mut word = String::new();
    while is_quoted
        || chars
            .as_str()
            .starts_with(|next: char| next != stop && !next.is_ascii_whitespace())
    {
        match chars.next()? {
            '\\' => word.push(chars.next()?),
            '"' if is_quoted => break,
            next => word.push(next),
        }
    }
    *rest = chars.as_str().trim_ascii_start();
    (is_quoted || !word.is_empty()).then_some(word)
}

pub(crate) fn format(json: &Json) -> String {
    let quote = |text: &str| format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\""));
    pairs(json)
        .map(|(key, value)| format!("{}=>{}", quote(key), value.map_or("NULL".to_owned(), quote)))
        .collect::<Vec<_>>()
        .join(", ")
}
