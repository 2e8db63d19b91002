//! Counts the two-phase commits that a store shares with each other store, so that the front end
//! can detect that one lost its part.
//!
//! The primary counts a commit with its decision, and every other store with its writes. Once
//! nothing is in doubt, what a primary has decided for a store therefore equals what that store has
//! applied from it. A store that goes back in time breaks the equality for good, because later
//! commits raise both numbers alike.

use crate::home::{STORES_MAX, store_number};
use crate::layout::{FORMAT, LEDGER, number};
use crate::pending::Phase;
use crate::request::list;
use crate::state::state;
use std::collections::BTreeMap;
use store::{Args, Context, FeatureLevel, KeyRange, Result, Value, array};

const COUNT_BYTES: usize = size_of::<u64>();

/// The commits that this store shares with one other.
#[derive(Clone, Copy, Default)]
pub(crate) struct Counts {
    /// Those that this store decided as their primary.
    decided: u64,
    /// Those that the other decided, and this store applied.
    applied: u64,
}

impl Counts {
    pub(crate) const ONE_DECIDED: Counts = Counts {
        decided: 1,
        applied: 0,
    };
    pub(crate) const ONE_APPLIED: Counts = Counts {
        decided: 0,
        applied: 1,
    };

    fn decode(row: &[u8]) -> Counts {
        Counts {
            decided: number(row),
            applied: row.get(COUNT_BYTES..).map_or(0, number),
        }
    }
}

/// Adds the amounts in `[(store decided applied)...]`, with which the front end writes off lost
/// commits.
/// Returns `[store, decided, applied, in doubt]` for each other store.
pub(crate) fn adjust_and_list(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Value> {
    ctx.feature_level()
        .require(FeatureLevel::V6, "counting two-phase commits")?;
    let adjustments = list(args, STORES_MAX, |args| {
        let other = store_number(args)?;
        Ok((
            other,
            Counts {
                decided: args.unsigned("decided")?,
                applied: args.unsigned("applied")?,
            },
        ))
    })?;
    // A store that was replaced by an empty one does not exist yet.
    if !adjustments.is_empty() && ctx.row(FORMAT).is_none() {
        ctx.put_row(FORMAT, &[1])?;
    }
    for (other, amounts) in adjustments {
        add(ctx, other, amounts)?;
    }
    let mut entries = BTreeMap::<u64, (Counts, u64)>::new();
    for (key, row) in ctx.rows(&KeyRange::prefix(LEDGER)) {
        entries.insert(number(&key[LEDGER.len()..]), (Counts::decode(row), 0));
    }
    for pending in state(ctx)
        .pending
        .values()
        .filter(|pending| pending.is_counted && pending.phase == Phase::Logged)
    {
        let (_, in_doubt) = entries.entry(pending.primary).or_default();
        *in_doubt += 1;
    }
    Ok(entries
        .into_iter()
        .map(|(other, (counts, in_doubt))| array![other, counts.decided, counts.applied, in_doubt])
        .collect())
}

pub(crate) fn add(ctx: &mut Context<'_>, other: u64, amounts: Counts) -> Result<()> {
    let key = [LEDGER, &other.to_be_bytes()].concat();
    let old = ctx.row(&key).map(Counts::decode).unwrap_or_default();
    let decided = old.decided.saturating_add(amounts.decided);
    let applied = old.applied.saturating_add(amounts.applied);
    ctx.put_row(
        &key,
        &[decided.to_be_bytes(), applied.to_be_bytes()].concat(),
    )
}
