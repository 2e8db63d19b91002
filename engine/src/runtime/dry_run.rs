//! Runs recovery outside a server, for `check`, `repair` and `backup verify`.

use crate::clock::boot;
use crate::mesh::channels::Mesh;
use crate::mesh::slot_map::{CoreId, SlotMap};
use crate::persistence::data_dir::DataDir;
use crate::persistence::keyring::Keyring;
use crate::persistence::recovery::{RecoveryError, ReplayReport, dry_run_task};
use crate::persistence::task::Rest;
use crate::persistence::wal::FileOwner;
use crate::runtime::core::Core;
use crate::shared_state::SharedState;
use netio::{Epoll, Event, Kernel, Options, Wait};
use std::sync::Arc;
use std::time::Duration;
use tracing::subscriber::{NoSubscriber, set_default};

/// Loads and replays a data directory as a start would, without changing it. The caller ensures that no server is using it.
///
/// # Errors
/// The error with which a server would refuse to start.
pub fn dry_run(directory: &DataDir, keys: &Keyring) -> Result<ReplayReport, RecoveryError> {
    // Recovery's log lines describe a real start.
    let _quiet = set_default(NoSubscriber::default());
    let kernel = Epoll::open(Options::default(), None).map_err(|error| RecoveryError::Machine(error.to_string()))?;
    let (placement, now) = (SlotMap::new(1), boot::now());
    let shared = Arc::new(SharedState::new(placement, now.wall, now.monotonic, boot::entropy));
    let mut task = dry_run_task(shared.clone(), directory.clone(), keys.clone());
    let mesh = Mesh::all(placement).pop().expect("one core");
    let mut core = Core::new(CoreId(0), placement, kernel, Arc::default(), shared, mesh);
    let mut events = Vec::new();
    loop {
        if let Some(result) = task.step(&mut core.kernel, &mut core.executor, now.wall.0) {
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
