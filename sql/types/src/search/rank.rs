//! `ts_rank` and `ts_rank_cd`.

use std::collections::{BTreeMap, BTreeSet};

use super::query::Operator;
use super::vector::{Occurrences, POSITION_MAX};
use super::{Query, Vector};
use crate::{Env, Result};

/// Of `D`, `C`, `B` and `A`.
pub(crate) const DEFAULT_WEIGHTS: [f32; 4] = [0.1, 0.2, 0.4, 1.0];

/// Ranks by how often the terms occur, and for a conjunction by how close they are.
pub(crate) fn rank(
    document: &Vector,
    query: &Query,
    weights: [f32; 4],
    options: i64,
    env: &dyn Env,
) -> Result<f32> {
    let mut terms = query.terms();
    let unpositioned = Occurrences::from([(POSITION_MAX, 0)]);
    terms.sort();
    terms.dedup_by_key(|term| &term.word);
    if terms.is_empty() || document.0.is_empty() {
        return Ok(0.0);
    }
    let weighed = |found: &Occurrences| -> Vec<_> {
        if found.is_empty() {
            &unpositioned
        } else {
            found
        }
        .iter()
        .map(|(at, weight)| (*at, weights[usize::from(*weight)]))
        .collect()
    };
    let entries: Vec<Vec<_>> = terms
        .iter()
        .map(|term| document.find(term).map(weighed).collect())
        .collect();
    let score = if terms.len() > 1
        && matches!(query, Query::Binary(Operator::And | Operator::Phrase(_), _))
    {
        proximity(&entries, env)?
    } else {
        entries
            .iter()
            .flatten()
            .fold(0.0, |sum, found| (f64::from(sum) + frequency(found)) as f32)
            / terms.len() as f32
    };
    Ok(normalize(score.into(), document, options, f64::log2) as f32)
}

/// Later occurrences count less, except that the heaviest counts in full.
fn frequency(occurrences: &[(u32, f32)]) -> f64 {
    let parts = occurrences
        .iter()
        .zip(1u32..)
        .map(|((_, weight), number)| (*weight, weight / number.pow(2) as f32));
    let (heaviest, its_part) = parts
        .clone()
        .reduce(|best, next| if next.0 > best.0 { next } else { best })
        .unwrap_or_default();
    f64::from(heaviest + parts.map(|(_, part)| part).sum::<f32>() - its_part) / 1.644_934_066_85
}

fn proximity(entries: &[Vec<Vec<(u32, f32)>>], env: &dyn Env) -> Result<f32> {
    let mut score = None;
    for (number, own) in entries.iter().enumerate() {
        for (found, earlier) in own.iter().flat_map(|found| {
            entries[..number]
                .iter()
                .filter_map(move |earlier| Some((found, earlier.last()?)))
        }) {
            env.check_interrupt()?;
            for ((at, weight), (other_at, other_weight)) in found
                .iter()
                .flat_map(|one| earlier.iter().map(move |other| (one, other)))
            {
                let closeness = match at.abs_diff(*other_at) {
                    0 if *at != POSITION_MAX => continue,
                    distance @ 1..=100 => {
                        (1.0 / (1.005 + 0.05 * (f64::from(distance) / 1.5 - 2.0).exp())) as f32
                    }
                    _ => 1e-30,
                };
                let part = (weight * other_weight * closeness).sqrt();
                score = Some(score.map_or(part, |sum: f32| {
                    (1.0 - (1.0 - f64::from(sum)) * (1.0 - f64::from(part))) as f32
                }));
            }
        }
    }
    Ok(score.unwrap_or(1e-20))
}

/// Ranks by the shortest stretches of the document that match.
pub(crate) fn rank_by_cover(
    document: &Vector,
    query: &Query,
    weights: [f32; 4],
    options: i64,
    env: &dyn Env,
) -> Result<f32> {
    let terms = BTreeSet::from_iter(query.terms());
    let found = terms.iter().flat_map(|term| {
        document
            .find(term)
            .flatten()
            .filter(|(_, weight)| term.accepts(**weight))
    });
    let found = Vec::from_iter(BTreeMap::from_iter(
        found.map(|(at, weight)| (*at, f64::from(weights[usize::from(*weight)]))),
    ));
    let covers = |first: usize, last: usize| {
        env.check_interrupt().is_err()
            || query.matches(document, &|at| {
                (found[first].0..=found[last].0).contains(&at)
            })
    };
    let mut score = 0.0;
    let mut start = 0;
    let mut middles = Vec::new();
    while let Some(last) = (start..found.len()).find(|last| covers(start, *last)) {
        env.check_interrupt()?;
        let first = (start..=last)
            .rev()
            .find(|first| covers(*first, last))
            .unwrap_or(start);
        let mean = (last - first + 1) as f64
            / found[first..=last]
                .iter()
                .map(|(_, weight)| 1.0 / weight)
                .sum::<f64>();
        score += mean / f64::from(1 + found[last].0 - found[first].0 - (last - first) as u32);
        middles.push(f64::from(found[first].0 + found[last].0) / 2.0);
        start = first + 1;
    }
    let density: f64 = middles
        .windows(2)
        .map(|pair| 1.0 / (pair[1] - pair[0]))
        .sum();
    if options & 4 != 0 && density > 0.0 {
        score /= middles.len() as f64 / density;
    }
    Ok(if found.is_empty() {
        0.0
    } else {
        normalize(score, document, options, f64::ln) as f32
    })
}

fn normalize(score: f64, document: &Vector, options: i64, log: fn(f64) -> f64) -> f64 {
    let words = document
        .0
        .values()
        .map(|found| found.len().max(1))
        .sum::<usize>() as f64;
    let distinct = document.0.len() as f64;
    let divisors = [
        (1, log(words + 1.0)),
        (2, words),
        (8, distinct),
        (16, (distinct + 1.0).log2()),
    ];
    let score = divisors
        .iter()
        .filter(|(bit, _)| options & bit != 0)
        .fold(score, |score, (_, divisor)| score / divisor);
    if options & 32 != 0 {
        score / (score + 1.0)
    } else {
        score
    }
}
