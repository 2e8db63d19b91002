//! `corewheel backup verify`.

use super::catalog::{Catalog, StoredFile, catalog_names};
use super::cluster::{self, Manifest};
use super::condition::Condition;
use super::list::{Parts, Summary};
use super::object::{UnpackError, unpack};
use super::replay;
use super::restore::TrialError;
use super::store::Store;
use crate::ToolError;
use crate::progress::Progress;
use config::keyring::Keyring;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;

/// Verifies checksums, and replays the intact backups if `replay_keys` is given. A cluster backup
/// is verified through its groups' backups.
pub(crate) fn verify(
    from: &str,
    backup: Option<&str>,
    replay_keys: Option<&Keyring>,
    json: bool,
) -> Result<(), ToolError> {
    let store = Store::open(from)?;
    let is_wanted = |id: &str| backup.is_none_or(|wanted| wanted == id);
    let mut has_node_backups = false;
    let mut errors = check(&store, &is_wanted, replay_keys, &mut |summary, state| {
        has_node_backups = true;
        if json {
            summary.print_json()
        } else {
            println!("{:<20}{state}", summary.id())
        }
    })?;

    let mut manifests = Vec::new();
    for id in cluster::ids(&store)?.into_iter().filter(|id| is_wanted(id)) {
        match Manifest::read_listed(&store, &id) {
            Ok(manifest) => manifests.push((id, manifest)),
            Err(error) => errors.push(error),
        }
    }
    let named_parts: BTreeSet<_> = manifests
        .iter()
        .flat_map(|(_, manifest)| &manifest.groups)
        .collect();
    let mut parts = Parts::new();
    for group in cluster::group_names(&store)? {
        let key = |id: &str| (group.clone(), id.to_owned());
        // No manifest names a group's archive.
        let is_part_wanted = |id: &str| backup.is_none() || named_parts.contains(&key(id));
        let group_store = Store::open(&cluster::group_store(from, &group))?;
        errors.extend(check(
            &group_store,
            &is_part_wanted,
            replay_keys,
            &mut |summary, state| {
                if !json {
                    println!("{:<20}{state} (group {group})", summary.id());
                }
                parts.insert(key(summary.id()), summary);
            },
        )?);
    }
    for (id, manifest) in &manifests {
        match Summary::of_cluster(id, manifest, &parts) {
            Ok(summary) if json => summary.print_json(),
            Ok(_) => {}
            Err(error) => errors.push(error),
        }
    }

    if !errors.is_empty() {
        errors.iter().for_each(|error| eprintln!("{error}"));
        return Err(ToolError::new(format!(
            "verification of {from} found {} errors",
            errors.len()
        )));
    }
    if !has_node_backups && manifests.is_empty() {
        // Without a manifest, nothing shows that these are all the groups.
        if let Some((group, _)) = parts.keys().next() {
            let example = cluster::group_store(from, group);
            return Err(ToolError::new(format!(
                "{from} has no complete cluster backup; to verify one group, use --from {example}"
            )));
        }
        return Err(ToolError::new(format!(
            "no such backup in {from}; see `corewheel backup list`"
        )));
    }
    Ok(())
}

/// Verifies the wanted backups of single nodes, reports each with its state, and returns the
/// faults.
fn check(
    store: &Store,
    is_wanted: &dyn Fn(&str) -> bool,
    replay_keys: Option<&Keyring>,
    report_state: &mut dyn FnMut(Summary, &str),
) -> Result<Vec<ToolError>, ToolError> {
    let mut errors = Vec::new();
    let mut catalogs = Vec::new();
    for name in catalog_names(store)?
        .iter()
        .filter(|name| name.split('/').nth(1).is_some_and(is_wanted))
    {
        match Catalog::read(store, name) {
            Ok(catalog) => catalogs.push(catalog),
            Err(error) => errors.push(error),
        }
    }
    // An object shared by several backups is read once for each distinct set of sizes and checksums
    // that they record.
    let mut objects: BTreeMap<(String, u64, u32, u64, u32), &StoredFile> = BTreeMap::new();
    for catalog in &catalogs {
        for file in &catalog.files {
            objects.insert(
                (
                    catalog.place(file),
                    file.bytes,
                    file.crc32c,
                    file.stored_bytes,
                    file.stored_crc32c,
                ),
                file,
            );
        }
    }
    let mut bar = Progress::of_bytes("verify", objects.values().map(|file| file.bytes).sum());
    let mut damaged = BTreeSet::new();
    let mut condition = Condition::of(store)?;
    for ((name, ..), file) in &objects {
        let unpacked = unpack(
            store,
            name,
            file,
            &mut io::sink(),
            Path::new("nowhere"),
            &mut bar,
        );
        let recorded = match unpacked {
            Ok(()) if damaged.contains(name) => Ok(()),
            Ok(()) => condition.note_sound(store, name, file.stored_bytes),
            Err(UnpackError::Unavailable(error)) => return Err(error),
            Err(UnpackError::Other(error)) => {
                damaged.insert(name.clone());
                errors.push(error);
                condition.note_damaged(store, name)
            }
        };
        // Verification needs only read access.
        if let Err(error) = recorded {
            eprintln!("{error}; make the next backup with --full");
        }
    }
    drop(bar);
    for catalog in &catalogs {
        let lost = catalog
            .files
            .iter()
            .filter(|file| damaged.contains(&catalog.place(file)))
            .count();
        let state = match replay_keys
            .filter(|_| lost == 0)
            .map(|keys| replay::replay(store, catalog, &catalogs, keys))
        {
            None if lost > 0 => format!("DAMAGED: {lost} of {} files", catalog.files.len()),
            None => "checksums ok".to_owned(),
            Some(Ok(report)) => {
                report
                    .lines()
                    .for_each(|line| eprintln!("{}: {line}", catalog.id));
                if report.is_lossy() {
                    "restorable, with ambiguous or skipped entries"
                } else {
                    "ok"
                }
                .to_owned()
            }
            Some(Err(TrialError::Environment(why))) => {
                errors.push(ToolError::new(format!(
                    "backup {} was not replayed: {why}; --checksums-only skips that step",
                    catalog.id
                )));
                "NOT REPLAYED: checksums ok".to_owned()
            }
            Some(Err(TrialError::Backup(why))) => {
                errors.push(ToolError::new(format!("backup {}: {why}", catalog.id)));
                "UNUSABLE: a server would not start from it".to_owned()
            }
        };
        let mut summary = Summary::of(catalog);
        summary.files_damaged = Some(lost);
        report_state(summary, &state);
    }
    Ok(errors)
}
