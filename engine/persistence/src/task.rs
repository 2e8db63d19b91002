//! A minimal async executor for long-running work such as recovery and snapshots.
//!
//! A [`Task`] is a future that only its own core polls. It can await file I/O, the next event-loop
//! iteration or other cores, and accesses the shard by submitting closures. Task code is thus
//! sequential and never blocks the event loop. There is no waker: the core polls after every event
//! and as [`Task::rest`] indicates.

use crate::data_dir::{kept, unfinished};

use crate::server::ShardState;
use crate::wal::FileOwner;
use netio::file::{FILE_ALIGN_BYTES, Listed};
use netio::{
    Aligned, BlockingFile, FileDone, FileFailure, FileId, FileRequest, FileTraits, Kernel,
};
use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::future::Future;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

/// How a file request ended.
pub type Outcome = Result<FileDone, FileFailure>;

/// A closure to run on the shard.
type Act = Box<dyn FnOnce(&mut ShardState<'_>)>;

/// How long a task may run before yielding to clients.
const BUDGET_NS: u64 = 2_000_000;

/// What a task waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rest {
    /// A file I/O completion.
    Files,
    /// The next event-loop iteration.
    Turn,
    /// Progress by other cores, polled through shared state.
    Others,
}

/// A task's handle for I/O, yielding and shard access.
#[derive(Clone)]
pub struct TaskContext(Rc<RefCell<State>>);

struct State {
    /// Requests not yet submitted.
    requests: Vec<(u64, Request)>,
    /// Requests in flight or with an unread result. Abandoned requests are removed.
    answers: HashMap<u64, Option<Outcome>>,
    number_next: u64,
    act: Option<Act>,
    rest: Rest,
    now_ms: u64,
    read_only: bool,
    /// A call of [`Kernel::blocking_file`], and its result.
    blocking_wanted: Option<FileId>,
    blocking: Option<Arc<dyn BlockingFile>>,
}

enum Request {
    File(FileRequest),
    Link { from: PathBuf, to: PathBuf },
}

/// A running task.
pub struct Task<T> {
    ctx: TaskContext,
    future: Pin<Box<dyn Future<Output = T>>>,
    /// Routes file completions to this task.
    owner: FileOwner,
}

impl<T> Task<T> {
    /// Creates a task that has not started. `owner` tags its file requests.
    pub fn new<F: Future<Output = T> + 'static>(
        owner: FileOwner,
        steps: impl FnOnce(TaskContext) -> F,
    ) -> Task<T> {
        let state = State {
            requests: Vec::new(),
            answers: HashMap::new(),
            number_next: 0,
            act: None,
            rest: Rest::Turn,
            now_ms: 0,
            read_only: false,
            blocking_wanted: None,
            blocking: None,
        };
        let ctx = TaskContext(Rc::new(RefCell::new(state)));
        Task {
            future: Box::pin(steps(ctx.clone())),
            ctx,
            owner,
        }
    }

    /// Numbers the task's file requests from `number` on.
    pub fn numbered_from(self, number: u64) -> Task<T> {
        self.ctx.0.borrow_mut().number_next = number;
        self
    }

    /// What the task is waiting for.
    pub fn rest(&self) -> Rest {
        self.ctx.0.borrow().rest
    }

    /// Delivers the completion of file request `number`.
    pub fn take(&mut self, number: u64, outcome: Outcome) {
        let mut state = self.ctx.0.borrow_mut();
        if let Some(slot) = state.answers.get_mut(&number) {
            *slot = Some(outcome);
        }
    }

    /// Runs the task until it has to wait, or for about two milliseconds. Returns its result once
    /// it has finished; it must not be stepped again after that. Loading also waits while memory is
    /// over its limit and spilling can free some.
    pub fn step<K: Kernel>(
        &mut self,
        kernel: &mut K,
        state: &mut ShardState<'_>,
        now_ms: u64,
    ) -> Option<T> {
        self.ctx.0.borrow_mut().now_ms = now_ms;
        let started_ns = kernel.stamp_ns();
        loop {
            if self.owner == FileOwner::Load && state.shard.is_spill_behind() {
                self.ctx.0.borrow_mut().rest = Rest::Others;
                return None;
            }
            self.ctx.0.borrow_mut().rest = Rest::Files;
            let polled = self
                .future
                .as_mut()
                .poll(&mut Context::from_waker(Waker::noop()));
            let (requests, act) = {
                let mut state = self.ctx.0.borrow_mut();
                if let Some(file) = state.blocking_wanted.take() {
                    state.blocking = kernel.blocking_file(file);
                }
                (std::mem::take(&mut state.requests), state.act.take())
            };
            for (number, request) in requests {
                match request {
                    Request::File(request) => kernel.file(self.owner.token(number), request),
                    Request::Link { from, to } => {
                        if !kernel.link_file(self.owner.token(number), from, to) {
                            let cause = std::io::ErrorKind::Unsupported.into();
                            self.take(
                                number,
                                Err(FileFailure {
                                    step: "link",
                                    path: None,
                                    cause,
                                    buffer: None,
                                }),
                            );
                            self.ctx.0.borrow_mut().rest = Rest::Turn;
                        }
                    }
                }
            }
            if let Poll::Ready(result) = polled {
                return Some(result);
            }
            let act = act?;
            act(state);
            if kernel.stamp_ns().saturating_sub(started_ns) >= BUDGET_NS {
                self.ctx.0.borrow_mut().rest = Rest::Turn;
                return None;
            }
        }
    }
}

impl TaskContext {
    /// The entry clock of this iteration, in Unix milliseconds.
    pub(crate) fn now_ms(&self) -> u64 {
        self.0.borrow().now_ms
    }

    /// Submits a request without waiting. Dropping the future discards the result.
    pub(crate) fn begin(&self, request: FileRequest) -> Answer {
        self.submit(Request::File(request))
    }

    /// Creates a hard link.
    pub(crate) async fn link(&self, from: &Path, to: &Path) -> Result<(), FileFailure> {
        if self.is_read_only() {
            return Ok(());
        }
        self.submit(Request::Link {
            from: from.to_owned(),
            to: to.to_owned(),
        })
        .await
        .map(drop)
    }

    fn submit(&self, request: Request) -> Answer {
        let mut state = self.0.borrow_mut();
        let number = state.number_next;
        state.number_next = number + 1;
        state.answers.insert(number, None);
        state.requests.push((number, request));
        Answer {
            ctx: self.clone(),
            number,
        }
    }

    /// Submits a request and waits for its result.
    pub(crate) async fn ask(&self, request: FileRequest) -> Outcome {
        self.begin(request).await
    }

    /// Makes [`TaskContext::change`], [`TaskContext::write_file`] and the methods built on them
    /// succeed without doing anything.
    pub(crate) fn set_read_only(&self) {
        self.0.borrow_mut().read_only = true;
    }

    pub(crate) fn is_read_only(&self) -> bool {
        self.0.borrow().read_only
    }

    /// Performs a request that changes the file system and returns no data.
    pub(crate) async fn change(&self, request: FileRequest) -> Result<(), FileFailure> {
        if self.is_read_only() {
            Ok(())
        } else {
            self.ask(request).await.map(drop)
        }
    }

    /// Opens a file for reading.
    pub(crate) async fn open(&self, path: &Path, direct: bool) -> Result<Open, FileFailure> {
        self.opened(FileRequest::OpenRead {
            path: path.to_owned(),
            direct,
        })
        .await
    }

    /// Opens a file for direct reads, synchronous ones too.
    pub(crate) async fn open_blocking(
        &self,
        path: &Path,
    ) -> Result<(Open, Arc<dyn BlockingFile>), FileFailure> {
        let open = self.open(path, true).await?;
        self.0.borrow_mut().blocking_wanted = Some(open.file);
        self.yield_now().await;
        Ok((
            open,
            self.0
                .borrow_mut()
                .blocking
                .take()
                .expect("the file is open"),
        ))
    }

    /// Creates a file for writing.
    pub(crate) async fn create(&self, path: &Path, bytes: u64) -> Result<Open, FileFailure> {
        self.opened(FileRequest::Create {
            path: path.to_owned(),
            bytes,
        })
        .await
    }

    async fn opened(&self, request: FileRequest) -> Result<Open, FileFailure> {
        match self.ask(request).await? {
            FileDone::Opened { file, traits } => Ok(Open {
                ctx: self.clone(),
                file,
                traits,
                is_owned: true,
            }),
            other => unreachable!("unexpected open completion: {other:?}"),
        }
    }

    /// Atomically and durably creates or replaces a small file. It is padded with zeros to a
    /// multiple of 4096 bytes.
    pub(crate) async fn write_file(&self, path: &Path, bytes: &[u8]) -> Result<(), FileFailure> {
        if self.is_read_only() {
            return Ok(());
        }
        let begun = unfinished(path);
        let open = self.create(&begun, 0).await?;
        let mut buffer = Aligned::with_capacity(bytes.len());
        buffer.extend_from_slice(bytes);
        buffer.pad_to(FILE_ALIGN_BYTES);
        self.ask(FileRequest::Write {
            file: open.file,
            at: 0,
            buffer,
            sync: true,
        })
        .await?;
        drop(open);
        self.ask(FileRequest::Rename {
            from: begun,
            to: path.to_owned(),
        })
        .await?;
        self.sync_directory(path.parent().expect("a file is in a directory"))
            .await
    }

    /// Creates a directory unless it exists.
    pub(crate) async fn make_directory(&self, path: &Path) -> Result<(), FileFailure> {
        self.change(FileRequest::MakeDirectory {
            path: path.to_owned(),
        })
        .await
    }

    /// Makes a directory's entries durable.
    pub(crate) async fn sync_directory(&self, path: &Path) -> Result<(), FileFailure> {
        self.change(FileRequest::SyncDirectory {
            path: path.to_owned(),
        })
        .await
    }

    /// Removes a file, or an empty directory.
    pub(crate) async fn unlink(&self, path: &Path) -> Result<(), FileFailure> {
        self.change(FileRequest::Unlink {
            path: path.to_owned(),
        })
        .await
    }

    /// Like [`TaskContext::unlink`], for a file that may not exist.
    pub(crate) async fn unlink_if_present(&self, path: &Path) -> Result<(), FileFailure> {
        match self.unlink(path).await {
            Err(failure) if failure.cause.kind() == std::io::ErrorKind::NotFound => Ok(()),
            unlinked => unlinked,
        }
    }

    /// Deletes an obsolete WAL file, or renames it for the archive.
    pub(crate) async fn retire_wal_file(
        &self,
        path: &Path,
        is_archived: bool,
    ) -> Result<(), FileFailure> {
        if !is_archived {
            return self.unlink(path).await;
        }
        self.change(FileRequest::Rename {
            from: path.to_owned(),
            to: kept(path),
        })
        .await
    }

    /// Lists a directory, sorted by name.
    pub(crate) async fn list(&self, path: &Path) -> Result<Vec<Listed>, FileFailure> {
        match self
            .ask(FileRequest::List {
                path: path.to_owned(),
            })
            .await
        {
            Ok(FileDone::Listed(listed)) => Ok(listed),
            // The task only pretended to create it.
            Err(failure)
                if self.is_read_only() && failure.cause.kind() == std::io::ErrorKind::NotFound =>
            {
                Ok(Vec::new())
            }
            Err(failure) => Err(failure),
            Ok(other) => unreachable!("unexpected list completion: {other:?}"),
        }
    }

    /// Runs a closure on this core's shard, within the task's time budget.
    pub(crate) async fn with_shard<R: 'static>(
        &self,
        act: impl FnOnce(&mut ShardState<'_>) -> R + 'static,
    ) -> R {
        let result = Rc::new(Cell::new(None));
        let slot = result.clone();
        self.0.borrow_mut().act = Some(Box::new(move |state| slot.set(Some(act(state)))));
        std::future::poll_fn(move |_| result.take().map_or(Poll::Pending, Poll::Ready)).await
    }

    /// Yields to the event loop.
    pub(crate) async fn yield_now(&self) {
        self.pause(Rest::Turn).await;
    }

    /// Waits for the next event of this core, or for about a millisecond.
    pub(crate) async fn sleep(&self) {
        self.pause(Rest::Others).await;
    }

    /// Polls shared state until `check` returns a value.
    pub(crate) async fn until<R>(&self, mut check: impl FnMut() -> Option<R>) -> R {
        loop {
            if let Some(check) = check() {
                return check;
            }
            self.pause(Rest::Others).await;
        }
    }

    async fn pause(&self, rest: Rest) {
        let mut paused = false;
        std::future::poll_fn(|_| {
            if std::mem::replace(&mut paused, true) {
                return Poll::Ready(());
            }
            self.0.borrow_mut().rest = rest;
            Poll::Pending
        })
        .await;
    }
}

/// The future of a file request.
pub(crate) struct Answer {
    ctx: TaskContext,
    number: u64,
}

impl Future for Answer {
    type Output = Outcome;

    fn poll(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Outcome> {
        let mut state = self.ctx.0.borrow_mut();
        let slot = state
            .answers
            .get_mut(&self.number)
            .expect("the slot exists until the future is dropped");
        slot.take().map_or(Poll::Pending, Poll::Ready)
    }
}

impl Drop for Answer {
    fn drop(&mut self) {
        self.ctx.0.borrow_mut().answers.remove(&self.number);
    }
}

/// An open file of a task. Closed when it is dropped.
pub(crate) struct Open {
    ctx: TaskContext,
    pub(crate) file: FileId,
    pub(crate) traits: FileTraits,
    is_owned: bool,
}

impl Open {
    /// Leaves the file open, for a new owner on this core to close.
    pub(crate) fn release(mut self) {
        self.is_owned = false;
    }
}

impl Drop for Open {
    fn drop(&mut self) {
        if self.is_owned {
            drop(self.ctx.begin(FileRequest::Close { file: self.file }));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scan_lock::ScanLock;
    use crate::wal::buffer::WalBuffer;
    use netio::{Event, Options, SimNet, SimOptions, Wait};
    use shards::{KeySeed, Shard, ShardConfig};

    /// Runs a task to completion on a simulated disk.
    fn run<T, F: Future<Output = T> + 'static>(steps: impl FnOnce(TaskContext) -> F) -> (T, usize) {
        let net = SimNet::new(1, SimOptions::default());
        let mut kernel = net.kernel(Options::default());
        let shard = &mut Shard::new(ShardConfig {
            key_seed: KeySeed::new(1),
            chance_seed: 1,
            db_count: 1,
        });
        let mut state = ShardState {
            shard,
            wal_buffer: &mut WalBuffer::default(),
            scan_lock: &mut ScanLock::default(),
            settings: &Arc::default(),
        };
        let mut task = Task::new(FileOwner::Load, steps);
        let mut events = Vec::new();
        for turns in 1.. {
            if let Some(result) = task.step(&mut kernel, &mut state, 1) {
                return (result, turns);
            }
            if task.rest() == Rest::Files {
                net.advance_to_next_event();
            }
            kernel
                .turn(Wait::Poll, &mut events)
                .expect("simulated polling does not fail");
            for event in events.drain(..) {
                let Event::File { token, outcome } = event else {
                    panic!("only file I/O is requested")
                };
                let (owner, number) = FileOwner::of(token);
                assert_eq!(owner, FileOwner::Load);
                task.take(number, outcome);
            }
        }
        unreachable!("the loop is unbounded")
    }

    #[test]
    fn awaits_are_sequential_and_submitted_requests_are_concurrent() {
        let (read, _) = run(|ctx| async move {
            let file = ctx.create(Path::new("a"), 0).await.expect("a new file");
            let mut buffer = Aligned::with_capacity(1024);
            buffer.extend_from_slice(&[1; 512]);
            buffer.extend_from_slice(&[2; 512]);
            ctx.ask(FileRequest::Write {
                file: file.file,
                at: 0,
                buffer,
                sync: true,
            })
            .await
            .expect("written");
            let read = |at| {
                let mut buffer = Aligned::with_capacity(512);
                buffer.resize(512);
                ctx.begin(FileRequest::Read {
                    file: file.file,
                    at,
                    buffer,
                })
            };
            let first = read(0);
            let second = read(512);
            // The completions may arrive in any order.
            let mut bytes = Vec::new();
            for answer in [second, first] {
                let Ok(FileDone::Read { buffer }) = answer.await else {
                    panic!("read")
                };
                bytes.push(buffer[0]);
            }
            bytes
        });
        assert_eq!(read, [2, 1]);
    }

    #[test]
    fn failures_are_returned_and_files_close_on_drop() {
        let (failed, _) = run(|ctx| async move {
            for _ in 0..500 {
                drop(ctx.create(Path::new("a"), 0).await.expect("a new file"));
                ctx.ask(FileRequest::Unlink { path: "a".into() })
                    .await
                    .expect("removed");
            }
            ctx.open(Path::new("a"), false)
                .await
                .map(|_| ())
                .map_err(|failure| failure.step)
        });
        assert_eq!(failed, Err("open"));
    }

    #[test]
    fn task_can_access_the_shard_and_yield() {
        let ((keys, polls), turns) = run(|ctx| async move {
            let put = |state: &mut ShardState<'_>| {
                let shard = &mut *state.shard;
                let key = shard.key(b"k");
                shard.put(
                    shards::Db(0),
                    &key,
                    shards::Kind::String,
                    b"v",
                    shards::shard::Expiry::Never,
                    1,
                );
            };
            ctx.with_shard(put).await;
            ctx.yield_now().await;
            let mut polls = 0;
            ctx.until(|| {
                polls += 1;
                (polls == 5).then_some(())
            })
            .await;
            (
                ctx.with_shard(|state| state.shard.len(shards::Db(0))).await,
                polls,
            )
        });
        assert_eq!((keys, polls), (1, 5));
        assert_eq!(turns, 6, "one yield and four unsuccessful polls");
    }
}
