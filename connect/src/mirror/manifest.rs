//! The key in which a mirror records each table's definition and unfinished work.

use super::catalog::Table;
use super::definition::{Definition, Work};
use crate::corewheel::cluster::Cluster;
use crate::error::Result;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use wire::ArgList;

/// What an invalidator stores instead of its manifest once it may have missed changes.
pub(super) const LOST: &str = "lost";

#[derive(Deserialize, Serialize)]
pub(super) struct Manifest {
    /// Of the source, as in [`Schema`](super::source::Schema). It is text, because not every reader
    /// of JSON keeps 64 bits.
    digest: String,
    /// Whether the mirror runs with `--invalidate`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    invalidates: bool,
    /// The mirror's positions are in this timeline of PostgreSQL.
    pub(super) timeline: u32,
    /// A partition at or after this WAL position has the rows of all finished copies.
    pub(super) copied_at: u64,
    /// By prefix.
    pub(super) tables: BTreeMap<String, Entry>,
}

#[derive(Deserialize, Serialize)]
pub(super) struct Entry {
    pub(super) definition: Definition,
    /// Once this is done, the keys fit the definition.
    pub(super) pending: Work,
}

/// It is in the first partition.
pub(super) fn key(cluster: &Cluster) -> String {
    format!("{}:tables", cluster.partition_keys[0])
}

/// `None` if the key does not exist.
pub(super) fn read_text(cluster: &mut Cluster) -> Result<Option<String>> {
    let request = ArgList::of(&["MGET", &key(cluster)]);
    let reply = cluster.retry(|cluster| cluster.owner(0)?.call(&request))?;
    Ok(Some(reply.item(0).text().to_owned()).filter(|text| !text.is_empty()))
}

impl Manifest {
    pub(super) fn new(digest: u64, timeline: u32) -> Manifest {
        Manifest {
            digest: digest.to_string(),
            invalidates: false,
            timeline,
            copied_at: 0,
            tables: BTreeMap::new(),
        }
    }

    pub(super) fn for_invalidator(digest: u64, timeline: u32) -> Manifest {
        Manifest {
            invalidates: true,
            ..Manifest::new(digest, timeline)
        }
    }

    pub(super) fn is_of_invalidator(text: &str) -> bool {
        let manifest = serde_json::from_str::<Manifest>(text);
        text == LOST || manifest.is_ok_and(|manifest| manifest.invalidates)
    }

    /// `None` unless `text` is a manifest with this digest.
    pub(super) fn parse(text: &str, digest: u64) -> Option<Manifest> {
        let manifest: Manifest = serde_json::from_str(text).ok()?;
        (manifest.digest == digest.to_string()).then_some(manifest)
    }

    pub(super) fn encode(&self) -> String {
        serde_json::to_string(self).expect("its maps have plain keys")
    }

    pub(super) fn add(&mut self, table: &Table, pending: Work) {
        let definition = table.definition.clone();
        self.tables.insert(
            table.prefix.clone(),
            Entry {
                definition,
                pending,
            },
        );
    }

    /// Records that a table's keys fit its definition.
    pub(super) fn add_current(&mut self, table: &Table) {
        self.add(table, Work::default());
    }
}
