//! The first messages of a connection, after the [greeting](super::greeting): a [`Hello`] and its
//! answer, each with the sender's [`Levels`], its offer of [`compression`] and its [`Evidence`].

use super::connection::Connection;
use super::evidence::Evidence;
use super::greeting::{Destination, Magic};
use super::layers::compression;
use super::levels::Levels;
use super::message::{FoundingPriority, Hello, Purpose, Welcome};
use super::{PeerError, within};
use crate::MemberId;
use crate::encoding::Encoding;
use crate::log::record::display_cluster;
use crate::node::Node;
use crate::platform::Socket;
use shards::wal::FeatureLevel;

/// A handshake message, with what preceded it in its frame.
struct Received<T> {
    message: T,
    levels: Levels,
    /// Whether the frames after the handshake are compressed.
    compresses: bool,
    evidence: Evidence,
}

/// Connects to `address`, whose certificate must match `name`.
pub(crate) async fn dial(
    node: &Node,
    address: &str,
    name: &str,
    to: Option<MemberId>,
    purpose: Purpose,
) -> Result<(Connection, Welcome), PeerError> {
    node.changed
        .wait_until(|| !node.is_looking_for_original())
        .await;
    node.may_connect().map_err(PeerError::Refused)?;
    let (mut connection, answer) = send_hello(node, address, name, to, purpose).await?;
    let cluster = answer.evidence.cluster;
    // A refusal may come with the evidence that explains it.
    node.weigh(answer.evidence);
    // This comes first, because an earlier release's own refusal advises a node-by-node upgrade.
    check_levels(node, answer.levels, address).map_err(PeerError::Refused)?;
    let welcome = answer.message.map_err(PeerError::Refused)?;
    // A tunnel goes to a leader, which has replayed its record. This node's gateway and SQL process
    // would use features that the leader's level lacks.
    if purpose == Purpose::Tunnel {
        let level = answer.levels.lowest;
        level
            .require(FeatureLevel::OLDEST, "forwarding a request")
            .map_err(|error| PeerError::Refused(error.to_string()))?;
    }
    let budget = node.sync_budget.clone();
    connection.add_layers(
        budget.filter(|_| purpose == Purpose::Snapshot),
        answer.compresses && !purpose.compresses_itself(),
    );
    connection.writer.sends_credentials = purpose == Purpose::Tunnel;
    connection.peer = cluster.map(|cluster| (cluster, welcome.id));
    connection.is_peer_joining = welcome.founding_priority != FoundingPriority::Member;
    if to.is_some() {
        node.learn_level(welcome.id, answer.levels.highest);
        node.learn_alias(welcome.id, address, &welcome.info.peer_address);
    }
    Ok((connection, welcome))
}

/// Whether another process at `address` has this node's ID.
pub(crate) async fn has_same_id(node: &Node, address: &str) -> bool {
    // With this purpose, the node answers without learning the caller's address, even after the
    // caller's forced recovery.
    let Ok((_, answer)) = send_hello(node, address, address, None, Purpose::Groups).await else {
        return false;
    };
    answer.evidence.run_id != node.run_id()
        && answer.message.is_ok_and(|welcome| welcome.id == node.id)
}

async fn send_hello(
    node: &Node,
    address: &str,
    name: &str,
    to: Option<MemberId>,
    purpose: Purpose,
) -> Result<(Connection, Received<Result<Welcome, String>>), PeerError> {
    let hello = || {
        let hello = Hello {
            cluster_name: node.config.cluster_name.clone(),
            cluster: node.cluster(),
            from: node.id,
            address: node.config.node.peer_address.clone(),
            to,
            purpose,
        };
        encode(node, &node.evidence_for(purpose, to), &hello)
    };
    let destination = Destination {
        address,
        name,
        preface: &[],
    };
    let dialed = node.credentials.dial(&*node.platform, destination, hello);
    let (connection, answer) = within(node.call_timeout(), Box::pin(dialed)).await?;
    Ok((connection, decode(node, &answer)?))
}

pub(crate) async fn dial_member(
    node: &Node,
    id: MemberId,
    purpose: Purpose,
) -> Result<(Connection, Welcome), PeerError> {
    let address = node
        .address_of(id)
        .ok_or_else(|| PeerError::Refused(format!("{id} is not a member")))?;
    dial(node, &address, &address, Some(id), purpose).await
}

fn encode(node: &Node, evidence: &Evidence, message: &impl Encoding) -> Vec<u8> {
    let levels = Levels::starting_at(node.feature_level());
    let prefix = [
        levels.prefix(),
        compression::offer(node.config.node.region()),
        evidence.prefix(),
    ]
    .concat();
    message.encode(prefix)
}

fn decode<T: Encoding>(node: &Node, frame: &[u8]) -> Result<Received<T>, PeerError> {
    Ok(Received {
        message: T::decode(frame).ok_or(PeerError::Malformed("invalid message"))?,
        levels: Levels::of_frame(frame),
        compresses: compression::is_agreed(node.config.node.region(), Levels::rest(frame)),
        // A release that sends none must get as far as `check_levels`, which names the cause.
        evidence: Evidence::parse(compression::after_offer(Levels::rest(frame)))
            .unwrap_or_default(),
    })
}

fn check_levels(node: &Node, theirs: Levels, address: &str) -> Result<(), String> {
    Levels::starting_at(node.feature_level()).check(&node.config.node.peer_address, theirs, address)
}

fn admit(node: &Node, hello: &Hello) -> Result<(), String> {
    let name = &node.config.cluster_name;
    let address = &node.config.node.peer_address;
    node.may_connect()?;
    if hello.purpose == Purpose::Region && hello.to.is_none() {
        // Only a namespace that is linked to the caller's region accepts its changes.
        return Ok(());
    }
    if hello.cluster_name != *name {
        return Err(format!(
            "wrong cluster name: {address} is in {name:?}, not {:?}",
            hello.cluster_name
        ));
    }
    if hello.purpose == Purpose::Groups && hello.to.is_none() {
        // Each call names the cluster and group that it is for.
        return Ok(());
    }
    if let Some(cluster) = hello
        .cluster
        .filter(|_| hello.to.is_some_and(|to| to != node.id))
    {
        node.note_former_peer(cluster, &hello.address);
    }
    if let Some((ours, theirs)) = node
        .cluster()
        .zip(hello.cluster)
        .filter(|(ours, theirs)| ours != theirs)
    {
        let advice = "a node needs an empty directory to join another replica set, or to rejoin \
            after a forced recovery";
        return Err(format!(
            "wrong cluster ID: {address} is in {}, not {}; {advice}",
            display_cluster(&ours),
            display_cluster(&theirs)
        ));
    }
    match hello.to {
        // The other groups may not have the address of the node that would found the replica set.
        None if hello.purpose == Purpose::Calls && hello.cluster.is_none() => {
            node.check_not_lost_group()
        }
        None if hello.purpose == Purpose::Calls => Ok(()),
        Some(to) if to != node.id => Err(format!(
            "wrong node ID: {address} is {}, not {to}; it was wiped or replaced",
            node.id
        )),
        Some(_) if node.founding_priority() == FoundingPriority::HasData => Err(format!(
            "{address} has standalone data and cannot join a replica set"
        )),
        Some(_) if hello.cluster.is_some() && hello.from != node.id => Ok(()),
        _ => Err("only another member may open this kind of connection".into()),
    }
}

pub(super) async fn accept(
    node: &Node,
    socket: Box<dyn Socket>,
    magic: Magic,
) -> Result<(Connection, Hello), PeerError> {
    let mut connection = node.credentials.accept(socket, magic).await?;
    let first = connection.reader.receive_bytes().await?;
    let Received {
        message: hello,
        levels,
        compresses,
        evidence,
    } = decode::<Hello>(node, &first)?;
    // This must have the caller's previous address.
    let own_evidence = node.evidence_for(hello.purpose, hello.to.map(|_| hello.from));
    let mut admitted =
        admit(node, &hello).and_then(|()| check_levels(node, levels, &hello.address));
    if admitted.is_ok() && hello.to.is_some() {
        admitted = node.learn_address(hello.from, &hello.address);
    }
    if let (Ok(()), Some(_), Some(cluster)) = (&admitted, hello.to, hello.cluster) {
        node.adopt_cluster(cluster);
        node.learn_level(hello.from, levels.highest);
    }
    if admitted.is_ok() && (hello.to.is_some() || node.may_be_other_group(&hello.address)) {
        node.weigh(evidence);
    }
    let answer = encode(
        node,
        &own_evidence,
        &admitted.clone().map(|()| node.welcome()),
    );
    connection.writer.send_bytes(&answer).await?;
    connection.add_layers(None, compresses && !hello.purpose.compresses_itself());
    admitted
        .map(|()| (connection, hello))
        .map_err(PeerError::Refused)
}
