//! The internal socket for the gateway, the child process that serves HTTP and gRPC.
//!
//! The gateway authenticates with a secret from this server, and identifies its client before each
//! request. The request is then subject to the usual commands, ACLs, limits and metrics.

use ring::digest::{SHA256, digest};
use ring::hmac;
use ring::rand::{SecureRandom, SystemRandom};
use socket2::{Domain, SockAddr, Socket, Type};
use std::io::{self, Write};
use std::net::SocketAddr;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::Arc;
use wire::put_request;
use zeroize::Zeroizing;

/// The gateway's configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GatewayConfig {
    /// HTTP listen addresses. Port 0 picks a free port.
    pub http: Vec<SocketAddr>,
    /// gRPC listen addresses.
    pub grpc: Vec<SocketAddr>,
    /// Rejects plaintext clients.
    pub only_tls: bool,
    /// The OTLP collector for traces.
    pub otlp_endpoint: Option<String>,
    /// The destination of backups requested through the gateway.
    pub backup_to: Option<String>,
}

/// The HTTP or gRPC port setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GatewayPort {
    /// Disabled.
    Off,
    /// On this port, at the server's addresses.
    At(u16),
}

impl GatewayPort {
    /// `None` if it is off.
    pub fn number(self) -> Option<u16> {
        match self {
            GatewayPort::Off => None,
            GatewayPort::At(port) => Some(port),
        }
    }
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
            _ => text
                .parse()
                .map(GatewayPort::At)
                .map_err(|_| format!("invalid port '{text}': expected 0 to 65535, or off")),
        }
    }
}

/// Bytes of the secret.
const SECRET_BYTES: usize = 32;

/// The address and secret of the gateway socket.
#[derive(Clone)]
pub struct GatewaySocket {
    /// An abstract socket name; see [`netio::Listen::Unix`].
    pub socket: PathBuf,
    secret: Arc<Zeroizing<String>>,
}

impl GatewaySocket {
    /// Generates a random name and secret.
    ///
    /// # Panics
    /// If the system RNG fails.
    pub fn new() -> GatewaySocket {
        let mut bytes = Zeroizing::new([0; SECRET_BYTES + 8]);
        SystemRandom::new()
            .fill(&mut *bytes)
            .expect("the system RNG works");
        let text = |bytes: &[u8]| {
            bytes
                .iter()
                .map(|byte| format!("{byte:02x}"))
                .collect::<String>()
        };
        let (name, secret) = bytes.split_at(8);
        GatewaySocket {
            socket: format!("@corewheel-{}", text(name)).into(),
            secret: Arc::new(Zeroizing::new(text(secret))),
        }
    }

    /// The socket on which only one core accepts, so that the gateway can reach the owner of its
    /// data directly.
    pub fn core_socket(&self, core: u16) -> PathBuf {
        self.socket.with_extension(core.to_string())
    }

    /// The socket's name in the abstract namespace.
    pub fn name(&self) -> String {
        self.socket
            .to_string_lossy()
            .trim_start_matches('@')
            .to_owned()
    }

    /// The request that presents the secret.
    pub fn handshake(&self) -> Vec<u8> {
        let mut request = Vec::new();
        put_request(
            &mut request,
            &[b"GATEWAY", b"OPEN", self.secret().as_bytes()],
        );
        request
    }

    /// Opens the leader's end of a tunnel, without blocking. The reply to the handshake travels
    /// back to the remote gateway.
    pub(crate) fn accept_tunnel(&self) -> io::Result<UnixStream> {
        let mut socket = Socket::new(Domain::UNIX, Type::STREAM.nonblocking(), None)?;
        socket.connect(&SockAddr::unix(format!("\0{}", self.name()))?)?;
        socket.write_all(&self.handshake())?;
        Ok(socket.into())
    }

    /// The secret, which only the gateway may learn.
    pub fn secret(&self) -> &str {
        &self.secret
    }

    /// What other nodes present to this node's SQL query worker. It does not reveal the secret.
    pub fn worker_token(&self) -> String {
        let key = hmac::Key::new(hmac::HMAC_SHA256, self.secret.as_bytes());
        hmac::sign(&key, b"worker")
            .as_ref()
            .iter()
            .map(|byte| format!("{byte:02x}"))
            .collect()
    }

    /// Checks the secret. Compares digests, so that timing does not reveal a partial match.
    pub fn opens_to(&self, candidate: &[u8]) -> bool {
        let digest = |candidate: &[u8]| digest(&SHA256, candidate);
        digest(candidate).as_ref() == digest(self.secret.as_bytes()).as_ref()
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gateway_socket_accepts_only_its_own_secret() {
        let one = GatewaySocket::new();
        let other = GatewaySocket::new();
        assert!(one.opens_to(one.secret().as_bytes()) && !one.opens_to(other.secret().as_bytes()));
        assert!(!one.opens_to(b"") && one.socket != other.socket);
        assert!(
            !format!("{one:?}").contains(one.secret()),
            "Debug output omits the secret"
        );
    }
}
