//! The function libraries that all cores share.
//!
//! Every change gets the next edition number. A core remembers the edition that it last saw and compiles only the libraries that
//! changed since, so the cost of a `FUNCTION LOAD` does not grow with the number of libraries.

use super::functions::Sources;
use super::host::Listener;
use scripts::{Restore, Runtime};
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

type LibraryName = Box<[u8]>;

/// The sources of all durable libraries.
#[derive(Debug, Default)]
pub(super) struct SharedLibraries {
    edition: u64,
    /// The edition in which each library was last stored.
    editions: HashMap<LibraryName, u64>,
    sources: BTreeMap<(u64, LibraryName), Arc<[u8]>>,
    /// The latest edition that deleted a library.
    last_deletion: u64,
    /// Changes whose predecessor still waits for the WAL.
    pending: BTreeMap<u64, Sources>,
}

impl SharedLibraries {
    /// Applies the changes of an edition once all earlier editions are applied. Returns the current edition.
    pub(super) fn publish(&mut self, edition: u64, changes: Sources) -> u64 {
        self.pending.insert(edition, changes);
        while let Some(changes) = self.pending.remove(&(self.edition + 1)) {
            self.edition += 1;
            for (name, code) in changes {
                if let Some((name, stored_in)) = self.editions.remove_entry(&name) {
                    self.sources.remove(&(stored_in, name));
                }
                if let Some(code) = code {
                    self.editions.insert(name.clone(), self.edition);
                    self.sources.insert((self.edition, name), code);
                } else {
                    self.last_deletion = self.edition;
                }
            }
        }
        self.edition
    }

    /// Brings a runtime from edition `seen` to the current edition, which is returned. It can be retried after an error.
    pub(super) fn update(&self, runtime: &mut Runtime, seen: u64) -> Result<u64, String> {
        if seen < self.last_deletion {
            let names = runtime.libraries().map(|(name, _)| name);
            let deleted: Vec<LibraryName> = names.filter(|name| !self.editions.contains_key(*name)).map(Box::from).collect();
            for name in deleted {
                runtime.library_delete(&name);
            }
        }
        let changed: Vec<&[u8]> = self.sources.range((seen + 1, LibraryName::default())..).map(|(_, code)| &code[..]).collect();
        runtime.libraries_restore(&changed, Restore::Replace, &mut Listener).map(|()| self.edition)
    }

    /// The number of libraries and the total size of their sources.
    pub(super) fn usage(&self) -> (usize, usize) {
        (self.sources.len(), self.sources.values().map(|code| code.len()).sum())
    }
}
