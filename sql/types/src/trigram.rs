//! The trigrams of `pg_trgm`. As in the C locale, words consist of ASCII letters and digits.

use crate::internal::{Datum, Env, Result, Type};
use crate::limits::check_size;

pub(crate) type Trigram = [u8; 3];

pub(crate) fn threshold(env: &dyn Env, measure: &str) -> Result<f64> {
    let setting = env.call(
        "current_setting",
        &[format!("pg_trgm.{measure}_threshold").into()],
    )?;
    Ok(
        if let Datum::Float(value) = crate::internal::cast(setting, Type::Text, Type::Float4, env)?
        {
            value
        } else {
            0.0
        },
    )
}

/// The trigrams of each word, which is padded with two spaces before it and one after.
pub(crate) fn words(text: &str) -> Result<Vec<Vec<Trigram>>> {
    check_size(text.len() * 16)?;
    let words = text
        .split(|c: char| !c.is_ascii_alphanumeric())
        .filter(|word| !word.is_empty());
    Ok(words
        .map(|word| {
            format!("  {word} ")
                .to_ascii_lowercase()
                .as_bytes()
                .array_windows()
                .copied()
                .collect()
        })
        .collect())
}
