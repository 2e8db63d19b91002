//! Fills an index while its table is locked. The entries are encoded, sorted in memory or in a
//! temporary file, and given to the transaction together.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::Range;

use sql_planner::metadata::{Index, Oid, Table};
use sql_planner::objects::IndexOptions;
use sql_storage::{Isolation, ScanOptions, SortedRows, View};
use sql_types::{Datum, Error, Result, sqlstate};

use crate::catalog::rules::BoundIndex;
use crate::evaluation::large_values::{RowSource, expansion_batches};
use crate::evaluation::{Context, row_numbers};
use crate::foundation::layout;
use crate::statements::ddl::Editor;
use crate::statements::dml;

/// Memory is reserved this far ahead, rather than for each entry.
const RESERVED_BYTES: usize = 16 << 10;

#[derive(Default)]
struct Entries {
    rows: SortedRows,
    /// For a deferrable key, the entries that must be distinct, without the row's key that makes
    /// them so.
    deferrable_keys: SortedRows,
    key: Vec<u8>,
    /// For the rows of this batch, if the index numbers them.
    numbers: Range<u64>,
}

impl Editor {
    /// The index must have new storage.
    pub(super) async fn build_index(
        &mut self,
        table: &Table,
        index: &Index,
        options: IndexOptions,
    ) -> Result<()> {
        self.lock(table.oid).await?;
        let caller = self.act_as_owner(table)?;
        let result = self.load_entries(table, index, options).await;
        self.act_as(caller).and(result)
    }

    async fn load_entries(
        &self,
        table: &Table,
        index: &Index,
        options: IndexOptions,
    ) -> Result<()> {
        let context = &*self.context;
        let index = BoundIndex::new(&self.catalog(), table, index, options)?;
        let wanted = index.wanted_columns(table);
        let is_wanted = |position: usize| wanted[position];
        let mut entries = Entries::default();
        let mut budget = context.budget();
        let positions =
            Vec::from_iter((0..table.columns.len()).filter(|position| wanted[*position]));
        let mut row = vec![Datum::Null; wanted.len()];
        let mut scan = self.transaction().scan(
            layout::range(table.storage),
            ScanOptions {
                view: View::Latest,
                ..ScanOptions::default()
            },
        );
        while let Some(page) = scan.next_packed_page().await? {
            context.check_interrupt()?;
            for batch in expansion_batches(&Vec::from_iter(page.rows())) {
                if index.options.numbers_rows {
                    entries.numbers = row_numbers::reserve(context, batch.len()).await?;
                }
                let expanded = context.expand_rows(table, batch, RowSource::LATEST, &is_wanted);
                for (key, value) in expanded.await? {
                    layout::decode_columns(table, &value, &positions, &mut row)?;
                    if wanted[table.key_position()] {
                        row[table.key_position()] = key.into();
                    }
                    entries.add(context, table, &index, key, &row)?;
                    if let Some(excess) = (entries.rows.bytes() + entries.deferrable_keys.bytes())
                        .checked_sub(budget.bytes())
                    {
                        budget.charge_bytes(excess + RESERVED_BYTES)?;
                    }
                }
                for rows in [&mut entries.rows, &mut entries.deferrable_keys] {
                    rows.spill_if_full(context.memory(), context)?;
                }
            }
        }
        if let Some(duplicate) = entries.sort(context, &index)? {
            let key = layout::referenced_key(table, &duplicate);
            let value = self
                .transaction()
                .get(std::slice::from_ref(&key), View::Latest)
                .await?
                .remove(0)
                .unwrap_or_default();
            let stored = context.read_row(table, (&key, &value), RowSource::LATEST, &is_wanted);
            let duplicate = stored.await?.unwrap_or(row);
            return Err(duplicate_error(context, table, &index, &duplicate));
        }
        drop(budget);
        self.transaction()
            .load(layout::range(index.definition.storage), entries.rows)?;
        if self.transaction().isolation() != Isolation::ReadCommitted {
            // The entries describe the newest rows, and this transaction will use them to find
            // those of its snapshot.
            self.transaction().publish_writes();
            let is_unchanged = self.digest(table, View::Statement).await?
                == self.digest(table, View::Latest).await?;
            ensure!(
                is_unchanged,
                SERIALIZATION_FAILURE,
                "could not serialize access: \"{}\" changed after the snapshot",
                table.name
            );
        }
        Ok(())
    }

    /// Checks the existing rows against the exclusion constraint of an index that has been built
    /// and saved.
    pub(super) async fn validate_exclusion(&mut self, table: Oid, index: Oid) -> Result<()> {
        let caller = self.act_as_owner(&self.table(table)?)?;
        let result = self.find_conflicts(table, index).await;
        self.act_as(caller).and(result)
    }

    async fn find_conflicts(&mut self, table: Oid, index: Oid) -> Result<()> {
        let rules = self.catalog().rules(table)?;
        let mut cursor = self.scan(table).await?;
        while let Some(rows) = cursor.next(&self.context).await? {
            dml::verify_rows(&self.context, &rules, index, &rows)
                .await
                .map_err(|mut error| {
                    if error.code == sqlstate::EXCLUSION_VIOLATION
                        && let Some(name) = &error.constraint
                    {
                        error.message = format!("could not create exclusion constraint \"{name}\"");
                    }
                    error
                })?;
        }
        Ok(())
    }

    async fn digest(&self, table: &Table, view: View) -> Result<u64> {
        let mut hasher = DefaultHasher::new();
        let mut scan = self.transaction().scan(
            layout::range(table.storage),
            ScanOptions {
                view,
                ..ScanOptions::default()
            },
        );
        while let Some(page) = scan.next_page().await? {
            page.iter().for_each(|row| row.hash(&mut hasher));
        }
        Ok(hasher.finish())
    }
}

pub(super) fn duplicate_error(
    context: &Context,
    table: &Table,
    index: &BoundIndex,
    row: &[Datum],
) -> Error {
    let mut error = index.duplicate_error(context, table, row);
    error.message = format!(
        "could not create unique index \"{}\"",
        index.definition.name
    );
    error
}

impl Entries {
    fn add(
        &mut self,
        context: &Context,
        table: &Table,
        index: &BoundIndex,
        row_key: &[u8],
        row: &[Datum],
    ) -> Result<()> {
        let suffix = &row_key[layout::PREFIX_BYTES..];
        if !index.includes(context, row)? {
            return Ok(());
        } else if index.has_terms() {
            return self.add_terms(context, index, suffix, row);
        }
        self.key.clear();
        self.key
            .extend_from_slice(&index.definition.storage.to_be_bytes());
        let mut can_conflict = index.is_key();
        for (part, key) in index.keys.iter().enumerate() {
            let value = if let Some(position) = key.as_column() {
                &row[position]
            } else {
                &key.eval(row, &context.eval())?
            };
            can_conflict &= index.can_conflict(std::slice::from_ref(value));
            index.push_key(&mut self.key, part, value);
        }
        if can_conflict && !index.definition.unique {
            self.deferrable_keys.push(&self.key, suffix)?;
        }
        if !(can_conflict && index.definition.unique) {
            self.key.extend_from_slice(suffix);
        }
        self.rows.push(
            &self.key,
            index
                .covering_value(table, row, row_key)
                .as_deref()
                .unwrap_or(suffix),
        )
    }

    fn add_terms(
        &mut self,
        context: &Context,
        index: &BoundIndex,
        suffix: &[u8],
        row: &[Datum],
    ) -> Result<()> {
        let letters = context.catalog().locale().letters();
        let terms = index.terms(&index.values(context, row)?, letters)?;
        let mut encoded_number = None;
        if index.options.numbers_rows && !terms.is_empty() {
            let number = self.numbers.next().expect("each row has a number");
            for (key, value) in row_numbers::entries(index, suffix, number) {
                self.rows.push(&key, &value)?;
            }
            encoded_number = Some(row_numbers::encode(number));
        }
        let name = encoded_number.as_deref().unwrap_or(suffix);
        terms
            .iter()
            .try_for_each(|term| self.rows.push(&[term, name].concat(), name))
    }

    /// Returns the value of an entry that has a duplicate, if there is one.
    fn sort(&mut self, context: &Context, index: &BoundIndex) -> Result<Option<Vec<u8>>> {
        self.rows.sort(context)?;
        self.deferrable_keys.sort(context)?;
        let keys = if index.definition.unique {
            &self.rows
        } else {
            &self.deferrable_keys
        };
        keys.find_duplicate(context)
    }
}
