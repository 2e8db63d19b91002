//! File I/O shared by the io_uring and epoll backends: the open-file table and the thread for
//! blocking calls.
//!
//! Opening, preallocating, renaming and listing take locks and read directories, so they must not
//! run on a worker. They are infrequent, so one thread per backend instance, started by the first
//! request, runs them in order. Under epoll, that thread also reads, writes and syncs.

mod holes;
mod machine;
mod worker;

use crate::file::{
    BlockingFile, FILE_REQUESTS_MAX, FileDone, FileFailure, FileId, FileOperation, FileRequest,
    FileTraits, returned_buffer_bytes,
};
use crate::kernel::{Event, Wake};
use crate::slab::Slab;
use std::fs::File;
use std::os::fd::{AsRawFd, RawFd};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use worker::Worker;

pub use holes::release_unwritten;
pub use machine::disk_space;
pub(crate) use worker::Job;

/// One backend instance's open files and file I/O thread.
pub(crate) struct Files {
    open: Slab<Arc<OpenFile>, FileId>,
    worker: Option<Worker>,
    /// Wakes the backend from its wait.
    wake_backend: Arc<dyn Fn() + Send + Sync>,
    in_flight: usize,
    buffer_bytes: usize,
}

/// Closed when the last reference is dropped. Each in-flight request holds one.
#[derive(Debug)]
pub(crate) struct OpenFile {
    file: File,
    path: PathBuf,
    traits: FileTraits,
}

impl Files {
    pub(crate) fn new(waker: impl Wake) -> Files {
        Files {
            open: Slab::new(),
            worker: None,
            wake_backend: Arc::new(move || waker.wake()),
            in_flight: 0,
            buffer_bytes: 0,
        }
    }

    /// Submits a request to the thread. Immediate failures are appended to `ready`.
    pub(crate) fn begin(&mut self, token: u64, request: FileRequest, ready: &mut Vec<Event>) {
        if let Some(job) = self.admit(token, request, ready) {
            self.submit(job, ready);
        }
    }

    /// Like [`Files::begin`], for a hard link.
    pub(crate) fn link(&mut self, token: u64, from: PathBuf, to: PathBuf, ready: &mut Vec<Event>) {
        self.in_flight += 1;
        let job = Job {
            token,
            operation: FileOperation::Link { from, to },
            file: None,
        };
        self.submit(job, ready);
    }

    fn submit(&mut self, job: Job, ready: &mut Vec<Event>) {
        if self.worker.is_none() {
            match Worker::start(Arc::clone(&self.wake_backend)) {
                Ok(worker) => self.worker = Some(worker),
                Err(cause) => {
                    let buffer_bytes = job.operation.buffer_bytes();
                    let failure = FileFailure {
                        step: "start the file I/O thread",
                        path: None,
                        cause,
                        buffer: job.operation.into_buffer(),
                    };
                    return self.complete(job.token, buffer_bytes, Err(failure), ready);
                }
            }
        }
        self.worker.as_ref().expect("just started").submit(job);
    }

    /// Resolves the request's file and counts the request as in flight until [`Files::complete`].
    /// Returns `None` if the file is not open.
    pub(crate) fn admit(
        &mut self,
        token: u64,
        request: FileRequest,
        ready: &mut Vec<Event>,
    ) -> Option<Job> {
        let file = match request.file() {
            None => None,
            Some(id) => {
                let closes = matches!(request, FileRequest::Close { .. });
                let file = if closes {
                    self.open.remove(id)
                } else {
                    self.open.get(id).cloned()
                };
                if file.is_none() {
                    ready.push(Event::File {
                        token,
                        outcome: Err(FileFailure::not_open(request.into_buffer())),
                    });
                    return None;
                }
                file
            }
        };
        request.assert_valid(file.as_ref().map_or(1, |file| file.traits.align_bytes));
        assert!(
            self.in_flight < FILE_REQUESTS_MAX,
            "more than {FILE_REQUESTS_MAX} file requests in flight"
        );
        self.in_flight += 1;
        self.buffer_bytes += request.buffer_bytes();
        Some(Job {
            token,
            operation: FileOperation::Request(request),
            file,
        })
    }

    /// Reports the result of an admitted request.
    pub(crate) fn complete(
        &mut self,
        token: u64,
        buffer_bytes: usize,
        outcome: Result<FileDone, FileFailure>,
        events: &mut Vec<Event>,
    ) {
        self.in_flight -= 1;
        self.buffer_bytes -= buffer_bytes;
        debug_assert_eq!(
            buffer_bytes,
            returned_buffer_bytes(&outcome),
            "the returned buffer changed capacity"
        );
        events.push(Event::File { token, outcome });
    }

    pub(crate) fn blocking_file(&self, file: FileId) -> Option<Arc<dyn BlockingFile>> {
        Some(self.worker.as_ref()?.share(self.open.get(file)?.clone()))
    }

    /// Whether any request is in flight.
    pub(crate) fn is_busy(&self) -> bool {
        self.in_flight > 0
    }

    /// Whether [`Files::take_done`] would find something.
    pub(crate) fn has_done(&self) -> bool {
        self.in_flight > 0 && self.worker.as_ref().is_some_and(Worker::has_done)
    }

    /// Appends completions until there are `events_max` events.
    #[inline]
    pub(crate) fn take_done(&mut self, events: &mut Vec<Event>, events_max: usize) {
        if self.worker.is_some() {
            self.take_done_by_worker(events, events_max);
        }
    }

    fn take_done_by_worker(&mut self, events: &mut Vec<Event>, events_max: usize) {
        while events.len() < events_max
            && let Some(done) = self.worker.as_ref().and_then(Worker::take_done)
        {
            let outcome = done.outcome.map(|completion| match completion {
                Completion::Done(done) => done,
                Completion::Opened(file) => {
                    let traits = file.traits;
                    FileDone::Opened {
                        file: self.open.insert(Arc::new(file)),
                        traits,
                    }
                }
            });
            self.complete(done.token, done.buffer_bytes, outcome, events);
        }
    }

    /// Memory used by slots and in-flight buffers.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.open.memory_bytes() + self.buffer_bytes
    }
}

impl OpenFile {
    /// Opens a file on the calling thread with buffered I/O, for tests.
    #[cfg(test)]
    pub(crate) fn open_read_now(path: &Path) -> Result<OpenFile, FileFailure> {
        machine::open_read(path, false)
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn as_raw_fd(&self) -> RawFd {
        self.file.as_raw_fd()
    }

    /// Rounds an offset down to the file's alignment.
    pub(crate) fn aligned_down(&self, bytes: usize) -> usize {
        bytes / self.traits.align_bytes as usize * self.traits.align_bytes as usize
    }
}

/// The thread's result. Like [`FileDone`], except that an opened file has no [`FileId`] yet.
pub(crate) enum Completion {
    Opened(OpenFile),
    Done(FileDone),
}
