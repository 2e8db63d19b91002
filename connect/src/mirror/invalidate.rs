//! The destination that deletes the keys and tags of changed rows, for a cache that the application
//! fills.
//!
//! Invalidations can be repeated and reordered, so they need no fencing, and the slot is their only
//! position. The cache may evict the manifest, which is therefore written again at checkpoints.

use super::catalog::{Column, Table};
use super::manifest;
use super::options::{Mapping, STATE_PREFIX, Setup};
use super::reader::{Chunk, Reader};
use super::replay::{Activity, Change, Destination};
use super::source::Source;
use super::template::Template;
use super::tracker::Tracker;
use crate::corewheel::cluster::Cluster;
use crate::corewheel::resp::Reply;
use crate::corewheel::{partition, scan};
use crate::error::{Error, Result};
use crate::postgres::pgoutput::{Datum, Lsn};
use std::collections::{BTreeMap, BTreeSet};
use std::thread::sleep;
use std::time::Duration;
use wire::ArgList;

const BATCH_ITEMS: usize = 1000;
/// The limit of `CACHE.INVALIDATE`.
const TAGS_PER_REQUEST: usize = 256;
/// A larger new partition invalidates the whole table.
const PARTITION_ROWS_MAX: usize = 10_000;
const VISIBILITY_PAUSE: Duration = Duration::from_millis(2);

pub(super) struct Invalidator {
    cluster: Cluster,
    is_tagged_by_table: bool,
    manifest: String,
    keys: BTreeSet<Vec<u8>>,
    tags: BTreeSet<String>,
}

impl Invalidator {
    pub(super) fn new(setup: &Setup<'_>) -> Invalidator {
        Invalidator {
            cluster: setup.cluster.clone(),
            is_tagged_by_table: setup.options.tagged_by_table,
            manifest: String::new(),
            keys: BTreeSet::new(),
            tags: BTreeSet::new(),
        }
    }

    fn add_row(&mut self, mapping: &Mapping, table: &Table, row: &[Datum<'_>]) {
        let render =
            |template: &Template| template.render(|name| row[table.column_index(name)?].text());
        self.keys
            .extend(mapping.keys.iter().filter_map(render).map(Vec::from));
        self.tags.extend(mapping.tags.iter().filter_map(render));
        if uses_row_keys(mapping) {
            self.keys.extend(table.key_of(row).map(Vec::from));
        }
    }

    /// Returns false if that takes more than a short query.
    fn add_partitions(
        &mut self,
        source: &mut Source<'_>,
        mapping: &Mapping,
        tracker: &mut Tracker,
    ) -> Result<bool> {
        let partitions = tracker.running.partitions.clone();
        let mut rows = 0;
        let outcome = Reader::default()
            .open(source, tracker)
            .and_then(|mut reader| {
                let table = reader.table;
                let condition = reader.condition_for(&partitions)?;
                let chunk = Chunk {
                    condition: &condition,
                    after: &[],
                    rows_max: PARTITION_ROWS_MAX,
                };
                reader.read_chunk(&chunk, &mut |row| {
                    rows += 1;
                    self.add_row(mapping, table, row);
                    source.keep_alive()
                })
            });
        match outcome {
            Err(Error::Transient(_)) => Ok(false),
            outcome => outcome.map(|()| rows < PARTITION_ROWS_MAX),
        }
    }

    /// For when the changed rows are unknown. Calls `keep_alive` often.
    pub(super) fn invalidate_table(
        &mut self,
        mapping: &Mapping,
        table: &Table,
        keep_alive: &mut dyn FnMut(),
    ) -> Result<()> {
        log!("{}: invalidating all of its keys and tags", table.name);
        if !mapping.tags.is_empty() {
            self.tags.insert(mapping.table.replace('"', ""));
        }
        self.add_row(mapping, table, &vec![Datum::Null; table.columns.len()]);
        self.send()?;
        let allows = |name: &str, byte| {
            table
                .column_index(name)
                .is_some_and(|index| can_contain(&table.columns[index], byte))
        };
        for template in &mapping.keys {
            self.delete_matching(keep_alive, template.prefix(), &|key| {
                template.can_produce(key, allows)
            })?;
        }
        let is_row_key = |key: &[u8]| {
            let fits = |(column, value): (&Column, String)| {
                value.bytes().all(|byte| can_contain(column, byte))
            };
            table
                .primary_key_of(key)
                .is_some_and(|values| table.key_columns().zip(values).all(fits))
        };
        if uses_row_keys(mapping) {
            self.delete_matching(keep_alive, &table.prefix, &is_row_key)?;
        }
        // The server keeps only the hashes of tags, so any tagged item may be from this table.
        let has_column = |template: &Template| template.columns().next().is_some();
        if mapping.tags.iter().any(has_column) && !self.is_tagged_by_table {
            log!("{}: deleting all items that have tags", table.name);
            self.scan(keep_alive, "", Invalidator::delete_tagged)?;
        }
        Ok(())
    }

    fn delete_matching(
        &mut self,
        keep_alive: &mut dyn FnMut(),
        prefix: &str,
        is_match: &dyn Fn(&[u8]) -> bool,
    ) -> Result<()> {
        self.scan(keep_alive, prefix, |invalidator, page| {
            let keys = page.iter().map(|key| key.bytes());
            let wanted =
                keys.filter(|key| is_match(key) && !key.starts_with(STATE_PREFIX.as_bytes()));
            invalidator.keys.extend(wanted.map(Vec::from));
            invalidator.send()
        })
    }

    /// One script for each key, so that none pauses other shards.
    fn delete_tagged(&mut self, page: &[Reply]) -> Result<()> {
        let script = include_str!("delete_if_tagged.lua");
        let keys = page.iter().map(Reply::bytes);
        scan::call_for_each(&mut self.cluster, &["EVAL", script, "1"], keys).map(drop)
    }

    /// Visits each page of the keys with a prefix, and starts over after a transient error.
    fn scan(
        &mut self,
        keep_alive: &mut dyn FnMut(),
        prefix: &str,
        visit: impl Fn(&mut Invalidator, &[Reply]) -> Result<()>,
    ) -> Result<()> {
        let pattern = scan::prefix_pattern(prefix);
        self.cluster.clone().retry(|cluster| {
            let epochs = cluster.settled_epochs()?;
            scan::keys(cluster, &pattern, |page| {
                keep_alive();
                visit(self, page)
            })?;
            if cluster.settled_epochs()? != epochs {
                return Err(Error::Transient("partitions moved during the scan".into()));
            }
            Ok(())
        })
    }

    fn send(&mut self) -> Result<()> {
        let keys = Vec::from_iter(&self.keys);
        for batch in keys.chunks(BATCH_ITEMS) {
            let mut by_partition: BTreeMap<usize, ArgList> = BTreeMap::new();
            for key in batch {
                by_partition
                    .entry(partition::of_key(key))
                    .or_default()
                    .push(key);
            }
            let request = |partitions: &[usize]| {
                let mut request = ArgList::of(&["UNLINK"]);
                partitions
                    .iter()
                    .for_each(|partition| request.append(&by_partition[partition]));
                request
            };
            self.cluster
                .retry(|cluster| cluster.scatter(by_partition.keys().copied(), request))?;
        }
        self.keys.clear();
        for batch in Vec::from_iter(&self.tags).chunks(TAGS_PER_REQUEST) {
            let mut request = ArgList::of(&["CACHE.INVALIDATE", "TAGS", &batch.len().to_string()]);
            batch.iter().for_each(|tag| request.push(tag));
            self.cluster
                .retry(|cluster| cluster.owner(0)?.call(&request))?;
        }
        self.tags.clear();
        Ok(())
    }

    /// Like the invalidations, it must pass on a full server.
    fn write_manifest(&mut self) -> Result<()> {
        const SCRIPT: &str = "#!lua flags=allow-oom\nredis.call('SET', KEYS[1], ARGV[1])";
        let request = ArgList::of(&[
            "EVAL",
            SCRIPT,
            "1",
            &manifest::key(&self.cluster),
            &self.manifest,
        ]);
        self.cluster
            .retry(|cluster| cluster.owner(0)?.call(&request))
            .map(drop)
    }
}

impl Destination for Invalidator {
    fn apply(
        &mut self,
        source: &mut Source<'_>,
        index: usize,
        table: &Table,
        change: Change<'_>,
    ) -> Result<()> {
        for row in change.old.iter().chain(&change.new) {
            self.add_row(&source.setup.mappings[index], table, row);
        }
        Ok(())
    }

    fn is_full(&self) -> bool {
        self.keys.len() + self.tags.len() >= BATCH_ITEMS
    }

    fn flush(&mut self, source: &mut Source<'_>, trackers: &mut [Tracker]) -> Result<()> {
        // Until queries see a change, the application would fill the key with the old row again.
        for tracker in trackers {
            while !tracker.unseen.prune(&mut source.catalog)? {
                source.keep_alive()?;
                sleep(VISIBILITY_PAUSE);
            }
        }
        self.send()
    }

    fn checkpoint(&mut self, _lsn: Lsn) -> Result<()> {
        if manifest::read_text(&mut self.cluster)?.as_ref() == Some(&self.manifest) {
            return Ok(());
        }
        self.write_manifest()
    }

    fn save_manifest(&mut self, text: &str) -> Result<()> {
        text.clone_into(&mut self.manifest);
        self.write_manifest()
    }

    fn work(
        &mut self,
        source: &mut Source<'_>,
        trackers: &mut [Tracker],
        _received: Lsn,
    ) -> Result<Activity> {
        let Some(index) = trackers.iter().position(Tracker::is_working) else {
            return Ok(Activity::Idle);
        };
        let tracker = &mut trackers[index];
        let mapping = &source.setup.mappings[index];
        if tracker.running.needs_sweep || !self.add_partitions(source, mapping, tracker)? {
            // If the stream has ended, the scan is still worth finishing.
            self.invalidate_table(mapping, &tracker.table, &mut || drop(source.keep_alive()))?;
        }
        self.send()?;
        tracker.finish_work();
        Ok(Activity::Busy)
    }
}

fn uses_row_keys(mapping: &Mapping) -> bool {
    mapping.keys.is_empty() && mapping.tags.is_empty()
}

/// Keeps `user:{id}` from matching `user:7:session`, where the type allows it.
fn can_contain(column: &Column, byte: u8) -> bool {
    match column.output_function.as_str() {
        "int2out" | "int4out" | "int8out" => byte.is_ascii_digit() || byte == b'-',
        "uuid_out" => byte.is_ascii_hexdigit() || byte == b'-',
        _ => true,
    }
}
