//! The thread for blocking file I/O.
//!
//! One backend instance owns it, submits jobs and collects the results. Dropping the backend joins
//! the thread, which first finishes all submitted jobs, including writes.

use super::machine::{Locks, perform};
use super::{Completion, OpenFile};
use crate::Aligned;
use crate::file::{BlockingFile, FileFailure, FileOperation};
use crate::placement::spawn_helper;
use std::collections::VecDeque;
use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{self, Receiver, Sender};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::thread::JoinHandle;

/// The backend's handle to the thread.
pub(crate) struct Worker {
    /// Set to `None` to stop the thread.
    jobs: Option<Arc<Sender<Message>>>,
    finished: Arc<Finished>,
    thread: Option<JoinHandle<()>>,
}

enum Message {
    Job(Job),
    /// A reference to drop.
    Release(Arc<dyn BlockingFile>),
}

/// A reference that may outlive the request that closes its file. The thread drops it, because the
/// last close of a deleted file frees its blocks, which takes tens of milliseconds.
struct SharedFile {
    file: Option<Arc<dyn BlockingFile>>,
    thread: Weak<Sender<Message>>,
}

impl BlockingFile for SharedFile {
    fn read(&self, at: u64, buffer: Aligned) -> Result<Aligned, FileFailure> {
        self.file
            .as_ref()
            .expect("taken only when dropped")
            .read(at, buffer)
    }
}

impl Drop for SharedFile {
    fn drop(&mut self) {
        if let (Some(file), Some(thread)) = (self.file.take(), self.thread.upgrade()) {
            _ = thread.send(Message::Release(file));
        }
    }
}

/// A request and the open file that it targets.
pub(crate) struct Job {
    pub(crate) token: u64,
    pub(crate) operation: FileOperation,
    pub(crate) file: Option<Arc<OpenFile>>,
}

/// The result of a [`Job`].
pub(crate) struct Done {
    pub(crate) token: u64,
    /// Capacity of the request's buffer.
    pub(crate) buffer_bytes: usize,
    pub(crate) outcome: Result<Completion, FileFailure>,
}

/// Completed jobs, bounded by the limit on in-flight requests.
#[derive(Default)]
struct Finished {
    queue: Mutex<VecDeque<Done>>,
    /// The queue's length, readable without the lock.
    count: AtomicUsize,
}

impl Worker {
    pub(crate) fn start(wake_backend: Arc<dyn Fn() + Send + Sync>) -> io::Result<Worker> {
        let (jobs, inbox) = mpsc::channel();
        let finished = Arc::new(Finished::default());
        let outbox = Arc::clone(&finished);
        let thread = spawn_helper("files", move || work(&inbox, &outbox, &*wake_backend))?;
        Ok(Worker {
            jobs: Some(Arc::new(jobs)),
            finished,
            thread: Some(thread),
        })
    }

    pub(crate) fn submit(&self, job: Job) {
        let jobs = self.jobs.as_ref().expect("taken only when dropped");
        assert!(
            jobs.send(Message::Job(job)).is_ok(),
            "the file I/O thread has exited"
        );
    }

    /// A reference to `file` that any thread can drop without blocking.
    pub(crate) fn share(&self, file: Arc<dyn BlockingFile>) -> Arc<dyn BlockingFile> {
        Arc::new(SharedFile {
            file: Some(file),
            thread: self.jobs.as_ref().map(Arc::downgrade).unwrap_or_default(),
        })
    }

    pub(crate) fn has_done(&self) -> bool {
        self.finished.count.load(Ordering::Acquire) > 0
    }

    pub(crate) fn take_done(&self) -> Option<Done> {
        if !self.has_done() {
            return None;
        }
        let mut queue = self
            .finished
            .queue
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let done = queue.pop_front();
        self.finished.count.store(queue.len(), Ordering::Release);
        done
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        self.jobs = None;
        if let Some(thread) = self.thread.take() {
            // A panic of the thread was reported when it happened.
            let _ = thread.join();
        }
    }
}

fn work(inbox: &Receiver<Message>, outbox: &Finished, wake_backend: &dyn Fn()) {
    let mut locks = Locks::default();
    for message in inbox {
        let Job {
            token,
            operation,
            file,
        } = match message {
            Message::Job(job) => job,
            Message::Release(file) => {
                drop(file);
                continue;
            }
        };
        let buffer_bytes = operation.buffer_bytes();
        let outcome = perform(operation, file.as_deref(), &mut locks);
        // Drop before reporting, so that the file is closed by the time `Closed` is delivered.
        drop(file);
        let mut queue = outbox.queue.lock().unwrap_or_else(PoisonError::into_inner);
        queue.push_back(Done {
            token,
            buffer_bytes,
            outcome,
        });
        outbox.count.store(queue.len(), Ordering::Release);
        drop(queue);
        wake_backend();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Probe(Sender<Option<String>>);

    impl BlockingFile for Probe {
        fn read(&self, _: u64, buffer: Aligned) -> Result<Aligned, FileFailure> {
            Ok(buffer)
        }
    }

    impl Drop for Probe {
        fn drop(&mut self) {
            self.0
                .send(std::thread::current().name().map(str::to_owned))
                .unwrap();
        }
    }

    #[test]
    fn a_shared_file_is_closed_by_the_thread_while_that_runs() {
        let worker = Worker::start(Arc::new(|| ())).unwrap();
        let (sender, closers) = mpsc::channel();
        let [first, second] = [(); 2].map(|()| worker.share(Arc::new(Probe(sender.clone()))));
        drop(first);
        assert_eq!(closers.recv().unwrap().as_deref(), Some("files"));
        drop((worker, second));
        assert_eq!(
            closers.recv().unwrap().as_deref(),
            std::thread::current().name()
        );
    }
}
