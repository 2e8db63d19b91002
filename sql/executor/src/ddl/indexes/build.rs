//! Fills an index while its table is locked. The entries are encoded into one buffer, sorted, and given to the transaction together.

use std::hash::{DefaultHasher, Hash, Hasher};

use bytes::Bytes;
use sql_planner::objects::IndexOptions;
use sql_planner::schema::{Index, Oid, Table};
use sql_storage::{Isolation, ScanOptions, View};
use sql_types::{Datum, Error, Result, sort_interruptibly};

use crate::ddl::Editor;
use crate::rules::BoundIndex;
use crate::{Context, dml, layout};

#[derive(Default)]
struct Entries {
    bytes: Vec<u8>,
    items: Vec<Item>,
}

/// An entry, as offsets in the buffer. Its value follows its key.
struct Item {
    /// The start of the key after the storage identifier, which decides most comparisons.
    head: u128,
    start: usize,
    /// The end of the part of the key that no other entry may share, or `start`.
    unique_end: usize,
    key_end: usize,
    end: usize,
}

impl Editor {
    /// The index must have new storage.
    pub(super) async fn build_index(&mut self, table: &Table, index: &Index, options: IndexOptions) -> Result<()> {
        self.lock(table.oid).await?;
        let (context, index) = (&*self.context, BoundIndex::new(&self.catalog(), table, index, options)?);
        let (wanted, mut entries, mut budget) = (index.wanted_columns(table), Entries::default(), context.budget());
        let mut scan = self.transaction().scan(layout::range(table.storage), ScanOptions { view: View::Latest, ..ScanOptions::default() });
        while let Some(page) = scan.next_page().await? {
            context.check_interrupt()?;
            for (key, value) in page {
                entries.add(context, table, &index, &key, &layout::decode_row(table, &key, &value, |position| wanted[position])?)?;
                budget.charge_bytes(entries.bytes.len() + entries.items.len() * size_of::<Item>() - budget.bytes())?;
            }
        }
        if let Some(duplicate) = entries.sort(context)? {
            let key = layout::referenced_key(table, duplicate);
            let value = self.transaction().get(std::slice::from_ref(&key), View::Latest).await?.remove(0).unwrap_or_default();
            return Err(duplicate_error(context, table, &index, &layout::decode_row(table, &key, &value, |_| true)?));
        }
        drop(budget);
        let bytes = Bytes::from(entries.bytes);
        let pairs = entries.items.into_iter().map(|item| (bytes.slice(item.start..item.key_end), bytes.slice(item.key_end..item.end)));
        self.transaction().put_sorted(pairs)?;
        if self.transaction().isolation() != Isolation::ReadCommitted {
            // The entries describe the newest rows, and this transaction will use them to find those of its snapshot.
            self.transaction().publish_writes();
            let is_unchanged = self.digest(table, View::Statement).await? == self.digest(table, View::Latest).await?;
            ensure!(is_unchanged, SERIALIZATION_FAILURE, "could not serialize access: \"{}\" changed after the snapshot", table.name);
        }
        Ok(())
    }

    /// Checks the existing rows against the exclusion constraint of an index that has been built and saved.
    pub(super) async fn validate_exclusion(&mut self, table: Oid, index: Oid) -> Result<()> {
        let (rules, mut cursor) = (self.catalog().rules(table)?, self.scan(table).await?);
        while let Some(rows) = cursor.next(&self.context).await? {
            dml::verify_rows(&self.context, &rules, index, &rows).await.map_err(|mut error| {
                error.message = error.message.replace("conflicting key value violates", "could not create");
                error
            })?;
        }
        Ok(())
    }

    async fn digest(&self, table: &Table, view: View) -> Result<u64> {
        let mut hasher = DefaultHasher::new();
        let mut scan = self.transaction().scan(layout::range(table.storage), ScanOptions { view, ..ScanOptions::default() });
        while let Some(page) = scan.next_page().await? {
            page.iter().for_each(|row| row.hash(&mut hasher));
        }
        Ok(hasher.finish())
    }
}

pub(super) fn duplicate_error(context: &Context, table: &Table, index: &BoundIndex, row: &[Datum]) -> Error {
    let mut error = index.duplicate_error(context, table, row);
    error.message = format!("could not create unique index \"{}\"", index.definition.name);
    error
}

impl Entries {
    fn add(&mut self, context: &Context, table: &Table, index: &BoundIndex, row_key: &[u8], row: &[Datum]) -> Result<()> {
        let Some(values) = index.values_if_included(context, row)? else { return Ok(()) };
        let suffix = &row_key[layout::PREFIX_BYTES..];
        if index.has_terms() {
            for term in index.terms(&values)? {
                let start = self.bytes.len();
                [&term, suffix, suffix].iter().for_each(|part| self.bytes.extend_from_slice(part));
                self.push(start, start, self.bytes.len() - suffix.len());
            }
            return Ok(());
        }
        let (start, can_conflict) = (self.bytes.len(), index.is_key() && index.can_conflict(&values));
        self.bytes.extend_from_slice(&index.definition.storage.to_be_bytes());
        values.iter().enumerate().for_each(|(part, value)| index.push_key(&mut self.bytes, part, value));
        let unique_end = if can_conflict { self.bytes.len() } else { start };
        if !(can_conflict && index.definition.unique) {
            self.bytes.extend_from_slice(suffix);
        }
        let key_end = self.bytes.len();
        self.bytes.extend_from_slice(index.covering_value(table, row, row_key).as_deref().unwrap_or(suffix));
        self.push(start, unique_end, key_end);
        Ok(())
    }

    fn push(&mut self, start: usize, unique_end: usize, key_end: usize) {
        let (key, mut head) = (&self.bytes[start + layout::PREFIX_BYTES..key_end], [0; 16]);
        let length = key.len().min(head.len());
        head[..length].copy_from_slice(&key[..length]);
        self.items.push(Item { head: u128::from_be_bytes(head), start, unique_end, key_end, end: self.bytes.len() });
    }

    /// Returns the value of an entry that has a duplicate, if there is one.
    fn sort(&mut self, context: &Context) -> Result<Option<&[u8]>> {
        let bytes = &self.bytes;
        let (key, unique) = (|item: &Item| &bytes[item.start..item.key_end], |item: &Item| &bytes[item.start..item.unique_end]);
        sort_interruptibly(&mut self.items, context, |a, b| a.head.cmp(&b.head).then_with(|| key(a).cmp(key(b))))?;
        let duplicate = self.items.array_windows().find(|[a, b]| a.start < a.unique_end && unique(a) == unique(b));
        Ok(duplicate.map(|[_, item]| &bytes[item.key_end..item.end]))
    }
}
