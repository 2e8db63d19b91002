//! `LIKE` for constant patterns whose only special character is `%`.

use arrow::array::{AsArray, BooleanArray};
use memchr::memmem::Finder;
use sql_planner::Expr;

use super::evaluate;
use crate::batch::Batch;

pub(super) fn like(
    text: &Expr,
    pattern: &str,
    is_negated: bool,
    batch: &Batch,
) -> Option<BooleanArray> {
    if pattern.contains(['_', '\\']) {
        return None;
    }
    let parts: Vec<_> = pattern.split('%').collect();
    let inner: Vec<_> = parts
        .get(1..parts.len() - 1)
        .unwrap_or_default()
        .iter()
        .filter(|part| !part.is_empty())
        .map(Finder::new)
        .collect();
    let matches = |text: &str| {
        let [prefix, .., suffix] = parts[..] else {
            return text == pattern;
        };
        let rest = text.strip_circumfix(prefix, suffix).map(str::as_bytes);
        rest.and_then(|rest| {
            inner.iter().try_fold(rest, |rest, part| {
                Some(&rest[part.find(rest)? + part.needle().len()..])
            })
        })
        .is_some()
    };
    Some(BooleanArray::from_unary(
        evaluate(text, batch)?.as_string_view_opt()?,
        |text| matches(text) != is_negated,
    ))
}
