//! Counts the two-phase commits that a store shares with each other store, so that the client can
//! detect that one lost its part.
//!
//! The primary counts a commit with its decision, and every other store with its writes. Once
//! nothing is in doubt, what a primary has decided for a store therefore equals what that store has
//! applied from it. A store that goes back in time breaks the equality for good, because later
//! commits raise both numbers alike.

use crate::args::{STORES_MAX, list, store_number};
use crate::layout::{LEDGER, create_store, number};
use crate::state::state;
use std::collections::BTreeMap;
use store::{Args, Context, KeyRange, Result, Value, array};

const COUNT_BYTES: usize = size_of::<u64>();

/// The commits that this store shares with one other.
#[derive(Clone, Copy, Default)]
struct Counts {
    /// Those that this store decided as their primary.
    decided: u64,
    /// Those that the other decided, and this store applied.
    applied: u64,
}

impl Counts {
    fn encode(self) -> Vec<u8> {
        [self.decided.to_be_bytes(), self.applied.to_be_bytes()].concat()
    }

    fn decode(row: &[u8]) -> Counts {
        Counts {
            decided: number(row),
            applied: row.get(COUNT_BYTES..).map_or(0, number),
        }
    }
}

/// At the primary, in the store transaction that logs the decision.
pub(crate) fn count_decision(ctx: &mut Context<'_>, primary: u64, stores: &[u64]) -> Result<()> {
    let one_decided = Counts {
        decided: 1,
        applied: 0,
    };
    for other in stores.iter().filter(|store| **store != primary) {
        add(ctx, *other, one_decided)?;
    }
    Ok(())
}

/// At any other store, in the store transaction that takes the commit out of doubt.
pub(crate) fn count_application(ctx: &mut Context<'_>, primary: u64) -> Result<()> {
    let one_applied = Counts {
        decided: 0,
        applied: 1,
    };
    add(ctx, primary, one_applied)
}

/// Adds the amounts in `[(store decided applied)...]`, with which the client writes off lost
/// commits. Returns `[store, decided, applied, in doubt]` for each other store.
pub(crate) fn adjust_and_list(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Value> {
    let adjustments = list(args, STORES_MAX, |args| {
        let other = store_number(args)?;
        let decided = args.unsigned("decided")?;
        let applied = args.unsigned("applied")?;
        Ok((other, Counts { decided, applied }))
    })?;
    // A store that was replaced by an empty one does not exist yet.
    if !adjustments.is_empty() {
        create_store(ctx)?;
    }
    for (other, amounts) in adjustments {
        add(ctx, other, amounts)?;
    }

    let mut entries = BTreeMap::<u64, (Counts, u64)>::new();
    for (key, row) in ctx.rows(&KeyRange::prefix(LEDGER)) {
        let other = number(&key[LEDGER.len()..]);
        entries.insert(other, (Counts::decode(row), 0));
    }
    for (_, pending) in state(ctx).pending.in_doubt() {
        if pending.is_counted {
            let (_, in_doubt) = entries.entry(pending.primary).or_default();
            *in_doubt += 1;
        }
    }
    Ok(entries
        .into_iter()
        .map(|(other, (counts, in_doubt))| array![other, counts.decided, counts.applied, in_doubt])
        .collect())
}

fn add(ctx: &mut Context<'_>, other: u64, amounts: Counts) -> Result<()> {
    let key = [LEDGER, &other.to_be_bytes()].concat();
    let old = ctx.row(&key).map(Counts::decode).unwrap_or_default();
    let new = Counts {
        decided: old.decided.saturating_add(amounts.decided),
        applied: old.applied.saturating_add(amounts.applied),
    };
    ctx.put_row(&key, &new.encode())
}
