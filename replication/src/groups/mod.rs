//! Communication between the groups of a sharded cluster. See `docs/internals/sharding.md`.
//!
//! The engine supplies the [`Directory`]. Every node then watches each other group through one of
//! its members, and sends calls to that group's leader. Connections use the peer port and its
//! authentication, and carry one call at a time.

mod addresses;
pub(crate) mod marker;
mod message;
mod network;
pub(crate) mod region;
mod registration;
mod remote;
pub(crate) mod server;

pub use network::Network;

use crate::api::handle::lock;
use crate::node::Node;
use crate::runtime::Signal;
use crate::{CallError, Directory, GroupId};
use remote::Remote;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::os::unix::net::UnixStream;
use std::rc::Rc;
use std::time::Duration;

/// How long a core may take to answer a request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a forwarded command may take.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(600);
/// A watch is answered after this long even if the topology has not changed.
const WATCH_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(crate) struct Groups {
    directory: RefCell<Option<Directory>>,
    /// The core that owns each partition. Empty until the engine has stored a directory.
    cores: RefCell<Vec<u16>>,
    remotes: RefCell<BTreeMap<GroupId, Rc<Remote>>>,
    /// Counts the changes of this group's topology.
    version: Cell<u64>,
    /// Notified when the directory or any group's topology changes.
    changed: Signal,
    markers: marker::Markers,
    regions: region::Acceptor,
    /// The node that last answered a registration: its address, and the name that its certificate
    /// must match.
    seed: RefCell<Option<(String, String)>>,
}

impl Groups {
    pub(crate) fn topology_changed(&self) {
        self.version.set(self.version.get() + 1);
        self.changed.notify();
    }

    /// A replica set without a directory becomes the first group when another one registers.
    fn own(&self) -> GroupId {
        self.directory
            .borrow()
            .as_ref()
            .map_or(GroupId::FIRST, |directory| directory.own)
    }

    /// Whether this is one of the other groups.
    pub(crate) fn contains(&self, id: GroupId) -> bool {
        self.remotes.borrow().contains_key(&id)
    }

    fn has_superseded(&self, cluster: u64) -> bool {
        self.directory
            .borrow()
            .as_ref()
            .is_some_and(|directory| Directory::supersedes(directory.cluster, cluster))
    }

    fn remote(&self, id: GroupId) -> Result<Rc<Remote>, CallError> {
        self.remotes
            .borrow()
            .get(&id)
            .cloned()
            .ok_or_else(|| CallError::Unavailable(format!("group {id} is unknown to this node")))
    }
}

impl Node {
    pub(crate) fn set_directory(self: &Rc<Self>, directory: Directory, cores: Vec<u16>) {
        let mut previous = self.groups.remotes.take();
        if self
            .groups
            .directory
            .borrow()
            .as_ref()
            .is_some_and(|known| known.cluster != directory.cluster)
        {
            // The first group was replaced.
            previous.clear();
            lock(&self.shared.topologies).remove(&GroupId::FIRST);
        }
        for entry in directory
            .groups
            .iter()
            .filter(|entry| entry.id != directory.own)
        {
            let remote = previous
                .remove(&entry.id)
                .unwrap_or_else(|| Remote::start(self, directory.cluster, entry));
            remote.set_peers(entry.peers.clone());
            self.groups.remotes.borrow_mut().insert(entry.id, remote);
        }
        lock(&self.shared.topologies).retain(|id, _| !previous.contains_key(id));
        self.groups.directory.replace(Some(directory));
        self.groups.cores.replace(cores);
        self.groups.changed.notify();
    }

    /// Whether this node's log does not yet say which group it is. A node that joined it could
    /// mistake it for a first group.
    pub(crate) fn awaits_directory(&self) -> bool {
        self.config.discovery.group.is_some() && self.groups.cores.borrow().is_empty()
    }

    /// False if all other groups answer at other addresses. The caller may then belong to a copy of
    /// the whole cluster.
    pub(crate) fn may_be_other_group(&self, address: &str) -> bool {
        let remotes = self.groups.remotes.borrow();
        remotes.is_empty()
            || remotes
                .values()
                .any(|remote| remote.may_include(self, address))
    }

    pub(crate) fn broadcast_to_groups(&self, message: &Rc<Vec<u8>>) {
        let dropped = self
            .groups
            .remotes
            .borrow()
            .values()
            .filter(|remote| !remote.broadcasts.push(message))
            .count();
        self.counters.borrow_mut().dropped_broadcasts += dropped as u64;
    }

    pub(crate) async fn tunnel_to_group(self: Rc<Self>, id: GroupId, socket: UnixStream) {
        if let Err(error) = async { self.groups.remote(id)?.tunnel(&self, socket).await }.await {
            tracing::debug!("tunnel to group {id}: {error}");
        }
    }
}
