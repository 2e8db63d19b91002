//! Reloads the TLS files when they change, and publishes the expiry times of the certificates in
//! use.
//!
//! The files are polled, because Kubernetes and most renewal tools replace a link or a directory
//! instead of writing to the file.

use crate::admin_client::AdminClient;
use config::certificates::TlsFile;
use config::settings::Settings;
use engine::shared_state::SharedState;
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Publishes the expiry times, and starts the thread that follows the files.
pub(crate) fn watch(shared: Arc<SharedState>, settings: Arc<Settings>) -> std::io::Result<()> {
    let clients = Loaded::read(TlsFile::of_clients(&settings));
    let peers = Loaded::read(TlsFile::of_peers(&settings));
    let mut watcher = Watcher {
        shared,
        settings,
        last_seen: clients.versions.clone(),
        clients,
        peers,
    };
    watcher.publish();
    let thread = std::thread::Builder::new().name("certificates".into());
    let poll_until_stop = move || {
        while !watcher.shared.is_stopping() {
            std::thread::sleep(POLL_INTERVAL);
            watcher.poll_clients();
            watcher.poll_peers();
            watcher.publish();
        }
    };
    thread.spawn(poll_until_stop).map(drop)
}

/// The inode, size and modification time of a file. `None` if it is missing.
type Version = Option<(u64, u64, SystemTime)>;

fn versions_of(files: &[TlsFile]) -> Vec<Version> {
    let version = |file: &TlsFile| {
        let metadata = file.path.metadata().ok()?;
        Some((metadata.ino(), metadata.len(), metadata.modified().ok()?))
    };
    files.iter().map(version).collect()
}

/// A set of files as it was last read.
struct Loaded {
    files: Vec<TlsFile>,
    versions: Vec<Version>,
    expiries: Vec<(&'static str, i64)>,
}

impl Loaded {
    fn read(files: Vec<TlsFile>) -> Loaded {
        let versions = versions_of(&files);
        let expiries = files
            .iter()
            .filter_map(|file| Some((file.setting, file.expiry_s()?)))
            .collect();
        Loaded {
            files,
            versions,
            expiries,
        }
    }
}

struct Watcher {
    shared: Arc<SharedState>,
    /// The settings at the last poll.
    settings: Arc<Settings>,
    clients: Loaded,
    /// The versions of the files in `clients` at the last poll.
    last_seen: Vec<Version>,
    peers: Loaded,
}

impl Watcher {
    fn poll_clients(&mut self) {
        self.settings = self.shared.settings.get(&self.settings);
        let files = TlsFile::of_clients(&self.settings);
        let versions = versions_of(&files);
        // A certificate and its key are replaced one after the other, so both must have been left
        // alone for one interval.
        let is_settled = versions == self.last_seen;
        self.last_seen = versions.clone();
        if files != self.clients.files {
            // The `CONFIG SET` that changed the paths has loaded them.
            self.clients = Loaded::read(files);
        } else if is_settled && versions != self.clients.versions {
            self.reload(Loaded::read(files));
        }
    }

    /// A failure keeps the certificates in use. It is not retried until the files change again.
    fn reload(&mut self, renewed: Loaded) {
        let (Some(socket), Some(file)) = (&self.settings.door, renewed.files.first()) else {
            return;
        };
        let mut client = match AdminClient::connect(socket) {
            Ok(client) => client,
            Err(error) => {
                return tracing::warn!(
                    %error,
                    "cannot connect to the server to reload the TLS files; retrying"
                );
            }
        };
        // Setting any of the paths reloads all files.
        match client.ask(&[
            "GATEWAY",
            "CONFIG",
            "RENEW",
            file.setting,
            &file.path.to_string_lossy(),
        ]) {
            Ok(_) => {
                tracing::info!("the TLS files changed, and were reloaded");
                self.clients = renewed;
            }
            Err(error) => {
                tracing::error!(
                    %error,
                    "the TLS files changed, but cannot be loaded; keeping the previous certificates"
                );
                self.clients.versions = renewed.versions;
            }
        }
    }

    fn poll_peers(&mut self) {
        if versions_of(&self.peers.files) == self.peers.versions {
            return;
        }
        let renewed = Loaded::read(self.peers.files.clone());
        // Connections keep using the previous certificates while a file is unreadable.
        if renewed.expiries.len() == renewed.files.len() {
            self.peers = renewed;
        }
    }

    fn publish(&self) {
        self.shared
            .certificates
            .set([&self.clients.expiries[..], &self.peers.expiries[..]].concat());
    }
}
