//! The trigrams of `pg_trgm`. Words consist of letters and digits.

use crate::hash::legacy_crc32;
use crate::limits::check_size;
use crate::{Datum, Env, Letters, Result, Type};

pub(crate) type Trigram = [u8; 3];

pub(crate) fn threshold(env: &dyn Env, measure: &str) -> Result<f64> {
    let setting = env.call(
        "current_setting",
        &[format!("pg_trgm.{measure}_threshold").into()],
    )?;
    Ok(
        if let Datum::Float(value) = crate::cast(setting, Type::Text, Type::Float4, env)? {
            value
        } else {
            0.0
        },
    )
}

/// The trigrams of each word, which is padded with two spaces before it and one after.
pub(crate) fn words(text: &str, letters: Letters) -> Result<Vec<Vec<Trigram>>> {
    check_size(text.len() * 16)?;
    let words = text
        .split(|next| !letters.is_alphanumeric(next))
        .filter(|word| !word.is_empty());
    Ok(words
        .map(|word| trigrams(&letters.lower(&format!("  {word} "))))
        .collect())
}

/// Three characters of more than three bytes are reduced to a checksum.
pub(crate) fn trigrams(text: &str) -> Vec<Trigram> {
    let offsets = Vec::from_iter(
        text.char_indices()
            .map(|(offset, _)| offset)
            .chain([text.len()]),
    );
    let windows = offsets
        .windows(4)
        .map(|ends| &text.as_bytes()[ends[0]..ends[3]]);
    let reduced = windows.map(|bytes| {
        bytes.try_into().unwrap_or_else(|_| {
            let [first, second, third, _] = legacy_crc32(bytes).to_le_bytes();
            [first, second, third]
        })
    });
    reduced.collect()
}
