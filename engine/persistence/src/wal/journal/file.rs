//! The owner's side of the journal: creates the file, and appends batches to it.

use crate::data_dir::unfinished;
use crate::task::TaskContext;
use netio::{Aligned, FileFailure, FileId, FileRequest};
use shards::wal::{
    FrameFlags, FrameSpec, Lsn, SEGMENT_HEADER_BYTES, SegmentHeader, frame_bytes, frame_header,
};
use std::path::Path;

/// A journal that is durable under its name, and open for writing.
pub(super) struct JournalFile {
    pub(super) file: FileId,
    header: SegmentHeader,
    /// The offset of the next batch.
    at: u64,
}

impl JournalFile {
    /// Creates the file with `header.room_bytes` preallocated. A failure leaves no temporary file.
    pub(super) async fn create(
        ctx: &TaskContext,
        path: &Path,
        header: SegmentHeader,
    ) -> Result<JournalFile, FileFailure> {
        let created = JournalFile::create_and_name(ctx, path, header).await;
        if created.is_err() {
            // It may not exist, or have its final name already.
            _ = ctx.unlink(&unfinished(path)).await;
        }
        created
    }

    async fn create_and_name(
        ctx: &TaskContext,
        path: &Path,
        mut header: SegmentHeader,
    ) -> Result<JournalFile, FileFailure> {
        let open = ctx.create(&unfinished(path), header.room_bytes).await?;
        let file = open.file;
        header.align_bytes = open.traits.align_bytes;
        let mut buffer = Aligned::with_capacity(SEGMENT_HEADER_BYTES);
        buffer.extend_from_slice(&header.to_bytes());
        ctx.ask(FileRequest::Write {
            file,
            at: 0,
            buffer,
            sync: true,
        })
        .await?;
        ctx.ask(FileRequest::Rename {
            from: unfinished(path),
            to: path.to_owned(),
        })
        .await?;
        ctx.sync_directory(path.parent().expect("a file is in a directory"))
            .await?;
        open.release();
        Ok(JournalFile {
            file,
            header,
            at: SEGMENT_HEADER_BYTES as u64,
        })
    }

    /// The request that appends a batch and syncs it.
    pub(super) fn append(&mut self, number: u64, clock_ms: u64, records: &[u8]) -> FileRequest {
        let at = self.at;
        let buffer = encode_batch(&self.header, at, number, clock_ms, records);
        self.at += buffer.len() as u64;
        FileRequest::Write {
            file: self.file,
            at,
            buffer,
            sync: true,
        }
    }
}

/// The padded block for offset `at`. Its frames are already compressed and encrypted.
pub(super) fn encode_batch(
    header: &SegmentHeader,
    at: u64,
    number: u64,
    clock_ms: u64,
    records: &[u8],
) -> Aligned {
    let spec = FrameSpec {
        at,
        first_lsn: Lsn(number),
        synced_lsn: Lsn(0),
        clock_ms,
        entry_count: 0,
        raw_bytes: records.len() as u32,
        flags: FrameFlags::BLOCK,
        key_number: 0,
    };
    let mut buffer = Aligned::with_capacity(frame_bytes(records.len(), header.align_bytes));
    buffer.extend_from_slice(&frame_header(&spec, records, header.seed()));
    buffer.extend_from_slice(records);
    buffer.pad_to(header.align_bytes as usize);
    buffer
}
