//! Connects this node's gateway to the leader's engine.
//!
//! The gateway opens the socket `<gateway socket>.leader` with its usual handshake. If another node leads, the connection becomes a
//! tunnel over the authenticated peer protocol, and that node attaches it to its own gateway socket. The leader therefore
//! authenticates, authorizes and audits each caller as it does for its own gateway. No node learns another's gateway secret.

use crate::net::gateway_socket::GatewaySocket;
use replication::Handle;
use rustix::net::sockopt::socket_peercred;
use shards::wire::put_request;
use socket2::{Domain, SockAddr, Socket, Type};
use std::io::{self, Read, Write};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};
use std::thread;
use std::time::Duration;

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(1);
/// The pause after a failed accept, which usually means that file descriptors are exhausted.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);
/// Tells the gateway that this node leads.
const LEADS_LOCALLY: &[u8] = b"+ME\r\n";

/// Starts the thread that routes the gateway's connections.
///
/// # Errors
/// If the socket or the thread cannot be created.
pub fn start(shard: Handle, gateway: GatewaySocket) -> io::Result<()> {
    let listener = UnixListener::bind_addr(&SocketAddr::from_abstract_name(format!("{}.leader", name(&gateway)))?)?;
    let accept = move || {
        for stream in listener.incoming() {
            if let Err(error) = stream.inspect_err(|_| thread::sleep(ACCEPT_BACKOFF)).and_then(|stream| route(stream, &shard, &gateway)) {
                tracing::debug!(%error, "cannot connect the gateway to the leader");
            }
        }
    };
    thread::Builder::new().name("forward".to_owned()).spawn(accept).map(drop)
}

fn route(mut stream: UnixStream, shard: &Handle, gateway: &GatewaySocket) -> io::Result<()> {
    // Anyone can connect to an abstract socket. Other users must not even make this thread wait.
    if socket_peercred(&stream)?.uid != rustix::process::geteuid() {
        return Err(io::ErrorKind::PermissionDenied.into());
    }
    let mut received = vec![0; handshake(gateway).len()];
    stream.set_read_timeout(Some(HANDSHAKE_TIMEOUT))?;
    stream.read_exact(&mut received)?;
    stream.set_read_timeout(None)?;
    if !received.trim_ascii_end().rsplit(|byte| *byte == b'\n').next().is_some_and(|secret| gateway.opens_to(secret)) {
        return Err(io::ErrorKind::PermissionDenied.into());
    }
    let status = shard.status();
    match status.leader.ok_or_else(|| io::Error::other("there is no leader"))? {
        leader if leader == status.id => stream.write_all(LEADS_LOCALLY)?,
        leader => shard.tunnel(leader, stream),
    }
    Ok(())
}

/// Opens the leader's end of a tunnel, without blocking. The reply to the handshake travels back to the remote gateway.
pub(crate) fn accept_tunnel(gateway: &GatewaySocket) -> io::Result<UnixStream> {
    let mut socket = Socket::new(Domain::UNIX, Type::STREAM.nonblocking(), None)?;
    socket.connect(&SockAddr::unix(format!("\0{}", name(gateway)))?)?;
    socket.write_all(&handshake(gateway))?;
    Ok(socket.into())
}

fn name(gateway: &GatewaySocket) -> String {
    gateway.socket.to_string_lossy().trim_start_matches('@').to_owned()
}

fn handshake(gateway: &GatewaySocket) -> Vec<u8> {
    let mut request = Vec::new();
    put_request(&mut request, &[b"GATEWAY", b"OPEN", gateway.secret().as_bytes()]);
    request
}
