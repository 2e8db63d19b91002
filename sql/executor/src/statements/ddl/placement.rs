//! Chooses the store of a partition. Each new bound gets the next store in turn, and keeps it for
//! the partitions of other tables.

use std::collections::BTreeSet;

use bytes::Bytes;
use sha2::{Digest, Sha256};
use sql_planner::metadata::{Oid, Table};
use sql_planner::objects::PartitionBound;
use sql_storage::{LockMode, LockWait, Place, SequenceOptions, View};
use sql_types::Result;

use super::Editor;
use super::storage::Transform;
use crate::foundation::layout::{self, record};
use crate::foundation::lock;
use crate::foundation::names::is_temporary_schema;

/// The parameter that limits how many stores new bounds are spread over. With zero, partitions stay
/// in the home store.
const STORES: &str = "corewheel.stores";
const STORES_MAX: u32 = 256;
/// The parameter that gives each new table a store, even if it is not a partition.
const SPREAD_TABLES: &str = "corewheel.spread_tables";
/// A larger table stays in its store when it is attached, because a copy would have to fit in the
/// statement's memory.
const COPIED_BYTES_MAX: u64 = 8 << 20;

impl Editor {
    /// Moves a table that has just been created or attached to its store.
    pub(super) async fn place(&mut self, oid: Oid) -> Result<()> {
        let table = self.table(oid)?;
        let current = Place::of_storage(table.storage);
        let Some(place) = self
            .choose_place(&table, current)
            .await?
            .filter(|place| *place != current)
        else {
            return Ok(());
        };
        if self.context.stored_size(&table).await?.1 > COPIED_BYTES_MAX {
            self.notice(format!(
                "\"{}\" stays in its store, because it is larger than {} MiB",
                table.name,
                COPIED_BYTES_MAX >> 20
            ));
            return Ok(());
        }
        self.require_no_pending_checks(&table)?;
        self.rewrite_in(place, table, Transform::Keep).await
    }

    /// `None` if the table is not to be distributed. New bounds get the `current` store, unless
    /// that is the home store.
    pub(super) async fn choose_place(
        &mut self,
        table: &Table,
        current: Place,
    ) -> Result<Option<Place>> {
        let context = self.context.clone();
        let is_partition = self.parent(table.oid).is_some();
        let is_wanted = is_partition || context.settings.get(SPREAD_TABLES)? == "on";
        if !is_wanted
            || self.options(table.oid).partitioning.is_some()
            || is_temporary_schema(&table.schema)
        {
            return Ok(None);
        }
        let stores = context
            .settings
            .get(STORES)?
            .parse()
            .ok()
            .filter(|count| *count <= STORES_MAX);
        let stores = stores.ok_or_else(|| {
            error!(
                INVALID_PARAMETER_VALUE,
                "{STORES} must be a number from 0 to {STORES_MAX}"
            )
        })?;
        if stores == 0
            || context
                .session()
                .instance
                .storage
                .has_only_snapshots()
                .await?
        {
            return Ok(None);
        }
        let place = if is_partition {
            self.place_of_bounds(table.oid, current, stores).await?
        } else {
            self.next_place(stores).await?
        };
        context.session().database.store.add_place(place).await?;
        Ok(Some(place))
    }

    async fn place_of_bounds(&self, oid: Oid, current: Place, stores: u32) -> Result<Place> {
        let objects = self.context.catalog().objects();
        let bounds = Vec::from_iter(
            objects
                .ancestors(oid)
                .filter_map(|oid| Some(sorted(&objects.options(oid).partition_of.as_ref()?.1))),
        );
        let keys = [Bytes::from(
            [
                &layout::PLACEMENT.to_be_bytes(),
                &Sha256::digest(layout::encode_record(&bounds)?)[..16],
            ]
            .concat(),
        )];
        let mut known = self.transaction().get(&keys, View::Latest).await?.remove(0);
        if known.is_none() {
            known = self
                .transaction()
                .lock_keys(&keys, LockMode::Update, LockWait::Block)
                .await?
                .remove(0)
                .value;
        }
        if let Some(storage) = known {
            return layout::decode_record(&storage).map(Place::of_storage);
        }
        let place = if current == Place::HOME {
            self.next_place(stores).await?
        } else {
            current
        };
        self.transaction()
            .put(keys[0].clone(), layout::encode_record(&place.storage(0))?)
            .map(|()| place)
    }

    async fn next_place(&self, stores: u32) -> Result<Place> {
        self.next_number(b"place", u32::MAX)
            .await
            .map(|number| Place::other(((number - 1) % stores) as u8))
    }

    /// Pins the stores of a table and its partitions to a group, or unpins them, whether or not the
    /// transaction commits.
    pub(super) async fn pin(&self, oid: Oid, group: Option<&str>) -> Result<()> {
        self.context.require_writable("ALTER TABLE")?;
        let catalog = self.catalog();
        let session = self.context.session();
        let origin = lock(&session.activity)
            .client
            .unwrap_or((std::net::Ipv4Addr::LOCALHOST, 0).into());
        let stored = catalog
            .family(oid)
            .into_iter()
            .filter(|member| !catalog.objects().is_partitioned(*member));
        for place in BTreeSet::from_iter(stored.map(|member| catalog.place_of(member))) {
            let partition = session.database.store.partition(place);
            session
                .instance
                .storage
                .pin((&session.user.name, origin), partition, group)
                .await?;
            session
                .variables()
                .irreversible_changes
                .insert("SET TABLESPACE");
            self.notice(format!(
                "partition {partition} of the cluster is pinned to {}",
                group.unwrap_or("no group")
            ));
        }
        Ok(())
    }

    pub(super) async fn new_storage_in(&self, place: Place) -> Result<u32> {
        if place == Place::HOME {
            return self.new_storage().await;
        }
        let storage = place.storage(
            self.next_number(&place.storage(0).to_be_bytes(), Place::COUNTER_MAX)
                .await?,
        );
        self.transaction()
            .assume_empty(layout::whole_range(storage));
        Ok(storage)
    }

    async fn next_number(&self, sequence: &[u8], max: u32) -> Result<u32> {
        let options = SequenceOptions {
            start: 1,
            increment: 1,
            min: 1,
            max: max.into(),
            cycle: false,
        };
        let next = Box::pin(self.transaction().next_values(sequence, &options, 1)).await?;
        next.map(|(number, _)| number as u32)
            .ok_or_else(|| error!(PROGRAM_LIMIT_EXCEEDED, "out of storage identifiers"))
    }

    /// Writes or deletes the key that shows the table's writers in its own store that its
    /// definition has changed.
    pub(super) fn mirror(&self, table: &Table, exists: bool) -> Result<()> {
        match (
            Place::of_storage(table.storage),
            layout::catalog_key(record::TABLE, table.oid),
        ) {
            (Place::HOME, _) => Ok(()),
            (place, key) if exists => self.transaction().put(place.mirror(&key), Bytes::new()),
            (place, key) => self.transaction().delete(place.mirror(&key)),
        }
    }
}

fn sorted(bound: &PartitionBound) -> PartitionBound {
    match bound {
        PartitionBound::List(values) => {
            PartitionBound::List(BTreeSet::from_iter(values).into_iter().cloned().collect())
        }
        other => other.clone(),
    }
}
