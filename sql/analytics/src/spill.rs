//! Runs of batches in the temporary file of a query whose operators exceed their memory.

use std::collections::VecDeque;
use std::io::Cursor;
use std::sync::Arc;

use arrow::ipc::reader::StreamReader;
use arrow::ipc::writer::StreamWriter;
use futures::{StreamExt, stream};
use sql_types::spill_file::{Extent, SpillFile};

use crate::batch::{self, Batch, Batches};
use crate::error::{Failure, Result};

/// The size of the pieces in which rows are written and read.
pub(crate) const BLOCK_BYTES: usize = 32 << 10;

/// A sequence of batches in a spill file. The last ones stay in memory until they fill a block.
pub(crate) struct Run {
    blocks: Blocks,
    pending: Vec<Batch>,
    pending_bytes: usize,
}

/// The unread blocks of a run. Each is freed once it has been read, so the file's size does not
/// depend on how many passes an operator makes over its rows.
struct Blocks {
    file: Arc<SpillFile>,
    extents: VecDeque<Extent>,
}

impl Iterator for Blocks {
    type Item = Result<Batch>;

    fn next(&mut self) -> Option<Self::Item> {
        let extent = self.extents.pop_front()?;
        let block = self.file.read(extent);
        self.file.free(&[extent]);
        Some(block.map_err(Failure::from).and_then(decode))
    }
}

impl Drop for Blocks {
    fn drop(&mut self) {
        self.file.free(self.extents.make_contiguous());
    }
}

fn encode(batch: Batch) -> Result<Vec<u8>> {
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
    Ok(writer.into_inner()?)
}

fn decode(block: Vec<u8>) -> Result<Batch> {
    let batch = StreamReader::try_new(Cursor::new(block), None)?.next();
    let batch = batch.ok_or_else(|| Failure::internal("a spilled block has no batch"))?;
    Ok(batch?.into())
}

impl Run {
    pub(crate) fn new(file: &Arc<SpillFile>) -> Self {
        Self {
            blocks: Blocks {
                file: file.clone(),
                extents: VecDeque::new(),
            },
            pending: Vec::new(),
            pending_bytes: 0,
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.blocks.extents.is_empty() && self.pending.is_empty()
    }

    pub(crate) fn push(&mut self, batch: Batch) -> Result<()> {
        for piece in batch.split(usize::MAX, BLOCK_BYTES) {
            self.pending_bytes += piece.size() + size_of::<Batch>();
            self.pending.push(piece.compact()?);
            if self.pending_bytes >= BLOCK_BYTES {
                let block = encode(Batch::concat(&std::mem::take(&mut self.pending))?)?;
                let extent = self.blocks.file.append(block)?;
                self.blocks.extents.push_back(extent);
                self.pending_bytes = 0;
            }
        }
        Ok(())
    }

    pub(crate) fn read(self) -> Batches {
        let pending = self.pending.into_iter().map(Ok);
        stream::iter(self.blocks.chain(pending)).boxed()
    }
}

#[cfg(test)]
mod tests {
    use futures::TryStreamExt;
    use futures::executor::block_on;
    use sql_types::{Datum, Type};
    use sql_types::{Memory, sqlstate};

    use super::*;

    const TYPES: [Type; 2] = [Type::Int8, Type::Text];

    fn rows() -> Vec<Vec<Datum>> {
        (0..5000)
            .map(|number| vec![Datum::Int(number), format!("a value {number}").into()])
            .collect()
    }

    fn written(limit: usize) -> Result<Run> {
        let mut run = Run::new(&Arc::new(SpillFile::new(&Memory::new(limit))?));
        run.push(Batch::from_rows(&rows(), &TYPES)).map(|()| run)
    }

    #[test]
    fn rows_come_back_in_order() {
        let run = written(1 << 20).unwrap();
        assert!(run.blocks.file.bytes() > 100_000);
        let batches: Vec<_> = block_on(run.read().try_collect()).unwrap();
        assert_eq!(
            Batch::concat(&batches).unwrap().to_rows(&TYPES).unwrap(),
            rows()
        );
    }

    #[test]
    fn copying_a_run_needs_no_more_space_than_one_copy() {
        let mut run = written(250_000).unwrap();
        let file = run.blocks.file.clone();
        for _ in 0..5 {
            let mut batches = std::mem::replace(&mut run, Run::new(&file)).read();
            while let Some(batch) = block_on(batches.try_next()).unwrap() {
                run.push(batch).unwrap();
            }
        }
        assert!(file.written_bytes() > 600_000);
        drop(run);
        assert_eq!(file.bytes(), 0);
    }

    #[test]
    fn the_size_limit_is_an_error() {
        assert_eq!(
            written(50_000).err().unwrap().0.code,
            sqlstate::CONFIGURATION_LIMIT_EXCEEDED
        );
    }
}
