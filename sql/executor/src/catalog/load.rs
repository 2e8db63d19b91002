//! Makes one committed version of the catalog from another, by applying the records that differ.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use sql_planner::metadata::{Oid, Table};
use sql_planner::objects::counted;
use sql_storage::{Transaction, View};
use sql_types::Result;

use super::log::RecordId;
use super::stored::{self, Relations, SystemTables};
use super::{Catalog, PUBLIC_SCHEMA};
use crate::foundation::layout::{self, record};

/// `None` stands for a record that does not exist.
type Records = BTreeMap<RecordId, Option<Bytes>>;

impl Catalog {
    /// Reads the committed catalog in the snapshot of `transaction`, where it has `version`.
    pub(crate) async fn reload(
        &self,
        transaction: &Transaction,
        version: u64,
        system_tables: &dyn SystemTables,
    ) -> Result<Self> {
        if version == 0 {
            return Ok(Self {
                version: Some(version),
                ..Self::new(self.database.clone(), self.locale.clone())
            });
        }
        let log = self.log.read(transaction).await?;
        let records = match log.changes(&self.log) {
            Some(ids) => {
                let keys: Vec<_> = ids
                    .iter()
                    .map(|(kind, oid)| layout::catalog_key(*kind, *oid))
                    .collect();
                ids.into_iter()
                    .zip(transaction.get_committed(&keys, View::Statement).await?)
                    .collect()
            }
            None => self.read_all(transaction).await?,
        };
        let mut catalog = self.copy();
        if !self.is_stored() {
            catalog.remove_schema(PUBLIC_SCHEMA);
        }
        catalog.apply(records, system_tables)?;
        Ok(Self {
            version: Some(version),
            log,
            changed: Default::default(),
            ..catalog
        })
    }

    /// Whether this committed version, which has just been loaded, should replace the cached one.
    /// After a forced recovery it may be lower.
    pub(crate) fn is_newer_than(&self, cached: &Self) -> bool {
        self.version > cached.version || self.log.epoch != cached.log.epoch
    }

    async fn read_all(&self, transaction: &Transaction) -> Result<Records> {
        let mut records: Records = self.records.keys().map(|id| (*id, None)).collect();
        let mut scan = transaction.scan_committed(layout::range(layout::CATALOG));
        while let Some(page) = scan.next_page().await? {
            for (key, value) in page {
                let id = layout::split_catalog_key(&key)
                    .ok_or_else(|| error!(DATA_CORRUPTED, "invalid catalog key {key:?}"))?;
                records.insert(id, Some(value));
            }
        }
        Ok(records)
    }

    fn apply(&mut self, records: Records, system_tables: &dyn SystemTables) -> Result<()> {
        let mut decoded = Vec::new();
        for (id @ (kind, oid), value) in counted(records.into_iter()) {
            if self.records.get(&id) == value.as_ref() {
                continue;
            }
            self.apply_record(id, value.as_deref())?;
            decoded.extend((kind == record::TABLE && value.is_some()).then_some(oid));
            match value {
                // A slice would keep its whole page in memory.
                Some(value) => self.records.insert_mut(id, Bytes::copy_from_slice(&value)),
                None => _ = self.records.remove_mut(&id),
            }
        }
        self.link();
        for oid in decoded {
            if let Some(table) = (Relations {
                catalog: self,
                system_tables,
            })
            .upgrade(&self.tables[&oid])
            {
                self.put_table(Arc::new(table));
            }
        }
        self.link();
        Ok(())
    }

    /// Records must come in key order, which has a table before its statistics.
    fn apply_record(&mut self, (kind, oid): RecordId, value: Option<&[u8]>) -> Result<()> {
        match (kind, value) {
            (record::FORMAT, None) => {}
            (record::FORMAT, Some(value)) => {
                let format: u32 = layout::decode_record(value)?;
                let is_known = (layout::FIRST_FORMAT..=layout::LATEST_FORMAT).contains(&format);
                ensure!(
                    is_known,
                    FEATURE_NOT_SUPPORTED,
                    "SQL storage format {format} needs a newer corewheel-sql"
                );
            }
            (record::SCHEMA, None) => self.remove_schema(oid),
            (record::SCHEMA, Some(value)) => self.put_schema(layout::decode_record(value)?),
            (record::TABLE, None) => self.remove_table(oid),
            (record::TABLE, Some(value)) => {
                let statistics = self.table(oid).and_then(|old| old.statistics.clone());
                self.put_table(Arc::new(Table {
                    statistics,
                    ..stored::decode(value)?
                }));
            }
            (record::STATISTICS, _) => {
                if let Some(table) = self.tables.get_mut(&oid) {
                    Arc::make_mut(table).statistics =
                        value.map(layout::decode_record).transpose()?;
                }
            }
            (record::OBJECT, None) => self.remove_object(oid),
            (record::OBJECT, Some(value)) => {
                self.put_object(Arc::new(stored::decode_object(value)?))
            }
            _ => bail!(
                DATA_CORRUPTED,
                "invalid kind {kind} of catalog record {oid}"
            ),
        }
        Ok(())
    }

    /// The schemas, relations and other objects whose records differ between two committed
    /// versions.
    pub(crate) fn differences(&self, other: &Self) -> BTreeSet<Oid> {
        let ids = self.log.changes(&other.log).unwrap_or_else(|| {
            self.records
                .keys()
                .chain(other.records.keys())
                .copied()
                .collect()
        });
        let definitions = counted(ids.into_iter())
            .filter(|(kind, _)| matches!(*kind, record::SCHEMA | record::TABLE | record::OBJECT));
        definitions
            .filter(|id| self.records.get(id) != other.records.get(id))
            .map(|(_, oid)| oid)
            .collect()
    }
}
