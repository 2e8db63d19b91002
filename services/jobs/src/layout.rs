//! The rows of a queue's store. Numbers in keys are big-endian. This is part of the disk format.
//!
//! A job's bytes are in separate rows from its record, so that a state change does not log the
//! payload again.
//! The prefixes 0 to 5 belong to the state indexes; see [`crate::job::Job::index_key`].

use store::{Context, Result, record};

// Followed by a job ID. All but the first two rows are optional.
pub(crate) const RECORD: u8 = b'j';
pub(crate) const PAYLOAD: u8 = b'p';
pub(crate) const KEY: u8 = b'k';
pub(crate) const SCHEDULE_NAME: u8 = b's';
pub(crate) const RESULT: u8 = b'r';
pub(crate) const ERROR: u8 = b'e';

/// Followed by a deduplication key. Holds a job ID.
pub(crate) const JOB_BY_KEY: u8 = b'd';

// Followed by a schedule's name. The key of the first row is also the ID of the schedule's
// deadline.
pub(crate) const SCHEDULE: u8 = b'c';
pub(crate) const SCHEDULE_PAYLOAD: u8 = b'C';

pub(crate) const LAST_ID: &[u8] = b"I";
/// The time of the last restart or promotion with active jobs.
pub(crate) const RESUMED_AT: &[u8] = b"R";

pub(crate) fn job_row(prefix: u8, id: u64) -> [u8; 9] {
    let mut key = [prefix; 9];
    key[1..].copy_from_slice(&id.to_be_bytes());
    key
}

pub(crate) fn named_row(prefix: u8, name: &[u8]) -> Vec<u8> {
    [&[prefix], name].concat()
}

pub(crate) fn read_number(ctx: &Context<'_>, key: &[u8]) -> Result<Option<u64>> {
    ctx.row(key)
        .map(|row| Ok(record::read::<u64>(row)?.to_native()))
        .transpose()
}

pub(crate) fn write_number(ctx: &mut Context<'_>, key: &[u8], number: u64) -> Result<()> {
    ctx.put_row(key, &number.to_le_bytes())
}
