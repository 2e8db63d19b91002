//! `backup prune`, for the store of a server, of one group or of a whole cluster.

use super::catalog::Catalog;
use super::cluster::{Manifest, group_names, group_store, ids};
use super::history::{Keep, catalogs, unneeded};
use super::remove;
use super::store::{Store, refuse_data_directory};
use crate::{ToolError, now_ms};
use std::collections::{BTreeMap, BTreeSet};

pub(super) fn prune(from: &str, keep: Keep) -> Result<(), ToolError> {
    let store = Store::open(from)?;
    let groups = group_names(&store)?;
    let has_own_backups = !catalogs(&store)?.is_empty();
    if groups.is_empty() && !has_own_backups {
        refuse_data_directory(from)?;
    }
    if groups.is_empty() || has_own_backups {
        let parts = match from
            .trim_end_matches('/')
            .rsplit_once("/groups/")
            .filter(|(_, group)| !group.contains('/'))
        {
            Some((cluster, group)) => parts_in(group, &manifests(&Store::open(cluster)?)?),
            None => BTreeMap::new(),
        };
        eprintln!("{} backups kept", prune_store(&store, keep, &parts)?.len());
        return Ok(());
    }
    let manifests = manifests(&store)?;
    let mut retained = BTreeSet::new();
    for group in groups {
        let catalogs = prune_store(
            &Store::open(&group_store(from, &group))?,
            keep,
            &parts_in(&group, &manifests),
        )?;
        retained.extend(
            catalogs
                .into_iter()
                .map(|catalog| (group.clone(), catalog.id)),
        );
    }
    let (complete, broken): (Vec<_>, Vec<_>) = manifests
        .iter()
        .partition(|(_, each)| each.groups.iter().all(|part| retained.contains(part)));
    for (id, _) in broken {
        store.delete(&format!("cluster/{id}.json"))?;
        println!("{id:<20}deleted");
    }
    eprintln!("{} cluster backups kept", complete.len());
    Ok(())
}

fn manifests(store: &Store) -> Result<Vec<(String, Manifest)>, ToolError> {
    ids(store)?
        .into_iter()
        .map(|id| Manifest::read_listed(store, &id).map(|manifest| (id, manifest)))
        .collect()
}

/// The backups of `group` that belong to a cluster backup, each with the time at which that cluster
/// forked.
fn parts_in(group: &str, manifests: &[(String, Manifest)]) -> BTreeMap<String, u64> {
    let part = |manifest: &Manifest| {
        manifest
            .groups
            .iter()
            .find(|(name, _)| name == group)
            .map(|(_, id)| (id.clone(), manifest.forked_ms()))
    };
    manifests
        .iter()
        .filter_map(|(_, manifest)| part(manifest))
        .collect()
}

/// Returns the remaining backups. The rule applies to `parts` separately, so that an archive never
/// displaces a cluster backup.
fn prune_store(
    store: &Store,
    keep: Keep,
    parts: &BTreeMap<String, u64>,
) -> Result<Vec<Catalog>, ToolError> {
    let lock = store.wait_for_lock()?;
    let now = now_ms();
    let mut retained = Vec::new();
    let mut old = Vec::new();
    let mut later_by_node = BTreeMap::<String, usize>::new();
    let mut later_by_cluster = BTreeMap::<u64, usize>::new();
    let mut all = catalogs(store)?;
    all.sort_by_key(|catalog| catalog.created_ms);
    for catalog in all.into_iter().rev() {
        let of_node = later_by_node.entry(catalog.node.clone()).or_default();
        let of_cluster = parts
            .get(&catalog.id)
            .map(|forked_ms| later_by_cluster.entry(*forked_ms).or_default());
        let mut is_retained = false;
        for later in [of_node].into_iter().chain(of_cluster) {
            is_retained |= keep.keeps(&catalog, *later, now);
            *later += 1;
        }
        if is_retained { &mut retained } else { &mut old }.push(catalog);
    }
    lock.confirm()?;
    // Deleting its catalog removes a backup. Objects shared with other backups remain.
    for catalog in &old {
        store.delete(&catalog.object())?;
        println!("{:<20}deleted", catalog.id);
    }
    store.tidy()?;
    lock.confirm()?;
    remove(store, &unneeded(store, &retained)?)?;
    Ok(retained)
}
