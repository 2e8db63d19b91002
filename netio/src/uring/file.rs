//! File reads, writes and syncs on the ring. The [`Files`](crate::files::Files) thread handles all
//! other requests.
//!
//! A durable write is a write linked to a data sync, so the kernel starts the sync without
//! involving the worker. A short write breaks the link, and the remainder is resubmitted with a new
//! sync. The result is reported only after both completions, so the kernel never references a
//! buffer that was returned.

use super::{Resources, Uring, op, token};
use crate::file::{Aligned, FileDone, FileFailure, FileOperation, FileRequest};
use crate::files::{Job, OpenFile};
use crate::kernel::Event;
use crate::slab::Id;
use io_uring::types::{Fd, FsyncFlags};
use io_uring::{opcode, squeue};
use std::io;
use std::sync::Arc;

/// An operation's ID in the backend's slab.
#[derive(Clone, Copy)]
pub(super) struct OperationId {
    index: u32,
    generation: u32,
}

impl Id for OperationId {
    fn new(index: u32, generation: u32) -> OperationId {
        OperationId { index, generation }
    }

    fn parts(self) -> (u32, u32) {
        (self.index, self.generation)
    }
}

/// An in-flight request. Keeps its file open and its buffer pinned.
pub(super) struct Operation {
    token: u64,
    file: Arc<OpenFile>,
    buffer_bytes: usize,
    kind: Kind,
    at: u64,
    /// Empty for a sync.
    buffer: Aligned,
    /// Bytes transferred so far.
    done: usize,
    /// Outstanding completions.
    in_flight: u8,
    /// Result of the most recently submitted read or write.
    transferred: Option<i32>,
    /// Result of the most recently submitted sync.
    synced: Option<i32>,
    /// The ring's count of partial submits when the sync was queued.
    partial_submits: u64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Read,
    Write,
    WriteAndSync,
    Sync,
}

/// The next step for an operation with no outstanding completions.
enum Next {
    /// There is more to submit.
    Submit,
    Finish(Result<FileDone, FileFailure>),
}

impl Uring {
    /// Whether the request runs on the ring.
    pub(super) fn runs_on_ring(request: &FileRequest) -> bool {
        matches!(
            request,
            FileRequest::Write { .. } | FileRequest::Read { .. } | FileRequest::Sync { .. }
        )
    }

    pub(super) fn begin_operation(&mut self, job: Job) {
        let FileOperation::Request(request) = job.operation else {
            unreachable!("a link does not run on the ring")
        };
        let buffer_bytes = request.buffer_bytes();
        let (kind, at, buffer) = match request {
            FileRequest::Read { at, buffer, .. } => (Kind::Read, at, buffer),
            FileRequest::Write {
                at, buffer, sync, ..
            } => (
                if sync {
                    Kind::WriteAndSync
                } else {
                    Kind::Write
                },
                at,
                buffer,
            ),
            FileRequest::Sync { .. } => (Kind::Sync, 0, Aligned::with_capacity(0)),
            other => unreachable!("{other:?} does not run on the ring"),
        };
        let file = job.file.expect("the backend resolved the file handle");
        let id = self.resources.operations.insert(Operation {
            token: job.token,
            file,
            buffer_bytes,
            kind,
            at,
            buffer,
            done: 0,
            in_flight: 0,
            transferred: None,
            synced: None,
            partial_submits: 0,
        });
        self.submit_operation(id);
    }

    /// Submits the remaining part of an operation.
    fn submit_operation(&mut self, id: OperationId) {
        let Resources {
            ring, operations, ..
        } = &mut *self.resources;
        let operation = operations
            .get_mut(id)
            .expect("only live operations are submitted");
        operation.partial_submits = ring.partial_submits();
        let transfer = operation.transfer(id);
        let sync = operation.syncs().then(|| {
            let sync = opcode::Fsync::new(Fd(operation.file.as_raw_fd()))
                .flags(FsyncFlags::DATASYNC)
                .build();
            sync.user_data(operation_token(op::FILE_SYNC, id))
        });
        operation.in_flight = u8::from(transfer.is_some()) + u8::from(sync.is_some());
        match (transfer, sync) {
            (Some(transfer), Some(sync)) => self.push_linked([transfer, sync]),
            (Some(one), None) | (None, Some(one)) => self.push(one, true),
            (None, None) => unreachable!("a finished operation is never resubmitted"),
        }
    }

    /// Handles one completion of an operation.
    pub(super) fn operation_completed(
        &mut self,
        op: u8,
        index: u32,
        result: i32,
        events: &mut Vec<Event>,
    ) {
        self.requests_in_flight -= 1;
        let Resources {
            ring, operations, ..
        } = &mut *self.resources;
        let id = operations
            .id_at(index)
            .expect("an operation stays until its requests are complete");
        let operation = operations.get_mut(id).expect("id_at returned a live ID");
        operation.in_flight -= 1;
        if op == op::FILE_SYNC {
            operation.synced = Some(result);
        } else {
            operation.transferred = Some(result);
        }
        if operation.in_flight > 0 {
            return;
        }
        match operation.next(ring.partial_submits()) {
            // Do not resubmit while the backend is being dropped.
            Next::Submit if self.dropping => {
                operations.remove(id);
            }
            Next::Submit => self.submit_operation(id),
            Next::Finish(outcome) => {
                let Operation {
                    token,
                    buffer_bytes,
                    ..
                } = operations.remove(id).expect("id_at returned a live ID");
                self.files.complete(token, buffer_bytes, outcome, events);
            }
        }
    }
}

fn operation_token(op: u8, id: OperationId) -> u64 {
    token(
        op,
        crate::kernel::ConnId {
            index: id.index,
            generation: id.generation,
        },
    )
}

/// Whether the error is transient.
fn should_retry(result: i32) -> bool {
    matches!(-result, libc::EINTR | libc::EAGAIN)
}

impl Operation {
    fn syncs(&self) -> bool {
        matches!(self.kind, Kind::WriteAndSync | Kind::Sync)
    }

    /// The submission that transfers the remainder of the buffer, if any.
    fn transfer(&mut self, id: OperationId) -> Option<squeue::Entry> {
        let fd = Fd(self.file.as_raw_fd());
        let at = self.at + self.done as u64;
        let rest = &mut self.buffer[self.done..];
        if rest.is_empty() {
            return None;
        }
        let count = rest.len() as u32;
        Some(match self.kind {
            Kind::Read => opcode::Read::new(fd, rest.as_mut_ptr(), count)
                .offset(at)
                .build()
                .user_data(operation_token(op::FILE_READ, id)),
            _ => opcode::Write::new(fd, rest.as_ptr(), count)
                .offset(at)
                .build()
                .user_data(operation_token(op::FILE_WRITE, id)),
        })
    }

    /// Decides the next step from the completion results.
    fn next(&mut self, partial_submits_now: u64) -> Next {
        let synced = self.synced.take();
        if let Some(result) = self.transferred.take() {
            if should_retry(result) {
                return Next::Submit;
            }
            let step = if self.kind == Kind::Read {
                "read"
            } else {
                "write"
            };
            let Ok(moved) = usize::try_from(result) else {
                return self.failed(step, io::Error::from_raw_os_error(-result));
            };
            let whole = self.done + moved == self.buffer.len();
            let aligned = self.file.aligned_down(self.done + moved);
            let stuck = aligned == self.done && !whole;
            if self.kind == Kind::Read {
                // An unaligned length means end of file.
                let at_end = stuck || aligned != self.done + moved;
                self.done += moved;
                return if whole || at_end {
                    self.succeeded()
                } else {
                    Next::Submit
                };
            }
            if stuck {
                return self.failed(step, io::ErrorKind::WriteZero.into());
            }
            self.done = if whole { self.buffer.len() } else { aligned };
            if !whole {
                return Next::Submit;
            }
        }
        match synced {
            None => self.succeeded(),
            // A partial submit may have separated the write from its sync and broken the link.
            Some(_)
                if self.partial_submits != partial_submits_now
                    && self.kind == Kind::WriteAndSync =>
            {
                Next::Submit
            }
            Some(0..) => self.succeeded(),
            Some(result) if should_retry(result) || result == -libc::ECANCELED => Next::Submit,
            Some(result) => self.failed("sync", io::Error::from_raw_os_error(-result)),
        }
    }

    fn succeeded(&mut self) -> Next {
        let mut buffer = std::mem::replace(&mut self.buffer, Aligned::with_capacity(0));
        Next::Finish(Ok(match self.kind {
            Kind::Read => {
                buffer.resize(self.done);
                FileDone::Read { buffer }
            }
            Kind::Write | Kind::WriteAndSync => FileDone::Wrote { buffer },
            Kind::Sync => FileDone::Synced,
        }))
    }

    fn failed(&mut self, step: &'static str, cause: io::Error) -> Next {
        let failure = FileFailure::new(step, self.file.path(), cause);
        let buffer = std::mem::replace(&mut self.buffer, Aligned::with_capacity(0));
        Next::Finish(Err(if self.kind == Kind::Sync {
            failure
        } else {
            failure.with_buffer(buffer)
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;

    /// A four-page operation after one submission completed with these results.
    fn after(kind: Kind, transferred: Option<i32>, synced: Option<i32>) -> (Operation, Next) {
        let file = OpenFile::open_read_now(Path::new(env!("CARGO_MANIFEST_PATH")))
            .expect("the package manifest exists");
        let mut buffer = Aligned::with_capacity(4 * 4096);
        buffer.resize(if kind == Kind::Sync { 0 } else { 4 * 4096 });
        let mut operation = Operation {
            token: 7,
            file: Arc::new(file),
            buffer_bytes: 4 * 4096,
            kind,
            at: 4096,
            buffer,
            done: 0,
            in_flight: 0,
            transferred,
            synced,
            partial_submits: 3,
        };
        let next = operation.next(3);
        (operation, next)
    }

    fn outcome_of(next: Next) -> Result<FileDone, FileFailure> {
        match next {
            Next::Finish(outcome) => outcome,
            Next::Submit => panic!("expected a result, not a resubmission"),
        }
    }

    #[test]
    fn short_write_resumes_aligned_with_new_sync() {
        let (mut operation, next) =
            after(Kind::WriteAndSync, Some(4096 + 100), Some(-libc::ECANCELED));
        assert!(matches!(next, Next::Submit));
        assert_eq!((operation.done, operation.synced), (4096, None));
        assert!(
            operation
                .transfer(OperationId {
                    index: 0,
                    generation: 0
                })
                .is_some()
                && operation.syncs()
        );
        operation.transferred = Some(3 * 4096);
        operation.synced = Some(0);
        let FileDone::Wrote { buffer } = outcome_of(operation.next(3)).unwrap() else {
            panic!("expected a write result")
        };
        assert_eq!(buffer.len(), 4 * 4096);
    }

    #[test]
    fn cancelled_interrupted_or_unlinked_sync_is_retried() {
        for sync_result in [-libc::ECANCELED, -libc::EINTR, -libc::EAGAIN] {
            let (mut operation, next) =
                after(Kind::WriteAndSync, Some(4 * 4096), Some(sync_result));
            assert!(matches!(next, Next::Submit), "{sync_result}");
            assert!(
                operation
                    .transfer(OperationId {
                        index: 0,
                        generation: 0
                    })
                    .is_none(),
                "only the sync is left"
            );
        }
        let (mut operation, _) = after(Kind::WriteAndSync, None, None);
        operation.transferred = Some(4 * 4096);
        operation.synced = Some(0);
        assert!(
            matches!(operation.next(4), Next::Submit),
            "the write was submitted without its sync"
        );
        operation.partial_submits = 4;
        operation.synced = Some(0);
        std::assert_matches!(outcome_of(operation.next(4)), Ok(FileDone::Wrote { .. }));
    }

    #[test]
    fn errors_name_their_step_and_return_the_buffer() {
        let (_, next) = after(
            Kind::WriteAndSync,
            Some(-libc::ENOSPC),
            Some(-libc::ECANCELED),
        );
        let failure = outcome_of(next).unwrap_err();
        assert_eq!(
            (
                failure.step,
                failure.cause.raw_os_error(),
                failure.buffer.unwrap().len()
            ),
            ("write", Some(libc::ENOSPC), 4 * 4096)
        );
        let (_, next) = after(Kind::WriteAndSync, Some(4 * 4096), Some(-libc::EIO));
        let failure = outcome_of(next).unwrap_err();
        assert_eq!(
            (
                failure.step,
                failure.cause.raw_os_error(),
                failure.buffer.is_some()
            ),
            ("sync", Some(libc::EIO), true)
        );
        let (_, next) = after(Kind::Sync, None, Some(-libc::EIO));
        let failure = outcome_of(next).unwrap_err();
        assert_eq!((failure.step, failure.buffer.is_none()), ("sync", true));
        let (_, next) = after(Kind::Write, Some(100), None);
        assert_eq!(
            outcome_of(next).unwrap_err().cause.kind(),
            io::ErrorKind::WriteZero,
            "less than a sector is no progress"
        );
    }

    #[test]
    fn read_stops_at_end_of_file() {
        for (got, finished) in [
            (4 * 4096, true),
            (0, true),
            (4096 + 1, true),
            (2 * 4096, false),
        ] {
            let (mut operation, next) = after(Kind::Read, Some(got), None);
            if finished {
                let FileDone::Read { buffer } = outcome_of(next).unwrap() else {
                    panic!("expected a read result")
                };
                assert_eq!(buffer.len(), got as usize);
            } else {
                assert!(matches!(next, Next::Submit));
                operation.transferred = Some(0);
                let FileDone::Read { buffer } = outcome_of(operation.next(3)).unwrap() else {
                    panic!("expected a read result")
                };
                assert_eq!(buffer.len(), got as usize);
            }
        }
    }
}
