//! Answers the calls of other groups.

use super::message::{Answer, Body, Call, Envelope, Watched};
use super::network::check_size;
use super::{COMMAND_TIMEOUT, Network, REQUEST_TIMEOUT, WATCH_INTERVAL, marker};
use crate::api::handle::lock;
use crate::encoding::Encoding;
use crate::node::Node;
use crate::peer::message::Hello;
use crate::peer::{Connection, PeerError, tunnel};
use crate::runtime::timeout;
use crate::{
    CallError, Event, GroupId, GroupRequest, REGISTRATION_SERVICE, Registration, Responder,
    Topology,
};
use std::fmt::Display;
use std::rc::Rc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use wire::Extent;
use wire::error::NodeError;

pub(crate) async fn serve(
    node: &Rc<Node>,
    connection: Connection,
    hello: Hello,
) -> Result<(), PeerError> {
    let permit = node
        .tunnels
        .try_acquire()
        .map_err(|_| PeerError::Overloaded)?;
    let mut connection = connection.between_groups();
    let was_elsewhere = node.watermarks.places_elsewhere(hello.from, &hello.address);
    loop {
        let envelope = connection.reader.receive().await?;
        // If a copy has taken over from the caller, the next handshake reports that.
        if node.is_halted()
            || !was_elsewhere && node.watermarks.places_elsewhere(hello.from, &hello.address)
        {
            return Err(PeerError::Closed);
        }
        note_unknown_cluster(node, &hello, &envelope);
        let answer = match envelope {
            Envelope::Register(registration) => node.admit(registration).await,
            Envelope::BeforeJoining {
                service,
                is_for_first_group,
                body,
            } => {
                Network(node.clone())
                    .call(
                        if is_for_first_group {
                            GroupId::FIRST
                        } else {
                            node.groups.own()
                        },
                        0,
                        service,
                        body,
                    )
                    .await
            }
            Envelope::Call {
                cluster,
                call:
                    Call::Watch {
                        from: GroupId::FIRST,
                        ..
                    },
                ..
            } if node.groups.has_superseded(cluster) => Err(CallError::Refused(
                NodeError::FirstGroupReplaced.to_string(),
            )),
            Envelope::Call { cluster, group, .. }
                if !is_addressee(node, &hello, cluster, group) =>
            {
                Err(CallError::Unavailable(format!(
                    "{} is not in group {group} of this cluster",
                    node.config.node.peer_address
                )))
            }
            Envelope::Call {
                call: Call::Tunnel, ..
            } => break,
            Envelope::Call { call, .. } => {
                if let Call::Watch { from, .. } = call
                    && let Ok(remote) = node.groups.remote(from)
                {
                    remote.hints.add(&hello.address);
                }
                execute(node, call).await
            }
        };
        connection
            .writer
            .send(&answer.and_then(|body| check_size(&body).map(|()| Body(body))))
            .await?;
    }
    drop(permit);
    connection.writer.send(&Answer::Ok(Body::default())).await?;
    tunnel::accept(node, connection).await
}

/// Looks for signs that this node has taken the place of a first group that lost its disks.
fn note_unknown_cluster(node: &Node, hello: &Hello, envelope: &Envelope) {
    let is_from_other_set = hello.cluster.is_some() && hello.cluster != node.cluster();
    if !is_from_other_set
        || node.config.discovery.group.is_some()
        || node.groups.directory.borrow().is_some()
    {
        return;
    }
    match envelope {
        Envelope::Call {
            group: GroupId::FIRST,
            ..
        } => node.note_first_group_call(&hello.address),
        // This comes from `--join`, where a mistake must not stop a replica set that already
        // serves.
        Envelope::Register(_) => node.note_surviving_group(&hello.address),
        _ => {}
    }
}

/// A member of the same replica set may call before it knows of a cluster.
fn is_addressee(node: &Node, hello: &Hello, cluster: u64, group: GroupId) -> bool {
    let is_same_cluster = node
        .groups
        .directory
        .borrow()
        .as_ref()
        .is_some_and(|directory| directory.cluster == cluster);
    group == node.groups.own()
        && (is_same_cluster || hello.cluster.is_some() && hello.cluster == node.cluster())
}

pub(super) async fn execute(node: &Rc<Node>, call: Call) -> Result<Vec<u8>, CallError> {
    let timed_out = || Err(unknown(PeerError::TimedOut));
    match call {
        Call::Watch { known, .. } => {
            let version = &node.groups.version;
            timeout(
                WATCH_INTERVAL,
                node.groups
                    .changed
                    .wait_until(|| known != Some(version.get())),
            )
            .await;
            Ok(Watched {
                version: version.get(),
                topology: Topology::of(&lock(&node.shared.status)),
            }
            .encode(Vec::new()))
        }
        Call::Broadcast(messages) => {
            for message in messages {
                node.broadcast_to_members(&message);
                node.deliver_broadcast(message);
            }
            Ok(Vec::new())
        }
        _ if node.serving_term().is_none() => Err(CallError::Unavailable(format!(
            "{} is not the leader",
            node.config.node.peer_address
        ))),
        Call::Request {
            service: marker::SERVICE,
            body,
            ..
        } => timeout(
            REQUEST_TIMEOUT,
            Box::pin(marker::execute(node, node.vote().term, &body)),
        )
        .await
        .unwrap_or_else(timed_out),
        Call::Request {
            service,
            partition,
            body,
        } => {
            let tables = [&node.groups.cores, &node.groups.regions.cores];
            let core = tables
                .iter()
                .find_map(|cores| cores.borrow().get(usize::from(partition)).copied())
                .or((partition == 0).then_some(0));
            let core = core.ok_or_else(|| {
                CallError::Unavailable(format!("partition {partition} is unknown to this group"))
            })?;
            let registration = if service == REGISTRATION_SERVICE {
                Registration::decode(&body)
            } else {
                None
            };
            let (sender, reply) = flume::bounded(1);
            node.cores.send(
                core,
                Event::GroupRequest(GroupRequest {
                    service,
                    partition,
                    body,
                    responder: Responder(sender),
                }),
            );
            let reply = async {
                reply
                    .recv_async()
                    .await
                    .map_err(|_| unknown("the leader was deposed"))?
            };
            let reply = timeout(REQUEST_TIMEOUT, reply)
                .await
                .unwrap_or_else(timed_out)?;
            match registration {
                Some(registration) => node.introduce(&registration, reply),
                None => Ok(reply),
            }
        }
        Call::Commands { bytes, count } => {
            timeout(COMMAND_TIMEOUT, run_commands(node, &bytes, count))
                .await
                .unwrap_or_else(timed_out)
        }
        Call::Tunnel => unreachable!("a tunnel takes over its connection"),
    }
}

async fn run_commands(node: &Node, commands: &[u8], count: u8) -> Result<Vec<u8>, CallError> {
    let connect = node
        .config
        .accept_tunnel
        .as_ref()
        .ok_or_else(|| CallError::Refused("this node has no gateway socket".into()))?;
    let mut socket = connect()
        .and_then(|socket| node.platform.adopt(socket))
        .map_err(|error| CallError::Unavailable(error.to_string()))?;
    socket.write_all(commands).await.map_err(unknown)?;
    // The first reply is to the handshake.
    let mut input = Vec::with_capacity(4096);
    let mut extent = Extent::default();
    let mut skipped = 0;
    loop {
        match extent.find(&input).map_err(unknown)? {
            Some(length) if skipped == count || input[0] == b'-' => {
                input.truncate(length);
                return Ok(input);
            }
            Some(length) => {
                input = input.split_off(length);
                extent = Extent::default();
                skipped += 1;
            }
            None if socket.read_buf(&mut input).await.map_err(unknown)? == 0 => {
                return Err(unknown(PeerError::Closed));
            }
            None => check_size(&input)?,
        }
    }
}

fn unknown(why: impl Display) -> CallError {
    CallError::Unknown(why.to_string())
}
