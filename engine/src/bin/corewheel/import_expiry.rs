//! Restores the expiry times that an [import has abandoned](engine::net::importers).
//!
//! While any times may be suspended, the data directory has a marker file, so that the next start
//! finishes the work after a crash.

use engine::runtime::server::Server;
use engine::shared_state::SharedState;
use persistence::data_dir;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, thread};

const MARKER_FILE: &str = "corewheel.importing";
/// How often the end of loading is checked.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The time between attempts, for example while the server is a follower.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// Starts the thread.
pub(crate) fn watch(server: &Server) {
    let marker = server
        .settings
        .dir
        .as_ref()
        .map(|dir| dir.join(MARKER_FILE));
    let is_marked = marker.as_ref().is_some_and(|marker| marker.exists());
    // A hot restart may still hand over the import's connection.
    let cores_to_settle = if server.settings.stands_aside {
        server.settings.cpus.len()
    } else {
        0
    };
    let shared = server.shared.clone();
    shared.importers.enable(is_marked && cores_to_settle == 0);
    let work = move || {
        while !(shared.loading.is_over() && shared.succession.is_settled(cores_to_settle)) {
            thread::sleep(POLL_INTERVAL);
        }
        shared
            .importers
            .enable(is_marked && shared.importers.status().connections == 0);
        run(&shared, marker, is_marked);
    };
    if let Err(error) = thread::Builder::new()
        .name("import-expiry".into())
        .spawn(work)
    {
        tracing::warn!(
            %error,
            "cannot start the import thread; a killed import would leave expiry suspended"
        );
    }
}

fn run(shared: &SharedState, marker: Option<PathBuf>, mut is_marked: bool) {
    let mut last_error = None;
    loop {
        let status = shared.importers.status();
        // A shutdown closes every connection, including those that a hot restart has transferred.
        if shared.is_stopping() {
            return;
        }
        let may_be_suspended = status.is_abandoned || status.connections > 0;
        if let Some(marker) = marker.as_deref().filter(|_| is_marked != may_be_suspended) {
            update_marker(marker, may_be_suspended);
            is_marked = may_be_suspended;
        }
        if status.is_due() {
            let outcome = restore(shared);
            match &outcome {
                Ok(count) => {
                    tracing::warn!(
                        "an import ended without finishing; restored {count} expiry times that it \
                         had suspended"
                    )
                }
                Err(error) if last_error.as_ref() == Some(error) => {}
                Err(error) => {
                    tracing::error!(
                        "cannot restore the expiry times that an unfinished import has suspended; \
                         retrying: {error}"
                    )
                }
            }
            last_error = outcome.clone().err();
            shared.importers.finish(outcome.map(drop));
            // Another import may already have come and gone, which would leave the status looking
            // unchanged.
            if last_error.is_none() {
                continue;
            }
        }
        shared.importers.wait_for_change(status, RETRY_INTERVAL);
    }
}

fn restore(shared: &SharedState) -> Result<u64, String> {
    let socket = shared
        .succession
        .call()
        .map_err(|error| format!("cannot open a socket: {error}"))?;
    tools::import::abandoned::restore_expiry(socket)
}

fn update_marker(marker: &Path, is_wanted: bool) {
    let outcome = if is_wanted {
        data_dir::replace(marker, b"")
    } else {
        fs::remove_file(marker)
    };
    if let Err(error) = outcome {
        tracing::warn!("cannot update {}: {error}", marker.display());
    }
}
