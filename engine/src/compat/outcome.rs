//! The released form of a transaction's [outcome](Current).

use crate::txn::multi::Replies;
use crate::txn::multi::outcome::{Outcome as Current, ShardSet};
use base::slot_map::CoreId;

/// The result of a transaction.
#[derive(Clone, Debug)]
pub enum Outcome {
    /// All commands ran.
    Done(Replies),
    /// A watched key changed. Nothing ran.
    Changed,
    /// Rejected with this error for lack of capacity. Nothing ran.
    Refused(&'static [u8]),
    /// No longer produced: a transaction waits for locks.
    Busy,
    /// A script accessed another shard's keys and was rolled back.
    Roams,
    /// Nothing ran. The script must be sent to this core once the earlier ones have finished.
    RerunOn(CoreId),
}

pub(super) fn current_outcome(released: Outcome) -> Current {
    match released {
        Outcome::Done(replies) => Current::Done(replies),
        Outcome::Changed => Current::Changed,
        Outcome::Refused(error) => Current::Refused(error),
        Outcome::Busy | Outcome::Roams => Current::RerunWith(ShardSet::All),
        Outcome::RerunOn(core) => Current::RerunOn(core),
    }
}

pub(super) fn released_outcome(current: Current) -> Outcome {
    match current {
        Current::Done(replies) => Outcome::Done(replies),
        Current::Changed => Outcome::Changed,
        Current::Refused(error) => Outcome::Refused(error),
        Current::RerunWith(_) => Outcome::Roams,
        Current::RerunOn(core) => Outcome::RerunOn(core),
    }
}
