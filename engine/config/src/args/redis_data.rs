//! Chooses the RDB or AOF that a first start loads: the one that Redis would load with the same
//! configuration.
//!
//! Where Redis would ignore a file and start empty, the file is loaded or the start is refused. An
//! empty primary wipes its replicas.

use super::{ConfigError, ConfigSources};
use crate::settings::LoadRedisData;
use crate::settings::Settings;
use std::path::{Path, PathBuf};

/// The file that every Corewheel data directory has.
const NODE_FILE: &str = "node";

/// The RDB file, AOF or AOF manifest that a server with this configuration must load before it
/// serves.
///
/// # Errors
/// If there is such a file, but loading it needs a decision by the operator.
pub fn redis_data_to_load(
    settings: &Settings,
    sources: &ConfigSources,
) -> Result<Option<PathBuf>, ConfigError> {
    // Redis defaults to the working directory.
    let dir = settings.dir.as_deref().unwrap_or(Path::new("."));
    let is_first_start = settings.dir.is_none() || !exists(&dir.join(NODE_FILE));
    // A node that joins gets its data from the replica set.
    let is_joining = sources.text("join").is_some_and(|peers| !peers.is_empty());
    // Without either, the working directory has nothing to do with this server.
    let has_directory = settings.dir.is_some() || sources.has_redis_conf();
    if !is_first_start
        || is_joining
        || !has_directory
        || settings.load_redis_data == LoadRedisData::No
    {
        return Ok(None);
    }
    let refuse = |path: &Path, why: &str| {
        let text = format!(
            "{} contains Redis data, but {why}, or ignore it with --load-redis-data no",
            path.display()
        );
        Err(ConfigError::Conflict(text))
    };
    let appendonly = sources.text("appendonly");
    let uses_aof = appendonly.is_some_and(|value| value.eq_ignore_ascii_case("yes"));
    let path = match (find_aof(dir, sources), find_rdb(dir, sources)) {
        (Some(aof), _) if uses_aof => aof,
        // Redis may have had `appendonly yes` on its command line.
        (Some(aof), Some(_)) if appendonly.is_none() => {
            return refuse(
                &aof,
                "so does an RDB file, and either may be outdated; load it with --appendonly yes, \
                 move it away to load the RDB file",
            );
        }
        // With `appendonly yes` and no AOF, Redis has never run with this configuration, and its
        // data is in the RDB file.
        (_, Some(rdb)) => rdb,
        (Some(aof), None) => {
            return refuse(
                &aof,
                "appendonly is off, so it may be outdated; load it with --appendonly yes",
            );
        }
        (None, None) => return Ok(None),
    };
    if settings.dir.is_none() {
        return refuse(
            &path,
            "dir is not set, so nothing would be persisted; load it with --dir .",
        );
    }
    if settings.is_replica_set() {
        return refuse(
            &path,
            "only one node of a new replica set may have data; load it by starting that node once \
             without its peers",
        );
    }
    Ok(Some(path))
}

/// The paths in `dir` at which Redis would have its data with this configuration.
pub fn redis_files(dir: &Path, sources: &ConfigSources) -> Vec<PathBuf> {
    let parts = aof_folder(dir, sources).read_dir().into_iter().flatten();
    let name = aof_name(sources);
    // Servers with different file names can share the folder.
    let parts = parts
        .flatten()
        .filter(|part| part.file_name().to_string_lossy().starts_with(name));
    let mut paths = Vec::from_iter(parts.map(|part| part.path()));
    paths.push(dir.join(name));
    paths.extend(find_rdb(dir, sources));
    paths.sort();
    paths
}

fn find_rdb(dir: &Path, sources: &ConfigSources) -> Option<PathBuf> {
    Some(dir.join(file_name(sources, "dbfilename", "dump.rdb"))).filter(|path| exists(path))
}

/// The manifest of Redis 7, or else the single file of earlier versions.
fn find_aof(dir: &Path, sources: &ConfigSources) -> Option<PathBuf> {
    let name = aof_name(sources);
    let manifest = aof_folder(dir, sources).join(format!("{name}.manifest"));
    [manifest, dir.join(name)]
        .into_iter()
        .find(|path| exists(path))
}

fn aof_name(sources: &ConfigSources) -> &str {
    file_name(sources, "appendfilename", "appendonly.aof")
}

fn aof_folder(dir: &Path, sources: &ConfigSources) -> PathBuf {
    dir.join(file_name(sources, "appenddirname", "appendonlydir"))
}

/// `CONFIG GET` reports these names as empty, which therefore means the default.
fn file_name<'a>(sources: &'a ConfigSources, directive: &str, default: &'a str) -> &'a str {
    sources
        .text(directive)
        .filter(|name| !name.is_empty())
        .unwrap_or(default)
}

/// A path that cannot be examined counts as present, so that reading it reports the cause.
fn exists(path: &Path) -> bool {
    path.try_exists().unwrap_or(true)
}
