//! Multiranges. Each is stored as an array of its ranges, which are sorted and neither empty nor
//! adjacent.

use crate::error::error;
use crate::range::{self, Bound, bounds};
use crate::text::split_field;
use crate::{Datum, Env, Result, Type};

pub(crate) type Span = [Bound; 2];

/// The ranges of a multirange or of an array, without the empty ones.
pub(crate) fn ranges(value: &Datum) -> Vec<Span> {
    value
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(bounds)
        .collect()
}

/// Sorts ranges, and joins those that overlap or touch.
pub(crate) fn pack(ranges: impl IntoIterator<Item = Span>) -> Datum {
    let mut sorted: Vec<_> = ranges
        .into_iter()
        .filter(|[lower, upper]| lower <= upper)
        .collect();
    sorted.sort();
    sorted.dedup_by(|[lower, upper], [_, previous_upper]| {
        let is_joined = *lower <= previous_upper.beyond(1);
        if is_joined && upper > previous_upper {
            std::mem::swap(upper, previous_upper);
        }
        is_joined
    });
    Datum::Array(
        sorted
            .into_iter()
            .map(|span| range::pack(Some(span)))
            .collect(),
    )
}

pub(crate) fn parse(text: &str, range: Type, env: &dyn Env) -> Result<Datum> {
    let malformed = || {
        error!(
            INVALID_TEXT_REPRESENTATION,
            "malformed multirange literal: \"{text}\""
        )
    };
    let mut rest = text.trim_ascii().strip_prefix('{').ok_or_else(malformed)?;
    let mut members = Vec::new();
    while rest.trim_ascii_start() != "}" {
        if !members.is_empty() {
            rest = rest
                .trim_ascii_start()
                .strip_prefix(',')
                .ok_or_else(malformed)?;
        }
        let member;
        (member, rest) = split_range(rest.trim_ascii_start()).ok_or_else(malformed)?;
        members.push(Datum::from_text(member, range, env)?);
        crate::limits::check_size(members.len() * 7 * size_of::<Datum>())?;
    }
    Ok(pack(members.iter().filter_map(bounds)))
}

/// The text of the first range, and what follows it.
fn split_range(text: &str) -> Option<(&str, &str)> {
    if let Some(inner) = text.strip_prefix(['[', '(']) {
        let (_, closing) = split_field(inner, ")]")?;
        return Some(text.split_at(text.len() - closing.len() + 1));
    }
    text.split_at_checked("empty".len())
        .filter(|(word, _)| word.eq_ignore_ascii_case("empty"))
}

pub(crate) fn format(value: &Datum, range: Type, env: &dyn Env) -> String {
    let members = value.as_array().into_iter().flatten();
    let texts: Vec<_> = members.map(|member| member.to_text(range, env)).collect();
    format!("{{{}}}", texts.join(","))
}
