//! Writes that fill a store with the state of another system. They make no history.
//!
//! A transaction that uses them must make no other versioned write.

use crate::limits::KEY_BYTES_MAX;
use crate::transaction::Op;
use crate::{Context, Entry, Result, Revision};

impl Context<'_> {
    /// Raises the store's revision to `revision`, and makes all earlier ones unreadable.
    pub fn start_at(&mut self, revision: Revision) {
        self.apply(Op::StartAt(revision));
    }

    /// Sets the current version of a key, after [`Context::start_at`]. The entry's revisions must
    /// not exceed the store's.
    pub fn load(&mut self, entry: Entry<'_>) -> Result<()> {
        self.check_size(entry.key, KEY_BYTES_MAX, entry.value)
            .map(|()| self.apply(Op::Load(entry)))
    }

    /// Removes a key, after [`Context::start_at`].
    pub fn unload(&mut self, key: &[u8]) {
        self.apply_if(self.get(key).is_some(), Op::Unload(key));
    }
}
