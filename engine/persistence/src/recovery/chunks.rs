//! Sequential file reading with read-ahead.

use crate::task::{Answer, Open, TaskContext};
use netio::file::FILE_ALIGN_BYTES;
use netio::{Aligned, FileDone, FileFailure, FileRequest};
use std::collections::VecDeque;
use std::path::Path;

/// The read size: large enough to amortize a request, small enough that several chunks fit in the
/// CPU cache.
const CHUNK_BYTES: usize = 1 << 20;

/// Reads in flight.
const AHEAD: usize = 2;

/// The chunks of a file, in order.
pub(crate) struct Chunks {
    ctx: TaskContext,
    open: Open,
    /// The offset of the next chunk to request.
    next_at: u64,
    in_flight: VecDeque<Answer>,
    spare: Vec<Aligned>,
}

impl Chunks {
    /// Starts reading at `from`, a multiple of 4096. Recovery reads the WAL twice, so it does that
    /// through the page cache.
    pub(crate) async fn open(
        ctx: &TaskContext,
        path: &Path,
        from: u64,
        direct: bool,
    ) -> Result<Chunks, FileFailure> {
        let open = ctx.open(path, direct).await?;
        let mut chunks = Chunks {
            ctx: ctx.clone(),
            open,
            next_at: from,
            in_flight: VecDeque::new(),
            spare: Vec::new(),
        };
        chunks.ask();
        Ok(chunks)
    }

    /// Length of the file.
    pub(crate) fn bytes(&self) -> u64 {
        self.open.traits.bytes
    }

    /// The underlying file.
    pub(crate) fn file(&self) -> &Open {
        &self.open
    }

    fn ask(&mut self) {
        while self.in_flight.len() < AHEAD && self.next_at < self.open.traits.bytes {
            // Most files in a new directory are small, so allocate no more than the rest of the
            // file.
            let left =
                usize::try_from(self.open.traits.bytes - self.next_at).unwrap_or(CHUNK_BYTES);
            let bytes = left.next_multiple_of(FILE_ALIGN_BYTES).min(CHUNK_BYTES);
            let mut buffer = self
                .spare
                .pop()
                .unwrap_or_else(|| Aligned::with_capacity(bytes));
            buffer.resize(bytes);
            self.in_flight.push_back(self.ctx.begin(FileRequest::Read {
                file: self.open.file,
                at: self.next_at,
                buffer,
            }));
            self.next_at += CHUNK_BYTES as u64;
        }
    }

    /// The next chunk; `None` at the end of the file.
    pub(crate) async fn next(&mut self) -> Result<Option<Aligned>, FileFailure> {
        let Some(answer) = self.in_flight.pop_front() else {
            return Ok(None);
        };
        match answer.await? {
            FileDone::Read { buffer } => {
                self.ask();
                Ok(Some(buffer).filter(|buffer| !buffer.is_empty()))
            }
            other => unreachable!("unexpected read completion: {other:?}"),
        }
    }

    /// Returns a chunk's buffer for reuse.
    pub(crate) fn recycle(&mut self, buffer: Aligned) {
        self.spare.push(buffer);
    }
}

/// Reads the first `bytes` of a file, or all of a shorter file.
pub(crate) async fn read_front(
    ctx: &TaskContext,
    path: &Path,
    bytes: usize,
) -> Result<Aligned, FileFailure> {
    let open = ctx.open(path, false).await?;
    let mut buffer = Aligned::with_capacity(bytes);
    buffer.resize(buffer.capacity());
    match ctx
        .ask(FileRequest::Read {
            file: open.file,
            at: 0,
            buffer,
        })
        .await?
    {
        FileDone::Read { buffer } => Ok(buffer),
        other => unreachable!("unexpected read completion: {other:?}"),
    }
}

/// Reads a whole small file.
pub(crate) async fn read_whole(ctx: &TaskContext, path: &Path) -> Result<Vec<u8>, FileFailure> {
    let mut chunks = Chunks::open(ctx, path, 0, false).await?;
    let mut whole = Vec::new();
    while let Some(chunk) = chunks.next().await? {
        whole.extend_from_slice(&chunk);
        chunks.recycle(chunk);
    }
    Ok(whole)
}
