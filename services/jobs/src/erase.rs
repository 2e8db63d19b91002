//! `NAMESPACE ERASE` for queues, by name, and for jobs, by deduplication key.

use crate::job::{Job, State};
use crate::layout::{self, named_row};
use store::{Context, Erasure, Result, Tally};

pub(crate) fn erase(ctx: &mut Context<'_>, erasure: &mut Erasure<'_>) -> Result<bool> {
    if ctx.name().starts_with(erasure.prefix()) {
        erasure.count(Tally::Queues, 1);
        erasure.count(
            Tally::Jobs,
            State::ALL
                .iter()
                .map(|state| ctx.rows(&state.index()).len())
                .sum(),
        );
        ctx.destroy();
        return Ok(true);
    }
    erasure.scan_rows(
        ctx,
        &named_row(layout::JOB_BY_KEY, erasure.prefix()),
        |ctx, erasure, row| {
            // ACLs treat the queue's name as the key, and this one does not have the prefix.
            if !erasure.may_write_all_keys() {
                erasure.count(Tally::Left, 1);
            } else if let Some(job) = Job::load(ctx, layout::read_number(ctx, row)?.unwrap_or(0))? {
                let bytes = ctx.stats().bytes;
                job.delete(ctx);
                erasure.count(Tally::Jobs, 1);
                erasure.spend(bytes.saturating_sub(ctx.stats().bytes));
            }
            Ok(())
        },
    )?;
    Ok(erasure.phase() > 0)
}
