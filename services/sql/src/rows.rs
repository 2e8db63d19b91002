//! Finds the newest version of what a lock request names.
//!
//! At `READ COMMITTED`, a statement finds a row in its snapshot, waits for its lock, and goes on
//! with the newest version. By then the row may have a new primary key, and its old key another
//! row.

use crate::large_commit;
use crate::moves::Key;
use crate::request::Request;
use crate::state::state;
use store::{Context, Result, Revision};

#[derive(Default)]
pub(crate) struct NewestVersion {
    pub(crate) value: Option<Vec<u8>>,
    /// Whether it differs from the version in the snapshot.
    pub(crate) has_changed: bool,
    /// A row's new key. It is empty if that is unknown, and the statement must then restart.
    pub(crate) moved_to: Option<Key>,
}

/// What has become of a row whose key has been written since the snapshot.
enum Location {
    /// The snapshot has no such row.
    Absent,
    /// It now has this key, which may be the old one.
    At(Key),
    Deleted,
    /// A commit that did not report its moves may have moved it.
    Unknown,
}

/// Whatever has this key now.
pub(crate) fn read_key(
    ctx: &Context<'_>,
    request: &mut Request,
    key: &[u8],
) -> Result<NewestVersion> {
    let (value, has_changed) = compare_versions(ctx, request, key)?;
    Ok(NewestVersion {
        value: value.map(<[u8]>::to_vec),
        has_changed,
        moved_to: None,
    })
}

/// Whether the newest version of a key differs from that in the snapshot.
pub(crate) fn has_changed(ctx: &Context<'_>, request: &mut Request, key: &[u8]) -> Result<bool> {
    let (_, has_changed) = compare_versions(ctx, request, key)?;
    Ok(has_changed)
}

/// The newest value, and whether it is newer than the snapshot.
fn compare_versions<'a>(
    ctx: &'a Context<'_>,
    request: &mut Request,
    key: &'a [u8],
) -> Result<(Option<&'a [u8]>, bool)> {
    let snapshot = request.snapshot_revision(ctx, key);
    let latest = request.latest_revision(key);
    let entry = request.read(ctx, key, latest)?;
    let has_changed = match entry {
        Some(entry) => entry.mod_revision > snapshot,
        None => snapshot < latest && ctx.get_at(key, snapshot)?.is_some(),
    };
    Ok((entry.map(|entry| entry.value), has_changed))
}

/// The row that has this key in the request's snapshot, or in `first_snapshot` if there is one.
pub(crate) fn follow_row(
    ctx: &mut Context<'_>,
    request: &mut Request,
    key: &[u8],
    first_snapshot: Option<u64>,
) -> Result<NewestVersion> {
    let in_first = first_snapshot.and_then(|first| revision_in(ctx, request, first, key));
    let found_at = in_first.unwrap_or_else(|| request.snapshot_revision(ctx, key));
    let latest = request.latest_revision(key);
    if let Some(entry) = request.read(ctx, key, latest)?
        && entry.mod_revision <= found_at
    {
        return Ok(NewestVersion {
            value: Some(entry.value.to_vec()),
            has_changed: false,
            moved_to: None,
        });
    }

    let mut newest = NewestVersion::default();
    match locate(ctx, request, key, found_at)? {
        Location::Absent => return Ok(newest),
        Location::Deleted => {}
        Location::Unknown => newest.moved_to = Some(Key::default()),
        Location::At(new_key) => {
            newest.value = read_key(ctx, request, &new_key)?.value;
            if *new_key != *key {
                newest.moved_to = Some(new_key);
            }
        }
    }
    newest.has_changed = true;
    Ok(newest)
}

/// The revision at which another snapshot than the request's reads `key`, unless it has expired.
fn revision_in(
    ctx: &mut Context<'_>,
    request: &Request,
    snapshot: u64,
    key: &[u8],
) -> Option<Revision> {
    let state = state(ctx);
    let visible = state.timeline.visible(snapshot, request.latest).ok()?;
    let applied = state.applied.in_progress_at(visible.base);
    let large_commits = request.applying.iter().chain(applied);
    let base = large_commit::revision_of(large_commits, key, visible.base);
    let revision = visible.late_change(ctx, key).unwrap_or(base);
    (revision >= ctx.compacted()).then_some(revision)
}

/// The newest version of `key` must not be the one at `found_at`.
fn locate(
    ctx: &mut Context<'_>,
    request: &Request,
    key: &[u8],
    found_at: Revision,
) -> Result<Location> {
    if ctx.get_at(key, found_at)?.is_none() {
        return Ok(Location::Absent);
    }
    let state = state(ctx);
    if !state.moves.is_complete_after(found_at) || state.applied.may_have_moved(key, found_at) {
        return Ok(Location::Unknown);
    }
    let Some((last_key, arrived_at)) = state.moves.follow(key, found_at) else {
        return Ok(Location::Deleted);
    };
    // A key that was created later belongs to another row.
    match ctx.get_at(&last_key, request.latest_revision(&last_key))? {
        Some(entry) if entry.create_revision <= arrived_at => Ok(Location::At(last_key)),
        _ => Ok(Location::Deleted),
    }
}
