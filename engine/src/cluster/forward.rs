//! Connects this node's gateway to the leader's engine.
//!
//! The gateway opens the socket `<gateway socket>.leader` with its usual handshake. If another node
//! leads, the connection becomes a tunnel over the authenticated peer protocol, and that node
//! attaches it to its own gateway socket. The leader therefore authenticates, authorizes and audits
//! each caller as it does for its own gateway. No node learns another's gateway secret.
//!
//! `<gateway socket>.route` does the same for any group of a sharded cluster. There, three bytes
//! follow the handshake: `G` and a group's number, or `S` and a slot, as a big-endian `u16`. `M`
//! and a big-endian `u64` select a member of this group.

use super::Node;
use config::gateway_socket::GatewaySocket;
use replication::{GroupId, MemberId};
use rustix::net::sockopt::socket_peercred;
use shards::{PartitionId, Slot};
use std::io::{self, Read, Write};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};
use std::thread;
use std::time::Duration;
use wire::slot::SLOT_COUNT;

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(1);
/// The pause after a failed accept, which usually means that file descriptors are exhausted.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);
/// Tells the gateway that this node leads.
const LOCAL_LEADER_REPLY: &[u8] = b"+ME\r\n";

/// Starts the threads that route the gateway's connections.
pub fn start(node: impl Node + Clone + Send + 'static, gateway: &GatewaySocket) -> io::Result<()> {
    listen(node.clone(), gateway.clone(), false)?;
    listen(node, gateway.clone(), true)
}

/// Starts the thread of the `.route` socket if `is_routed`, or else of the `.leader` socket.
fn listen(
    node: impl Node + Send + 'static,
    gateway: GatewaySocket,
    is_routed: bool,
) -> io::Result<()> {
    let socket = format!(
        "{}.{}",
        gateway.name(),
        if is_routed { "route" } else { "leader" }
    );
    let listener = UnixListener::bind_addr(&SocketAddr::from_abstract_name(socket)?)?;
    let accept = move || {
        for stream in listener.incoming() {
            if let Err(error) = stream
                .inspect_err(|_| thread::sleep(ACCEPT_BACKOFF))
                .and_then(|stream| route(stream, &node, &gateway, is_routed))
            {
                tracing::debug!(%error, "cannot connect the gateway to the leader");
            }
        }
    };
    thread::Builder::new()
        .name("forward".to_owned())
        .spawn(accept)
        .map(drop)
}

fn route(
    mut stream: UnixStream,
    node: &impl Node,
    gateway: &GatewaySocket,
    is_routed: bool,
) -> io::Result<()> {
    // Anyone can connect to an abstract socket. Other users must not even make this thread wait.
    if socket_peercred(&stream)?.uid != rustix::process::geteuid() {
        return Err(io::ErrorKind::PermissionDenied.into());
    }
    let mut received = vec![0; gateway.handshake().len()];
    stream.set_read_timeout(Some(HANDSHAKE_TIMEOUT))?;
    stream.read_exact(&mut received)?;
    let mut destination = [0; 9];
    if is_routed {
        stream.read_exact(&mut destination[..1])?;
        let end = if destination[0] == b'M' { 9 } else { 3 };
        stream.read_exact(&mut destination[1..end])?;
    }
    stream.set_read_timeout(None)?;
    if !received
        .trim_ascii_end()
        .rsplit(|byte| *byte == b'\n')
        .next()
        .is_some_and(|secret| gateway.opens_to(secret))
    {
        return Err(io::ErrorKind::PermissionDenied.into());
    }
    let shard = node
        .replica_set()
        .handle()
        .ok_or(io::ErrorKind::Unsupported)?;
    if let [b'M', member @ ..] = destination {
        shard.tunnel(MemberId(u64::from_be_bytes(member)), stream);
        return Ok(());
    }
    if let Some(view) = node.view().filter(|_| is_routed) {
        let group = match (
            destination[0],
            u16::from_be_bytes([destination[1], destination[2]]),
        ) {
            (b'G', group) => GroupId(group),
            (b'S', slot @ ..SLOT_COUNT) => node.owner(&view, PartitionId::of(Slot(slot))),
            _ => return Err(io::ErrorKind::InvalidInput.into()),
        };
        if group != view.own {
            shard.tunnel_to_group(group, stream);
            return Ok(());
        }
    }
    let status = shard.status();
    match status
        .leader
        .ok_or_else(|| io::Error::other("there is no leader"))?
    {
        leader if leader == status.id => stream.write_all(LOCAL_LEADER_REPLY)?,
        leader => shard.tunnel(leader, stream),
    }
    Ok(())
}
