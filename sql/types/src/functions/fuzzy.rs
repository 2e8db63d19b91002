//! The `fuzzystrmatch` extension: edit distances and phonetic codes.

use rphonetic::{DoubleMetaphone, Encoder};

use super::Call;
use super::registry::Registry;
use crate::error::ensure;
use crate::{Datum, Result};

/// As in PostgreSQL. The work is quadratic.
const CHARACTERS_MAX: usize = 255;
/// The digit of each letter. Zero stands for none.
const SOUNDEX_DIGITS: &[u8; 26] = b"01230120022455012623010202";
const SOUNDEX_LENGTH: usize = 4;

pub(super) fn register(r: &mut Registry) {
    r.scalar(
        "levenshtein(text, text) int4 in:fuzzystrmatch; \
         levenshtein_less_equal(text, text, int4) int4 in:fuzzystrmatch",
        |c| levenshtein(c, [1, 1, 1], c.optional_int(2)),
    );
    r.scalar(
        "levenshtein(text, text, int4, int4, int4) int4 in:fuzzystrmatch; \
         levenshtein_less_equal(text, text, int4, int4, int4, int4) int4 in:fuzzystrmatch",
        |c| levenshtein(c, [c.int(2)?, c.int(3)?, c.int(4)?], c.optional_int(5)),
    );
    r.scalar("soundex text_soundex(text) text in:fuzzystrmatch", |c| {
        Ok(soundex(c.text(0)?).into())
    });
    r.scalar("difference(text, text) int4 in:fuzzystrmatch", |c| {
        let [left, right] = [soundex(c.text(0)?), soundex(c.text(1)?)];
        let is_same = |at: &usize| left.as_bytes().get(*at) == right.as_bytes().get(*at);
        Ok(((0..SOUNDEX_LENGTH).filter(is_same).count() as i64).into())
    });
    r.scalar(
        "dmetaphone dmetaphone_alt(text) text in:fuzzystrmatch",
        |c| {
            // The library indexes the text by bytes.
            let ascii = c.text(0)?.replace(|next: char| !next.is_ascii(), "?");
            let encoder = DoubleMetaphone::default();
            Ok(match c.function.name {
                "dmetaphone" => encoder.encode(&ascii),
                _ => encoder.encode_alternate(&ascii),
            }
            .into())
        },
    );
}

/// The costs are those of an insertion, a deletion and a substitution. Any distance beyond `bound`
/// is returned as one more than that.
fn levenshtein(c: &Call, costs: [i64; 3], bound: Option<i64>) -> Result<Datum> {
    let [insertion, deletion, substitution] = costs;
    let source = Vec::from_iter(c.text(0)?.chars().take(CHARACTERS_MAX + 1));
    let target = Vec::from_iter(c.text(1)?.chars().take(CHARACTERS_MAX + 1));
    ensure!(
        source.len().max(target.len()) <= CHARACTERS_MAX,
        INVALID_PARAMETER_VALUE,
        "levenshtein argument exceeds maximum length of {CHARACTERS_MAX} characters"
    );
    // By prefix of the target, its distance from the part of the source that has been read.
    let mut distances = Vec::from_iter((0..=target.len() as i64).map(|count| count * insertion));
    for from in source {
        let mut diagonal = distances[0];
        distances[0] += deletion;
        for (position, to) in target.iter().enumerate() {
            let replaced = diagonal + if from == *to { 0 } else { substitution };
            diagonal = distances[position + 1];
            let inserted = distances[position] + insertion;
            distances[position + 1] = replaced.min(inserted).min(diagonal + deletion);
        }
    }
    let ceiling = bound
        .filter(|bound| *bound >= 0)
        .map_or(i64::MAX, |bound| bound + 1);
    let distance = distances[target.len()].min(ceiling);
    Ok(distance.clamp(i32::MIN.into(), i32::MAX.into()).into())
}

/// Empty for a text without letters.
fn soundex(text: &str) -> String {
    let digit = |byte: u8| {
        let letter = byte.to_ascii_uppercase().checked_sub(b'A')?;
        SOUNDEX_DIGITS.get(usize::from(letter)).copied()
    };
    let bytes = text
        .trim_start_matches(|next: char| !next.is_ascii_alphabetic())
        .as_bytes();
    let Some(first) = bytes.first() else {
        return String::new();
    };
    let changes = bytes.windows(2).filter_map(|pair| {
        digit(pair[1]).filter(|own| *own != b'0' && Some(*own) != digit(pair[0]))
    });
    let code = [first.to_ascii_uppercase()].into_iter().chain(changes);
    let padded = code.chain(std::iter::repeat(b'0')).take(SOUNDEX_LENGTH);
    padded.map(char::from).collect()
}
