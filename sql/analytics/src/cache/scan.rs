//! One pass over a table, which returns the cached chunks and reads the gaps between them.

use std::borrow::Cow;
use std::sync::Arc;

use bytes::Bytes;
use sql_executor::{Context, StoredRows};
use sql_planner::metadata::Table;
use sql_storage::{KeyRange, ScanOptions};

use super::decode::Decoder;
use super::{CHUNK_ROWS, Chunk, ColumnCache, Entry, Key, key};
use crate::batch::{self, Batch, Batches, Sink, produce};
use crate::error::Result;

/// A last page with fewer rows joins the chunk before it.
const SMALL_PAGE_ROWS: usize = 256;

impl ColumnCache {
    /// The columns at these ascending positions, for all rows of a table in key order.
    pub(crate) fn scan(
        self: &Arc<Self>,
        context: &Arc<Context>,
        table: &Arc<Table>,
        positions: Vec<usize>,
        is_enabled: bool,
    ) -> Batches {
        let cache = self.clone();
        let context = context.clone();
        let table = table.clone();
        produce(move |sink| async move {
            let stored = context.stored_rows(&table);
            let key = (is_enabled && stored.is_committed).then(|| key(&context, &table));
            let mut entry = cache.entry_for(key, &stored, &table, &positions);
            if key.is_some() {
                let (version, changed) = stored
                    .transaction
                    .changed_keys(&stored.range, entry.version)
                    .await?;
                entry.advance(version, changed);
            }
            let layout: Vec<_> = entry.columns.keys().copied().collect();
            let projection = positions
                .iter()
                .map(|position| layout.partition_point(|cached| cached < position))
                .collect();
            let decoder = Decoder::new(&context, &table, &layout);
            let mut scan = Scan {
                cache: key.map(|key| (&*cache, key)),
                context: &context,
                table: &table,
                layout,
                has_large_values: false,
                stored,
                sink,
                entry,
                decoder,
                projection,
            };
            scan.run().await?;
            // Scans of other columns would fetch these too, for every chunk that the cache lacks.
            let is_costly_to_extend = scan.has_large_values && scan.cache.is_none();
            if let Some(key) = key.filter(|_| !is_costly_to_extend) {
                cache.publish(key, scan.entry);
            }
            Ok(())
        })
    }
}

struct Scan<'a> {
    /// `None` if new chunks are not kept.
    cache: Option<(&'a ColumnCache, Key)>,
    context: &'a Context,
    table: &'a Table,
    /// The positions of the entry's columns in the table.
    layout: Vec<usize>,
    /// Whether it has read any in those columns.
    has_large_values: bool,
    stored: StoredRows,
    sink: Sink,
    entry: Entry,
    decoder: Decoder,
    /// The positions of the requested columns among the entry's.
    projection: Vec<usize>,
}

impl Scan<'_> {
    async fn run(&mut self) -> Result<()> {
        let mut start = self.stored.range.start.clone();
        for chunk in std::mem::take(&mut self.entry.chunks) {
            self.read(KeyRange {
                start,
                end: chunk.range.start.clone(),
            })
            .await?;
            self.stored.transaction.count_reads(chunk.batch.rows);
            self.send(&chunk.batch).await;
            start = chunk.range.end.clone();
            self.entry.chunks.push(chunk);
        }
        self.read(KeyRange {
            start,
            end: self.stored.range.end.clone(),
        })
        .await
    }

    async fn send(&mut self, batch: &Batch) {
        self.entry.rows += batch.rows;
        self.sink
            .send(batch.project(self.projection.iter().copied()))
            .await;
    }

    /// Reads a gap from the engine.
    async fn read(&mut self, mut range: KeyRange) -> Result<()> {
        if range.start >= range.end {
            return Ok(());
        }
        let mut pages = self
            .stored
            .transaction
            .scan(range.clone(), ScanOptions::default());
        while let Some(page) = pages.next_packed_page().await? {
            self.context.check_interrupt()?;
            let page: Vec<_> = page.rows().collect();
            for rows in StoredRows::batches(&page) {
                if (self.decoder.rows >= CHUNK_ROWS && rows.len() >= SMALL_PAGE_ROWS)
                    || self.decoder.bytes >= batch::MAX_BYTES
                {
                    let end = Bytes::copy_from_slice(rows[0].0);
                    self.finish_chunk(KeyRange {
                        start: std::mem::replace(&mut range.start, end.clone()),
                        end,
                    })
                    .await;
                }
                self.decode(rows).await?;
            }
        }
        self.finish_chunk(range).await;
        Ok(())
    }

    async fn decode(&mut self, rows: &[(&[u8], &[u8])]) -> Result<()> {
        let wanted = |position: usize| self.layout.contains(&position);
        let expanded = self.context.plain_rows(self.table, rows, &wanted);
        for (key, value) in expanded.await? {
            self.has_large_values |= matches!(value, Cow::Owned(_));
            self.decoder.push(key, &value)?;
        }
        Ok(())
    }

    async fn finish_chunk(&mut self, range: KeyRange) {
        let batch = self.decoder.finish();
        self.send(&batch).await;
        let Some((cache, key)) = self.cache else {
            return;
        };
        let bytes = size_of::<Chunk>()
            + range.end.len()
            + batch
                .arrays
                .iter()
                .map(|array| array.get_array_memory_size())
                .sum::<usize>();
        match cache.reserve(key, &self.entry.owner, bytes, self.context) {
            Some(budget) => self.entry.chunks.push(Arc::new(Chunk {
                range,
                batch,
                budget,
            })),
            None => self.cache = None,
        }
    }
}
