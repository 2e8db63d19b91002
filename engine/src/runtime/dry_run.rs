//! Runs recovery outside a server, for `check`, `repair` and `backup verify`.

use crate::clock::boot;
use crate::config::settings::Settings;
use crate::mesh::channels::Mesh;
use crate::mesh::slot_map::{CoreId, SlotMap};
use crate::persistence::data_dir::DataDir;
use crate::persistence::keyring::Keyring;
use crate::persistence::recovery::{DB_COUNT, RecoveryError, ReplayReport, dry_run_task, load_snapshot};
use crate::persistence::task::{Rest, Task};
use crate::persistence::wal::FileOwner;
use crate::persistence::wal::replicated::Position;
use crate::replica_set::{Changed, apply};
use crate::runtime::core::Core;
use crate::shared_state::SharedState;
use crate::system;
use netio::{Epoll, Event, Kernel, Options, Wait};
use replication::offline::Log;
use shards::PackLimits;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;
use tracing::subscriber::{NoSubscriber, set_default};

/// A member is replayed in this many passes, each with a part of the keyspace in memory.
const MEMBER_SLICES: u16 = 4;

/// Loads and replays a data directory as a start would, without changing it. The caller ensures that no server is using it.
///
/// # Errors
/// The error with which a server would refuse to start.
pub fn dry_run(directory: &DataDir, keys: &Keyring) -> Result<ReplayReport, RecoveryError> {
    // Recovery's log lines describe a real start.
    let _quiet = set_default(NoSubscriber::default());
    let mut core = offline_core(Settings::default())?;
    let task = dry_run_task(core.shared.clone(), directory.clone(), keys.clone());
    run(&mut core, task)
}

/// Like [`dry_run`], for the snapshot and the committed log of a replica set member.
///
/// # Errors
/// The error with which the member would stop.
pub fn dry_run_member(directory: &DataDir, keys: &Keyring, log: &Log) -> Result<(), RecoveryError> {
    let root = directory.root();
    let damaged = |why: String| RecoveryError::damaged(root, root.to_owned(), 0, why);
    let snapshot = log.summary().snapshot;
    let folder = snapshot.as_ref().map(|snapshot| root.join(&snapshot.dir));
    let mut core = offline_core(Settings { keys: keys.clone(), db_count: DB_COUNT, ..Settings::default() })?;
    let slices = SlotMap::new(MEMBER_SLICES);
    for slice in slices.cores() {
        let (directory, folder, shared) = (directory.clone(), folder.clone(), core.shared.clone());
        let load = Task::new(FileOwner::Load, |task| async move {
            load_snapshot(&task, &directory, folder.as_deref(), slices.partitions_of(slice), &shared.loading).await
        });
        let mut positions = Position::all_after(run(&mut core, load.numbered_from(u64::from(slice.0) << 32))?.as_ref());
        let (shard, partitions, mut applied) = (&mut core.executor.shard, slices.partitions_of(slice), Ok(()));
        let replayed = log.replay(snapshot.as_ref(), &mut |batch| {
            applied = apply(&batch, shard, PackLimits::default(), &partitions, &mut positions, &mut Changed::default());
            if applied.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        replayed.map_err(|error| damaged(error.to_string()))?;
        applied.map_err(|error| damaged(error.to_string()))?;
        system::validate(shard.system_records()).map_err(|error| damaged(error.to_string()))?;
    }
    Ok(())
}

fn offline_core(settings: Settings) -> Result<Core<Epoll>, RecoveryError> {
    let kernel = Epoll::open(Options::default(), None).map_err(|error| RecoveryError::Machine(error.to_string()))?;
    let (placement, now) = (SlotMap::new(1), boot::now());
    let shared = Arc::new(SharedState::new(placement, now.wall, now.monotonic, boot::entropy));
    let mesh = Mesh::all(placement).pop().expect("one core");
    Ok(Core::new(CoreId(0), placement, kernel, Arc::new(settings), shared, mesh))
}

fn run<T>(core: &mut Core<Epoll>, mut task: Task<Result<T, RecoveryError>>) -> Result<T, RecoveryError> {
    let mut events = Vec::new();
    loop {
        if let Some(result) = task.step(&mut core.kernel, &mut core.executor, core.now.wall.0) {
            return result;
        }
        let wait = if task.rest() == Rest::Files { Wait::AtMost(Duration::from_secs(1)) } else { Wait::Poll };
        core.kernel.turn(wait, &mut events).map_err(|error| RecoveryError::Machine(error.to_string()))?;
        for event in events.drain(..) {
            if let Event::File { token, outcome } = event {
                task.take(FileOwner::of(token).1, outcome);
            }
        }
    }
}
