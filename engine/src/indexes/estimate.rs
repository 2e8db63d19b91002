//! Estimates the memory of an index before it is built.

use super::source::Database;
use search::{Execution, Index, Schema};
use shards::key::PARTITION_COUNT;
use shards::{Db, PartitionId, Shard};
use std::sync::Arc;

/// The documents that are indexed. Those on disk stop the core for a read each.
const DOCUMENTS_MAX: usize = 128;
const DOCUMENT_BYTES_MAX: usize = 1 << 20;
/// The keys that are searched for them.
const KEYS_MAX: usize = 16_384;

/// About the memory of one shard's part of an index, from a sample of its keys.
pub(crate) fn index_bytes(shard: &Shard, db: Db, schema: &Arc<Schema>, now: u64) -> usize {
    let (documents, keys_seen) = sample(shard, db, schema, now);
    let source = Database::new(shard, db, now);
    let mut index = Index::new(schema.clone(), 0);
    let mut add = |keys: &[Vec<u8>]| {
        for key in keys {
            index.refresh(&source, key, &mut [] as &mut [Execution<()>]);
        }
        index.bytes()
    };
    // The first documents also pay for the common terms, which later ones share.
    let (first, later) = documents.split_at(documents.len() / 2);
    let first_bytes = add(first);
    let later_bytes = add(later).saturating_sub(first_bytes);
    let document_count = shard.len(db) * documents.len() / keys_seen.max(1);
    later_bytes / later.len().max(1) * document_count
}

/// The first keys in hash order that have one of the prefixes, and the number of keys seen.
fn sample(shard: &Shard, db: Db, schema: &Schema, now: u64) -> (Vec<Vec<u8>>, usize) {
    let mut documents = Vec::new();
    let mut document_bytes = 0;
    let mut keys_seen = 0;
    for partition in (0..PARTITION_COUNT).map(PartitionId) {
        let mut cursor = Some(0);
        while let Some(from) = cursor {
            let is_complete = documents.len() >= DOCUMENTS_MAX
                || document_bytes >= DOCUMENT_BYTES_MAX
                || keys_seen >= KEYS_MAX;
            if is_complete {
                return (documents, keys_seen);
            }
            cursor = shard.scan_partition(db, partition, from, &mut |key| {
                keys_seen += 1;
                if schema
                    .prefixes()
                    .iter()
                    .any(|prefix| key.starts_with(prefix))
                {
                    document_bytes += shard.value_bytes(db, &shard.key(key), now);
                    documents.push(key.to_vec());
                }
            });
        }
    }
    (documents, keys_seen)
}
