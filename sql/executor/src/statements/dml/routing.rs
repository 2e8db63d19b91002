//! Routes rows to the partitions that must store them, also when a split copies them there.

use std::sync::Arc;

use bytes::Bytes;
use sql_storage::View;
use sql_types::{Datum, Result};

use super::deferred::verify_written;
use super::writer::{Change, Version};
use super::{Writer, format_values};
use crate::catalog::partitions::{Partitions, convert};
use crate::catalog::rules::Rules;
use crate::evaluation::Context;
use crate::evaluation::large_values::ColumnUse;
use crate::foundation::{Row, layout};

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

/// A row's copy in another partition has a key that follows from the row alone, so it can be
/// deleted again. Like [`Writer::load`], these enforce only the indexes. The rows must end with
/// their keys.
impl Writer {
    pub(crate) async fn insert_copies(&mut self, rows: Vec<Row>) -> Result<()> {
        let mut changes = Vec::with_capacity(rows.len());
        let mut keys = Vec::with_capacity(rows.len());
        for row in rows {
            let copy = self.copy_of(row)?;
            keys.push(copy.key.clone());
            changes.push(Change {
                old: None,
                new: Some(copy),
            });
        }
        self.write(&changes).await?;
        for index in &self.rules.indexes {
            if index.is_checked_later() {
                verify_written(&self.context, &self.rules, index.definition.oid, &keys).await?;
            }
        }
        Ok(())
    }

    pub(crate) async fn delete_copies(&mut self, rows: Vec<Row>) -> Result<()> {
        let mut changes = Vec::with_capacity(rows.len());
        for row in rows {
            changes.push(Change {
                old: Some(self.copy_of(row)?),
                new: None,
            });
        }
        // The copies have large values of their own, whose chunks only their stored rows name.
        let copies = changes.iter().flat_map(|change| &change.old);
        let keys = Vec::from_iter(copies.map(|copy| copy.key.clone()));
        let stored = self.context.transaction().get(&keys, View::Latest).await?;
        let table = &self.rules.table;
        for (key, value) in keys.iter().zip(stored) {
            let Some(value) = value else { continue };
            let uses = ColumnUse::Change {
                read: &[],
                assigned: &[],
            };
            self.context
                .decode_locked_row(table, table, (key, &value), uses)
                .await?;
        }
        self.write(&changes).await
    }

    fn copy_of(&self, row: Row) -> Result<Version> {
        let table = &self.rules.table;
        let key = match table.primary_key() {
            Some(index) => {
                let columns = index.keys.iter().filter_map(|key| key.column());
                layout::key(index.storage, columns.map(|position| &row[position]))
            }
            // Row numbers are unique in the whole database.
            None => {
                let original = layout::row_key(table, &row)?;
                [
                    &table.storage.to_be_bytes(),
                    &original[layout::PREFIX_BYTES..],
                ]
                .concat()
            }
        };
        let key = Bytes::from(key);
        let indexes = self.rules.indexes.iter();
        let entries = indexes.map(|index| index.entry(&self.context, &row, &key));
        let entries = entries.collect::<Result<_>>()?;
        Ok(Version { row, key, entries })
    }
}
