//! The state of `count`, `sum` or `avg` for a set of rows from which rows can also be removed,
//! without changing any digit of the result.

use std::collections::BTreeMap;

use crate::error::{ensure, error};
use crate::{Datum, DefaultEnv, Function, Numeric, Result, Type};

// The classes of the special numerics. They are stored.
const NAN: i64 = -1;
const INFINITY: i64 = -2;
const NEGATIVE_INFINITY: i64 = -3;

/// The number and the sum of the values in each class. A finite numeric's class is its scale,
/// because a sum has the largest scale among its present values. Other values are in class 0. A
/// number is negative if more rows were removed than added.
#[derive(Clone, Debug, Default)]
pub struct Tally(BTreeMap<i64, (i64, Datum)>);

impl Function {
    /// Whether a [`Tally`] can compute this aggregate. Sums of floating-point numbers depend on the
    /// order of additions.
    pub fn has_tally(&self) -> bool {
        matches!(self.name, "count" | "sum" | "avg")
            && !matches!(self.ret, Type::Float4 | Type::Float8)
    }
}

impl Tally {
    /// Adds or removes a row.
    pub fn update(&mut self, function: &Function, args: &[Datum], is_removal: bool) -> Result<()> {
        let (class, value) = match args.first() {
            Some(Datum::Null) => return Ok(()),
            _ if function.name == "count" => (0, Datum::Null),
            Some(Datum::Numeric(Numeric::NaN)) => (NAN, Datum::Null),
            Some(Datum::Numeric(Numeric::Infinity)) => (INFINITY, Datum::Null),
            Some(Datum::Numeric(Numeric::NegativeInfinity)) => (NEGATIVE_INFINITY, Datum::Null),
            Some(Datum::Numeric(number)) => (number.scale(), args[0].clone()),
            other => (0, other.cloned().unwrap_or_default()),
        };
        let value = match value {
            Datum::Interval(interval) if is_removal => interval.neg()?.into(),
            Datum::Int(i64::MIN) if is_removal => Numeric::from(i64::MIN).neg()?.into(),
            Datum::Int(number) if is_removal => (-number).into(),
            Datum::Numeric(number) if is_removal => number.neg()?.into(),
            other => other,
        };
        self.add(class, (if is_removal { -1 } else { 1 }, value))
    }

    /// Applies the additions and removals of another tally.
    pub fn merge(&mut self, function: &Function, other: Self) -> Result<()> {
        other
            .0
            .into_iter()
            .try_for_each(|(class, part)| self.add(class, part))?;
        self.0.retain(|_, (count, _)| *count != 0);
        ensure!(
            self.0.values().all(|(count, _)| *count > 0),
            DATA_CORRUPTED,
            "{} has lost more rows than it had",
            function.name
        );
        Ok(())
    }

    fn add(&mut self, class: i64, (count, value): (i64, Datum)) -> Result<()> {
        let (total, sum) = self.0.entry(class).or_default();
        *total += count;
        *sum = match (std::mem::take(sum), value) {
            (Datum::Int(a), Datum::Int(b)) if let Some(sum) = a.checked_add(b) => sum.into(),
            (Datum::Int(a), Datum::Int(b)) => Numeric::from(a).add(&b.into())?.into(),
            (Datum::Int(a), Datum::Numeric(b)) | (Datum::Numeric(b), Datum::Int(a)) => {
                b.add(&a.into())?.into()
            }
            (Datum::Numeric(a), Datum::Numeric(b)) => a.add(&b)?.into(),
            (Datum::Interval(a), Datum::Interval(b)) => a.add(b)?.into(),
            (_, first) => first,
        };
        Ok(())
    }

    /// The result of the aggregate, after [`Self::merge`].
    pub fn finish(&self, function: &Function) -> Result<Datum> {
        let mut accumulator = function.accumulator();
        for (class, (count, sum)) in &self.0 {
            let special = [
                (NAN, Numeric::NaN),
                (INFINITY, Numeric::Infinity),
                (NEGATIVE_INFINITY, Numeric::NegativeInfinity),
            ];
            let value = special
                .into_iter()
                .find(|(own, _)| own == class)
                .map_or_else(|| sum.clone(), |(_, value)| value.into());
            accumulator.add_partial(*count, value)?;
        }
        accumulator.finish(&DefaultEnv)
    }

    /// Approximate bytes of memory.
    pub fn memory_size(&self) -> usize {
        /// A tree's smallest node.
        const NODE_BYTES: usize = 11 * size_of::<(i64, i64, Datum)>();
        self.0
            .values()
            .fold(NODE_BYTES, |bytes, (_, sum)| bytes + sum.memory_size())
    }

    /// The stored form: the class, number and sum of each class, in one array.
    pub fn to_datum(&self) -> Datum {
        Datum::Array(
            self.0
                .iter()
                .flat_map(|(class, (count, sum))| [(*class).into(), (*count).into(), sum.clone()])
                .collect(),
        )
    }

    /// Reads the stored form.
    pub fn from_datum(stored: &Datum) -> Result<Self> {
        let part = |part: &[Datum]| {
            Some((
                part.first()?.as_int()?,
                (part.get(1)?.as_int()?, part.get(2)?.clone()),
            ))
        };
        let parts = stored
            .as_array()
            .and_then(|parts| parts.chunks(3).map(part).collect());
        parts
            .map(Self)
            .ok_or_else(|| error!(DATA_CORRUPTED, "invalid state of an aggregate"))
    }
}
