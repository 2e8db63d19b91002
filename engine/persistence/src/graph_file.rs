//! The file in which a core saves the links of its vector graphs, so that a restart need not build
//! them again.
//!
//! It holds derived data: no error in it fails recovery, and backups and replication ignore it. Its
//! header and blocks are those of a snapshot file, with checksums and encryption. The first block
//! is [`FORMAT`] and the last is [`END`]; the caller supplies the others.

use crate::codec::{DecodeError, Decoder, Encoder};
use crate::data_dir::{DataDir, UNFINISHED, graph_file_core, unfinished};
use crate::recovery::{Chunks, NodeIdentity};
use crate::server::Context;
use crate::task::{Outcome, Rest, Task, TaskContext};
use crate::wal::FileOwner;
use config::compression::Compression;
use config::keyring::Keyring;
use netio::{Aligned, FileRequest, Kernel};
use shards::wal::{
    Blocks, FrameFlags, FrameSpec, Lsn, SEGMENT_HEADER_BYTES, SegmentHeader, SegmentKind, StreamId,
    frame_header,
};
use std::cell::RefCell;
use std::collections::VecDeque;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::rc::Rc;

const FORMAT: &[u8] = b"CWGRAPH1";
const END: &[u8] = b"END";
/// Bytes that are verified and decrypted at a time.
const SLICE_BYTES: usize = 32 << 10;

type Ended = Result<(), Box<dyn std::error::Error>>;
/// The blocks on their way between the caller and the task.
type Queue = Rc<RefCell<VecDeque<Vec<u8>>>>;

/// One core's graph file. It runs one operation at a time.
pub struct GraphFile {
    directory: DataDir,
    identity: NodeIdentity,
    queue: Queue,
    task: Option<Task<Ended>>,
    tasks: u64,
}

impl GraphFile {
    pub fn new(directory: DataDir, identity: NodeIdentity) -> GraphFile {
        GraphFile {
            directory,
            identity,
            queue: Queue::default(),
            task: None,
            tasks: 0,
        }
    }

    /// Starts reading. The blocks arrive through [`GraphFile::take_block`]. A missing file has
    /// none.
    pub fn begin_read<K, S>(&mut self, cx: &Context<'_, K, S>) {
        let path = self.directory.graph_file(cx.id.0);
        let expected = self.header(cx);
        let keys = cx.state.settings.keys.clone();
        let queue = self.queue.clone();
        self.start(|ctx| read(ctx, path, expected, keys, queue));
    }

    /// Starts replacing the file with the blocks of [`GraphFile::put_block`].
    pub fn begin_write<K: Kernel, S>(&mut self, cx: &mut Context<'_, K, S>) {
        let directory = self.directory.clone();
        let keys = cx.state.settings.keys.clone();
        let queue = self.queue.clone();
        // The header determines the file's key, so no two files may have the same one.
        let header = SegmentHeader {
            seq: cx.kernel.entropy(),
            key_number: keys.newest().unwrap_or(0),
            ..self.header(cx)
        };
        queue.borrow_mut().push_back(FORMAT.into());
        self.start(|ctx| async move {
            let path = directory.graph_file(header.stream.core);
            let first_unused = header.core_count;
            // A crash may have left it.
            _ = ctx.unlink(&unfinished(&path)).await;
            let written = write(&ctx, &unfinished(&path), header, keys, queue).await;
            if written.is_ok() {
                ctx.ask(FileRequest::Rename {
                    from: unfinished(&path),
                    to: path,
                })
                .await?;
            } else {
                _ = ctx.unlink(&unfinished(&path)).await;
            }
            written.and(remove(&ctx, &directory, first_unused, None).await)
        });
    }

    /// Starts removing the file.
    pub fn begin_remove<K, S>(&mut self, cx: &Context<'_, K, S>) {
        let directory = self.directory.clone();
        let core = cx.id.0;
        let first_unused = cx.placement.core_count();
        self.start(|ctx| async move { remove(&ctx, &directory, first_unused, Some(core)).await });
    }

    fn header<K, S>(&self, cx: &Context<'_, K, S>) -> SegmentHeader {
        SegmentHeader {
            kind: SegmentKind::Snapshot,
            node: self.identity.node,
            stream: StreamId {
                generation: self.identity.generation,
                core: cx.id.0,
            },
            core_count: cx.placement.core_count(),
            partitions: cx.placement.partitions_of(cx.id),
            seq: 0,
            created_ms: cx.now.wall.0,
            align_bytes: SEGMENT_HEADER_BYTES as u32,
            key_number: 0,
            nonce_prefix: 0,
            room_bytes: 0,
        }
    }

    fn start<F: Future<Output = Ended> + 'static>(&mut self, steps: impl FnOnce(TaskContext) -> F) {
        assert!(self.task.is_none(), "the previous operation has ended");
        self.tasks += 1;
        self.task =
            Some(Task::new(FileOwner::Graph, steps).numbered_from((self.tasks % (1 << 24)) << 32));
    }

    /// Passes the next block that was read to `take`, which returns false to see it again later.
    pub fn take_block(&mut self, take: impl FnOnce(&[u8]) -> bool) {
        let mut queue = self.queue.borrow_mut();
        if queue.front().is_some_and(|block| take(block)) {
            queue.pop_front();
        }
    }

    /// Calls `next` if there is capacity for a block. It returns `None` after the last.
    pub fn put_block(&mut self, next: impl FnOnce() -> Option<Vec<u8>>) {
        let mut queue = self.queue.borrow_mut();
        if queue.is_empty() {
            queue.push_back(next().unwrap_or(END.into()));
        }
    }

    /// Delivers a file completion. Those of other tasks are ignored.
    pub fn take_file(&mut self, number: u64, outcome: Outcome) {
        if let Some(task) = &mut self.task {
            task.take(number, outcome);
        }
    }

    /// Whether an operation can continue without waiting for the disk.
    pub fn is_runnable(&self) -> bool {
        self.task
            .as_ref()
            .is_some_and(|task| task.rest() != Rest::Files)
    }

    /// Advances the operation. Returns its result when it ends.
    pub fn poll<K: Kernel, S>(&mut self, cx: &mut Context<'_, K, S>) -> Option<Result<(), String>> {
        let ended = self
            .task
            .as_mut()?
            .step(cx.kernel, &mut cx.state, cx.now.wall.0)?;
        self.task = None;
        self.queue.borrow_mut().clear();
        Some(
            ended.map_err(|why| format!("{}: {why}", self.directory.graph_file(cx.id.0).display())),
        )
    }
}

async fn read(
    ctx: TaskContext,
    path: PathBuf,
    expected: SegmentHeader,
    keys: Keyring,
    queue: Queue,
) -> Ended {
    let mut chunks = match Chunks::open(&ctx, &path, 0, false).await {
        Err(failure) if failure.cause.kind() == ErrorKind::NotFound => return Ok(()),
        opened => opened?,
    };
    let mut chunk = chunks.next().await?.ok_or("the file is empty")?;
    let (header, seed) = SegmentHeader::read(&chunk)?;
    if header.partitions != expected.partitions {
        return Err("it was written with another number of cores".into());
    }
    let mut blocks = Blocks::begin(&header, seed);
    let mut decoder = Decoder::of(&header, &keys).ok_or("its encryption key is missing")?;
    let mut from = SEGMENT_HEADER_BYTES;
    let mut has_format = None;
    let mut has_end = false;
    loop {
        for slice in chunk.get(from..).unwrap_or_default().chunks(SLICE_BYTES) {
            blocks.feed(slice, &mut |header, stored| {
                let block = decoder
                    .open(header, stored)
                    .map_err(DecodeError::into_error)?;
                has_end = block == END;
                queue
                    .borrow_mut()
                    .extend((has_format == Some(true) && !has_end).then(|| block.to_vec()));
                has_format.get_or_insert(block == FORMAT);
                Ok(())
            })?;
            ctx.until(|| queue.borrow().is_empty().then_some(())).await;
        }
        let Some(next) = chunks.next().await? else {
            break;
        };
        chunks.recycle(std::mem::replace(&mut chunk, next));
        from = 0;
    }
    match (has_format, has_end) {
        (Some(false), _) => Err("its format is unknown".into()),
        (_, false) => Err("it is truncated".into()),
        _ => Ok(()),
    }
}

async fn write(
    ctx: &TaskContext,
    path: &Path,
    header: SegmentHeader,
    keys: Keyring,
    queue: Queue,
) -> Ended {
    let open = ctx.create(path, 0).await?;
    let mut encoder = Encoder::of(&header, &keys).expect("the keyring has its newest key");
    let mut buffer = Aligned::with_capacity(SLICE_BYTES);
    buffer.extend_from_slice(&header.to_bytes());
    let mut at = 0;
    for number in 0.. {
        let block = ctx.until(|| queue.borrow_mut().pop_front()).await;
        let mut spec = FrameSpec {
            at: at + buffer.len() as u64,
            first_lsn: Lsn(number),
            synced_lsn: Lsn(0),
            clock_ms: 0,
            entry_count: 0,
            raw_bytes: block.len() as u32,
            flags: FrameFlags::BLOCK,
            key_number: 0,
        };
        let stored = encoder.seal(Compression::None, &mut spec, &block);
        buffer.extend_from_slice(&frame_header(&spec, stored, header.seed()));
        buffer.extend_from_slice(stored);
        buffer.pad_to(header.align_bytes as usize);
        let full = std::mem::replace(&mut buffer, Aligned::with_capacity(SLICE_BYTES));
        let is_last = block == END;
        let end = at + full.len() as u64;
        ctx.ask(FileRequest::Write {
            file: open.file,
            at,
            buffer: full,
            sync: false,
        })
        .await?;
        at = end;
        if is_last {
            break;
        }
    }
    Ok(ctx.change(FileRequest::Sync { file: open.file }).await?)
}

/// Removes the file of `core`, and those that a server with more cores has left.
async fn remove(
    ctx: &TaskContext,
    directory: &DataDir,
    first_unused: u16,
    core: Option<u16>,
) -> Ended {
    for entry in ctx.list(directory.root()).await? {
        let owner = graph_file_core(entry.name.trim_end_matches(UNFINISHED));
        if owner.is_some_and(|owner: u16| owner >= first_unused || Some(owner) == core) {
            match ctx.unlink(&directory.root().join(&entry.name)).await {
                // Another core was quicker.
                Err(failure) if failure.cause.kind() == ErrorKind::NotFound => {}
                unlinked => unlinked?,
            }
        }
    }
    Ok(())
}
