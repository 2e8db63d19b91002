//! Finds the leader that serves each partition, and finds it again after a failure.
//!
//! The addresses come from `ROLE` and `MOVED`, which name main ports and take TLS into account.
//! `CLUSTER SLOTS` names per-core ports, where a script cannot span slots.

use super::connection::{Config, Connection};
use super::partition;
use super::resp::Reply;
use crate::error::{Backoff, Error, Result};
use crate::stream::Address;
use std::collections::BTreeSet;
use std::collections::btree_map::{BTreeMap, Entry};
use std::sync::{Arc, Mutex};
use wire::{ArgList, Code, Redirect, ServerError};

pub(crate) struct Cluster {
    pub(crate) config: Arc<Config>,
    /// A key in each partition that the user may read.
    pub(crate) partition_keys: Arc<[String]>,
    /// Whether the partitions' keys are under this connector's read-through prefix, where `EXISTS`
    /// would wait for the connector itself.
    pub(crate) probes_without_loading: bool,
    /// The nodes that the last discovery by any clone found.
    known_nodes: Arc<Mutex<BTreeSet<Address>>>,
    /// The leader of each partition, or `None` while it has none. Empty before discovery.
    owners: Vec<Option<Address>>,
    connections: BTreeMap<Address, Connection>,
    discoveries: usize,
    lock_partition: usize,
}

/// A clone opens its own connections.
impl Clone for Cluster {
    fn clone(&self) -> Cluster {
        let config = self.config.clone();
        let partition_keys = self.partition_keys.clone();
        let known_nodes = self.known_nodes.clone();
        Cluster {
            config,
            partition_keys,
            known_nodes,
            owners: self.owners.clone(),
            connections: BTreeMap::new(),
            ..*self
        }
    }
}

impl Cluster {
    pub(crate) fn new(config: Config, key_prefix: &str) -> Cluster {
        Cluster {
            config: Arc::new(config),
            partition_keys: partition::keys(key_prefix).into(),
            probes_without_loading: false,
            known_nodes: Arc::default(),
            owners: Vec::new(),
            connections: BTreeMap::new(),
            discoveries: 0,
            lock_partition: 0,
        }
    }

    /// Repeats `step` while it fails with a transient error. It must be safe to repeat after an
    /// unknown outcome.
    pub(crate) fn retry<T>(
        &mut self,
        mut step: impl FnMut(&mut Cluster) -> Result<T>,
    ) -> Result<T> {
        let mut backoff = Backoff::default();
        loop {
            match self.attempt(&mut step) {
                Err(error @ Error::Transient(_)) => backoff.wait(&error),
                result => return result,
            }
        }
    }

    /// Runs `step` once. A failure closes all connections, since they may have unread replies.
    pub(crate) fn attempt<T>(&mut self, step: impl FnOnce(&mut Cluster) -> Result<T>) -> Result<T> {
        let result = if self.owners.is_empty() {
            self.discover()
        } else {
            Ok(())
        }
        .and_then(|()| step(self));
        if result.is_err() {
            self.owners.clear();
            self.connections.clear();
        }
        result
    }

    /// Sends a lease or lock command. These all belong to one partition, which the first redirect
    /// reveals.
    pub(crate) fn call_lock_service(&mut self, args: &ArgList) -> Result<Reply> {
        loop {
            let asked = self.lock_partition;
            let connection = self.owner(asked)?;
            connection.send(&args.request())?;
            let reply = connection.receive_unchecked()?;
            match reply.redirect() {
                Some(Redirect { slot, .. }) if partition::of_slot(slot) != asked => {
                    self.lock_partition = partition::of_slot(slot)
                }
                _ => return connection.check(reply),
            }
        }
    }

    /// Sends each group one request for its share of `partitions`, in parallel. Returns the shares
    /// with their replies.
    pub(crate) fn scatter(
        &mut self,
        partitions: impl Iterator<Item = usize>,
        request: impl Fn(&[usize]) -> ArgList,
    ) -> Result<Vec<(Vec<usize>, Reply)>> {
        let shares = self.by_group(partitions);
        for share in &shares {
            self.owner(share[0])?.send(&request(share).request())?;
        }
        shares
            .into_iter()
            .map(|share| self.owner(share[0])?.receive().map(|reply| (share, reply)))
            .collect()
    }

    /// Splits `partitions` by their leader.
    pub(crate) fn by_group(&self, partitions: impl Iterator<Item = usize>) -> Vec<Vec<usize>> {
        let mut shares: BTreeMap<_, Vec<usize>> = BTreeMap::new();
        partitions.for_each(|partition| {
            shares
                .entry(&self.owners[partition])
                .or_default()
                .push(partition)
        });
        shares.into_values().collect()
    }

    /// The leaders that the last discovery found.
    pub(crate) fn leaders(&self) -> BTreeSet<&Address> {
        self.owners.iter().flatten().collect()
    }

    /// The connection to a partition's leader. Call it within [`Cluster::attempt`].
    pub(crate) fn owner(&mut self, partition: usize) -> Result<&mut Connection> {
        let leader = self.owners[partition]
            .clone()
            .ok_or_else(|| Error::Transient("a Corewheel group has no leader".into()))?;
        self.node(leader)
    }

    /// Refreshes the routes and returns each group's version of the partition map. Fails while
    /// partitions move.
    pub(crate) fn settled_epochs(&mut self) -> Result<Vec<Option<u64>>> {
        self.discover()?;
        let mut epochs = Vec::new();
        for share in self.by_group(0..partition::COUNT) {
            let map = &replica_set_status(self.owner(share[0])?)?["sharding"];
            if map["remaining"].as_u64() > Some(0) {
                return Err(Error::Transient("Corewheel is moving partitions".into()));
            }
            epochs.push(map["epoch"].as_u64());
        }
        Ok(epochs)
    }

    pub(crate) fn discover(&mut self) -> Result<()> {
        let mut nodes = self.config.seeds.clone();
        nodes.extend(
            self.known_nodes
                .lock()
                .expect("no holder panics")
                .iter()
                .filter(|node| !self.config.seeds.contains(node))
                .cloned(),
        );
        // A node that is cut off has an outdated view, so start with another one each time.
        let first = self.discoveries % nodes.len();
        self.discoveries += 1;
        nodes.rotate_left(first);
        let mut result = Ok(());
        for node in nodes {
            self.connections.clear();
            result = self.discover_through(node);
            if !matches!(result, Err(Error::Transient(_))) {
                break;
            }
        }
        result
    }

    fn discover_through(&mut self, mut node: Address) -> Result<()> {
        let connection = self.node(node.clone())?;
        if replica_set_status(connection)?.is_null() {
            self.owners = vec![Some(node); partition::COUNT];
            return Ok(());
        }
        let address = |host: &Reply, port: &Reply| {
            Address::parse(&format!("{}:{}", host.text(), port.text()))
        };
        let no_leader = Error::Transient(format!("Corewheel at {node} has no leader"));
        let mut role = connection.call(&ArgList::of(&["ROLE"]))?;
        if let ("slave", Some(leader)) = (role.item(0).text(), address(role.item(1), role.item(2)))
        {
            node = leader;
            role = self.node(node.clone())?.call(&ArgList::of(&["ROLE"]))?;
        }
        if role.item(0).text() != "master" {
            return Err(no_leader);
        }
        let probes: Vec<u8> = self
            .partition_keys
            .iter()
            .flat_map(|key| match self.probes_without_loading {
                true => ArgList::of(&["MEMORY", "USAGE", key]).request(),
                false => ArgList::of(&["EXISTS", key]).request(),
            })
            .collect();
        let connection = self.node(node.clone())?;
        connection.send(&probes)?;
        let read_owner = |_| match connection.receive_unchecked()? {
            Reply::Error(text) if Code::of(&text) == Code::ClusterDown => Ok(None),
            // Only the owner tries to load a key, or holds it for a move.
            Reply::Error(text) if Code::of(&text) == Code::TryAgain => Ok(Some(node.clone())),
            reply => match reply.redirect() {
                Some(leader) => Ok(Address::parse(&leader.address())),
                None => connection.check(reply).map(|_| Some(node.clone())),
            },
        };
        self.owners = (0..partition::COUNT)
            .map(read_owner)
            .collect::<Result<_>>()?;
        let followers = role
            .item(2)
            .items()
            .iter()
            .filter_map(|follower| address(follower.item(0), follower.item(1)));
        let found: BTreeSet<_> = followers
            .chain(self.owners.iter().flatten().cloned())
            .chain([node])
            .collect();
        // A leader that is cut off lists no followers, and they are the ones to ask next.
        let mut known = self.known_nodes.lock().expect("no holder panics");
        if !found.is_subset(&known) {
            *known = found;
        }
        Ok(())
    }

    fn node(&mut self, address: Address) -> Result<&mut Connection> {
        match self.connections.entry(address) {
            Entry::Occupied(entry) => Ok(entry.into_mut()),
            Entry::Vacant(entry) => Connection::open(&self.config, entry.key())
                .map(|connection| entry.insert(connection)),
        }
    }
}

/// Null for a standalone server.
fn replica_set_status(connection: &mut Connection) -> Result<serde_json::Value> {
    connection.send(&ArgList::of(&["REPLICASET", "STATUS"]).request())?;
    match connection.receive_unchecked()? {
        Reply::Error(text) if ServerError::parse(&text) == ServerError::NotReplicaSet => {
            Ok(serde_json::Value::Null)
        }
        reply => serde_json::from_slice(connection.check(reply)?.bytes())
            .map_err(|error| Error::Fatal(format!("invalid replica set status: {error}"))),
    }
}
