//! Server flags, and their validation together with the configuration file and the environment.

mod apply;
mod command_line;
mod fixed;
mod otel;
mod redis_data;
mod sources;
mod warnings;

pub use super::ConfigError;
pub(crate) use apply::{known_names, settings_from};
pub use command_line::{LoadedConfig, ServerArgs};
pub use fixed::{FIXED, Fixed, StartupOptions};
pub use redis_data::{redis_data_to_load, redis_files};
pub use sources::{ConfigSources, Source};
pub use warnings::memory_warning;

use crate::archive::{ArchiveConfig, ArchiveOptions};
use crate::gateway_socket::{GatewayConfig, GatewayPort, GatewaySocket};
use crate::keyring::Keyring;
use crate::namespaces::file;
use crate::password_file;
use crate::placement::{CountCause, Request, Workers};
use crate::replica_set::{ReplicaSetConfig, cluster_port_offset};
use crate::settings::{
    ConfiguredPasswords, Settings, addresses, bind_word, parse_bytes, read_keys,
};
use crate::text_file::Format;
use auth::Users;
use base::slot_map::CORE_COUNT_MAX;
use clap::{Args, ValueEnum};
use netio::Listen;
use netio::topology::Topology;
use std::ffi::OsString;
use std::fs;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use telemetry::logging::LogConfig;
use zeroize::Zeroizing;

/// Environment variable that may hold the encryption keys.
const KEY_VARIABLE: &str = "COREWHEEL_ENCRYPTION_KEY";

/// Flags of `corewheel server`.
#[derive(Args, Clone, Debug, Default)]
pub struct ServerOptions {
    /// TCP port; 0 picks a free one. Default: 6379.
    #[arg(long, value_name = "PORT")]
    pub port: Option<u16>,

    /// Addresses to listen on; repeatable. Default: the loopback addresses.
    #[arg(long, value_name = "ADDR", value_parser = bind_word, allow_hyphen_values = true)]
    pub bind: Vec<String>,

    /// TLS port. Add --port 0 to disable plaintext connections.
    #[arg(long, value_name = "PORT")]
    pub tls_port: Option<u16>,

    /// Server certificate chain (PEM).
    #[arg(long, value_name = "FILE")]
    pub tls_cert_file: Option<String>,

    /// Private key of the server certificate (PEM).
    #[arg(long, value_name = "FILE")]
    pub tls_key_file: Option<String>,

    /// CA certificates (PEM). If set, TLS clients must present a certificate.
    #[arg(long, value_name = "FILE")]
    pub tls_ca_cert_file: Option<String>,

    /// Unix socket to listen on as well.
    #[arg(long, value_name = "PATH")]
    pub unixsocket: Option<PathBuf>,

    /// Unix socket permissions in octal, such as 770. Connecting requires write permission.
    /// Default: from the umask.
    #[arg(long, value_name = "MODE", value_parser = permission_bits)]
    pub unixsocketperm: Option<u32>,

    /// CPUs to run on, one shard each, such as 0-3 or 0,2,4. Default: chosen from the available
    /// CPUs; see --threads.
    #[arg(long, value_name = "LIST")]
    pub cores: Option<CpuList>,

    /// Memory limit for data, such as 1.5gb, 512Mi or 50% of the machine's or container's memory;
    /// buffers have limits of their own. Default: 80%.
    #[arg(long, value_name = "BYTES")]
    pub maxmemory: Option<String>,

    /// Eviction policy: noeviction, allkeys-adaptive, allkeys-lru, allkeys-lfu, allkeys-random,
    /// volatile-lru, volatile-lfu, volatile-random or volatile-ttl.
    #[arg(long, value_name = "POLICY")]
    pub maxmemory_policy: Option<String>,

    /// Data directory for the write-ahead log (WAL) and snapshots. Without it, nothing is
    /// persisted.
    #[arg(long, value_name = "PATH")]
    pub dir: Option<PathBuf>,

    /// When the WAL is synced: batch (before each reply), every:WRITES, periodic:MILLISECONDS or
    /// none (no WAL). Add NUMBER=LEVEL to override one namespace. Default with --dir: batch.
    #[arg(long, value_name = "LEVEL")]
    pub durability: Option<String>,

    /// WAL segment size, such as 64mb.
    #[arg(long, value_name = "BYTES")]
    pub log_segment_bytes: Option<String>,

    /// Compression of the WAL and snapshots: none, lz4 or zstd.
    #[arg(long, value_name = "CODEC")]
    pub log_compression: Option<String>,

    /// Keys for encryption at rest. Each line has a key number and 64 hex digits; the highest
    /// number encrypts new files. COREWHEEL_ENCRYPTION_KEY may hold the same lines instead.
    #[arg(long, value_name = "FILE")]
    pub encryption_key_file: Option<PathBuf>,

    /// Take a snapshot after this much WAL growth, such as 1gb; 0 disables.
    #[arg(long, value_name = "BYTES")]
    pub snapshot_log_bytes: Option<String>,

    /// Take a snapshot at this interval if data has changed; 0 disables.
    #[arg(long, value_name = "SECONDS")]
    pub snapshot_interval_s: Option<u32>,

    /// Number of snapshots to retain.
    #[arg(long, value_name = "COUNT")]
    pub snapshot_keep: Option<u32>,

    /// WAL archiving.
    #[command(flatten)]
    pub archive: ArchiveOptions,

    /// File whose first line is the default user's password.
    #[arg(long, value_name = "FILE")]
    pub requirepass_file: Option<PathBuf>,

    /// Start as a read-only replica of this primary, replacing any local data.
    #[arg(long, value_name = "HOST PORT")]
    pub replicaof: Option<String>,

    /// File whose first line is the password for the primary.
    #[arg(long, value_name = "FILE")]
    pub masterauth_file: Option<PathBuf>,

    /// Define an ACL user, such as "alice on #HASH ~cache:* +@all -@dangerous"; repeatable.
    #[arg(long, value_name = "RULES")]
    pub user: Vec<String>,

    /// Define a role, such as "cache-reader %R~cache:* +@read"; repeatable. Assign it with the rule
    /// role=cache-reader.
    #[arg(long, value_name = "RULES")]
    pub role: Vec<String>,

    /// ACL file with one user or role per line, used by ACL LOAD and ACL SAVE. Cannot be combined
    /// with --user or --role.
    #[arg(long, value_name = "FILE")]
    pub aclfile: Option<PathBuf>,

    /// Port of the HTTP API, health probes and metrics, or off. Default: the main port + 2000.
    #[arg(long, value_name = "PORT")]
    pub http_port: Option<GatewayPort>,

    /// Port of the gRPC API, or off. Default: the main port + 3000.
    #[arg(long, value_name = "PORT")]
    pub grpc_port: Option<GatewayPort>,

    /// Port of the etcd v3 API (gRPC and JSON), usually 2379. Default: off.
    #[arg(long, value_name = "PORT")]
    pub etcd_port: Option<GatewayPort>,

    /// Port of the PostgreSQL protocol, usually 5433. Needs corewheel-sql beside this program.
    /// Default: off.
    #[arg(long, value_name = "PORT")]
    pub sql_port: Option<GatewayPort>,

    /// SQL sessions; further clients are rejected. Default: 1000.
    #[arg(long, value_name = "COUNT")]
    pub sql_max_connections: Option<std::num::NonZeroU16>,

    /// Working memory of one SQL query. Default: 1024.
    #[arg(long, value_name = "MIB")]
    pub sql_query_memory_mb: Option<std::num::NonZeroU16>,

    /// Initial statement timeout of SQL sessions; 0 disables it. Default: 600.
    #[arg(long, value_name = "SECONDS")]
    pub sql_statement_timeout: Option<u16>,

    /// Port of RCP, the state machine protocol of rstmdb, usually 7401. Default: off.
    #[arg(long, value_name = "PORT")]
    pub rcp_port: Option<GatewayPort>,

    /// Namespace of RCP clients, by name or number. Default: 0.
    #[arg(long, value_name = "NAME")]
    pub rcp_namespace: Option<String>,

    /// RCP connections per listen address and tenant; further clients wait. Default: 1000.
    #[arg(long, value_name = "COUNT")]
    pub rcp_max_connections: Option<std::num::NonZeroU16>,

    /// Close RCP connections that have no subscription and are idle for this long. Default: 0
    /// (never).
    #[arg(long, value_name = "SECONDS")]
    pub rcp_idle_timeout: Option<u16>,

    /// Threads that serve HTTP, gRPC, RCP and the etcd API. Default: one per four cores.
    #[arg(long, value_name = "COUNT")]
    pub gateway_threads: Option<std::num::NonZeroU8>,

    /// Allow HTTP, gRPC, RCP and the etcd API without TLS. Default: on, unless the RESP port is
    /// TLS-only.
    #[arg(long, value_enum, value_name = "on|off")]
    pub http_plain: Option<Switch>,

    /// Audit log of logins, flushes, and changes to settings and users. Rotated at 64 MB; eight
    /// files are retained.
    #[arg(long, value_name = "FILE")]
    pub audit_log: Option<PathBuf>,

    /// Log of reads and writes of keys that match access-log-prefixes. Rotated like the audit log.
    #[arg(long, value_name = "FILE")]
    pub access_log: Option<PathBuf>,

    /// OTLP/HTTP collector for traces and metrics, such as http://127.0.0.1:4318. Default:
    /// OTEL_EXPORTER_OTLP_TRACES_ENDPOINT or OTEL_EXPORTER_OTLP_ENDPOINT.
    #[arg(long, value_name = "URL", value_parser = collector_url)]
    pub otlp_endpoint: Option<String>,

    /// Store for backups requested through /v1/backups: a directory, or an s3://, gs:// or az://
    /// address.
    #[arg(long, value_name = "STORE")]
    pub backup_to: Option<String>,

    /// I/O backend.
    #[arg(long, value_enum, value_name = "BACKEND")]
    pub io: Option<IoChoice>,

    /// Give each core its own port, where it appears as a Redis Cluster node. Default: on with
    /// several cores or in a replica set.
    #[arg(long, value_enum, value_name = "on|off")]
    pub cluster_ports: Option<Switch>,

    /// First per-core port. Default: the main port + 100.
    #[arg(long, value_name = "PORT")]
    pub cluster_port_first: Option<u16>,

    /// Configuration file in TOML, YAML, JSON, XML or redis.conf format.
    #[arg(long, value_name = "FILE", env = "COREWHEEL_CONFIG")]
    pub config: Option<PathBuf>,

    /// Format of the configuration file. Default: the one that its extension names, or else redis.
    #[arg(
        long,
        value_enum,
        ignore_case = true,
        value_name = "FORMAT",
        env = "COREWHEEL_CONFIG_FORMAT"
    )]
    pub config_format: Option<Format>,

    /// Set by the previous process during a hot restart.
    #[arg(long, hide = true)]
    pub take_over: bool,

    /// Set any setting by name, such as --set timeout=300; repeatable.
    #[arg(long = "set", value_name = "NAME=VALUE")]
    pub sets: Vec<String>,
}

fn collector_url(text: &str) -> Result<String, String> {
    let is_url = text.is_empty() || text.starts_with("http://") || text.starts_with("https://");
    if is_url {
        Ok(text.to_owned())
    } else {
        Err("expected a URL that begins with http:// or https://".to_owned())
    }
}

/// I/O backend.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum IoChoice {
    /// Use io_uring if available, otherwise epoll.
    #[default]
    Auto,
    /// Require io_uring.
    Uring,
    /// Use epoll.
    Epoll,
}

/// On or off.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Switch {
    /// Enabled.
    On,
    /// Disabled.
    Off,
}

/// An ordered list of CPUs. A CPU may be repeated, to run several shards on a small machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CpuList(pub Vec<usize>);

impl std::str::FromStr for CpuList {
    type Err = String;

    fn from_str(text: &str) -> Result<CpuList, String> {
        let number = |word: &str| {
            word.trim().parse::<usize>().map_err(|_| {
                format!("invalid CPU number '{word}'; expected a list such as 0-3 or 0,2,4")
            })
        };
        let mut cpus = Vec::new();
        for word in text.split(',') {
            match word.split_once('-') {
                None => cpus.push(number(word)?),
                Some((first, last)) => {
                    let first = number(first)?;
                    let last = number(last)?;
                    if first > last {
                        return Err(format!(
                            "the range '{word}' counts down; use {last}-{first}"
                        ));
                    }
                    if last - first >= usize::from(CORE_COUNT_MAX) {
                        return Err(format!(
                            "the range '{word}' has more than {CORE_COUNT_MAX} CPUs"
                        ));
                    }
                    cpus.extend(first..=last);
                }
            }
        }
        if cpus.len() > usize::from(CORE_COUNT_MAX) {
            return Err(format!("more than {CORE_COUNT_MAX} cores"));
        }
        Ok(CpuList(cpus))
    }
}

/// A validated server configuration.
#[derive(Clone, Debug)]
pub struct ServerConfig {
    /// Initial settings.
    pub settings: Settings,
    /// I/O backend.
    pub io: IoChoice,
    /// WAL archiving.
    pub archive: Option<ArchiveConfig>,
    /// Gateway configuration, if it is enabled.
    pub gateway: Option<GatewayConfig>,
    /// Path of the audit log.
    pub audit_log: Option<PathBuf>,
    /// Path of the access log.
    pub access_log: Option<PathBuf>,
    /// Per-core ports were not requested explicitly, so the server may start without them if they
    /// are in use.
    pub may_lack_ports: bool,
}

impl ServerOptions {
    /// Like [`ServerArgs::load`], but returns only the configuration.
    pub fn into_config(self) -> Result<ServerConfig, ConfigError> {
        ServerArgs::from(self).load().map(|loaded| loaded.config)
    }

    /// Combines the flags with `sources`, loads the files they name and validates the result.
    fn resolve(mut self, sources: &ConfigSources) -> Result<ServerConfig, ConfigError> {
        let mut settings = Settings {
            logging: LogConfig::of_environment(),
            ..Settings::default()
        };
        let port_is_directive = self.port.is_none() && sources.directive("port").is_some();
        self.apply(&mut settings, sources)?;
        settings.config_file = self
            .config
            .clone()
            .map(|path| fs::canonicalize(&path).unwrap_or(path));
        if let Some(path) = &self.requirepass_file {
            settings.password = Some(password_file::read(path)?);
        }
        if let Some(path) = &self.masterauth_file {
            settings.origin_password = Some(password_file::read(path)?);
        }
        self.load_users(&mut settings)?;
        self.load_keys(&mut settings, std::env::var_os(KEY_VARIABLE))?;
        settings.tls.load().map_err(ConfigError::Credentials)?;
        settings.jwt.load().map_err(ConfigError::Credentials)?;
        let has_namespaces = sources.get("namespaces").is_some();
        if let Some(dir) = settings.dir.clone().filter(|_| !has_namespaces)
            && let Some(kept) = file::load(&dir).map_err(ConfigError::Conflict)?
        {
            settings
                .set_namespaces(kept)
                .map_err(ConfigError::Conflict)?;
        }
        let count_cause = self.resolve_cpus(&mut settings)?;
        self.resolve_ports(&mut settings, count_cause, sources.has_redis_conf())?;
        crate::disk_limit::resolve(&mut settings)?;
        if port_is_directive && settings.port == 0 {
            settings.listens.retain(|at| !matches!(at, Listen::Tcp(_)));
            if settings.listens.is_empty() && settings.tls.port.is_none() {
                return Err(ConfigError::Conflict(
                    "`port 0` disables TCP, so unixsocket or tls-port is required".into(),
                ));
            }
        }
        if !settings.has_plain_port() && settings.tls.port.is_some() {
            self.http_plain.get_or_insert(Switch::Off);
        }
        self.require_storage(&settings, sources)?;
        let gateway = self.gateway_config(&settings, sources.has_redis_conf())?;
        settings.door = Some(GatewaySocket::new());
        settings.gateway_addresses = match &gateway {
            Some(_) if self.has_optional_port() => addresses(&settings.bind),
            Some(GatewayConfig { http, grpc, .. }) => {
                http.iter().chain(grpc).map(SocketAddr::ip).collect()
            }
            None => Vec::new(),
        };
        settings.said_passwords = ConfiguredPasswords {
            own: settings.password.clone(),
            origin: settings.origin_password.clone(),
        };
        settings.startup = self.clone().into();
        ReplicaSetConfig::from_settings(&settings)?;
        settings.check_memcached()?;
        let may_lack_ports = self.cluster_ports.is_none() && self.cluster_port_first.is_none();
        let archive = self.archive.into_config(settings.dir.clone())?;
        Ok(ServerConfig {
            settings,
            io: self.io.unwrap_or_default(),
            archive,
            gateway,
            audit_log: self.audit_log,
            access_log: self.access_log,
            may_lack_ports,
        })
    }

    /// Whether the native flag for a setting was given.
    fn has_flag(&self, name: &str) -> bool {
        match name {
            "aclfile" => self.aclfile.is_some(),
            "bind" => !self.bind.is_empty(),
            "dir" => self.dir.is_some(),
            "encryption-key-file" => self.encryption_key_file.is_some(),
            "port" => self.port.is_some(),
            "tls-port" => self.tls_port.is_some(),
            "unixsocket" => self.unixsocket.is_some(),
            "unixsocketperm" => self.unixsocketperm.is_some(),
            _ => {
                self.flags_of_settings().any(|(flag, _)| flag == name)
                    || self
                        .fixed()
                        .get(name)
                        .is_some_and(|value| !value.is_empty())
            }
        }
    }

    /// Values of the flags that map directly to settings.
    fn flags_of_settings(&self) -> impl Iterator<Item = (&'static str, String)> {
        [
            ("maxmemory", self.maxmemory.clone()),
            ("maxmemory-policy", self.maxmemory_policy.clone()),
            ("durability", self.durability.clone()),
            ("log-segment-bytes", self.log_segment_bytes.clone()),
            ("log-compression", self.log_compression.clone()),
            ("tls-cert-file", self.tls_cert_file.clone()),
            ("tls-key-file", self.tls_key_file.clone()),
            ("tls-ca-cert-file", self.tls_ca_cert_file.clone()),
            ("snapshot-log-bytes", self.snapshot_log_bytes.clone()),
            (
                "snapshot-interval-s",
                self.snapshot_interval_s.map(|seconds| seconds.to_string()),
            ),
            (
                "snapshot-keep",
                self.snapshot_keep.map(|count| count.to_string()),
            ),
            ("replicaof", self.replicaof.clone()),
        ]
        .into_iter()
        .filter_map(|(name, value)| Some((name, value?)))
    }

    /// Loads the configured users and roles.
    fn load_users(&self, settings: &mut Settings) -> Result<(), ConfigError> {
        let none = Users::new(settings);
        let to_error = |why: Vec<u8>| {
            ConfigError::Credentials(String::from_utf8_lossy(&why).trim_end().to_owned())
        };
        let users = match &self.aclfile {
            None if self.user.is_empty() && self.role.is_empty() => return Ok(()),
            None => {
                let lines = |kind: &'static str, all: &[String]| {
                    let line = |(index, rules): (usize, &String)| {
                        (format!("{kind}:{}", index + 1), format!("{kind} {rules}"))
                    };
                    all.iter().enumerate().map(line).collect::<Vec<_>>()
                };
                let lines = [lines("role", &self.role), lines("user", &self.user)].concat();
                none.parse(
                    lines
                        .iter()
                        .map(|(place, line)| (place.clone(), line.as_bytes())),
                    settings,
                )
                .map_err(to_error)?
            }
            Some(_) if !self.user.is_empty() || !self.role.is_empty() => {
                return Err(ConfigError::Conflict(
                    "aclfile cannot be combined with user or role definitions".into(),
                ));
            }
            Some(path) => none.read(path, settings).map_err(to_error)?,
        };
        settings.acl_file.clone_from(&self.aclfile);
        settings.users = Some(Arc::new(users));
        Ok(())
    }

    /// Loads the encryption keys from the file or the environment.
    fn load_keys(
        &self,
        settings: &mut Settings,
        variable: Option<OsString>,
    ) -> Result<(), ConfigError> {
        match keys_of(self.encryption_key_file.as_deref(), variable)? {
            Some(keys) => settings.keys = keys,
            None => return Ok(()),
        }
        if settings.dir.is_none() {
            return Err(ConfigError::Conflict(
                "encryption requires a data directory; start the server with --dir".into(),
            ));
        }
        settings
            .encryption_key_file
            .clone_from(&self.encryption_key_file);
        Ok(())
    }

    /// Chooses the number of workers and their CPUs.
    fn resolve_cpus(&self, settings: &mut Settings) -> Result<CountCause, ConfigError> {
        let topology = Topology::read().map_err(|error| {
            ConfigError::Conflict(format!("cannot read the CPU affinity: {error}"))
        })?;
        let threads = settings.threads;
        let request = match &self.cores {
            Some(_) if threads > 0 => {
                return Err(ConfigError::Conflict(
                    "threads cannot be combined with cores, which starts one thread for each \
                     listed CPU; remove one of them from the flags, the environment or the \
                     configuration file"
                        .into(),
                ));
            }
            Some(CpuList(cpus)) => {
                let allowed = topology.cpu_ids();
                if let Some(cpu) = cpus.iter().find(|cpu| !allowed.contains(cpu)) {
                    return Err(ConfigError::Conflict(format!(
                        "--cores: CPU {cpu} is not available to this process (available: {}); \
                         --cores lists CPUs, and --threads takes a count",
                        ranges(&allowed)
                    )));
                }
                Request::Cpus(cpus)
            }
            None => Request::without_cpu_list(settings),
        };
        let workers = Workers::plan(&topology, request);
        settings.cpus = workers.cpus;
        settings.pins_workers = workers.is_pinned;
        Ok(workers.cause)
    }

    /// Resolves the listen addresses, once the number of cores is known.
    fn resolve_ports(
        &self,
        settings: &mut Settings,
        count_cause: CountCause,
        has_redis_conf: bool,
    ) -> Result<(), ConfigError> {
        settings.port = self.port.unwrap_or(settings.port);
        if !self.bind.is_empty() {
            settings.bind.clone_from(&self.bind);
        }
        let port = settings.port;
        settings.listens = addresses(&settings.bind)
            .into_iter()
            .map(|ip| Listen::Tcp(SocketAddr::new(ip, port)))
            .collect();
        if self.bind.is_empty() && !ipv6_loopback_exists() {
            settings
                .listens
                .retain(|at| !matches!(at, Listen::Tcp(addr) if addr.is_ipv6()));
            settings.bind.retain(|text| text != "::1");
        }
        if port == 0 {
            // Use one address only, because each would be assigned a different port.
            settings.listens.truncate(1);
        }
        settings.tls.port = self.tls_port.filter(|port| *port != 0);
        if let Some(tls_port) = settings.tls.port {
            if !settings.tls.is_ready() {
                return Err(ConfigError::Conflict(
                    "--tls-port needs --tls-cert-file and --tls-key-file".into(),
                ));
            }
            if tls_port == port {
                return Err(ConfigError::Conflict(format!(
                    "--tls-port {tls_port} is the main port; use --port 0 for a TLS-only server"
                )));
            }
            if port == 0 {
                settings.listens.clear();
            }
        }
        settings.unix_socket.clone_from(&self.unixsocket);
        settings.unix_socket_mode = self.unixsocketperm;
        settings
            .listens
            .extend(self.unixsocket.clone().map(|path| Listen::Unix {
                path,
                mode: self.unixsocketperm,
            }));
        let cores = settings.cpus.len() as u16;
        let base = settings.port_base();
        let offset = if settings.is_replica_set() {
            cluster_port_offset(base, cores)
        } else {
            100
        };
        // Cluster clients must not lose their port because `maxmemory` was lowered.
        let has_several_cpus = cores > 1 || count_cause == CountCause::Memory;
        // No client is sent to a witness, and its one port could be in the range of a larger node.
        let needs_none = settings.is_witness() && self.cluster_port_first.is_none();
        // A firewall that was set up for Redis covers only the ports that the file names.
        let would_expose = has_redis_conf
            && self.cluster_port_first.is_none()
            && !addresses(&settings.bind).iter().all(IpAddr::is_loopback);
        let is_useful = (has_several_cpus && !would_expose) || settings.is_replica_set();
        let wanted = self
            .cluster_ports
            .map_or(is_useful && base != 0 && !needs_none, |switch| {
                switch == Switch::On
            });
        if wanted {
            let Some(first) = self.cluster_port_first.or_else(|| {
                if base == 0 {
                    None
                } else {
                    base.checked_add(offset)
                }
            }) else {
                return Err(ConfigError::Conflict(
                    "--cluster-ports on needs --cluster-port-first when --port is 0 or above 65435"
                        .into(),
                ));
            };
            if first.checked_add(cores - 1).is_none() {
                return Err(ConfigError::Conflict(format!(
                    "the ports of {cores} cores do not fit above {first}; choose a lower \
                     --cluster-port-first"
                )));
            }
            if (first..first + cores).contains(&port) {
                return Err(ConfigError::Conflict(format!(
                    "the per-core ports {first} to {} include the main port {port}",
                    first + cores - 1
                )));
            }
            if settings
                .tls
                .port
                .is_some_and(|port| (first..first + cores).contains(&port))
            {
                return Err(ConfigError::Conflict(format!(
                    "the per-core ports {first} to {} include --tls-port",
                    first + cores - 1
                )));
            }
            settings.cluster_port_first = Some(first);
        }
        Ok(())
    }
}

/// Default offsets of the gateway ports from the main port.
pub(super) const HTTP_PORT_ABOVE: u16 = 2000;
const GRPC_PORT_ABOVE: u16 = 3000;

impl ServerOptions {
    /// Clients of these protocols take a reply as proof that their write is stored.
    fn require_storage(
        &self,
        settings: &Settings,
        sources: &ConfigSources,
    ) -> Result<(), ConfigError> {
        let durability = self.durability.as_deref().or(sources.text("durability"));
        // `appendonly no` is in most Redis files, and was not written with these ports in mind.
        let is_stored =
            settings.dir.is_some() && (durability.is_some() || settings.durability_policy().logs());
        let is_waived = durability.is_some_and(|level| level.eq_ignore_ascii_case("none"));
        // An asynchronous group has an error of its own for these ports.
        if is_stored || is_waived || (settings.dir.is_some() && settings.is_async_group()) {
            return Ok(());
        }
        let ports = [
            ("sql-port", self.sql_port),
            ("etcd-port", self.etcd_port),
            ("rcp-port", self.rcp_port),
        ];
        let is_open = |port: &Option<GatewayPort>| matches!(port, Some(GatewayPort::At(_)));
        match ports.iter().find(|(_, port)| is_open(port)) {
            Some((name, _)) => Err(ConfigError::Conflict(format!(
                "clients of --{name} expect their writes to survive a restart; store them with \
                 --dir PATH and without `appendonly no`, or accept their loss with \
                 --durability none"
            ))),
            None => Ok(()),
        }
    }

    fn has_optional_port(&self) -> bool {
        [self.etcd_port, self.rcp_port, self.sql_port]
            .iter()
            .any(|port| matches!(port, Some(GatewayPort::At(_))))
    }

    /// The gateway configuration, or `None` if no gateway is needed.
    fn gateway_config(
        &self,
        settings: &Settings,
        has_redis_conf: bool,
    ) -> Result<Option<GatewayConfig>, ConfigError> {
        let base = settings.port_base();
        let at = |wanted: Option<GatewayPort>, above: u16| {
            let default = base
                .checked_add(above)
                .filter(|_| base != 0)
                .map_or(GatewayPort::Off, GatewayPort::At);
            let GatewayPort::At(port) = wanted.unwrap_or(default) else {
                return Vec::new();
            };
            let mut ips = addresses(&settings.bind);
            if has_redis_conf && wanted.is_none() {
                ips = loopback_among(&ips);
            }
            let sockets = ips.into_iter().map(|ip| SocketAddr::new(ip, port));
            sockets.collect()
        };
        let only_tls = self.http_plain == Some(Switch::Off);
        if only_tls && !settings.tls.is_ready() {
            return Err(ConfigError::Conflict(
                "--http-plain off needs --tls-cert-file and --tls-key-file".into(),
            ));
        }
        let otlp_endpoint = self.otlp_endpoint.clone().filter(|url| !url.is_empty());
        if self.backup_to.is_some() && settings.dir.is_none() {
            return Err(ConfigError::Conflict(
                "--backup-to requires a data directory; start the server with --dir".into(),
            ));
        }
        let backup_to = self.backup_to.clone();
        let http = at(self.http_port, HTTP_PORT_ABOVE);
        let grpc = at(self.grpc_port, GRPC_PORT_ABOVE);
        let has_port = self.has_optional_port() || !http.is_empty() || !grpc.is_empty();
        let is_wanted = has_port || otlp_endpoint.is_some();
        Ok(is_wanted.then_some(GatewayConfig {
            http,
            grpc,
            only_tls,
            otlp_endpoint,
            backup_to,
        }))
    }
}

fn permission_bits(text: &str) -> Result<u32, String> {
    u32::from_str_radix(text, 8)
        .ok()
        .filter(|mode| (1..=0o777).contains(mode))
        .ok_or_else(|| "expected permission bits in octal, such as 770".to_owned())
}

/// The loopback addresses that listeners at `ips` would cover.
fn loopback_among(ips: &[IpAddr]) -> Vec<IpAddr> {
    let narrow = |ip: &IpAddr| match ip {
        IpAddr::V4(Ipv4Addr::UNSPECIFIED) => Some(Ipv4Addr::LOCALHOST.into()),
        ip => Some(*ip).filter(IpAddr::is_loopback),
    };
    ips.iter().filter_map(narrow).collect()
}

fn ipv6_loopback_exists() -> bool {
    fs::read_to_string("/proc/net/if_inet6")
        .is_ok_and(|text| text.lines().any(|line| line.ends_with(" lo")))
}

/// Formats a CPU list, such as `0-3,8`.
pub fn ranges(cpus: &[usize]) -> String {
    let mut words: Vec<String> = Vec::new();
    let mut at = 0;
    while at < cpus.len() {
        let mut end = at;
        while end + 1 < cpus.len() && cpus[end + 1] == cpus[end] + 1 {
            end += 1;
        }
        words.push(if end > at {
            format!("{}-{}", cpus[at], cpus[end])
        } else {
            cpus[at].to_string()
        });
        at = end + 1;
    }
    words.join(",")
}

/// Loads encryption keys for offline tools, from a file or the environment. The keyring is empty if
/// neither is set.
///
/// # Errors
/// If both are set, or the keys are invalid.
pub fn read_given_keys(file: Option<&Path>) -> Result<Keyring, ConfigError> {
    Ok(keys_of(file, std::env::var_os(KEY_VARIABLE))?.unwrap_or_default())
}

fn keys_of(
    file: Option<&Path>,
    variable: Option<OsString>,
) -> Result<Option<Keyring>, ConfigError> {
    let variable = variable.map(|text| Zeroizing::new(text.into_encoded_bytes()));
    match (file, variable) {
        (None, None) => Ok(None),
        (Some(_), Some(_)) => Err(ConfigError::Conflict(format!(
            "--encryption-key-file cannot be combined with {KEY_VARIABLE}"
        ))),
        (Some(path), None) => read_keys(path).map(Some).map_err(ConfigError::Credentials),
        (None, Some(text)) => {
            let text = std::str::from_utf8(&text)
                .map_err(|_| ConfigError::Credentials(format!("{KEY_VARIABLE}: invalid UTF-8")))?;
            Keyring::parse(text)
                .map(Some)
                .map_err(|why| ConfigError::Credentials(format!("{KEY_VARIABLE}: {why}")))
        }
    }
}

/// Formats a size, such as `1.5 GiB`.
pub fn human_bytes(bytes: u64) -> String {
    const UNITS: [&str; 5] = ["B", "KiB", "MiB", "GiB", "TiB"];
    let mut value = bytes as f64;
    let mut unit = 0;
    while value >= 1024.0 && unit + 1 < UNITS.len() {
        value /= 1024.0;
        unit += 1;
    }
    if unit == 0 {
        format!("{bytes} B")
    } else {
        format!("{value:.1} {}", UNITS[unit])
    }
}

/// Clap value parser for sizes.
pub fn check_bytes(text: &str) -> Result<String, String> {
    parse_bytes(text).map(|_| text.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(file: &str, options: ServerOptions) -> Result<(ServerOptions, Settings), String> {
        let mut settings = Settings::default();
        let mut options = options;
        let sources = ConfigSources::of(Path::new("a.toml"), file);
        sources
            .and_then(|sources| options.apply(&mut settings, &sources))
            .map_err(|error| error.to_string())?;
        Ok((options, settings))
    }

    #[test]
    fn flags_win_over_the_file() {
        let (options, settings) = config(
            "port = 7000\nio = \"epoll\"\ntimeout = 5\n",
            ServerOptions {
                port: Some(1),
                ..Default::default()
            },
        )
        .expect("valid");
        assert_eq!(
            (options.port, options.io, settings.idle_timeout_s),
            (Some(1), Some(IoChoice::Epoll), 5)
        );
    }

    #[test]
    fn file_errors_name_the_problem() {
        for (file, expected) in [
            ("maxmemry = \"1gb\"", "did you mean maxmemory?"),
            ("port = 70000", "below 65536"),
            ("cores = \"3-1\"", "counts down"),
            ("io = \"windows\"", "auto, uring or epoll"),
            ("requirepass = \"x\"", "requirepass-file"),
            ("timeout = \"soon\"", "integer"),
            ("port = ", "TOML"),
        ] {
            let error = config(file, ServerOptions::default()).expect_err(file);
            assert!(error.contains(expected), "{file}: {error}");
        }
    }

    #[test]
    fn threads_is_a_count_and_excludes_cores() {
        let count = |file: &str| {
            let (options, mut settings) = config(file, ServerOptions::default())?;
            let resolved = options.resolve_cpus(&mut settings);
            resolved.map_err(|error| error.to_string())?;
            Ok::<_, String>(settings.cpus.len())
        };
        assert_eq!(count("threads = 5\nmaxmemory = '8mb'"), Ok(5));
        assert_eq!(count("threads = 0\nmaxmemory = '8mb'"), Ok(1));
        assert_eq!(count("io-threads = 5\nmaxmemory = '8mb'"), Ok(1));
        for (file, expected) in [
            ("threads = 257", "between 0 and 256"),
            ("threads = '0-3'", "integer"),
            ("threads = 2\ncores = '0'", "cannot be combined"),
        ] {
            let error = count(file).expect_err(file);
            assert!(error.contains(expected), "{file}: {error}");
        }
    }

    #[test]
    fn users_come_from_one_place() {
        let load_users = |file: &str| {
            let (options, mut settings) = config(file, ServerOptions::default())?;
            options
                .load_users(&mut settings)
                .map_err(|why| why.to_string())?;
            let lines = settings
                .users
                .iter()
                .flat_map(|users| users.iter().map(|user| user.line()).collect::<Vec<_>>());
            Ok::<_, String>(
                lines
                    .map(|line| String::from_utf8_lossy(&line).into_owned())
                    .collect::<Vec<_>>(),
            )
        };
        assert_eq!(load_users(""), Ok(vec![]));
        let default = "user default on nopass sanitize-payload ~* resetchannels +@all";
        assert_eq!(
            load_users("user = \"default on nopass ~* +@all\""),
            Ok(vec![default.to_owned()])
        );
        let alice =
            "user alice off sanitize-payload resetchannels -@all (~a resetchannels -@all +get)";
        let open = "user default on nopass sanitize-payload ~* &* +@all";
        assert_eq!(
            load_users("user = [\"alice (~a +get)\"]"),
            Ok(vec![alice.to_owned(), open.to_owned()])
        );
        for (file, expected) in [
            (
                "user = [\"a\", \"a\"]",
                "WARNING: Duplicate user 'a' found on line 2.",
            ),
            (
                "user = \"a +nothing\"",
                "user:1: Error in applying operation '+nothing': Unknown command",
            ),
            ("user = \"a (+get\"", "user:1: Unmatched parenthesis"),
            (
                "user = \"a #secret\"",
                "user:1: The password hash must be exactly 64 characters",
            ),
            ("user = 5", "expected a string"),
            ("user = \"a\"\naclfile = \"x\"", "cannot be combined"),
            (
                "aclfile = \"/nowhere/users\"",
                "Error loading ACLs, opening file '/nowhere/users': No such file or directory",
            ),
        ] {
            let error = load_users(file).expect_err(file);
            assert!(
                error.contains(expected) && !error.contains("secret"),
                "{file}: {error}"
            );
        }
    }

    #[test]
    fn keys_come_from_one_place_and_need_a_directory() {
        const KEY: &str = "1 00112233445566778899aabbccddeeff00112233445566778899aabbccddeeff";
        let load_keys = |options: ServerOptions, variable: Option<&str>| {
            let mut settings = Settings {
                dir: options.dir.clone(),
                ..Settings::default()
            };
            options
                .load_keys(&mut settings, variable.map(OsString::from))
                .map(|()| settings.keys.newest())
                .map_err(|why| why.to_string())
        };
        let kept = || ServerOptions {
            dir: Some("/data".into()),
            ..ServerOptions::default()
        };
        assert_eq!(load_keys(kept(), None), Ok(None));
        assert_eq!(load_keys(kept(), Some(KEY)), Ok(Some(1)));
        let (file, _) = config("encryption_key_file = \"/nowhere/keys\"", kept()).expect("valid");
        assert_eq!(file.encryption_key_file, Some("/nowhere/keys".into()));
        for (options, variable, expected) in [
            (
                ServerOptions::default(),
                Some(KEY),
                "start the server with --dir",
            ),
            (file.clone(), Some(KEY), "cannot be combined"),
            (file, None, "cannot read /nowhere/keys: No such file"),
            (
                kept(),
                Some("1 0011"),
                "COREWHEEL_ENCRYPTION_KEY: line 1: a key must be 64 hexadecimal digits",
            ),
        ] {
            let error = load_keys(options, variable).expect_err(expected);
            assert!(
                error.contains(expected) && !error.contains("0011"),
                "{error}"
            );
        }
    }

    #[test]
    fn cpu_lists_are_read_and_shown() {
        assert_eq!("0-2,5".parse(), Ok(CpuList(vec![0, 1, 2, 5])));
        assert_eq!("1,1".parse(), Ok(CpuList(vec![1, 1])));
        assert!(
            "".parse::<CpuList>().is_err()
                && "a".parse::<CpuList>().is_err()
                && "0-99999".parse::<CpuList>().is_err()
        );
        assert_eq!(ranges(&[0, 1, 2, 5]), "0-2,5");
        assert_eq!(human_bytes(1536 * 1024), "1.5 MiB");
    }
}
