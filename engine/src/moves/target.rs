//! The target's steps: logging the hidden copy, and adopting or discarding it.

use super::Step;
use super::protocol::encode;
use super::worker::{Context, Response, attempt_is_over};
use netio::{Kernel, MonotonicNs};
use persistence::commit::CommitLog;
use replication::{CallError, Responder};
use shards::PartitionId;
use shards::partitions::{Change, State};

/// A hidden copy without progress for this long is discarded.
const IDLE_NS_MAX: u64 = 10_000_000_000;
/// After this many bytes, a chunk is acknowledged only when it has committed.
const UNCOMMITTED_BYTES_MAX: usize = 512 << 10;
/// The target takes on the source's clock, which expires its own keys early if that clock is wrong.
const CLOCK_LEAD_MS_MAX: u64 = 60_000;

/// The hidden copy that this core is receiving.
pub(super) struct Incoming {
    partition: PartitionId,
    epoch: u64,
    token: u64,
    uncommitted_bytes: usize,
    progress_at: MonotonicNs,
}

/// A valid call that needs memory. The event loop frees memory for it, and passes it to
/// [`Context::import`].
pub(crate) struct Import<'a> {
    pub(crate) bytes: u64,
    /// The source's clock, to which the target must first raise its own: what has expired on the
    /// source must stay expired.
    pub(crate) clock_ms: Option<u64>,
    step: ImportStep<'a>,
}

enum ImportStep<'a> {
    Begin {
        partition: PartitionId,
        epoch: u64,
    },
    Append {
        incoming: Incoming,
        is_last: bool,
        chunk: &'a [u8],
    },
}

impl Import<'_> {
    /// Refuses data that would exceed `maxmemory`, unless the eviction policy can free memory as it
    /// does for a client's write.
    pub(crate) fn check_memory(
        &self,
        used: u64,
        max: u64,
        can_evict: bool,
    ) -> Result<(), CallError> {
        let bytes = self.bytes;
        if max > 0 && used.saturating_add(bytes) > max && !can_evict {
            return Err(CallError::Refused(format!(
                "{bytes} more bytes do not fit in the target's maxmemory ({used} of {max} are in \
                 use)"
            )));
        }
        Ok(())
    }
}

impl<K: Kernel> Context<'_, K> {
    pub(super) fn check_begin(
        &self,
        partition: PartitionId,
        epoch: u64,
        bytes: u64,
        databases: u16,
    ) -> Result<Import<'static>, CallError> {
        let ownership = self.ownership(partition);
        let own_databases = self.shard.db_count();
        let is_late = ownership.epoch >= epoch
            || self
                .state
                .incoming
                .as_ref()
                .is_some_and(|incoming| incoming.epoch > epoch);
        if is_late || !matches!(ownership.state, State::Moved(_)) || self.state.adopting.is_some() {
            return Err(attempt_is_over());
        }
        if databases != own_databases {
            return Err(CallError::Refused(format!(
                "`databases` is {databases} on the source and {own_databases} on the target"
            )));
        }
        Ok(Import {
            bytes,
            clock_ms: None,
            step: ImportStep::Begin { partition, epoch },
        })
    }

    /// Takes the hidden copy's state out of [`Moves`](super::Moves) until the chunk is appended.
    pub(super) fn check_append<'r>(
        &mut self,
        token: u64,
        clock_ms: u64,
        is_last: bool,
        chunk: &'r [u8],
    ) -> Result<Import<'r>, CallError> {
        let incoming = self
            .state
            .incoming
            .take_if(|incoming| incoming.token == token)
            .ok_or_else(attempt_is_over)?;
        let lead_ms = clock_ms.saturating_sub(self.now.wall.0);
        if lead_ms > CLOCK_LEAD_MS_MAX {
            self.discard_imports();
            return Err(CallError::Refused(format!(
                "the source's clock is {} s ahead of the target's",
                lead_ms / 1000
            )));
        }
        Ok(Import {
            bytes: chunk.len() as u64,
            clock_ms: Some(clock_ms),
            step: ImportStep::Append {
                incoming,
                is_last,
                chunk,
            },
        })
    }

    /// Logs an import and answers its call. `fits` is the result of [`Import::check_memory`].
    pub(crate) fn import(
        &mut self,
        import: Import<'_>,
        fits: Result<(), CallError>,
        responder: Responder,
    ) {
        let response = match import.step {
            ImportStep::Begin { partition, epoch } => {
                fits.map(|()| self.begin_import(partition, epoch))
            }
            ImportStep::Append {
                incoming,
                is_last,
                chunk,
            } => fits
                .and_then(|()| self.append_chunk(incoming, is_last, chunk))
                .inspect_err(|_| self.discard_imports()),
        };
        self.respond(responder, response);
    }

    fn begin_import(&mut self, partition: PartitionId, epoch: u64) -> Response {
        self.discard_imports();
        self.log_step(partition, Change::Begin);
        let token = self.kernel.entropy();
        self.state.incoming = Some(Incoming {
            partition,
            epoch,
            token,
            uncommitted_bytes: 0,
            progress_at: self.now.monotonic,
        });
        self.shared.record(Step::Begin);
        Response::Now(encode(&token, &[]))
    }

    fn append_chunk(
        &mut self,
        mut incoming: Incoming,
        is_last: bool,
        chunk: &[u8],
    ) -> Result<Response, CallError> {
        if !chunk.is_empty() {
            self.try_log_step(incoming.partition, Change::Append(chunk))?;
            self.shared.record(Step::Append);
        }
        if is_last {
            self.try_log_step(incoming.partition, Change::Adopt(incoming.epoch))?;
            self.state.adopting = Some((incoming.partition, self.journal.last()));
            self.shared.record(Step::Adopt);
        }
        incoming.progress_at = self.now.monotonic;
        incoming.uncommitted_bytes += chunk.len();
        let awaits_commit = is_last || incoming.uncommitted_bytes >= UNCOMMITTED_BYTES_MAX;
        incoming.uncommitted_bytes %= UNCOMMITTED_BYTES_MAX;
        self.state.incoming = (!is_last).then_some(incoming);
        Ok(if awaits_commit {
            Response::AfterCommit(Vec::new())
        } else {
            Response::Now(Vec::new())
        })
    }

    pub(super) fn resolve_move(&mut self, partition: PartitionId, epoch: u64) -> Response {
        if self
            .state
            .incoming
            .as_ref()
            .is_some_and(|incoming| incoming.partition == partition)
        {
            self.state.incoming = None;
        }
        // Logged even without a copy: its commit proves that no later leader has adopted the
        // partition.
        self.log_step(partition, Change::Discard);
        self.shared.record(Step::Resolve);
        Response::AfterCommit(encode(&(self.ownership(partition).epoch >= epoch), &[]))
    }

    pub(super) fn advance_incoming(&mut self) {
        let is_idle =
            self.state.incoming.as_ref().is_some_and(|incoming| {
                self.now.monotonic.since(incoming.progress_at) >= IDLE_NS_MAX
            });
        if is_idle || self.state.needs_recovery {
            self.discard_imports();
        }
        if self
            .state
            .adopting
            .take_if(|(_, lsn)| *lsn <= self.journal.committed())
            .is_some()
        {
            self.publish_ownership();
        }
    }

    fn discard_imports(&mut self) {
        self.state.incoming = None;
        let partitions: Vec<PartitionId> = self.shard.partitions().importing().collect();
        partitions
            .into_iter()
            .for_each(|partition| self.log_step(partition, Change::Discard));
    }
}
