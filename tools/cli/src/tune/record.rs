//! The record of changed settings and their original values. It is written before any change, so
//! that every change can be reverted.

use super::TunerResult;
use super::tuners::Setting;
use crate::ToolError;
use crate::host::Host;
use serde::{Deserialize, Serialize};
use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};

/// The record's default path.
pub(super) const RECORD: &str = "/var/lib/corewheel-tune/before.json";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Change {
    /// The name of the tuner.
    pub(super) matter: String,
    pub(super) path: String,
    /// The value before the first change.
    pub(super) before: String,
    pub(super) after: String,
}

/// The record file and its contents.
pub(super) struct Record {
    path: PathBuf,
    saved: Saved,
}

/// The file's contents.
#[derive(Default, Serialize, Deserialize)]
struct Saved {
    /// The boot ID, because a reboot undoes all changes.
    boot: String,
    changes: Vec<Change>,
}

impl Record {
    pub(super) fn load(host: &Host) -> Result<Record, ToolError> {
        let path = host.path(RECORD);
        let failed =
            |why: &dyn std::fmt::Display| ToolError::Machine(format!("{}: {why}", path.display()));
        let boot = host
            .value("/proc/sys/kernel/random/boot_id")
            .unwrap_or_default();
        let saved: Saved = match fs::read(&path) {
            Ok(text) => serde_json::from_slice(&text).map_err(|error| failed(&error))?,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Saved::default(),
            Err(error) => return Err(failed(&error)),
        };
        let saved = if saved.boot == boot {
            saved
        } else {
            Saved {
                boot,
                changes: Vec::new(),
            }
        };
        Ok(Record { path, saved })
    }

    pub(super) fn changes(&self) -> &[Change] {
        &self.saved.changes
    }

    /// Records the pending changes. A setting that was changed before keeps its original value.
    pub(super) fn add(&mut self, results: &[TunerResult]) -> Result<(), ToolError> {
        for (matter, Setting { path, now, wanted }) in results
            .iter()
            .flat_map(|result| result.changes.iter().map(|setting| (result.name, setting)))
        {
            match self
                .saved
                .changes
                .iter_mut()
                .find(|change| change.path == *path)
            {
                Some(change) => change.after.clone_from(wanted),
                None => {
                    let matter = matter.to_owned();
                    let path = path.clone();
                    let before = now.clone();
                    let after = wanted.clone();
                    self.saved.changes.push(Change {
                        matter,
                        path,
                        before,
                        after,
                    });
                }
            }
        }
        self.save()
    }

    /// Retains only these changes. Deletes the file if there are none.
    pub(super) fn retain(&mut self, left: Vec<Change>) -> Result<(), ToolError> {
        self.saved.changes = left;
        if self.saved.changes.is_empty() {
            return fs::remove_file(&self.path).map_err(ToolError::step(self.path.display()));
        }
        self.save()
    }

    fn save(&self) -> Result<(), ToolError> {
        let folder = self.path.parent().unwrap_or(Path::new("/"));
        let temporary = self.path.with_extension("tmp");
        let text = serde_json::to_vec_pretty(&self.saved).expect("plain fields");
        let written = fs::create_dir_all(folder).and_then(|()| {
            let mut file = File::create(&temporary)?;
            file.write_all(&text)?;
            file.sync_all()?;
            fs::rename(&temporary, &self.path)?;
            File::open(folder)?.sync_all()
        });
        written.map_err(ToolError::step(format!(
            "cannot record the original values in {}",
            self.path.display()
        )))
    }
}
