//! Finds the newest version of a row that a snapshot shows.

use crate::moves::Key;
use crate::request::Request;
use crate::state::state;
use store::{Context, Result, Revision};

pub(crate) enum Location {
    /// The snapshot has no such row.
    Absent,
    /// It has changed and now has this key, which may be the old one.
    At(Key),
    Deleted,
    /// It has changed, and a commit that did not report its moves may be the cause.
    Unknown,
}

/// `since` is the revision at which the snapshot reads `key`, whose newest version is not from
/// then.
pub(crate) fn locate(
    ctx: &mut Context<'_>,
    request: &Request,
    key: &[u8],
    since: Revision,
) -> Result<Location> {
    if ctx.get_at(key, since)?.is_none() {
        return Ok(Location::Absent);
    }
    let state = state(ctx);
    if !state.moves.is_complete_after(since) || state.finished.may_have_moved(key, since) {
        return Ok(Location::Unknown);
    }
    let Some((key, since)) = state.moves.follow(key, since) else {
        return Ok(Location::Deleted);
    };
    let is_same_row = ctx
        .get_at(&key, request.latest_of(&key))?
        .is_some_and(|entry| entry.create_revision <= since);
    Ok(if is_same_row {
        Location::At(key)
    } else {
        Location::Deleted
    })
}
