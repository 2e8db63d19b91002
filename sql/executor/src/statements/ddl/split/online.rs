//! Copies the rows of a partition that is being split, while its writers continue.
//!
//! The statement's own transaction changes only the catalog. Short transactions of their own fill
//! the new storage, which no other session knows of yet:
//!
//! 1. They copy the rows of one snapshot.
//! 2. They apply the differences to a newer snapshot, until few are left.
//! 3. The statement locks the partition against writers, and they apply the last differences.
//!
//! A record lists the new storage until the statement's transaction commits, and that transaction
//! locks it. If it ends otherwise, the next split or `DROP TABLE` deletes the storage.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use sql_planner::metadata::{Oid, Table};
use sql_storage::{Isolation, KeyRange, LockMode, LockWait, Place, ScanOptions, View};
use sql_types::Result;

use super::route;
use crate::catalog::Catalog;
use crate::evaluation::large_values::RowSource;
use crate::evaluation::query::scan::BATCH_ROWS;
use crate::evaluation::{Context, Scope};
use crate::foundation::Row;
use crate::foundation::layout::{self, record};
use crate::statements::ddl::{Editor, snapshot_scan};
use crate::statements::dml::Writer;

/// If writers outpace the copy for this many rounds, they have to wait for the rest.
const CATCH_UP_ROUNDS_MAX: usize = 8;
/// The keys that may change during one round: a few million.
const CHANGED_BYTES_MAX: usize = 256 << 20;
/// Between attempts to get a snapshot whose changes can be listed.
const SNAPSHOT_RETRY_DELAY: Duration = Duration::from_millis(5);

/// The source partition at one time.
struct Snapshot {
    /// Reads with the catalog from before the split.
    context: Arc<Context>,
    revision: u64,
}

#[derive(Clone, Copy)]
enum CopyChange {
    Insert,
    Delete,
}

struct Copier<'a> {
    /// Has the catalog from after the split.
    context: &'a Context,
    old_catalog: &'a Arc<Catalog>,
    source: &'a Table,
    parent: Oid,
    record_key: &'a Bytes,
}

fn records() -> KeyRange {
    KeyRange::prefix(&[&layout::PLACEMENT.to_be_bytes()[..], b"unfinished split"].concat())
}

impl Editor {
    /// Whether other transactions can see the partition as this one does, and this one their
    /// commits.
    pub(super) fn can_split_online(&self, source: &Table) -> bool {
        let catalog = self.catalog();
        let guarded = self.transaction().guarded_keys();
        let store = &self.context.session().database.store;
        store.is_distributed()
            && self.transaction().isolation() == Isolation::ReadCommitted
            && Arc::ptr_eq(&catalog, catalog.committed())
            && !guarded.contains(&layout::catalog_key(record::TABLE, source.oid))
    }

    pub(super) async fn copy_online(
        &mut self,
        parent: Oid,
        source: &Table,
        new: Oid,
    ) -> Result<()> {
        let storages = self.share_storage([source.oid, new]).await?;
        let record_key = Bytes::from([&records().start[..], &storages[0].to_be_bytes()].concat());
        let keys = std::slice::from_ref(&record_key);
        self.lock_keys(keys, LockMode::KeyShare).await?;
        // This also makes the new identifiers durable before anything is stored under them.
        let store = &self.context.session().database.store;
        let announcement = store.begin(Isolation::ReadCommitted);
        announcement.put(record_key.clone(), layout::encode_record(&storages)?)?;
        announcement.commit().await?;

        let catalog = self.catalog();
        let copy = Copier {
            context: &self.context,
            old_catalog: catalog.committed(),
            source,
            parent,
            record_key: &record_key,
        };
        let mut snapshot = copy.all_rows().await?;
        for _ in 0..CATCH_UP_ROUNDS_MAX {
            if copy.catch_up(&mut snapshot).await? <= BATCH_ROWS {
                break;
            }
        }
        self.exclude_writers(source).await?;
        copy.catch_up(&mut snapshot).await?;
        self.transaction().delete(record_key)
    }

    /// Gives the tables storage that other transactions can fill. Returns its identifiers.
    async fn share_storage(&mut self, tables: [Oid; 2]) -> Result<Vec<u32>> {
        let mut storages = BTreeSet::new();
        for oid in tables {
            // This transaction may have built the indexes of the present storage in its own memory.
            self.replace_storage(self.table(oid)?).await?;
            let table = self.table(oid)?;
            storages.insert(table.storage);
            storages.extend(table.indexes.iter().map(|index| index.storage));
            // A leader change may lose the copied rows. With this lock, it fails the split too.
            let key = layout::catalog_key(record::TABLE, oid);
            let mirror = Place::of_storage(table.storage).mirror(&key);
            self.lock_keys(&[mirror], LockMode::KeyShare).await?;
        }
        for storage in &storages {
            self.transaction().stop_assuming_empty(*storage);
        }
        Ok(storages.into_iter().collect())
    }

    /// Deletes what failed splits have copied.
    pub(in crate::statements::ddl) async fn drop_unfinished_splits(&self) -> Result<()> {
        let store = &self.context.session().database.store;
        if !store.is_distributed() {
            return Ok(());
        }
        let options = ScanOptions {
            view: View::Latest,
            ..ScanOptions::default()
        };
        let transaction = self.transaction();
        let mut scan = transaction.scan(records(), options);
        while let Some(page) = scan.next_page().await? {
            let keys = Vec::from_iter(page.into_iter().map(|(key, _)| key));
            let locked = transaction
                .lock_keys(&keys, LockMode::Update, LockWait::SkipLocked)
                .await?;
            // A split that is running has no value here, nor has one that has just committed.
            for (key, locked) in keys.into_iter().zip(locked) {
                let Some(value) = locked.value else { continue };
                for storage in layout::decode_record::<Vec<u32>>(&value)? {
                    transaction.drop_range(KeyRange::prefix(&storage.to_be_bytes()));
                }
                transaction.delete(key)?;
            }
        }
        Ok(())
    }
}

impl Copier<'_> {
    async fn all_rows(&self) -> Result<Snapshot> {
        let (snapshot, _) = self.take_snapshot(0).await?;
        let rules = self.old_catalog.rules(self.source.oid)?;
        let mut cursor = snapshot_scan(rules);
        while let Some(rows) = cursor.next(&snapshot.context).await? {
            self.write(rows, CopyChange::Insert).await?;
        }
        Ok(snapshot)
    }

    /// Makes the copy that of a new snapshot. Returns how many rows had changed.
    async fn catch_up(&self, snapshot: &mut Snapshot) -> Result<usize> {
        let (newer, changed) = self.take_snapshot(snapshot.revision).await?;
        let changed = changed.ok_or_else(|| {
            error!(
                SERIALIZATION_FAILURE,
                "could not serialize access: too many rows of \"{}\" changed while it was split",
                self.source.name
            )
            .with_hint("Lock the partition first, in the same transaction.")
        })?;
        let changed = Vec::from_iter(changed);
        // All old versions go first, because a unique value may have passed to another row.
        for keys in changed.chunks(BATCH_ROWS) {
            let rows = self.read(snapshot, keys).await?;
            self.write(rows, CopyChange::Delete).await?;
        }
        for keys in changed.chunks(BATCH_ROWS) {
            let rows = self.read(&newer, keys).await?;
            self.write(rows, CopyChange::Insert).await?;
        }
        *snapshot = newer;
        Ok(changed.len())
    }

    /// Also returns the keys that have changed since a revision, if those are known.
    async fn take_snapshot(&self, since: u64) -> Result<(Snapshot, Option<BTreeSet<Bytes>>)> {
        let range = layout::range(self.source.storage);
        loop {
            self.context.check_interrupt()?;
            let context = self.begin(Isolation::RepeatableRead, self.old_catalog);
            let (revision, changed) = context
                .transaction()
                .changes_since(&range, since, CHANGED_BYTES_MAX)
                .await?;
            if revision != 0 {
                return Ok((Snapshot { context, revision }, changed));
            }
            tokio::time::sleep(SNAPSHOT_RETRY_DELAY).await;
        }
    }

    async fn read(&self, snapshot: &Snapshot, keys: &[Bytes]) -> Result<Vec<Row>> {
        let transaction = snapshot.context.transaction();
        let values = transaction.get(keys, View::Statement).await?;
        let mut rows = Vec::new();
        for (key, value) in keys.iter().zip(values) {
            if let Some(value) = value {
                let context = &snapshot.context;
                let row =
                    context.read_row(self.source, (key, &value), RowSource::STATEMENT, &|_| true);
                rows.extend(row.await?);
            }
        }
        Ok(rows)
    }

    /// Commits a change to the copies of some rows.
    async fn write(&self, rows: Vec<Row>, change: CopyChange) -> Result<()> {
        if rows.is_empty() {
            return Ok(());
        }
        let context = self.begin(Isolation::ReadCommitted, self.context.catalog());
        let transaction = context.transaction();
        // If the statement has lost its locks, the storage may have been dropped as unfinished.
        let keys = std::slice::from_ref(self.record_key);
        let record = transaction
            .lock_keys(keys, LockMode::KeyShare, LockWait::Block)
            .await?;
        ensure!(
            record[0].value.is_some(),
            SERIALIZATION_FAILURE,
            "could not serialize access: the split has lost its locks"
        );
        for (rules, rows) in route(&context, self.parent, self.source, rows)? {
            let mut writer = Writer::new(&context, rules);
            match change {
                CopyChange::Insert => writer.insert_copies(rows).await?,
                CopyChange::Delete => writer.delete_copies(rows).await?,
            }
        }
        // The statement's own commit is refused where that would matter.
        transaction.allow_non_atomic_commit();
        transaction.commit().await
    }

    fn begin(&self, isolation: Isolation, catalog: &Arc<Catalog>) -> Arc<Context> {
        let scope = Scope {
            transaction: self.context.session().database.store.begin(isolation),
            catalog: catalog.clone(),
            ..self.context.scope.clone()
        };
        scope.transaction.limit_writes(&scope.memory);
        scope.context()
    }
}
