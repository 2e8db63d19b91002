//! Prepares the data directory before the server opens a port, so that a start destroys no data.
//!
//! A first start loads Redis's RDB or AOF into a private server, which only this process can reach.
//! That server saves a snapshot in a [staging folder](tools::import::staging), and the real server
//! then recovers it like any other.

use crate::redis_files::RedisFiles;
use crate::sd_notify;
use config::args::{ConfigSources, ServerConfig, human_bytes, redis_data_to_load};
use config::durability::{DurabilityPolicy, Level};
use config::gateway_socket::GatewaySocket;
use config::settings::LoadRedisData;
use config::settings::{LOG_SEGMENT_BYTES_MIN, Settings};
use engine::runtime::server::Server;
use netio::Listen;
use persistence::data_dir::DataDir;
use shards::Eviction;
use std::error::Error;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;
use telemetry::logging::{self, LogConfig};
use tools::import::staging::{self, Staging};
use tools::import::startup::{self, Loaded};

/// Polling interval while the private server starts.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Returns the reason if the server must not start.
pub(crate) fn prepare(
    config: &ServerConfig,
    sources: &ConfigSources,
    is_dir_named: bool,
) -> Result<(), Box<dyn Error>> {
    let settings = &config.settings;
    let Some(directory) = settings.dir.as_ref().map(DataDir::new) else {
        // This refuses to leave Redis's data behind.
        redis_data_to_load(settings, sources)?;
        return Ok(());
    };
    if !is_dir_named {
        require_working_directory(&directory)?;
    }
    staging::recover(&directory)?;
    require_disk_limit(settings, &directory)?;
    let files = RedisFiles::of(&directory, sources)?;
    if settings.load_redis_data != LoadRedisData::No {
        files.require_unchanged()?;
    }
    // Recovery reports a directory that has data but no `node` file.
    let Some(source) = redis_data_to_load(settings, sources)?.filter(|_| !directory.is_used())
    else {
        if !files.is_recorded() {
            let _lock = staging::lock(&directory)?;
            files.record()?;
        }
        return Ok(());
    };
    load_redis_data(config, &source, directory, &files).map_err(|why| {
        let advice = "The server did not start, and the Redis files are unchanged. To start \
            without them, pass --load-redis-data no.";
        format!("cannot load {}: {why}\n  {advice}", source.display()).into()
    })
}

/// Explains the failure if the directory is only Redis's default, and is read-only or in use.
fn require_working_directory(directory: &DataDir) -> Result<(), String> {
    staging::lock(directory).map(drop).map_err(|why| {
        format!(
            "{why}\n  Like Redis, this configuration stores its data in the working directory. \
             Choose another with --dir, or store nothing with --save \"\" --appendonly no."
        )
    })
}

/// A directory that was restored, or written by an earlier release, can have cold data without
/// remembering a `disk-limit`.
fn require_disk_limit(settings: &Settings, directory: &DataDir) -> Result<(), String> {
    if settings.disk_limit.is_some()
        || settings.policy == Eviction::NoEviction
        || !directory.has_cold_data()
    {
        return Ok(());
    }
    Err(format!(
        "{} has cold data, which maxmemory-policy would evict if it does not fit in memory; set \
         --disk-limit to its previous value, or to 0 to go ahead",
        directory.root().display()
    ))
}

fn load_redis_data(
    config: &ServerConfig,
    source: &Path,
    directory: DataDir,
    files: &RedisFiles,
) -> Result<(), Box<dyn Error>> {
    let settings = &config.settings;
    require_free_addresses(settings)?;
    let staging = Staging::begin(directory)?;
    tracing::info!(
        "first start: loading {}; the ports open afterwards",
        source.display()
    );
    sd_notify::notify("STATUS=loading the Redis data");
    let (loaded, used_bytes) = without_info_logs(|| load_into(config, source, staging.folder()))?;
    files.record()?;
    staging.commit()?;
    loaded
        .skipped
        .iter()
        .for_each(|skipped| tracing::warn!("first start: skipped {skipped}"));
    tracing::info!(
        "first start: loaded {} keys from {}, which later starts do not read",
        loaded.keys,
        source.display()
    );
    if settings.memory_bytes_asked > 0
        && used_bytes > settings.memory_bytes_asked
        && settings.disk_limit_bytes() == 0
    {
        tracing::warn!(
            "the data takes {}, which exceeds maxmemory, so maxmemory-policy applies",
            human_bytes(used_bytes)
        );
    }
    Ok(())
}

/// If Redis is still running, its files are outdated, and the start after it has stopped would no
/// longer be the first.
fn require_free_addresses(settings: &Settings) -> Result<(), String> {
    for at in settings
        .listens
        .iter()
        .cloned()
        .chain(settings.tls_addresses().map(Listen::Tcp))
    {
        let address = match at {
            Listen::Tcp(address) if listening::is_in_use(address) => address.to_string(),
            Listen::Unix { path, .. } if UnixStream::connect(&path).is_ok() => {
                path.display().to_string()
            }
            _ => continue,
        };
        return Err(format!(
            "{address} is in use; stop Redis first, so that its files are complete"
        ));
    }
    Ok(())
}

/// The private server would otherwise log that it is serving, which scripts wait for.
pub(crate) fn without_info_logs<T>(run: impl FnOnce() -> T) -> T {
    let configured = LogConfig::now();
    if configured.levels.redis_word() == "notice" {
        logging::switch(LogConfig {
            levels: "warn".parse().expect("it is a level"),
            ..configured.clone()
        });
    }
    let result = run();
    logging::switch(configured);
    result
}

/// Leaves the data of `source` in a snapshot in `folder`. Also returns the memory that it takes.
fn load_into(
    config: &ServerConfig,
    source: &Path,
    folder: &Path,
) -> Result<(Loaded, u64), Box<dyn Error>> {
    crate::check_spill_resources(&config.settings)?;
    let socket = GatewaySocket::new();
    let server = Server::start_private(
        private_settings(&config.settings, folder, &socket),
        crate::choose_backend(config.io)?,
    )?;
    let shared = server.shared.clone();
    while !shared.loading.is_over() && shared.loading.refusal().is_none() && !shared.is_stopping() {
        std::thread::sleep(POLL_INTERVAL);
    }
    match startup::load(
        source,
        &socket,
        config.settings.load_redis_data == LoadRedisData::Partial,
    ) {
        Ok(loaded) => {
            server.save_and_stop()?;
            Ok((loaded, shared.memory_bytes()))
        }
        Err(why) => {
            shared.stop();
            // A failure of the server is the cause of the import's.
            server.join()?;
            Err(why.into())
        }
    }
}

/// Only what determines how data is stored. Users, quotas, eviction and replication would refuse or
/// drop a part of it.
fn private_settings(settings: &Settings, folder: &Path, socket: &GatewaySocket) -> Settings {
    // As in Redis, all data is loaded before `maxmemory` applies. The disk tier needs the limit, to
    // know when to spill.
    let spills = settings.disk_limit_bytes() > 0 && settings.memory_bytes_max > 0;
    let unspilled_bytes_max = settings
        .memory_bytes_max
        .max(base::host_memory::default_bytes_max());
    Settings {
        listens: Vec::new(),
        cluster_port_first: None,
        door: Some(socket.clone()),
        cpus: settings.cpus.clone(),
        pins_workers: settings.pins_workers,
        db_count: settings.db_count,
        memory_bytes_max: if spills {
            settings.memory_bytes_max
        } else {
            unspilled_bytes_max
        },
        bulk_bytes_max: settings
            .bulk_bytes_max
            .max(Settings::default().bulk_bytes_max),
        query_bytes_max: settings
            .query_bytes_max
            .max(Settings::default().query_bytes_max),
        pack_limits: settings.pack_limits,
        dir: Some(folder.to_owned()),
        durability: Some(DurabilityPolicy::of(Level::None)),
        snapshot_interval_s: 0,
        log_segment_bytes: LOG_SEGMENT_BYTES_MIN,
        log_compression: settings.log_compression,
        keys: settings.keys.clone(),
        logging: LogConfig::now(),
        hides_user_data: settings.hides_user_data,
        disk_limit: settings.disk_limit,
        spills_all: settings.spills_all,
        value_compression: settings.value_compression.clone(),
        idmp_window: settings.idmp_window,
        ..Settings::default()
    }
}
