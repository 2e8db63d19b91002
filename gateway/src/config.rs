//! What the server tells its gateway when it starts it, and what it hears back.

use crate::backups::Source;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::net::SocketAddr;

/// What to serve, and where the cores are.
#[derive(Clone, Serialize, Deserialize)]
pub struct Config {
    /// The socket that the cores listen on for this; its name begins with `@`, for it is in no file system.
    pub door: String,
    /// What opens it. Never shown.
    pub secret: String,
    /// Where to speak HTTP. Port 0 takes any that is free.
    pub http: Vec<SocketAddr>,
    /// Where to speak gRPC.
    pub grpc: Vec<SocketAddr>,
    /// The gateway of a server whose place ours takes is there still, and will go.
    pub takes_over: bool,
    /// Whether whoever speaks no TLS is hung up on.
    pub only_tls: bool,
    /// Who gets traces, if anybody does.
    pub collector: Option<Collector>,
    /// What backups are made of and where they go, if clients may have them made.
    pub backups: Option<Source>,
}

/// A collector of OpenTelemetry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Collector {
    /// Where it takes OTLP by HTTP, without `/v1/traces`.
    pub endpoint: String,
    /// Where clients find the server, which spans tell.
    pub server: Option<SocketAddr>,
}

impl fmt::Debug for Config {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "HTTP at {:?}, gRPC at {:?}, by way of {}", self.http, self.grpc, self.door)
    }
}

/// Where the gateway can be reached.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listening {
    /// For HTTP.
    pub http: Vec<SocketAddr>,
    /// For gRPC.
    pub grpc: Vec<SocketAddr>,
}
