//! `CREATE DATABASE ... TEMPLATE`: copies one snapshot of a database into a new store.

use bytes::Bytes;
use sql_planner::metadata::{Database, Oid, Table};
use sql_storage::{Isolation, KeyRange, Place, ScanOptions, Transaction};
use sql_types::Result;

use super::{Context, Instance};
use crate::foundation::layout::{self, record};

/// The counters of OIDs, of the numbers of rows without a primary key, and of `txid_current`.
const SHARED_SEQUENCES: [&[u8]; 3] = [b"oid", b"", b"txid"];

impl Instance {
    /// The copy is one transaction, which must fit in the statement's memory. Sessions of the
    /// template may go on writing.
    pub(super) async fn copy_database(
        &self,
        context: &Context,
        template: Database,
        target: Oid,
    ) -> Result<()> {
        let source = self.open_known(template).await?;
        let reader = source.store.begin(Isolation::RepeatableRead);
        let catalog = self.catalog(&source, &reader).await?;
        let writer = self.store(target).begin(Isolation::ReadCommitted);
        writer.limit_writes(context.memory());
        writer.change_catalog();
        let mut continuous = reader.scan(layout::range(layout::CONTINUOUS), ScanOptions::default());
        let is_spread = |table: &Table| Place::of_storage(table.storage) != Place::HOME;
        ensure!(
            continuous
                .next_page()
                .await?
                .is_none_or(|page| page.is_empty())
                && !catalog.tables().any(|table| is_spread(table)),
            FEATURE_NOT_SUPPORTED,
            "a template with continuous views or with tables in several stores is not supported"
        );

        copy_range(context, &reader, &writer, layout::range(layout::CATALOG)).await?;
        // The owner, privileges and comment of a database are its own.
        if let Some(own) = catalog.objects().database() {
            writer.delete(layout::catalog_key(record::OBJECT, own.oid))?;
        }
        let mut sequences = Vec::from(SHARED_SEQUENCES.map(Bytes::from_static));
        for table in catalog.tables() {
            if table.sequence().is_some() {
                sequences.push(Bytes::copy_from_slice(&table.storage.to_be_bytes()));
            } else if table.storage != layout::CATALOG {
                let secondary = table.indexes.iter().filter(|index| !index.primary);
                let storages = Vec::from_iter(secondary.map(|index| index.storage));
                for storage in storages.into_iter().chain([table.storage]) {
                    copy_range(context, &reader, &writer, layout::whole_range(storage)).await?;
                }
            }
        }
        // Sequences have no snapshot, so they are at least as far as the rows need.
        for id in sequences {
            if let Some((value, is_called)) = reader.sequence(&id).await? {
                writer.set_sequence(&id, value, is_called).await?;
            }
        }
        reader.rollback().await;
        writer.commit().await
    }
}

async fn copy_range(
    context: &Context,
    reader: &Transaction,
    writer: &Transaction,
    range: KeyRange,
) -> Result<()> {
    let mut scan = reader.scan(range, ScanOptions::default());
    while let Some(page) = scan.next_page().await? {
        context.check_interrupt()?;
        for (key, value) in page {
            writer.put(key, value)?;
        }
    }
    Ok(())
}
