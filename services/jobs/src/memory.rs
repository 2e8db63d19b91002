//! Which requests and timers need memory. The others run on a full server, so that its queues can
//! drain.

use crate::job::parse_id;
use crate::layout;
use store::limits::Allocation;
use store::{Args, Context, Result};

/// Only a schedule's timer adds jobs.
pub(crate) fn is_schedule(_: &mut Context<'_>, deadline: &[u8]) -> Result<bool> {
    Ok(deadline.first() == Some(&layout::SCHEDULE))
}

/// `JOB.ACK` and `JOB.FAIL` keep a result or an error text with the job.
pub(crate) fn outcome_allocation(args: &mut Args<'_>) -> Result<Allocation> {
    parse_id(args)?;
    while !args.is_empty() {
        if args.one_of(&["RESULT", "ERROR"]).is_some() {
            return Ok(Allocation::Reserve);
        }
        args.bytes("argument")?;
    }
    Ok(Allocation::None)
}
