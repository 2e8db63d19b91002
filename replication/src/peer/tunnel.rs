//! Tunnels: byte streams between local sockets on two nodes. An empty frame ends one direction.
//!
//! The accepting node connects a tunnel to its gateway socket. If the first frame is [`SWITCH`], it
//! continues with the socket of its SQL query worker instead. The caller sends that after it has
//! received the gateway socket's greeting, and then waits for the worker's.

use super::PeerError;
use super::connection::Connection;
use super::handshake::dial_member;
use super::message::Purpose;
use crate::MemberId;
use crate::node::Node;
use crate::runtime::{race, sleep};
use futures_util::future::try_join;
use socket2::{Domain, SockAddr, Socket, Type};
use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixStream};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// Incoming and outgoing tunnels, and connections from other groups, together.
pub(crate) const TUNNELS_MAX: usize = 16_384;
/// No RESP request of the gateway starts like this.
const SWITCH: &[u8] = b"SQLWORKER\r\n";

pub(crate) async fn open(
    node: &Node,
    target: MemberId,
    socket: UnixStream,
) -> Result<(), PeerError> {
    let _permit = node
        .tunnels
        .try_acquire()
        .map_err(|_| PeerError::Overloaded)?;
    let (connection, _) = dial_member(node, target, Purpose::Tunnel).await?;
    let deposed = async {
        // The last sleep gives a former leader time to finish its replies.
        let mut was_leader = true;
        while was_leader {
            was_leader = node.leader() == Some(target);
            sleep(node.config.timeouts.election).await;
        }
        Err(PeerError::TimedOut)
    };
    race(splice(node, connection, socket), deposed).await
}

pub(crate) async fn accept(node: &Node, mut connection: Connection) -> Result<(), PeerError> {
    let _permit = node
        .tunnels
        .try_acquire()
        .map_err(|_| PeerError::Overloaded)?;
    let connect = node
        .config
        .accept_tunnel
        .as_ref()
        .ok_or_else(|| PeerError::Refused("this node accepts no tunnels".into()))?;
    let socket = connect()?;
    let gateway = socket.peer_addr()?;
    let mut has_switched = false;
    match copy(node, &mut connection, socket, Some(&mut has_switched)).await {
        _ if has_switched => splice(node, connection, connect_worker(&gateway)?).await,
        result => result,
    }
}

fn connect_worker(gateway: &SocketAddr) -> io::Result<UnixStream> {
    let name = String::from_utf8_lossy(
        gateway
            .as_abstract_name()
            .ok_or(io::ErrorKind::Unsupported)?,
    );
    let socket = Socket::new(Domain::UNIX, Type::STREAM.nonblocking(), None)?;
    socket.connect(&SockAddr::unix(format!("\0{name}.worker"))?)?;
    // While the SQL process is not running, any local user can take its name.
    let is_own = rustix::net::sockopt::socket_peercred(&socket)?.uid == rustix::process::geteuid();
    if is_own {
        Ok(socket.into())
    } else {
        Err(io::ErrorKind::PermissionDenied.into())
    }
}

pub(crate) async fn splice(
    node: &Node,
    mut connection: Connection,
    socket: UnixStream,
) -> Result<(), PeerError> {
    copy(node, &mut connection, socket, None).await
}

/// If `has_switched` is given and the first frame is [`SWITCH`], sets it and fails.
async fn copy(
    node: &Node,
    connection: &mut Connection,
    socket: UnixStream,
    mut has_switched: Option<&mut bool>,
) -> Result<(), PeerError> {
    let Connection { reader, writer, .. } = connection;
    let (mut from_local, mut to_local) = tokio::io::split(node.platform.adopt(socket)?);
    let outgoing = async {
        let mut buffer = vec![0; 16 << 10];
        loop {
            let length = from_local.read(&mut buffer).await?;
            writer.send_bytes(&buffer[..length]).await?;
            if length == 0 {
                return Ok(());
            }
        }
    };
    let incoming = async {
        loop {
            match (&reader.receive_bytes().await?[..], has_switched.take()) {
                ([], _) => return Ok(to_local.shutdown().await?),
                (SWITCH, Some(has_switched)) => {
                    *has_switched = true;
                    return Err(PeerError::Closed);
                }
                (bytes, _) => to_local.write_all(bytes).await?,
            }
        }
    };
    try_join(outgoing, incoming).await.map(drop)
}
