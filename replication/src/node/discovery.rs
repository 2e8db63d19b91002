//! Finding peers, founding a replica set and asking to join one.
//!
//! A replica set is founded only when every listed peer answers and none belongs to one. All of
//! them then choose the same founder. A node adopts the cluster ID of the first member that
//! connects to it by its ID, and never another, so two founders cannot both get a majority of the
//! same peers.
//!
//! A first node lists no peers, so after losing its disk it would found a second replica set. Its
//! former peers keep calling its address, so it listens for them before it founds one, and then
//! counts them as listed peers. Likewise, the other groups of a sharded cluster keep calling a
//! first group that has lost all its disks, whose nodes then found nothing.

use super::Node;
use crate::log::record::{Checkpoint, ClusterId, Membership, Position, StoredSnapshot, Vote};
use crate::peer::handshake::dial;
use crate::peer::message::{Call, FoundingPriority, Purpose, Reply, Welcome};
use crate::peer::{PeerError, within};
use crate::runtime::{Instant, now, race, random, random_bytes, sleep};
use crate::{AdminRequest, Admission, Error, MEMBERS_MAX, MemberId, check_address};
use futures_util::FutureExt;
use futures_util::stream::{FuturesUnordered, StreamExt};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

/// How many heartbeat intervals a node listens for former peers and other groups before it founds a
/// replica set.
const LISTEN_HEARTBEATS: u32 = 10;

pub(super) struct Joining {
    initial_snapshot: Option<String>,
    problem: RefCell<Option<String>>,
    /// The addresses of nodes that expected another member at this node's address.
    former_peers: RefCell<BTreeSet<String>>,
    /// The address of a node that expected its cluster's first group here, before this node had a
    /// replica set.
    surviving_group: RefCell<Option<String>>,
    /// The first and the last of a series of such calls, while this node led a replica set without
    /// other groups.
    first_group_calls: Cell<Option<(Instant, Instant)>>,
    is_second_set: Cell<bool>,
}

impl Joining {
    pub(super) fn new(initial_snapshot: Option<String>) -> Joining {
        Joining {
            initial_snapshot,
            problem: RefCell::default(),
            former_peers: RefCell::default(),
            surviving_group: RefCell::default(),
            first_group_calls: Cell::new(None),
            is_second_set: Cell::new(false),
        }
    }

    /// Whether this node founded a replica set while its former peers could not reach it, or its
    /// first group was replaced.
    pub(super) fn is_second_set(&self) -> bool {
        self.is_second_set.get()
    }

    pub(super) fn problem(&self) -> Option<String> {
        self.problem.borrow().clone()
    }

    fn report(&self, problem: Option<String>) {
        if self.problem.replace(problem.clone()) != problem
            && let Some(problem) = problem
        {
            tracing::info!("waiting for the replica set: {problem}");
        }
    }
}

/// The result of contacting every known address.
#[derive(Default)]
struct Probe {
    nodes: BTreeMap<MemberId, Welcome>,
    problems: Vec<String>,
    /// The cluster has chosen this node to found its group.
    is_founder: bool,
}

impl Probe {
    fn problem(&mut self) -> Option<String> {
        self.problems.sort();
        (!self.problems.is_empty()).then(|| self.problems.join("; "))
    }
}

impl Node {
    pub(crate) fn founding_priority(&self) -> FoundingPriority {
        if self.cluster().is_some() {
            FoundingPriority::Member
        } else if self.joining.initial_snapshot.is_some() {
            FoundingPriority::HasData
        } else if self.joins_only() {
            FoundingPriority::JoinsOnly
        } else {
            FoundingPriority::Empty
        }
    }

    fn joins_only(&self) -> bool {
        let own = &self.config.node;
        self.config.discovery.join_only || own.permanent_learner || own.is_witness()
    }

    pub(crate) fn welcome(&self) -> Welcome {
        let election_ms = self.config.timeouts.election.as_millis() as u32;
        Welcome {
            id: self.id,
            info: self.config.node.clone(),
            founding_priority: self.founding_priority(),
            election_ms,
        }
    }

    /// Raft starts, and the node answers members, only after this is durable.
    pub(crate) fn adopt_cluster(&self, cluster: ClusterId) {
        if self.cluster().is_none() {
            self.log.update(|hard| hard.cluster = Some(cluster));
            self.changed.notify();
        }
    }

    /// Notes that an authenticated member of `cluster`, at `address`, expected another node at this
    /// one's address.
    pub(crate) fn note_former_peer(&self, cluster: ClusterId, address: &str) {
        let discovery = &self.config.discovery;
        let mut former_peers = self.joining.former_peers.borrow_mut();
        if discovery.group.is_some() || check_address(address).is_err() {
            return;
        }
        match self.cluster() {
            None if former_peers.len() < MEMBERS_MAX => {
                former_peers.insert(address.to_owned());
            }
            // A replica set with several voters has merely inherited the address.
            Some(own)
                if own != cluster
                    && self.is_only_voter()
                    && !self.joining.is_second_set.replace(true) =>
            {
                tracing::error!(
                    "{address} belongs to a replica set that has a member at this address, so this \
                     node stops serving"
                );
            }
            _ => {}
        }
    }

    /// Notes that a member of a group, at `address`, looked for its cluster here.
    pub(crate) fn note_surviving_group(&self, address: &str) {
        if self.cluster().is_none() && !self.joins_only() && check_address(address).is_ok() {
            self.joining
                .surviving_group
                .borrow_mut()
                .get_or_insert_with(|| address.to_owned());
        }
    }

    /// Notes that the node at `address` has this one listed in its first group, although this one
    /// knows of no other group.
    pub(crate) fn note_first_group_call(&self, address: &str) {
        self.note_surviving_group(address);
        // A follower may not have replayed the map yet.
        if self.serving_term().is_none() {
            return;
        }
        let series = self
            .joining
            .first_group_calls
            .get()
            .filter(|&(_, last)| now() - last < self.bulk_timeout());
        let first = series.map_or_else(now, |(first, _)| first);
        self.joining.first_group_calls.set(Some((first, now())));
        // A caller with one outdated address soon finds its first group at another.
        if now() - first >= self.call_timeout() && !self.joining.is_second_set.replace(true) {
            tracing::error!(
                "{address} belongs to a sharded cluster whose first group was at this address, so \
                 this node stops serving"
            );
        }
    }

    /// Fails if founding a replica set would split a sharded cluster.
    pub(crate) fn check_not_lost_group(&self) -> Result<(), String> {
        match &*self.joining.surviving_group.borrow() {
            Some(address) if self.cluster().is_none() => Err(format!(
                "{address} belongs to a sharded cluster that expects its first group here; if that \
                 group is lost, restart one node with `--join {address} --group NAME` (`main` by \
                 default) and run `corewheel cluster force-recover` against it; for a new cluster, \
                 stop the old one and restart this node"
            )),
            _ => Ok(()),
        }
    }

    /// Stops serving, because the node at `address` follows a replacement of this first group.
    pub(crate) fn note_replaced(self: &Rc<Self>, address: &str) {
        if !self.joining.is_second_set.replace(true) {
            tracing::error!(
                "{address} reports that this group was declared lost and replaced, so this node \
                 stops serving"
            );
            self.step_down("this group was replaced");
        }
    }

    /// Identifies the node at `address`. If it is a member, asks it to add this node or update its
    /// entry.
    async fn contact(&self, address: &str, name: &str) -> Result<Welcome, PeerError> {
        let (mut connection, welcome) = dial(self, address, name, None, Purpose::Calls).await?;
        welcome.info.validate().map_err(PeerError::Refused)?;
        let own = &self.config.node;
        own.check_mode(&welcome.info).map_err(PeerError::Refused)?;
        if welcome.founding_priority != FoundingPriority::Member
            || welcome.id == self.id
            || self.founding_priority() == FoundingPriority::HasData
        {
            return Ok(welcome);
        }
        self.learn_address(welcome.id, &welcome.info.peer_address)
            .map_err(PeerError::Refused)?;
        let join = Call::Admin {
            request: AdminRequest::Join(self.id, self.config.node.clone()),
            hops: 0,
        };
        match within(self.bulk_timeout(), connection.call(&join)).await? {
            Reply::Admin(joined) => joined
                .map(|_| welcome)
                .map_err(|error| PeerError::Refused(error.to_string())),
            _ => Err(PeerError::Unexpected),
        }
    }

    /// Asks the cluster at `seeds` for the peers of `group`.
    async fn find_group(
        self: &Rc<Self>,
        group: &str,
        seeds: BTreeMap<String, String>,
        probe: &mut Probe,
    ) -> Vec<String> {
        for (address, name) in seeds {
            match self.register(group, &address, &name).await {
                Ok((
                    Admission {
                        directory,
                        is_founder,
                    },
                    _,
                )) => {
                    *probe = Probe {
                        is_founder,
                        ..Probe::default()
                    };
                    return directory
                        .groups
                        .into_iter()
                        .filter(|entry| entry.id == directory.own)
                        .flat_map(|entry| entry.peers)
                        .collect();
                }
                Err(error) => probe.problems.push(format!("{address}: {error}")),
            }
        }
        Vec::new()
    }

    /// Each configured address with the name that its certificate must match, and the errors of
    /// sources that cannot be read.
    pub(crate) async fn read_sources(&self) -> (BTreeMap<String, String>, Vec<String>) {
        let mut addresses = BTreeMap::new();
        let mut problems = Vec::new();
        for source in &self.config.discovery.sources {
            match self
                .shared
                .providers
                .of(source)
                .peers(&*self.platform)
                .await
            {
                Ok(found) => addresses.extend(found.into_iter().take(2 * MEMBERS_MAX)),
                Err(problem) => problems.push(problem),
            }
        }
        (addresses, problems)
    }

    async fn probe(self: &Rc<Self>) -> Probe {
        let (mut addresses, problems) = self.read_sources().await;
        let mut probe = Probe {
            problems,
            ..Probe::default()
        };
        if let Some(group) = &self.config.discovery.group {
            addresses = self
                .find_group(group, addresses, &mut probe)
                .await
                .into_iter()
                .map(|peer| (peer.clone(), peer))
                .collect();
        }
        let membership = self.membership();
        let members = membership
            .nodes
            .keys()
            .filter(|&&id| id != self.id)
            .filter_map(|&id| self.address_of(id));
        addresses.extend(members.map(|address| (address.clone(), address)));
        if self.cluster().is_none() {
            for address in self.joining.former_peers.borrow().iter() {
                addresses
                    .entry(address.clone())
                    .or_insert_with(|| address.clone());
            }
        }
        addresses.remove(&self.config.node.peer_address);
        let contacts = addresses.iter().map(|(address, name)| {
            self.contact(address, name)
                .map(move |contacted| (address, contacted))
        });
        let mut contacts: FuturesUnordered<_> = contacts.collect();
        while let Some((address, contacted)) = contacts.next().await {
            match contacted {
                Ok(welcome) => drop(probe.nodes.insert(welcome.id, welcome)),
                Err(error) => probe.problems.push(format!("{address}: {error}")),
            }
        }
        probe.nodes.insert(self.id, self.welcome());
        probe
    }

    /// Returns once the node has a cluster ID, with whether it founded the replica set.
    pub(super) async fn discover(self: &Rc<Self>) -> Result<bool, Error> {
        let adopted = self
            .changed
            .wait_until(|| self.cluster().is_some())
            .map(|()| Ok(false));
        let founded = async {
            let listens_until = now() + self.config.timeouts.heartbeat * LISTEN_HEARTBEATS;
            loop {
                let probe = self.probe().await;
                let has_listened = probe.is_founder || now() >= listens_until;
                if self.try_to_found(probe, has_listened)? {
                    return Ok(true);
                }
                sleep(self.config.timeouts.heartbeat).await;
            }
        };
        race(adopted, founded)
            .await
            .inspect(|_| self.joining.report(None))
    }

    fn try_to_found(&self, mut probe: Probe, has_listened: bool) -> Result<bool, Error> {
        let has_rival = probe
            .nodes
            .values()
            .any(|node| node.id != self.id && node.founding_priority >= FoundingPriority::HasData);
        let joins_only = self.joins_only() && !probe.is_founder;
        if self.founding_priority() == FoundingPriority::HasData
            && (has_rival || joins_only)
            && self.config.discovery.group.is_none()
        {
            let problem = "this directory has standalone data, so it can only be the first node of \
                a new replica set whose other nodes are empty; use an empty directory to join";
            return Err(Error::Config(problem.into()));
        }
        let found = probe.nodes.len();
        let expected = self.config.discovery.expected_nodes;
        let founder = probe
            .nodes
            .values()
            .map(|node| (node.founding_priority, node.id))
            .max();
        if found < expected || found > MEMBERS_MAX {
            probe.problems.push(format!(
                "found {found} nodes, but expected {expected} to {MEMBERS_MAX}"
            ));
        } else if joins_only && !has_rival && probe.problems.is_empty() {
            let are_witnesses = probe.nodes.values().all(|node| node.info.is_witness());
            probe.problems.push(match are_witnesses {
                true => "every node has --witness, so none could hold the data".into(),
                false => "no peer belongs to a replica set yet".into(),
            });
        }
        // If a member of the group has survived, this node simply joins it.
        let has_member = probe
            .nodes
            .values()
            .any(|node| node.founding_priority == FoundingPriority::Member);
        if !has_member && let Err(problem) = self.check_not_lost_group() {
            probe.problems = vec![problem];
        }
        self.joining.report(probe.problem());
        let may_found =
            has_listened && !joins_only && self.founding_priority() != FoundingPriority::Member;
        if !may_found
            || !probe.problems.is_empty()
            || founder != Some((self.founding_priority(), self.id))
        {
            return Ok(false);
        }
        // The log starts after a snapshot that only the founder has, so only it can win the first
        // election.
        let position = Position { term: 1, index: 1 };
        let voters = probe
            .nodes
            .values()
            .filter(|node| !node.info.permanent_learner)
            .map(|node| node.id)
            .collect();
        let membership = Membership {
            voters: vec![voters],
            nodes: probe
                .nodes
                .into_iter()
                .map(|(id, node)| (id, node.info))
                .collect(),
        };
        let checkpoint = Checkpoint {
            position,
            membership: Rc::new(membership),
            membership_position: position,
            ..Checkpoint::default()
        };
        // An asynchronous group loads that data like any other snapshot of a member.
        let initial_snapshot = self.joining.initial_snapshot.clone();
        let dir = initial_snapshot.filter(|_| self.asynchronous.is_none());
        self.log.update(|hard| {
            hard.cluster = Some(random_bytes(random));
            hard.vote = Vote {
                term: position.term,
                candidate: self.id,
                elected: false,
            };
            hard.snapshot = StoredSnapshot {
                checkpoint,
                end_index: position.index,
                dir,
            };
        });
        self.changed.notify();
        tracing::info!("founded a replica set of {found} nodes");
        Ok(true)
    }

    /// Contacts the peers whenever this node's entry is missing or outdated, or no leader is known.
    /// The leader may have lost the entry, or the members may have new addresses. A founder that
    /// restarts before it has stored the directory registers again.
    pub(super) async fn announce(self: Rc<Self>) {
        let is_listed = || self.membership().nodes.get(&self.id) == Some(&self.config.node);
        let is_settled = || {
            self.is_removed() || is_listed() && self.leader().is_some() && !self.awaits_directory()
        };
        loop {
            self.pause(if is_listed() {
                self.call_timeout()
            } else {
                self.config.timeouts.election / 2
            })
            .await;
            if !is_settled() && (self.serving_term().is_none() || self.awaits_directory()) {
                self.joining.report(self.probe().await.problem());
                crate::runtime::timeout(
                    self.config.timeouts.election,
                    self.changed.wait_until(is_settled),
                )
                .await;
            }
            if is_settled() {
                self.joining.report(None);
            }
        }
    }
}
