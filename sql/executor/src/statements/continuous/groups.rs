//! Folds table rows into changes of groups, and applies those to the stored groups and the view's
//! rows.
//!
//! A stored group is a row of: the key of its view row or NULL, an array of its spellings and their
//! row counts, and one tally per call.

use std::collections::BTreeMap;

use bytes::Bytes;
use sql_storage::{KeyRange, ScanOptions, View};
use sql_types::codec::{decode_value, encode_value};
use sql_types::{Budget, Datum, Error, Result, Tally};

use crate::evaluation::Context;
use crate::evaluation::continuous::{Definition, GROUPS, view_key};
use crate::evaluation::large_values::{RowSource, StoredRow, expansion_batches};
use crate::foundation::{Row, layout};
use crate::statements::dml::Writer;

/// The number of groups that are read or written together.
const BATCH_GROUPS: usize = 256;
/// About what a group takes in memory, besides its keys and tallies.
const GROUP_OVERHEAD_BYTES: usize = 256;

#[derive(Default)]
struct Group {
    row_key: Option<Bytes>,
    /// The number of rows with each encoding of the keys. Equal keys such as 1.0 and 1.00 are one
    /// group, which must show a present one.
    spellings: Vec<(Vec<u8>, i64)>,
    tallies: Vec<Tally>,
}

fn corrupted() -> Error {
    error!(
        DATA_CORRUPTED,
        "the state of a continuous materialized view does not match its table"
    )
    .with_hint("Refresh the view.")
}

fn decode_values(mut encoded: &[u8]) -> Result<Row> {
    std::iter::from_fn(|| (!encoded.is_empty()).then(|| decode_value(&mut encoded))).collect()
}

impl Group {
    fn new(definition: &Definition) -> Self {
        Self {
            tallies: vec![Tally::default(); definition.calls.len()],
            ..Self::default()
        }
    }

    fn count(&mut self, spelling: Vec<u8>, rows: i64) {
        match self
            .spellings
            .binary_search_by(|(known, _)| known.cmp(&spelling))
        {
            Ok(position) => self.spellings[position].1 += rows,
            Err(position) => self.spellings.insert(position, (spelling, rows)),
        }
    }

    fn merge(&mut self, change: Self, definition: &Definition) -> Result<()> {
        change
            .spellings
            .into_iter()
            .for_each(|(spelling, rows)| self.count(spelling, rows));
        self.spellings.retain(|(_, rows)| *rows != 0);
        if self.spellings.iter().any(|(_, rows)| *rows < 0) {
            return Err(corrupted());
        }
        self.tallies
            .iter_mut()
            .zip(change.tallies)
            .zip(&definition.calls)
            .try_for_each(|((own, other), call)| own.merge(&call.function, other))
    }

    /// An aggregate without `GROUP BY` has a group even without rows.
    fn exists(&self, definition: &Definition) -> bool {
        !self.spellings.is_empty() || definition.keys.is_empty()
    }

    /// The view's row, unless the group has none.
    fn output(&self, definition: &Definition, context: &Context) -> Result<Option<Row>> {
        if !self.exists(definition) {
            return Ok(None);
        }
        let keys = decode_values(self.spellings.first().map_or(&[], |(spelling, _)| spelling))?;
        let mut row: Row = keys
            .iter()
            .zip(&definition.keys)
            .map(|(value, key)| key.ty.restore(value))
            .collect();
        for (tally, call) in self.tallies.iter().zip(&definition.calls) {
            row.push(tally.finish(&call.function)?);
        }
        if !definition
            .having
            .as_ref()
            .map_or(Ok(true), |having| having.is_true(&row, &context.eval()))?
        {
            return Ok(None);
        }
        definition
            .outputs
            .iter()
            .map(|output| output.eval(&row, &context.eval()))
            .chain([Ok(Datum::Null)])
            .collect::<Result<_>>()
            .map(Some)
    }

    fn encode(&self) -> Bytes {
        let spellings = self
            .spellings
            .iter()
            .flat_map(|(spelling, rows)| [spelling[..].into(), (*rows).into()])
            .collect();
        let head = [self.row_key.as_deref().into(), Datum::Array(spellings)];
        let mut encoded = Vec::new();
        head.into_iter()
            .chain(self.tallies.iter().map(Tally::to_datum))
            .for_each(|value| encode_value(&value, &mut encoded));
        encoded.into()
    }

    fn decode(encoded: &[u8]) -> Result<Self> {
        let values = decode_values(encoded)?;
        let [row_key, Datum::Array(spellings), tallies @ ..] = &values[..] else {
            return Err(corrupted());
        };
        let spelling = |pair: &[Datum]| {
            if let [Datum::Bytea(bytes), Datum::Int(rows)] = pair {
                Ok((bytes.to_vec(), *rows))
            } else {
                Err(corrupted())
            }
        };
        Ok(Self {
            row_key: if let Datum::Bytea(key) = row_key {
                Some(Bytes::copy_from_slice(key))
            } else {
                None
            },
            spellings: spellings.chunks(2).map(spelling).collect::<Result<_>>()?,
            tallies: tallies
                .iter()
                .map(Tally::from_datum)
                .collect::<Result<_>>()?,
        })
    }
}

/// The rows that were added to and removed from each group.
pub(super) struct Groups<'a> {
    context: &'a Context,
    definition: &'a Definition,
    wanted: Vec<bool>,
    prefix: Vec<u8>,
    /// By storage key.
    changes: BTreeMap<Bytes, Group>,
    budget: Budget,
}

impl<'a> Groups<'a> {
    fn new(context: &'a Context, definition: &'a Definition) -> Self {
        let prefix = view_key(GROUPS, &definition.view);
        Self {
            context,
            definition,
            wanted: definition.wanted(),
            prefix,
            changes: BTreeMap::new(),
            budget: context.budget(),
        }
    }

    /// Adds every row of the table.
    pub(super) async fn of_table(context: &'a Context, definition: &'a Definition) -> Result<Self> {
        let mut groups = Self::new(context, definition);
        if definition.keys.is_empty() {
            groups
                .changes
                .insert(groups.prefix.clone().into(), Group::new(definition));
        }
        let mut scan = context.transaction().scan(
            layout::range(definition.source.storage),
            ScanOptions::default(),
        );
        while let Some(page) = scan.next_packed_page().await? {
            context.check_interrupt()?;
            let rows = Vec::from_iter(page.rows());
            groups.fold_all(&rows, RowSource::STATEMENT, false).await?;
        }
        Ok(groups)
    }

    /// Removes the rows that had these keys at the first revision, and adds those that have them at
    /// the second.
    pub(super) async fn of_changes(
        context: &'a Context,
        definition: &'a Definition,
        keys: &[Bytes],
        revisions: [u64; 2],
    ) -> Result<Self> {
        let mut groups = Self::new(context, definition);
        for (revision, is_removal) in revisions.into_iter().zip([true, false]) {
            let mut unread = keys;
            while !unread.is_empty() {
                context.check_interrupt()?;
                let values = context.transaction().get_at(unread, revision).await?;
                let mut rows = Vec::new();
                for (key, value) in unread.iter().zip(&values) {
                    rows.extend(value.as_deref().map(|value| (&key[..], value)));
                }
                let source = RowSource::Revision(revision);
                groups.fold_all(&rows, source, is_removal).await?;
                unread = &unread[values.len()..];
            }
        }
        Ok(groups)
    }

    async fn fold_all(
        &mut self,
        rows: &[StoredRow<'_>],
        source: RowSource,
        is_removal: bool,
    ) -> Result<()> {
        let table = &self.definition.source;
        for batch in expansion_batches(rows) {
            let wanted = |position: usize| self.wanted[position];
            let expanded = self.context.expand_rows(table, batch, source, &wanted);
            for (key, value) in expanded.await? {
                self.fold(key, &value, is_removal)?;
            }
        }
        Ok(())
    }

    fn fold(&mut self, key: &[u8], value: &[u8], is_removal: bool) -> Result<()> {
        let definition = self.definition;
        let eval = &self.context.eval();
        let row = layout::decode_row(&definition.source, key, value, |position| {
            self.wanted[position]
        })?;
        for condition in &definition.filter {
            if !condition.is_true(&row, eval)? {
                return Ok(());
            }
        }
        let mut group_key = self.prefix.clone();
        let mut spelling = Vec::new();
        for (position, key) in definition.keys.iter().enumerate() {
            let value = key.eval(&row, eval)?;
            encode_value(&key.ty.to_stored(&value), &mut spelling);
            if definition.is_grouped || position == 0 {
                layout::push_key(&mut group_key, &value);
            }
        }
        let key_bytes = group_key.len();
        let spelling_bytes = spelling.len();
        let group = self
            .changes
            .entry(group_key.into())
            .or_insert_with(|| Group::new(definition));
        let size = |group: &Group| {
            let tallies: usize = group.tallies.iter().map(Tally::memory_size).sum();
            if group.spellings.is_empty() {
                0
            } else {
                GROUP_OVERHEAD_BYTES + key_bytes + group.spellings.len() * spelling_bytes + tallies
            }
        };
        let before = size(group);
        group.count(spelling, if is_removal { -1 } else { 1 });
        for (tally, call) in group.tallies.iter_mut().zip(&definition.calls) {
            if call
                .filter
                .as_ref()
                .map_or(Ok(true), |filter| filter.is_true(&row, eval))?
            {
                tally.update(
                    &call.function,
                    &call
                        .args
                        .iter()
                        .map(|arg| arg.eval(&row, eval))
                        .collect::<Result<Row>>()?,
                    is_removal,
                )?;
            }
        }
        size(group)
            .checked_sub(before)
            .filter(|bytes| *bytes > 0)
            .map_or(Ok(()), |bytes| self.budget.charge_bytes(bytes))
    }

    /// Applies the changes to the stored groups, or with `replaces`, to none. Returns the number of
    /// view rows that it has inserted.
    ///
    /// Old rows are all deleted before new ones are inserted, so that a unique index of the view
    /// sees no state in between.
    pub(super) async fn store(mut self, replaces: bool) -> Result<u64> {
        let context = self.context;
        let definition = self.definition;
        let transaction = self.context.transaction();
        let rules = context.catalog().rules(definition.view.oid)?;
        let mut stored = transaction.scan(KeyRange::prefix(&self.prefix), ScanOptions::default());
        while replaces && let Some(page) = stored.next_page().await? {
            for (key, _) in page {
                self.budget.charge_bytes(GROUP_OVERHEAD_BYTES + key.len())?;
                self.changes
                    .entry(Bytes::copy_from_slice(&key))
                    .or_insert_with(|| Group::new(definition));
            }
        }
        let mut changed = Vec::new();
        let mut inserted = 0;
        while !self.changes.is_empty() {
            context.check_interrupt()?;
            let (keys, changes): (Vec<_>, Vec<_>) = std::iter::from_fn(|| self.changes.pop_first())
                .take(BATCH_GROUPS)
                .unzip();
            let mut outdated_rows = Vec::new();
            for ((encoded, key), change) in transaction
                .get(&keys, View::Statement)
                .await?
                .into_iter()
                .zip(keys)
                .zip(changes)
            {
                let mut group = encoded
                    .as_deref()
                    .map_or_else(|| Ok(Group::new(definition)), Group::decode)?;
                if replaces {
                    group = Group {
                        row_key: group.row_key,
                        ..Group::new(definition)
                    };
                }
                group.merge(change, definition)?;
                if Some(group.encode()) != encoded {
                    outdated_rows.extend(group.row_key.take());
                    changed.push((key, group));
                }
            }
            Writer::delete_derived(context, &rules, &outdated_rows).await?;
        }
        for batch in changed.chunks_mut(BATCH_GROUPS) {
            let rows = batch
                .iter()
                .map(|(_, group)| group.output(definition, context))
                .collect::<Result<Vec<_>>>()?;
            let have_rows: Vec<_> = rows.iter().map(Option::is_some).collect();
            let mut row_keys =
                Writer::insert_derived(context, &rules, rows.into_iter().flatten().collect())
                    .await?
                    .into_iter();
            inserted += row_keys.len() as u64;
            for ((key, group), has_row) in batch.iter_mut().zip(have_rows) {
                group.row_key = if has_row { row_keys.next() } else { None };
                if group.exists(definition) {
                    transaction.put(key.clone(), group.encode())
                } else {
                    transaction.delete(key.clone())
                }?;
            }
        }
        Ok(inserted)
    }
}
