//! The order of a range partition key.
//!
//! Bounds are stored as they were written. Under a language's collation, they and the keys of rows
//! are replaced with sort keys before they are compared.

use sql_planner::binder::collation_over;
use sql_planner::metadata::Table;
use sql_planner::objects::{Constant, PartitionBound, RangeLimit, Strategy};
use sql_types::{Collation, Datum, Result};

use crate::catalog::Catalog;
use crate::catalog::rules::bind_key;

/// The collation of each key part. Lists and hashes need only equality, so theirs are `C`.
#[derive(Clone, PartialEq)]
pub(crate) struct KeyOrder(Vec<Collation>);

impl KeyOrder {
    pub(crate) fn of(catalog: &Catalog, table: &Table) -> Result<Self> {
        let options = catalog.objects().options(table.oid);
        let mut collations = Vec::new();
        let Some((strategy, keys)) = &options.partitioning else {
            return Ok(Self(collations));
        };
        for (part, key) in keys.iter().enumerate() {
            let value = bind_key(catalog, table, key)?;
            let is_text_range = *strategy == Strategy::Range && value.ty.is_collatable();
            collations.push(match options.partition_collations.get(&part) {
                _ if !is_text_range => Collation::BYTES,
                Some(declared) => *declared,
                None => collation_over(&value, table, catalog.locale().collation)?,
            });
        }
        Ok(Self(collations))
    }

    pub(crate) fn collation(&self, part: usize) -> Collation {
        self.0[part]
    }

    /// A value of a key part, or its sort key, in the form that compares with [`Self::limits`].
    pub(super) fn limit(&self, part: usize, value: &Datum) -> RangeLimit {
        RangeLimit::Value(Constant(self.0[part].comparable(value)))
    }

    /// One end of a range, in a form that compares as the key sorts.
    pub(crate) fn limits(&self, limits: &[RangeLimit]) -> Vec<RangeLimit> {
        let comparable = limits.iter().enumerate().map(|(part, limit)| match limit {
            RangeLimit::Value(Constant(value)) => self.limit(part, value),
            unbounded => unbounded.clone(),
        });
        comparable.collect()
    }

    /// The same for a whole bound.
    pub(crate) fn bound(&self, bound: &PartitionBound) -> PartitionBound {
        match bound {
            PartitionBound::Range([lower, upper]) => {
                PartitionBound::Range([self.limits(lower), self.limits(upper)])
            }
            other => other.clone(),
        }
    }
}
