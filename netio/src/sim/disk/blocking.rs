//! Blocking reads of simulated files, which take no simulated time.
//!
//! A [`BlockingFile`] must be `Send`, and a simulated disk is not. All workers of a simulation run
//! on one thread, so the handle is a key into a table of that thread.

use super::{Handle, SimDisk};
use crate::file::{Aligned, BlockingFile, FileFailure};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;

thread_local! {
    static FILES: RefCell<BTreeMap<u64, (SimDisk, Handle)>> =
        const { RefCell::new(BTreeMap::new()) };
}

struct SimFile(u64);

impl SimDisk {
    pub(in crate::sim) fn blocking_file(&self, handle: Handle) -> Arc<dyn BlockingFile> {
        FILES.with_borrow_mut(|files| {
            let key = files.last_key_value().map_or(0, |(last, _)| last + 1);
            files.insert(key, (self.clone(), handle));
            Arc::new(SimFile(key))
        })
    }
}

impl BlockingFile for SimFile {
    fn read(&self, at: u64, mut buffer: Aligned) -> Result<Aligned, FileFailure> {
        let (disk, handle) = FILES.with_borrow(|files| files[&self.0].clone());
        let seen = disk
            .0
            .borrow_mut()
            .tree
            .file_mut(&handle)
            .read(at as usize, buffer.len());
        buffer.clear();
        buffer.extend_from_slice(&seen);
        Ok(buffer)
    }
}

impl Drop for SimFile {
    fn drop(&mut self) {
        // The table is gone if the thread is exiting.
        let _ = FILES.try_with(|files| files.borrow_mut().remove(&self.0));
    }
}
