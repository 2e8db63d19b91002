//! Writes the [large values](crate::foundation::layout::large) of a row, and deletes those of its
//! old version that it no longer has.

use bytes::Bytes;
use sql_planner::metadata::Table;
use sql_storage::{Database, Isolation, View};
use sql_types::{Datum, Error, Result, codec};

use crate::evaluation::Context;
use crate::evaluation::large_values::{OldState, OldValue};
use crate::foundation::layout::large::{
    self, CHUNK_BYTES, INLINE_BYTES_MAX, LargeValue, Location, PLAIN_BYTES_MAX,
};
use crate::foundation::layout::{self, LATEST_FORMAT};
use crate::foundation::offload::leave_io_thread;
use crate::foundation::short::SHORT_READ_BYTES;

/// The encoded values of one row. In text form, which doubles a `bytea`, it still fits a message.
const ROW_BYTES_MAX: usize = 1000 << 20;
/// Once a row has this size, its further values leave it unless they are tiny. Any number of
/// columns then fits the store's limit.
const CROWDED_ROW_BYTES: usize = 512 << 10;
const TINY_BYTES_MAX: usize = 64;

/// The old version of a row.
#[derive(Default)]
pub(super) struct Replaced<'a> {
    pub(super) row: &'a [Datum],
    pub(super) values: Vec<OldValue>,
}

/// The stored form of a row, given its plain encoding. It takes over the unchanged values of `old`.
pub(super) async fn store_row(
    context: &Context,
    table: &Table,
    encoded: &[u8],
    old: &mut Replaced<'_>,
) -> Result<Bytes> {
    if encoded.len() > SHORT_READ_BYTES {
        leave_io_thread().await;
    }
    let mut values = Vec::new();
    let mut plain = Vec::new();
    let mut rest = encoded;
    for position in 0..table.columns.len() {
        let start = rest;
        codec::skip_value(&mut rest)?;
        let bytes = &start[..start.len() - rest.len()];
        let inline_bytes: usize = values.iter().map(LargeValue::inline_bytes).sum();
        let is_crowded = plain.len() + inline_bytes > CROWDED_ROW_BYTES;
        let value = match old.take_unchanged(table, position, bytes) {
            Some(value) => Some(value),
            None => place_value(context, table, position, bytes, is_crowded)?,
        };
        match value {
            Some(value) => {
                values.push(value);
                codec::encode_value(&Datum::Null, &mut plain);
            }
            None => plain.extend_from_slice(bytes),
        }
    }
    let size = plain.len() + values.iter().map(|value| value.size).sum::<usize>();
    ensure!(
        size <= ROW_BYTES_MAX,
        PROGRAM_LIMIT_EXCEEDED,
        "row size {size} exceeds maximum {ROW_BYTES_MAX}"
    );
    if !values.is_empty() {
        let database = &context.session().database;
        let record = || record_format(database.store.clone());
        database.has_latest_format.get_or_try_init(record).await?;
    }
    Ok(large::join(&values, plain))
}

/// Compresses a value or writes its chunks. `None` if it stays in the plain row.
fn place_value(
    context: &Context,
    table: &Table,
    position: usize,
    bytes: &[u8],
    is_crowded: bool,
) -> Result<Option<LargeValue>> {
    let size = bytes.len();
    let at = |location| LargeValue {
        position,
        size,
        location,
    };
    if size <= TINY_BYTES_MAX || (size <= PLAIN_BYTES_MAX && !is_crowded) {
        return Ok(None);
    }
    if size <= CHUNK_BYTES && !is_crowded {
        match large::compress(bytes) {
            Some(frame) if frame.len() <= INLINE_BYTES_MAX => {
                return Ok(Some(at(Location::Inline(frame.into()))));
            }
            None if size <= INLINE_BYTES_MAX => return Ok(None),
            _ => {}
        }
    }
    // A random ID needs neither a request nor a lock.
    let value = at(Location::Chunks(rand::random()));
    for (key, chunk) in value
        .chunk_keys(table.storage)
        .zip(bytes.chunks(CHUNK_BYTES))
    {
        context.check_interrupt()?;
        context.transaction().put(key, large::encode_chunk(chunk))?;
    }
    Ok(Some(value))
}

impl Replaced<'_> {
    /// The old value of a column, if the new one, whose encoding is `bytes`, is the same.
    fn take_unchanged(
        &mut self,
        table: &Table,
        position: usize,
        bytes: &[u8],
    ) -> Option<LargeValue> {
        let is_own = |old: &OldValue| old.stored.position == position;
        let index = self.values.iter().position(is_own)?;
        let old = &self.values[index];
        let is_unchanged = match old.state {
            OldState::Unchanged => true,
            OldState::Replaced => false,
            OldState::Read if old.stored.size != bytes.len() => false,
            // Equal values can differ, as 1.0 and 1.00 do, so this compares their encodings.
            OldState::Read => {
                let mut encoded = Vec::with_capacity(bytes.len());
                layout::put_value(&table.columns[position], &self.row[position], &mut encoded);
                encoded == bytes
            }
        };
        is_unchanged.then(|| self.values.remove(index).stored)
    }

    /// Deletes the chunks that the new version has not taken over.
    pub(super) fn delete_chunks(self, context: &Context, table: &Table) -> Result<()> {
        let values = self.values.iter();
        let mut keys = values.flat_map(|old| old.stored.chunk_keys(table.storage));
        keys.try_for_each(|key| context.transaction().delete(key))
    }
}

/// Records the latest format, which a database lacks if its last DDL predates that. This is a
/// transaction of its own, so that the writer of a row neither changes the catalog nor commits in a
/// second store.
async fn record_format(store: Database) -> Result<()> {
    let write = async move {
        let transaction = store.begin(Isolation::ReadCommitted);
        let keys = [layout::format_key(LATEST_FORMAT)];
        if transaction.get(&keys, View::Latest).await?[0].is_none() {
            // All writers agree on the value, so it needs no lock.
            let [key] = keys;
            transaction.put(key, layout::encode_record(&LATEST_FORMAT)?)?;
        }
        transaction.commit().await
    };
    // A cancelled statement must not drop a commit.
    let finished = tokio::spawn(write).await;
    finished.map_err(|error| Error::internal(error.to_string()))?
}
