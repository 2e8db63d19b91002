//! What was changed and how it was before, in a file: written before anything changes, so that everything can be taken back whatever happens.

use super::Matter;
use super::tuners::Knob;
use crate::ToolError;
use crate::host::Host;
use serde::{Deserialize, Serialize};
use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};

/// Where it is, unless somebody says otherwise.
pub(super) const RECORD: &str = "/var/lib/corewheel-tune/before.json";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Change {
    /// Of which matter it is.
    pub(super) matter: String,
    pub(super) path: String,
    /// As it was before the first change.
    pub(super) before: String,
    pub(super) after: String,
}

/// See the head of this file.
pub(super) struct Record {
    path: PathBuf,
    saved: Saved,
}

/// What the file holds.
#[derive(Default, Serialize, Deserialize)]
struct Saved {
    /// Since which start of the machine: the next one undoes everything.
    boot: String,
    changes: Vec<Change>,
}

impl Record {
    pub(super) fn load(host: &Host) -> Result<Record, ToolError> {
        let path = host.path(RECORD);
        let failed = |why: &dyn std::fmt::Display| ToolError::Machine(format!("{}: {why}", path.display()));
        let boot = host.value("/proc/sys/kernel/random/boot_id").unwrap_or_default();
        let saved: Saved = match fs::read(&path) {
            Ok(text) => serde_json::from_slice(&text).map_err(|error| failed(&error))?,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Saved::default(),
            Err(error) => return Err(failed(&error)),
        };
        let saved = if saved.boot == boot { saved } else { Saved { boot, changes: Vec::new() } };
        Ok(Record { path, saved })
    }

    pub(super) fn changes(&self) -> &[Change] {
        &self.saved.changes
    }

    /// Remembers what is about to be changed. What it was before an earlier change stays.
    pub(super) fn note(&mut self, matters: &[Matter]) -> Result<(), ToolError> {
        for (matter, Knob { path, now, wanted }) in matters.iter().flat_map(|matter| matter.changes.iter().map(|knob| (matter.name, knob)))
        {
            match self.saved.changes.iter_mut().find(|change| change.path == *path) {
                Some(change) => change.after.clone_from(wanted),
                None => {
                    let (matter, path, before, after) = (matter.to_owned(), path.clone(), now.clone(), wanted.clone());
                    self.saved.changes.push(Change { matter, path, before, after });
                }
            }
        }
        self.save()
    }

    /// Leaves only these; none, and the file goes.
    pub(super) fn keep(&mut self, left: Vec<Change>) -> Result<(), ToolError> {
        self.saved.changes = left;
        if self.saved.changes.is_empty() {
            return fs::remove_file(&self.path).map_err(ToolError::step(self.path.display()));
        }
        self.save()
    }

    fn save(&self) -> Result<(), ToolError> {
        let folder = self.path.parent().unwrap_or(Path::new("/"));
        let aside = self.path.with_extension("tmp");
        let text = serde_json::to_vec_pretty(&self.saved).expect("plain fields");
        let written = fs::create_dir_all(folder).and_then(|()| {
            let mut file = File::create(&aside)?;
            file.write_all(&text)?;
            file.sync_all()?;
            fs::rename(&aside, &self.path)?;
            File::open(folder)?.sync_all()
        });
        written.map_err(ToolError::step(format!("cannot record the original values in {}", self.path.display())))
    }
}
