//! Tunnels: byte streams between local sockets on two nodes. An empty frame ends one direction.

use super::PeerError;
use super::frame::Connection;
use super::handshake::dial_member;
use super::message::Purpose;
use crate::MemberId;
use crate::node::Node;
use crate::runtime::{race, sleep};
use futures_util::future::try_join;
use std::os::unix::net::UnixStream;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// Incoming and outgoing tunnels, and connections from other groups, together.
pub(crate) const TUNNELS_MAX: usize = 16_384;

pub(crate) async fn open(node: &Node, target: MemberId, socket: UnixStream) -> Result<(), PeerError> {
    let _permit = node.tunnels.try_acquire().map_err(|_| PeerError::Overloaded)?;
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

pub(crate) async fn accept(node: &Node, connection: Connection) -> Result<(), PeerError> {
    let _permit = node.tunnels.try_acquire().map_err(|_| PeerError::Overloaded)?;
    let connect = node.config.accept_tunnel.as_ref().ok_or_else(|| PeerError::Refused("this node accepts no tunnels".into()))?;
    splice(node, connection, connect()?).await
}

pub(crate) async fn splice(
    node: &Node,
    Connection { mut reader, mut writer, .. }: Connection,
    socket: UnixStream,
) -> Result<(), PeerError> {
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
            match &reader.receive_bytes().await?[..] {
                [] => return Ok(to_local.shutdown().await?),
                bytes => to_local.write_all(bytes).await?,
            }
        }
    };
    try_join(outgoing, incoming).await.map(drop)
}
