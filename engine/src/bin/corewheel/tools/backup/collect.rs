//! Captures a consistent view of a data directory without the cooperation of a running server.
//!
//! WAL segments are append-only and snapshots are immutable, so hard links protect them from compaction. The cutoff time is no earlier than
//! any timestamp on disk. After a short wait, everything acknowledged before the cutoff has been written. Restore ignores later entries.
//!
//! The archiver calls this repeatedly, with a [`Scope`] that excludes the files it already has.

mod member;

use super::wal_reader::{Question, names, read_full, streams};
use crate::tools::ToolError;
use crate::tools::now_ms;
use engine::persistence::data_dir::{DataDir, KEPT, create_private_dir, kept};
use engine::persistence::snapshot::Unlogged;
use shards::wal::{
    GenerationManifest, MANIFEST_NAME, Manifest, NodeId, SEGMENT_HEADER_BYTES, SegmentHeader, SegmentKind, Tail, opening_generation,
    segment_name, segment_of, snapshot_file_name, snapshot_id,
};
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

/// How long a server may take to write what it has done: several times what it allows itself.
const SETTLE: Duration = Duration::from_millis(50);

/// How often something that changed under our eyes is looked at again.
const TRIES: usize = 5;

/// The second names, in the directory itself: they must be on the same file system.
const LINKS: &str = "backup.tmp";

/// Held while second names exist.
const LOCK: &str = "backup.lock";

/// A consistent view of a data directory, held by hard links until it is dropped.
pub(crate) struct Gathered {
    pub(crate) node: NodeId,
    /// Every entry with a clock up to this one is in it.
    pub(crate) clock_ms: u64,
    pub(crate) files: Vec<Source>,
    /// The newest snapshot, if there is one.
    pub(crate) snapshot: Option<u64>,
    /// When that snapshot was started.
    pub(crate) snapshot_ms: Option<u64>,
    /// Set if some of the server's writes bypass the WAL.
    pub(crate) unlogged: Option<Unlogged>,
    links: PathBuf,
    _lock: File,
}

/// Selects the files to capture.
#[derive(Clone, Debug, Default)]
pub(crate) struct Scope {
    /// Include obsolete segments retained for the archive.
    pub(crate) kept: bool,
    /// Files to omit, by relative path. Omitted segments must be a prefix of their WAL.
    pub(crate) known: BTreeSet<String>,
    /// The snapshot that is known.
    pub(crate) snapshot: Option<u64>,
}

/// A captured file and its valid length.
pub(crate) struct Source {
    /// Its path in the directory.
    pub(crate) name: String,
    pub(crate) path: PathBuf,
    pub(crate) bytes: u64,
}

impl Drop for Gathered {
    fn drop(&mut self) {
        // Whatever stays is removed by the next one.
        let _ = fs::remove_dir_all(&self.links);
    }
}

impl Gathered {
    /// Takes the state of a directory.
    pub(crate) fn of(root: &Path, scope: &Scope) -> Result<Gathered, ToolError> {
        let directory = DataDir::new(root);
        let node = read_node(&directory.node())?;
        let lock = super::dir_store::lock(&root.join(LOCK), "another backup of this directory is in progress")?;
        let links = root.join(LINKS);
        let unlogged = read_present(&directory.unlogged())?.and_then(|bytes| Unlogged::parse(&bytes));
        // With the WAL off, an unchanged directory does not mean unchanged data.
        let wal_off_ms = unlogged.as_ref().filter(|unlogged| !unlogged.policy.logs()).map(|unlogged| unlogged.since_ms);
        let mut gathered =
            Gathered { node, clock_ms: 0, files: Vec::new(), snapshot: None, snapshot_ms: None, unlogged, links, _lock: lock };
        for _ in 0..TRIES {
            gathered.clear()?;
            if replication::offline::is_member(root) {
                if gathered.link_member(&directory, scope)? {
                    return Ok(gathered);
                }
                continue;
            }
            let settled_ms = latest_clock(&directory, node, wal_off_ms.unwrap_or_else(now_ms))?;
            gathered.clock_ms = settled_ms;
            thread::sleep(SETTLE);
            if gathered.link(&directory, scope)? {
                // A snapshot that was finished since then moves the moment, and the log has to come up to it.
                if gathered.clock_ms > settled_ms {
                    thread::sleep(SETTLE);
                    gathered.link_log(&directory, scope)?;
                }
                gathered.measure()?;
                return Ok(gathered);
            }
        }
        Err(ToolError::new(format!("the snapshots in {} are replaced faster than they can be linked", directory.snapshots().display())))
    }

    fn clear(&mut self) -> Result<(), ToolError> {
        self.files.clear();
        match fs::remove_dir_all(&self.links) {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                Err(ToolError::new(format!("cannot delete {}: {error}", self.links.display())))
            }
            _ => Ok(()),
        }
    }

    /// Gives a second name to the newest snapshot and to the log. Whether the snapshot is still one afterwards: then no file that
    /// goes with it was deleted meanwhile.
    fn link(&mut self, directory: &DataDir, scope: &Scope) -> Result<bool, ToolError> {
        self.add(directory, "node", "node")?;
        let manifest = match newest_manifest(directory)? {
            Some(manifest) => manifest,
            None => {
                self.link_log(directory, scope)?;
                return Ok(newest_manifest(directory)?.is_none());
            }
        };
        (self.snapshot, self.snapshot_ms) = (Some(manifest.id), Some(manifest.created_ms));
        self.clock_ms = self.clock_ms.max(manifest.clock_ms).max(manifest.created_ms);
        if scope.snapshot == Some(manifest.id) {
            self.link_log(directory, scope)?;
            // Nothing of the log is deleted under an archive's eyes, whatever becomes of the snapshot.
            return Ok(true);
        }
        let folder = directory.snapshot(manifest.id);
        let file_names = manifest.files.iter().map(|(core, _)| snapshot_file_name(*core)).chain([MANIFEST_NAME.to_owned()]);
        for name in file_names {
            let folder = folder.file_name().and_then(|name| name.to_str()).expect("made of digits");
            let name = format!("snap/{folder}/{name}");
            if !self.add(directory, &name, &name)? {
                return Ok(false);
            }
        }
        self.link_log(directory, scope)?;
        Ok(directory.manifest(manifest.id).exists())
    }

    /// Gives second names to those files of the log that have none yet.
    fn link_log(&mut self, directory: &DataDir, scope: &Scope) -> Result<(), ToolError> {
        let listed = names(&directory.log())?;
        let linked: BTreeSet<String> = self.files.iter().map(|source| source.name.clone()).collect();
        let plain: BTreeSet<&str> = listed.iter().map(|name| if scope.kept { name.trim_end_matches(KEPT) } else { name }).collect();
        for name in plain {
            let name_in = format!("log/{name}");
            let is_known = scope.known.contains(&name_in) || linked.contains(&name_in);
            if (segment_of(name).is_some() || opening_generation(name).is_some()) && !is_known {
                // One that is gone was compacted: nothing that is there needs it, unless it was left for the archive just now.
                if !self.add(directory, &name_in, &name_in)? && scope.kept {
                    let waits = kept(Path::new(&name_in));
                    self.add(directory, waits.to_str().expect("made of digits"), &name_in)?;
                }
            }
        }
        Ok(())
    }

    /// Gives the file `from` a second name, under which it is `name`. Whether it was there.
    fn add(&mut self, directory: &DataDir, from: &str, name: &str) -> Result<bool, ToolError> {
        let (from, path) = (directory.root().join(from), self.links.join(name));
        let folder = path.parent().expect("a file is in a directory");
        create_private_dir(folder).map_err(ToolError::step(format!("cannot create {}", folder.display())))?;
        match fs::hard_link(&from, &path) {
            Ok(()) => {
                let bytes = fs::metadata(&path).map_err(ToolError::step(format!("cannot stat {}", path.display())))?.len();
                self.files.push(Source { name: name.to_owned(), path, bytes });
                Ok(true)
            }
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
            Err(error) => Err(ToolError::new(format!("cannot link {} to {}: {error}", from.display(), path.display()))),
        }
    }

    /// Finds out how much of each segment means something.
    fn measure(&mut self) -> Result<(), ToolError> {
        let log = self.links.join("log");
        for (id, segments) in streams(&log)? {
            let question = Question { log: &log, node: self.node, id, segments: &segments, from: None, point: None, keys: None };
            for (seq, bytes) in read_settled(&question)? {
                let name = format!("log/{}", segment_name(id, seq));
                let source = self.files.iter_mut().find(|source| source.name == name).expect("it was linked under this name");
                source.bytes = bytes;
            }
        }
        Ok(())
    }
}

/// Reads a stream that may be growing. A frame that was seen half, before one that says it is durable, looks like damage, once.
fn read_settled(question: &Question<'_>) -> Result<Vec<(u64, u64)>, ToolError> {
    let mut stream = question.read()?;
    for _ in 1..TRIES {
        if !matches!(stream.tail, Tail::Damaged { .. }) {
            break;
        }
        thread::sleep(SETTLE);
        stream = question.read()?;
    }
    Ok(stream.checked(question.log)?.segments)
}

/// The latest timestamp on disk, or `clock_ms` if that is later.
fn latest_clock(directory: &DataDir, node: NodeId, mut clock_ms: u64) -> Result<u64, ToolError> {
    let log = directory.log();
    for name in names(&log)? {
        if let Some(generation) = opening_generation(&name) {
            let path = directory.opening(generation);
            if let Some(bytes) = read_present(&path)? {
                let opening = GenerationManifest::read(&bytes).map_err(|error| ToolError::new(format!("{} {error}", path.display())))?;
                clock_ms = clock_ms.max(opening.clock_ms);
            }
        }
    }
    let streams = streams(&log)?;
    let newest = streams.keys().map(|stream| stream.generation).max();
    for (id, segments) in streams.iter().filter(|(id, _)| Some(id.generation) == newest) {
        let question = Question { log: &log, node, id: *id, segments, from: None, point: None, keys: None };
        clock_ms = clock_ms.max(question.latest_clock()?);
    }
    Ok(clock_ms)
}

/// The manifest of the newest snapshot that is whole.
fn newest_manifest(directory: &DataDir) -> Result<Option<Manifest>, ToolError> {
    let mut ids: Vec<u64> = names(&directory.snapshots())?.iter().filter_map(|name| snapshot_id(name)).collect();
    ids.sort_unstable();
    for id in ids.into_iter().rev() {
        let path = directory.manifest(id);
        let Some(bytes) = read_present(&path)? else { continue };
        let manifest = Manifest::read(&bytes).map_err(|error| ToolError::new(format!("{} {error}", path.display())))?;
        let is_whole = |(core, bytes): &(u16, u64)| fs::metadata(directory.snapshot_file(id, *core)).is_ok_and(|data| data.len() == *bytes);
        if manifest.files.iter().all(is_whole) {
            return Ok(Some(manifest));
        }
    }
    Ok(None)
}

/// A small file, whole; `None` if it is not there.
fn read_present(path: &Path) -> Result<Option<Vec<u8>>, ToolError> {
    match fs::read(path) {
        Ok(bytes) => Ok(Some(bytes)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(ToolError::new(format!("cannot read {}: {error}", path.display()))),
    }
}

/// Whose directory it is.
fn read_node(path: &Path) -> Result<NodeId, ToolError> {
    let mut file = File::open(path).map_err(ToolError::step(format!("not a data directory: cannot open {}", path.display())))?;
    let mut block = [0; SEGMENT_HEADER_BYTES];
    let count = read_full(&mut file, &mut block).map_err(ToolError::step(format!("cannot read {}", path.display())))?;
    match SegmentHeader::read(&block[..count]) {
        Ok((header, _)) if header.kind == SegmentKind::Node => Ok(header.node),
        Ok(_) => Err(ToolError::new(format!("{} has the wrong file type", path.display()))),
        Err(error) => Err(ToolError::new(format!("{} {error}", path.display()))),
    }
}
