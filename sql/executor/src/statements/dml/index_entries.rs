//! Computes the entries that a row has in an index.

use std::collections::BTreeSet;

use bytes::Bytes;
use sql_planner::definition::{self, Style};
use sql_planner::metadata::{IndexValue, Table};
use sql_types::{Datum, Error, Result};

use super::format_values;
use crate::catalog::rules::{BoundIndex, IndexEntry, require_current_collations};
use crate::evaluation::Context;
use crate::evaluation::row_numbers::RowNumbers;
use crate::foundation::layout;

impl BoundIndex {
    /// The entry for a row stored at `row_key`, unless the predicate excludes it.
    pub(in crate::statements) fn entry(
        &self,
        context: &Context,
        row: &[Datum],
        row_key: &Bytes,
    ) -> Result<Option<IndexEntry>> {
        if self.definition.primary {
            return Ok(Some(IndexEntry {
                key: row_key.clone(),
                unique: true,
                values: Vec::new(),
            }));
        }
        require_current_collations(&self.definition, &self.options)?;
        let Some(values) = self.values_if_included(context, row)? else {
            return Ok(None);
        };
        if self.has_terms() {
            return Ok(Some(IndexEntry {
                key: row_key.clone(),
                unique: false,
                values,
            }));
        }
        let unique = self.definition.unique && self.can_conflict(&values);
        let mut key = self.prefix(&values);
        if !unique {
            key.extend_from_slice(&row_key[layout::PREFIX_BYTES..]);
        }
        Ok(Some(IndexEntry {
            key: key.into(),
            unique,
            values: Vec::new(),
        }))
    }

    pub(in crate::statements) fn duplicate_error(
        &self,
        context: &Context,
        table: &Table,
        row: &[Datum],
    ) -> Error {
        let name = &self.definition.name;
        let key = self.describe_key(
            context,
            table,
            &self.values(context, row).unwrap_or_default(),
        );
        let error = error!(
            UNIQUE_VIOLATION,
            "duplicate key value violates unique constraint \"{name}\""
        )
        .with_constraint(name);
        context.violation(error, table, format!("Key {key} already exists."))
    }

    /// `(a, b)=(1, 2)`
    pub(in crate::statements) fn describe_key(
        &self,
        context: &Context,
        table: &Table,
        values: &[Datum],
    ) -> String {
        let labels = self.definition.keys.iter().map(|key| match &key.value {
            IndexValue::Column(position) => sql_types::quote_ident(&table.columns[*position].name),
            IndexValue::Expression(text) => definition::to_sql(
                text,
                table,
                &Style {
                    catalog: context,
                    class_name: &|oid| {
                        Some(sql_types::quote_ident(
                            &context.catalog().objects().get(oid)?.name,
                        ))
                    },
                    is_pretty: true,
                },
            ),
        });
        let values = format_values(
            context,
            values.iter().zip(self.keys.iter().map(|key| key.ty)),
        );
        format!("({})=({values})", labels.collect::<Vec<_>>().join(", "))
    }

    /// `None` if the predicate excludes the row.
    pub(in crate::statements) fn values_if_included(
        &self,
        context: &Context,
        row: &[Datum],
    ) -> Result<Option<Vec<Datum>>> {
        self.includes(context, row)?
            .then(|| self.values(context, row))
            .transpose()
    }

    pub(in crate::statements) fn includes(&self, context: &Context, row: &[Datum]) -> Result<bool> {
        self.predicate.as_ref().map_or(Ok(true), |predicate| {
            predicate.is_true(row, &context.eval())
        })
    }

    pub(in crate::statements) fn values(
        &self,
        context: &Context,
        row: &[Datum],
    ) -> Result<Vec<Datum>> {
        self.keys
            .iter()
            .map(|key| key.eval(row, &context.eval()))
            .collect()
    }

    /// Replaces the entries of one version of a row with those of another. Returns how many the new
    /// one has. `numbers` must be given if the index numbers its rows.
    pub(in crate::statements) fn write_terms(
        &self,
        context: &Context,
        versions: [Option<&IndexEntry>; 2],
        numbers: Option<&mut RowNumbers<'_>>,
    ) -> Result<usize> {
        assert_eq!(numbers.is_some(), self.options.numbers_rows);
        let letters = context.catalog().locale().letters();
        let [before, after] = versions.map(|entry| {
            entry.map_or(Ok(BTreeSet::new()), |entry| {
                self.terms(&entry.values, letters)
            })
        });
        let terms = [before?, after?];
        let keys = [0, 1].map(|version| {
            let entry = versions[version].filter(|_| !terms[version].is_empty())?;
            Some(entry.key.slice(layout::PREFIX_BYTES..))
        });
        // What the entries of each version end with.
        let [old_name, new_name] = match numbers {
            Some(numbers) => numbers.replace(keys)?,
            None => keys,
        };
        let is_renamed = old_name != new_name;
        let [before, after] = terms;
        let transaction = context.transaction();
        if let Some(name) = old_name {
            for term in before
                .iter()
                .filter(|term| is_renamed || !after.contains(*term))
            {
                transaction.delete([term, &name[..]].concat().into())?;
            }
        }
        if let Some(name) = new_name {
            for term in after
                .iter()
                .filter(|term| is_renamed || !before.contains(*term))
            {
                transaction.put([term, &name[..]].concat().into(), name.clone())?;
            }
        }
        Ok(after.len())
    }
}
