//! One member of a replica set: the state that its tasks share. Each submodule keeps its own part
//! private.

mod admin;
pub(crate) mod asynchronous;
mod capacity;
mod clocks;
pub(crate) mod compaction;
mod cores;
pub(crate) mod detector;
mod discovery;
mod freshness;
mod identity;
pub(crate) mod leadership;
pub(crate) mod levels;
mod peers;
mod proposer;
mod replay;
pub(crate) mod shard;
mod status;
mod succession;
mod supervisor;
mod ticker;
mod watermarks;

use crate::api::handle::Shared;
use crate::lanes::{Lanes, Route};
use crate::log::Log;
use crate::log::record::{ClusterId, Membership, StoredSnapshot, Vote};
use crate::peer::append_lanes::Unclaimed;
use crate::peer::greeting::Credentials;
use crate::peer::layers::bandwidth::Budget;
use crate::peer::shared_append::RecentAppends;
use crate::platform::Platform;
use crate::raft::Raft;
use crate::runtime::Signal;
use crate::{Config, Counters, InjectedBug, MemberId};
use std::cell::{OnceCell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;

pub(crate) struct Node {
    pub(crate) id: MemberId,
    pub(crate) config: Config,
    pub(crate) credentials: Credentials,
    /// Enforces [`Config::sync_rate`].
    pub(crate) sync_budget: Option<Arc<Budget>>,
    pub(crate) platform: Rc<dyn Platform>,
    pub(crate) shared: Arc<Shared>,
    pub(crate) log: Log,
    pub(crate) cores: Rc<cores::Cores>,
    pub(crate) lanes: Lanes,
    pub(crate) unclaimed_lanes: Unclaimed,
    pub(crate) recent_appends: RecentAppends,
    /// Present in an asynchronous group.
    pub(crate) asynchronous: Option<asynchronous::Asynchronous>,
    pub(crate) peers: peers::Peers,
    pub(crate) watermarks: watermarks::Watermarks,
    pub(crate) groups: crate::groups::Groups,
    pub(crate) leadership: leadership::Leadership,
    pub(crate) compaction: compaction::Compaction,
    pub(crate) counters: RefCell<Counters>,
    pub(crate) tunnels: Semaphore,
    /// Notified after any change that a task may wait for, and at every tick.
    pub(crate) changed: Signal,
    /// Notified at every tick.
    pub(crate) ticked: Signal,
    ticker: ticker::Ticker,
    supervisor: supervisor::Supervisor,
    profiles: capacity::PeerProfiles,
    /// Set once the node has a cluster ID.
    raft: OnceCell<Raft>,
    /// Present while the cores lead.
    proposer: RefCell<Option<proposer::Proposer>>,
    admin: admin::Admin,
    joining: discovery::Joining,
    identity: identity::Identity,
}

impl Node {
    pub(crate) fn raft(&self) -> &Raft {
        self.raft
            .get()
            .expect("Raft runs before the node has peers or leads")
    }

    pub(crate) async fn raft_started(&self) {
        self.changed.wait_until(|| self.raft.get().is_some()).await;
    }

    pub(crate) fn vote(&self) -> Vote {
        self.log.state().hard.vote
    }

    pub(crate) fn cluster(&self) -> Option<ClusterId> {
        self.log.state().hard.cluster
    }

    pub(crate) fn snapshot(&self) -> StoredSnapshot {
        self.log.state().hard.snapshot.clone()
    }

    /// The latest membership in the log, committed or not.
    fn membership(&self) -> Rc<Membership> {
        self.log.state().tail.membership.clone()
    }

    /// Whether some member is in another region.
    pub(crate) fn spans_regions(&self) -> bool {
        self.membership()
            .nodes
            .values()
            .any(|info| self.config.node.is_remote(info))
    }

    pub(crate) fn route_to(&self, id: MemberId) -> Option<Route> {
        let membership = self.membership();
        let info = membership.nodes.get(&id);
        Some(Route {
            address: self.address_of(id)?,
            credentials: self.credentials.clone(),
            is_in_other_region: info.is_some_and(|info| self.config.node.is_remote(info)),
            connect_timeout: self.call_timeout(),
        })
    }

    pub(crate) fn was_removed(&self, id: MemberId) -> bool {
        self.log.state().committed().removed.contains(&id)
    }

    fn has_bug(&self, bug: InjectedBug) -> bool {
        cfg!(feature = "injected-bugs") && self.config.injected_bug == Some(bug)
    }

    /// For a handshake or a small request.
    pub(crate) fn call_timeout(&self) -> Duration {
        self.config.timeouts.election * 2
    }

    /// For a request that carries data or waits for a disk.
    pub(crate) fn bulk_timeout(&self) -> Duration {
        self.config.timeouts.election * 6
    }
}
