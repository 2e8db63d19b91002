//! Estimates how much a write copies when its path has many matches, so that admission can refuse
//! one that will never fit.
//!
//! A request that the handler would reject counts as zero.

use crate::key::Db;
use crate::shard::Shard;
use crate::value::json::{Budget, Kind, Path, find_simple};
use wire::Args;

/// For `JSON.SET` and `JSON.MERGE`.
pub(in crate::command) fn of_set(shard: &Shard, args: Args<'_>, db: Db, now: u64) -> u64 {
    let matches = count_matches(shard, db, args.get(1), args.get(2), None, now);
    matches * args.get(3).len() as u64
}

/// For `JSON.MSET`. Documents of other shards count as zero.
pub(in crate::command) fn of_mset(shard: &Shard, args: Args<'_>, db: Db, now: u64) -> u64 {
    let of_write = |at: usize| {
        count_matches(shard, db, args.get(at), args.get(at + 1), None, now)
            * args.get(at + 2).len() as u64
    };
    (1..args.len() - 2).step_by(3).map(of_write).sum()
}

/// For `JSON.ARRAPPEND` and `JSON.ARRINSERT`.
pub(in crate::command) fn of_insert(shard: &Shard, args: Args<'_>, db: Db, now: u64) -> u64 {
    let matches = count_matches(shard, db, args.get(1), args.get(2), Some(Kind::Array), now);
    let value_bytes: usize = args.iter_from(3).map(<[u8]>::len).sum();
    matches * value_bytes as u64
}

/// For `JSON.STRAPPEND`.
pub(in crate::command) fn of_strappend(shard: &Shard, args: Args<'_>, db: Db, now: u64) -> u64 {
    let has_path = args.len() == 4;
    if !has_path {
        return 0;
    }
    let matches = count_matches(shard, db, args.get(1), args.get(2), Some(Kind::String), now);
    matches * args.get(3).len() as u64
}

/// The matches of `kind`, or of any kind. Zero for a path that can have only one, which the size of
/// the request covers.
fn count_matches(
    shard: &Shard,
    db: Db,
    key: &[u8],
    path: &[u8],
    kind: Option<Kind>,
    now: u64,
) -> u64 {
    if super::set::is_root(path) {
        return 0;
    }
    let Some(handle) = shard.locate_readable(db, &shard.key(key), now) else {
        return 0;
    };
    let Ok(root) = shard.json_at(handle) else {
        return 0;
    };
    if find_simple(path, root).is_some() {
        return 0;
    }
    let Ok(path) = Path::parse(path) else {
        return 0;
    };
    let matches = path
        .select_distinct(root, &mut Budget::default())
        .unwrap_or_default();
    matches
        .iter()
        .filter(|value| kind.is_none_or(|kind| value.kind() == kind))
        .count() as u64
}
