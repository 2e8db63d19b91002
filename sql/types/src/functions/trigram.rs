//! The functions and operators of `pg_trgm`.

use std::collections::HashSet;

use super::Call;
use super::registry::Registry;
use crate::env::Progress;
use crate::trigram::{Trigram, threshold, words};
use crate::{Datum, Result};

pub(super) fn register(r: &mut Registry) {
    r.scalar("show_trgm(text) _text in:pg_trgm", |c| {
        let mut all = words(c.text(0)?, c.search_letters())?.concat();
        // PostgreSQL sorts them as signed bytes.
        all.sort_by_key(|trigram| trigram.map(u8::cast_signed));
        all.dedup();
        let texts = all.iter().map(|trigram| {
            if trigram
                .iter()
                .all(|byte| byte.is_ascii_alphanumeric() || *byte == b' ')
            {
                String::from_utf8_lossy(trigram).into()
            } else {
                format!("0x{}", hex::encode(trigram)).into()
            }
        });
        Ok(Datum::Array(texts.collect()))
    });
    r.scalar("show_limit() float4 stable in:pg_trgm", |c| {
        threshold(c.env, "similarity").map(Datum::Float)
    });
    r.scalar("set_limit(float4) float4 volatile in:pg_trgm", |c| {
        c.env
            .call(
                "set_config",
                &[
                    "pg_trgm.similarity_threshold".into(),
                    c.output(0).into(),
                    false.into(),
                ],
            )
            .map(|_| c.args[0].clone())
    });
    r.scalar(
        "similarity word_similarity strict_word_similarity(text, text) float4 in:pg_trgm",
        |c| Ok(f64::from(score(c)?.1).into()),
    );
    r.scalar(
        "<-> <<-> <->> <<<-> <->>>(text, text) float4 in:pg_trgm",
        |c| Ok(f64::from(1.0 - score(c)?.1).into()),
    );
    r.scalar("% <% %> <<% %>>(text, text) bool stable in:pg_trgm", |c| {
        let (measure, score) = score(c)?;
        Ok((score >= threshold(c.env, measure)? as f32).into())
    });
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
    let wanted = HashSet::<Trigram>::from_iter(words(c.text(first)?, c.search_letters())?.concat());
    let text = words(c.text(1 - first)?, c.search_letters())?;
    // The best stretch of these units counts.
    let units = match measure {
        "similarity" => vec![text.concat()],
        "word_similarity" => text
            .concat()
            .into_iter()
            .map(|trigram| vec![trigram])
            .collect(),
        _ => text,
    };
    let mut best = 0f32;
    let mut progress = Progress::new(c.env);
    for start in (0..units.len())
        .filter(|start| units[*start].iter().any(|trigram| wanted.contains(trigram)))
    {
        let mut seen = HashSet::new();
        let mut shared = 0;
        for unit in &units[start..] {
            progress.step()?;
            shared += unit
                .iter()
                .filter(|trigram| seen.insert(**trigram) && wanted.contains(*trigram))
                .count();
            best = best.max(shared as f32 / (wanted.len() + seen.len() - shared) as f32);
            if best * seen.len() as f32 > wanted.len() as f32 {
                break;
            }
        }
    }
    Ok((measure, best))
}
