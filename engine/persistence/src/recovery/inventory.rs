//! Lists the data directory: its node ID, snapshots and WALs.

use super::chunks::{read_front, read_whole};
use super::error::{DamageKind, Loss, RecoveryError};
use super::plan::{History, Missing, RequiredStream};
use crate::data_dir::{DataDir, UNFINISHED, is_log_file};
use crate::snapshot::{Coverage, Unlogged};
use crate::task::TaskContext;
use crate::wal::journal::{JOURNAL_NAME, JournalContents};
use base::fault_injection::{Bug, is_injected};
use netio::file::Listed;
use netio::{FileFailure, FileRequest};
use shards::key::PARTITION_COUNT;
use shards::wal::{
    FeatureLevel, Generation, GenerationManifest, LinkedSegment, Lsn, MANIFEST_NAME, Manifest,
    NodeId, SEGMENT_HEADER_BYTES, SegmentHeader, SegmentKind, StreamId, opening_generation,
    segment_of, snapshot_file_core, snapshot_id,
};
use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;

/// Enough for the line in the `unlogged` file.
const UNLOGGED_READ_BYTES: usize = 64 << 10;

/// The directory's contents, as read by core 0.
pub(crate) struct Inventory {
    /// The directory's node ID.
    pub(crate) node: NodeId,
    /// The new contents of the `node` file, if it is not as this release would write it.
    outdated_node: Option<Vec<u8>>,
    /// The generation that begins with this start.
    pub(crate) generation: Generation,
    /// Snapshots with a valid manifest and all their files, newest first.
    pub(crate) snapshots: Vec<Manifest>,
    /// The number after the largest of any snapshot, usable or not.
    pub(crate) snapshot_next: u64,
    /// A snapshot that cannot be used, and why.
    unusable: Option<RecoveryError>,
    /// The snapshots that an older one and the WAL are not known to replace, each with the error
    /// in its files' list, if there is one.
    irreplaceable: BTreeMap<u64, Option<RecoveryError>>,
    /// Snapshots without a manifest. Deleted once recovery has shown that they are not needed.
    pub(crate) unfinished: Vec<u64>,
    /// The WAL segments and generation manifests.
    pub(crate) history: History,
    /// The sync journal, if a crash left one.
    pub(crate) journal: Option<Arc<JournalContents>>,
}

impl Inventory {
    /// Locks and lists the directory, creates missing parts and deletes incomplete files.
    /// `random_id` is the node ID of a new directory. `level` is the lowest feature level at which
    /// the server may run.
    pub(crate) async fn find(
        ctx: &TaskContext,
        directory: &DataDir,
        random_id: [u8; 16],
        now_ms: u64,
        level: FeatureLevel,
    ) -> Result<Inventory, RecoveryError> {
        ctx.make_directory(directory.root()).await?;
        sync_parent(ctx, directory).await?;
        ctx.change(FileRequest::Lock {
            path: directory.lock(),
        })
        .await
        .map_err(|failure| RecoveryError::locking(directory.root(), failure))?;
        for path in [directory.log(), directory.snapshots()] {
            ctx.make_directory(&path).await?;
        }
        let log = list_own(ctx, &directory.log(), is_log_file).await?;
        let snapshots = list_own(ctx, &directory.snapshots(), |name| {
            snapshot_id(name).is_some()
        })
        .await?;
        // A killed process may have left directory entries unsynced. Make them durable before
        // anything depends on them.
        for path in [
            directory.root().to_owned(),
            directory.log(),
            directory.snapshots(),
        ] {
            ctx.sync_directory(&path).await?;
        }
        let is_new = log.is_empty() && snapshots.is_empty();
        let (node, outdated_node) =
            find_node(ctx, directory, random_id, now_ms, is_new, level).await?;
        let mut inventory = Inventory {
            node,
            outdated_node,
            generation: Generation(1),
            snapshots: Vec::new(),
            snapshot_next: 1,
            unusable: None,
            irreplaceable: BTreeMap::new(),
            unfinished: Vec::new(),
            history: History::default(),
            journal: None,
        };
        for Listed { name, .. } in log {
            if let Some((stream, seq)) = segment_of(&name) {
                inventory
                    .history
                    .streams
                    .entry(stream)
                    .or_default()
                    .push(seq);
            } else if let Some(generation) = opening_generation(&name) {
                let manifest = read_generation_manifest(ctx, directory, node, generation).await?;
                inventory.history.openings.insert(generation, manifest);
            } else if name == JOURNAL_NAME {
                inventory.journal = Some(Arc::new(read_journal(ctx, directory, node).await?));
            }
        }
        inventory
            .history
            .streams
            .values_mut()
            .for_each(|segments| segments.sort_unstable());
        inventory.find_snapshots(ctx, directory, snapshots).await?;
        inventory.generation = inventory.history.generation_next(&inventory.snapshots);
        Ok(inventory)
    }

    /// Rewrites the `node` file in the current format version. This must precede any other file of
    /// that version: an older release then refuses the whole directory, instead of falling back to
    /// an older snapshot or "repairing" the files that it cannot read.
    pub(crate) async fn upgrade_format(
        &self,
        ctx: &TaskContext,
        directory: &DataDir,
    ) -> Result<(), RecoveryError> {
        if let Some(bytes) = &self.outdated_node {
            ctx.write_file(&directory.node(), bytes).await?;
            tracing::info!(
                "{} now has a newer format version; releases that lack it cannot open it",
                directory.root().display()
            );
        }
        Ok(())
    }

    /// Deletes the sync journal, whose frames must be durable in the segments.
    pub(crate) async fn delete_journal(
        &self,
        ctx: &TaskContext,
        directory: &DataDir,
    ) -> Result<(), RecoveryError> {
        if self.journal.is_some() {
            ctx.unlink(&directory.journal()).await?;
            ctx.sync_directory(&directory.log()).await?;
        }
        Ok(())
    }

    /// Whether the directory has no data yet.
    pub(crate) fn is_new(&self) -> bool {
        let History {
            streams, openings, ..
        } = &self.history;
        streams.is_empty()
            && openings.is_empty()
            && self.snapshots.is_empty()
            && self.unfinished.is_empty()
            && self.unusable.is_none()
    }

    async fn find_snapshots(
        &mut self,
        ctx: &TaskContext,
        directory: &DataDir,
        listed: Vec<Listed>,
    ) -> Result<(), RecoveryError> {
        let mut ids: Vec<u64> = listed
            .iter()
            .filter(|entry| entry.is_directory)
            .filter_map(|entry| snapshot_id(&entry.name))
            .collect();
        ids.sort_unstable();
        for id in ids.into_iter().rev() {
            self.snapshot_next = self.snapshot_next.max(id + 1);
            let files = ctx.list(&directory.snapshot(id)).await?;
            let has = |name: &str| files.iter().any(|file| file.name == name);
            if !has(MANIFEST_NAME) {
                self.unfinished.push(id);
                if has(Coverage::Unlogged.file_name()) {
                    let missing = RecoveryError::damaged(
                        directory.root(),
                        directory.manifest(id),
                        0,
                        "the file is missing",
                    );
                    self.irreplaceable.insert(id, Some(missing));
                }
                continue;
            }
            let rejection = match read_manifest(ctx, directory, self.node, id, &files).await {
                Ok(manifest) => {
                    self.snapshots.push(manifest);
                    None
                }
                Err(rejection @ RecoveryError::Damaged(_)) => {
                    tracing::warn!("snapshot {id} cannot be used: {}", rejection.summary());
                    self.unusable.get_or_insert_with(|| rejection.clone());
                    Some(rejection)
                }
                Err(other) => return Err(other),
            };
            if !has(Coverage::Logged.file_name()) && !is_injected(Bug::FallbackLosesUnloggedData) {
                self.irreplaceable.insert(id, rejection);
            }
        }
        Ok(())
    }

    /// The WALs to read on top of the snapshot `base`, in replay order. `snapshot_error` is the
    /// reason why a newer snapshot was rejected, if one was.
    pub(crate) fn needed(
        &self,
        directory: &DataDir,
        base: Option<&Manifest>,
        snapshot_error: Option<RecoveryError>,
    ) -> Result<Vec<RequiredStream>, RecoveryError> {
        // If a snapshot is unusable, the WAL segments it replaced are missing too. Report the
        // snapshot, which is the root cause.
        let manifest_missing = |id: &u64| {
            let why = "the file is missing, and so are the WAL segments that the snapshot replaced";
            RecoveryError::damaged(directory.root(), directory.manifest(*id), 0, why)
        };
        let cause = snapshot_error
            .clone()
            .or_else(|| self.unusable.clone())
            .or_else(|| self.unfinished.first().map(manifest_missing));
        let missing = |needed: Result<RequiredStream, Missing>| match needed {
            Ok(RequiredStream {
                id,
                missing: Some(seq),
                from,
                decided,
                ..
            }) => Err(refuse_missing(
                directory,
                Missing::Segment {
                    id,
                    seq,
                    all: false,
                    from,
                    decided,
                },
            )),
            Ok(needed) => Ok(needed),
            Err(missing) => Err(refuse_missing(directory, missing)),
        };
        let needed = self
            .history
            .needed(base, self.generation)
            .into_iter()
            .map(missing);
        let needed = needed
            .collect::<Result<_, _>>()
            .map_err(|found| cause.unwrap_or(found))?;
        let mut skipped = self
            .irreplaceable
            .range(base.map_or(0, |base| base.id + 1)..);
        match skipped.next_back() {
            None => Ok(needed),
            Some((_, rejection)) => {
                let error = rejection.clone().or(snapshot_error);
                Err(error
                    .expect("a snapshot is skipped for a reason")
                    .with_kind(DamageKind::UnloggedData))
            }
        }
    }

    /// The parts of cross-shard writes that earlier generations dropped.
    pub(crate) fn dropped(&self) -> impl Iterator<Item = (StreamId, u16, u64)> {
        self.history
            .openings
            .values()
            .flat_map(|manifest| &manifest.plan.dropped)
            .copied()
    }

    /// The end LSNs that earlier generations fixed, for WALs that still have files.
    pub(crate) fn ends(&self) -> impl Iterator<Item = (StreamId, Lsn)> {
        self.history
            .streams
            .keys()
            .filter_map(|id| Some((*id, self.history.decided(*id)?)))
    }

    /// The newest timestamp in any generation manifest.
    pub(crate) fn clock_ms(&self) -> u64 {
        self.history
            .openings
            .values()
            .map(|manifest| manifest.clock_ms)
            .max()
            .unwrap_or(0)
    }
}

/// The recovery error for a missing file.
pub(super) fn refuse_missing(directory: &DataDir, missing: Missing) -> RecoveryError {
    let (id, seq, from, decided) = match missing {
        Missing::Opening(generation) => {
            let why = format!(
                "the file is missing, and generation {} cannot be recovered without it",
                generation.0
            );
            return RecoveryError::damaged(directory.root(), directory.opening(generation), 0, why);
        }
        Missing::Segment {
            id,
            seq,
            from,
            decided,
            ..
        } => (id, seq, from, decided),
    };
    let file = directory.segment(id, seq);
    match decided.filter(|end| *end > from) {
        Some(end) => RecoveryError::lost(
            directory.root(),
            file,
            0,
            "the file is missing",
            Loss {
                stream: id,
                from,
                known: Lsn(end.0 - 1),
            },
        ),
        None => RecoveryError::damaged(directory.root(), file, 0, "the file is missing"),
    }
}

/// Makes the data directory's entry in its parent durable.
async fn sync_parent(ctx: &TaskContext, directory: &DataDir) -> Result<(), RecoveryError> {
    match ctx.sync_directory(directory.parent()).await {
        // A process that cannot read the parent did not create the directory either.
        Err(failure) if failure.cause.kind() == io::ErrorKind::PermissionDenied => Ok(()),
        other => Ok(other?),
    }
}

/// Lists the server's own entries in a directory, and deletes the incomplete ones. The directory
/// may also hold the user's files.
async fn list_own(
    ctx: &TaskContext,
    path: &Path,
    is_own: impl Fn(&str) -> bool,
) -> Result<Vec<Listed>, RecoveryError> {
    let mut finished = Vec::new();
    for entry in ctx.list(path).await? {
        if is_own(&entry.name) {
            finished.push(entry);
        } else if !entry.is_directory && entry.name.strip_suffix(UNFINISHED).is_some_and(&is_own) {
            ctx.unlink(&path.join(entry.name)).await?;
        }
    }
    Ok(finished)
}

/// Deletes a snapshot that has no manifest. Unknown files are left in place, along with their
/// directory.
pub(crate) async fn delete_snapshot(
    ctx: &TaskContext,
    directory: &DataDir,
    id: u64,
) -> Result<(), FileFailure> {
    let folder = directory.snapshot(id);
    let files = ctx.list(&folder).await?;
    let is_ours = |name: &str| {
        let finished = name.strip_suffix(UNFINISHED);
        let name = finished.unwrap_or(name);
        finished == Some(MANIFEST_NAME)
            || Coverage::of_file_name(name).is_some()
            || snapshot_file_core(name).is_some()
            || LinkedSegment::of_name(name).is_some()
    };
    for file in files.iter().filter(|file| is_ours(&file.name)) {
        ctx.unlink(&folder.join(&file.name)).await?;
    }
    if files.iter().all(|file| is_ours(&file.name)) {
        ctx.unlink(&folder).await?;
    }
    Ok(())
}

/// Reads or creates the `node` file. Also returns its new contents if it is outdated.
async fn find_node(
    ctx: &TaskContext,
    directory: &DataDir,
    random_id: [u8; 16],
    now_ms: u64,
    is_new: bool,
    level: FeatureLevel,
) -> Result<(NodeId, Option<Vec<u8>>), RecoveryError> {
    let listed = list_own(ctx, directory.root(), |name| directory.is_own_entry(name)).await?;
    let has_node = listed.iter().any(|entry| entry.name == "node");
    if listed
        .iter()
        .any(|entry| directory.root().join(&entry.name) == directory.unlogged())
    {
        // The server writes `node` first. Starting anyway would overwrite the file once a namespace
        // is unlogged.
        if is_new
            && !has_node
            && Unlogged::parse(&read_front(ctx, &directory.unlogged(), UNLOGGED_READ_BYTES).await?)
                .is_none()
        {
            let path = directory.unlogged();
            let reason = format!(
                "{} is not Corewheel's, which needs that name; move it, or choose another --dir",
                path.display()
            );
            return Err(RecoveryError::Machine(reason));
        }
    }
    if listed
        .iter()
        .any(|entry| entry.is_directory && directory.root().join(&entry.name) == directory.spill())
    {
        crate::spill::delete_files(ctx, directory).await?;
    }
    if has_node {
        return read_node(ctx, directory, level).await;
    }
    if !is_new {
        return Err(RecoveryError::damaged(
            directory.root(),
            directory.node(),
            0,
            "the file is missing, but the directory contains data",
        ));
    }
    let header = SegmentHeader {
        kind: SegmentKind::Node,
        node: NodeId(random_id),
        stream: StreamId {
            generation: Generation(0),
            core: 0,
        },
        core_count: 0,
        partitions: 0..0,
        seq: 0,
        created_ms: now_ms,
        align_bytes: SEGMENT_HEADER_BYTES as u32,
        key_number: 0,
        nonce_prefix: 0,
        room_bytes: 0,
    };
    ctx.write_file(&directory.node(), &header.to_bytes_at(level))
        .await?;
    Ok((NodeId(random_id), None))
}

async fn read_node(
    ctx: &TaskContext,
    directory: &DataDir,
    level: FeatureLevel,
) -> Result<(NodeId, Option<Vec<u8>>), RecoveryError> {
    let path = directory.node();
    let bytes = read_front(ctx, &path, SEGMENT_HEADER_BYTES).await?;
    match SegmentHeader::read(&bytes) {
        Ok((header, _)) if header.kind == SegmentKind::Node => {
            let is_current = (level.0..=FeatureLevel::LATEST.0)
                .any(|level| bytes[..] == header.to_bytes_at(FeatureLevel(level)));
            Ok((
                header.node,
                (!is_current).then(|| header.to_bytes_at(level).to_vec()),
            ))
        }
        Ok(_) => Err(RecoveryError::damaged(
            directory.root(),
            path,
            10,
            "wrong file type",
        )),
        Err(error) => Err(RecoveryError::damaged(
            directory.root(),
            path,
            error.place,
            error.why,
        )),
    }
}

async fn read_journal(
    ctx: &TaskContext,
    directory: &DataDir,
    node: NodeId,
) -> Result<JournalContents, RecoveryError> {
    let path = directory.journal();
    let bytes = read_whole(ctx, &path).await?;
    JournalContents::read(&bytes, Some(node))
        .map_err(|error| RecoveryError::damaged(directory.root(), path, error.place, error.why))
}

async fn read_generation_manifest(
    ctx: &TaskContext,
    directory: &DataDir,
    node: NodeId,
    generation: Generation,
) -> Result<GenerationManifest, RecoveryError> {
    let path = directory.opening(generation);
    let bytes = read_whole(ctx, &path).await?;
    match GenerationManifest::read(&bytes) {
        Ok(manifest) if manifest.node != node => Err(RecoveryError::damaged(
            directory.root(),
            path,
            24,
            "it belongs to a different data directory",
        )),
        Ok(manifest) if manifest.generation != generation => Err(RecoveryError::damaged(
            directory.root(),
            path,
            56,
            "it belongs to a different generation",
        )),
        Ok(manifest) => Ok(manifest),
        Err(error) => Err(RecoveryError::damaged(
            directory.root(),
            path,
            error.place,
            error.why,
        )),
    }
}

/// Reads and validates a snapshot manifest, and checks the sizes of the files that it lists.
async fn read_manifest(
    ctx: &TaskContext,
    directory: &DataDir,
    node: NodeId,
    id: u64,
    files: &[Listed],
) -> Result<Manifest, RecoveryError> {
    let path = directory.manifest(id);
    let bytes = read_whole(ctx, &path).await?;
    let manifest = match Manifest::read(&bytes) {
        Ok(manifest) if manifest.node != node => {
            return Err(RecoveryError::damaged(
                directory.root(),
                path,
                24,
                "it belongs to a different data directory",
            ));
        }
        Ok(manifest) if manifest.id != id => {
            return Err(RecoveryError::damaged(
                directory.root(),
                path,
                40,
                "it belongs to a different snapshot",
            ));
        }
        Ok(manifest) => manifest,
        Err(error) => {
            return Err(RecoveryError::damaged(
                directory.root(),
                path,
                error.place,
                error.why,
            ));
        }
    };
    for (core, bytes) in &manifest.files {
        let file = directory.snapshot_file(id, *core);
        let found = files
            .iter()
            .find(|listed| snapshot_file_core(&listed.name) == Some(*core))
            .map(|listed| listed.bytes);
        match found {
            Some(length) if length == *bytes => {}
            Some(length) => {
                let why = format!("it has {length} bytes instead of {bytes}");
                return Err(RecoveryError::damaged(
                    directory.root(),
                    file,
                    length.min(*bytes),
                    why,
                ));
            }
            None => {
                return Err(RecoveryError::damaged(
                    directory.root(),
                    file,
                    0,
                    "the file is missing",
                ));
            }
        }
    }
    if !has_every_partition(&manifest) {
        return Err(RecoveryError::damaged(
            directory.root(),
            path,
            0,
            "it does not list every partition exactly once",
        ));
    }
    Ok(manifest)
}

pub(super) fn has_every_partition(manifest: &Manifest) -> bool {
    let mut partitions: Vec<u16> = manifest
        .sections
        .iter()
        .map(|section| section.partition)
        .collect();
    partitions.sort_unstable();
    partitions.into_iter().eq(0..PARTITION_COUNT)
}
