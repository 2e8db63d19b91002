//! Finds the partitions that may have rows whose key parts meet some restrictions.

use std::collections::BTreeSet;
use std::ops::{Bound, RangeBounds};

use sql_planner::Comparison;
use sql_planner::metadata::Oid;
use sql_planner::objects::{PartitionBound, RangeLimit, Strategy};
use sql_types::Datum;

use super::Partitions;
use crate::foundation::Row;

/// The most combinations of the listed values of several key parts.
const COMBINATIONS_MAX: usize = 10_000;

/// What a filter allows of one key part.
#[derive(Clone)]
pub(crate) struct Restriction {
    /// The only values that it allows, of which one may be NULL.
    listed: Option<BTreeSet<Datum>>,
    excluded: BTreeSet<Datum>,
    /// In their [comparable](super::KeyOrder::limit) form.
    bounds: (Bound<RangeLimit>, Bound<RangeLimit>),
}

impl Default for Restriction {
    fn default() -> Self {
        Self {
            listed: None,
            excluded: BTreeSet::new(),
            bounds: (Bound::Unbounded, Bound::Unbounded),
        }
    }
}

impl Restriction {
    pub(crate) fn allow_only(&mut self, values: impl IntoIterator<Item = Datum>) {
        let is_listed = |value: &Datum| self.listed.as_ref().is_none_or(|all| all.contains(value));
        self.listed = Some(values.into_iter().filter(is_listed).collect());
    }

    /// A value that differs from another is not NULL either.
    pub(crate) fn exclude(&mut self, value: Datum) {
        self.excluded.extend([value, Datum::Null]);
    }

    fn requires_null(&self) -> bool {
        let listed = self.listed.as_ref();
        listed.is_some_and(|all| all.iter().all(Datum::is_null))
    }

    fn allows_null(&self) -> bool {
        let listed = self.listed.as_ref();
        !self.excluded.contains(&Datum::Null) && listed.is_none_or(|all| all.contains(&Datum::Null))
    }
}

impl Partitions {
    /// Adds an inequality with a value that is not NULL.
    pub(crate) fn narrow(
        &self,
        restrictions: &mut [Restriction],
        part: usize,
        comparison: Comparison,
        value: &Datum,
    ) {
        let restriction = &mut restrictions[part];
        restriction.exclude(Datum::Null);
        let limit = self.order.limit(part, value);
        let (lower, upper) = &mut restriction.bounds;
        // A bound is at least as tight as an earlier one that allows its value.
        let is_above_lower = (lower.clone(), Bound::Unbounded).contains(&limit);
        let is_below_upper = (Bound::Unbounded, upper.clone()).contains(&limit);
        match comparison {
            Comparison::Gt if is_above_lower => *lower = Bound::Excluded(limit),
            Comparison::GtEq if is_above_lower => *lower = Bound::Included(limit),
            Comparison::Lt if is_below_upper => *upper = Bound::Excluded(limit),
            Comparison::LtEq if is_below_upper => *upper = Bound::Included(limit),
            _ => {}
        }
    }

    /// The partitions for one restriction of each key part.
    pub(crate) fn matching(&self, restrictions: &[Restriction]) -> BTreeSet<Oid> {
        let prefixes = self.listed_prefixes(restrictions);
        let Some(length) = prefixes.first().map(Vec::len) else {
            return BTreeSet::new();
        };
        if length == self.key.len() {
            return prefixes.iter().filter_map(|key| self.find(key)).collect();
        }
        let mut found = BTreeSet::new();
        match self.strategy {
            Strategy::Range => {
                for prefix in &prefixes {
                    self.add_ranges(prefix, &restrictions[length..], &mut found);
                }
            }
            Strategy::List => {
                let listed = self.listed.iter();
                let allowed = listed.filter(|(value, _)| self.allows(&restrictions[0], 0, value));
                found.extend(allowed.map(|(_, oid)| *oid).chain(self.default));
            }
            Strategy::Hash => found.extend(self.all.iter().map(|(oid, _)| *oid)),
        }
        found
    }

    fn allows(&self, restriction: &Restriction, part: usize, value: &Datum) -> bool {
        !restriction.excluded.contains(value)
            && (value.is_null() || restriction.bounds.contains(&self.order.limit(part, value)))
    }

    /// Every allowed combination of the leading key parts whose values are listed.
    fn listed_prefixes(&self, restrictions: &[Restriction]) -> Vec<Row> {
        let mut prefixes = vec![Row::new()];
        for (part, restriction) in restrictions.iter().enumerate() {
            let Some(listed) = &restriction.listed else {
                break;
            };
            if prefixes.len() > 1 && prefixes.len() * listed.len() > COMBINATIONS_MAX {
                break;
            }
            let mut longer = Vec::new();
            for value in listed
                .iter()
                .filter(|own| self.allows(restriction, part, own))
            {
                let extended = |prefix: &Row| prefix.iter().chain([value]).cloned().collect();
                longer.extend(prefixes.iter().map(extended));
            }
            prefixes = longer;
        }
        prefixes
    }

    /// Adds the range partitions for the keys that start with `prefix`. `rest` restricts their
    /// other parts.
    fn add_ranges(&self, prefix: &[Datum], rest: &[Restriction], found: &mut BTreeSet<Oid>) {
        // Only the default partition has keys with a NULL.
        if prefix.iter().any(Datum::is_null) || rest.iter().any(Restriction::requires_null) {
            return found.extend(self.default);
        } else if rest.iter().any(Restriction::allows_null) {
            found.extend(self.default);
        }
        let (lower, upper) = &rest[0].bounds;
        let mut covered_to = match lower {
            Bound::Included(limit) => self.position(prefix, Some(limit), RangeLimit::Min),
            Bound::Excluded(limit) => self.position(prefix, Some(limit), RangeLimit::Max),
            Bound::Unbounded => self.position(prefix, None, RangeLimit::Min),
        };
        let end = match upper {
            Bound::Included(limit) => self.position(prefix, Some(limit), RangeLimit::Max),
            Bound::Excluded(limit) => self.position(prefix, Some(limit), RangeLimit::Min),
            Bound::Unbounded => self.position(prefix, None, RangeLimit::Max),
        };
        let first = self.all.partition_point(
            |(_, bound)| matches!(bound, PartitionBound::Range([_, upper]) if *upper <= covered_to),
        );
        for (oid, bound) in &self.all[first..] {
            let PartitionBound::Range([lower, upper]) = bound else {
                continue;
            };
            if covered_to >= end || *lower >= end {
                break;
            } else if *lower > covered_to {
                found.extend(self.default);
            }
            found.insert(*oid);
            covered_to.clone_from(upper);
        }
        if covered_to < end {
            found.extend(self.default);
        }
    }

    /// The place among the bounds just before (`Min`) or just after (`Max`) all the keys that start
    /// with some values.
    fn position(
        &self,
        prefix: &[Datum],
        next: Option<&RangeLimit>,
        side: RangeLimit,
    ) -> Vec<RangeLimit> {
        let values = prefix.iter().enumerate();
        let mut limits: Vec<_> = values
            .map(|(part, value)| self.order.limit(part, value))
            .chain(next.cloned())
            .collect();
        // A longer list compares as greater, so this is just after a whole key.
        let is_after_key = limits.len() == self.key.len() && side == RangeLimit::Max;
        limits.resize(self.key.len() + usize::from(is_after_key), side);
        limits
    }

    /// Puts partitions in the order of their bounds, with the default last.
    pub(crate) fn in_order(&self, chosen: &BTreeSet<Oid>) -> Vec<Oid> {
        if chosen.len() <= 1 {
            return chosen.iter().copied().collect();
        }
        let all = self.bounds().map(|(oid, _)| oid);
        all.filter(|oid| chosen.contains(oid)).collect()
    }

    /// Whether all the keys of each of these partitions sort before those of the next.
    pub(crate) fn are_consecutive(&self, chosen: &BTreeSet<Oid>) -> bool {
        if self.default.is_some_and(|oid| chosen.contains(&oid)) {
            return false;
        }
        match self.strategy {
            Strategy::Range => true,
            Strategy::List => {
                let listed = || self.listed.iter().filter(|(_, oid)| chosen.contains(oid));
                let mut runs: Vec<_> = listed().map(|(_, oid)| oid).collect();
                runs.dedup();
                runs.len() == chosen.len() && !listed().any(|(value, _)| value.is_null())
            }
            Strategy::Hash => false,
        }
    }
}
