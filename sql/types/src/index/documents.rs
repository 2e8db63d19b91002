//! The terms of arrays, `jsonb` and `hstore`.

use std::collections::BTreeSet;

use super::{Search, Term, hash_term};
use crate::hash::hash_bytes;
use crate::{Datum, Json};

/// The term of an array without elements. It is as long as a hash.
const EMPTY_ARRAY: [u8; 8] = [0; 8];

pub(super) fn array_terms(array: &Datum) -> BTreeSet<Term> {
    match array.as_array() {
        Some([]) | None => [EMPTY_ARRAY.to_vec()].into(),
        Some(elements) => elements
            .iter()
            .map(|element| hash_term([element]))
            .collect(),
    }
}

pub(super) fn array_search(operator: &str, operand: &Datum) -> Search {
    let terms = array_terms(operand).into_iter().map(Search::term);
    match operator {
        "@>" if operand.as_array().is_none_or(<[_]>::is_empty) => Search::Everything,
        "@>" | "=" => Search::all(terms),
        "<@" => Search::any(terms.chain([Search::term(EMPTY_ARRAY.to_vec())])),
        _ => Search::any(terms),
    }
}

/// For `?`, the strings of a top-level array count as keys, and so does a document that is a
/// string.
pub(super) fn json_terms(document: &Datum, with_keys: bool) -> BTreeSet<Term> {
    let Datum::Jsonb(json) = document else {
        return BTreeSet::new();
    };
    let mut terms = BTreeSet::new();
    add_paths(json, 0, &mut terms);
    if let (Json::Object(members), true) = (&**json, with_keys) {
        terms.extend(members.iter().map(|(key, _)| string_term(key)));
    }
    terms
}

/// A path leaves out array positions, as containment does.
fn add_paths(json: &Json, path: u64, terms: &mut BTreeSet<Term>) {
    let scalar = match json {
        Json::Array(items) => return items.iter().for_each(|item| add_paths(item, path, terms)),
        Json::Object(members) => {
            return members.iter().for_each(|(key, value)| {
                add_paths(value, hash_bytes(key.as_bytes(), path), terms)
            });
        }
        Json::Null => Datum::Null,
        Json::Bool(flag) => (*flag).into(),
        Json::Number(number) => number.clone().into(),
        Json::String(text) => text.as_str().into(),
    };
    terms.insert(hash_term([&Datum::Int(path as i64), &scalar]));
}

/// A top-level key has the term of a top-level string.
fn string_term(text: &str) -> Term {
    hash_term([&Datum::Int(0), &text.into()])
}

pub(super) fn json_search(operator: &str, operand: &Datum, has_keys: bool) -> Search {
    if operator == "@>" {
        return Search::all(json_terms(operand, has_keys).into_iter().map(Search::term));
    }
    let keys = operand
        .as_array()
        .unwrap_or(std::slice::from_ref(operand))
        .iter()
        .filter_map(Datum::as_str);
    let terms = keys.map(|key| Search::term(string_term(key)));
    if operator == "?&" {
        Search::all(terms)
    } else {
        Search::any(terms)
    }
}
