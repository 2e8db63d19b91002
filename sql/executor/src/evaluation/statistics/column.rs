//! The distribution of one column's values.

use sql_types::Datum;

const COMMON_VALUES_MAX: usize = 100;
const HISTOGRAM_BUCKETS: usize = 200;
/// Larger values count as distinct, and are not kept.
const VALUE_BYTES_MAX: usize = 256;

/// What a sample shows about a column.
pub struct ColumnSummary {
    /// The fraction of rows that are NULL.
    pub nulls: f64,
    /// The mean size of the other values when they are stored.
    pub width: f64,
    /// The number of distinct other values in the table.
    pub distinct: f64,
    /// The most common values with their fractions of all rows, most frequent first.
    pub common: Vec<(Datum, f64)>,
    /// Ascending values that divide the rows that are not NULL into equal parts.
    pub histogram: Vec<Datum>,
}

impl ColumnSummary {
    pub(super) fn new(
        mut values: Vec<Datum>,
        table_rows: f64,
        known_distinct: Option<f64>,
    ) -> Self {
        let sampled = values.len().max(1) as f64;
        values.retain(|value| !value.is_null());
        let present = values.len() as f64;
        let mut encoded = Vec::new();
        values
            .iter()
            .for_each(|value| sql_types::codec::encode_value(value, &mut encoded));
        values.retain(|value| value.memory_size() <= VALUE_BYTES_MAX);
        values.sort_unstable();
        let mut runs: Vec<_> = values.chunk_by(|a, b| a == b).collect();
        let large = present - values.len() as f64;
        let seen = runs.len() as f64 + large;
        let seen_once = runs.iter().filter(|run| run.len() == 1).count() as f64 + large;
        // The Duj1 estimator of Haas and Stokes.
        let estimated = present * seen
            / (present - seen_once + seen_once * sampled / table_rows.max(sampled))
                .max(f64::MIN_POSITIVE);
        let distinct = known_distinct.unwrap_or(estimated).max(seen).max(1.0);
        // Unless the sample has every value, it takes clearly more than the average count to be
        // common.
        let least = if distinct <= seen && runs.len() <= COMMON_VALUES_MAX {
            0.0
        } else {
            2.0 + 2.0 * present / distinct
        };
        runs.retain(|run| run.len() as f64 > least);
        runs.sort_by_key(|run| std::cmp::Reverse(run.len()));
        let common = runs
            .iter()
            .take(COMMON_VALUES_MAX)
            .map(|run| (run[0].clone(), run.len() as f64 / sampled))
            .collect();
        let bounds = values.len().min(HISTOGRAM_BUCKETS + 1);
        let last = values.len().saturating_sub(1);
        let histogram = (0..bounds)
            .map(|bound| values[bound * last / (bounds - 1).max(1)].clone())
            .collect();
        Self {
            nulls: 1.0 - present / sampled,
            width: encoded.len() as f64 / present.max(1.0),
            distinct,
            common,
            histogram,
        }
    }

    /// The fraction of rows that have this value.
    pub(super) fn equal(&self, value: &Datum) -> f64 {
        if let Some((_, fraction)) = self.common.iter().find(|(common, _)| common == value) {
            return *fraction;
        }
        let others = 1.0
            - self.nulls
            - self
                .common
                .iter()
                .map(|(_, fraction)| fraction)
                .sum::<f64>();
        others.max(0.0) / (self.distinct - self.common.len() as f64).max(1.0)
    }

    /// The fraction of rows that have a lower value, or also an equal one.
    pub(super) fn below(&self, value: &Datum, or_equal: bool) -> f64 {
        let next = self
            .histogram
            .partition_point(|bound| bound < value || (or_equal && bound == value));
        let buckets = match (
            next.checked_sub(1)
                .map(|previous| &self.histogram[previous]),
            self.histogram.get(next),
        ) {
            (None, _) => return 0.0,
            (_, None) => return 1.0 - self.nulls,
            (Some(low), Some(high)) => {
                (next - 1) as f64 + interpolate(low, value, high).unwrap_or(0.5)
            }
        };
        buckets / (self.histogram.len() - 1) as f64 * (1.0 - self.nulls)
    }
}

fn interpolate(low: &Datum, value: &Datum, high: &Datum) -> Option<f64> {
    let number = |value: &Datum| match value {
        Datum::Int(number) | Datum::Time(number) | Datum::Timestamp(number) => Some(*number as f64),
        Datum::Date(days) => Some(f64::from(*days)),
        Datum::Float(number) => Some(*number),
        Datum::Numeric(number) => number
            .as_scaled()
            .map(|(digits, scale)| digits as f64 / 10_f64.powi(scale.into())),
        _ => None,
    };
    Some((number(value)? - number(low)?) / (number(high)? - number(low)?))
        .filter(|fraction| fraction.is_finite())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn assert_near(actual: f64, expected: f64) {
        assert!(
            (actual / expected - 1.0).abs() < 0.05,
            "{actual} is not near {expected}"
        );
    }

    #[test]
    fn a_skewed_column_has_a_common_value_and_an_even_rest() {
        let value = |row: i64| {
            [Datum::Null, Datum::Int(0), Datum::Int(row), Datum::Int(row)][row as usize % 4].clone()
        };
        let summary = ColumnSummary::new((0..2000).map(value).collect(), 2000.0, None);
        assert_eq!(
            (summary.nulls, summary.distinct, summary.common.len()),
            (0.25, 1001.0, 1)
        );
        assert_near(summary.equal(&Datum::Int(0)), 0.25);
        assert_near(summary.equal(&Datum::Int(7)), 0.0005);
        assert_near(summary.below(&Datum::Int(1000), false), 0.5);
        assert_eq!(
            [-1, 5000].map(|value| summary.below(&Datum::Int(value), true)),
            [0.0, 0.75]
        );
    }

    #[test]
    fn distinct_counts_grow_with_the_table_only_if_the_sample_has_few_duplicates() {
        let distinct = |values: i64| {
            ColumnSummary::new(
                (0..2000).map(|row| Datum::Int(row % values)).collect(),
                1e6,
                None,
            )
            .distinct
        };
        assert_near(distinct(50), 50.0);
        assert_near(distinct(2000), 1e6);
        assert_eq!(
            ColumnSummary::new(vec![Datum::Null], 1e6, None).distinct,
            1.0
        );
    }
}
