//! Result rows, their sort keys, and the reducers of `GROUPBY`.

use crate::args::parse_number;
use crate::index::ordinal;
use rkyv::{Archive, Deserialize, Serialize};

/// A column's value, owned or borrowed.
#[derive(Clone, Copy, Debug, Archive, Serialize, Deserialize)]
pub(crate) enum Cell<B> {
    Missing,
    Number(f64),
    Distance(f32),
    Bytes(B),
}

impl<B: AsRef<[u8]>> Cell<B> {
    pub(crate) fn map<'a, T>(&'a self, convert: impl FnOnce(&'a [u8]) -> T) -> Cell<T> {
        match self {
            Cell::Missing => Cell::Missing,
            Cell::Number(number) => Cell::Number(*number),
            Cell::Distance(distance) => Cell::Distance(*distance),
            Cell::Bytes(bytes) => Cell::Bytes(convert(bytes.as_ref())),
        }
    }

    pub(crate) fn bytes(&self) -> usize {
        size_of::<Cell<Vec<u8>>>() + if let Cell::Bytes(bytes) = self { bytes.as_ref().len() } else { 0 }
    }

    fn number(&self) -> Option<f64> {
        match self {
            Cell::Missing => None,
            Cell::Number(number) => Some(*number),
            Cell::Distance(distance) => Some(f64::from(*distance)),
            Cell::Bytes(bytes) => parse_number(bytes.as_ref()),
        }
    }

    /// Appends a prefix-free encoding whose byte order is the sort order. Missing values sort last in both directions.
    pub(crate) fn push_sort_key(&self, is_descending: bool, key: &mut Vec<u8>) {
        key.push(u8::from(matches!(self, Cell::Missing)));
        let start = key.len();
        if let Cell::Bytes(bytes) = self {
            for part in bytes.as_ref().split_inclusive(|byte| *byte == 0) {
                key.extend_from_slice(part);
                key.extend(part.ends_with(&[0]).then_some(1));
            }
            key.extend([0, 0]);
        } else if let Some(number) = self.number() {
            key.extend(ordinal(number).to_be_bytes());
        }
        if is_descending {
            key[start..].iter_mut().for_each(|byte| *byte = !*byte);
        }
    }
}

impl Cell<Vec<u8>> {
    pub(crate) fn into_text(self) -> Option<Vec<u8>> {
        match self {
            Cell::Missing => None,
            Cell::Number(number) if number != 0.0 && !(1e-7..1e21).contains(&number.abs()) => Some(format!("{number:e}").into()),
            Cell::Number(number) => Some((number + 0.0).to_string().into()),
            Cell::Distance(distance) => Some(distance.to_string().into()),
            Cell::Bytes(bytes) => Some(bytes),
        }
    }
}

/// A document or a group.
#[derive(Clone, Debug, Default, Archive, Serialize, Deserialize)]
pub(crate) struct Row {
    pub(crate) key: Vec<u8>,
    pub(crate) cells: Vec<Cell<Vec<u8>>>,
    /// The whole hash, if the query returns it.
    pub(crate) content: Vec<(Vec<u8>, Vec<u8>)>,
    /// For a group, one per reducer.
    pub(crate) accumulators: Vec<Accumulator>,
}

impl Row {
    /// The memory of a field in [`Row::content`].
    pub(crate) fn field_bytes(name: &[u8], value: &[u8]) -> usize {
        size_of::<(Vec<u8>, Vec<u8>)>() + name.len() + value.len()
    }

    pub(crate) fn bytes(&self) -> usize {
        let content: usize = self.content.iter().map(|(name, value)| Row::field_bytes(name, value)).sum();
        size_of::<Row>() + self.key.len() + self.cells.iter().map(Cell::bytes).sum::<usize>() + content + size_of_val(&*self.accumulators)
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Reducer {
    Count,
    Sum,
    Min,
    Max,
    Average,
}

/// A summary of numbers from which every reducer follows, and which shards can merge.
#[derive(Clone, Copy, Debug, Archive, Serialize, Deserialize)]
pub(crate) struct Accumulator {
    count: u64,
    sum: f64,
    min: f64,
    max: f64,
}

impl Accumulator {
    pub(crate) const EMPTY: Accumulator = Accumulator { count: 0, sum: 0.0, min: f64::INFINITY, max: f64::NEG_INFINITY };

    /// Adds a value, unless it is missing or not a number.
    pub(crate) fn add(&mut self, cell: Cell<&[u8]>) {
        if let Some(number) = cell.number() {
            self.merge(&Accumulator { count: 1, sum: number, min: number, max: number });
        }
    }

    pub(crate) fn merge(&mut self, other: &Accumulator) {
        self.count += other.count;
        self.sum += other.sum;
        self.min = self.min.min(other.min);
        self.max = self.max.max(other.max);
    }

    pub(crate) fn result(&self, reducer: Reducer) -> Cell<Vec<u8>> {
        Cell::Number(match reducer {
            Reducer::Count => self.count as f64,
            Reducer::Sum => self.sum,
            _ if self.count == 0 => return Cell::Missing,
            Reducer::Min => self.min,
            Reducer::Max => self.max,
            Reducer::Average => self.sum / self.count as f64,
        })
    }
}
