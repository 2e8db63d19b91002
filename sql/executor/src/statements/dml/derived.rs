//! Changes the rows of a materialized view. The caller must be the only writer.

use std::sync::Arc;

use bytes::Bytes;
use sql_storage::{LockMode, LockWait};
use sql_types::Result;

use super::Writer;
use crate::catalog::rules::Rules;
use crate::evaluation::Context;
use crate::evaluation::large_values::ColumnUse;
use crate::foundation::Row;

impl Writer {
    /// Inserts rows, and returns their keys.
    pub(in crate::statements) async fn insert_derived(
        context: &Context,
        rules: &Arc<Rules>,
        rows: Vec<Row>,
    ) -> Result<Vec<Bytes>> {
        let mut writer = Self::new(context, rules.clone());
        let changes = writer.insertions(rows).await?;
        writer.write(&changes).await?;
        Ok(changes
            .into_iter()
            .filter_map(|change| Some(change.new?.key))
            .collect())
    }

    /// Deletes the rows with these keys.
    pub(in crate::statements) async fn delete_derived(
        context: &Context,
        rules: &Arc<Rules>,
        keys: &[Bytes],
    ) -> Result<()> {
        let mut writer = Self::new(context, rules.clone());
        let mut changes = Vec::new();
        // A concurrent index build relies on these locks.
        for (key, locked) in keys.iter().zip(
            context
                .transaction()
                .lock_keys(keys, LockMode::Update, LockWait::Block)
                .await?,
        ) {
            let table = &rules.table;
            let missing = || error!(DATA_CORRUPTED, "a row of \"{}\" is missing", table.name);
            let value = locked.value.ok_or_else(missing)?;
            let uses = ColumnUse::Change {
                read: &[],
                assigned: &[],
            };
            let old = context.decode_locked_row(table, table, (key, &value), uses);
            changes.push(writer.replacement(old.await?.ok_or_else(missing)?, None)?);
        }
        writer.write(&changes).await
    }
}
