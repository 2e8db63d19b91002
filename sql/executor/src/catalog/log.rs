//! The log of changed catalog records, from which any node updates its cached catalog without
//! reading all of it.
//!
//! A commit that changes the catalog locks the log's head last, so entries are numbered in commit
//! order. The log is only a hint: where an entry is missing, readers compare every record.

use std::collections::BTreeSet;

use bytes::Bytes;
use rpds::RedBlackTreeMapSync;
use sql_planner::metadata::Oid;
use sql_storage::{LockMode, LockWait, Transaction, View};
use sql_types::Result;

use crate::foundation::layout::{self, CATALOG, CATALOG_LOG};

/// Older entries are deleted.
const ENTRIES_MAX: u64 = 1024;
/// A commit that changes more records gets no entry.
const ENTRY_RECORDS_MAX: usize = 1024;

/// The kind and OID of a catalog record.
pub(super) type RecordId = (u8, Oid);

/// What one committed version of the catalog knows of the log.
#[derive(Clone, Default)]
pub(super) struct Log {
    /// A forced recovery can lose commits and reuse their numbers, so numbers are compared only
    /// within one epoch of the engine.
    pub(super) epoch: u64,
    /// The number of its last commit, if that was logged.
    position: Option<u64>,
    entries: RedBlackTreeMapSync<u64, Vec<RecordId>>,
}

impl Log {
    /// The log in the snapshot of `transaction`, which may be older or newer than this one.
    pub(super) async fn read(&self, transaction: &Transaction) -> Result<Self> {
        let found = transaction
            .get_committed(&[head_key()], View::Statement)
            .await?;
        let position = found[0]
            .as_deref()
            .map(layout::decode_record::<u64>)
            .transpose()?;
        let epoch = transaction.epoch();
        let Some((old, new)) = self
            .position
            .zip(position)
            .filter(|(old, new)| self.epoch == epoch && old < new && new - old <= ENTRIES_MAX)
        else {
            return Ok(Self {
                epoch,
                position,
                ..Self::default()
            });
        };
        let mut entries = self.entries.clone();
        let keys = Vec::from_iter((old + 1..=new).map(entry_key));
        for (number, entry) in
            (old + 1..).zip(transaction.get_committed(&keys, View::Statement).await?)
        {
            entries.remove_mut(&number.wrapping_sub(ENTRIES_MAX));
            if let Some(entry) = entry {
                entries.insert_mut(number, layout::decode_record(&entry)?);
            }
        }
        Ok(Self {
            epoch,
            position,
            entries,
        })
    }

    /// The records that may differ between two versions, if the log shows them.
    pub(super) fn changes(&self, other: &Self) -> Option<BTreeSet<RecordId>> {
        let (own, theirs) = self
            .position
            .zip(other.position)
            .filter(|(own, theirs)| self.epoch == other.epoch && own != theirs)?;
        let entries = if own > theirs {
            &self.entries
        } else {
            &other.entries
        };
        let mut changes = BTreeSet::new();
        for number in own.min(theirs) + 1..=own.max(theirs) {
            changes.extend(entries.get(&number)?);
        }
        Some(changes)
    }
}

/// Makes the commit of a transaction advance the catalog's version and add an entry to the log.
pub(crate) fn announce_change(transaction: &Transaction) {
    transaction.change_catalog_with(|transaction| Box::pin(add_entry(transaction)));
}

async fn add_entry(transaction: &Transaction) -> Result<()> {
    let changes: Vec<_> = transaction
        .written_keys(&layout::range(CATALOG))?
        .iter()
        .filter_map(|key| layout::split_catalog_key(key))
        .collect();
    // The lock is only held during commits.
    transaction.set_lock_timeout(None);
    let head = transaction
        .lock_keys(&[head_key()], LockMode::Update, LockWait::Block)
        .await?
        .pop()
        .and_then(|locked| locked.value);
    let number = head
        .as_deref()
        .map_or(Ok(0), layout::decode_record::<u64>)?
        + 1;
    if changes.len() <= ENTRY_RECORDS_MAX {
        transaction.put(entry_key(number), layout::encode_record(&changes)?)?;
    }
    if number > ENTRIES_MAX {
        transaction.delete(entry_key(number - ENTRIES_MAX))?;
    }
    transaction.put(head_key(), layout::encode_record(&number)?)
}

fn head_key() -> Bytes {
    Bytes::copy_from_slice(&CATALOG_LOG.to_be_bytes())
}

fn entry_key(number: u64) -> Bytes {
    [&CATALOG_LOG.to_be_bytes()[..], &number.to_be_bytes()]
        .concat()
        .into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::foundation::layout::record;

    fn log(position: Option<u64>, numbers: &[u64]) -> Log {
        Log {
            epoch: 1,
            position,
            entries: numbers
                .iter()
                .map(|number| (*number, vec![(record::TABLE, *number as Oid)]))
                .collect(),
        }
    }

    #[test]
    fn changes_are_known_only_without_gaps() {
        let old = log(Some(3), &[3]);
        let new = log(Some(5), &[2, 4, 5]);
        assert_eq!(
            new.changes(&old),
            Some([(record::TABLE, 4), (record::TABLE, 5)].into())
        );
        assert_eq!(old.changes(&new), new.changes(&old));
        assert_eq!(new.changes(&log(Some(1), &[])), None);
        assert_eq!(new.changes(&log(None, &[])), None);
        assert_eq!(new.changes(&Log { epoch: 2, ..old }), None);
    }
}
