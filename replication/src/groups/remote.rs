//! The client side: watches one group's topology, and sends it calls and broadcasts.

use super::WATCH_INTERVAL;
use super::addresses::Hints;
use super::message::{Answer, Call, Envelope, Watched};
use crate::api::handle::lock;
use crate::encoding::Encoding;
use crate::log::record::ClusterId;
use crate::node::Node;
use crate::peer::evidence::Commit;
use crate::peer::handshake::dial;
use crate::peer::message::Purpose;
use crate::peer::{BroadcastQueue, Connection, PeerError, tunnel, within};
use crate::runtime::{race, sleep, spawn, timeout};
use crate::{CallError, DirectoryEntry, GroupId, Health, MemberId, Topology};
use futures_util::FutureExt;
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::os::unix::net::UnixStream;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use wire::error::NodeError;

/// Concurrent calls to one group. Further ones wait.
const CALLS_MAX: usize = 64;
/// Idle connections to one group.
const IDLE_MAX: usize = 32;

pub(super) struct Remote {
    cluster: u64,
    id: GroupId,
    name: String,
    /// From the directory.
    peers: RefCell<Vec<String>>,
    /// They lead to a group whose addresses have all changed.
    pub(super) hints: Hints,
    /// The member that last answered a watch.
    contact: RefCell<Option<String>>,
    idle: RefCell<Vec<(String, Connection)>>,
    calls: Semaphore,
    pub(super) broadcasts: BroadcastQueue,
}

impl Remote {
    fn new(cluster: u64, id: GroupId, name: String) -> Remote {
        Remote {
            cluster,
            id,
            name,
            peers: Default::default(),
            hints: Default::default(),
            contact: Default::default(),
            idle: Default::default(),
            calls: Semaphore::new(CALLS_MAX),
            broadcasts: Default::default(),
        }
    }

    /// The background work ends when the group leaves the directory.
    pub(super) fn start(node: &Rc<Node>, cluster: u64, entry: &DirectoryEntry) -> Rc<Remote> {
        let started = Rc::new(Remote::new(
            cluster,
            entry.id,
            format!("group '{}'", entry.name),
        ));
        let node = node.clone();
        let remote = started.clone();
        spawn(async move {
            let removed = node.groups.changed.wait_until(|| {
                !node
                    .groups
                    .remote(remote.id)
                    .is_ok_and(|now| Rc::ptr_eq(&now, &remote))
            });
            race(
                removed,
                race(remote.watch(&node), remote.send_broadcasts(&node)),
            )
            .await;
        });
        started
    }

    /// For a follower's call to its own leader.
    pub(super) fn own(node: &Node) -> Remote {
        let cluster = node
            .groups
            .directory
            .borrow()
            .as_ref()
            .map_or(0, |directory| directory.cluster);
        Remote::new(cluster, node.groups.own(), "this node's group".to_owned())
    }

    pub(super) fn set_peers(&self, peers: Vec<String>) {
        if *self.peers.borrow() != peers {
            self.hints.clear();
        }
        self.peers.replace(peers);
    }

    /// Whether no member answered the last attempt to reach the group.
    pub(super) fn is_silent(&self, node: &Node) -> bool {
        self.contact.borrow().is_none() && self.topology(node).is_some()
    }

    /// False if the group has a leader, and no member at `address`.
    pub(super) fn may_include(&self, node: &Node, address: &str) -> bool {
        let topology = self.topology(node).filter(|topology| topology.is_available);
        topology.is_none_or(|topology| {
            topology
                .members
                .iter()
                .any(|member| member.info.peer_address == address)
        })
    }

    /// `None` until the first attempt to reach the group has ended.
    fn topology(&self, node: &Node) -> Option<Arc<Topology>> {
        lock(&node.shared.topologies).get(&self.id).cloned()
    }

    fn leader(&self, node: &Node) -> Option<String> {
        if self.id == node.groups.own() {
            return node.address_of(node.leader()?);
        }
        Some(
            self.topology(node)
                .filter(|topology| topology.is_available)?
                .last_leader()?
                .info
                .peer_address
                .clone(),
        )
    }

    async fn find_leader(&self, node: &Node) -> Result<String, CallError> {
        let is_known = || self.id == node.groups.own() || self.topology(node).is_some();
        timeout(
            node.call_timeout(),
            node.groups.changed.wait_until(is_known),
        )
        .await;
        self.leader(node)
            .ok_or_else(|| CallError::Unavailable(format!("{} has no reachable leader", self.name)))
    }

    /// Ends once the node at `address` has stopped leading, and has had time to finish its replies.
    async fn deposed<T>(&self, node: &Node, address: &str) -> Result<T, CallError> {
        let leads = || self.leader(node).as_deref() == Some(address);
        loop {
            node.groups.changed.wait_until(|| !leads()).await;
            sleep(node.config.timeouts.election).await;
            if !leads() {
                return Err(CallError::Unknown(format!("{} lost its leader", self.name)));
            }
        }
    }

    pub(super) async fn call(
        &self,
        node: &Node,
        call: Call,
        limit: Duration,
    ) -> Result<Vec<u8>, CallError> {
        let permit = timeout(node.bulk_timeout(), self.calls.acquire()).await;
        let _permit = permit.ok_or_else(|| self.unavailable(&PeerError::Overloaded))?;
        let leader = self.find_leader(node).await?;
        race(
            self.call_member(node, &leader, call, limit),
            self.deposed(node, &leader),
        )
        .await
    }

    async fn call_member(
        &self,
        node: &Node,
        address: &str,
        call: Call,
        limit: Duration,
    ) -> Result<Vec<u8>, CallError> {
        self.call_on(
            node,
            self.connect(node, address).await?,
            address,
            call,
            limit,
        )
        .await
    }

    async fn call_on(
        &self,
        node: &Node,
        mut connection: Connection,
        address: &str,
        call: Call,
        limit: Duration,
    ) -> Result<Vec<u8>, CallError> {
        let answer = self
            .exchange(&mut connection, call, limit + node.call_timeout())
            .await?;
        // A watch on such a connection could never raise a watermark, which names the replica set.
        if !connection.is_peer_joining {
            let mut idle = self.idle.borrow_mut();
            idle.insert(0, (address.to_owned(), connection));
            idle.truncate(IDLE_MAX);
        }
        Ok(answer?.0)
    }

    async fn connect(&self, node: &Node, address: &str) -> Result<Connection, CallError> {
        if node.is_halted() {
            self.idle.take();
        }
        let take_idle = || {
            let mut idle = self.idle.borrow_mut();
            idle.iter()
                .position(|(to, _)| to == address)
                .map(|position| idle.remove(position).1)
        };
        while let Some(mut connection) = take_idle() {
            // An idle connection is readable only if the other side has closed it.
            if connection
                .reader
                .receive::<Answer>()
                .now_or_never()
                .is_none()
            {
                return Ok(connection);
            }
        }
        let (connection, _) = dial(node, address, address, None, Purpose::Groups)
            .await
            .map_err(|error| self.unavailable(&error))?;
        Ok(connection.between_groups())
    }

    /// After an error, the connection is unusable.
    async fn exchange(
        &self,
        connection: &mut Connection,
        call: Call,
        limit: Duration,
    ) -> Result<Answer, CallError> {
        let envelope = Envelope::Call {
            cluster: self.cluster,
            group: self.id,
            call,
        };
        within(limit, connection.call(&envelope))
            .await
            .map_err(|error| {
                self.idle.take();
                CallError::Unknown(format!("{}: {error}", self.name))
            })
    }

    fn unavailable(&self, error: &PeerError) -> CallError {
        CallError::Unavailable(format!("cannot reach {}: {error}", self.name))
    }

    pub(super) async fn tunnel(&self, node: &Node, socket: UnixStream) -> Result<(), CallError> {
        let _permit = node
            .tunnels
            .try_acquire()
            .map_err(|_| self.unavailable(&PeerError::Overloaded))?;
        let leader = self.find_leader(node).await?;
        let mut connection = self.connect(node, &leader).await?;
        self.exchange(&mut connection, Call::Tunnel, node.call_timeout())
            .await??;
        connection.writer.sends_credentials = true;
        let spliced = async {
            tunnel::splice(node, connection, socket)
                .await
                .map_err(|error| self.unavailable(&error))
        };
        race(spliced, self.deposed(node, &leader)).await
    }

    /// Follows one member for as long as it knows a leader, and otherwise tries the others in turn.
    async fn watch(&self, node: &Rc<Node>) {
        loop {
            let members = self.topology(node).unwrap_or_default().members.clone();
            let mut addresses: BTreeSet<String> = members
                .into_iter()
                .map(|member| member.info.peer_address)
                .collect();
            addresses.extend(self.peers.borrow().iter().cloned());
            // Hints come last, so that a copy never displaces a member that answers.
            let hints: Vec<_> = self
                .hints
                .addresses()
                .into_iter()
                .filter(|hint| !addresses.contains(hint))
                .collect();
            let mut has_answer = false;
            for address in addresses.into_iter().chain(hints) {
                has_answer |= self.watch_member(node, &address).await;
            }
            if !has_answer {
                let mut topology = Topology {
                    is_available: false,
                    ..Arc::unwrap_or_clone(self.topology(node).unwrap_or_default())
                };
                topology
                    .members
                    .iter_mut()
                    .for_each(|member| member.health = Health::Dead);
                self.contact.take();
                self.publish(node, topology);
            }
            sleep(node.config.timeouts.heartbeat).await;
        }
    }

    /// Returns whether the member answered at all.
    async fn watch_member(&self, node: &Rc<Node>, address: &str) -> bool {
        let mut known = None;
        loop {
            let connection = self.connect(node, address).await;
            let peer = connection
                .as_ref()
                .ok()
                .and_then(|connection| connection.peer);
            let call = Call::Watch {
                from: node.groups.own(),
                known,
            };
            let answer = async {
                self.call_on(node, connection?, address, call, WATCH_INTERVAL)
                    .await
            }
            .await;
            if let Err(CallError::Refused(why)) = &answer
                && NodeError::parse(why) == Some(NodeError::FirstGroupReplaced)
            {
                node.note_replaced(address);
            }
            let answer =
                answer.inspect_err(|error| tracing::debug!("cannot watch {address}: {error}"));
            let Some(Watched { version, topology }) =
                answer.ok().and_then(|body| Watched::decode(&body))
            else {
                return known.is_some();
            };
            if topology.members.is_empty()
                || self
                    .topology(node)
                    .is_some_and(|last| last.is_available && last.term > topology.term)
            {
                return known.is_some();
            }
            let is_available = topology.is_available;
            // A member without a leader may have been left behind by a forced recovery.
            if is_available && let Some((cluster, reporter)) = peer {
                self.raise_watermark(node, cluster, reporter, &topology);
            }
            self.contact.replace(Some(address.to_owned()));
            self.publish(node, topology);
            if !is_available {
                return true;
            }
            known = Some(version);
        }
    }

    /// Only the reporter's own index is from the same moment as the term.
    fn raise_watermark(
        &self,
        node: &Node,
        cluster: ClusterId,
        reporter: MemberId,
        topology: &Topology,
    ) {
        let Some(member) = topology.members.iter().find(|member| member.id == reporter) else {
            return;
        };
        let reporter_address = member.info.peer_address.clone();
        let commit = Commit {
            cluster,
            term: topology.term,
            index: member.applied_index,
            reporter,
            reporter_address,
        };
        node.raise_group_watermark(self.id, commit);
    }

    fn publish(&self, node: &Node, topology: Topology) {
        let is_available = topology.is_available;
        let previous = lock(&node.shared.topologies).insert(self.id, Arc::new(topology));
        match (
            previous.is_some_and(|previous| previous.is_available),
            is_available,
        ) {
            (true, false) => tracing::warn!("{} has no reachable leader", self.name),
            (false, true) => tracing::info!("{} is available", self.name),
            _ => {}
        }
        node.groups.changed.notify();
    }

    async fn send_broadcasts(&self, node: &Node) {
        loop {
            let messages = self
                .broadcasts
                .next_batch(node.config.limits.fragment_bytes)
                .await;
            let count = messages.len() as u64;
            let contact = self.contact.borrow().clone();
            let sent = async {
                self.call_member(
                    node,
                    &contact?,
                    Call::Broadcast(messages),
                    node.call_timeout(),
                )
                .await
                .ok()
            };
            if sent.await.is_none() {
                node.counters.borrow_mut().dropped_broadcasts += count;
                sleep(node.config.timeouts.heartbeat).await;
            }
        }
    }
}
