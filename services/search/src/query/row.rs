//! Result rows, their values and their sort keys.
//!
//! Groups of two releases exchange these types, so their archived layout is fixed. Only variants
//! may be added, at the end.

use super::group::Accumulator;
use super::summary::Summary;
use crate::args::{at_most, parse_number};
use crate::index::documents::{items, push_cell};
use crate::index::ordinal;
use crate::limits::{UNIT_BYTES, UNSLICED_UNITS_MAX};
use rkyv::{Archive, Deserialize, Serialize};
use std::borrow::Cow;
use store::Result;

/// A column's value, owned or borrowed.
#[derive(Clone, Copy, Debug, Archive, Serialize, Deserialize)]
pub(crate) enum Cell<B> {
    Missing,
    Number(f64),
    Distance(f32),
    Bytes(B),
    /// A number from an expression. As in Redis, it is shown with 12 significant digits unless it
    /// is an integer.
    Computed(f64),
    /// Strings, as [`items`] reads them.
    List(B),
    /// A number of a JSON document as text, which may be more precise than an `f64`.
    Digits(B),
}

/// From here on, an `f64` cannot hold every integer.
pub(crate) const EXACT_INTEGER_MAX: f64 = (1_u64 << f64::MANTISSA_DIGITS) as f64;

pub(crate) type Value<'a> = Cell<Cow<'a, [u8]>>;

impl<B: From<Vec<u8>>> Cell<B> {
    pub(crate) fn computed(number: Option<f64>) -> Cell<B> {
        number
            .filter(|number| !number.is_nan())
            .map_or(Cell::Missing, Cell::Computed)
    }

    pub(crate) fn flag(flag: bool) -> Cell<B> {
        Cell::Computed(flag.into())
    }

    pub(crate) fn list(items: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Cell<B> {
        let mut list = Vec::new();
        items
            .into_iter()
            .for_each(|item| push_cell(&mut list, Some(item.as_ref())));
        Cell::List(list.into())
    }
}

impl<B: AsRef<[u8]>> Cell<B> {
    pub(crate) fn map<'a, T>(&'a self, convert: impl FnOnce(&'a [u8]) -> T) -> Cell<T> {
        match self {
            Cell::Missing => Cell::Missing,
            Cell::Number(number) => Cell::Number(*number),
            Cell::Distance(distance) => Cell::Distance(*distance),
            Cell::Bytes(bytes) => Cell::Bytes(convert(bytes.as_ref())),
            Cell::Computed(number) => Cell::Computed(*number),
            Cell::List(list) => Cell::List(convert(list.as_ref())),
            Cell::Digits(digits) => Cell::Digits(convert(digits.as_ref())),
        }
    }

    pub(crate) fn bytes(&self) -> usize {
        size_of::<Cell<Vec<u8>>>()
            + if let Cell::Bytes(bytes) | Cell::List(bytes) | Cell::Digits(bytes) = self {
                bytes.as_ref().len()
            } else {
                0
            }
    }

    pub(crate) fn number(&self) -> Option<f64> {
        match self {
            Cell::Missing | Cell::List(_) => None,
            Cell::Number(number) | Cell::Computed(number) => Some(*number),
            Cell::Distance(distance) => Some(f64::from(*distance)),
            Cell::Bytes(bytes) | Cell::Digits(bytes) => parse_number(bytes.as_ref()),
        }
    }

    pub(crate) fn is_true(&self) -> bool {
        match self {
            Cell::Bytes(bytes) | Cell::List(bytes) => !bytes.as_ref().is_empty(),
            _ => self.number().is_some_and(|number| number != 0.0),
        }
    }

    /// The value as a client sees it. The items of a list are joined with commas.
    pub(crate) fn text(&self) -> Option<Cow<'_, [u8]>> {
        let number = match *self {
            Cell::Missing => return None,
            Cell::Bytes(ref bytes) | Cell::Digits(ref bytes) => return Some(bytes.as_ref().into()),
            Cell::List(ref list) => {
                return Some(Vec::from_iter(items(list.as_ref())).join(&b',').into());
            }
            Cell::Distance(distance) => distance.to_string(),
            Cell::Computed(number) if number.fract() == 0.0 && number.abs() < i64::MAX as f64 => {
                (number as i64).to_string()
            }
            Cell::Computed(number) => {
                format_number(format!("{number:.11e}").parse().unwrap_or(number))
            }
            Cell::Number(number) => format_number(number),
        };
        Some(number.into_bytes().into())
    }

    /// Appends a prefix-free encoding whose byte order is the sort order. Missing values sort last
    /// in both directions.
    pub(crate) fn push_sort_key(&self, is_descending: bool, key: &mut Vec<u8>) {
        key.push(u8::from(matches!(self, Cell::Missing)));
        let start = key.len();
        // These may share a column with strings, none of which starts with these bytes.
        match self {
            Cell::Computed(_) | Cell::Digits(_) => key.extend([0, 2]),
            Cell::List(_) => key.extend([0, 3]),
            _ => {}
        }
        if let Cell::Bytes(bytes) | Cell::List(bytes) = self {
            for part in bytes.as_ref().split_inclusive(|byte| *byte == 0) {
                key.extend_from_slice(part);
                key.extend(part.ends_with(&[0]).then_some(1));
            }
            key.extend([0, 0]);
        } else if let Some(number) = self.number() {
            key.extend(ordinal(number).to_be_bytes());
            // Integers that round to the same `f64` must remain different groups.
            if matches!(self, Cell::Computed(_) | Cell::Digits(_))
                && number.abs() >= EXACT_INTEGER_MAX
            {
                key.extend(
                    self.text()
                        .iter()
                        .flat_map(|digits| digits.iter())
                        .chain(&[0])
                        .map(|byte| if number < 0.0 { !byte } else { *byte }),
                );
            }
        }
        if is_descending {
            key[start..].iter_mut().for_each(|byte| *byte = !*byte);
        }
    }
}

pub(crate) fn format_number(number: f64) -> String {
    if number != 0.0 && !(1e-7..1e21).contains(&number.abs()) {
        format!("{number:e}")
    } else {
        (number + 0.0).to_string()
    }
}

/// A document or a group.
#[derive(Clone, Debug, Default, Archive, Serialize, Deserialize)]
pub(crate) struct Row {
    pub(crate) key: Vec<u8>,
    pub(crate) cells: Vec<Cell<Vec<u8>>>,
    /// The whole document, if the query returns it.
    pub(crate) content: Vec<(Vec<u8>, Vec<u8>)>,
    /// For a group, one per reducer.
    pub(crate) accumulators: Vec<Accumulator>,
    /// For a group in a [`crate::Stream`], one per reducer. They travel beside the rows.
    #[rkyv(with = rkyv::with::Skip)]
    pub(crate) summaries: Vec<Summary>,
}

impl Row {
    /// The memory of a field in [`Row::content`].
    pub(crate) fn field_bytes(name: &[u8], value: &[u8]) -> usize {
        size_of::<(Vec<u8>, Vec<u8>)>() + name.len() + value.len()
    }

    pub(crate) fn bytes(&self) -> usize {
        let content: usize = self
            .content
            .iter()
            .map(|(name, value)| Row::field_bytes(name, value))
            .sum();
        size_of::<Row>()
            + self.key.len()
            + self.cells.iter().map(Cell::bytes).sum::<usize>()
            + content
            + size_of_val(&*self.accumulators)
            + self.summaries.iter().map(Summary::bytes).sum::<usize>()
    }
}

/// Limits work that cannot pause.
#[derive(Default)]
pub(crate) struct Budget {
    pub(crate) spent: usize,
}

impl Budget {
    pub(crate) fn spend_on(&mut self, bytes: usize) -> Result<()> {
        self.spend(bytes / UNIT_BYTES)
    }

    pub(crate) fn spend(&mut self, units: usize) -> Result<()> {
        self.spent = self.spent.saturating_add(units);
        at_most(
            self.spent,
            UNSLICED_UNITS_MAX,
            "operations in the steps of a query; simplify them or use fewer rows",
        )
    }
}
