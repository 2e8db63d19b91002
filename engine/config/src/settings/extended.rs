//! The settings that were added after [`Settings`] was released.
//!
//! [`Settings`] cannot gain a field, because programs construct it. A new setting gets a field in
//! [`ExtendedSettings`], a row in [`SETTINGS`](super::SETTINGS), and a line in each direction of
//! the conversion in `compat`. A worker converts them once per change, and gives each subsystem the
//! values that it needs.

use super::Settings;
use super::kind::put;
use crate::memcached::MemcachedSettings;
use crate::read_through::ReadThroughPrefixes;
use crate::value_compression::ValueCompression;
use shards::{Eviction, IdmpWindow};
use std::fmt;
use std::str::FromStr;

/// The smallest `disk-limit`, for each core.
pub const DISK_LIMIT_PER_CORE_MIN: u64 = 8 << 20;

/// The values of the settings that have no field in [`Settings`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExtendedSettings {
    /// `replica-announce-ip`; empty for the address that the primary sees.
    pub announced_host: String,
    /// `replica-announce-port`; 0 for the listening port.
    pub announced_port: u16,
    /// `replica-announced`.
    pub is_announced: bool,
    /// `availability-zone`.
    pub availability_zone: String,
    /// `connection-migration`.
    pub migrates_connections: bool,
    /// `disk-limit`. `None` if it was not configured: the data directory's value then applies,
    /// whereas a configured 0 turns spilling off. Fixed at start.
    pub disk_limit: Option<u64>,
    /// `cache`. Fixed at start.
    pub is_cache: bool,
    /// `disk-spill-all`. Fixed at start.
    pub spills_all: bool,
    /// The largest share of a limit that history may take.
    pub history_percent_max: u8,
    /// Connections per gateway port. Fixed at start.
    pub http_connections_max: u32,
    /// Which nodes publish a keyspace notification.
    pub keyspace_scope: KeyspaceScope,
    /// What to do with Redis files in an empty data directory. Fixed at start.
    pub load_redis_data: LoadRedisData,
    pub memcached: MemcachedSettings,
    /// Refines [`Eviction::AllKeysLru`] to `allkeys-adaptive`. Other policies ignore it.
    pub is_lru_adaptive: bool,
    /// Refines the LRU policies to LRM, in which reads do not count as use.
    pub is_lrm: bool,
    /// The `commandlog-*` settings for large requests.
    pub large_requests: SizeLog,
    /// The `commandlog-*` settings for large replies.
    pub large_replies: SizeLog,
    /// `stream-idmp-duration` and `stream-idmp-maxsize`.
    pub idmp_window: IdmpWindow,
    /// `tcp-backlog`. Fixed at start.
    pub tcp_backlog: u32,
    /// Seconds between OTLP metric exports; 0 disables them. Fixed at start.
    pub otlp_metrics_every_s: u32,
    /// `read-through-prefixes`.
    pub read_through_prefixes: ReadThroughPrefixes,
    /// Seconds between a sharded cluster's restore points; 0 disables them.
    pub restore_point_every_s: u32,
    /// The locale of new SQL databases; empty for the default. Fixed at start.
    pub sql_locale: String,
    /// The memory limit of the SQL process; 0 for automatic. Fixed at start.
    pub sql_memory_mib: u32,
    /// The requested number of workers; 0 for automatic. Fixed at start.
    pub threads: u16,
    /// `value-compression`. `None` if it was not configured: it is then off, unless the data that
    /// is loaded would not fit otherwise.
    pub value_compression: Option<ValueCompression>,
}

impl Default for ExtendedSettings {
    fn default() -> ExtendedSettings {
        ExtendedSettings {
            announced_host: String::new(),
            announced_port: 0,
            is_announced: true,
            availability_zone: String::new(),
            migrates_connections: true,
            disk_limit: None,
            is_cache: false,
            spills_all: false,
            history_percent_max: 25,
            http_connections_max: 1024,
            keyspace_scope: KeyspaceScope::Core,
            load_redis_data: LoadRedisData::Yes,
            memcached: MemcachedSettings::default(),
            is_lru_adaptive: false,
            is_lrm: false,
            large_requests: SizeLog::default(),
            large_replies: SizeLog::default(),
            idmp_window: IdmpWindow::default(),
            tcp_backlog: 4096,
            otlp_metrics_every_s: 0,
            read_through_prefixes: ReadThroughPrefixes::default(),
            restore_point_every_s: 60,
            sql_locale: String::new(),
            sql_memory_mib: 0,
            threads: 0,
            value_compression: None,
        }
    }
}

impl ExtendedSettings {
    /// The limit of the spill log; 0 if nothing is spilled.
    pub fn disk_limit_bytes(&self) -> u64 {
        self.disk_limit.unwrap_or(0)
    }
}

/// The settings of a log of large requests or replies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SizeLog {
    /// The threshold; -1 disables the log.
    pub bytes_min: i64,
    pub entries_max: usize,
}

impl Default for SizeLog {
    fn default() -> SizeLog {
        SizeLog {
            bytes_min: 1 << 20,
            entries_max: 128,
        }
    }
}

/// The value of `notify-keyspace-scope`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyspaceScope {
    /// Subscribers on any node receive the notification.
    Cluster,
    /// Those on a main port do, and those on the port of the key's core.
    Core,
    /// Only those on the primary of the key do, as in Redis Cluster.
    Primary,
}

impl fmt::Display for KeyspaceScope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            KeyspaceScope::Cluster => "cluster",
            KeyspaceScope::Core => "core",
            KeyspaceScope::Primary => "primary",
        })
    }
}

impl FromStr for KeyspaceScope {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<KeyspaceScope, Self::Err> {
        match text {
            "cluster" => Ok(KeyspaceScope::Cluster),
            "core" => Ok(KeyspaceScope::Core),
            "primary" => Ok(KeyspaceScope::Primary),
            _ => Err("expected cluster, core or primary"),
        }
    }
}

/// The value of `load-redis-data`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LoadRedisData {
    /// Load all of the data, or fail.
    Yes,
    /// Skip what is not supported.
    Partial,
    /// Ignore the files.
    No,
}

impl fmt::Display for LoadRedisData {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            LoadRedisData::Yes => "yes",
            LoadRedisData::Partial => "partial",
            LoadRedisData::No => "no",
        })
    }
}

impl FromStr for LoadRedisData {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<LoadRedisData, Self::Err> {
        match text {
            "yes" => Ok(LoadRedisData::Yes),
            "partial" => Ok(LoadRedisData::Partial),
            "no" => Ok(LoadRedisData::No),
            _ => Err("expected yes, partial or no"),
        }
    }
}

impl Settings {
    /// Changes some of the [`ExtendedSettings`].
    pub fn change_extended<R>(&mut self, change: impl FnOnce(&mut ExtendedSettings) -> R) -> R {
        let mut extended = self.extended();
        let result = change(&mut extended);
        self.set_extended(extended);
        result
    }

    /// Parses and stores a value that has passed [`Kind::check`](super::Kind::check).
    pub(super) fn put_extended<T: FromStr<Err: fmt::Display>>(
        &mut self,
        field: fn(&mut ExtendedSettings) -> &mut T,
        text: &str,
    ) -> Result<(), String> {
        self.change_extended(|extended| put(field(extended), text))
    }
}

/// The name of the eviction policy that refines LRU.
pub(crate) const ADAPTIVE: &str = "allkeys-adaptive";
const ALL_KEYS_LRM: &str = "allkeys-lrm";
const VOLATILE_LRM: &str = "volatile-lrm";

/// The values of `maxmemory-policy`.
pub(super) const POLICY_NAMES: [&str; Eviction::NAMES.len() + 3] = {
    let mut names = [""; Eviction::NAMES.len() + 3];
    let (released, refinements) = names.split_at_mut(Eviction::NAMES.len());
    released.copy_from_slice(&Eviction::NAMES);
    refinements.copy_from_slice(&[ADAPTIVE, VOLATILE_LRM, ALL_KEYS_LRM]);
    names
};

/// The value of `maxmemory-policy`.
pub fn policy_name(settings: &Settings) -> &'static str {
    match settings.policy {
        _ if is_adaptive(settings) => ADAPTIVE,
        Eviction::AllKeysLru if is_lrm(settings) => ALL_KEYS_LRM,
        Eviction::VolatileLru if is_lrm(settings) => VOLATILE_LRM,
        policy => policy.name(),
    }
}

/// Whether the eviction policy is `allkeys-adaptive`.
pub fn is_adaptive(settings: &Settings) -> bool {
    settings.policy == Eviction::AllKeysLru && settings.extended().is_lru_adaptive
}

/// Whether the least recently modified keys are evicted.
pub fn is_lrm(settings: &Settings) -> bool {
    matches!(
        settings.policy,
        Eviction::AllKeysLru | Eviction::VolatileLru
    ) && settings.extended().is_lrm
}

pub(super) fn set_policy(settings: &mut Settings, name: &str) -> Result<(), String> {
    settings.policy = match name {
        VOLATILE_LRM => Eviction::VolatileLru,
        _ => Eviction::named(name).unwrap_or(Eviction::AllKeysLru),
    };
    settings.change_extended(|extended| {
        extended.is_lru_adaptive = name == ADAPTIVE;
        extended.is_lrm = [ALL_KEYS_LRM, VOLATILE_LRM].contains(&name);
    });
    Ok(())
}
