//! `NAMESPACE ERASE` for versioned keys, locks and elections. Leases have no names, and only lose
//! their keys.

use crate::{deletion, kv};
use store::{Context, Erasure, Result, Tally};

/// History goes by compaction: removing only some changes would let a resuming watcher miss the
/// deletes without an error.
pub(crate) fn erase(ctx: &mut Context<'_>, erasure: &mut Erasure<'_>) -> Result<bool> {
    // A large delete in progress still adds to the history.
    if ctx.row(deletion::PENDING).is_some() {
        return Ok(false);
    }
    match erasure.phase() {
        0 => erasure.scan_keys(ctx, erasure.prefix(), |ctx, erasure, key| {
            erasure.count(Tally::Keys, kv::delete(ctx, key)?.into());
            erasure.spend(0);
            Ok(())
        })?,
        _ => erasure.compact_history(ctx)?,
    }
    Ok(erasure.phase() > 1)
}
