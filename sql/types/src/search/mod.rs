//! Text search. Values of `tsvector` and `tsquery` are stored as text in their input syntax.

mod configuration;
mod dictionary;
mod headline;
mod language;
mod query;
mod rank;
mod rewrite;
mod token_type;
mod vector;
mod words;

pub(crate) use self::configuration::Configuration;
pub use self::configuration::{BuiltinConfiguration, Mapping};
pub use self::dictionary::Dictionary;
pub(crate) use self::dictionary::Lookup;
pub(crate) use self::headline::headline;
pub use self::language::Language;
pub(crate) use self::query::{Operator, Query, Term};
pub(crate) use self::rank::{DEFAULT_WEIGHTS, rank, rank_by_cover};
pub use self::token_type::TokenType;
pub(crate) use self::vector::{Vector, WEIGHT_LETTERS, parse_weight};

/// Unescapes a word that is quoted, or else ends before one of `stops` or a space. Returns the text
/// after it.
fn split_word<'a>(text: &'a str, stops: &str) -> Option<(String, &'a str)> {
    let quoted = text.starts_with('\'');
    let mut chars = text[usize::from(quoted)..].chars();
    let mut word = String::new();
    let rest = loop {
        let rest = chars.as_str();
        match chars.next() {
            Some('\\') => word.push(chars.next()?),
            Some('\'') if quoted && chars.as_str().starts_with('\'') => word.extend(chars.next()),
            Some('\'') if quoted => break chars.as_str(),
            next if !quoted
                && next.is_none_or(|next| next.is_ascii_whitespace() || stops.contains(next)) =>
            {
                break rest;
            }
            next => word.push(next?),
        }
    };
    (!word.is_empty()).then_some((word, rest))
}

fn quote_word(word: &str) -> String {
    format!("'{}'", word.replace('\\', "\\\\").replace('\'', "''"))
}
