//! Startup messages between the server and its gateway.

use crate::backups::Source;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::net::SocketAddr;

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
        write!(f, "HTTP at {:?}, gRPC at {:?}, via {}", self.http, self.grpc, self.door)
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
