//! Keeps the [timeline file](persistence::timeline) of a running server.

use engine::shared_state::SharedState;
use persistence::timeline::{FILE_NAME, Timeline};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Once};
use std::time::Duration;
use std::{io, thread};

/// The polling interval while the server loads its data.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Starts a thread. On a standalone server, it ends once the file exists. On a member, it then
/// sleeps until the fork time changes.
pub(crate) fn watch(shared: Arc<SharedState>, dir: PathBuf) -> io::Result<()> {
    thread::Builder::new()
        .name("timeline".into())
        .spawn(move || run(&shared, &dir))
        .map(drop)
}

fn run(shared: &SharedState, dir: &Path) {
    // Recovery creates and locks the directory.
    while !shared.loading.is_over() && !shared.is_stopping() {
        thread::sleep(POLL_INTERVAL);
    }
    create_if_missing(shared, dir);
    while shared.replica_set.is_member() {
        let forked_ms = shared.wait_for_inherited_fork();
        // A forced recovery writes the file once the server has stopped.
        if shared.is_stopping() {
            return;
        }
        warn_of_failure(save_fork_time(dir, forked_ms));
    }
}

/// Call this after the workers have stopped too, because a short run may end before the thread has
/// woken up. A copy of a directory without the file would pass for the original.
pub(crate) fn create_if_missing(shared: &SharedState, dir: &Path) {
    static CREATED: Once = Once::new();
    if !shared.loading.is_over() {
        return;
    }
    CREATED.call_once(|| {
        if !dir.join(FILE_NAME).exists() {
            warn_of_failure(Timeline::default().save(dir));
        }
    });
}

fn save_fork_time(dir: &Path, forked_ms: u64) -> io::Result<()> {
    let mut timeline = Timeline::open(dir)?;
    timeline.forked_ms = forked_ms;
    timeline.save(dir)
}

fn warn_of_failure(result: io::Result<()>) {
    if let Err(error) = result {
        tracing::warn!("cannot update {error}");
    }
}
