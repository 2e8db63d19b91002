//! The layout of the data directory.
//!
//! `lock` · `node` · `following` · `unlogged` · `save-request` · `namespaces` · `disk-limit` ·
//! `log/g{generation}-c{core}-{seq}.log` · `log/g{generation}.open` · `log/sync.journal` ·
//! `snap/{id}/c{core}.snap` · `snap/{id}/manifest` · `c{core}.graph` ·
//! `spill/c{core}-{seq}.spill`. Files ending in `.tmp` are incomplete and ignored. Files ending in
//! `.kept` are obsolete WAL files waiting to be archived.

use crate::wal::journal::JOURNAL_NAME;
use shards::wal::{
    Generation, LinkedSegment, MANIFEST_NAME, StreamId, opening_name, segment_name,
    snapshot_file_name, snapshot_name,
};
use shards::wal::{opening_generation, segment_of, snapshot_id};
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// The suffix of an incomplete file.
pub const UNFINISHED: &str = ".tmp";

/// The suffix of a WAL file retained only for the archive.
pub const KEPT: &str = ".kept";

/// Paths within a data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DataDir {
    root: PathBuf,
}

impl DataDir {
    /// The directory given by `--dir`.
    pub fn new(root: impl Into<PathBuf>) -> DataDir {
        DataDir { root: root.into() }
    }

    /// The data directory itself.
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// The parent directory.
    pub fn parent(&self) -> &Path {
        self.root
            .parent()
            .filter(|parent| !parent.as_os_str().is_empty())
            .unwrap_or(Path::new("."))
    }

    /// The lock file, held by the running server.
    pub fn lock(&self) -> PathBuf {
        self.root.join("lock")
    }

    /// The file with the node ID.
    pub fn node(&self) -> PathBuf {
        self.root.join("node")
    }

    /// The file that names this server's primary, if it is a replica.
    pub fn following(&self) -> PathBuf {
        self.root.join("following")
    }

    /// The namespace definitions, as stored by earlier releases.
    pub fn namespaces(&self) -> PathBuf {
        self.root.join(config::namespaces::file::NAME)
    }

    /// The last configured [`disk-limit`](config::disk_limit).
    pub fn disk_limit(&self) -> PathBuf {
        self.root.join(config::disk_limit::FILE_NAME)
    }

    /// Exists while some writes bypass the WAL; see [`crate::snapshot::Unlogged`].
    pub fn unlogged(&self) -> PathBuf {
        self.root.join("unlogged")
    }

    /// Exists while a backup waits for a snapshot of the unlogged data.
    pub fn save_request(&self) -> PathBuf {
        self.root.join("save-request")
    }

    /// One core's [vector graphs](crate::graph_file).
    pub fn graph_file(&self, core: u16) -> PathBuf {
        self.root.join(format!("c{core}.graph"))
    }

    /// Whether `name` is a state file or the spill folder in the root.
    pub(crate) fn is_own_entry(&self, name: &str) -> bool {
        let fixed = [
            self.node(),
            self.following(),
            self.namespaces(),
            self.disk_limit(),
            self.unlogged(),
            self.spill(),
        ];
        fixed.contains(&self.root.join(name)) || graph_file_core(name).is_some()
    }

    /// The directory of all WAL segments and generation manifests.
    pub fn log(&self) -> PathBuf {
        self.root.join("log")
    }

    /// One WAL segment.
    pub fn segment(&self, stream: StreamId, seq: u64) -> PathBuf {
        self.log().join(segment_name(stream, seq))
    }

    /// The [sync journal](crate::wal::journal).
    pub fn journal(&self) -> PathBuf {
        self.log().join(JOURNAL_NAME)
    }

    /// Frees the unused space of the WAL segments, which only a clean shutdown truncates. Otherwise
    /// each crash would cost a segment per shard until the next snapshot. Blocks, so call it before
    /// the workers start.
    ///
    /// # Errors
    /// If the directory is new or in use, or its file system cannot do that.
    pub fn release_unused_wal_space(&self) -> std::io::Result<()> {
        let lock = std::fs::File::open(self.lock())?;
        lock.try_lock()?;
        let released = names_in(&self.log())
            .filter(|name| is_log_file(name))
            .try_for_each(|name| netio::release_unwritten(&self.log().join(name)));
        // A child process that has yet to exec would otherwise keep the lock.
        lock.unlock().and(released)
    }

    /// A generation manifest.
    pub fn opening(&self, generation: Generation) -> PathBuf {
        self.log().join(opening_name(generation))
    }

    /// The directory of the [spill logs](crate::spill).
    pub fn spill(&self) -> PathBuf {
        self.root.join("spill")
    }

    /// The directory of all snapshots.
    pub fn snapshots(&self) -> PathBuf {
        self.root.join("snap")
    }

    /// One snapshot's directory.
    pub fn snapshot(&self, id: u64) -> PathBuf {
        self.snapshots().join(snapshot_name(id))
    }

    /// One core's part of a snapshot.
    pub fn snapshot_file(&self, id: u64, core: u16) -> PathBuf {
        self.snapshot(id).join(snapshot_file_name(core))
    }

    /// The manifest that commits a snapshot.
    pub fn manifest(&self, id: u64) -> PathBuf {
        self.snapshot(id).join(MANIFEST_NAME)
    }

    /// Whether a server has used the directory, even if the `node` file is lost. Blocks on the file
    /// system.
    pub fn is_used(&self) -> bool {
        self.node().exists()
            || names_in(&self.log()).any(|name| is_log_file(&name))
            || self.snapshot_ids().next().is_some()
    }

    /// Whether the last run or a snapshot has left spill segments. Blocks on the file system.
    pub fn has_cold_data(&self) -> bool {
        let has_segments =
            |id| names_in(&self.snapshot(id)).any(|name| LinkedSegment::of_name(&name).is_some());
        names_in(&self.spill()).any(|name| crate::spill::is_file_name(&name))
            || self.snapshot_ids().any(has_segments)
    }

    /// The folder of the newest complete snapshot.
    pub(crate) fn newest_snapshot(&self) -> Option<PathBuf> {
        let complete = self.snapshot_ids().filter(|id| self.manifest(*id).exists());
        Some(self.snapshot(complete.max()?))
    }

    fn snapshot_ids(&self) -> impl Iterator<Item = u64> {
        names_in(&self.snapshots()).filter_map(|name| snapshot_id(&name))
    }
}

/// The entries of a folder. One that cannot be read counts as empty; recovery reports it.
fn names_in(folder: &Path) -> impl Iterator<Item = String> + use<> {
    fs::read_dir(folder)
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.file_name().to_string_lossy().into_owned())
}

/// Whether `name` is a WAL segment, a generation manifest or the sync journal.
pub(crate) fn is_log_file(name: &str) -> bool {
    let name = name.trim_suffix(KEPT);
    segment_of(name).is_some() || opening_generation(name).is_some() || name == JOURNAL_NAME
}

/// The core that owns the graph file with this name.
pub(crate) fn graph_file_core(name: &str) -> Option<u16> {
    name.strip_circumfix('c', ".graph")?.parse().ok()
}

/// Creates or truncates a file. A new file is accessible only to its owner.
///
/// # Errors
/// Any I/O error.
pub fn create_private(path: &Path) -> io::Result<File> {
    File::options()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(path)
}

/// Creates a directory and its missing parents, accessible only to their owner.
///
/// # Errors
/// Any I/O error.
pub fn create_private_dir(path: impl AsRef<Path>) -> io::Result<()> {
    fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(path)
}

/// Atomically and durably replaces a small file.
///
/// # Errors
/// Any I/O error.
pub fn replace(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let temporary = unfinished(path);
    let mut file = create_private(&temporary)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    fs::rename(&temporary, path)?;
    let folder = path
        .parent()
        .filter(|folder| !folder.as_os_str().is_empty())
        .unwrap_or(Path::new("."));
    File::open(folder)?.sync_all()
}

/// The size of the files directly in `folder`, without spill segments. What cannot be read counts
/// as empty.
pub(crate) fn folder_bytes(folder: &Path) -> u64 {
    let files = fs::read_dir(folder).into_iter().flatten().flatten();
    let loaded =
        files.filter(|file| LinkedSegment::of_name(&file.file_name().to_string_lossy()).is_none());
    loaded
        .filter_map(|file| Some(file.metadata().ok()?.len()))
        .sum()
}

/// `path` with the suffix of an incomplete file.
pub fn unfinished(path: &Path) -> PathBuf {
    with_suffix(path, UNFINISHED)
}

/// `path` with the suffix of a file retained for the archive.
pub fn kept(path: &Path) -> PathBuf {
    with_suffix(path, KEPT)
}

fn with_suffix(path: &Path, ending: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(ending);
    name.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn builds_parent_and_temporary_paths() {
        assert_eq!(DataDir::new("data").parent(), Path::new("."));
        assert_eq!(
            DataDir::new("/var/lib/data").parent(),
            Path::new("/var/lib")
        );
        assert_eq!(
            unfinished(&DataDir::new("/d").manifest(3)),
            Path::new("/d/snap/00000003/manifest.tmp")
        );
    }
}
