//! Locks the keys that a statement is about to insert, which is how unique indexes are enforced.
//!
//! Two transactions that insert the same key both lock it while it is absent. The second waits, and
//! then finds the key in use, or free again after a rollback.

use super::Locked;
use super::request::{KeyLock, KeyReply, Policy};
use crate::place::STORAGE_ID_BYTES;
use crate::range::successor;
use crate::resp::{Reply, pack};
use crate::write_buffer::check_key;
use crate::{KeyRange, Transaction};
use bytes::Bytes;
use sql_types::Result;

/// Fewer keys are not worth a request that may be refused.
const RUN_KEYS_MIN: usize = 32;
const RUN_KEYS_MAX: usize = 2048;
const RUN_BYTES_MAX: usize = 256 << 10;

impl Transaction {
    /// Locks those of the keys that are free, in order to add them. For one that is in use, it only
    /// waits until no transaction is removing it.
    pub async fn lock_new_keys(&self, keys: &[Bytes]) -> Result<Vec<Locked>> {
        if self.assume_absent(keys)? {
            return Ok(self.with_own_writes(keys, vec![KeyReply::default(); keys.len()]));
        }
        let replies = self.request_locks(keys, &|_| Policy::NewKey).await?;
        Ok(self.with_own_writes(keys, replies))
    }

    /// A shortcut for [`Transaction::lock_new_keys`]. It locks the keys of an index together, as a
    /// *run*, if they are distinct and no other key lies among them, as in a load in key order.
    /// Those keys are free, and are removed from the list.
    pub async fn lock_vacant_keys(&self, keys: &mut Vec<Bytes>) -> Result<()> {
        let is_assuming = self.state().assumptions.is_some();
        if keys.len() < RUN_KEYS_MIN || is_assuming {
            return Ok(());
        }
        // A run is a request of its own, which does not carry them.
        self.take_guards().await?;

        let mut sorted = Vec::from_iter(keys.iter().map(|key| &key[..]));
        sorted.sort();
        let runs: Vec<_> = sorted
            .chunk_by(|a, b| a.first_chunk::<STORAGE_ID_BYTES>() == b.first_chunk())
            .collect();
        let mut locked_spans = Vec::new();
        for run in runs {
            let span = KeyRange {
                start: Bytes::copy_from_slice(run[0]),
                end: successor(run[run.len() - 1]),
            };
            let has_usable_size = (RUN_KEYS_MIN..=RUN_KEYS_MAX).contains(&run.len());
            // The store sees neither a duplicate within the statement nor a buffered write. The
            // caller finds both, key by key.
            if !has_usable_size || !run.is_sorted_by(|a, b| a < b) || self.has_written(&span) {
                continue;
            }
            // No other transaction can know of an index that this one has created.
            let is_private = self.state().is_known_empty(run[0]);
            if is_private || self.try_lock_run(run).await? {
                locked_spans.push(span);
            }
        }
        keys.retain(|key| !locked_spans.iter().any(|span| span.contains(key)));
        Ok(())
    }

    /// Returns false, with nothing locked, if the run is too large or its span is not vacant.
    async fn try_lock_run(&self, keys: &[&[u8]]) -> Result<bool> {
        let mut packed = Vec::new();
        for key in keys {
            check_key(key)?;
            pack(&mut packed, key);
        }
        let _locking = self.0.locking.lock().await;
        if packed.len() > RUN_BYTES_MAX {
            return Ok(false);
        }
        let packed = Bytes::from(packed);
        let run = KeyLock {
            policy: Policy::Run,
            key: &packed,
        };
        let place = self.0.database.place_of(keys[0]);
        let replies = self.lock_batch(place, &[run]).await?;
        let is_skipped = replies == [Reply::Null];
        Ok(!is_skipped)
    }
}
