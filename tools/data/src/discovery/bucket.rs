//! The thread that publishes to and lists one object store.

use crate::ToolError;
use objects::Bucket;
use replication::platform::Platform;
use replication::{FoundPeers, PeerProvider, check_address};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// An object's name is this and its node's address in hexadecimal, so that a listing needs no
/// reads.
const NAME_PREFIX: &str = "peer-";
const PUBLISH_EVERY: Duration = Duration::from_secs(15);
/// While the node is looking for its peers.
const LIST_EVERY: Duration = Duration::from_secs(1);
/// A node whose object is this much older than the newest is left out. Much later, its object is
/// deleted.
const STALE_AFTER: Duration = Duration::from_secs(60);
const DELETE_AFTER: Duration = Duration::from_secs(24 * 3600);

pub(super) struct PeerBucket {
    bucket: Bucket,
    /// The address to publish.
    own: Option<String>,
    listing: Mutex<Listing>,
    wanted: Condvar,
}

struct Listing {
    peers: Result<Vec<String>, String>,
    /// The node has asked for the peers since they were listed.
    is_wanted: bool,
}

impl PeerBucket {
    pub(super) fn open(url: &str, own: Option<String>) -> Result<PeerBucket, String> {
        let bucket = Bucket::open(url).map_err(|error| error.to_string())?;
        let listing = Listing {
            peers: Err(format!("{bucket}: not read yet")),
            is_wanted: false,
        };
        Ok(PeerBucket {
            bucket,
            own,
            listing: Mutex::new(listing),
            wanted: Condvar::new(),
        })
    }

    pub(super) fn start(self) -> std::io::Result<Arc<dyn PeerProvider>> {
        let provider = Arc::new(self);
        let refreshed = provider.clone();
        std::thread::Builder::new()
            .name("discovery".into())
            .spawn(move || refreshed.refresh())?;
        Ok(provider)
    }

    fn listing(&self) -> MutexGuard<'_, Listing> {
        self.listing.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn refresh(&self) {
        let mut publish_at = Instant::now();
        let mut published = Ok(());
        loop {
            let is_wanted = std::mem::take(&mut self.listing().is_wanted);
            if Instant::now() >= publish_at || (is_wanted && published.is_err()) {
                let before = std::mem::replace(
                    &mut published,
                    self.publish().map_err(|error| error.to_string()),
                );
                if let (Ok(()), Err(error)) = (before, &published) {
                    tracing::warn!("new nodes may not find this one: {error}");
                }
                publish_at = Instant::now() + PUBLISH_EVERY;
            }
            if is_wanted {
                let peers = published
                    .clone()
                    .and_then(|()| self.list().map_err(|error| error.to_string()));
                self.listing().peers = peers;
                std::thread::sleep(LIST_EVERY);
            }
            let until_publishing = publish_at.saturating_duration_since(Instant::now());
            drop(
                self.wanted
                    .wait_timeout_while(self.listing(), until_publishing, |listing| {
                        !listing.is_wanted
                    }),
            );
        }
    }

    fn publish(&self) -> Result<(), ToolError> {
        let Some(address) = &self.own else {
            return Ok(());
        };
        let name: String = address.bytes().map(|byte| format!("{byte:02x}")).collect();
        let write = |into: &mut dyn std::io::Write| {
            writeln!(into, "{address}").map_err(ToolError::step(&self.bucket))
        };
        self.bucket.write(
            &format!("{NAME_PREFIX}{name}"),
            address.len() as u64 + 1,
            write,
        )
    }

    fn list(&self) -> Result<Vec<String>, ToolError> {
        let objects = self.bucket.list_with_times()?;
        let nodes: Vec<_> = objects
            .iter()
            .filter_map(|(object, written)| {
                Some((address_in(&object.name)?, &object.name, *written))
            })
            .collect();
        let Some(newest) = nodes.iter().map(|(_, _, written)| *written).max() else {
            return Err(ToolError::new(format!(
                "{}: it lists no peers",
                self.bucket
            )));
        };
        for (_, name, _) in nodes
            .iter()
            .filter(|(_, _, written)| self.own.is_some() && *written + DELETE_AFTER < newest)
        {
            // The credentials need not allow this.
            _ = self.bucket.delete(name);
        }
        Ok(nodes
            .into_iter()
            .filter(|(_, _, written)| *written + STALE_AFTER >= newest)
            .map(|(address, ..)| address)
            .collect())
    }
}

impl PeerProvider for PeerBucket {
    fn peers<'a>(&'a self, _: &'a dyn Platform) -> FoundPeers<'a> {
        let mut listing = self.listing();
        listing.is_wanted = true;
        self.wanted.notify_one();
        Box::pin(std::future::ready(listing.peers.clone().map(|peers| {
            peers.into_iter().map(|peer| (peer.clone(), peer)).collect()
        })))
    }
}

fn address_in(name: &str) -> Option<String> {
    let pairs = name.strip_prefix(NAME_PREFIX)?.as_bytes().chunks(2);
    let bytes = pairs
        .map(|pair| u8::from_str_radix(str::from_utf8(pair).ok()?, 16).ok())
        .collect::<Option<Vec<u8>>>()?;
    String::from_utf8(bytes)
        .ok()
        .filter(|address| check_address(address).is_ok())
}
