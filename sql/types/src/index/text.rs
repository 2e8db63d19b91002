//! The terms of text: the lexemes of a `tsvector`, and trigrams.

use std::collections::BTreeSet;

use super::{Search, TERM_BYTES_MAX, Term};
use crate::search::{Operator, Query, Vector};
use crate::trigram::{threshold, trigrams, words};
use crate::{Datum, Env, Letters, Result};

pub(super) fn lexeme_terms(vector: &Datum) -> Result<BTreeSet<Term>> {
    Ok(Vector::parse(vector.as_str().unwrap_or_default())?
        .0
        .keys()
        .map(|word| lexeme_term(word, false))
        .collect())
}

fn lexeme_term(word: &str, is_prefix: bool) -> Term {
    word.bytes()
        .take(TERM_BYTES_MAX)
        .chain((!is_prefix).then_some(0))
        .collect()
}

pub(super) fn lexeme_search(query: &Datum) -> Result<Search> {
    fn search(query: &Query) -> Search {
        match query {
            Query::Empty => Search::NOTHING,
            Query::Term(term) => Search::term(lexeme_term(&term.word, term.is_prefix)),
            Query::Not(_) => Search::Everything,
            Query::Binary(Operator::Or, operands) => Search::any(operands.iter().map(search)),
            Query::Binary(_, operands) => Search::all(operands.iter().map(search)),
        }
    }
    Query::parse(query.as_str().unwrap_or_default(), None).map(|query| search(&query))
}

pub(super) fn trigram_terms(text: &Datum, letters: Letters) -> Result<BTreeSet<Term>> {
    Ok(words(characters(text), letters)?
        .into_iter()
        .flatten()
        .map(Term::from)
        .collect())
}

fn characters(text: &Datum) -> &str {
    text.as_str()
        .or_else(|| text.as_citext())
        .unwrap_or_default()
}

/// The entries have [`Env::letters`]. `letters` are those by which the operator maps case.
pub(super) fn trigram_search(
    operator: &str,
    operand: &Datum,
    letters: Letters,
    env: &dyn Env,
) -> Result<Search> {
    let stored = env.letters();
    let text = characters(operand);
    let is_similarity = operator.starts_with('%');
    let has_other_terms = if is_similarity {
        letters == Letters::Ascii || text.contains(['I', 'ı'])
    } else {
        stored == Letters::Ascii
    };
    if letters != stored && has_other_terms {
        return Ok(Search::Everything);
    }
    let terms = if operator.starts_with("~~") {
        pattern_terms(text, stored, |next| letters.has_special_case(next))
    } else {
        trigram_terms(operand, stored)?
    };
    let fraction = match operator {
        "%" => threshold(env, "similarity")?,
        "%>" => threshold(env, "word_similarity")?,
        "%>>" => threshold(env, "strict_word_similarity")?,
        _ => return Ok(Search::all(terms.into_iter().map(Search::term))),
    };
    // No measure exceeds the share of the operand's trigrams that the text has. The factor allows
    // for its rounding.
    let needed = (fraction * 0.9999 * terms.len().max(1) as f64).ceil() as usize;
    Ok(Search::AtLeast(
        needed,
        terms.into_iter().map(Search::term).collect(),
    ))
}

/// The trigrams of every text that matches a `LIKE` pattern. A word is padded only where the
/// pattern shows that it starts or ends. A character that `is_ambiguous` counts as a wildcard.
fn pattern_terms(
    pattern: &str,
    letters: Letters,
    is_ambiguous: impl Fn(char) -> bool,
) -> BTreeSet<Term> {
    let mut terms = BTreeSet::new();
    let mut word = String::from("  ");
    let mut chars = pattern.chars();
    loop {
        let next = chars.next();
        let literal = if next == Some('\\') {
            chars.next()
        } else {
            next
        };
        let is_wildcard = matches!(next, Some('%' | '_')) || literal.is_some_and(&is_ambiguous);
        if let Some(letter) = literal.filter(|own| !is_wildcard && letters.is_alphanumeric(*own)) {
            word.push(letters.to_lower(letter));
            continue;
        }
        word.extend((!is_wildcard && word != "  ").then_some(' '));
        terms.extend(trigrams(&word).into_iter().map(Term::from));
        if next.is_none() {
            return terms;
        }
        word = if is_wildcard { "" } else { "  " }.to_owned();
    }
}
