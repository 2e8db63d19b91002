//! Transfers versioned stores in a hot restart without a data directory, since `PSYNC` carries only
//! the keyspace.
//!
//! They follow the system records in the same pipe, as snapshot items.

use super::{POLL_INTERVAL, lock};
use crate::exec::context::WorkerContext;
use crate::shared_state::SharedState;
use shards::snapshot::SnapshotItem;
use shards::stores::Snapshot;
use shards::wal::LogError;
use shards::{Db, Slot};
use std::io::{self, Write};
use std::sync::Mutex;

/// Stores on their way between the workers and the restart thread.
#[derive(Debug, Default)]
pub(super) struct StoreTransfer {
    outgoing: Mutex<Vec<Snapshot>>,
    incoming: Mutex<Vec<Chunk>>,
}

#[derive(Debug)]
struct Chunk {
    db: Db,
    name: Vec<u8>,
    bytes: Vec<u8>,
}

/// In the old process, hands over the stores of a worker that has stopped.
pub(crate) fn release_stores<K>(cx: &WorkerContext<'_, K>) {
    if cx.shared.succession.successor().is_some() && cx.executor.settings.dir.is_none() {
        lock(&cx.shared.succession.stores.outgoing)
            .push(cx.executor.shard.stores().snapshot(|_| true));
    }
}

/// In the new process, loads the stores that belong to this worker.
pub(super) fn adopt_stores<K>(cx: &mut WorkerContext<'_, K>) {
    let is_mine = |chunk: &mut Chunk| cx.placement.core_of(Slot::of(&chunk.name)) == cx.id;
    let chunks: Vec<Chunk> = lock(&cx.shared.succession.stores.incoming)
        .extract_if(.., is_mine)
        .collect();
    for Chunk { db, name, bytes } in chunks {
        if let Err(error) = cx.executor.shard.load_store(db, &name, &bytes) {
            tracing::error!(
                %error,
                store = %name.escape_ascii(),
                "cannot take over a versioned store"
            );
        }
    }
}

impl SharedState {
    /// Writes the stores of the stopped workers.
    ///
    /// # Errors
    /// If writing fails.
    pub fn export_stores(&self, out: &mut impl Write) -> io::Result<()> {
        lock(&self.succession.stores.outgoing)
            .drain(..)
            .flatten()
            .try_for_each(|(id, chunk)| {
                let mut item = Vec::new();
                SnapshotItem::Store {
                    db: Db(id.db),
                    name: &id.name,
                    chunk: &chunk,
                }
                .encode(&mut item);
                out.write_all(&item)
            })
    }

    /// Passes the stores among `items` to the workers, and waits until they have taken them.
    ///
    /// # Errors
    /// If an item is malformed.
    pub fn import_stores(&self, mut items: &[u8]) -> Result<(), LogError> {
        let mut chunks = Vec::new();
        while let Some(item) = SnapshotItem::take(&mut items)? {
            if let SnapshotItem::Store { db, name, chunk } = item {
                chunks.push(Chunk {
                    db,
                    name: name.to_vec(),
                    bytes: chunk.to_vec(),
                });
            }
        }
        let incoming = &self.succession.stores.incoming;
        *lock(incoming) = chunks;
        while !lock(incoming).is_empty() && !self.is_stopping() {
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }
}
