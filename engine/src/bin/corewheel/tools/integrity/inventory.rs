//! Lists and validates a data directory's node file, generation manifests and snapshots, and finds the WALs that recovery needs.

use super::IntegrityError;
use engine::persistence::data_dir::DataDir;
use engine::persistence::keyring::Keyring;
use engine::persistence::recovery::{History, Missing, RequiredStream};
use shards::wal::{
    Generation, GenerationManifest, MANIFEST_NAME, Manifest, NodeId, SEGMENT_HEADER_BYTES, SegmentHeader, SegmentKind, opening_generation,
    segment_of, snapshot_id,
};
use std::fmt;
use std::fs::{self, File, TryLockError};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

/// A damaged or missing file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Fault {
    pub(super) file: PathBuf,
    pub(super) at: u64,
    pub(super) why: String,
}

impl Fault {
    pub(super) fn new(file: PathBuf, at: u64, why: impl Into<String>) -> Fault {
        Fault { file, at, why: why.into() }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.file.is_dir() {
            return write!(f, "{}: {}", self.file.display(), self.why);
        }
        write!(f, "{} is damaged at byte {}: {}", self.file.display(), self.at, self.why)
    }
}

/// The contents of a data directory.
pub(super) struct Inventory {
    pub(super) directory: DataDir,
    /// Decryption keys.
    pub(super) keys: Keyring,
    pub(super) node: Option<NodeId>,
    /// The segments and readable generation manifests.
    pub(super) history: History,
    /// Valid snapshots, newest first.
    pub(super) snapshots: Vec<Manifest>,
    /// Errors in the other snapshots.
    pub(super) snapshot_faults: Vec<Fault>,
    /// Errors that prevent a start regardless of the WAL.
    pub(super) faults: Vec<Fault>,
    /// Held, so that no server starts meanwhile.
    _lock: Option<File>,
}

impl Inventory {
    /// Reads everything but the streams.
    ///
    /// # Errors
    /// If there is nothing to read, or a server uses it.
    pub(super) fn read(root: &Path, keys: Keyring) -> Result<Inventory, IntegrityError> {
        let directory = DataDir::new(root);
        let lock = lock(&directory)?;
        let log = list(&directory.log())?;
        let snapshots = list(&directory.snapshots())?;
        let mut home = Inventory {
            directory,
            keys,
            node: None,
            history: History::default(),
            snapshots: Vec::new(),
            snapshot_faults: Vec::new(),
            faults: Vec::new(),
            _lock: lock,
        };
        if log.is_empty() && snapshots.is_empty() && !home.directory.node().exists() {
            return Err(IntegrityError(format!("{} is not a data directory: it has no node file, WAL or snapshot", root.display())));
        }
        match home.read_node() {
            Ok(node) => home.node = Some(node),
            Err(fault) => home.faults.push(fault),
        }
        for name in &log {
            if let Some((stream, seq)) = segment_of(name) {
                home.history.streams.entry(stream).or_default().push(seq);
            } else if let Some(generation) = opening_generation(name) {
                match home.read_opening(generation) {
                    Ok(opening) => drop(home.history.openings.insert(generation, opening)),
                    Err(fault) => home.faults.push(fault),
                }
            }
        }
        home.history.streams.values_mut().for_each(|segments| segments.sort_unstable());
        let mut ids: Vec<u64> = snapshots.iter().filter_map(|name| snapshot_id(name)).collect();
        ids.sort_unstable_by(|a, b| b.cmp(a));
        for id in ids {
            // Without a manifest it was never finished, and means nothing.
            if list(&home.directory.snapshot(id))?.iter().any(|name| name == MANIFEST_NAME) {
                match super::log_scan::read_snapshot(&home, id) {
                    Ok(manifest) => home.snapshots.push(manifest),
                    Err(fault) => home.snapshot_faults.push(fault),
                }
            }
        }
        Ok(home)
    }

    fn read_node(&self) -> Result<NodeId, Fault> {
        let path = self.directory.node();
        let bytes = read_front(&path).map_err(|error| Fault::new(path.clone(), 0, error.to_string()))?;
        match SegmentHeader::read(&bytes) {
            Ok((header, _)) if header.kind == SegmentKind::Node => Ok(header.node),
            Ok(_) => Err(Fault::new(path, 10, "wrong file type")),
            Err(error) => Err(Fault::new(path, error.place, error.why)),
        }
    }

    fn read_opening(&self, generation: Generation) -> Result<GenerationManifest, Fault> {
        let path = self.directory.opening(generation);
        let bytes = fs::read(&path).map_err(|error| Fault::new(path.clone(), 0, error.to_string()))?;
        match GenerationManifest::read(&bytes) {
            Ok(opening) if self.is_foreign(opening.node) => Err(Fault::new(path, 24, "it belongs to a different data directory")),
            Ok(opening) if opening.generation != generation => Err(Fault::new(path, 56, "it belongs to a different generation")),
            Ok(opening) => Ok(opening),
            Err(error) => Err(Fault::new(path, error.place, error.why)),
        }
    }

    /// Whether this is another directory's node.
    pub(super) fn is_foreign(&self, node: NodeId) -> bool {
        self.node.is_some_and(|own| own != node)
    }

    /// The generation that comes next.
    pub(super) fn generation_next(&self) -> Generation {
        self.history.generation_next(&self.snapshots)
    }

    /// The streams that a server reads with the snapshot `base`, and what makes that impossible.
    pub(super) fn needed(&self, base: Option<&Manifest>) -> (Vec<RequiredStream>, Vec<Fault>) {
        let (mut all, mut faults) = (Vec::new(), Vec::new());
        for needed in self.history.needed(base, self.generation_next()) {
            match needed {
                Ok(needed) => all.push(needed),
                Err(missing) => faults.extend(Some(self.fault_of(missing)).filter(|fault| !self.is_told(fault))),
            }
        }
        (all, faults)
    }

    /// What a server says of a file that is missing.
    pub(super) fn fault_of(&self, missing: Missing) -> Fault {
        match missing {
            Missing::Opening(generation) => {
                let why = format!("the file is missing, and generation {} cannot be recovered without it", generation.0);
                Fault::new(self.directory.opening(generation), 0, why)
            }
            Missing::Segment { id, seq, all: true, .. } => {
                Fault::new(self.directory.segment(id, seq), 0, "every segment of this WAL is missing")
            }
            Missing::Segment { id, seq, .. } => {
                Fault::new(self.directory.segment(id, seq), 0, "the file is missing, and no snapshot covers it")
            }
        }
    }

    /// Whether the same file is known to be at fault: one that cannot be read is missed too.
    fn is_told(&self, fault: &Fault) -> bool {
        self.faults.iter().any(|known| known.file == fault.file)
    }
}

/// As a server does it. Without the file there was never one.
pub(super) fn lock(directory: &DataDir) -> Result<Option<File>, IntegrityError> {
    let file = match File::open(directory.lock()) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(IntegrityError(format!("cannot open {}: {error}", directory.lock().display()))),
    };
    match file.try_lock() {
        Ok(()) => Ok(Some(file)),
        Err(TryLockError::WouldBlock) => Err(IntegrityError(format!("a server is using {}; stop it first", directory.root().display()))),
        Err(TryLockError::Error(error)) => Err(IntegrityError(format!("cannot lock {}: {error}", directory.lock().display()))),
    }
}

/// Names in a folder, in order; none if there is no such folder.
pub(super) fn list(folder: &Path) -> Result<Vec<String>, IntegrityError> {
    let refused = |error: io::Error| IntegrityError(format!("cannot list {}: {error}", folder.display()));
    let entries = match fs::read_dir(folder) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(refused(error)),
    };
    let mut names = Vec::new();
    for entry in entries {
        names.push(entry.map_err(refused)?.file_name().to_string_lossy().into_owned());
    }
    names.sort_unstable();
    Ok(names)
}

/// A file's first block, or as much of it as there is.
pub(crate) fn read_front(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)?.take(SEGMENT_HEADER_BYTES as u64).read_to_end(&mut bytes)?;
    Ok(bytes)
}
