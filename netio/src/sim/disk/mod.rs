//! A simulated disk: in-memory directories and files that outlive the backends that wrote them.
//!
//! Behavior, all determined by one seed:
//! - A write is immediately visible to all current and future backends, but is *durable* only after
//!   a sync: of the file for its data and size, and of the directory for its entries.
//!   [`SimDisk::lose_power`] keeps the durable state and a random part of the rest: a prefix of the
//!   directory changes, the old or new size, and any subset of the written sectors.
//! - A sync is only guaranteed to cover operations that completed before it was submitted.
//! - [`SimDisk::kill`] simulates a process kill: in-flight requests take effect fully, partly or
//!   not at all, and earlier writes remain.
//! - [`SimDisk::crash_at`] halts the disk at a chosen request, after which nothing completes.
//! - [`DiskOptions`] sets the fault rates. A disk without faults gives exactly the guarantees of a
//!   real one.

mod blocking;
mod directory;
mod fault;
mod file;
mod tree;

pub use fault::DiskOptions;

use super::rng::Rng;
use crate::file::{
    FILE_ALIGN_BYTES, FileDone, FileFailure, FileOperation, FileRequest, FileTraits, Space,
};
use file::SECTOR_BYTES;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use tree::{Node, Tree};

/// A simulated disk. Clones share the same state.
#[derive(Clone)]
pub struct SimDisk(Rc<RefCell<Disk>>);

/// The state behind a [`SimDisk`].
struct Disk {
    options: DiskOptions,
    /// The direct I/O alignment of the files that are opened.
    align_bytes: u32,
    rng: Rng,
    tree: Tree,
    /// Requests performed so far.
    clock: u64,
    /// Locked files, each with the worker that holds the lock.
    locks: BTreeMap<u64, usize>,
    /// The request number at which the disk halts.
    crash_at: Option<u64>,
    crashed: bool,
    /// Requests caught by the crash, which never complete.
    halted: Vec<Job>,
}

/// An open file.
#[derive(Clone)]
pub(super) struct Handle {
    node: u64,
    path: PathBuf,
    bytes: u64,
    align_bytes: u32,
    writable: bool,
    /// Keeps the file alive.
    _open: Rc<()>,
}

/// A submitted request.
pub(super) struct Job {
    pub(super) core: usize,
    pub(super) token: u64,
    /// Logical time of submission (the disk's request count). Set by the disk.
    pub(super) begun: u64,
    pub(super) operation: FileOperation,
    pub(super) handle: Option<Handle>,
}

/// The result of a [`Job`].
pub(super) struct Performed {
    pub(super) token: u64,
    pub(super) outcome: Result<Completion, FileFailure>,
}

/// Like [`FileDone`], except that an opened file has no `FileId` yet.
pub(super) enum Completion {
    Opened(Handle),
    Done(FileDone),
}

impl Handle {
    pub(super) fn traits(&self) -> FileTraits {
        FileTraits {
            bytes: self.bytes,
            direct: true,
            align_bytes: self.align_bytes,
        }
    }
}

impl SimDisk {
    /// Creates a disk with only a root directory. Relative paths also start at the root.
    pub fn new(seed: u64, options: DiskOptions) -> SimDisk {
        SimDisk(Rc::new(RefCell::new(Disk {
            options,
            align_bytes: SECTOR_BYTES as u32,
            rng: Rng::new(seed),
            tree: Tree::new(),
            clock: 0,
            locks: BTreeMap::new(),
            crash_at: None,
            crashed: false,
            halted: Vec::new(),
        })))
    }

    /// Copies the disk, including unsynced data. The copy has no open or locked files.
    pub fn copy(&self, seed: u64) -> SimDisk {
        let disk = self.0.borrow();
        let copy = SimDisk::new(seed, disk.options.clone());
        copy.0.borrow_mut().tree = disk.tree.copy();
        copy.0.borrow_mut().clock = disk.clock;
        copy.0.borrow_mut().align_bytes = disk.align_bytes;
        copy
    }

    /// Lets `choice` select one of the direct I/O alignments that a real file can have. A new disk
    /// has the smallest.
    pub fn with_alignment(self, choice: u64) -> SimDisk {
        let doublings = (FILE_ALIGN_BYTES / SECTOR_BYTES).ilog2();
        self.0.borrow_mut().align_bytes =
            (SECTOR_BYTES as u32) << (choice % u64::from(doublings + 1));
        self
    }

    /// Changes the options for subsequent requests.
    pub fn set_options(&self, options: DiskOptions) {
        self.0.borrow_mut().options = options;
    }

    /// The current options.
    pub fn options(&self) -> DiskOptions {
        self.0.borrow().options.clone()
    }

    /// Requests performed so far.
    pub fn requests(&self) -> u64 {
        self.0.borrow().clock
    }

    /// Halts the disk at the `count`-th request from now, which takes effect fully, partly or not
    /// at all. Neither it nor any later request completes until the test drops the backends and
    /// calls [`SimDisk::kill`] or [`SimDisk::lose_power`].
    pub fn crash_at(&self, count: u64) {
        assert!(count > 0, "requests are counted from one");
        let disk = &mut *self.0.borrow_mut();
        disk.crash_at = Some(disk.clock + count);
    }

    /// Whether the crash point set by [`SimDisk::crash_at`] has been reached.
    pub fn crashed(&self) -> bool {
        self.0.borrow().crashed
    }

    /// Simulates a process kill, with the machine still running. Drop all of the process's backends
    /// first.
    pub fn kill(&self) {
        self.0.borrow_mut().kill();
    }

    /// Simulates a power loss. Drop all backends first.
    pub fn lose_power(&self) {
        self.0.borrow_mut().lose_power();
    }

    /// Every file with its size, by path.
    pub fn files(&self) -> Vec<(PathBuf, u64)> {
        self.0.borrow().tree.files()
    }

    /// The file's visible contents.
    pub fn contents(&self, path: &Path) -> io::Result<Vec<u8>> {
        self.0
            .borrow_mut()
            .tree
            .file_at(path)
            .map(|(_, file)| file.read(0, usize::MAX))
    }

    /// Corrupts a file by flipping one bit.
    ///
    /// # Panics
    /// If `at` is beyond the end of the file.
    pub fn flip_bit(&self, path: &Path, at: u64, bit: u32) -> io::Result<()> {
        self.0
            .borrow_mut()
            .tree
            .file_at(path)
            .map(|(_, file)| file.flip(at as usize, bit))
    }

    /// Corrupts a file by truncating it or extending it with zeros.
    pub fn resize(&self, path: &Path, bytes: u64) -> io::Result<()> {
        self.0
            .borrow_mut()
            .tree
            .file_at(path)
            .map(|(_, file)| file.truncate(bytes as usize))
    }

    /// Records a request's submission time and returns its latency.
    pub(super) fn begin(&self, job: &mut Job) -> u64 {
        let disk = &mut *self.0.borrow_mut();
        job.begun = disk.clock + 1;
        disk.delay_ns()
    }

    /// Executes a request. Returns `None` once the disk has crashed.
    pub(super) fn perform(&self, job: Job) -> Option<Performed> {
        let disk = &mut *self.0.borrow_mut();
        disk.crashed |= disk.crash_at == Some(disk.clock + 1);
        if disk.crashed {
            disk.halted.push(job);
            return None;
        }
        let token = job.token;
        let outcome = disk.perform(job);
        disk.inject_bit_rot();
        Some(Performed { token, outcome })
    }

    /// Resolves the in-flight requests of a worker that died.
    pub(super) fn abandon(&self, jobs: impl Iterator<Item = Job>) {
        let disk = &mut *self.0.borrow_mut();
        jobs.for_each(|job| disk.abandon(job));
    }

    /// Releases the locks of a worker that died.
    pub(super) fn unlock(&self, core: usize) {
        self.0
            .borrow_mut()
            .locks
            .retain(|_, holder| *holder != core);
    }
}

impl Disk {
    fn perform(&mut self, job: Job) -> Result<Completion, FileFailure> {
        let Job {
            core,
            begun,
            operation,
            handle,
            ..
        } = job;
        self.clock += 1;
        let now = self.clock;
        let failed = |step, path: &Path| {
            let path = path.to_owned();
            move |cause| FileFailure {
                step,
                path: Some(path),
                cause,
                buffer: None,
            }
        };
        let target = || {
            handle
                .as_ref()
                .expect("the backend resolved the file handle")
        };
        let request = match operation {
            FileOperation::Request(request) => request,
            FileOperation::Link { from, to } => {
                self.check_space(1)
                    .and_then(|()| self.tree.link(&from, &to, now))
                    .map_err(failed("link", &from))?;
                return Ok(Completion::Done(FileDone::Linked));
            }
        };
        let done = match request {
            FileRequest::OpenRead { path, .. } => {
                return self
                    .open(&path)
                    .map(Completion::Opened)
                    .map_err(failed("open", &path));
            }
            FileRequest::Create { path, bytes } => {
                return self
                    .create(&path, bytes as usize, now)
                    .map(Completion::Opened);
            }
            FileRequest::Write {
                at, buffer, sync, ..
            } => match self.write(target(), at as usize, &buffer, sync) {
                Ok(()) => FileDone::Wrote { buffer },
                Err(failure) => return Err(failure.with_buffer(buffer)),
            },
            FileRequest::Sync { .. } => {
                self.sync(target(), begun)?;
                FileDone::Synced
            }
            FileRequest::Read { at, mut buffer, .. } => {
                let seen = self.tree.file_mut(target()).read(at as usize, buffer.len());
                buffer.clear();
                buffer.extend_from_slice(&seen);
                FileDone::Read { buffer }
            }
            FileRequest::Truncate { bytes, .. } => {
                let handle = target();
                if !handle.writable {
                    return Err(failed("truncate", &handle.path)(
                        io::Error::from_raw_os_error(libc::EINVAL),
                    ));
                }
                self.tree.file_mut(handle).truncate(bytes as usize);
                FileDone::Truncated
            }
            FileRequest::Close { .. } => FileDone::Closed,
            FileRequest::Rename { from, to } => {
                self.tree
                    .rename(&from, &to, now)
                    .map_err(failed("rename", &from))?;
                FileDone::Renamed
            }
            FileRequest::Unlink { path } => {
                self.tree
                    .unlink(&path, now)
                    .map_err(failed("remove", &path))?;
                FileDone::Unlinked
            }
            FileRequest::MakeDirectory { path } => {
                self.tree
                    .make_directory(&path, now)
                    .map_err(failed("create the directory", &path))?;
                FileDone::Made
            }
            FileRequest::SyncDirectory { path } => {
                self.sync_directory(&path, begun)
                    .map_err(failed("sync the directory", &path))?;
                FileDone::DirectorySynced
            }
            FileRequest::List { path } => {
                FileDone::Listed(self.tree.list(&path).map_err(failed("list", &path))?)
            }
            FileRequest::Space { .. } => {
                let total_bytes = self.options.capacity_bytes;
                FileDone::Space(Space {
                    free_bytes: total_bytes.saturating_sub(self.tree.used_bytes()),
                    total_bytes,
                })
            }
            FileRequest::Lock { path } => {
                self.lock(core, &path, now).map_err(failed("lock", &path))?;
                FileDone::Locked
            }
        };
        Ok(Completion::Done(done))
    }

    fn open(&mut self, path: &Path) -> io::Result<Handle> {
        let (node, file) = self.tree.file_at(path)?;
        Ok(Handle {
            node,
            path: path.to_owned(),
            bytes: file.bytes() as u64,
            align_bytes: self.align_bytes,
            writable: false,
            _open: file.open_ref(),
        })
    }

    fn create(&mut self, path: &Path, bytes: usize, now: u64) -> Result<Handle, FileFailure> {
        self.check_space(bytes)
            .map_err(|cause| FileFailure::new("allocate space for", path, cause))?;
        let made = self
            .tree
            .create(path, bytes, now)
            .and_then(|_| self.open(path));
        made.map(|handle| Handle {
            writable: true,
            ..handle
        })
        .map_err(|cause| FileFailure::new("create", path, cause))
    }

    fn write(
        &mut self,
        handle: &Handle,
        at: usize,
        bytes: &[u8],
        sync: bool,
    ) -> Result<(), FileFailure> {
        let failed =
            |errno| FileFailure::new("write", &handle.path, io::Error::from_raw_os_error(errno));
        if !handle.writable {
            return Err(failed(libc::EBADF));
        }
        let file_bytes = self.tree.file_mut(handle).bytes();
        if self
            .check_space((at + bytes.len()).saturating_sub(file_bytes))
            .is_err()
        {
            return Err(failed(libc::ENOSPC));
        }
        if self.rng.one_in(self.options.write_error_one_in) {
            self.tear(handle, at, bytes);
            return Err(failed(libc::EIO));
        }
        let at = self.write_offset(at, bytes.len(), file_bytes);
        self.tree
            .file_mut(handle)
            .write(at, bytes, self.clock, false);
        // A write's sync is submitted after the write completes.
        if sync {
            self.sync(handle, self.clock + 1)
        } else {
            Ok(())
        }
    }

    fn sync(&mut self, handle: &Handle, submitted_at: u64) -> Result<(), FileFailure> {
        let file = self.tree.file_mut(handle);
        if self.rng.one_in(self.options.sync_error_one_in) {
            file.fail_sync(&mut self.rng);
            return Err(FileFailure::new(
                "sync",
                &handle.path,
                io::Error::from_raw_os_error(libc::EIO),
            ));
        }
        if !self.options.lies {
            file.sync(submitted_at);
        }
        Ok(())
    }

    fn sync_directory(&mut self, path: &Path, submitted_at: u64) -> io::Result<()> {
        let directory = self.tree.directory_at(path)?;
        if self.rng.one_in(self.options.sync_error_one_in) {
            return Err(io::Error::from_raw_os_error(libc::EIO));
        }
        if !self.options.lies {
            directory.sync(submitted_at);
            self.tree.sweep();
        }
        Ok(())
    }

    fn lock(&mut self, core: usize, path: &Path, now: u64) -> io::Result<()> {
        let node = match self.tree.find(path) {
            Err(cause) if cause.kind() == io::ErrorKind::NotFound => {
                self.tree.create(path, 0, now)?
            }
            found => found?,
        };
        match self.locks.get(&node) {
            Some(holder) if *holder != core => Err(io::ErrorKind::WouldBlock.into()),
            _ => {
                self.locks.insert(node, core);
                Ok(())
            }
        }
    }
}
