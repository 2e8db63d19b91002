//! Reads the deferred rows from PostgreSQL, and writes them whole.
//!
//! PostgreSQL omits unchanged TOAST values from an update. So a row is deferred if it has no key to
//! take them from, as after a change of its primary key, or if its filter needs one.

use super::reader::TableReader;
use super::row::Operation;
use super::source::Source;
use super::sweep::LOOKUP_KEYS_MAX;
use super::target::{Target, aside_set};
use super::writer::Writer;
use crate::corewheel::partition;
use crate::error::Result;
use std::collections::BTreeSet;
use wire::ArgList;

/// Goes round the partitions, so that the rows of a table that cannot be read delay no others.
#[derive(Default)]
pub(super) struct Scan {
    partition: usize,
    offset: u64,
}

pub(super) fn exist(target: &Target<'_>) -> bool {
    (0..partition::COUNT).any(|partition| target.deferred_rows(partition) > 0)
}

impl Scan {
    /// The keys of some deferred rows. One that it skips, because earlier ones have been removed,
    /// comes in a later round.
    pub(super) fn next_keys(&mut self, target: &mut Target<'_>) -> Result<BTreeSet<String>> {
        let requests = self.next_requests(target);
        target.cluster.retry(|cluster| {
            for (partition, request) in &requests {
                cluster.owner(*partition)?.send(&request.request())?;
            }
            let mut keys = BTreeSet::new();
            for (partition, _) in &requests {
                let page = cluster.owner(*partition)?.receive()?;
                keys.extend(page.items().iter().map(|key| key.text().to_owned()));
            }
            Ok(keys)
        })
    }

    /// Each with its partition.
    fn next_requests(&mut self, target: &Target<'_>) -> Vec<(usize, ArgList)> {
        let mut requests = Vec::new();
        let mut wanted = LOOKUP_KEYS_MAX as u64;
        for _ in 0..=partition::COUNT {
            let left = target
                .deferred_rows(self.partition)
                .saturating_sub(self.offset);
            let count = left.min(wanted);
            if count > 0 {
                let set = aside_set(&target.cluster.partition_keys[self.partition]);
                let mut request = ArgList::of(&["ZRANGEBYSCORE", &set, "0", "0", "LIMIT"]);
                request.push(self.offset.to_string());
                request.push(count.to_string());
                requests.push((self.partition, request));
            }
            wanted -= count;
            if wanted == 0 {
                self.offset += count;
                break;
            }
            self.partition = (self.partition + 1) % partition::COUNT;
            self.offset = 0;
        }
        requests
    }
}

/// Writes or deletes each of these keys of one table.
pub(super) fn refresh(
    source: &mut Source<'_>,
    reader: &mut TableReader<'_>,
    writer: &mut Writer<'_>,
    mut keys: BTreeSet<String>,
) -> Result<()> {
    let table = reader.table;
    let primary_keys: Vec<_> = keys
        .iter()
        .filter_map(|key| table.primary_key_of(key.as_bytes()))
        .collect();
    let columns = table.column_list(0..table.columns.len());
    reader.look_up(&columns, &primary_keys, &mut |row| {
        source.keep_alive()?;
        // Equal values can have different texts, and so different keys.
        match table.key_of(row).and_then(|key| keys.take(&key)) {
            Some(key) => writer.put(&mut source.catalog, table, key, row, None),
            None => Ok(()),
        }
    })?;
    for key in keys {
        writer.push(&mut source.catalog, key, Operation::discard(), None)?;
    }
    writer.flush(&mut source.catalog)
}
