//! Startup messages between the server and its gateway.

use crate::backups::Source;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use wire::Value;

/// Everything that the gateway process is started with.
#[derive(Clone, Serialize, Deserialize)]
pub struct Setup {
    /// The connection to the server, and the HTTP and gRPC listeners.
    pub config: Config,
    /// Listen addresses of the optional protocols.
    pub optional: BTreeMap<Protocol, Vec<SocketAddr>>,
    /// The core that owns the versioned stores.
    pub store_core: u16,
    /// Settings of the RCP listener.
    pub rcp: RcpConfig,
    /// Number of threads that serve clients.
    pub threads: usize,
    /// Secret for etcd authentication tokens, if all nodes share one. Otherwise the leader supplies
    /// it. Never logged.
    pub token_secret: Option<Vec<u8>>,
    /// Whether calls go to the leader of a replica set.
    pub is_replica_set: bool,
    /// The settings at startup.
    pub settings: Vec<SettingInfo>,
    /// The checks behind `/v1/doctor`. The gateway process sets this itself.
    #[serde(skip)]
    pub diagnose: Option<Diagnose>,
}

/// Turns the replies to `INFO everything`, `CONFIG GET *` and `ACL LIST` into a JSON array of
/// findings. May block.
pub type Diagnose = fn(&Value, &Value, &Value) -> serde_json::Value;

/// A setting with its documentation.
#[derive(Clone, Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct SettingInfo {
    /// The name in `CONFIG GET`.
    pub name: String,
    /// The value; redacted if it is a secret.
    pub value: String,
    /// A flag, an environment variable, a file, `default`, `derived` (from the host or other
    /// settings) or `runtime` (changed since startup).
    pub source: String,
    /// What the setting does.
    pub summary: String,
    /// The accepted values.
    pub accepts: String,
    /// Whether it can change without a restart.
    pub is_mutable: bool,
}

impl From<Config> for Setup {
    fn from(config: Config) -> Setup {
        Setup {
            optional: BTreeMap::new(),
            store_core: 0,
            rcp: RcpConfig::default(),
            threads: 1,
            token_secret: None,
            is_replica_set: false,
            settings: Vec::new(),
            diagnose: None,
            config,
        }
    }
}

/// Settings of the RCP listener.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RcpConfig {
    /// The core that owns the state machines.
    pub core: u16,
    /// The namespace of a client that names none.
    pub namespace: String,
    /// Further connections wait in the accept queue.
    pub connections_max: u16,
    /// Zero disables the timeout.
    pub idle_timeout_s: u16,
}

impl Default for RcpConfig {
    fn default() -> RcpConfig {
        RcpConfig {
            core: 0,
            namespace: "0".to_owned(),
            connections_max: 1000,
            idle_timeout_s: 0,
        }
    }
}

/// A protocol that is off until its port is set.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Protocol {
    /// The etcd v3 API.
    Etcd,
    /// The protocol of rstmdb.
    Rcp,
}

impl Protocol {
    /// Every optional protocol.
    pub const ALL: &[Protocol] = &[Protocol::Etcd, Protocol::Rcp];

    /// The name in the startup banner and in the `NAME-port` setting.
    pub fn name(self) -> &'static str {
        match self {
            Protocol::Etcd => "etcd",
            Protocol::Rcp => "rcp",
        }
    }
}

/// The addresses of all listeners.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Bound {
    /// HTTP and gRPC.
    pub standard: Listening,
    /// Those of the SQL process, which the server adds.
    pub sql: Vec<SocketAddr>,
    /// The optional protocols that are enabled.
    pub optional: BTreeMap<Protocol, Vec<SocketAddr>>,
}

/// Gateway configuration.
#[derive(Clone, Serialize, Deserialize)]
pub struct Config {
    /// The server's internal socket, an abstract Unix socket name starting with `@`.
    pub door: String,
    /// Secret that authenticates the gateway on that socket. Never logged.
    pub secret: String,
    /// HTTP listen addresses. Port 0 picks a free port.
    pub http: Vec<SocketAddr>,
    /// gRPC listen addresses.
    pub grpc: Vec<SocketAddr>,
    /// Set during a hot restart, while the previous gateway still holds the ports.
    pub takes_over: bool,
    /// Whether plaintext connections are rejected.
    pub only_tls: bool,
    /// Destination of traces, if enabled.
    pub collector: Option<Collector>,
    /// Backup configuration, if backups over HTTP are enabled.
    pub backups: Option<Source>,
}

/// An OpenTelemetry collector.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Collector {
    /// OTLP/HTTP base URL, to which `/v1/traces` is appended.
    pub endpoint: String,
    /// Server address to report in spans.
    pub server: Option<SocketAddr>,
}

impl fmt::Debug for Config {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "HTTP at {:?}, gRPC at {:?}, via {}",
            self.http, self.grpc, self.door
        )
    }
}

/// The addresses that the gateway has bound.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listening {
    /// For HTTP.
    pub http: Vec<SocketAddr>,
    /// For gRPC.
    pub grpc: Vec<SocketAddr>,
}
