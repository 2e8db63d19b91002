//! Opens the audit log and the access log, which must not miss the first request.

use config::args::ServerConfig;
use engine::shared_state::SharedState;
use std::io;
use std::path::{Path, PathBuf};

const FLAGS: [&str; 2] = ["--audit-log", "--access-log"];

/// In the order of [`FLAGS`].
pub(crate) type Paths = [Option<PathBuf>; 2];

pub(crate) fn paths(config: &ServerConfig) -> Paths {
    [config.audit_log.clone(), config.access_log.clone()]
}

/// Finds a wrong path before any data is loaded, and before a hot restart stops the old process.
pub(crate) fn check(config: &ServerConfig) -> Result<(), String> {
    for (flag, path) in FLAGS.into_iter().zip(paths(config)) {
        let Some(path) = path else { continue };
        // The server has yet to create its data directory.
        if path.parent() == config.settings.dir.as_deref() {
            continue;
        }
        auth::audit::check_writable(&path).map_err(|error| failure(flag, &path, &error))?;
    }
    Ok(())
}

pub(crate) fn open(paths: &Paths, shared: &SharedState) -> Result<(), String> {
    let logs = [&shared.audit, &shared.accesses];
    for ((flag, path), log) in FLAGS.into_iter().zip(paths).zip(logs) {
        let Some(path) = path else { continue };
        log.begin(path)
            .map_err(|error| failure(flag, path, &error))?;
    }
    Ok(())
}

fn failure(flag: &str, path: &Path, error: &io::Error) -> String {
    format!("{flag}: cannot write {}: {error}", path.display())
}
