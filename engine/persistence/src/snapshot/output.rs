//! Writes snapshot items to a file, in compressed and encrypted blocks.

use crate::codec::Encoder;
use crate::task::{Answer, Open, TaskContext};
use config::compression::Compression;
use config::keyring::Keyring;
use netio::{Aligned, FileDone, FileFailure, FileRequest};
use shards::wal::{
    FrameFlags, FrameSpec, Lsn, SEGMENT_HEADER_BYTES, SegmentHeader, frame_bytes, frame_header,
};
use std::collections::VecDeque;

/// Bytes of items after which a block is closed. A single record may be larger. A block is
/// compressed, and later verified, within one iteration, so its size bounds the delay that clients
/// see.
const BLOCK_BYTES_TARGET: usize = 64 * 1024;

/// Maximum block writes in flight. More would only use memory.
const BLOCKS_AHEAD: usize = 8;

/// A buffered writer of snapshot blocks.
pub(super) struct Output {
    ctx: TaskContext,
    open: Open,
    seed: u32,
    seal: Encoder,
    compression: Compression,
    /// The next block's offset and number.
    pub(super) at: u64,
    number: u64,
    pub(super) items: Vec<u8>,
    in_flight: VecDeque<Answer>,
    spare: Vec<Aligned>,
}

impl Output {
    /// Starts a new file with `block`, the encoding of `header`.
    pub(super) async fn create(
        ctx: &TaskContext,
        open: Open,
        header: &SegmentHeader,
        block: &[u8],
        keys: &Keyring,
        compression: Compression,
    ) -> Result<Output, FileFailure> {
        let mut buffer = Aligned::with_capacity(SEGMENT_HEADER_BYTES);
        buffer.extend_from_slice(block);
        ctx.ask(FileRequest::Write {
            file: open.file,
            at: 0,
            buffer,
            sync: false,
        })
        .await?;
        Ok(Output {
            ctx: ctx.clone(),
            open,
            seed: header.seed(),
            seal: Encoder::of(header, keys).expect("the keyring has its newest key"),
            compression,
            at: SEGMENT_HEADER_BYTES as u64,
            number: 0,
            items: Vec::new(),
            in_flight: VecDeque::new(),
            spare: Vec::new(),
        })
    }

    /// Submits the buffered items if they fill a block.
    pub(super) async fn seal_if_full(&mut self) -> Result<(), FileFailure> {
        if self.items.len() >= BLOCK_BYTES_TARGET {
            self.seal().await?;
        }
        Ok(())
    }

    /// Submits the buffered items as one block. Waits while too many writes are in flight.
    pub(super) async fn seal(&mut self) -> Result<(), FileFailure> {
        if self.items.is_empty() {
            return Ok(());
        }
        while self.in_flight.len() >= BLOCKS_AHEAD {
            self.settle().await?;
        }
        let mut spec = FrameSpec {
            at: self.at,
            first_lsn: Lsn(self.number),
            synced_lsn: Lsn(0),
            clock_ms: 0,
            entry_count: 0,
            raw_bytes: self.items.len() as u32,
            flags: FrameFlags::BLOCK,
            key_number: 0,
        };
        let align_bytes = self.open.traits.align_bytes;
        let stored = self.seal.seal(self.compression, &mut spec, &self.items);
        let bytes = frame_bytes(stored.len(), align_bytes);
        let mut buffer = self
            .spare
            .pop()
            .unwrap_or_else(|| Aligned::with_capacity(bytes));
        buffer.clear();
        buffer.extend_from_slice(&frame_header(&spec, stored, self.seed));
        buffer.extend_from_slice(stored);
        buffer.pad_to(align_bytes as usize);
        self.items.clear();
        self.in_flight.push_back(self.ctx.begin(FileRequest::Write {
            file: self.open.file,
            at: self.at,
            buffer,
            sync: false,
        }));
        self.at += bytes as u64;
        self.number += 1;
        Ok(())
    }

    async fn settle(&mut self) -> Result<(), FileFailure> {
        let Some(answer) = self.in_flight.pop_front() else {
            return Ok(());
        };
        match answer.await? {
            FileDone::Wrote { buffer } => self.spare.push(buffer),
            other => unreachable!("unexpected write completion: {other:?}"),
        }
        Ok(())
    }

    /// Writes all items, without a sync.
    pub(super) async fn flush(&mut self) -> Result<(), FileFailure> {
        self.seal().await?;
        while !self.in_flight.is_empty() {
            self.settle().await?;
        }
        Ok(())
    }

    /// Flushes and syncs the file, and returns its length.
    pub(super) async fn finish(mut self) -> Result<u64, FileFailure> {
        self.flush().await?;
        self.ctx
            .ask(FileRequest::Sync {
                file: self.open.file,
            })
            .await?;
        Ok(self.at)
    }
}
