//! Finds peers through an object store: each node refreshes an object that names it, and lists
//! those of the others.
//!
//! A node publishes before it lists, so of any two nodes at least one sees the other. Ages are
//! compared on the store's clock.

use config::replica_set::ReplicaSetConfig;
use config::settings::Settings;
use replication::{Handle, PeerSource};

/// The object stores among a node's `--peers` or `--join`.
#[derive(Default)]
pub struct PeerBuckets(Vec<(String, bucket::PeerBucket)>);

impl PeerBuckets {
    /// Checks the addresses and the environment. Sends no request.
    pub fn open(settings: &Settings) -> Result<PeerBuckets, String> {
        let Ok(Some(ReplicaSetConfig { raft, .. })) = ReplicaSetConfig::from_settings(settings)
        else {
            return Ok(PeerBuckets::default());
        };
        // The list of a sharded cluster is that of its first group, whose nodes must not join
        // another.
        let own = raft
            .discovery
            .group
            .is_none()
            .then_some(raft.node.peer_address);
        let urls = raft
            .discovery
            .sources
            .into_iter()
            .filter_map(|source| match source {
                PeerSource::Url(url) => Some(url),
                _ => None,
            });
        urls.map(|url| Ok((url.clone(), bucket::PeerBucket::open(&url, own.clone())?)))
            .collect::<Result<_, String>>()
            .map(PeerBuckets)
    }

    /// Starts a thread for each store, which runs until the process ends.
    pub fn start(self, handle: &Handle) -> std::io::Result<()> {
        self.0.into_iter().try_for_each(|(url, bucket)| {
            bucket
                .start()
                .map(|provider| handle.add_peer_provider(url, provider))
        })
    }
}

#[cfg(feature = "s3")]
mod bucket;

#[cfg(not(feature = "s3"))]
mod bucket {
    pub(super) enum PeerBucket {}

    impl PeerBucket {
        pub(super) fn open(url: &str, _: Option<String>) -> Result<PeerBucket, String> {
            Err(format!(
                "{url}: this build has no support for object stores; enable the `s3` feature"
            ))
        }

        pub(super) fn start(
            self,
        ) -> std::io::Result<std::sync::Arc<dyn replication::PeerProvider>> {
            match self {}
        }
    }
}
