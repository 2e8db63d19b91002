//! The way in for the gateway: the process beside this one that speaks HTTP and gRPC, and asks the cores in its clients' names.
//!
//! It comes through a socket of its own, proves with a secret that it is the one that this server started, and says before each request
//! for whom it asks. From there on a request is one like any other: the same commands, rights, limits and counts.

use crate::net::connection::{Connection, Modes};
use ring::digest::{SHA256, digest};
use ring::rand::{SecureRandom, SystemRandom};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use zeroize::Zeroizing;

/// What a server's gateway is to serve.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GatewayConfig {
    /// Where to speak HTTP. Port 0 takes any that is free.
    pub http: Vec<SocketAddr>,
    /// Where to speak gRPC.
    pub grpc: Vec<SocketAddr>,
    /// Whoever speaks no TLS is turned away.
    pub only_tls: bool,
    /// The collector that gets traces, if any does.
    pub otlp_endpoint: Option<String>,
    /// The store that its clients may have backups put into.
    pub backup_to: Option<String>,
}

/// Where one of its faces listens.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GatewayPort {
    /// Nowhere.
    Off,
    /// On this port, at the server's addresses.
    At(u16),
}

impl std::fmt::Display for GatewayPort {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            GatewayPort::Off => f.write_str("off"),
            GatewayPort::At(port) => port.fmt(f),
        }
    }
}

impl std::str::FromStr for GatewayPort {
    type Err = String;

    fn from_str(text: &str) -> Result<GatewayPort, String> {
        match text {
            "off" | "no" => Ok(GatewayPort::Off),
            _ => text.parse().map(GatewayPort::At).map_err(|_| format!("'{text}': write a port below 65536, or off")),
        }
    }
}

/// Bytes of the secret.
const SECRET_BYTES: usize = 32;

/// Where the gateway comes in, and what it has to know.
#[derive(Clone)]
pub struct GatewaySocket {
    /// The socket, in no file system: see [`netio::Listen::Unix`].
    pub socket: PathBuf,
    secret: Arc<Zeroizing<String>>,
}

impl GatewaySocket {
    /// A door that nobody else can know.
    ///
    /// # Panics
    /// If the system has no random numbers.
    pub fn new() -> GatewaySocket {
        let mut bytes = Zeroizing::new([0; SECRET_BYTES + 8]);
        SystemRandom::new().fill(&mut *bytes).expect("the system gives random numbers");
        let text = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
        let (name, secret) = bytes.split_at(8);
        GatewaySocket { socket: format!("@corewheel-{}", text(name)).into(), secret: Arc::new(Zeroizing::new(text(secret))) }
    }

    /// The secret, to be handed to the gateway and nobody else.
    pub fn secret(&self) -> &str {
        &self.secret
    }

    /// Whether this is the secret. How long that takes tells nothing of how much of it is right.
    pub fn opens_to(&self, word: &[u8]) -> bool {
        let digest = |word: &[u8]| digest(&SHA256, word);
        digest(word).as_ref() == digest(self.secret.as_bytes()).as_ref()
    }
}

impl Default for GatewaySocket {
    fn default() -> GatewaySocket {
        GatewaySocket::new()
    }
}

impl std::fmt::Debug for GatewaySocket {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}", self.socket.display())
    }
}

impl Connection {
    /// Whether it is the gateway's, which has proven it.
    pub(crate) fn is_gateway(&self) -> bool {
        self.modes.has(Modes::GATEWAY)
    }

    /// Whether its requests may be as large as those of clients who have logged in. The gateway's may at any time: what somebody asks whose
    /// password is wrong stands in front of what others ask.
    pub(crate) fn is_known(&self) -> bool {
        self.authenticated || self.is_gateway()
    }

    /// Whether it came through the gateway's door and has proven nothing. Anybody on this machine can knock there.
    pub(crate) fn is_at_the_door(&self) -> bool {
        self.modes.has(Modes::DOOR) && !self.is_gateway()
    }

    /// For whom the gateway asks: where that client is.
    pub(crate) fn origin(&self) -> Option<&str> {
        self.names.as_ref().map(|names| names.origin.as_str()).filter(|origin| self.is_gateway() && !origin.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_door_opens_to_its_own_secret() {
        let (one, other) = (GatewaySocket::new(), GatewaySocket::new());
        assert!(one.opens_to(one.secret().as_bytes()) && !one.opens_to(other.secret().as_bytes()));
        assert!(!one.opens_to(b"") && one.socket != other.socket);
        assert!(!format!("{one:?}").contains(one.secret()), "it may be shown");
    }
}
