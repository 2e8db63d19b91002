//! The terms of `ltree` paths. That of a path starts with the text of each of its ancestors.

use std::collections::BTreeSet;

use super::{Search, TERM_BYTES_MAX, Term};
use crate::format::stored_text;
use crate::ltree::Pattern;
use crate::{Datum, Result};

fn prefix(path: &str) -> Term {
    path.bytes().take(TERM_BYTES_MAX).collect()
}

fn term(path: &str) -> Term {
    [prefix(path), vec![0]].concat()
}

/// Of a path or an array of paths.
pub(super) fn terms(value: &Datum) -> BTreeSet<Term> {
    let paths = value.as_array().unwrap_or(std::slice::from_ref(value));
    paths.iter().filter_map(Datum::as_str).map(term).collect()
}

pub(super) fn search(operator: &str, operand: &Datum) -> Result<Search> {
    let text = stored_text(operand);
    Ok(match operator {
        "=" => Search::term(term(text)),
        "<@" => Search::term(prefix(text)),
        "~" => Search::term(prefix(&Pattern::parse(text)?.fixed_prefix())),
        _ => {
            let ends = text
                .match_indices('.')
                .map(|(end, _)| end)
                .chain([0, text.len()]);
            let ancestors = BTreeSet::from_iter(ends.map(|end| term(&text[..end])));
            Search::Spans(
                ancestors
                    .into_iter()
                    .map(|term| [term.clone(), term])
                    .collect(),
            )
        }
    })
}
