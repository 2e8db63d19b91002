//! Confirms that neighbors agree on a key, and repairs it otherwise.
//!
//! A whole value is read when its page is, so expiry, eviction and crossing changes can leave two
//! regions with different values and no row to send. A region therefore starts an exchange of
//! [`Check`]s when it gets a snapshot, or merges a whole write with parts of its own. Two neighbors
//! must have the same value once each has seen all the other's rows of the key. A digest costs as
//! much as the value is large, so it is computed only once that is true.
//!
//! | Received | The receiver sends |
//! | --- | --- |
//! | `Busy` | `Quiet` |
//! | `Quiet` | `Digest` |
//! | `Digest` | If its own differs, a snapshot or a request. A new check follows that |
//!
//! A region with a row that the neighbor has not acknowledged sends `Busy` instead.

use super::index::{ALL, CHECK, slot_of};
use super::part::{Check, Part};
use crate::change_index::conflict::Sender;
use crate::change_index::rows::Change;
use crate::change_index::send::Recipient;
use crate::change_index::{Keys, Partition};
use crate::key::Key;

impl Partition<'_> {
    pub(super) fn start_check(&mut self, key: &Key<'_>) {
        self.push_message(key, &Part::Check(Check::Quiet));
    }

    /// What a check's row becomes in a page.
    pub(super) fn outgoing_check(
        &self,
        keys: &impl Keys,
        key: &Key<'_>,
        stored: Check,
        recipient: &Recipient,
    ) -> Check {
        match stored {
            _ if !self.are_all_seen(key, |change| recipient.has_seen(change)) => Check::Busy,
            Check::Digest(_) => Check::Digest(keys.value_digest(key)),
            other => other,
        }
    }

    pub(super) fn merge_check(
        &mut self,
        keys: &impl Keys,
        key: &Key<'_>,
        sender: &Sender,
        check: Check,
    ) {
        match check {
            // The digest is computed when the row is sent.
            Check::Quiet => self.push_message(key, &Part::Check(Check::Digest(0))),
            Check::Digest(digest) if self.are_all_seen(key, |change| sender.has_seen(change)) => {
                if digest == keys.value_digest(key) {
                    return;
                }
                let repair = match keys.raw_record(key) {
                    Some(_) => Part::Snapshot,
                    None => Part::Request(sender.source),
                };
                self.push_message(key, &repair);
            }
            Check::Busy | Check::Digest(_) => self.start_check(key),
        }
    }

    fn are_all_seen(&self, key: &Key<'_>, has_seen: impl Fn(&Change) -> bool) -> bool {
        let parts = self.parts_in(key, ALL);
        let writes = parts.filter(|row| slot_of(&row.part) != CHECK);
        let mut changes = writes.map(|row| row.change).chain(self.change_of(key));
        changes.all(|change| has_seen(&change))
    }
}
