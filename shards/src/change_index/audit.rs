//! Looks for the keys that a finished copy has left out, and reports them as a running copy does.
//!
//! Release 0.3.0 skips long keys and large values without a record, and its progress rows look like
//! any others. So a leader scans each index's keys once after it has loaded the rows.

use super::copy::{CopyCursor, check_length};
use super::oversized::is_oversized;
use super::{Keys, Partition};

/// The keys and hash buckets that one partition visits in a pass of maintenance.
const VISITS_PER_PASS: usize = 32;

/// How far the scan has come.
#[derive(Default)]
pub(super) struct Audit {
    cursor: CopyCursor,
    /// The scan stays at this key until it is deleted.
    long_key: Option<Box<[u8]>>,
}

impl Audit {
    /// For a partition without an index, whose copies have yet to start.
    pub(super) fn finished() -> Audit {
        Audit {
            cursor: CopyCursor::DONE,
            long_key: None,
        }
    }

    pub(super) fn is_finished(&self) -> bool {
        self.cursor.is_done()
    }
}

impl Partition<'_> {
    pub(super) fn continue_audit(&mut self, keys: &impl Keys) {
        self.state.audit.long_key = None;
        let is_linked = !self.definition.links.is_empty();
        let mut visits = 0;
        while !self.state.audit.is_finished() && visits < VISITS_PER_PASS {
            let mut next = self.state.audit.cursor;
            let names = self.copy_next(keys, &mut next);
            visits += 1 + names.len();
            for name in names {
                let key = self.key(&name);
                if check_length(keys, &key).is_err() {
                    self.state.audit.long_key = Some(name);
                    return;
                }
                let is_left_out = |record| is_oversized(keys, &key, record);
                if is_linked && keys.raw_record(&key).is_some_and(is_left_out) {
                    self.record_oversized(&name);
                }
            }
            self.state.audit.cursor = next;
        }
    }

    /// Fails while the scan stays at a long key with this prefix.
    pub(super) fn check_audit(&self, keys: &impl Keys, prefix: &[u8]) -> Result<(), String> {
        match &self.state.audit.long_key {
            Some(name) if name.starts_with(prefix) => check_length(keys, &self.key(name)),
            _ => Ok(()),
        }
    }
}
