//! Checks that nothing that a serializable transaction has read was changed after its snapshot.
//! Such a transaction behaves as if it had run entirely at its commit.

use crate::operation::Operation;
use crate::request::Request;
use crate::state::state;
use store::limits::SCAN_KEYS_MAX;
use store::{Context, Error, Result, Revision, Value};

/// How far the reads are known to be valid. In a reply, `Complete` is 0.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Validation {
    Complete,
    /// There were too many changes for one call. The client repeats its request with this revision
    /// as the snapshot.
    Through(Revision),
}

impl From<Validation> for Value {
    fn from(validation: Validation) -> Value {
        match validation {
            Validation::Complete => Value::Integer(0),
            Validation::Through(revision) => revision.into(),
        }
    }
}

/// Checks the `READ` ranges among `operations`.
pub(crate) fn validate(
    ctx: &mut Context<'_>,
    request: &Request,
    operations: &[Operation<'_>],
) -> Result<Validation> {
    let mut reads = Vec::new();
    for operation in operations {
        if let Operation::Read(start, end) = *operation {
            reads.push((start, end));
        }
    }
    if reads.is_empty() {
        return Ok(Validation::Complete);
    }
    let state = state(ctx);
    let visible = state.timeline.visible(request.snapshot, request.latest)?;

    // A prepared write may get a lower timestamp than this commit. Waiting to find out could
    // deadlock, because its transaction may be validating against this one.
    for (id, pending) in state.pending.iter() {
        let was_read = |(start, end): &(&[u8], &[u8])| pending.writes_between(start, end);
        if id != request.id && reads.iter().any(was_read) {
            return Err(conflict());
        }
    }
    // The snapshot did not see such a commit, although some of its changes have earlier revisions.
    for large in state.applied.in_progress_at(visible.base) {
        if reads.iter().any(|(start, end)| large.overlaps(start, end)) {
            return Err(conflict());
        }
    }

    let mut previous = visible.base;
    for (examined, change) in ctx.changes(visible.base + 1)?.enumerate() {
        // The next call starts after a revision, so this one must end with a whole one.
        if examined >= SCAN_KEYS_MAX && change.revision > previous {
            return Ok(Validation::Through(previous));
        }
        let next_read = reads.get(reads.partition_point(|(_, end)| *end <= change.key));
        let was_read = next_read.is_some_and(|(start, _)| *start <= change.key);
        // The snapshot has seen the late revisions.
        if was_read && !visible.is_late(change.revision) {
            return Err(conflict());
        }
        previous = change.revision;
    }
    Ok(Validation::Complete)
}

fn conflict() -> Error {
    Error::new(
        "CONFLICT",
        "a concurrent transaction changed data that this one read",
    )
}
