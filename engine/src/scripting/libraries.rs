//! The function libraries that all cores share.
//!
//! Every change gets the next version number. A core remembers the version that it last saw and
//! compiles only the libraries that changed since, so the cost of a `FUNCTION LOAD` does not grow
//! with the number of libraries.

use super::functions::Sources;
use super::host::Listener;
use scripts::{Restore, Runtime};
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

type LibraryName = Box<[u8]>;

/// The sources of all durable libraries.
#[derive(Debug, Default)]
pub(super) struct SharedLibraries {
    library_version: u64,
    /// The version in which each library was last stored.
    stored_versions: HashMap<LibraryName, u64>,
    sources: BTreeMap<(u64, LibraryName), Arc<[u8]>>,
    /// The latest version that deleted a library.
    last_deletion: u64,
    /// Changes whose predecessor still waits for the WAL.
    pending: BTreeMap<u64, Sources>,
}

impl SharedLibraries {
    /// Applies the changes of a version once all earlier versions are applied. Returns the current
    /// version.
    pub(super) fn publish(&mut self, library_version: u64, changes: Sources) -> u64 {
        self.pending.insert(library_version, changes);
        while let Some(changes) = self.pending.remove(&(self.library_version + 1)) {
            self.library_version += 1;
            for (name, code) in changes {
                if let Some((name, stored_in)) = self.stored_versions.remove_entry(&name) {
                    self.sources.remove(&(stored_in, name));
                }
                if let Some(code) = code {
                    self.stored_versions
                        .insert(name.clone(), self.library_version);
                    self.sources.insert((self.library_version, name), code);
                } else {
                    self.last_deletion = self.library_version;
                }
            }
        }
        self.library_version
    }

    /// Brings a runtime from version `seen` to the current version, which is returned. It can be
    /// retried after an error.
    pub(super) fn update(&self, runtime: &mut Runtime, seen: u64) -> Result<u64, String> {
        if seen < self.last_deletion {
            let names = runtime.libraries().map(|(name, _)| name);
            let deleted: Vec<LibraryName> = names
                .filter(|name| !self.stored_versions.contains_key(*name))
                .map(Box::from)
                .collect();
            for name in deleted {
                runtime.library_delete(&name);
            }
        }
        let changed: Vec<&[u8]> = self
            .sources
            .range((seen + 1, LibraryName::default())..)
            .map(|(_, code)| &code[..])
            .collect();
        runtime
            .libraries_restore(&changed, Restore::Replace, &mut Listener)
            .map(|()| self.library_version)
    }

    /// The number of libraries and the total size of their sources.
    pub(super) fn usage(&self) -> (usize, usize) {
        (
            self.sources.len(),
            self.sources.values().map(|code| code.len()).sum(),
        )
    }
}
