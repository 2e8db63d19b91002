//! Keeps the [timeline file](persistence::timeline) of a running server.

use engine::shared_state::SharedState;
use persistence::timeline::{FILE_NAME, Timeline};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{io, thread};

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Starts a thread, which ends once the file can no longer change.
pub(crate) fn watch(shared: Arc<SharedState>, dir: PathBuf) -> io::Result<()> {
    let run = move || update(&shared, &dir).unwrap_or_else(|error| tracing::warn!("cannot update {error}"));
    thread::Builder::new().name("timeline".into()).spawn(run).map(drop)
}

fn update(shared: &SharedState, dir: &Path) -> io::Result<()> {
    // Recovery creates and locks the directory.
    if !wait_until(shared, || shared.loading.is_over()) {
        return Ok(());
    }
    if !dir.join(FILE_NAME).exists() {
        return Timeline::default().save(dir);
    }
    let mut timeline = Timeline::open(dir)?;
    let Some(raft) = shared.replica_set.handle().filter(|_| timeline.forked_ms > 0) else { return Ok(()) };
    let is_following = || {
        let status = raft.status();
        status.leader.is_some_and(|leader| leader != status.id)
    };
    if wait_until(shared, is_following) {
        // Either only this member has moved, or the leader is a copy too and records its own fork.
        timeline.forked_ms = 0;
        shared.adopt_timeline(timeline);
        timeline.save(dir)?;
    }
    Ok(())
}

/// Returns false if the server stops first.
fn wait_until(shared: &SharedState, is_met: impl Fn() -> bool) -> bool {
    while !is_met() && !shared.is_stopping() {
        thread::sleep(POLL_INTERVAL);
    }
    !shared.is_stopping()
}
