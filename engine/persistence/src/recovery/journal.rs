//! Writes the frames of the sync journal back to the segments that a crash left without them.

use super::chunks::Chunks;
use super::log_scan::Reader;
use crate::data_dir::unfinished;
use netio::file::FILE_ALIGN_BYTES;
use netio::{FileFailure, FileRequest};
use shards::wal::StreamId;
use std::ops::Range;

impl Reader {
    /// Makes a segment contain the journal's frames, which lie in the range `offsets`.
    pub(super) async fn write_back(
        &self,
        id: StreamId,
        seq: u64,
        offsets: Range<u64>,
    ) -> Result<(), FileFailure> {
        if self.lacks_frames(id, seq, offsets).await? {
            self.replace_with_patched_copy(id, seq).await?;
        }
        Ok(())
    }

    async fn lacks_frames(
        &self,
        id: StreamId,
        seq: u64,
        offsets: Range<u64>,
    ) -> Result<bool, FileFailure> {
        let path = self.directory.segment(id, seq);
        let mut at = offsets.start - offsets.start % FILE_ALIGN_BYTES as u64;
        let mut chunks = Chunks::open(&self.ctx, &path, at, false).await?;
        while at < offsets.end
            && let Some(mut chunk) = chunks.next().await?
        {
            if self.journal.patch(id, seq, at, &mut chunk) {
                return Ok(true);
            }
            at += chunk.len() as u64;
            chunks.recycle(chunk);
        }
        Ok(false)
    }

    /// A copy leaves the original whole if this is interrupted, and unchanged for a backup that has
    /// linked it.
    async fn replace_with_patched_copy(&self, id: StreamId, seq: u64) -> Result<(), FileFailure> {
        let path = self.directory.segment(id, seq);
        let mut chunks = Chunks::open(&self.ctx, &path, 0, false).await?;
        let bytes = chunks.bytes();
        let copy = self.ctx.create(&unfinished(&path), 0).await?;
        let file = copy.file;
        let mut next_at = 0;
        while let Some(mut buffer) = chunks.next().await? {
            let at = next_at;
            next_at += buffer.len() as u64;
            self.journal.patch(id, seq, at, &mut buffer);
            // The unused end of the segment becomes a hole.
            if buffer.iter().all(|byte| *byte == 0) {
                chunks.recycle(buffer);
                continue;
            }
            buffer.pad_to(FILE_ALIGN_BYTES);
            let write = FileRequest::Write {
                file,
                at,
                buffer,
                sync: false,
            };
            self.ctx.ask(write).await?;
        }
        // The length tells whether another segment follows.
        self.ctx.ask(FileRequest::Truncate { file, bytes }).await?;
        self.ctx.ask(FileRequest::Sync { file }).await?;
        let rename = FileRequest::Rename {
            from: unfinished(&path),
            to: path,
        };
        self.ctx.ask(rename).await?;
        self.ctx.sync_directory(&self.directory.log()).await
    }
}
