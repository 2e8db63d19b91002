//! The backups of a sharded cluster. Each group has an ordinary store, `groups/NAME`, inside the cluster's store, and a manifest,
//! `cluster/ID.json`, names one backup in each.

use super::history::catalogs;
use super::store::Store;
use crate::tools::{ToolError, now_ms};
use engine::clock::timestamp;
use engine::config::settings::Settings;
use engine::groups::backup::BackupStep;
use engine::groups::map::check_name;
use engine::shared_state::SharedState;
use serde::{Deserialize, Serialize};
use std::io::Read;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

const VERSION: u32 = 1;
const MANIFEST_BYTES_MAX: u64 = 1 << 20;

#[derive(Serialize, Deserialize)]
pub(super) struct Manifest {
    version: u32,
    /// Group names and backup IDs. The first group comes first.
    pub(super) groups: Vec<(String, String)>,
}

/// Lets a server that has `--backup-to` take part in cluster backups.
pub(crate) fn enable(shared: &SharedState, settings: &Settings) {
    let store = settings.fixed.get("backup-to").filter(|store| !store.is_empty()).cloned();
    let Some((store, dir)) = store.zip(settings.dir.clone()) else { return };
    shared.groups.backups.set_runner(Arc::new(move |step| match step {
        BackupStep::Group(name) => check_name(&name).and_then(|()| create(&dir, &group_store(&store, &name))),
        BackupStep::Manifest(groups) => Manifest { version: VERSION, groups }.write(&store).map_err(|error| error.to_string()),
    }));
}

/// A subprocess keeps the memory and the progress output of a backup out of the server.
fn create(dir: &Path, store: &str) -> Result<String, String> {
    let output = Command::new("/proc/self/exe").arg0("corewheel").args(["backup", "create", "--to", store, "--dir"]).arg(dir).output();
    let output = output.map_err(|error| format!("cannot start the backup process: {error}"))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned());
    }
    let errors = String::from_utf8_lossy(&output.stderr);
    Err(errors.lines().last().unwrap_or("the backup process was killed").trim_start_matches("corewheel: ").to_owned())
}

pub(super) fn group_store(store: &str, group: &str) -> String {
    format!("{}/groups/{group}", store.trim_end_matches('/'))
}

/// The IDs of the cluster backups in a store, oldest first.
pub(super) fn ids(store: &Store) -> Result<Vec<String>, ToolError> {
    Ok(store.objects()?.iter().filter_map(|object| Some(object.name.strip_prefix("cluster/")?.strip_suffix(".json")?.to_owned())).collect())
}

impl Manifest {
    /// Reads the named cluster backup or the newest one, and checks that none of its parts was pruned.
    pub(super) fn read(address: &str, id: Option<&str>) -> Result<Manifest, ToolError> {
        let store = Store::open(address)?;
        let found = ids(&store)?.into_iter().rfind(|each| id.is_none_or(|id| each == id));
        let name = found.map(|id| format!("cluster/{id}.json"));
        let name = name.ok_or_else(|| ToolError::new(format!("no such cluster backup in {address}; see `corewheel backup list`")))?;
        let invalid = |why: String| ToolError::new(format!("cannot read {}: {why}", store.place(&name)));
        let manifest: Manifest =
            serde_json::from_reader(store.read(&name)?.take(MANIFEST_BYTES_MAX)).map_err(|error| invalid(error.to_string()))?;
        if manifest.version != VERSION {
            return Err(invalid(format!("unsupported format version {} (supported: {VERSION})", manifest.version)));
        }
        manifest.check(address).map(|()| manifest)
    }

    fn write(&self, address: &str) -> Result<String, ToolError> {
        self.check(address).map_err(|error| ToolError::new(format!("{error}; --backup-to must name a store that all nodes share")))?;
        let (id, json) = (timestamp::name(now_ms()), serde_json::to_vec(self).expect("plain data"));
        let failed = ToolError::step(format!("cannot write to {address}"));
        Store::open(address)?.write(&format!("cluster/{id}.json"), json.len() as u64, |into| into.write_all(&json).map_err(failed))?;
        Ok(id)
    }

    fn check(&self, address: &str) -> Result<(), ToolError> {
        for (group, id) in &self.groups {
            check_name(group).map_err(ToolError::new)?;
            if catalogs(&Store::open(&group_store(address, group))?)?.iter().all(|catalog| catalog.id != *id) {
                return Err(ToolError::new(format!("backup {id} of group '{group}' is not in {address}")));
            }
        }
        Ok(())
    }
}
