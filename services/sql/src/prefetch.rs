//! The keys that each command reads, so that those on disk are read before it runs. The handlers
//! validate the arguments.

use crate::BATCH_KEYS_MAX;
use crate::args::{flag, key_range, list, skip, skip_header};
use crate::operation::{self, Operation};
use crate::two_phase::Prepare;
use store::spill::Prefetch;
use store::{Args, Result};

pub(crate) fn get(args: &mut Args<'_>, prefetch: &mut Prefetch<'_>) -> Result<()> {
    skip_header(args)?;
    // `latest`
    skip(args, 1)?;
    for key in list(args, BATCH_KEYS_MAX, |args| args.bytes("key"))? {
        prefetch.key(key);
    }
    Ok(())
}

pub(crate) fn scan(args: &mut Args<'_>, prefetch: &mut Prefetch<'_>) -> Result<()> {
    skip_header(args)?;
    // `latest`
    skip(args, 1)?;
    let range = key_range(args)?;
    let reverse = flag(args, "reverse")?;
    let limit = args.unsigned("limit")?;
    // A scan looks one key ahead.
    prefetch.range(&range, BATCH_KEYS_MAX.min(limit as usize) + 1, reverse);
    Ok(())
}

pub(crate) fn count(args: &mut Args<'_>, prefetch: &mut Prefetch<'_>) -> Result<()> {
    skip_header(args)?;
    args.keyword("TRY");
    prefetch.range(&key_range(args)?, 1, false);
    Ok(())
}

pub(crate) fn lock(args: &mut Args<'_>, prefetch: &mut Prefetch<'_>) -> Result<()> {
    skip_header(args)?;
    // `registered savepoint`
    skip(args, 2)?;
    let wanted = list(args, BATCH_KEYS_MAX, |args| {
        args.bytes("mode")?;
        let policy = args.bytes("policy")?;
        Ok((policy, args.bytes("key")?))
    })?;
    for (policy, key) in wanted {
        // A run is a packed list of new keys.
        if policy != b"RUN" {
            prefetch.key(key);
        }
    }
    Ok(())
}

pub(crate) fn commit(args: &mut Args<'_>, prefetch: &mut Prefetch<'_>) -> Result<()> {
    skip_header(args)?;
    // `registered staged`
    skip(args, 2)?;
    written_keys(*args, prefetch)
}

pub(crate) fn prepare(args: &mut Args<'_>, prefetch: &mut Prefetch<'_>) -> Result<()> {
    skip_header(args)?;
    Prepare::parse(args)?;
    written_keys(*args, prefetch)
}

fn written_keys(operations: Args<'_>, prefetch: &mut Prefetch<'_>) -> Result<()> {
    for operation in operation::parse(operations)? {
        if let Operation::Put(key, _) | Operation::Delete(key) = operation {
            prefetch.key(key);
        }
    }
    Ok(())
}
