//! `corewheel backup list`, and the summary of a backup that other commands print too.

use super::catalog::{Catalog, catalog_names};
use super::cluster::{self, Manifest};
use super::store::{Store, refuse_data_directory};
use crate::ToolError;
use base::clock::timestamp;
use config::args::human_bytes;
use serde::Serialize;
use std::collections::BTreeMap;

/// A backup of one node or of a cluster. The gateway passes its JSON on.
#[derive(Serialize)]
pub(super) struct Summary {
    id: String,
    /// Empty for a cluster.
    node: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    groups: Vec<String>,
    is_full: bool,
    created_ms: u64,
    until_ms: u64,
    files: usize,
    bytes: u64,
    stored_bytes: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) files_damaged: Option<usize>,
}

/// The backups in the stores of a cluster's groups, by group and ID.
pub(super) type Parts = BTreeMap<(String, String), Summary>;

impl Summary {
    pub(super) fn of(catalog: &Catalog) -> Summary {
        let (bytes, stored_bytes) = catalog.bytes();
        Summary {
            id: catalog.id.clone(),
            node: catalog.node.clone(),
            groups: Vec::new(),
            is_full: catalog.full,
            created_ms: catalog.created_ms,
            until_ms: catalog.clock_ms,
            files: catalog.files.len(),
            bytes,
            stored_bytes,
            files_damaged: None,
        }
    }

    pub(super) fn of_cluster(
        id: &str,
        manifest: &Manifest,
        known: &Parts,
    ) -> Result<Summary, ToolError> {
        let mut parts = Vec::new();
        for key @ (group, part) in &manifest.groups {
            let missing = || {
                ToolError::new(format!(
                    "cluster backup {id}: backup {part} of group '{group}' is missing or unreadable"
                ))
            };
            parts.push(known.get(key).ok_or_else(missing)?);
        }
        let earliest = |time_ms: fn(&Summary) -> u64| {
            parts
                .iter()
                .copied()
                .map(time_ms)
                .min()
                .expect("a manifest has a group")
        };
        Ok(Summary {
            id: id.to_owned(),
            node: String::new(),
            groups: manifest
                .groups
                .iter()
                .map(|(group, _)| group.clone())
                .collect(),
            is_full: parts.iter().all(|part| part.is_full),
            created_ms: earliest(|part| part.created_ms),
            until_ms: manifest
                .point
                .as_ref()
                .map_or_else(|| earliest(|part| part.until_ms), |point| point.time_ms()),
            files: parts.iter().map(|part| part.files).sum(),
            bytes: parts.iter().map(|part| part.bytes).sum(),
            stored_bytes: parts.iter().map(|part| part.stored_bytes).sum(),
            files_damaged: parts.iter().map(|part| part.files_damaged).sum(),
        })
    }

    pub(super) fn id(&self) -> &str {
        &self.id
    }

    pub(super) fn print_json(&self) {
        println!("{}", serde_json::json!(self));
    }

    fn print_row(&self) {
        let (kind, source) = match (self.groups.is_empty(), self.is_full) {
            (true, true) => ("full", self.node.clone()),
            (true, false) => ("incremental", self.node.clone()),
            (false, _) => ("cluster", self.groups.join(",")),
        };
        let data = human_bytes(self.bytes);
        let stored = human_bytes(self.stored_bytes);
        let until = timestamp::show(self.until_ms);
        println!(
            "{:<20}{kind:<13}{:>7}{data:>11}{stored:>11}  {until:<26}{source}",
            self.id, self.files
        );
    }
}

pub(super) fn list(from: &str, json: bool) -> Result<(), ToolError> {
    let store = Store::open(from)?;
    let mut backups = node_backups(&store)?;
    backups.extend(cluster_backups(&store, from)?);
    if backups.is_empty() {
        refuse_data_directory(from)?;
    }
    if !json {
        println!(
            "{:<20}{:<13}{:>7}{:>11}{:>11}  {:<26}node",
            "backup", "kind", "files", "data", "stored", "until"
        );
    }
    for backup in &backups {
        match backup {
            Ok(summary) if json => summary.print_json(),
            Ok(summary) => summary.print_row(),
            Err(error) => eprintln!("{error}"),
        }
    }
    let errors: Vec<_> = backups
        .iter()
        .filter_map(|backup| backup.as_ref().err())
        .collect();
    let Some(first) = errors.first() else {
        return Ok(());
    };
    // The gateway passes on only this last line.
    Err(ToolError::new(format!(
        "{} of {} backups cannot be read ({first})",
        errors.len(),
        backups.len()
    )))
}

/// One result for each backup, because an unreadable one must not hide the others.
type Listed = Vec<Result<Summary, ToolError>>;

fn node_backups(store: &Store) -> Result<Listed, ToolError> {
    Ok(catalog_names(store)?
        .iter()
        .map(|name| Ok(Summary::of(&Catalog::read(store, name)?)))
        .collect())
}

fn cluster_backups(store: &Store, address: &str) -> Result<Listed, ToolError> {
    let ids = cluster::ids(store)?;
    if ids.is_empty() {
        return Ok(Vec::new());
    }
    let mut parts = Parts::new();
    for group in cluster::group_names(store)? {
        let readable = node_backups(&Store::open(&cluster::group_store(address, &group))?)?
            .into_iter()
            .flatten();
        parts.extend(readable.map(|part| ((group.clone(), part.id.clone()), part)));
    }
    Ok(ids
        .iter()
        .map(|id| Summary::of_cluster(id, &Manifest::read_listed(store, id)?, &parts))
        .collect())
}
