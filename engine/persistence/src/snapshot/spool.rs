//! Keeps the old values that a cut emits for later partitions in a temporary file, until their
//! section is written. In memory, they would grow with all the writes during the snapshot.

use super::output::Output;
use super::writer::Ended;
use crate::codec::Decoder;
use crate::task::{Open, TaskContext};
use netio::{Aligned, FileDone, FileFailure, FileRequest};
use shards::wal::frame_at;
use std::collections::BTreeMap;
use std::ops::Range;
use std::path::PathBuf;

pub(super) struct Spool {
    ctx: TaskContext,
    path: PathBuf,
    output: Output,
    input: Open,
    seed: u32,
    decoder: Decoder,
    /// Where each partition's blocks are.
    blocks: BTreeMap<u16, Vec<Range<u64>>>,
}

impl Spool {
    /// `output` writes the file at `path`, whose blocks have this seed and decoder.
    pub(super) async fn new(
        ctx: &TaskContext,
        path: PathBuf,
        output: Output,
        seed: u32,
        decoder: Decoder,
    ) -> Result<Spool, FileFailure> {
        Ok(Spool {
            ctx: ctx.clone(),
            input: ctx.open(&path, true).await?,
            path,
            output,
            seed,
            decoder,
            blocks: BTreeMap::new(),
        })
    }

    pub(super) async fn put(&mut self, partition: u16, items: Vec<u8>) -> Result<(), FileFailure> {
        let at = self.output.at;
        self.output.items = items;
        self.output.seal().await?;
        self.blocks
            .entry(partition)
            .or_default()
            .push(at..self.output.at);
        Ok(())
    }

    /// Appends one block of a partition's items to `out`. Returns `false` if none is left.
    pub(super) async fn take(&mut self, partition: u16, out: &mut Vec<u8>) -> Result<bool, Ended> {
        let Some(block) = self.blocks.get_mut(&partition).and_then(Vec::pop) else {
            return Ok(false);
        };
        self.output.flush().await?;
        let bytes = (block.end - block.start) as usize;
        let mut buffer = Aligned::with_capacity(bytes);
        buffer.resize(bytes);
        let read = FileRequest::Read {
            file: self.input.file,
            at: block.start,
            buffer,
        };
        let FileDone::Read { buffer } = self.ctx.ask(read).await? else {
            unreachable!("a read completes as one")
        };
        let items = frame_at(&buffer, block.start, self.seed)
            .and_then(|(header, stored)| self.decoder.open(&header, stored).ok())
            .ok_or_else(|| {
                Ended::Failed(format!(
                    "{} is damaged at byte {}",
                    self.path.display(),
                    block.start
                ))
            })?;
        out.extend_from_slice(items);
        Ok(true)
    }

    pub(super) async fn delete(self) -> Result<(), FileFailure> {
        assert!(
            self.blocks.values().all(Vec::is_empty),
            "every section has taken its items"
        );
        self.ctx.unlink(&self.path).await
    }
}
