//! Serializable snapshot isolation, checked when a transaction commits.
//!
//! A transaction's *overwriters* are the commits after its snapshot that changed something that it
//! read. It must precede them in the serial order, although it commits later. One that has an
//! overwriter and commits anyway is a *pivot*. Under snapshot isolation, every cycle of
//! dependencies contains this chain:
//!
//! ```text
//! reader  --read what it writes-->  pivot  --read what it writes-->  overwriter
//! ```
//!
//! In it, the overwriter commits first, and if the reader is read-only, before that one's snapshot.
//! The reader may also be the overwriter, as in write skew. Of the reader and the pivot, the one
//! that is validated second finds the [footprint](footprints) of the other, and fails. If
//! footprints may be missing, any overwriter is a conflict.
//!
//! An overwriter that has changed the definition of a table is always a conflict. Later writers of
//! that table may use other keys than those that were read, and would miss the footprint.
//!
//! In a two-phase commit, each store that was read reports its earliest overwriter. If there is
//! one, the coordinator then validates the transaction as a [`Role::Pivot`] in each written store.
//! A store checks and records in one step, so two concurrent commits cannot miss each other.

mod footprints;
mod ranges;
#[cfg(test)]
mod tests;

pub(crate) use self::footprints::Footprints;
use self::footprints::{Time, UNTIL_APPLIED};
pub(crate) use self::ranges::Ranges;
use crate::home;
use crate::layout::DEFINITIONS;
use crate::operation::Operation;
use crate::pending::Phase;
use crate::request::Request;
use crate::state::state;
use crate::timeline::{Timestamp, Visible};
use store::limits::SCAN_KEYS_MAX;
use store::{Args, Context, Error, KeyRange, Result, Revision, Value, array};

/// How a serializable transaction takes part. Without it, any overwriter is a conflict, and no
/// footprint is recorded.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Serial {
    role: Role,
    /// The request's own snapshot is where a long validation continues.
    snapshot: Time,
    /// The earliest overwriter that previous requests have found.
    overwritten_at: Option<Time>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    Writer,
    /// A writer that cannot precede an overwriter, because it has seen data that is newer than its
    /// snapshot.
    Strict,
    ReadOnly,
    /// A prepared writer for which any store has reported an overwriter.
    Pivot,
}

impl Serial {
    /// Reads `role snapshot overwritten-at`, where zero means that there is no overwriter yet.
    pub(crate) fn parse(args: &mut Args<'_>) -> Result<Serial> {
        let role = match args.bytes("role")? {
            b"WRITER" => Role::Writer,
            b"STRICT" => Role::Strict,
            b"READONLY" => Role::ReadOnly,
            b"PIVOT" => Role::Pivot,
            _ => return Err(Error::syntax("expected WRITER, STRICT, READONLY or PIVOT")),
        };
        Ok(Serial {
            role,
            snapshot: args.unsigned("snapshot")?,
            overwritten_at: Some(args.unsigned("time")?).filter(|time| *time != 0),
        })
    }

    fn of(operations: &[Operation<'_>]) -> Option<Serial> {
        operations.iter().find_map(|operation| match operation {
            Operation::Serial(serial) => Some(*serial),
            _ => None,
        })
    }
}

/// The result of a validation that has found no conflict.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Validation {
    Complete,
    /// The same, and the transaction is a pivot whose overwriters are not earlier than this.
    Overwritten(Time),
    /// There were too many changes for one call. The client repeats its request with this revision
    /// as the snapshot, and with what was found so far.
    Through(Revision, Option<Time>),
}

impl From<Validation> for Value {
    fn from(validation: Validation) -> Value {
        match validation {
            Validation::Complete => Value::Integer(0),
            Validation::Overwritten(time) => array![Value::Integer(0), time],
            Validation::Through(revision, None) => revision.into(),
            Validation::Through(revision, Some(time)) => array![revision, time],
        }
    }
}

/// Validates a commit in one phase. If that is complete, the caller must go on to commit.
pub(crate) fn validate(
    ctx: &mut Context<'_>,
    request: &Request,
    operations: &[Operation<'_>],
) -> Result<Validation> {
    // Otherwise a store whose every commit is a pivot would never learn a timestamp of its epoch.
    if Serial::of(operations).is_some() && state(ctx).footprints.needs_commit_timestamp() {
        let mut issued = operations.iter().find_map(Operation::as_timestamp);
        if state(ctx).clock.is_some() {
            issued = Some(home::issue_timestamp(ctx)?);
        }
        if let Some(timestamp) = issued {
            state(ctx).footprints.note_commit_timestamp(timestamp);
        }
    }
    Ok(
        match check_and_record(ctx, request, operations, UNTIL_APPLIED)? {
            // No other store needs to know.
            Validation::Overwritten(_) => Validation::Complete,
            validation => validation,
        },
    )
}

/// Validates a transaction that has its commit timestamp, or that has none because it only reads.
pub(crate) fn validate_at(
    ctx: &mut Context<'_>,
    request: &Request,
    operations: &[Operation<'_>],
    timestamp: Option<Timestamp>,
) -> Result<Validation> {
    let state = state(ctx);
    if let Some(timestamp) = timestamp
        && state.locks.contains(request.id)
    {
        state.footprints.note_commit_timestamp(timestamp);
    }
    let snapshot = Serial::of(operations).map_or(request.snapshot, |serial| serial.snapshot);
    check_and_record(ctx, request, operations, timestamp.unwrap_or(snapshot))
}

/// Checks the `READ` ranges and the writes among `operations`. If that is complete, it leaves the
/// transaction's footprint at `time`.
fn check_and_record(
    ctx: &mut Context<'_>,
    request: &Request,
    operations: &[Operation<'_>],
    time: Time,
) -> Result<Validation> {
    let serial = Serial::of(operations);
    let reads = Ranges::read_by(operations);
    let mut overwritten_at = serial.and_then(|serial| serial.overwritten_at);
    if !reads.is_empty() {
        let timeline = &state(ctx).timeline;
        let search = Search {
            request,
            reads: &reads,
            visible: timeline.visible(request.snapshot, request.latest)?,
            snapshot: serial.map_or(request.snapshot, |serial| serial.snapshot),
        };
        let role = serial.map_or(Role::Strict, |serial| serial.role);
        let may_precede = role != Role::Strict && search.check_pivots(ctx, role)?;
        // A read-only transaction has no writes by which it could become a pivot.
        if !(may_precede && role == Role::ReadOnly) {
            let stopped_at = search.find_overwriters(ctx, &mut overwritten_at)?;
            if overwritten_at.is_some() && !may_precede {
                return Err(conflict());
            }
            if let Some(revision) = stopped_at {
                return Ok(Validation::Through(revision, overwritten_at));
            }
        }
    }
    if serial.is_none() {
        return Ok(Validation::Complete);
    }

    if let Some(since) = overwritten_at {
        let writes = writes_of(ctx, request, operations);
        let footprints = &mut state(ctx).footprints;
        if !writes.is_empty() && footprints.may_have_reader(request.id, &writes, since) {
            return Err(conflict());
        }
        footprints.add_pivot(request.id, time, writes, since);
    }
    let compacted = ctx.compacted();
    let cache_bytes_max = ctx.cache_bytes_max();
    let state = state(ctx);
    state.footprints.add_reader(request.id, time, reads);
    let oldest_snapshot = compacted.max(state.timeline.oldest_snapshot());
    state.footprints.trim(oldest_snapshot, cache_bytes_max);
    Ok(overwritten_at.map_or(Validation::Complete, Validation::Overwritten))
}

/// A prepared transaction does not send its writes again.
fn writes_of(ctx: &mut Context<'_>, request: &Request, operations: &[Operation<'_>]) -> Ranges {
    let is_pivot = Serial::of(operations).is_some_and(|serial| serial.role == Role::Pivot);
    let pending = &state(ctx).pending;
    if is_pivot && pending.contains(request.id) {
        pending[request.id].writes.clone()
    } else {
        Ranges::written_by(operations)
    }
}

/// A change of something that a transaction has read.
#[derive(PartialEq)]
struct Overwrite {
    revision: Revision,
    is_definition: bool,
}

/// The search for the commits that one transaction's reads have missed.
struct Search<'a> {
    request: &'a Request,
    reads: &'a Ranges,
    /// What needs no examination.
    visible: Visible,
    snapshot: Time,
}

impl Search<'_> {
    /// Fails if the transaction is the reader in a chain. Returns whether it is known not to be.
    fn check_pivots(&self, ctx: &mut Context<'_>, role: Role) -> Result<bool> {
        let state = state(ctx);
        let id = self.request.id;
        for (writes, overwritten_at) in state.footprints.pivots_hidden_from(id, self.snapshot) {
            let is_dangerous = role != Role::ReadOnly || *overwritten_at <= self.snapshot;
            if is_dangerous && writes.overlaps(self.reads) {
                return Err(conflict());
            }
        }
        // An earlier leader has validated the unapplied commits that are not in the lock table.
        for large in &self.request.applying {
            if !state.locks.contains(large.id) && large.overlaps_any(self.reads) {
                return Err(conflict());
            }
        }
        let mut pending = state.pending.iter();
        let has_unknown_pending = pending.any(|(other, pending)| {
            !state.locks.contains(other) && pending.writes.overlaps(self.reads)
        });
        Ok(!has_unknown_pending && state.footprints.knows_pivots_after(self.snapshot))
    }

    /// Lowers `overwritten_at` to the time of each one. Returns the last revision examined, if more
    /// are left.
    fn find_overwriters(
        &self,
        ctx: &mut Context<'_>,
        overwritten_at: &mut Option<Time>,
    ) -> Result<Option<Revision>> {
        // Where the exact time is unknown, an earlier one can only add conflicts.
        let earliest = self.snapshot.saturating_add(1);
        let mut note = |time: Time| {
            let time = time.max(earliest);
            *overwritten_at = Some(overwritten_at.map_or(time, |known| known.min(time)));
        };

        // A prepared write may get a lower timestamp than this commit. Waiting to find out could
        // deadlock, because its transaction may be validating against this one.
        for (id, pending) in state(ctx).pending.iter() {
            let is_visible = matches!(pending.phase, Phase::Applying(at) if at <= self.snapshot);
            if id != self.request.id && !is_visible && pending.writes.overlaps(self.reads) {
                if pending.writes_within(&KeyRange::prefix(DEFINITIONS)) {
                    return Err(conflict());
                }
                note(pending.after + 1);
            }
        }
        // The snapshot did not see such a commit, although some of its changes have earlier
        // revisions.
        for large in state(ctx).applied.in_progress_at(self.visible.base) {
            if large.overlaps_any(self.reads) {
                if large.holds(DEFINITIONS) {
                    return Err(conflict());
                }
                note(earliest);
            }
        }

        let (revisions, stopped_at) = self.overwriting_revisions(ctx)?;
        for Overwrite {
            revision,
            is_definition,
        } in revisions
        {
            let timestamp = state(ctx).timeline.timestamp_of(revision);
            // The parts of a commit that the snapshot sees may be applied after it was taken.
            if timestamp.is_none_or(|timestamp| timestamp > self.snapshot) {
                if is_definition {
                    return Err(conflict());
                }
                note(timestamp.unwrap_or(revision));
            }
        }
        Ok(stopped_at)
    }

    /// Also returns the last revision examined, if more are left.
    fn overwriting_revisions(
        &self,
        ctx: &Context<'_>,
    ) -> Result<(Vec<Overwrite>, Option<Revision>)> {
        let mut revisions = Vec::new();
        let mut previous = self.visible.base;
        for (examined, change) in ctx.changes(self.visible.base + 1)?.enumerate() {
            // The next call starts after a revision, so this one must end with a whole one.
            if examined >= SCAN_KEYS_MAX && change.revision > previous {
                return Ok((revisions, Some(previous)));
            }
            let overwrite = Overwrite {
                revision: change.revision,
                is_definition: change.key.starts_with(DEFINITIONS),
            };
            if revisions.last() != Some(&overwrite) && self.reads.contains(change.key) {
                revisions.push(overwrite);
            }
            previous = change.revision;
        }
        Ok((revisions, None))
    }
}

fn conflict() -> Error {
    Error::new(
        "CONFLICT",
        "a concurrent transaction changed data that this one read",
    )
}
