//! `corewheel restore`: rebuilds a data directory from a backup store, up to a time or a WAL entry.
//!
//! Files are copied unchanged. A new generation manifest then ends each WAL at the restore point,
//! so normal recovery ignores later entries.

mod cluster;
mod member;

use super::catalog::{Catalog, FileKind, StoredFile};
use super::dir_store::{LOST_AND_FOUND, sync_folder};
use super::history::{catalogs, choose, files, streams};
use super::object::unpack;
use super::restore_point::{EntryName, Point, Wanted};
use super::store::Store;
use super::wal_reader::{Stream, WalScan, names};
use crate::integrity::read_front;
use crate::progress::Progress;
use crate::{EXIT_FAILED, EXIT_USAGE, complain};
use crate::{ToolError, fork, now_ms};
use base::clock::timestamp;
use clap::Args;
use config::args::read_given_keys;
use config::keyring::Keyring;
use member::Until;
use persistence::codec::Decoder;
use persistence::data_dir::{DataDir, create_private, create_private_dir};
use persistence::recovery::generation_of;
use persistence::timeline::{Counters, Timeline};
use replication::offline::Marker;
use shards::wal::{
    FoundPart, Generation, GenerationManifest, Lsn, MANIFEST_NAME, Manifest, NodeId, PartMode,
    Plan, SegmentHeader, StreamId,
};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// A marker file that exists for the duration of a restore. A directory that has it may be restored
/// into again.
const UNFINISHED: &str = "restoring";

/// Flags of `corewheel restore`.
#[derive(Args, Clone)]
#[command(after_help = EXAMPLES)]
pub struct RestoreOptions {
    /// Backup store: a directory, or an s3://, gs:// or az:// address.
    #[arg(long, value_name = "STORE")]
    from: String,
    /// Data directory to create. It must be empty or absent.
    #[arg(long, value_name = "PATH")]
    dir: PathBuf,
    /// Restore up to this time: 2026-11-21T16:55:12Z, "2026-11-21 17:55 +0100", Unix seconds or
    /// milliseconds, or "5 minutes ago".
    #[arg(long, value_name = "TIME", conflicts_with = "to_lsn")]
    to_time: Option<String>,
    /// Restore up to and including this WAL entry: GENERATION.CORE.LSN.
    #[arg(long, value_name = "ENTRY")]
    to_lsn: Option<String>,
    /// Backup to restore from. Default: the first that covers --to-time, otherwise the newest.
    #[arg(long, value_name = "ID")]
    backup: Option<String>,
    /// Node ID or a prefix of it, if the store holds backups of several data directories. With
    /// --cluster, one of the first group.
    #[arg(long, value_name = "NODE")]
    node: Option<String>,
    /// Restore a sharded cluster, with each group in the subdirectory of its name. --to-time
    /// selects the last restore point by then.
    #[arg(long, conflicts_with = "to_lsn")]
    cluster: bool,
    /// With --cluster, restore only this group, directly into --dir.
    #[arg(long, value_name = "NAME", requires = "cluster")]
    group: Option<String>,
    /// Continue revisions, fencing tokens and job IDs above any issued before. This is the default.
    #[arg(long)]
    raise_counters: bool,
    /// Continue them from the backup. Fencing tokens repeat, and watchers can miss changes.
    #[arg(long, conflicts_with = "raise_counters")]
    keep_counters: bool,
    /// Key file for encrypted backups. COREWHEEL_ENCRYPTION_KEY may hold the keys instead.
    #[arg(long, value_name = "FILE")]
    encryption_key_file: Option<PathBuf>,
}

const EXAMPLES: &str = "Examples:
  corewheel restore --from /mnt/backups --dir /var/lib/corewheel
  corewheel restore --from /mnt/backups --dir /tmp/before --to-time 2026-11-21T16:55:12Z
  corewheel restore --from /mnt/backups --dir /tmp/before --to-lsn 3.0.1742
  corewheel restore --from /mnt/backups --dir /tmp/groups --cluster
  corewheel restore --from /mnt/backups --dir /tmp/groups --cluster --to-time \"1 hour ago\"

Then start a server with --dir set to the restored directory, on any number of cores.";

/// Runs the command.
pub fn run(options: RestoreOptions) -> ExitCode {
    match if options.cluster {
        cluster::restore(&options)
    } else {
        restore(&options)
    } {
        Ok(()) => {
            eprint!(
                "{}",
                fork::consequences(fork::counters(options.keep_counters))
            );
            ExitCode::SUCCESS
        }
        Err(error) => complain(if error.usage { EXIT_USAGE } else { EXIT_FAILED }, &error),
    }
}

fn restore(options: &RestoreOptions) -> Result<(), ToolError> {
    restore_to(options, None)
}

/// `marker` ends the log of one group of a cluster.
fn restore_to(options: &RestoreOptions, marker: Option<&Marker>) -> Result<(), ToolError> {
    let wanted = Wanted::of(options.to_time.as_deref(), options.to_lsn.as_deref())
        .map_err(ToolError::usage)?;
    let keys = read_given_keys(options.encryption_key_file.as_deref())
        .map_err(|unusable| ToolError::usage(unusable.to_string()))?;
    let store = Store::open(&options.from)?;
    let catalogs = catalogs(&store)?;
    if let Some(Ok(manifest)) = options
        .backup
        .as_deref()
        .map(|id| super::cluster::Manifest::read_listed(&store, id))
    {
        let count = manifest.groups.len();
        return Err(ToolError::usage(format!(
            "the backup is of a sharded cluster with {count} groups; add --cluster"
        )));
    }
    if catalogs.is_empty() && !super::cluster::group_names(&store)?.is_empty() {
        return Err(ToolError::usage(
            "the store holds backups of a sharded cluster; add --cluster",
        ));
    }
    let target_of = |base| Target {
        store: &store,
        keys: keys.clone(),
        base,
        files: files(base, &catalogs),
        directory: DataDir::new(&options.dir),
        counters: fork::counters(options.keep_counters),
    };
    let report_member = |base: &Catalog, index: u64| {
        println!("{}", options.dir.display());
        eprintln!(
            "restored backup {} up to log index {index} as a standalone directory; it can start a \
             new replica set",
            base.id
        );
    };
    if let Some(marker) = marker {
        return cluster::restore_to_marker(&catalogs, options.backup.as_deref(), marker, target_of)
            .map(|base| report_member(base, marker.index));
    }
    let base = choose(
        &catalogs,
        options.node.as_deref(),
        options.backup.as_deref(),
        wanted,
    )?;
    let target = target_of(base);
    if base.is_of_member() {
        let until_ms = match wanted {
            Wanted::Everything => u64::MAX,
            Wanted::Time(clock_ms) => clock_ms,
            Wanted::Entry(_) => {
                return Err(ToolError::usage(
                    "--to-lsn does not apply to the backup of a replica set; use --to-time",
                ));
            }
        };
        target.prepare()?;
        report_member(
            base,
            target
                .restore_member(Until::Time(until_ms))
                .map_err(TrialError::into_error)?,
        );
        return Ok(());
    }
    target.prepare()?;
    let point = target.point(wanted)?;
    let picked = target.pick(point)?;
    target.copy(&picked)?;
    let (manifest, count) = target.open(&picked, point)?;
    target.finish(&manifest)?;
    println!("{}", options.dir.display());
    eprintln!(
        "restored to {} from backup {}: {count} WAL entries{}; the next generation is {}",
        timestamp::show(point.clock_ms),
        base.id,
        picked
            .snapshot
            .as_ref()
            .map_or(String::new(), |snapshot| format!(
                " after snapshot {}",
                snapshot.id
            )),
        manifest.generation.0
    );
    Ok(())
}

/// Why a trial restore produced no directory.
pub(super) enum TrialError {
    /// The backup cannot be restored.
    Backup(ToolError),
    /// Scratch space or an encryption key is missing, which says nothing about the backup.
    Environment(ToolError),
}

impl TrialError {
    fn into_error(self) -> ToolError {
        let (TrialError::Backup(error) | TrialError::Environment(error)) = self;
        error
    }
}

/// Restores all of `base`, whose checksums have been verified, into `directory`.
pub(super) fn trial(
    store: &Store,
    base: &Catalog,
    catalogs: &[Catalog],
    keys: &Keyring,
    directory: &DataDir,
) -> Result<(), TrialError> {
    let target = Target {
        store,
        keys: keys.clone(),
        base,
        files: files(base, catalogs),
        directory: directory.clone(),
        counters: Counters::Keep,
    };
    if base.is_of_member() {
        target.prepare().map_err(TrialError::Environment)?;
        return target.restore_member(Until::Time(u64::MAX)).map(drop);
    }
    let point = Point {
        clock_ms: base.clock_ms,
        last: None,
    };
    let picked = target.pick(point).map_err(TrialError::Backup)?;
    target
        .prepare()
        .and_then(|()| target.copy(&picked))
        .map_err(TrialError::Environment)?;
    target
        .check_keys(&picked.files)
        .map_err(TrialError::Environment)?;
    let (manifest, _) = target.open(&picked, point).map_err(TrialError::Backup)?;
    target.finish(&manifest).map_err(TrialError::Environment)
}

/// A restore in progress.
struct Target<'a> {
    store: &'a Store,
    keys: Keyring,
    base: &'a Catalog,
    files: BTreeMap<String, StoredFile>,
    directory: DataDir,
    counters: Counters,
}

/// The files and metadata selected for a restore point.
struct Picked<'a> {
    node: NodeId,
    /// The last generation to restore.
    generation: Generation,
    /// The manifests of the restored generations and of the next one.
    generation_manifests: BTreeMap<Generation, GenerationManifest>,
    snapshot: Option<Manifest>,
    /// The first required LSN and the segments of each WAL.
    streams: BTreeMap<StreamId, (Lsn, Vec<u64>)>,
    files: Vec<&'a StoredFile>,
}

impl Target<'_> {
    /// Creates the directory and removes the remains of an interrupted restore. Fails if it has any
    /// other contents.
    fn prepare(&self) -> Result<(), ToolError> {
        let root = self.directory.root();
        create_private_dir(root)
            .map_err(ToolError::step(format!("cannot create {}", root.display())))?;
        let existing = names(root)?;
        if existing.iter().any(|name| name == UNFINISHED)
            && !existing.iter().any(|name| name == "node")
        {
            for folder in [
                self.directory.log(),
                self.directory.snapshots(),
                root.join(replication::LOG_DIR),
            ] {
                if folder.exists() {
                    fs::remove_dir_all(&folder).map_err(ToolError::step(format!(
                        "cannot delete {}",
                        folder.display()
                    )))?;
                }
            }
        } else if let Some(name) = existing.iter().find(|name| *name != LOST_AND_FOUND) {
            let name = if existing.iter().any(|name| name == "node") {
                "a server's data"
            } else {
                name
            };
            return Err(ToolError::new(format!(
                "{} is not empty: it contains {name}; restore into another directory",
                root.display()
            )));
        }
        let mark = root.join(UNFINISHED);
        create_private(&mark)
            .and_then(|file| file.sync_all())
            .map_err(ToolError::step(format!("cannot create {}", mark.display())))
    }

    /// Resolves the requested restore point.
    fn point(&self, wanted: Wanted) -> Result<Point, ToolError> {
        let reach_ms = self.base.clock_ms;
        match wanted {
            Wanted::Everything => Ok(Point {
                clock_ms: reach_ms,
                last: None,
            }),
            Wanted::Time(clock_ms) if clock_ms > reach_ms => Err(ToolError::new(format!(
                "{} is later than backup {}, which ends at {}",
                timestamp::show(clock_ms),
                self.base.id,
                timestamp::show(reach_ms)
            ))),
            Wanted::Time(clock_ms) => Ok(Point {
                clock_ms,
                last: None,
            }),
            Wanted::Entry(name) => self.point_of(name),
        }
    }

    /// Resolves an entry to a restore point by scanning its WAL for the timestamp.
    fn point_of(&self, name: EntryName) -> Result<Point, ToolError> {
        let EntryName { stream: id, lsn } = name;
        let unknown = || {
            ToolError::new(format!(
                "entry {} of {id} is not in backup {} or an earlier one",
                lsn.0, self.base.id
            ))
        };
        let streams = streams(&self.files);
        let segments = contiguous(streams.get(&id).ok_or_else(unknown)?);
        for seq in &segments {
            self.fetch(
                streams[&id][seq],
                &mut Progress::of_bytes("look", streams[&id][seq].bytes),
            )?;
        }
        let point = Point {
            clock_ms: u64::MAX,
            last: Some(name),
        };
        let log = self.directory.log();
        let wal_scan = WalScan {
            log: &log,
            node: self.node()?,
            id,
            segments: &segments,
            from: None,
            point: Some(point),
            keys: Some(&self.keys),
        };
        let found = wal_scan.read()?.last_clock_ms.ok_or_else(unknown)?;
        if found > self.base.clock_ms {
            return Err(unknown());
        }
        Ok(Point {
            clock_ms: found,
            last: Some(name),
        })
    }

    fn node(&self) -> Result<NodeId, ToolError> {
        let bytes = self.load("node")?;
        let (header, _) = SegmentHeader::read(&bytes)
            .map_err(|error| ToolError::new(format!("node of backup {}: {error}", self.base.id)))?;
        Ok(header.node)
    }

    /// Reads a small file into memory.
    fn load(&self, name: &str) -> Result<Vec<u8>, ToolError> {
        let stored_file = self
            .files
            .get(name)
            .ok_or_else(|| ToolError::new(format!("backup {} has no {name}", self.base.id)))?;
        let mut bytes = Vec::new();
        unpack(
            self.store,
            &self.base.place(stored_file),
            stored_file,
            &mut bytes,
            Path::new("memory"),
            &mut Progress::hidden(),
        )?;
        Ok(bytes)
    }

    /// Selects the files needed for a restore point.
    fn pick(&self, point: Point) -> Result<Picked<'_>, ToolError> {
        let mut generation_manifests = BTreeMap::new();
        for (name, file) in &self.files {
            if let Some(FileKind::Opening(generation)) = file.file_kind() {
                let manifest = GenerationManifest::read(&self.load(name)?)
                    .map_err(|error| ToolError::new(format!("{name} of the backup: {error}")))?;
                generation_manifests.insert(generation, manifest);
            }
        }
        let is_before = |(generation, manifest): &(&Generation, &GenerationManifest)| {
            manifest.clock_ms <= point.clock_ms
                && point
                    .last
                    .is_none_or(|last| **generation <= last.stream.generation)
        };
        let begun_ms = generation_manifests
            .get(&Generation(1))
            .map_or(0, |manifest| manifest.created_ms);
        if point.clock_ms < begun_ms {
            let wanted = timestamp::show(point.clock_ms);
            let begun = timestamp::show(begun_ms);
            return Err(ToolError::new(format!(
                "{wanted} is too early: the data directory was created at {begun}"
            )));
        }
        // Generation manifests up to a snapshot's generation are compacted once no older snapshot
        // is retained.
        let snapshot = self.snapshot(point)?;
        let generations = generation_manifests
            .iter()
            .filter(is_before)
            .map(|(generation, _)| *generation)
            .chain(snapshot.as_ref().map(generation_of));
        let nothing = || {
            ToolError::new(format!(
                "no backup covers {}",
                timestamp::show(point.clock_ms)
            ))
        };
        let generation = generations.max().ok_or_else(nothing)?;
        generation_manifests.retain(|other, _| other.0 <= generation.0 + 1);
        let streams = self.needed(generation, snapshot.as_ref(), &generation_manifests)?;
        let is_needed = |file: &&StoredFile| match file.file_kind() {
            Some(FileKind::Segment(stream, seq)) => streams
                .get(&stream)
                .is_some_and(|(_, segments)| segments.contains(&seq)),
            Some(FileKind::Opening(other)) => other <= generation,
            Some(FileKind::Snapshot(id)) => {
                snapshot.as_ref().is_some_and(|snapshot| snapshot.id == id)
            }
            Some(FileKind::Node | FileKind::RaftSegment(_) | FileKind::InstalledSnapshot)
            | None => false,
        };
        let files = self.files.values().filter(is_needed).collect();
        Ok(Picked {
            node: self.node()?,
            generation,
            generation_manifests,
            snapshot,
            streams,
            files,
        })
    }

    /// The newest snapshot that contains nothing after the restore point.
    fn snapshot(&self, point: Point) -> Result<Option<Manifest>, ToolError> {
        let mut newest: Option<Manifest> = None;
        for name in self
            .files
            .keys()
            .filter(|name| name.starts_with("snap/") && name.ends_with(MANIFEST_NAME))
        {
            let manifest = Manifest::read(&self.load(name)?)
                .map_err(|error| ToolError::new(format!("{name} of the backup: {error}")))?;
            // Any cross-shard command in the snapshot is in the WAL of each participant, with a
            // timestamp no later than the snapshot's.
            let is_before = manifest.clock_ms.max(manifest.created_ms) <= point.clock_ms;
            if is_before && newest.as_ref().is_none_or(|newest| newest.id < manifest.id) {
                newest = Some(manifest);
            }
        }
        Ok(newest)
    }

    /// The WALs needed up to the end of `generation`. Fails if there is a gap.
    fn needed(
        &self,
        generation: Generation,
        snapshot: Option<&Manifest>,
        generation_manifests: &BTreeMap<Generation, GenerationManifest>,
    ) -> Result<BTreeMap<StreamId, (Lsn, Vec<u64>)>, ToolError> {
        let from = |stream: StreamId| first_needed(stream, snapshot);
        let gap = |stream: StreamId| {
            let advice = "no snapshot precedes the restore point; try a later one";
            ToolError::new(format!(
                "the WAL of {stream} was compacted before it was backed up, and {advice}"
            ))
        };
        let mut needed = BTreeMap::new();
        for (stream, segments) in streams(&self.files) {
            if let Some(from) = from(stream).filter(|_| stream.generation <= generation) {
                let segments = contiguous(&segments);
                if from == Lsn(1) && segments[0] != 0 {
                    return Err(gap(stream));
                }
                needed.insert(stream, (from, segments));
            }
        }
        for (stream, end) in generation_manifests
            .values()
            .flat_map(|manifest| &manifest.plan.ends)
        {
            let is_missing = stream.generation <= generation && !needed.contains_key(stream);
            if is_missing && from(*stream).is_some_and(|from| *end > from) {
                return Err(gap(*stream));
            }
        }
        let first = snapshot.map_or(Generation(0), generation_of);
        match (first.0 + 1..=generation.0)
            .map(Generation)
            .find(|generation| !generation_manifests.contains_key(generation))
        {
            Some(missing) => Err(ToolError::new(format!(
                "the manifest of generation {} is not in the backup",
                missing.0
            ))),
            None => Ok(needed),
        }
    }

    fn copy(&self, picked: &Picked<'_>) -> Result<(), ToolError> {
        let mut bar =
            Progress::of_bytes("restore", picked.files.iter().map(|file| file.bytes).sum());
        for folder in [self.directory.log(), self.directory.snapshots()] {
            create_private_dir(&folder).map_err(ToolError::step(format!(
                "cannot create {}",
                folder.display()
            )))?;
        }
        let needed: BTreeSet<&str> = picked.files.iter().map(|file| file.name.as_str()).collect();
        for name in names(&self.directory.log())? {
            if !needed.contains(format!("log/{name}").as_str()) {
                let path = self.directory.log().join(name);
                fs::remove_file(&path)
                    .map_err(ToolError::step(format!("cannot delete {}", path.display())))?;
            }
        }
        for file in &picked.files {
            self.fetch(file, &mut bar)?;
        }
        drop(bar);
        Ok(())
    }

    /// Fails if one of these fetched files is encrypted with a key that was not given.
    fn check_keys(&self, files: &[&StoredFile]) -> Result<(), ToolError> {
        let header = |file: &&StoredFile| {
            SegmentHeader::read(&read_front(&self.directory.root().join(&file.name)).ok()?).ok()
        };
        match files
            .iter()
            .filter_map(header)
            .find(|(header, _)| Decoder::of(header, &self.keys).is_none())
        {
            Some((header, _)) => Err(ToolError::new(format!(
                "it is encrypted with key {}; use --encryption-key-file",
                header.key_number
            ))),
            None => Ok(()),
        }
    }

    /// Copies a file into the directory.
    fn fetch(&self, stored_file: &StoredFile, bar: &mut Progress) -> Result<(), ToolError> {
        let path = self.directory.root().join(&stored_file.name);
        let folder = path.parent().expect("a file is in a directory");
        let to_error = |what: &str| ToolError::step(format!("cannot {what} {}", path.display()));
        create_private_dir(folder).map_err(to_error("create the directory for"))?;
        let mut file = create_private(&path).map_err(to_error("create"))?;
        unpack(
            self.store,
            &self.base.place(stored_file),
            stored_file,
            &mut file,
            &path,
            bar,
        )?;
        file.sync_all().map_err(to_error("sync"))
    }

    /// Scans the copied WALs and decides where they end. Returns the new generation manifest and
    /// the number of entries restored.
    fn open(
        &self,
        picked: &Picked<'_>,
        point: Point,
    ) -> Result<(GenerationManifest, u64), ToolError> {
        let log = self.directory.log();
        let next = picked
            .generation_manifests
            .get(&Generation(picked.generation.0 + 1));
        let mut last = Vec::new();
        let mut starts = Vec::new();
        let mut count = 0;
        let is_segment =
            |file: &&&StoredFile| matches!(file.file_kind(), Some(FileKind::Segment(..)));
        let mut bar = Progress::of_bytes(
            "read",
            picked
                .files
                .iter()
                .filter(is_segment)
                .map(|file| file.bytes)
                .sum(),
        );
        for (id, (from, segments)) in &picked.streams {
            let is_last = id.generation == picked.generation;
            let point = is_last.then_some(point);
            let keys = Some(&self.keys);
            let mut stream = WalScan {
                log: &log,
                node: picked.node,
                id: *id,
                segments,
                from: Some(*from),
                point,
                keys,
            }
            .read()?;
            let later = picked
                .generation_manifests
                .range(Generation(id.generation.0 + 1)..);
            if let Some(end) = later
                .filter_map(|(_, manifest)| manifest.plan.end(*id))
                .next()
            {
                stream.tail = stream.tail.decided(end);
            }
            let stream = stream.checked(&log)?;
            count += stream.count;
            bar.add(stream.segments.iter().map(|(_, bytes)| bytes).sum());
            if is_last {
                starts.push((*id, *from));
                last.push(stream);
            }
        }
        drop(bar);
        let plan = decide(&starts, &last, next);
        if let Some(EntryName { stream, lsn }) = point.last
            && plan.end(stream).is_none_or(|end| end <= lsn)
        {
            let why = "it was discarded after a crash, or belongs to a cross-shard command that \
                finished later";
            return Err(ToolError::new(format!(
                "entry {} of {stream} cannot be the last one: {why}",
                lsn.0
            )));
        }
        if let Some(snapshot) = picked
            .snapshot
            .as_ref()
            .filter(|snapshot| exceeds_plan(snapshot, &plan))
        {
            let why = "contains part of a cross-shard command that finished after the restore \
                point; choose a later one";
            return Err(ToolError::new(format!("snapshot {} {why}", snapshot.id)));
        }
        let manifest = picked.generation_manifests.get(&picked.generation);
        let clock_ms = last
            .iter()
            .map(|stream| stream.clock_ms)
            .chain(manifest.map(|manifest| manifest.clock_ms))
            .max()
            .unwrap_or(0);
        // If the generation manifest was compacted, the snapshot has one file per core.
        let core_count = manifest.map(|manifest| manifest.core_count).or(picked
            .snapshot
            .as_ref()
            .map(|snapshot| snapshot.files.len() as u16));
        let manifest = GenerationManifest {
            node: picked.node,
            generation: Generation(picked.generation.0 + 1),
            core_count: core_count.expect("the generation has a manifest or a snapshot"),
            plan,
            clock_ms: clock_ms.max(
                picked
                    .snapshot
                    .as_ref()
                    .map_or(0, |snapshot| snapshot.clock_ms),
            ),
            created_ms: now_ms(),
        };
        Ok((manifest, count))
    }

    /// Writes the generation manifest, and last the node file, without which a server rejects the
    /// directory.
    fn finish(&self, manifest: &GenerationManifest) -> Result<(), ToolError> {
        self.finish_as(manifest, &self.load("node")?)
    }

    fn finish_as(&self, manifest: &GenerationManifest, node_file: &[u8]) -> Result<(), ToolError> {
        let root = self.directory.root();
        let timeline = Timeline::default()
            .renamed()
            .forked(now_ms().max(self.base.clock_ms), self.counters);
        timeline
            .save(root)
            .map_err(|error| ToolError::new(format!("cannot write {error}")))?;
        let path = self.directory.opening(manifest.generation);
        write(&path, &manifest.to_bytes())?;
        let mut folders: Vec<PathBuf> = vec![self.directory.log(), self.directory.snapshots()];
        folders.extend(
            names(&self.directory.snapshots())?
                .into_iter()
                .map(|name| self.directory.snapshots().join(name)),
        );
        folders.extend([root.to_owned(), self.directory.parent().to_owned()]);
        for folder in &folders {
            sync_folder(folder)
                .map_err(ToolError::step(format!("cannot sync {}", folder.display())))?;
        }
        write(&self.directory.node(), node_file)?;
        let mark = root.join(UNFINISHED);
        sync_folder(root).map_err(ToolError::step(format!("cannot sync {}", root.display())))?;
        fs::remove_file(&mark)
            .map_err(ToolError::step(format!("cannot delete {}", mark.display())))?;
        sync_folder(root).map_err(ToolError::step(format!("cannot sync {}", root.display())))
    }
}

/// The first entry of a WAL that must be replayed after a snapshot, if any.
fn first_needed(stream: StreamId, snapshot: Option<&Manifest>) -> Option<Lsn> {
    let Some(snapshot) = snapshot else {
        return Some(Lsn(1));
    };
    let start = snapshot
        .log_start
        .iter()
        .find(|(other, _)| *other == stream)
        .map(|(_, lsn)| *lsn);
    let starts = snapshot.log_start.iter().map(|(other, _)| other.generation);
    let newest = snapshot
        .sections
        .iter()
        .map(|section| section.as_of.0)
        .chain(starts)
        .max()
        .unwrap_or_default();
    start.or_else(|| (stream.generation > newest).then_some(Lsn(1)))
}

/// Whether a snapshot includes entries that `plan` excludes.
fn exceeds_plan(snapshot: &Manifest, plan: &Plan) -> bool {
    let end = |generation, core| plan.end(StreamId { generation, core });
    snapshot
        .sections
        .iter()
        .any(|section| end(section.as_of.0, section.file).is_some_and(|end| end < section.as_of.1))
}

/// The last run of consecutive segment numbers.
fn contiguous(segments: &BTreeMap<u64, &StoredFile>) -> Vec<u64> {
    let numbers: Vec<u64> = segments.keys().copied().collect();
    let gap = numbers.windows(2).rposition(|pair| pair[1] != pair[0] + 1);
    numbers[gap.map_or(0, |at| at + 1)..].to_vec()
}

/// Decides where the last generation's WALs end: as crash recovery or the next generation would,
/// then cut at the restore point.
fn decide(
    starts: &[(StreamId, Lsn)],
    streams: &[Stream],
    next: Option<&GenerationManifest>,
) -> Plan {
    let parts: Vec<FoundPart> = streams
        .iter()
        .flat_map(|stream| stream.parts.iter().cloned())
        .collect();
    let tails = streams
        .iter()
        .map(|stream| (stream.id, stream.tail.end()))
        .collect();
    let natural = match next {
        Some(manifest) => {
            let is_ours = |(stream, ..): &(StreamId, u16, u64)| {
                streams.iter().any(|other| other.id == *stream)
            };
            Plan {
                ends: tails,
                dropped: manifest
                    .plan
                    .dropped
                    .iter()
                    .filter(|dropped| is_ours(dropped))
                    .copied()
                    .collect(),
            }
        }
        None => Plan::since(starts, tails, &parts),
    };
    // Unlike after a crash, later entries may depend on a command that the restore point splits, so
    // its WALs must end there.
    let counts = |part: &&FoundPart| {
        natural.end(part.stream).is_some_and(|end| part.lsn < end)
            && !natural.drops(part.stream, part.origin, part.number)
    };
    let whole: Vec<FoundPart> = parts
        .iter()
        .filter(counts)
        .cloned()
        .map(|part| FoundPart {
            mode: PartMode::Cut,
            ..part
        })
        .collect();
    let ends = natural
        .ends
        .iter()
        .zip(streams)
        .map(|((id, end), stream)| (*id, stream.end().min(*end)))
        .collect();
    let mut plan = Plan::since(starts, ends, &whole);
    plan.dropped.extend(natural.dropped);
    plan.dropped.sort_unstable();
    plan.dropped.dedup();
    plan
}

/// Writes and fsyncs a file. The caller must sync the directory.
fn write(path: &Path, bytes: &[u8]) -> Result<(), ToolError> {
    let to_error = || ToolError::step(format!("cannot write {}", path.display()));
    let mut file = create_private(path).map_err(to_error())?;
    file.write_all(bytes)
        .and_then(|()| file.sync_all())
        .map_err(to_error())
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::backup::create;
    use crate::tests::{
        Folder, write_generation_manifest, write_node, write_segment, write_snapshot,
    };
    use shards::wal::{opening_name, segment_name};

    pub(crate) const A: StreamId = StreamId {
        generation: Generation(1),
        core: 0,
    };
    pub(crate) const B: StreamId = StreamId {
        generation: Generation(1),
        core: 1,
    };

    /// A test fixture: a data directory, a store and restore targets.
    pub(crate) struct Case {
        pub(crate) folder: Folder,
        count: usize,
    }

    impl Case {
        pub(crate) fn new(name: &str) -> Case {
            let case = Case {
                folder: Folder::new(name),
                count: 0,
            };
            fs::create_dir_all(case.data()).unwrap();
            write_node(&case.data());
            write_generation_manifest(&case.data(), 1, &[], 1);
            case
        }

        pub(crate) fn data(&self) -> PathBuf {
            self.folder.path().join("data")
        }

        pub(crate) fn store(&self) -> String {
            format!("{}/store", self.folder.text())
        }

        fn back_up(&self) {
            create(&self.data(), &self.store(), false).unwrap();
        }

        pub(crate) fn target(&self) -> PathBuf {
            self.folder.path().join(format!("target-{}", self.count))
        }

        /// Restores into a new directory, and returns its new generation manifest.
        pub(crate) fn restore(
            &mut self,
            time: Option<u64>,
            entry: Option<&str>,
        ) -> Result<GenerationManifest, String> {
            self.count += 1;
            let options = RestoreOptions {
                raise_counters: false,
                keep_counters: false,
                from: self.store(),
                dir: self.target(),
                to_time: time.map(|time| time.to_string()),
                to_lsn: entry.map(str::to_owned),
                backup: None,
                node: None,
                cluster: false,
                group: None,
                encryption_key_file: None,
            };
            restore(&options).map_err(|error| error.to_string())?;
            let names = names(&self.target().join("log")).unwrap();
            let newest = names.iter().rfind(|name| name.ends_with(".open")).unwrap();
            Ok(
                GenerationManifest::read(
                    &fs::read(self.target().join("log").join(newest)).unwrap(),
                )
                .unwrap(),
            )
        }
    }

    #[test]
    fn restore_point_cuts_every_wal_without_splitting_a_command() {
        let mut case = Case::new("point");
        // Command 7 has parts at times 30 and 40.
        write_segment(
            &case.data(),
            A,
            0,
            1,
            &[
                (10, false, None),
                (30, false, Some(7)),
                (35, false, None),
                (50, false, None),
            ],
            &[],
        );
        write_segment(
            &case.data(),
            B,
            0,
            1,
            &[(20, false, None), (40, false, Some(7)), (41, false, None)],
            &[],
        );
        case.back_up();
        let mut ends = |time| {
            let manifest = case.restore(time, None).unwrap();
            assert_eq!(
                (manifest.generation, manifest.plan.dropped.len()),
                (Generation(2), 0)
            );
            (
                manifest.plan.end(A).unwrap().0,
                manifest.plan.end(B).unwrap().0,
            )
        };
        assert_eq!(ends(None), (5, 4));
        assert_eq!(
            [10, 20, 30, 39, 40, 49, 50].map(|time| ends(Some(time))),
            [(2, 1), (2, 2), (2, 2), (2, 2), (4, 3), (4, 4), (5, 4)]
        );
        let manifest = case.restore(None, Some("1.1.2")).unwrap();
        assert_eq!(
            (manifest.plan.end(A), manifest.plan.end(B)),
            (Some(Lsn(4)), Some(Lsn(3)))
        );
        assert_eq!(manifest.clock_ms, 40);
        assert!(
            case.restore(None, Some("1.1.4"))
                .unwrap_err()
                .contains("entry 4 of generation 1 core 1 is not in backup")
        );
        assert!(case.restore(None, Some("2.0.1")).is_err());
        assert!(
            case.restore(Some(0), None)
                .unwrap_err()
                .contains("is too early")
        );
    }

    #[test]
    fn only_the_incomplete_command_is_dropped_after_a_crash() {
        let mut case = Case::new("incomplete");
        write_segment(
            &case.data(),
            A,
            0,
            1,
            &[(10, false, Some(7)), (30, false, None)],
            &[],
        );
        write_segment(&case.data(), B, 0, 1, &[(20, false, None)], &[]);
        case.back_up();
        let manifest = case.restore(None, None).unwrap();
        assert_eq!(
            manifest.plan,
            Plan {
                ends: vec![(A, Lsn(3)), (B, Lsn(2))],
                dropped: vec![(A, 0, 7)]
            }
        );
    }

    #[test]
    fn a_point_in_an_older_generation_leaves_out_those_after_it() {
        let mut case = Case::new("generations");
        let later = StreamId {
            generation: Generation(2),
            core: 0,
        };
        write_segment(
            &case.data(),
            A,
            0,
            1,
            &[(10, false, None), (20, false, None), (30, false, None)],
            &[],
        );
        write_generation_manifest(&case.data(), 2, &[(A, Lsn(3))], 20);
        write_segment(&case.data(), later, 0, 1, &[(40, false, None)], &[]);
        case.back_up();
        assert_eq!(
            case.restore(None, None).unwrap().plan.ends,
            [(later, Lsn(2))]
        );
        assert!(
            case.target()
                .join("log")
                .join(opening_name(Generation(2)))
                .exists()
        );
        let manifest = case.restore(Some(15), None).unwrap();
        assert_eq!(
            (manifest.generation, manifest.plan.ends),
            (Generation(2), vec![(A, Lsn(2))])
        );
        assert!(
            !case
                .target()
                .join("log")
                .join(segment_name(later, 0))
                .exists()
        );
        // A later start discarded the third entry, so it cannot be restored.
        assert_eq!(
            case.restore(None, Some("1.0.2")).unwrap().plan.ends,
            [(A, Lsn(3))]
        );
        assert!(case.restore(None, Some("1.0.3")).is_err());
    }

    #[test]
    fn restore_combines_snapshots_and_wal_from_earlier_backups() {
        let mut case = Case::new("snapshot");
        write_segment(
            &case.data(),
            A,
            0,
            1,
            &[(10, false, None), (20, false, None)],
            &[],
        );
        write_segment(&case.data(), A, 1, 3, &[(30, false, None)], &[]);
        write_segment(
            &case.data(),
            B,
            0,
            1,
            &[(10, false, None), (20, false, None), (30, false, None)],
            &[],
        );
        case.back_up();
        fs::remove_file(case.data().join("log").join(segment_name(A, 0))).unwrap();
        write_segment(
            &case.data(),
            A,
            1,
            3,
            &[(30, false, None), (40, false, None)],
            &[],
        );
        write_snapshot(&case.data(), 4, (3, 3), 25);
        case.back_up();
        let manifest = case.restore(None, None).unwrap();
        assert_eq!(manifest.plan.ends, [(A, Lsn(5)), (B, Lsn(4))]);
        assert!(case.target().join("snap/00000004/manifest").exists());
        assert_eq!(
            case.restore(Some(15), None).unwrap().plan.ends,
            [(A, Lsn(2)), (B, Lsn(2))]
        );
        assert_eq!(names(&case.target().join("snap")).unwrap(), [""; 0]);
        // Without the earlier backup, no time before the snapshot can be restored.
        let first = names(&PathBuf::from(case.store()))
            .unwrap()
            .into_iter()
            .find(|name| name.len() == 32)
            .unwrap();
        let folder = PathBuf::from(case.store()).join(first);
        fs::remove_file(
            folder
                .join(&names(&folder).unwrap()[0])
                .join("catalog.json"),
        )
        .unwrap();
        assert!(
            case.restore(Some(15), None)
                .unwrap_err()
                .contains("compacted before it was backed up")
        );
    }

    /// The server took snapshots in its first generation and then restarted. There is no earlier
    /// backup.
    #[test]
    fn restore_does_not_need_manifests_compacted_by_a_snapshot() {
        let mut case = Case::new("decided");
        fs::remove_file(case.data().join("log").join(opening_name(Generation(1)))).unwrap();
        for (id, ends) in [(A, 3), (B, 3)] {
            write_segment(
                &case.data(),
                id,
                1,
                ends,
                &[(30, false, None), (40, false, None)],
                &[],
            );
        }
        write_snapshot(&case.data(), 4, (3, 3), 25);
        write_generation_manifest(&case.data(), 2, &[(A, Lsn(5)), (B, Lsn(5))], 50);
        write_segment(
            &case.data(),
            StreamId {
                generation: Generation(2),
                ..A
            },
            0,
            1,
            &[(60, false, None)],
            &[],
        );
        case.back_up();
        assert_eq!(case.restore(None, None).unwrap().generation, Generation(3));
        let manifest = case.restore(Some(30), None).unwrap();
        assert_eq!(
            (manifest.generation, manifest.plan.ends),
            (Generation(2), vec![(A, Lsn(4)), (B, Lsn(4))])
        );
        assert!(
            case.restore(Some(20), None).is_err(),
            "the snapshot is later than the restore point"
        );
    }

    #[test]
    fn snapshot_with_part_of_a_command_is_rejected() {
        let mut case = Case::new("half");
        // Command 7 is in the first core's snapshot, but reached the second core later.
        write_segment(
            &case.data(),
            A,
            0,
            1,
            &[(10, false, Some(7)), (11, false, None), (40, false, None)],
            &[],
        );
        write_segment(
            &case.data(),
            B,
            0,
            1,
            &[(10, false, None), (30, false, Some(7)), (41, false, None)],
            &[],
        );
        write_snapshot(&case.data(), 4, (1, 3), 25);
        case.back_up();
        assert!(
            case.restore(Some(28), None)
                .unwrap_err()
                .contains("snapshot 4 contains part of a cross-shard command")
        );
        assert_eq!(
            case.restore(Some(30), None).unwrap().plan.ends,
            [(A, Lsn(3)), (B, Lsn(3))]
        );
    }

    #[test]
    fn only_an_empty_directory_is_restored_into() {
        let mut case = Case::new("empty");
        write_segment(&case.data(), A, 0, 1, &[(10, false, None)], &[]);
        case.back_up();
        fs::create_dir(case.folder.path().join("target-1")).unwrap();
        case.restore(None, None).unwrap();
        case.count -= 1;
        assert!(
            case.restore(None, None)
                .unwrap_err()
                .contains("is not empty")
        );
        // An interrupted restore may be retried.
        fs::write(case.target().join(UNFINISHED), b"").unwrap();
        fs::remove_file(case.target().join("node")).unwrap();
        fs::write(case.target().join("log/stray"), b"").unwrap();
        case.count -= 1;
        case.restore(None, None).unwrap();
        assert_eq!(
            names(&case.target()).unwrap(),
            ["corewheel.timeline", "log", "node", "snap"]
        );
    }
}
