//! Captures a consistent view of a data directory without the cooperation of a running server.
//!
//! WAL segments are append-only and snapshots are immutable, so hard links protect them from
//! compaction. The cutoff time is no earlier than any timestamp on disk. After a short wait,
//! everything acknowledged before the cutoff has been written. Restore ignores later entries.
//!
//! The archiver calls this repeatedly, with a [`Scope`] that excludes the files it already has.

mod member;

use super::catalog::linked_segment;
use super::wal_reader::{WalScan, names, read_full, streams};
use crate::{ToolError, journal, now_ms};
use persistence::data_dir::{DataDir, KEPT, create_private_dir, kept};
use persistence::snapshot::Unlogged;
use persistence::timeline::Timeline;
use shards::wal::{
    GenerationManifest, MANIFEST_NAME, Manifest, NodeId, SEGMENT_HEADER_BYTES, SegmentHeader,
    SegmentKind, Tail, opening_generation, segment_name, segment_of, snapshot_file_name,
    snapshot_id,
};
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

/// How long to wait for the server to write out executed commands: several times its own limit.
const SETTLE: Duration = Duration::from_millis(50);

/// Attempts to read files that change concurrently.
const TRIES: usize = 5;

/// The directory of hard links. It is inside the data directory, because links cannot cross file
/// systems.
const LINKS: &str = "backup.tmp";

/// Locked while the hard links exist.
const LOCK: &str = "backup.lock";

/// A consistent view of a data directory, held by hard links until it is dropped.
pub(crate) struct Capture {
    pub(super) root: PathBuf,
    node: NodeId,
    /// The directory's name in a store. Unlike `node`, it differs between a restored or copied
    /// directory and its original.
    pub(crate) backup_id: NodeId,
    /// The view contains every entry up to this timestamp.
    pub(crate) clock_ms: u64,
    pub(crate) files: Vec<Source>,
    /// The newest snapshot, if there is one.
    pub(crate) snapshot: Option<u64>,
    /// When that snapshot was started.
    snapshot_ms: Option<u64>,
    /// Set if some of the server's writes bypass the WAL.
    unlogged: Option<Unlogged>,
    links: PathBuf,
    _lock: File,
}

/// Selects the files to capture.
#[derive(Clone, Debug, Default)]
pub(crate) struct Scope {
    /// Include obsolete segments retained for the archive.
    pub(crate) includes_retained: bool,
    /// Files to omit, by relative path. Omitted segments must be a prefix of their WAL.
    pub(crate) known: BTreeSet<String>,
    /// The snapshot that the caller already has.
    pub(crate) snapshot: Option<u64>,
    /// How long to wait for another capture of the directory, such as an archiving server's.
    pub(crate) lock_wait: Duration,
}

/// A captured file and its valid length.
pub(crate) struct Source {
    /// Its path in the directory.
    pub(crate) name: String,
    pub(crate) path: PathBuf,
    pub(crate) bytes: u64,
}

/// Keeps a file that root has created in a data directory usable by the server. For other users it
/// fails, and is not needed.
pub(super) fn give_to_directory_owner(path: &Path) {
    if let Some(Ok(directory)) = path.parent().map(fs::metadata) {
        let _ = lchown(path, Some(directory.uid()), Some(directory.gid()));
    }
}

impl Drop for Capture {
    fn drop(&mut self) {
        // The next backup removes any leftovers.
        let _ = fs::remove_dir_all(&self.links);
    }
}

impl Capture {
    /// Captures a data directory.
    pub(crate) fn of(root: &Path, scope: &Scope) -> Result<Capture, ToolError> {
        let directory = DataDir::new(root);
        let node = read_node(&directory.node())?;
        let backup_id = Timeline::backup_id(root)
            .map_err(|error| ToolError::new(format!("cannot read {error}")))?
            .unwrap_or(node);
        let lock = super::dir_store::lock(
            &root.join(LOCK),
            "another backup of this directory is in progress",
            scope.lock_wait,
        )?;
        give_to_directory_owner(&root.join(LOCK));
        let links = root.join(LINKS);
        let unlogged =
            read_present(&directory.unlogged())?.and_then(|bytes| Unlogged::parse(&bytes));
        // With the WAL off, an unchanged directory does not mean unchanged data.
        let wal_off_ms = unlogged
            .as_ref()
            .filter(|unlogged| !unlogged.policy.logs())
            .map(|unlogged| unlogged.since_ms);
        let mut capture = Capture {
            root: root.to_owned(),
            node,
            backup_id,
            clock_ms: 0,
            files: Vec::new(),
            snapshot: None,
            snapshot_ms: None,
            unlogged,
            links,
            _lock: lock,
        };
        for _ in 0..TRIES {
            capture.clear()?;
            if replication::offline::is_member(root) {
                if capture.link_member(&directory, scope)? {
                    return Ok(capture);
                }
                continue;
            }
            // A running server writes these frames to its segments during the wait. After a crash,
            // only the journal may have them.
            let journal = journal::read(&directory, Some(node)).map_err(|error| {
                ToolError::new(format!("{} {error}", directory.journal().display()))
            })?;
            let clock_ms = wal_off_ms.unwrap_or_else(now_ms).max(journal.clock_ms());
            let settled_ms = latest_clock(&directory, node, clock_ms)?;
            capture.clock_ms = settled_ms;
            thread::sleep(SETTLE);
            if capture.link(&directory, scope)? {
                // A snapshot that completed meanwhile advances the cutoff, so the WAL must be
                // captured up to it.
                if capture.clock_ms > settled_ms {
                    thread::sleep(SETTLE);
                    capture.link_log(&directory, scope)?;
                }
                journal::write_back(&journal, &capture.links.join("log"))
                    .map_err(ToolError::step("cannot apply the sync journal"))?;
                capture.measure()?;
                return Ok(capture);
            }
        }
        Err(ToolError::new(format!(
            "the snapshots in {} are replaced faster than they can be linked",
            directory.snapshots().display()
        )))
    }

    fn clear(&mut self) -> Result<(), ToolError> {
        self.files.clear();
        match fs::remove_dir_all(&self.links) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(ToolError::new(format!(
                "cannot delete {}: {error}",
                self.links.display()
            ))),
            _ => Ok(()),
        }
    }

    /// Hard-links the newest snapshot and the WAL. Returns whether the snapshot is still valid
    /// afterwards, which proves that none of the files it needs was deleted meanwhile.
    fn link(&mut self, directory: &DataDir, scope: &Scope) -> Result<bool, ToolError> {
        self.add(directory, "node", "node")?;
        let (manifest, file_names) = match newest_manifest(directory)? {
            Some(newest) => newest,
            None => {
                self.link_log(directory, scope)?;
                return Ok(newest_manifest(directory)?.is_none());
            }
        };
        self.snapshot = Some(manifest.id);
        self.snapshot_ms = Some(manifest.created_ms);
        self.clock_ms = self
            .clock_ms
            .max(manifest.clock_ms)
            .max(manifest.created_ms);
        if scope.snapshot == Some(manifest.id) {
            self.link_log(directory, scope)?;
            // The server deletes no WAL segments while archiving is on, whatever happens to the
            // snapshot.
            return Ok(true);
        }
        let folder = directory.snapshot(manifest.id);
        for name in file_names {
            let folder = folder
                .file_name()
                .and_then(|name| name.to_str())
                .expect("the name is ASCII");
            let name = format!("snap/{folder}/{name}");
            if !self.add(directory, &name, &name)? {
                return Ok(false);
            }
        }
        self.link_log(directory, scope)?;
        Ok(directory.manifest(manifest.id).exists())
    }

    /// Hard-links the WAL files that are not linked yet.
    fn link_log(&mut self, directory: &DataDir, scope: &Scope) -> Result<(), ToolError> {
        let listed = names(&directory.log())?;
        let linked: BTreeSet<String> = self
            .files
            .iter()
            .map(|source| source.name.clone())
            .collect();
        let plain: BTreeSet<&str> = listed
            .iter()
            .map(|name| {
                if scope.includes_retained {
                    name.trim_end_matches(KEPT)
                } else {
                    name
                }
            })
            .collect();
        for name in plain {
            let name_in = format!("log/{name}");
            let is_known = scope.known.contains(&name_in) || linked.contains(&name_in);
            if (segment_of(name).is_some() || opening_generation(name).is_some()) && !is_known {
                // A missing file was compacted and is not needed, unless it has just been renamed
                // for the archive.
                if !self.add(directory, &name_in, &name_in)? && scope.includes_retained {
                    let retained = kept(Path::new(&name_in));
                    self.add(
                        directory,
                        retained.to_str().expect("the name is ASCII"),
                        &name_in,
                    )?;
                }
            }
        }
        Ok(())
    }

    /// Hard-links `from` as `name`. Returns false if the file does not exist.
    fn add(&mut self, directory: &DataDir, from: &str, name: &str) -> Result<bool, ToolError> {
        let from = directory.root().join(from);
        let path = self.links.join(name);
        let folder = path.parent().expect("a file is in a directory");
        create_private_dir(folder).map_err(ToolError::step(format!(
            "cannot create {}",
            folder.display()
        )))?;
        match fs::hard_link(&from, &path) {
            Ok(()) => {
                let bytes = fs::metadata(&path)
                    .map_err(ToolError::step(format!("cannot stat {}", path.display())))?
                    .len();
                let bytes = linked_segment(name).map_or(bytes, |segment| segment.bytes.into());
                self.files.push(Source {
                    name: name.to_owned(),
                    path,
                    bytes,
                });
                Ok(true)
            }
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
            Err(error) => Err(ToolError::new(format!(
                "cannot link {} to {}: {error}",
                from.display(),
                path.display()
            ))),
        }
    }

    /// Determines the valid length of each segment.
    fn measure(&mut self) -> Result<(), ToolError> {
        let log = self.links.join("log");
        for (id, segments) in streams(&log)? {
            let wal_scan = WalScan {
                log: &log,
                node: self.node,
                id,
                segments: &segments,
                from: None,
                point: None,
                keys: None,
            };
            for (seq, bytes) in read_settled(&wal_scan)? {
                let name = format!("log/{}", segment_name(id, seq));
                let source = self
                    .files
                    .iter_mut()
                    .find(|source| source.name == name)
                    .expect("it was linked under this name");
                source.bytes = bytes;
            }
        }
        Ok(())
    }
}

/// Scans a WAL that may be growing. A half-written frame followed by one that declares it durable
/// looks corrupt, so it retries.
fn read_settled(wal_scan: &WalScan<'_>) -> Result<Vec<(u64, u64)>, ToolError> {
    let mut stream = wal_scan.read()?;
    for _ in 1..TRIES {
        if !matches!(stream.tail, Tail::Damaged { .. }) {
            break;
        }
        thread::sleep(SETTLE);
        stream = wal_scan.read()?;
    }
    Ok(stream.checked(wal_scan.log)?.segments)
}

/// The latest timestamp on disk, or `clock_ms` if that is later.
fn latest_clock(directory: &DataDir, node: NodeId, mut clock_ms: u64) -> Result<u64, ToolError> {
    let log = directory.log();
    for name in names(&log)? {
        if let Some(generation) = opening_generation(&name) {
            let path = directory.opening(generation);
            if let Some(bytes) = read_present(&path)? {
                let manifest = GenerationManifest::read(&bytes)
                    .map_err(|error| ToolError::new(format!("{} {error}", path.display())))?;
                clock_ms = clock_ms.max(manifest.clock_ms);
            }
        }
    }
    let streams = streams(&log)?;
    let newest = streams.keys().map(|stream| stream.generation).max();
    for (id, segments) in streams
        .iter()
        .filter(|(id, _)| Some(id.generation) == newest)
    {
        let wal_scan = WalScan {
            log: &log,
            node,
            id: *id,
            segments,
            from: None,
            point: None,
            keys: None,
        };
        clock_ms = clock_ms.max(wal_scan.latest_clock()?);
    }
    Ok(clock_ms)
}

/// The manifest and file names of the newest complete snapshot.
fn newest_manifest(directory: &DataDir) -> Result<Option<(Manifest, Vec<String>)>, ToolError> {
    let mut ids: Vec<u64> = names(&directory.snapshots())?
        .iter()
        .filter_map(|name| snapshot_id(name))
        .collect();
    ids.sort_unstable();
    for id in ids.into_iter().rev() {
        let path = directory.manifest(id);
        let folder = directory.snapshot(id);
        let Some(bytes) = read_present(&path)? else {
            continue;
        };
        match complete_snapshot(&folder, &bytes)? {
            Some(complete) => return Ok(Some(complete)),
            // The server deletes the manifest first, so this is no compaction in progress.
            None if path.exists() => {
                return Err(ToolError::new(format!(
                    "{} is damaged: a file is missing or has the wrong length; run SAVE, or stop \
                     the server and run `corewheel check`",
                    folder.display()
                )));
            }
            None => {}
        }
    }
    Ok(None)
}

/// Decodes the manifest of the snapshot in `folder`, and names all its files. `None` if one is
/// missing or has the wrong length.
fn complete_snapshot(
    folder: &Path,
    manifest: &[u8],
) -> Result<Option<(Manifest, Vec<String>)>, ToolError> {
    let (manifest, links) = Manifest::read_with_links(manifest)
        .map_err(|error| ToolError::new(format!("{}/{MANIFEST_NAME} {error}", folder.display())))?;
    let segments = links
        .unwrap_or_default()
        .segments
        .into_iter()
        .map(|segment| (segment.name(), segment.bytes.into()..=u64::MAX));
    let files = manifest
        .files
        .iter()
        .map(|&(core, bytes)| (snapshot_file_name(core), bytes..=bytes))
        .chain(segments);
    let names = files.map(|(name, lengths)| {
        lengths
            .contains(&fs::metadata(folder.join(&name)).ok()?.len())
            .then_some(name)
    });
    let names: Option<Vec<String>> = names.chain([Some(MANIFEST_NAME.to_owned())]).collect();
    Ok(names.map(|names| (manifest, names)))
}

/// Reads a small file; `None` if it does not exist.
fn read_present(path: &Path) -> Result<Option<Vec<u8>>, ToolError> {
    match fs::read(path) {
        Ok(bytes) => Ok(Some(bytes)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(ToolError::new(format!(
            "cannot read {}: {error}",
            path.display()
        ))),
    }
}

/// Reads the directory's node ID.
fn read_node(path: &Path) -> Result<NodeId, ToolError> {
    let mut file = File::open(path).map_err(ToolError::step(format!(
        "not a data directory: cannot open {}",
        path.display()
    )))?;
    let mut block = [0; SEGMENT_HEADER_BYTES];
    let count = read_full(&mut file, &mut block)
        .map_err(ToolError::step(format!("cannot read {}", path.display())))?;
    match SegmentHeader::read(&block[..count]) {
        Ok((header, _)) if header.kind == SegmentKind::Node => Ok(header.node),
        Ok(_) => Err(ToolError::new(format!(
            "{} has the wrong file type",
            path.display()
        ))),
        Err(error) => Err(ToolError::new(format!("{} {error}", path.display()))),
    }
}
