//! Adds the entries of existing rows to an index that writers already maintain, in one short
//! transaction for each batch.
//!
//! A batch locks its rows and reads their newest versions, so no writer can change them before it
//! commits. It skips what is locked, and the next one first waits for that while it holds no other
//! row. Writers therefore wait for one batch at most.

use bytes::Bytes;
use sql_planner::metadata::{Oid, Table};
use sql_storage::{KeyRange, LockMode, LockWait, ScanOptions, View};
use sql_types::Result;

use super::build::duplicate_error;
use crate::catalog::rules::BoundIndex;
use crate::evaluation::large_values::RowSource;
use crate::evaluation::row_numbers::RowNumbers;
use crate::evaluation::{Context, Scope};
use crate::foundation::{Row, layout};

/// A batch of B-tree entries is then a small commit.
const BATCH_ROWS: usize = 500;
/// A batch ends early once it has this many entries.
const BATCH_ENTRIES: usize = 20_000;

/// The rows that are left.
#[derive(Clone)]
pub(super) struct Backfill {
    table: Oid,
    index: Oid,
    unread: Option<KeyRange>,
    skipped: Vec<Bytes>,
    /// A lock that a skipped row needs.
    blocker: Option<(Bytes, LockMode)>,
}

impl Backfill {
    pub(super) fn new(table: Oid, index: Oid) -> Self {
        Self {
            table,
            index,
            unread: None,
            skipped: Vec::new(),
            blocker: None,
        }
    }

    /// Writes one batch in the scope's transaction. Returns what is left once that commits, if
    /// anything.
    pub(super) async fn advance(mut self, mut scope: Scope) -> Result<Option<Self>> {
        if let Some((key, mode)) = self.blocker.take() {
            scope
                .transaction
                .lock_keys(&[key], mode, LockWait::Block)
                .await?;
            scope.transaction.start_statement();
        }
        scope.refresh_catalog().await?;
        let context = scope.context();
        let rules = scope.catalog.rules(self.table)?;
        let index = rules
            .indexes
            .iter()
            .find(|index| index.definition.oid == self.index);
        let index = index.ok_or_else(|| {
            error!(
                UNDEFINED_OBJECT,
                "the index was dropped while it was being built"
            )
        })?;
        context.guard(self.table);
        // A table that was truncated or rewritten has new storage.
        let whole = layout::range(rules.table.storage);
        let mut unread = self
            .unread
            .take()
            .filter(|unread| unread.start == whole.start)
            .unwrap_or(whole);
        let mut keys = std::mem::take(&mut self.skipped);
        keys.retain(|key| unread.start == key[..layout::PREFIX_BYTES]);
        if keys.is_empty() {
            // Going backward, it does not chase the rows that are being appended.
            let options = ScanOptions {
                view: View::Latest,
                reverse: true,
                first_page: BATCH_ROWS,
            };
            let Some(page) = scope
                .transaction
                .scan(unread.clone(), options)
                .next_page()
                .await?
            else {
                return Ok(None);
            };
            keys = page.into_iter().map(|(key, _)| key).collect();
            unread.end = keys[keys.len() - 1].clone();
        }
        // As in a plain build, the index's functions run as the table's owner.
        let owner = context.borrowed_identity(&rules.table.owner);
        scope
            .session
            .variables()
            .settings
            .set_identity(owner, true)?;
        let added = self.add(&scope.context(), &rules.table, index, keys).await;
        scope
            .session
            .variables()
            .settings
            .set_identity(context.settings.identity.clone(), true)?;
        added?;
        Ok(Some(Self {
            unread: Some(unread),
            ..self
        }))
    }

    async fn add(
        &mut self,
        context: &Context,
        table: &Table,
        index: &BoundIndex,
        keys: Vec<Bytes>,
    ) -> Result<()> {
        let transaction = context.transaction();
        let wanted = index.wanted_columns(table);
        let mut unique = Vec::<(Bytes, Row, Bytes)>::new();
        let mut written = 0;
        let row_locks = transaction
            .lock_keys(&keys, LockMode::Share, LockWait::SkipLocked)
            .await?;
        let mut numbers = None;
        if index.options.numbers_rows {
            let rows = keys.iter().map(|key| key.slice(layout::PREFIX_BYTES..));
            numbers = Some(RowNumbers::load(context, index, rows.collect(), keys.len()).await?);
        }
        for (locked, key) in row_locks.into_iter().zip(keys) {
            if locked.skipped || written >= BATCH_ENTRIES {
                self.skip(key.clone(), key, LockMode::Share);
                continue;
            }
            let Some(value) = locked.value else { continue };
            let suffix = &key[layout::PREFIX_BYTES..];
            if numbers.as_ref().is_some_and(|numbers| numbers.has(suffix)) {
                // A writer has added all its entries.
                continue;
            }
            let is_wanted = |position: usize| wanted[position];
            let row = context.read_row(table, (&key, &value), RowSource::Lock, &is_wanted);
            let Some(row) = row.await? else { continue };
            match index.entry(context, &row, &key)? {
                Some(entry) if entry.unique => unique.push((key, row, entry.key)),
                Some(entry) if index.has_terms() => {
                    written += index.write_terms(context, [None, Some(&entry)], numbers.as_mut())?
                }
                Some(entry) => transaction.put(entry.key, index.entry_value(table, &row, &key))?,
                None => {}
            }
        }
        let entries: Vec<_> = unique.iter().map(|(.., entry)| entry.clone()).collect();
        let locks = transaction
            .lock_keys(&entries, LockMode::NoKeyUpdate, LockWait::SkipLocked)
            .await?;
        for ((key, row, entry), locked) in unique.into_iter().zip(locks) {
            if locked.skipped {
                self.skip(key, entry, LockMode::NoKeyUpdate);
            } else if transaction
                .own_write(&entry)
                .unwrap_or(locked.value)
                .is_some_and(|value| layout::referenced_key(table, &value) != key)
            {
                return Err(duplicate_error(context, table, index, &row));
            } else {
                transaction.put(entry, index.entry_value(table, &row, &key))?;
            }
        }
        Ok(())
    }

    fn skip(&mut self, row: Bytes, lock: Bytes, mode: LockMode) {
        self.skipped.push(row);
        self.blocker.get_or_insert((lock, mode));
    }
}
