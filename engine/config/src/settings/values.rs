//! The types of settings whose value is more than a number or a text.

use super::parse_bytes;
use std::fmt;
use std::str::FromStr;

/// Address of a primary.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Origin {
    /// Its name or address.
    pub host: String,
    /// Its port.
    pub port: u16,
}

impl Origin {
    /// The previous process in a hot restart. It has no address, because the connection is
    /// inherited.
    pub fn before() -> Origin {
        Origin {
            host: String::new(),
            port: 0,
        }
    }

    pub fn is_before(&self) -> bool {
        self.host.is_empty()
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_before() {
            return f.write_str("the previous process");
        }
        write!(f, "{} {}", self.host, self.port)
    }
}

impl std::str::FromStr for Origin {
    type Err = String;

    fn from_str(text: &str) -> Result<Origin, String> {
        let words: Vec<&str> = text.split_ascii_whitespace().collect();
        let [host, port] = words[..] else {
            return Err("expected a host and a port, separated by a space".into());
        };
        let port = port.parse().map_err(|_| "Invalid master port".to_owned())?;
        Ok(Origin {
            host: host.to_owned(),
            port,
        })
    }
}

/// The value of `maxmemory-clients`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientShare {
    /// Zero for no limit.
    Bytes(u64),
    /// A percentage of `maxmemory`.
    Percent(u8),
}

impl fmt::Display for ClientShare {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ClientShare::Bytes(bytes) => write!(f, "{bytes}"),
            ClientShare::Percent(percent) => write!(f, "{percent}%"),
        }
    }
}

impl FromStr for ClientShare {
    type Err = String;

    fn from_str(text: &str) -> Result<ClientShare, String> {
        match text.strip_suffix('%').map(str::parse) {
            None => parse_bytes(text).map(ClientShare::Bytes),
            Some(Ok(percent @ 0..=100)) => Ok(ClientShare::Percent(percent)),
            Some(Ok(_)) => Err("percentage argument must be less or equal to 100".to_owned()),
            Some(Err(_)) => Err("argument must be a memory or percent value".to_owned()),
        }
    }
}

/// Client class for output buffer limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientClass {
    /// Ordinary clients. By default they have no limit: one that does not read is paused, see
    /// `stuck-client-timeout`.
    Normal,
    /// Replicas, and clients in `MONITOR`.
    Replica,
    /// Subscribers.
    Pubsub,
}

impl ClientClass {
    pub(super) const NAMES: [&'static str; 3] = ["normal", "slave", "pubsub"];
}

/// Output buffer limits of a client class.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OutputLimit {
    /// The client is closed immediately above this size; 0 for no limit.
    pub hard_bytes: usize,
    /// The client is closed if it stays above this size for `soft_s`.
    pub soft_bytes: usize,
    /// Seconds that a client may exceed the soft limit.
    pub soft_s: u32,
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
