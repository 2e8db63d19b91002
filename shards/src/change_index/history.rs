//! Detects that a partition has gone back in time, as it does when a volume snapshot or older files
//! replace its directory.
//!
//! A consumer can only acknowledge what it was sent. A new leader therefore sends it no change
//! before it has *verified* one acknowledgement against the *ceiling*: the partition's clock when
//! changes could last be sent. A higher acknowledgement is of a write that this data has lost. The
//! current clock is no substitute, because the first local write moves it past all lost ones.

use super::Partition;
use super::codec::{put_numbers, take_numbers};
use super::rows::{CEILING, row_key};
use std::collections::BTreeMap;

/// The ceiling of a partition that had no index.
pub(super) const NO_HISTORY: u64 = 0;

/// What a consumer's acknowledgements have shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Unverified,
    Verified,
    RolledBack,
}

/// What one leader knows about a partition's past.
#[derive(Default)]
pub(super) struct History {
    /// The value of `ChangeIndex::tenure` for which it holds.
    tenure: u64,
    /// The ceiling of a consumer for which none is stored.
    initial_clock: u64,
    verdicts: BTreeMap<u64, Verdict>,
    are_ceilings_stored: bool,
}

impl History {
    pub(super) fn new(tenure: u64, initial_clock: u64) -> History {
        History {
            tenure,
            initial_clock,
            ..History::default()
        }
    }

    pub(super) fn is_of(&self, tenure: u64) -> bool {
        self.tenure == tenure
    }

    pub(super) fn verdict(&self, consumer: u64) -> Verdict {
        self.verdicts
            .get(&consumer)
            .copied()
            .unwrap_or(Verdict::Unverified)
    }

    /// Makes a consumer that has started over unverified again.
    pub(super) fn forget_rollback(&mut self, consumer: u64) {
        if self.verdict(consumer) == Verdict::RolledBack {
            self.verdicts.remove(&consumer);
        }
    }
}

impl Partition<'_> {
    /// Compares an acknowledged sequence with the ceiling, unless an earlier one has passed.
    pub(super) fn verify(&mut self, consumer: u64, acknowledged: u64) -> Verdict {
        if self.state.history.verdict(consumer) == Verdict::Verified {
            return Verdict::Verified;
        }
        let verdict = if acknowledged <= self.ceiling(consumer) {
            Verdict::Verified
        } else {
            Verdict::RolledBack
        };
        self.state.history.verdicts.insert(consumer, verdict);
        // No change is sent before this deletion commits, so no later leader can see an outdated
        // ceiling.
        if verdict == Verdict::Verified && self.stored_ceiling(consumer).is_some() {
            self.rows.set(&row_key(CEILING, consumer), None);
        }
        verdict
    }

    pub(super) fn ceiling(&self, consumer: u64) -> u64 {
        self.stored_ceiling(consumer)
            .unwrap_or(self.state.history.initial_clock)
    }

    fn stored_ceiling(&self, consumer: u64) -> Option<u64> {
        let mut row = self.rows.row(&row_key(CEILING, consumer))?;
        take_numbers(&mut row).map(|[ceiling]| ceiling)
    }

    /// Preserves the ceilings of unverified consumers for the next leader. Call it before the clock
    /// advances.
    pub(super) fn store_ceilings(&mut self) {
        if self.state.history.are_ceilings_stored {
            return;
        }
        self.state.history.are_ceilings_stored = true;
        for consumer in self.definition.consumers() {
            let is_verified = self.state.history.verdict(consumer) == Verdict::Verified;
            if !is_verified && self.stored_ceiling(consumer).is_none() {
                let mut row = Vec::new();
                put_numbers(&mut row, [self.state.history.initial_clock]);
                self.rows.set(&row_key(CEILING, consumer), Some(&row));
            }
        }
    }

    /// Drops what is known about the links and sinks that the definition no longer has.
    pub(super) fn forget_former_consumers(&mut self) {
        let definition = self.definition;
        self.state
            .history
            .verdicts
            .retain(|id, _| definition.has_consumer(*id));

        let stored = self
            .rows
            .rows_from(&[CEILING])
            .map(|(key, _)| key)
            .take_while(|key| key[0] == CEILING);
        let is_former = |key: &&[u8]| {
            definition
                .consumers()
                .all(|consumer| row_key(CEILING, consumer) != **key)
        };
        let former: Vec<Vec<u8>> = stored.filter(is_former).map(<[u8]>::to_vec).collect();
        for key in former {
            self.rows.set(&key, None);
        }
    }
}
