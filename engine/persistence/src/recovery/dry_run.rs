//! Recovery that changes no file and keeps no data, so that `check`, `repair` and `backup verify`
//! can report what a start would do.

use super::inventory::Inventory;
use super::log_scan::Reader;
use super::replay::ReplayScope;
use super::{Failed, Planner, RecoveryError, RecoveryState, ReplayReport, load_snapshot};
use crate::data_dir::{DataDir, folder_bytes};
use crate::raft_log::{Changed, apply};
use crate::records;
use crate::scan_lock::ScanLock;
use crate::server::ShardState;
use crate::task::{Rest, Task, TaskContext};
use crate::wal::FileOwner;
use crate::wal::buffer::WalBuffer;
use crate::wal::replicated::Position;
use base::clock::boot;
use base::host_memory::available_bytes;
use base::slot_map::{CoreId, SlotMap};
use config::keyring::Keyring;
use config::settings::Settings;
use netio::{Epoll, Event, Kernel, Options, Wait};
use replication::offline::Log;
use shards::key::PARTITION_COUNT;
use shards::wal::FeatureLevel;
use shards::{KeySeed, PackLimits, Shard, ShardConfig};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;
use tracing::subscriber::{NoSubscriber, set_default};

/// The keyspace is replayed in slices of about this many file bytes, which bounds memory.
const SLICE_BYTES: u64 = 256 << 20;

/// Every slice reads its shard's files again, so slices grow once a shard has this many.
const SLICES_PER_SHARD_MAX: u64 = 8;

/// The server's `databases` setting is not stored in the directory, so this is its maximum.
const DB_COUNT: u16 = 1024;

/// A member is replayed in at least this many passes, each with a part of the keyspace in memory.
const MEMBER_SLICES: u16 = 4;

/// Loads and replays a data directory as a start would, without changing it. The caller ensures
/// that no server is using it.
///
/// # Errors
/// The error with which a server would refuse to start.
pub fn dry_run(directory: &DataDir, keys: &Keyring) -> Result<ReplayReport, RecoveryError> {
    // Recovery's log lines describe a real start.
    let _quiet = set_default(NoSubscriber::default());
    let directory = directory.clone();
    let keys = keys.clone();
    let task = Task::new(FileOwner::Load, |ctx| async move {
        ctx.set_read_only();
        replay_in_slices(&ctx, &directory, &keys)
            .await
            .map_err(|failed| match failed {
                Failed::Here(error) => error,
                Failed::There(_) => unreachable!("a dry run has one core"),
            })
    });
    TaskRunner::new(Settings::default())?.run(task)
}

/// Like [`dry_run`], for the snapshot and the committed log of a replica set member.
///
/// # Errors
/// The error with which the member would stop.
pub fn dry_run_member(directory: &DataDir, keys: &Keyring, log: &Log) -> Result<(), RecoveryError> {
    let root = directory.root();
    let damaged = |why: String| RecoveryError::damaged(root, root.to_owned(), 0, why);
    let snapshot = log.summary().snapshot;
    let folder = match log.is_async() {
        true => directory.newest_snapshot(),
        false => snapshot.as_ref().map(|snapshot| root.join(&snapshot.dir)),
    };
    let snapshot_bytes = folder.as_deref().map_or(0, folder_bytes);
    let mut runner = TaskRunner::new(Settings {
        keys: keys.clone(),
        ..Settings::default()
    })?;
    let slices = SlotMap::new(slices_to_fit(snapshot_bytes).max(MEMBER_SLICES));
    let progress = Arc::new(RecoveryState::none());
    for slice in slices.cores() {
        runner.shard = empty_shard();
        let directory = directory.clone();
        let folder = folder.clone();
        let progress = progress.clone();
        let load = Task::new(FileOwner::Load, |task| async move {
            task.set_read_only();
            load_snapshot(
                &task,
                &directory,
                folder.as_deref(),
                slices.partitions_of(slice),
                &progress,
            )
            .await
        });
        let mut positions = Position::all_after(
            runner
                .run(load.numbered_from(u64::from(slice.0) << 32))?
                .as_ref(),
        );
        let shard = &mut runner.shard;
        let partitions = slices.partitions_of(slice);
        let mut applied = Ok(());
        let replayed = log.replay(snapshot.as_ref(), &mut |batch| {
            if log.is_async() {
                return ControlFlow::Continue(());
            }
            applied = apply(
                &batch,
                shard,
                PackLimits::default(),
                &partitions,
                &mut positions,
                &mut Changed::default(),
            );
            if applied.is_ok() {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        });
        replayed.map_err(|error| damaged(error.to_string()))?;
        applied.map_err(|error| damaged(error.to_string()))?;
        records::validate(shard.system_records()).map_err(|error| damaged(error.to_string()))?;
    }
    Ok(())
}

async fn replay_in_slices(
    ctx: &TaskContext,
    directory: &DataDir,
    keys: &Keyring,
) -> Result<ReplayReport, Failed> {
    let inventory = Inventory::find(ctx, directory, [0; 16], 0, FeatureLevel::LATEST).await?;
    let reader = Reader {
        ctx: ctx.clone(),
        directory: directory.clone(),
        node: inventory.node,
        keys: keys.clone(),
        journal: inventory.journal.clone().unwrap_or_default(),
    };
    let progress = RecoveryState::none();
    let planner = Planner {
        me: CoreId(0),
        placement: SlotMap::new(1),
        progress: &progress,
        reader: &reader,
    };
    let shards = inventory
        .history
        .openings
        .values()
        .map(|generation_manifest| generation_manifest.core_count)
        .fold(1, u16::max);
    let mut attempt = 0;
    let mut snapshot_error = None;
    'snapshots: loop {
        let base = inventory.snapshots.get(attempt);
        let decision = planner
            .decide(attempt, &inventory, base, snapshot_error.take())
            .await?;
        let (_, bytes) = progress.progress();
        let slices = bytes
            .div_ceil(SLICE_BYTES)
            .clamp(1, u64::from(shards) * SLICES_PER_SHARD_MAX)
            .max(slices_to_fit(bytes).into());
        let slices = SlotMap::new(slices.min(PARTITION_COUNT.into()) as u16);
        let replayed = RecoveryState::none();
        for slice in slices.cores() {
            ctx.with_shard(|state| *state.shard = empty_shard()).await;
            let scope = ReplayScope::new(slices.partitions_of(slice), base);
            if let Some(manifest) = base {
                match scope.place(&reader, manifest, &replayed).await {
                    Err(damage) if damage.allows_fallback() => {
                        attempt += 1;
                        snapshot_error = Some(damage);
                        continue 'snapshots;
                    }
                    placed => placed?,
                }
            }
            scope.apply(&reader, &decision, &replayed).await?;
            // The records are the combined result of several files, so the error names the
            // directory.
            let root = directory.root();
            let validated = ctx
                .with_shard(|state| records::validate(state.shard.system_records()))
                .await;
            validated.map_err(|error| {
                RecoveryError::damaged(root, root.to_owned(), 0, error.to_string())
            })?;
        }
        return Ok(replayed.report());
    }
}

/// The slices that files of this size need on this machine. With `disk-limit`, the data can be
/// larger than its memory.
fn slices_to_fit(file_bytes: u64) -> u16 {
    file_bytes
        .div_ceil((available_bytes() / 4).max(SLICE_BYTES))
        .min(PARTITION_COUNT.into()) as u16
}

fn empty_shard() -> Shard {
    Shard::new(ShardConfig {
        key_seed: KeySeed::new(boot::entropy()),
        chance_seed: 0,
        db_count: DB_COUNT,
    })
}

/// Runs tasks to completion on a shard of its own, without an event loop.
struct TaskRunner {
    kernel: Epoll,
    shard: Shard,
    settings: Arc<Settings>,
}

impl TaskRunner {
    fn new(settings: Settings) -> Result<TaskRunner, RecoveryError> {
        // Every spill segment of a snapshot stays open. If the limit stays too low, opening one
        // reports it.
        _ = netio::placement::raise_descriptor_limit(1 << 20);
        let kernel = Epoll::open(Options::default(), None)
            .map_err(|error| RecoveryError::Machine(error.to_string()))?;
        Ok(TaskRunner {
            kernel,
            shard: empty_shard(),
            settings: Arc::new(settings),
        })
    }

    fn run<T>(&mut self, mut task: Task<Result<T, RecoveryError>>) -> Result<T, RecoveryError> {
        let TaskRunner {
            kernel,
            shard,
            settings,
        } = self;
        let mut state = ShardState {
            shard,
            wal_buffer: &mut WalBuffer::default(),
            scan_lock: &mut ScanLock::default(),
            settings,
        };
        let now_ms = kernel.now().wall.0;
        let mut events = Vec::new();
        loop {
            if let Some(result) = task.step(kernel, &mut state, now_ms) {
                return result;
            }
            let wait = if task.rest() == Rest::Files {
                Wait::AtMost(Duration::from_secs(1))
            } else {
                Wait::Poll
            };
            kernel
                .turn(wait, &mut events)
                .map_err(|error| RecoveryError::Machine(error.to_string()))?;
            for event in events.drain(..) {
                if let Event::File { token, outcome } = event {
                    task.take(FileOwner::of(token).1, outcome);
                }
            }
        }
    }
}
