//! What a reducer keeps of a group's values in a [`crate::Stream`], where they are too many to keep
//! them all. Summaries merge in any order.

use super::group::Reducer;
use super::row::Cell;
use crate::index::documents::items;
use rkyv::{Archive, Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The size of the samples behind `QUANTILE` and `COUNT_DISTINCTISH`. Their standard errors are
/// 0.6% of the rank and 1.1%.
const SAMPLE_SIZE: usize = 8192;
/// The memory of a hash in a tree.
const HASH_BYTES: usize = 16;

#[derive(Clone, Debug, Archive, Serialize, Deserialize)]
pub(crate) enum Summary {
    /// For reducers whose accumulator suffices.
    Nothing,
    Moments {
        count: f64,
        mean: f64,
        /// The sum of squared deviations from the mean.
        squares: f64,
    },
    /// The lowest hashes of the values.
    Hashes(BTreeSet<u64>),
    /// The values with the lowest keys, and their memory.
    Values(BTreeMap<Vec<u8>, Cell<Vec<u8>>>, u64),
}

/// Where a row stands among the others.
#[derive(Clone, Copy)]
pub(super) struct Origin<'a> {
    /// Orders the rows for `FIRST_VALUE`.
    pub(super) position: usize,
    /// The document's key, if the row has one.
    pub(super) key: &'a [u8],
}

impl Summary {
    /// The summary of one row. `inputs` are the reducer's.
    pub(super) fn of<B: AsRef<[u8]>>(
        reducer: Reducer,
        inputs: &[Cell<B>],
        origin: Origin<'_>,
    ) -> Summary {
        let [value, by @ ..] = inputs else {
            return Summary::Nothing;
        };
        let texts = || match value {
            Cell::List(list) => items(list.as_ref()).map(Vec::from).collect(),
            _ => Vec::from_iter(value.text().map(Vec::from)),
        };
        let position = (origin.position as u64).to_be_bytes();
        // The lowest of these draw a uniform sample.
        let lot = || {
            hash(&[origin.key, &position].concat())
                .to_be_bytes()
                .to_vec()
        };
        match (reducer, value.number()) {
            _ if matches!(value, Cell::Missing) => Summary::Nothing,
            (Reducer::Deviation, Some(mean)) => Summary::Moments {
                count: 1.0,
                mean,
                squares: 0.0,
            },
            (Reducer::Quantile(_), Some(number)) => values([(lot(), Cell::Number(number))]),
            (Reducer::Sample(_), _) => values([(lot(), value.map(Vec::from))]),
            (Reducer::CountDistinct | Reducer::CountDistinctRoughly, _) => {
                Summary::Hashes(texts().iter().map(|text| hash(text)).collect())
            }
            (Reducer::List, _) => values(texts().into_iter().map(|text| (text, Cell::Missing))),
            (Reducer::First { is_descending }, _) => {
                let mut key = Vec::new();
                by.iter()
                    .for_each(|by| by.push_sort_key(is_descending, &mut key));
                key.extend(position);
                value.push_sort_key(false, &mut key);
                values([(key, value.map(Vec::from))])
            }
            _ => Summary::Nothing,
        }
    }

    pub(super) fn bytes(&self) -> usize {
        size_of::<Summary>()
            + match self {
                Summary::Hashes(hashes) => hashes.len() * HASH_BYTES,
                Summary::Values(_, bytes) => *bytes as usize,
                Summary::Nothing | Summary::Moments { .. } => 0,
            }
    }

    pub(super) fn merge(&mut self, reducer: Reducer, other: &Summary) {
        let kept_max = match reducer {
            Reducer::Quantile(_) | Reducer::CountDistinctRoughly => SAMPLE_SIZE,
            Reducer::Sample(size) => size,
            Reducer::First { .. } => 1,
            _ => usize::MAX,
        };
        match (self, other) {
            (own @ Summary::Nothing, _) => own.clone_from(other),
            (
                Summary::Moments {
                    count,
                    mean,
                    squares,
                },
                Summary::Moments {
                    count: other_count,
                    mean: other_mean,
                    squares: other_squares,
                },
            ) => {
                let distance = other_mean - *mean;
                let share = other_count / (*count + other_count);
                *squares += other_squares + distance * distance * *count * share;
                *mean += distance * share;
                *count += other_count;
            }
            (Summary::Hashes(hashes), Summary::Hashes(more)) => {
                hashes.extend(more);
                while hashes.len() > kept_max {
                    hashes.pop_last();
                }
            }
            (Summary::Values(values, bytes), Summary::Values(more, _)) => {
                for (key, value) in more {
                    if values.insert(key.clone(), value.clone()).is_none() {
                        *bytes += entry_bytes(key, value);
                    }
                }
                while values.len() > kept_max
                    && let Some((key, value)) = values.pop_last()
                {
                    *bytes = bytes.saturating_sub(entry_bytes(&key, &value));
                }
            }
            _ => {}
        }
    }

    pub(super) fn result(&self, reducer: Reducer) -> Cell<Vec<u8>> {
        let none = BTreeMap::new();
        let values = match self {
            Summary::Values(values, _) => values,
            _ => &none,
        };
        match (reducer, self) {
            (Reducer::Deviation, Summary::Moments { count, squares, .. }) if *count > 1.0 => {
                Cell::computed(Some((squares / (count - 1.0)).sqrt()))
            }
            (Reducer::Deviation, _) => Cell::Computed(0.0),
            (_, Summary::Hashes(hashes)) => {
                let is_full = reducer != Reducer::CountDistinct && hashes.len() == SAMPLE_SIZE;
                // Hashes are uniform, so the highest of a full sample shows what share it is.
                Cell::Number(match hashes.last().filter(|_| is_full) {
                    Some(highest) => {
                        let share = *highest as f64 / u64::MAX as f64;
                        ((SAMPLE_SIZE - 1) as f64 / share).round()
                    }
                    None => hashes.len() as f64,
                })
            }
            (Reducer::CountDistinct | Reducer::CountDistinctRoughly, _) => Cell::Number(0.0),
            (Reducer::Quantile(fraction), _) => {
                let mut numbers = Vec::from_iter(values.values().filter_map(Cell::number));
                numbers.sort_unstable_by(f64::total_cmp);
                let rank = (fraction * numbers.len() as f64).ceil() as usize;
                let number = numbers.get(rank.saturating_sub(1));
                number.map_or(Cell::Missing, |number| Cell::Number(*number))
            }
            (Reducer::Sample(size), _) => {
                Cell::list(values.values().take(size).filter_map(Cell::text))
            }
            (Reducer::List, _) => Cell::list(values.keys()),
            _ => values.values().next().cloned().unwrap_or(Cell::Missing),
        }
    }
}

/// The same on every node.
fn hash(bytes: &[u8]) -> u64 {
    seahash::hash(bytes)
}

fn entry_bytes(key: &[u8], value: &Cell<Vec<u8>>) -> u64 {
    (size_of::<Vec<u8>>() + key.len() + value.bytes()) as u64
}

fn values(entries: impl IntoIterator<Item = (Vec<u8>, Cell<Vec<u8>>)>) -> Summary {
    let values = BTreeMap::from_iter(entries);
    let bytes = values.iter().map(|(key, value)| entry_bytes(key, value));
    let bytes = bytes.sum();
    Summary::Values(values, bytes)
}
