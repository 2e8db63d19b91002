//! Reads and advances sequences.

use std::sync::Arc;

use sql_planner::metadata::{Oid, Privilege, Sequence, Table};
use sql_storage::SequenceOptions;
use sql_types::Result;

use super::Context;

impl Context {
    /// A sequence's last value, and whether `nextval` has returned it.
    pub async fn sequence_state(&self, table: &Table) -> Result<(i64, bool)> {
        Ok(self
            .transaction()
            .sequence(&table.storage.to_be_bytes())
            .await?
            .unwrap_or((sequence_of(table)?.start, false)))
    }

    /// Advances a sequence `count` times, without checking privileges.
    pub(crate) async fn next_values(&self, table: &Table, count: usize) -> Result<Vec<i64>> {
        let &Sequence {
            start,
            increment,
            min,
            max,
            cycle,
            ..
        } = sequence_of(table)?;
        let id = table.storage.to_be_bytes();
        let options = SequenceOptions {
            start,
            increment,
            min,
            max,
            cycle,
        };
        self.require_writable("nextval()")?;
        self.guard(table.oid);
        let mut values = Vec::with_capacity(count);
        while values.len() < count {
            let Some((first, taken)) = self
                .transaction()
                .next_values(&id, &options, (count - values.len()) as u64)
                .await?
            else {
                let (end, limit) = if increment > 0 {
                    ("maximum", max)
                } else {
                    ("minimum", min)
                };
                bail!(
                    SEQUENCE_GENERATOR_LIMIT_EXCEEDED,
                    "nextval: reached {end} value of sequence \"{}\" ({limit})",
                    table.name
                );
            };
            values.extend(
                std::iter::successors(Some(first), |value| value.checked_add(increment))
                    .take(taken as usize),
            );
        }
        let mut variables = self.session().variables();
        Arc::make_mut(&mut variables.sequence_values)
            .extend(values.last().map(|last| (table.oid, *last)));
        variables.last_sequence = Some(table.oid);
        Ok(values)
    }

    pub(super) async fn set_value(&self, table: &Table, value: i64, is_called: bool) -> Result<()> {
        let &Sequence { min, max, .. } = sequence_of(table)?;
        self.require_writable("setval()")?;
        if !(min..=max).contains(&value) {
            bail!(
                NUMERIC_VALUE_OUT_OF_RANGE,
                "setval: value {value} is out of bounds for sequence \"{}\" ({min}..{max})",
                table.name
            );
        }
        self.guard(table.oid);
        self.transaction()
            .set_sequence(&table.storage.to_be_bytes(), value, is_called)
            .await?;
        if is_called {
            Arc::make_mut(&mut self.session().variables().sequence_values).insert(table.oid, value);
        }
        Ok(())
    }

    pub(super) fn current_value(&self, oid: i64) -> Result<i64> {
        let Table { oid, name, .. } =
            &**self.sequence(oid, &[Privilege::Usage, Privilege::Select])?;
        let value = self.session().variables().sequence_values.get(oid).copied();
        value.ok_or_else(|| {
            error!(
                OBJECT_NOT_IN_PREREQUISITE_STATE,
                "currval of sequence \"{name}\" is not yet defined in this session"
            )
        })
    }

    pub(super) fn sequence(&self, oid: i64, any_of: &[Privilege]) -> Result<&Arc<Table>> {
        let table = self.catalog().require(oid as Oid)?;
        sequence_of(table)?;
        self.require_privilege(table, any_of)?;
        Ok(table)
    }
}

pub(crate) fn sequence_of(table: &Table) -> Result<&Sequence> {
    table
        .sequence()
        .ok_or_else(|| error!(WRONG_OBJECT_TYPE, "\"{}\" is not a sequence", table.name))
}
