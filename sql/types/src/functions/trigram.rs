//! The functions and operators of `pg_trgm`. As in the C locale, words consist of ASCII letters and digits.

use std::collections::{BTreeSet, HashSet};

use super::Call;
use super::registry::Registry;
use crate::env::Progress;
use crate::limits::check_size;
use crate::{Datum, Result, Type};

type Trigram = [u8; 3];

pub(super) fn register(r: &mut Registry) {
    r.scalar("show_trgm(text) _text in:pg_trgm", |c| {
        let all = BTreeSet::from_iter(words(c.text(0)?)?.concat());
        Ok(Datum::Array(all.iter().map(|trigram| String::from_utf8_lossy(trigram).into_owned().into()).collect()))
    });
    r.scalar("show_limit() float4 stable in:pg_trgm", |c| threshold(c, "similarity").map(Datum::Float));
    r.scalar("set_limit(float4) float4 volatile in:pg_trgm", |c| {
        c.env.call("set_config", &["pg_trgm.similarity_threshold".into(), c.output(0).into(), false.into()]).map(|_| c.args[0].clone())
    });
    r.scalar("similarity word_similarity strict_word_similarity(text, text) float4 in:pg_trgm", |c| Ok(f64::from(score(c)?.1).into()));
    r.scalar("<-> <<-> <->> <<<-> <->>>(text, text) float4 in:pg_trgm", |c| Ok(f64::from(1.0 - score(c)?.1).into()));
    r.scalar("% <% %> <<% %>>(text, text) bool stable in:pg_trgm", |c| {
        let (measure, score) = score(c)?;
        Ok((score >= threshold(c, measure)? as f32).into())
    });
}

fn threshold(c: &Call, measure: &str) -> Result<f64> {
    let setting = c.env.call("current_setting", &[format!("pg_trgm.{measure}_threshold").into()])?;
    Ok(if let Datum::Float(value) = crate::cast(setting, Type::Text, Type::Float4, c.env)? { value } else { 0.0 })
}

/// The trigrams of each word, which is padded with two spaces before it and one after.
fn words(text: &str) -> Result<Vec<Vec<Trigram>>> {
    check_size(text.len() * 16)?;
    let words = text.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty());
    Ok(words.map(|word| format!("  {word} ").to_ascii_lowercase().as_bytes().array_windows().copied().collect()).collect())
}

/// The measure that a function or operator stands for, and its value.
fn score(c: &Call) -> Result<(&'static str, f32)> {
    let (measure, first) = match c.function.name {
        "word_similarity" | "<%" | "<<->" => ("word_similarity", 0),
        "%>" | "<->>" => ("word_similarity", 1),
        "strict_word_similarity" | "<<%" | "<<<->" => ("strict_word_similarity", 0),
        "%>>" | "<->>>" => ("strict_word_similarity", 1),
        _ => ("similarity", 0),
    };
    let (wanted, text) = (HashSet::<Trigram>::from_iter(words(c.text(first)?)?.concat()), words(c.text(1 - first)?)?);
    // The best stretch of these units counts.
    let units = match measure {
        "similarity" => vec![text.concat()],
        "word_similarity" => text.concat().into_iter().map(|trigram| vec![trigram]).collect(),
        _ => text,
    };
    let (mut best, mut progress) = (0f32, Progress::new(c.env));
    for start in (0..units.len()).filter(|start| units[*start].iter().any(|trigram| wanted.contains(trigram))) {
        let (mut seen, mut shared) = (HashSet::new(), 0);
        for unit in &units[start..] {
            progress.step()?;
            shared += unit.iter().filter(|trigram| seen.insert(**trigram) && wanted.contains(*trigram)).count();
            best = best.max(shared as f32 / (wanted.len() + seen.len() - shared) as f32);
            if best * seen.len() as f32 > wanted.len() as f32 {
                break;
            }
        }
    }
    Ok((measure, best))
}
