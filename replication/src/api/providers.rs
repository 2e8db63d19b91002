//! The providers of peer addresses. A node asks them whenever it looks for its replica set; they
//! never remove a member.

use super::handle::lock;
use crate::platform::Platform;
use crate::{Handle, PeerSource, parse_peers};
use futures_util::future::LocalBoxFuture;
use std::collections::BTreeMap;
use std::io::Read;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

const PEERS_FILE_BYTES_MAX: usize = 64 << 10;

/// Each address, with the `HOST:PORT` that its certificate must match. An error keeps the node from
/// founding a replica set.
pub type FoundPeers<'a> = LocalBoxFuture<'a, Result<Vec<(String, String)>, String>>;

/// A way to find peers.
pub trait PeerProvider: Send + Sync {
    /// The peers at present, which may include this node. It runs on the replication shard's
    /// thread, and must not block.
    fn peers<'a>(&'a self, platform: &'a dyn Platform) -> FoundPeers<'a>;
}

/// The providers from outside this crate, by URL.
#[derive(Default)]
pub(crate) struct Providers(Mutex<BTreeMap<String, Arc<dyn PeerProvider>>>);

impl Providers {
    pub(crate) fn of(&self, source: &PeerSource) -> Arc<dyn PeerProvider> {
        match source {
            PeerSource::Address(address) => Arc::new(Listed(address.to_owned())),
            PeerSource::Url(url) => match lock(&self.0).get(url) {
                Some(provider) => provider.clone(),
                None => Arc::new(Unregistered(url.to_owned())),
            },
            PeerSource::File(path) => Arc::new(File(path.to_owned())),
            PeerSource::Dns(name) => Arc::new(Dns(name.to_owned())),
        }
    }
}

impl Handle {
    /// Makes `provider` answer for this [`PeerSource::Url`].
    pub fn add_peer_provider(&self, url: String, provider: Arc<dyn PeerProvider>) {
        lock(&self.shared.providers.0).insert(url, provider);
    }
}

fn peers_in(file: &[u8]) -> Result<Vec<String>, String> {
    let mut text = Vec::new();
    let decoded = decoding::reader(file).read_to_end(&mut text);
    decoded.map_err(|error| error.to_string())?;
    parse_peers(&String::from_utf8_lossy(&text)).map_err(|error| error.to_string())
}

struct Listed(String);

impl PeerProvider for Listed {
    fn peers<'a>(&'a self, _: &'a dyn Platform) -> FoundPeers<'a> {
        let Listed(address) = self;
        let found = vec![(address.clone(), address.clone())];
        Box::pin(std::future::ready(Ok(found)))
    }
}

/// A URL whose provider has not been added yet.
struct Unregistered(String);

impl PeerProvider for Unregistered {
    fn peers<'a>(&'a self, _: &'a dyn Platform) -> FoundPeers<'a> {
        let Unregistered(url) = self;
        Box::pin(std::future::ready(Err(format!("{url}: not read yet"))))
    }
}

struct Dns(String);

impl PeerProvider for Dns {
    fn peers<'a>(&'a self, platform: &'a dyn Platform) -> FoundPeers<'a> {
        let Dns(name) = self;
        Box::pin(async move {
            let resolved = platform
                .resolve(name)
                .await
                .map_err(|error| format!("{name}: {error}"))?;
            Ok(resolved
                .into_iter()
                .map(|address| (address, name.clone()))
                .collect())
        })
    }
}

struct File(PathBuf);

impl PeerProvider for File {
    fn peers<'a>(&'a self, platform: &'a dyn Platform) -> FoundPeers<'a> {
        let File(path) = self;
        Box::pin(async move {
            let read = async {
                platform
                    .disk()
                    .open(path)
                    .await?
                    .0
                    .read(0, PEERS_FILE_BYTES_MAX + 1)
                    .await
            };
            let peers = match read.await {
                Ok(bytes) if bytes.len() > PEERS_FILE_BYTES_MAX => {
                    Err(format!("larger than {PEERS_FILE_BYTES_MAX} bytes"))
                }
                Ok(bytes) => peers_in(&bytes),
                Err(error) => Err(error.to_string()),
            };
            let peers = peers.and_then(|peers| {
                if peers.is_empty() {
                    Err("it lists no peers".into())
                } else {
                    Ok(peers)
                }
            });
            Ok(peers
                .map_err(|error| format!("{}: {error}", path.display()))?
                .into_iter()
                .map(|peer| (peer.clone(), peer))
                .collect())
        })
    }
}
