//! Completes `REPLICASET FORCE-RECOVER` after the server has stopped.

use base::clock::boot;
use config::settings::Settings;
use engine::shared_state::SharedState;
use persistence::data_dir::DataDir;
use persistence::timeline::Timeline;
use std::convert::Infallible;
use std::error::Error;
use std::fs::File;
use std::os::unix::process::CommandExt;
use std::process::Command;

/// Makes this node the only member, and restarts the server in the same process.
pub(crate) fn restart_alone(
    shared: &SharedState,
    settings: &Settings,
) -> Result<Infallible, Box<dyn Error>> {
    let dir = settings
        .dir
        .as_deref()
        .ok_or("there is no data directory")?;
    let counters = shared
        .cluster
        .recovery_counters()
        .ok_or("no recovery was requested")?;
    let lock = File::open(DataDir::new(dir).lock())?;
    lock.lock()?;
    // First, so that a crash cannot leave a recovered node that issues the lost writes' fencing
    // tokens again.
    let timeline = Timeline::open(dir)?;
    timeline.forked(boot::now().wall.0, counters).save(dir)?;
    let log = replication::offline::force_recover(dir, shared.replica_set.codec());
    if log.is_err() {
        timeline.save(dir)?;
    }
    let log = log?;
    tracing::warn!(
        last_index = log.last_index,
        "forced recovery: restarting as the only member of a new replica set"
    );
    // A daemon detaches again.
    let args = std::env::args_os()
        .skip(1)
        .filter(|arg| arg != "--daemon-child");
    Err(Command::new(std::env::current_exe()?)
        .args(args)
        .exec()
        .into())
}
