//! The temporary file of a query whose sorts or joins exceed their memory.
//!
//! It has no name, and is always encrypted with a key that exists only in this process's memory.

use std::fs::File;
use std::io::{self, Cursor};
use std::os::unix::fs::FileExt;
use std::sync::{Arc, Mutex};

use arrow::ipc::reader::StreamReader;
use arrow::ipc::writer::StreamWriter;
use futures::{StreamExt, stream};
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use ring::rand::SystemRandom;
use sql_planner::{Budget, Memory};
use sql_types::{Error, sqlstate};

use crate::batch::{self, Batch, Batches};
use crate::error::{Failure, Result};
use crate::lock;

/// The size of the pieces in which rows are written and read.
pub(crate) const BLOCK_BYTES: usize = 32 << 10;

pub(crate) struct SpillFile {
    file: File,
    key: LessSafeKey,
    /// The length of the file, as a part of the limit on disk space.
    space: Mutex<Budget>,
    limit: usize,
}

/// A sequence of batches in a spill file. The last ones stay in memory until they fill a block.
pub(crate) struct Run {
    file: Arc<SpillFile>,
    /// The offset and length of each block.
    blocks: Vec<(u64, usize)>,
    pending: Vec<Batch>,
    pending_bytes: usize,
}

fn io_failure(error: io::Error) -> Failure {
    let is_full = matches!(
        error.kind(),
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
    );
    let message = format!(
        "could not use a temporary file in {}: {error}",
        std::env::temp_dir().display()
    );
    Error::new(
        if is_full {
            sqlstate::DISK_FULL
        } else {
            sqlstate::IO_ERROR
        },
        message,
    )
    .with_hint("Set TMPDIR for the server.")
    .into()
}

/// No offset is written twice, so it can serve as the nonce.
fn nonce(offset: u64) -> Nonce {
    Nonce::assume_unique_for_key(std::array::from_fn(|index| {
        offset.to_le_bytes().get(index).copied().unwrap_or(0)
    }))
}

impl SpillFile {
    /// `space` counts the bytes of the file.
    pub(crate) fn new(space: &Memory) -> Result<Self> {
        let secret = ring::rand::generate::<[u8; 32]>(&SystemRandom::new())
            .map_err(Failure::internal)?
            .expose();
        let key =
            LessSafeKey::new(UnboundKey::new(&AES_256_GCM, &secret).map_err(Failure::internal)?);
        Ok(Self {
            file: tempfile::tempfile().map_err(io_failure)?,
            key,
            space: Mutex::new(space.budget()),
            limit: space.limit(),
        })
    }

    pub(crate) fn bytes(&self) -> usize {
        lock(&self.space).bytes()
    }

    fn write(&self, batch: Batch) -> Result<(u64, usize)> {
        let batch = Batch {
            arrays: batch
                .arrays
                .iter()
                .map(batch::copy)
                .collect::<Result<_>>()?,
            ..batch
        };
        let schema = batch.schema();
        let mut writer = StreamWriter::try_new(Vec::new(), &schema)?;
        writer.write(&batch.into_record_batch(&schema)?)?;
        let mut block = writer.into_inner()?;
        let offset = self.allocate(block.len() + AES_256_GCM.tag_len())?;
        self.key
            .seal_in_place_append_tag(nonce(offset), Aad::empty(), &mut block)
            .map_err(Failure::internal)?;
        self.file.write_all_at(&block, offset).map_err(io_failure)?;
        Ok((offset, block.len()))
    }

    fn allocate(&self, bytes: usize) -> Result<u64> {
        let mut space = lock(&self.space);
        let offset = space.bytes();
        space.charge_bytes(bytes).map_err(|_| {
            let limit = if offset + bytes > self.limit {
                format!("the limit of {} kB", self.limit >> 10)
            } else {
                "this user's share".into()
            };
            Error::new(
                sqlstate::CONFIGURATION_LIMIT_EXCEEDED,
                format!("temporary file size exceeds {limit}"),
            )
            .with_hint("See temp_file_limit and sql-query-memory-mb.")
        })?;
        Ok(offset as u64)
    }

    fn read(&self, (offset, length): (u64, usize)) -> Result<Batch> {
        let mut block = vec![0; length];
        self.file
            .read_exact_at(&mut block, offset)
            .map_err(io_failure)?;
        let damaged = || Error::new(sqlstate::DATA_CORRUPTED, "a temporary file is damaged");
        let plain = self
            .key
            .open_in_place(nonce(offset), Aad::empty(), &mut block)
            .map_err(|_| damaged())?;
        Ok(StreamReader::try_new(Cursor::new(plain), None)?
            .next()
            .ok_or_else(damaged)??
            .into())
    }
}

impl Run {
    pub(crate) fn new(file: &Arc<SpillFile>) -> Self {
        Self {
            file: file.clone(),
            blocks: Vec::new(),
            pending: Vec::new(),
            pending_bytes: 0,
        }
    }

    pub(crate) fn push(&mut self, batch: Batch) -> Result<()> {
        for piece in batch.split(usize::MAX, BLOCK_BYTES) {
            self.pending_bytes += piece.size() + size_of::<Batch>();
            self.pending.push(piece.compact()?);
            if self.pending_bytes >= BLOCK_BYTES {
                self.blocks.push(
                    self.file
                        .write(Batch::concat(&std::mem::take(&mut self.pending))?)?,
                );
                self.pending_bytes = 0;
            }
        }
        Ok(())
    }

    pub(crate) fn read(self) -> Batches {
        let Self {
            file,
            blocks,
            pending,
            ..
        } = self;
        stream::iter(
            blocks
                .into_iter()
                .map(move |block| file.read(block))
                .chain(pending.into_iter().map(Ok)),
        )
        .boxed()
    }
}

#[cfg(test)]
mod tests {
    use futures::TryStreamExt;
    use futures::executor::block_on;
    use sql_types::internal::{Datum, Type};

    use super::*;

    const TYPES: [Type; 2] = [Type::Int8, Type::Text];

    fn rows() -> Vec<Vec<Datum>> {
        (0..5000)
            .map(|number| {
                vec![
                    Datum::Int(number),
                    format!("a secret value {number}").into(),
                ]
            })
            .collect()
    }

    fn written(limit: usize) -> Result<Run> {
        let mut run = Run::new(&Arc::new(SpillFile::new(&Memory::new(limit))?));
        run.push(Batch::from_rows(&rows(), &TYPES)).map(|()| run)
    }

    #[test]
    fn rows_come_back_in_order_and_the_file_does_not_show_them() {
        let run = written(1 << 20).unwrap();
        let mut contents = vec![0; run.file.bytes()];
        run.file.file.read_exact_at(&mut contents, 0).unwrap();
        assert!(contents.len() > 100_000 && memchr::memmem::find(&contents, b"secret").is_none());
        let batches: Vec<_> = block_on(run.read().try_collect()).unwrap();
        assert_eq!(
            Batch::concat(&batches).unwrap().to_rows(&TYPES).unwrap(),
            rows()
        );
    }

    #[test]
    fn damage_and_the_size_limit_are_errors() {
        let run = written(1 << 20).unwrap();
        run.file.file.write_all_at(&[0; 16], 100).unwrap();
        assert_eq!(
            block_on(run.read().try_next()).err().unwrap().0.code,
            sqlstate::DATA_CORRUPTED
        );
        assert_eq!(
            written(50_000).err().unwrap().0.code,
            sqlstate::CONFIGURATION_LIMIT_EXCEEDED
        );
    }
}
