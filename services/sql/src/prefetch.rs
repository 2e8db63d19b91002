//! The keys that each command reads, so that those on disk are read before it runs. The handlers
//! validate the arguments.

use crate::BATCH_KEYS_MAX;
use crate::request::{flag, key_range, list};
use store::spill::Prefetch;
use store::{Args, Result};

/// Skips the arguments of [`crate::request::Request`], any `TRY` or `BLOCK ms`, and `count` more.
pub(crate) fn skip(args: &mut Args<'_>, count: usize) -> Result<()> {
    (0..6).try_for_each(|_| args.bytes("argument").map(drop))?;
    let count = count + usize::from(!args.keyword("TRY") && args.keyword("BLOCK"));
    (0..count).try_for_each(|_| args.bytes("argument").map(drop))
}

pub(crate) fn get(args: &mut Args<'_>, prefetch: &mut Prefetch<'_>) -> Result<()> {
    skip(args, 1)?;
    list(args, BATCH_KEYS_MAX, |args| args.bytes("key"))
        .map(|keys| keys.into_iter().for_each(|key| prefetch.key(key)))
}

pub(crate) fn scan(args: &mut Args<'_>, prefetch: &mut Prefetch<'_>) -> Result<()> {
    skip(args, 1)?;
    let (range, reverse, limit) = (
        key_range(args)?,
        flag(args, "reverse")?,
        args.unsigned("limit")?,
    );
    // A scan looks one key ahead.
    prefetch.range(&range, BATCH_KEYS_MAX.min(limit as usize) + 1, reverse);
    Ok(())
}

pub(crate) fn count(args: &mut Args<'_>, prefetch: &mut Prefetch<'_>) -> Result<()> {
    skip(args, 0)?;
    key_range(args).map(|range| prefetch.range(&range, 1, false))
}

pub(crate) fn lock(args: &mut Args<'_>, prefetch: &mut Prefetch<'_>) -> Result<()> {
    skip(args, 2)?;
    let wanted = list(args, BATCH_KEYS_MAX, |args| {
        Ok((
            args.bytes("mode")?,
            args.bytes("policy")?,
            args.bytes("key")?,
        ))
    })?;
    // A run is a packed list of new keys.
    wanted
        .into_iter()
        .filter(|(_, policy, _)| *policy != b"RUN")
        .for_each(|(.., key)| prefetch.key(key));
    Ok(())
}
