//! Routes rows to the partitions that must store them.

use std::sync::Arc;

use sql_types::internal::{Datum, Result};

use super::format_values;
use crate::catalog::partitions::{Partitions, convert};
use crate::catalog::rules::Rules;
use crate::evaluation::Context;
use crate::foundation::Row;

impl Context {
    /// The table that must store a row of this one, and the row in its order.
    pub(in crate::statements) fn route(
        &self,
        mut rules: Arc<Rules>,
        mut row: Row,
    ) -> Result<(Arc<Rules>, Row)> {
        while let Some(partitions) = &rules.partitions {
            let key = partitions.key_of(self, &row)?;
            let Some(oid) = partitions.find(&key) else {
                let error = error!(
                    CHECK_VIOLATION,
                    "no partition of relation \"{}\" found for row", rules.table.name
                );
                let values = format_values(
                    self,
                    key.iter().zip(partitions.key.iter().map(|part| part.ty)),
                );
                return Err(self.violation(
                    error,
                    &rules.table,
                    format!("Partition key of the failing row contains ({values})."),
                ));
            };
            let partition = self.catalog().rules(oid)?;
            row = convert(row, &rules.table, &partition.table);
            rules = partition;
        }
        Ok((rules, row))
    }

    /// Whether a row meets the bounds of its table and of that table's ancestors.
    pub(in crate::statements) fn is_within_bounds(
        &self,
        rules: &Rules,
        row: &[Datum],
    ) -> Result<bool> {
        let Some(parent) = rules
            .parent
            .map(|oid| self.catalog().rules(oid))
            .transpose()?
        else {
            return Ok(true);
        };
        let row = convert(row.to_vec(), &rules.table, &parent.table);
        let found = parent
            .partitions
            .as_ref()
            .map(|partitions| {
                partitions
                    .key_of(self, &row)
                    .map(|key| partitions.find(&key))
            })
            .transpose()?;
        Ok(found.flatten() == Some(rules.table.oid) && self.is_within_bounds(&parent, &row)?)
    }
}

impl Partitions {
    fn key_of(&self, context: &Context, row: &[Datum]) -> Result<Row> {
        self.key
            .iter()
            .map(|part| part.eval(row, &context.eval()))
            .collect()
    }
}
