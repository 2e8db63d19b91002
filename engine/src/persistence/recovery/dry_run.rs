//! Recovery that changes no file and keeps no data, so that offline tools can report what a start would do.

use super::inventory::Inventory;
use super::log_scan::Reader;
use super::replay::ReplayScope;
use super::{Failed, RecoveryError, ReplayReport, Start};
use crate::mesh::slot_map::{CoreId, SlotMap};
use crate::persistence::data_dir::DataDir;
use crate::persistence::keyring::Keyring;
use crate::persistence::task::Task;
use crate::persistence::wal::FileOwner;
use crate::shared_state::SharedState;
use crate::system;
use shards::key::PARTITION_COUNT;
use shards::wal::FeatureLevel;
use shards::{KeySeed, Shard, ShardConfig};
use std::sync::Arc;

/// The keyspace is replayed in slices of about this many file bytes, which bounds memory.
const SLICE_BYTES: u64 = 256 << 20;

/// Every slice reads its shard's files again, so slices grow once a shard has this many.
const SLICES_PER_SHARD_MAX: u64 = 8;

/// The server's `databases` setting is not stored in the directory, so this is its maximum.
pub(crate) const DB_COUNT: u16 = 1024;

/// A task that recovers `directory` on one core, without locking it. It replaces the shard that it is stepped with.
pub(crate) fn dry_run_task(shared: Arc<SharedState>, directory: DataDir, keys: Keyring) -> Task<Result<ReplayReport, RecoveryError>> {
    Task::new(FileOwner::Load, |ctx| async move {
        ctx.set_read_only();
        let start = Start { ctx, me: CoreId(0), placement: SlotMap::new(1), shared, directory, keys, random_id: [0; 16], now_ms: 0 };
        match start.dry_run().await {
            Ok(report) => Ok(report),
            Err(Failed::Here(error)) => Err(error),
            Err(Failed::There(_)) => unreachable!("a dry run has one core"),
        }
    })
}

impl Start {
    async fn dry_run(&self) -> Result<ReplayReport, Failed> {
        let inventory = Inventory::find(&self.ctx, &self.directory, self.random_id, self.now_ms, FeatureLevel::LATEST).await?;
        let reader = Reader { ctx: self.ctx.clone(), directory: self.directory.clone(), node: inventory.node, keys: self.keys.clone() };
        let shards = inventory.history.openings.values().map(|opening| opening.core_count).fold(1, u16::max);
        let (mut attempt, mut snapshot_error) = (0, None);
        'snapshots: loop {
            let base = inventory.snapshots.get(attempt);
            let decision = self.decide(attempt, &inventory, base, snapshot_error.take(), &reader).await?;
            let (_, bytes) = self.shared.loading.progress();
            let slices = bytes.div_ceil(SLICE_BYTES).clamp(1, u64::from(shards) * SLICES_PER_SHARD_MAX);
            let slices = SlotMap::new(slices.min(PARTITION_COUNT.into()) as u16);
            let state = super::RecoveryState::none();
            for slice in slices.cores() {
                let config = ShardConfig { key_seed: KeySeed::new(self.shared.key_seed), chance_seed: 0, db_count: DB_COUNT };
                self.ctx.act(|executor| executor.shard = Shard::new(config)).await;
                let scope = ReplayScope::new(slices.partitions_of(slice), base);
                if let Some(manifest) = base {
                    match scope.place(&reader, manifest, &state).await {
                        Err(damage @ RecoveryError::Damaged(_)) => {
                            (attempt, snapshot_error) = (attempt + 1, Some(damage));
                            continue 'snapshots;
                        }
                        placed => placed?,
                    }
                }
                scope.apply(&reader, &decision, &state).await?;
                // The records are the combined result of several files, so the error names the directory.
                let root = self.directory.root();
                let validated = self.ctx.act(|executor| system::validate(executor.shard.system_records())).await;
                validated.map_err(|error| RecoveryError::damaged(root, root.to_owned(), 0, error.to_string()))?;
            }
            return Ok(state.report());
        }
    }
}
