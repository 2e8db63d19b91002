//! Warnings about a valid configuration that may not do what its author expects.

use super::{ConfigSources, human_bytes, redis_data_to_load};
use crate::memcached::MemcachedSettings;
use crate::redis_conf::directives::{DATA_FILES, without_effect};
use crate::settings::Settings;
use shards::{Db, Eviction};
use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;

pub(super) fn collect(settings: &Settings, sources: &ConfigSources) -> Vec<String> {
    let mut warnings = crate::replica_set::warnings(settings);
    if let Some(path) = &sources.empty_file {
        warnings.push(format!("{} has no settings", path.display()));
    }
    warnings.extend(memory_warning(settings));
    warnings.extend(threads_warning(settings));
    warnings.extend(worker_memory_warning(settings));
    let ignored: BTreeSet<&str> = without_effect()
        .filter(|name| sources.get(name).is_some())
        .collect();
    if !ignored.is_empty() {
        let advice = if ignored.contains("io-threads") {
            "; threads sets the number of workers"
        } else {
            ""
        };
        warnings.push(format!(
            "these Redis directives have no effect: {}{advice}",
            Vec::from_iter(ignored).join(", ")
        ));
    }
    let is_set_to =
        |name, value| sources.get(name).is_some() && settings.value(name).as_deref() == Some(value);
    let has_wal = settings.durability_policy().logs();
    let has_memcached = settings.memcached.port != 0;
    let namespace = settings.resolve_db(settings.memcached.namespace.as_bytes());
    let never_evicts_items = has_memcached
        && sources.get("maxmemory-policy").is_none()
        && settings.policy == Eviction::NoEviction
        && namespace == Some(Db(0));
    let differences = [
        (
            never_evicts_items,
            "a full server refuses memcached writes, to protect the keys that dir has stored; \
             if all keys may be evicted, add --cache, or set maxmemory-policy",
        ),
        (
            !has_memcached && settings.memcached != MemcachedSettings::default(),
            "the memcached settings have no effect without memcached-port",
        ),
        (
            is_set_to("aof-load-truncated", "no") && has_wal,
            "aof-load-truncated: a torn, unsynced WAL tail is always discarded; missing synced \
             data always prevents startup",
        ),
    ];
    warnings.extend(
        differences
            .into_iter()
            .filter(|(applies, _)| *applies)
            .map(|(_, warning)| warning.to_owned()),
    );
    let disk_bytes = settings.disk_limit_bytes();
    if disk_bytes > 0 && sources.get("disk-limit").is_none() {
        let limit = human_bytes(disk_bytes);
        warnings.push(format!(
            "disk-limit is not set, so the directory's previous {limit} applies; --disk-limit 0 \
             turns it off"
        ));
    }
    // A start reports a refusal itself.
    if let Ok(loaded) = redis_data_to_load(settings, sources) {
        let is_loaded = |path: &PathBuf| {
            loaded
                .as_ref()
                .is_some_and(|loaded| loaded.starts_with(path))
        };
        for path in redis_data(settings, sources)
            .iter()
            .filter(|path| !is_loaded(path))
        {
            let path = path.display();
            warnings.push(format!(
                "{path} contains Redis data that this start does not load; move it away, or load \
                 it with `corewheel import {path} --to HOST:PORT`"
            ));
        }
    }
    for (name, password) in [
        ("requirepass", &settings.password),
        ("masterauth", &settings.origin_password),
    ] {
        if password
            .as_ref()
            .is_some_and(|password| password.bytes().trim_ascii() != password.bytes())
        {
            warnings.push(format!(
                "{name}: the password has leading or trailing whitespace, which counts as part of \
                 it"
            ));
        }
    }
    warnings
}

/// The warning for a `maxmemory` that the machine or container cannot provide.
pub fn memory_warning(settings: &Settings) -> Option<String> {
    let available_bytes = base::host_memory::available_bytes();
    (settings.memory_bytes_max > available_bytes).then(|| {
        format!(
            "maxmemory is {}, but this machine or container has {}; the kernel may kill the server \
             before maxmemory-policy applies",
            human_bytes(settings.memory_bytes_max),
            human_bytes(available_bytes)
        )
    })
}

/// The warning for more `threads` than the process can run at once.
fn threads_warning(settings: &Settings) -> Option<String> {
    let threads = usize::from(settings.threads);
    let cpus = netio::placement::usable_cpu_count().ok()?;
    (threads > cpus).then(|| {
        format!(
            "threads is {threads}, but this machine or container can run {cpus} at once; requests \
             will wait for a CPU"
        )
    })
}

/// The warning for a `maxmemory` that leaves less than half of itself for data, because its unit is
/// missing or there are many workers.
fn worker_memory_warning(settings: &Settings) -> Option<String> {
    /// About what an empty shard counts toward the limit.
    const WORKER_BYTES: u64 = 256 << 10;
    let workers = settings.cpus.len() as u64;
    let limit_bytes = settings.memory_bytes_max;
    if (1..WORKER_BYTES).contains(&limit_bytes) {
        return Some(format!(
            "maxmemory is {limit_bytes} bytes, which an empty server already needs; did you mean \
             {limit_bytes}mb?"
        ));
    }
    let is_crowded = workers > 1 && limit_bytes > 0 && 2 * workers * WORKER_BYTES > limit_bytes;
    is_crowded.then(|| {
        format!(
            "maxmemory is {}, and {workers} workers need about {} without any data; raise it, or \
             start fewer with threads or cores",
            human_bytes(limit_bytes),
            human_bytes(workers * WORKER_BYTES)
        )
    })
}

/// The RDB and AOF files in the data directory. Recovery reports a directory that cannot be read.
fn redis_data(settings: &Settings, sources: &ConfigSources) -> BTreeSet<PathBuf> {
    let configured = DATA_FILES.map(|name| sources.text(name));
    let is_redis_data = |path: &PathBuf| {
        let has_name = |name: &str| path.file_name() == Some(name.as_ref());
        configured
            .into_iter()
            .flatten()
            .chain(["appendonlydir"])
            .any(has_name)
            || path.extension().is_some_and(|end| {
                end.eq_ignore_ascii_case("rdb") || end.eq_ignore_ascii_case("aof")
            })
    };
    let entries = settings.dir.iter().flat_map(fs::read_dir).flatten();
    entries
        .filter_map(|entry| Some(entry.ok()?.path()))
        .filter(is_redis_data)
        .collect()
}
