//! Explains unequal digests.

use super::World;
use super::process::Process;
use shards::key::PARTITION_COUNT;
use shards::{Db, PartitionId, Shard};
use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

/// The most bytes of a record that are shown.
const SHOWN_BYTES_MAX: usize = 120;

/// Each name with a digest of its value, and the start of that.
type Contents = BTreeMap<String, (u64, String)>;

impl World {
    /// One line for each key or system record that the running data members do not share. Writes
    /// that are still on their way appear too.
    pub(super) fn differences(&self) -> String {
        let running = |node: usize| Some((node, contents(self.nodes[node].process.as_ref()?)));
        let nodes: Vec<_> = self.data_nodes().into_iter().filter_map(running).collect();
        let mut lines = String::new();
        for (node, own) in &nodes {
            for (name, (digest, shown)) in own {
                let is_shared = |(_, other): &(_, Contents)| {
                    other.get(name).is_some_and(|(other, _)| other == digest)
                };
                if !nodes.iter().all(is_shared) {
                    lines += &format!("\n  node {node} has {name}: {shown}");
                }
            }
        }
        lines
    }
}

fn contents(process: &Process) -> Contents {
    let mut contents = Contents::new();
    for shard in process.cores().map(|core| core.shard()) {
        for (name, value) in shard.system_records() {
            let name = format!("the system record {}", name.escape_ascii());
            let digest = BuildHasherDefault::<DefaultHasher>::default().hash_one(value);
            contents.insert(name, (digest, shown(value)));
        }
        (0..shard.db_count()).for_each(|db| add_keys(shard, Db(db), &mut contents));
    }
    contents
}

/// Includes the expired ones, by reading at time zero.
fn add_keys(shard: &Shard, db: Db, contents: &mut Contents) {
    for partition in (0..PARTITION_COUNT).map(PartitionId) {
        let mut cursor = Some(0);
        while let Some(from) = cursor {
            cursor = shard.scan_partition(db, partition, from, &mut |name| {
                let key = shard.key(name);
                let record = shard.export(db, &key, 0).unwrap_or_default();
                contents.insert(
                    format!("{} in database {}", name.escape_ascii(), db.0),
                    (shard.digest_of_value(db, &key, 0), shown(&record)),
                );
            });
        }
    }
}

fn shown(bytes: &[u8]) -> String {
    let start = &bytes[..bytes.len().min(SHOWN_BYTES_MAX)];
    start.escape_ascii().to_string()
}
