//! The configuration of one node.

use crate::{Codec, Error, PlainCodec, Supervision};
use std::collections::BTreeMap;
use std::io;
use std::num::NonZeroU64;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// The most members, voters and learners together, in one replica set.
pub const MEMBERS_MAX: usize = 32;
const NODE_INFO_BYTES_MAX: usize = 4096;

/// Shared secrets, requested for each connection so that they can change without a restart.
pub trait PeerSecrets: Send + Sync {
    /// The secrets that this node accepts: at least one. It tries them in order when it connects.
    fn current(&self) -> Vec<Vec<u8>>;
}

/// One secret that never changes.
impl<const N: usize> PeerSecrets for [u8; N] {
    fn current(&self) -> Vec<Vec<u8>> {
        vec![self.to_vec()]
    }
}

/// Everything that the replication shard needs to start.
#[derive(Clone)]
pub struct Config {
    /// The data directory. The log is in its subdirectory [`LOG_DIR`](crate::LOG_DIR).
    pub dir: PathBuf,
    /// The number of cores in this process.
    pub cores: u16,
    /// Nodes with different names refuse each other.
    pub cluster_name: String,
    /// What this node advertises.
    pub node: NodeInfo,
    /// How a node without Raft state finds its replica set.
    pub discovery: Discovery,
    /// Opens the local end of another node's [`Handle::tunnel`](crate::Handle::tunnel). It must not
    /// block.
    pub accept_tunnel: Option<Arc<dyn Fn() -> io::Result<UnixStream> + Send + Sync>>,
    /// Authenticates and encrypts peer connections.
    pub secrets: Option<Arc<dyn PeerSecrets>>,
    /// Mutual TLS between peers.
    pub tls: Option<Arc<dyn PeerTls>>,
    /// Compresses and encrypts the log.
    pub codec: Arc<dyn Codec>,
    /// Election and failure detection timeouts.
    pub timeouts: Timeouts,
    /// Memory and disk limits.
    pub limits: Limits,
    /// When a node counts as unable to serve.
    pub supervision: Supervision,
    /// The most bytes per second of all snapshots and full syncs that this node sends.
    pub sync_rate: Option<NonZeroU64>,
    /// A deliberate bug, for testing the simulator. It is ignored without the `injected-bugs`
    /// feature.
    pub injected_bug: Option<InjectedBug>,
}

impl Config {
    /// A single-node replica set with default timeouts and limits.
    pub fn new(dir: PathBuf, cores: u16, peer_address: String) -> Config {
        Config {
            dir,
            cores,
            cluster_name: "corewheel".into(),
            node: NodeInfo {
                peer_address,
                priority: 100,
                ..NodeInfo::default()
            },
            discovery: Discovery::default(),
            accept_tunnel: None,
            secrets: None,
            tls: None,
            codec: Arc::new(PlainCodec),
            timeouts: Timeouts::default(),
            limits: Limits::default(),
            supervision: Supervision::default(),
            sync_rate: None,
            injected_bug: None,
        }
    }

    /// Checks the values against each other.
    pub fn validate(&self) -> Result<(), Error> {
        let Timeouts {
            heartbeat,
            election,
            suspect,
            dead,
        } = self.timeouts;
        let problem = if heartbeat < Duration::from_millis(5) || election > Duration::from_secs(60)
        {
            "the heartbeat interval must be at least 5 ms, and the election timeout at most 60 s"
                .into()
        } else if election / 4 < heartbeat {
            "the election timeout must be at least four heartbeat intervals".into()
        } else if suspect < heartbeat * 2 || dead < suspect {
            "the suspect timeout must be at least two heartbeat intervals, and at most the dead \
             timeout"
                .into()
        } else if !(1..=1 << 20).contains(&self.limits.fragment_bytes) {
            "the fragment size must be between 1 byte and 1 MiB".into()
        } else if self.node.permanent_learner && self.discovery.sources.is_empty() {
            "a permanent learner cannot be the first node of a replica set".into()
        } else if self.node.is_witness() && !self.node.is_async() {
            "--witness requires --replication async".into()
        } else if self.node.is_witness() && self.node.permanent_learner {
            "a witness exists to vote, so it cannot be a learner".into()
        } else if self.node.is_witness() && self.discovery.sources.is_empty() {
            "a witness cannot be the first node of a group; give it --peers or --join".into()
        } else {
            return self.node.validate().map_err(Error::Config);
        };
        Err(Error::Config(problem))
    }
}

/// What a node advertises. It is part of the replicated membership, and is updated when the node
/// restarts with other values.
#[derive(
    Clone,
    Debug,
    Default,
    PartialEq,
    Eq,
    serde::Serialize,
    rkyv::Archive,
    rkyv::Serialize,
    rkyv::Deserialize,
)]
pub struct NodeInfo {
    /// `HOST:PORT` or `unix:PATH` for peers.
    pub peer_address: String,
    /// `HOST:PORT` for RESP clients.
    pub client_address: String,
    /// The address of the HTTP and gRPC gateway, or empty.
    pub http_address: String,
    /// Labels such as a zone.
    pub tags: BTreeMap<String, String>,
    /// Other values that the engine advertises.
    pub metadata: BTreeMap<String, String>,
    /// A leader transfers leadership to a healthy voter with a higher priority.
    pub priority: u32,
    /// The node is never promoted automatically.
    pub permanent_learner: bool,
}

impl NodeInfo {
    pub(crate) fn validate(&self) -> Result<(), String> {
        let tags: usize = self
            .tags
            .iter()
            .chain(&self.metadata)
            .map(|(name, value)| name.len() + value.len() + 2)
            .sum();
        if tags + self.peer_address.len() + self.client_address.len() + self.http_address.len()
            > NODE_INFO_BYTES_MAX
        {
            return Err(format!(
                "a node's addresses and tags are limited to {NODE_INFO_BYTES_MAX} bytes"
            ));
        }
        crate::check_address(&self.peer_address)
    }
}

/// How a new node finds its replica set. Without sources, it founds one alone.
#[derive(Clone, Debug, Default)]
pub struct Discovery {
    /// Where the peer addresses come from. They may include this node.
    pub sources: Vec<PeerSource>,
    /// Only join an existing replica set. Otherwise the peers found one, once all of them answer
    /// and none belongs to one.
    pub join_only: bool,
    /// Found no replica set with fewer nodes. Needed with DNS, whose answer may be incomplete.
    pub expected_nodes: usize,
    /// Join or found this group of the sharded cluster that the sources belong to.
    pub group: Option<String>,
}

/// A source of peer addresses. Files and DNS are read again on every attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerSource {
    /// One peer, as `HOST:PORT` or `unix:PATH`.
    Address(String),
    /// A list of peers in an object store, which a provider from outside this crate reads.
    Url(String),
    /// A file in the format of [`parse_peers`](crate::parse_peers).
    File(PathBuf),
    /// `NAME:PORT`; every address of the name is a peer.
    Dns(String),
}

/// TLS configurations, requested for each connection so that certificates can be reloaded.
pub trait PeerTls: Send + Sync {
    /// For accepted connections. It must require a client certificate.
    fn server(&self) -> Arc<rustls::ServerConfig>;
    /// For outgoing connections. The server name is the host of the peer's address.
    fn client(&self) -> Arc<rustls::ClientConfig>;
}

/// Election and failure detection timeouts.
#[derive(Clone, Copy, Debug)]
pub struct Timeouts {
    /// The interval between heartbeats.
    pub heartbeat: Duration,
    /// How long a follower withholds its vote after hearing from the leader. The leader lease is
    /// shorter.
    pub election: Duration,
    /// A node that is silent for this long is suspect.
    pub suspect: Duration,
    /// A node that is silent for this long is dead.
    pub dead: Duration,
}

impl Default for Timeouts {
    fn default() -> Timeouts {
        let ms = Duration::from_millis;
        Timeouts {
            heartbeat: ms(100),
            election: ms(750),
            suspect: ms(2000),
            dead: ms(10_000),
        }
    }
}

/// Memory and disk limits, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// A larger batch is split into several log entries. Also the size of a snapshot chunk. At most
    /// 1 MiB.
    pub fragment_bytes: usize,
    /// The size at which a new log segment starts.
    pub segment_bytes: u64,
    /// Synced entries that stay in memory.
    pub cache_bytes: usize,
    /// Batches that were sent to the cores and are not yet applied.
    pub apply_window_bytes: usize,
    /// A snapshot is requested once the log has grown by this much, and by the size of the last
    /// snapshot.
    pub snapshot_after_bytes: u64,
    /// Log before the snapshot that is retained for a lagging follower.
    pub catch_up_bytes: u64,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            fragment_bytes: 512 << 10,
            segment_bytes: 16 << 20,
            cache_bytes: 8 << 20,
            apply_window_bytes: 8 << 20,
            snapshot_after_bytes: 256 << 20,
            catch_up_bytes: 256 << 20,
        }
    }
}

/// Bugs that the simulator must detect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InjectedBug {
    /// A batch is reported as committed when it is proposed.
    ReplyBeforeCommit,
    /// The lease never expires.
    ReadAfterLease,
    /// A deposed leader keeps its uncommitted writes.
    NoReloadAfterDemotion,
}
