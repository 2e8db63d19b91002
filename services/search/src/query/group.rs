//! `GROUPBY` and its reducers.
//!
//! Shards merge [`Accumulator`]s, which suffice for counts, sums and extremes. The other reducers
//! need the values themselves. Their inputs become *detail columns*, by which the shards group as
//! well, so that each distinct value travels once, with its count. In a [`crate::Stream`], they
//! keep a [`Summary`] instead.

use super::partial::check_size;
use super::row::{Budget, Cell, Row};
use super::summary::{Origin, Summary};
use crate::Partial;
use crate::args::{counted, integer, name, number, quoted};
use crate::index::documents::items;
use crate::limits::UNIT_BYTES;
use foldhash::quality::FixedState;
use rkyv::{Archive, Deserialize, Serialize};
use std::collections::BTreeSet;
use std::hash::BuildHasher;
use store::{Args, Error, Result};

const SAMPLE_MAX: usize = 1000;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Reducer {
    Count,
    Sum,
    Min,
    Max,
    Average,
    CountDistinct,
    CountDistinctRoughly,
    List,
    Deviation,
    Quantile(f64),
    First { is_descending: bool },
    Sample(usize),
}

/// A `REDUCE` clause whose columns are not resolved yet.
pub(super) struct ReduceClause<'a> {
    pub(super) reducer: Reducer,
    /// The input, then the `BY` column of `FIRST_VALUE`.
    pub(super) inputs: Vec<&'a [u8]>,
    pub(super) name: String,
}

#[derive(Clone, Debug)]
pub(super) struct Grouping {
    /// The group's keys, then the detail columns.
    pub(super) columns: Vec<usize>,
    keys: usize,
    /// Each with its inputs: the row's columns if an accumulator suffices, and otherwise positions
    /// in `columns`.
    pub(super) reducers: Vec<(Reducer, Vec<usize>)>,
    /// There are no detail columns, and all inputs are the row's columns.
    pub(super) keeps_summaries: bool,
}

/// A summary of numbers that shards can merge.
#[derive(Clone, Copy, Debug, Archive, Serialize, Deserialize)]
pub(crate) struct Accumulator {
    pub(super) count: u64,
    sum: f64,
    min: f64,
    max: f64,
}

impl Accumulator {
    const EMPTY: Accumulator = Accumulator::counting(0);

    pub(super) const fn counting(count: u64) -> Accumulator {
        Accumulator {
            count,
            sum: 0.0,
            min: f64::INFINITY,
            max: f64::NEG_INFINITY,
        }
    }

    fn of(number: f64) -> Accumulator {
        Accumulator {
            count: 1,
            sum: number,
            min: number,
            max: number,
        }
    }

    pub(super) fn merge(&mut self, other: &Accumulator) {
        self.count += other.count;
        self.sum += other.sum;
        self.min = self.min.min(other.min);
        self.max = self.max.max(other.max);
    }
}

impl<'a> ReduceClause<'a> {
    /// Parses the arguments after `REDUCE`.
    pub(super) fn parse(args: &mut Args<'a>) -> Result<ReduceClause<'a>> {
        const REDUCERS: [(&str, Reducer); 12] = [
            ("COUNT", Reducer::Count),
            ("SUM", Reducer::Sum),
            ("MIN", Reducer::Min),
            ("MAX", Reducer::Max),
            ("AVG", Reducer::Average),
            ("COUNT_DISTINCT", Reducer::CountDistinct),
            ("COUNT_DISTINCTISH", Reducer::CountDistinctRoughly),
            ("TOLIST", Reducer::List),
            ("STDDEV", Reducer::Deviation),
            ("QUANTILE", Reducer::Quantile(0.0)),
            (
                "FIRST_VALUE",
                Reducer::First {
                    is_descending: false,
                },
            ),
            ("RANDOM_SAMPLE", Reducer::Sample(0)),
        ];
        let Some((function, mut reducer)) =
            REDUCERS.into_iter().find(|(name, _)| args.keyword(name))
        else {
            return Err(Error::syntax(format!(
                "No such reducer: {}",
                quoted(args.bytes("the reducer")?)
            )));
        };
        let arguments = counted(args, function, 4)?;
        let mut inputs = Vec::new();
        let rest = &mut Args::new(&arguments);
        if reducer != Reducer::Count {
            rest.bytes("a field")
                .map_err(|_| Error::syntax(format!("{function} needs a field")))?;
            inputs.push(arguments[0]);
        }
        match &mut reducer {
            Reducer::Quantile(fraction) => *fraction = number(rest, "the quantile")?,
            Reducer::Sample(size) => *size = integer(rest, "the sample size", 0..=SAMPLE_MAX)?,
            Reducer::First { is_descending } if rest.keyword("BY") => {
                inputs.push(rest.bytes("the BY field").map(|_| arguments[2])?);
                *is_descending = rest.one_of(&["ASC", "DESC"]) == Some("DESC");
            }
            _ => {}
        }
        if matches!(reducer, Reducer::Quantile(fraction) if !(0.0..=1.0).contains(&fraction)) {
            return Err(Error::syntax("the quantile must be from 0 to 1"));
        }
        rest.finish()?;
        let listed = Vec::from_iter(arguments.iter().map(|argument| {
            String::from_utf8_lossy(argument)
                .trim_start_matches('@')
                .to_owned()
        }));
        let generated = format!("__generated_alias{function}{}", listed.join(",")).to_lowercase();
        Ok(ReduceClause {
            reducer,
            inputs,
            name: if args.keyword("AS") {
                name(args, "an alias")?
            } else {
                generated
            },
        })
    }
}

impl Reducer {
    pub(super) fn needs_values(self) -> bool {
        !matches!(
            self,
            Reducer::Count | Reducer::Sum | Reducer::Min | Reducer::Max | Reducer::Average
        )
    }
}

impl Grouping {
    pub(super) fn new(keys: Vec<usize>) -> Grouping {
        Grouping {
            keys: keys.len(),
            columns: keys,
            reducers: Vec::new(),
            keeps_summaries: false,
        }
    }

    /// Replaces the detail columns with summaries.
    pub(super) fn summarize(&mut self) {
        if std::mem::replace(&mut self.keeps_summaries, true) {
            return;
        }
        for (reducer, inputs) in &mut self.reducers {
            for input in inputs.iter_mut().filter(|_| reducer.needs_values()) {
                *input = self.columns[*input];
            }
        }
        self.columns.truncate(self.keys);
    }

    /// Adds a part of a group to the rest of it.
    pub(super) fn merge(&self, group: &mut Row, part: &Row) {
        for (known, more) in group.accumulators.iter_mut().zip(&part.accumulators) {
            known.merge(more);
        }
        let summaries = group.summaries.iter_mut().zip(&part.summaries);
        for ((known, more), (reducer, _)) in summaries.zip(&self.reducers) {
            known.merge(*reducer, more);
        }
    }

    pub(super) fn add_reducer(&mut self, reducer: Reducer, mut inputs: Vec<usize>) {
        for input in inputs.iter_mut().filter(|_| reducer.needs_values()) {
            let known = (self.keys..self.columns.len()).find(|at| self.columns[*at] == *input);
            self.columns.extend(known.is_none().then_some(*input));
            *input = known.unwrap_or(self.columns.len() - 1);
        }
        self.reducers.push((reducer, inputs));
    }

    /// Adds a row to its group, or to several if a key is a list. Returns the bytes read.
    pub(super) fn accumulate<B: AsRef<[u8]>>(
        &self,
        groups: &mut Partial,
        cell: impl Fn(usize) -> Result<Cell<B>>,
        origin: Origin<'_>,
        budget: &mut Budget,
    ) -> Result<usize> {
        let mut bytes = 0;
        let mut read = |column: &usize| {
            cell(*column)
                .inspect(|cell| bytes += cell.bytes())
                .and_then(|cell| check_size(bytes).map(|()| cell))
        };
        let cells: Vec<Cell<B>> = self.columns.iter().map(&mut read).collect::<Result<_>>()?;
        let mut summaries = Vec::new();
        for (reducer, inputs) in self.reducers.iter().filter(|_| self.keeps_summaries) {
            let inputs = inputs.iter().filter(|_| reducer.needs_values());
            let inputs = inputs.map(&mut read).collect::<Result<Vec<_>>>()?;
            summaries.push(Summary::of(*reducer, &inputs, origin));
        }
        let summarize = |(reducer, inputs): &(Reducer, Vec<usize>)| match inputs
            .first()
            .filter(|_| !reducer.needs_values())
        {
            Some(column) => Ok(cell(*column)?
                .number()
                .map_or(Accumulator::EMPTY, Accumulator::of)),
            None => Ok(Accumulator::of(origin.position as f64)),
        };
        let part = Row {
            accumulators: self.reducers.iter().map(summarize).collect::<Result<_>>()?,
            summaries,
            ..Row::default()
        };
        let lists = cells[..self.keys]
            .iter()
            .enumerate()
            .filter_map(|(at, cell)| match cell {
                Cell::List(list) => Some((at, Vec::from_iter(items(list.as_ref())))),
                _ => None,
            });
        let lists: Vec<(usize, Vec<&[u8]>)> = lists.collect();
        let mut chosen = Vec::from_iter(cells.iter().map(|cell| cell.map(|bytes| bytes)));
        let mut key = Vec::new();
        for mut combination in 0..lists.iter().fold(1_usize, |product, (_, items)| {
            product.saturating_mul(items.len().max(1))
        }) {
            for (at, items) in &lists {
                chosen[*at] = items
                    .get(combination % items.len().max(1))
                    .map_or(Cell::Missing, |item| Cell::Bytes(*item));
                combination /= items.len().max(1);
            }
            key.clear();
            chosen
                .iter()
                .for_each(|cell| cell.push_sort_key(false, &mut key));
            budget.spend(
                key.len() / UNIT_BYTES
                    + if lists.is_empty() {
                        0
                    } else {
                        4 + self.reducers.len()
                    },
            )?;
            if groups.admits(&key, usize::MAX) && !groups.merge_into_group(self, &key, &part)? {
                let group = Row {
                    cells: chosen.iter().map(|cell| cell.map(Vec::from)).collect(),
                    ..part.clone()
                };
                groups.insert(key.clone(), group, usize::MAX)?;
            }
        }
        Ok(bytes)
    }

    /// Turns the merged partial groups into rows of keys and results.
    pub(super) fn reduce(&self, groups: Partial, budget: &mut Budget) -> Result<Vec<Row>> {
        let parts: Vec<Row> = groups.rows.into_values().collect();
        let key_of = |row: &Row| {
            row.cells[..self.keys]
                .iter()
                .fold(Vec::new(), |mut key, cell| {
                    (cell.push_sort_key(false, &mut key), key).1
                })
        };
        let mut rows = Vec::new();
        let mut bytes = 0;
        for group in parts.chunk_by(|a, b| self.columns.len() > self.keys && key_of(a) == key_of(b))
        {
            let mut cells = group[0].cells[..self.keys].to_vec();
            for (at, (reducer, inputs)) in self.reducers.iter().enumerate() {
                let parts = group
                    .iter()
                    .map(|part| (&*part.cells, part.accumulators[at]));
                let cell = if reducer.needs_values() && self.keeps_summaries {
                    group[0].summaries[at].result(*reducer)
                } else if reducer.needs_values() {
                    budget.spend(
                        group
                            .iter()
                            .flat_map(|part| {
                                inputs
                                    .iter()
                                    .map(|at| 2 + part.cells[*at].bytes() / UNIT_BYTES)
                            })
                            .sum(),
                    )?;
                    reduce_values(*reducer, inputs, parts, budget)?
                } else {
                    reduce_numbers(*reducer, parts.map(|(_, accumulator)| accumulator))
                };
                bytes += if matches!(cell, Cell::Bytes(_) | Cell::List(_)) {
                    cell.bytes()
                } else {
                    0
                };
                cells.push(check_size(bytes).map(|()| cell)?);
            }
            rows.push(Row {
                cells,
                ..Row::default()
            });
        }
        Ok(rows)
    }
}

fn reduce_numbers(reducer: Reducer, parts: impl Iterator<Item = Accumulator>) -> Cell<Vec<u8>> {
    let mut all = Accumulator::EMPTY;
    parts.for_each(|part| all.merge(&part));
    Cell::Number(match reducer {
        Reducer::Count => all.count as f64,
        Reducer::Sum => all.sum,
        _ if all.count == 0 => return Cell::Missing,
        Reducer::Min => all.min,
        Reducer::Max => all.max,
        _ => all.sum / all.count as f64,
    })
}

/// Each of `parts` has its cells, and an accumulator of the positions of its rows.
fn reduce_values<'a>(
    reducer: Reducer,
    inputs: &[usize],
    parts: impl Iterator<Item = (&'a [Cell<Vec<u8>>], Accumulator)>,
    budget: &mut Budget,
) -> Result<Cell<Vec<u8>>> {
    let parts: Vec<_> = parts
        .filter(|(cells, _)| !matches!(cells[inputs[0]], Cell::Missing))
        .collect();
    let values = || {
        parts
            .iter()
            .map(|(cells, rows)| (&cells[inputs[0]], rows.count))
    };
    let numbers = || values().filter_map(|(value, count)| Some((value.number()?, count as f64)));
    let distinct = || {
        let mut distinct = BTreeSet::new();
        values().for_each(|(value, _)| match value {
            Cell::List(list) => distinct.extend(items(list).map(Into::into)),
            _ => distinct.extend(value.text()),
        });
        distinct
    };
    Ok(match reducer {
        Reducer::CountDistinct | Reducer::CountDistinctRoughly => {
            Cell::Number(distinct().len() as f64)
        }
        Reducer::Deviation => {
            let count: f64 = numbers().map(|(_, count)| count).sum();
            let mean = numbers().map(|(number, count)| number * count).sum::<f64>() / count;
            let squares: f64 = numbers()
                .map(|(number, count)| (number - mean).powi(2) * count)
                .sum();
            Cell::computed(Some(if count > 1.0 {
                (squares / (count - 1.0)).sqrt()
            } else {
                0.0
            }))
        }
        Reducer::Quantile(fraction) => {
            let mut sorted: Vec<(f64, f64)> = numbers().collect();
            sorted.sort_unstable_by(|a, b| a.0.total_cmp(&b.0));
            let mut rank = (fraction * sorted.iter().map(|(_, count)| count).sum::<f64>()).ceil();
            sorted
                .into_iter()
                .find(|(_, count)| (rank -= count, rank <= 0.0).1)
                .map_or(Cell::Missing, |(number, _)| Cell::Number(number))
        }
        Reducer::First { is_descending } => {
            let order = |(cells, rows): &&(&[Cell<Vec<u8>>], Accumulator)| {
                let mut key = Vec::new();
                inputs[1..]
                    .iter()
                    .for_each(|by| cells[*by].push_sort_key(is_descending, &mut key));
                (key, rows.min as u64)
            };
            parts
                .iter()
                .min_by_key(order)
                .map_or(Cell::Missing, |(cells, _)| cells[inputs[0]].clone())
        }
        Reducer::Sample(size) => {
            let mut ranks = sample_ranks(size as u64, values().map(|(_, count)| count).sum());
            let mut end = 0;
            let mut sample = Vec::new();
            for (value, count) in values() {
                end += count;
                while ranks.first().is_some_and(|rank| *rank < end) {
                    ranks.pop_first();
                    budget.spend(2 + value.bytes() / UNIT_BYTES)?;
                    sample.extend(value.text());
                }
            }
            Cell::list(sample)
        }
        _ => Cell::list(distinct()),
    })
}

/// Floyd's algorithm for `size` distinct numbers below `total`. The choice is pseudorandom, and the
/// same for the same arguments.
fn sample_ranks(size: u64, total: u64) -> BTreeSet<u64> {
    let mut ranks = BTreeSet::new();
    for limit in total.saturating_sub(size)..total {
        if !ranks.insert(FixedState::default().hash_one(limit) % (limit + 1)) {
            ranks.insert(limit);
        }
    }
    ranks
}
