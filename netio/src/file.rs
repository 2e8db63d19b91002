//! File I/O requests, their results and the buffers they carry.
//!
//! Each request is submitted to [`Kernel::file`](crate::Kernel::file) and completes with one
//! [`Event::File`](crate::Event::File). The backends do the actual I/O.

use crate::slab::Id;
use std::alloc::{Layout, alloc_zeroed, dealloc, handle_alloc_error};
use std::fmt;
use std::io;
use std::ops::{Deref, DerefMut};
use std::path::{Path, PathBuf};
use std::ptr::NonNull;

/// A handle to a file opened by one backend instance. The generation makes stale handles harmless.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct FileId {
    /// Index in the backend's file slab.
    pub index: u32,
    /// How many times the index was used before.
    pub generation: u32,
}

impl Id for FileId {
    fn new(index: u32, generation: u32) -> FileId {
        FileId { index, generation }
    }

    fn parts(self) -> (u32, u32) {
        (self.index, self.generation)
    }
}

/// Memory alignment of every [`Aligned`] buffer. No system requires more.
pub const FILE_ALIGN_BYTES: usize = 4096;
/// Maximum size of one read or write. The result must fit in 31 bits.
pub const FILE_TRANSFER_BYTES_MAX: usize = 1 << 30;
/// Maximum in-flight requests per backend instance. Exceeding it is a caller bug.
pub const FILE_REQUESTS_MAX: usize = 256;

/// An aligned buffer for direct I/O.
///
/// Ownership passes to the backend with a request and returns with the result. The whole capacity
/// is initialized; unwritten bytes are zero.
pub struct Aligned {
    start: NonNull<u8>,
    /// A multiple of [`FILE_ALIGN_BYTES`]. Zero if nothing is allocated.
    capacity: usize,
    len: usize,
}

// SAFETY: this value owns its memory exclusively, so it can move between threads.
unsafe impl Send for Aligned {}
// SAFETY: a shared reference only allows reading.
unsafe impl Sync for Aligned {}

impl Aligned {
    /// Allocates an empty, zeroed buffer. The capacity is rounded up to the alignment.
    pub fn with_capacity(bytes: usize) -> Aligned {
        let capacity = bytes.next_multiple_of(FILE_ALIGN_BYTES);
        if capacity == 0 {
            return Aligned {
                start: NonNull::dangling(),
                capacity: 0,
                len: 0,
            };
        }
        let layout = layout(capacity);
        // SAFETY: the layout's size is not zero.
        let start = unsafe { alloc_zeroed(layout) };
        Aligned {
            start: NonNull::new(start).unwrap_or_else(|| handle_alloc_error(layout)),
            capacity,
            len: 0,
        }
    }

    /// Bytes it can hold without another allocation.
    pub fn capacity(&self) -> usize {
        self.capacity
    }

    /// Sets the length to zero, keeping the allocation and its contents.
    pub fn clear(&mut self) {
        self.len = 0;
    }

    /// Appends `bytes`. If the buffer must grow, its capacity at least doubles.
    pub fn extend_from_slice(&mut self, bytes: &[u8]) {
        let len = self.len;
        self.resize(len + bytes.len());
        self[len..].copy_from_slice(bytes);
    }

    /// Appends zeros up to the next multiple of `align`.
    pub fn pad_to(&mut self, align: usize) {
        let len = self.len;
        self.resize(len.next_multiple_of(align));
        self[len..].fill(0);
    }

    /// Sets the length. Newly exposed bytes keep their previous contents.
    pub fn resize(&mut self, bytes: usize) {
        if bytes > self.capacity {
            let mut larger = Aligned::with_capacity(bytes.max(self.capacity * 2));
            larger.len = self.len;
            larger.copy_from_slice(self);
            *self = larger;
        }
        self.len = bytes;
    }
}

/// # Panics
/// If the size overflows an address space.
fn layout(capacity: usize) -> Layout {
    Layout::from_size_align(capacity, FILE_ALIGN_BYTES)
        .expect("a buffer smaller than the address space")
}

impl Deref for Aligned {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        // SAFETY: `len` never exceeds the capacity, all of which is allocated and initialized. A
        // dangling pointer is valid for length zero.
        unsafe { std::slice::from_raw_parts(self.start.as_ptr(), self.len) }
    }
}

impl DerefMut for Aligned {
    fn deref_mut(&mut self) -> &mut [u8] {
        // SAFETY: as above, and this value owns the memory exclusively.
        unsafe { std::slice::from_raw_parts_mut(self.start.as_ptr(), self.len) }
    }
}

impl Drop for Aligned {
    fn drop(&mut self) {
        if self.capacity > 0 {
            // SAFETY: allocated with the same layout, and freed once.
            unsafe { dealloc(self.start.as_ptr(), layout(self.capacity)) };
        }
    }
}

impl fmt::Debug for Aligned {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Aligned({} of {} bytes)", self.len, self.capacity)
    }
}

/// An asynchronous file operation.
#[derive(Debug)]
pub enum FileRequest {
    /// Opens an existing file for reading. [`FileRequest::Sync`] works on it too.
    OpenRead {
        /// The file to open.
        path: PathBuf,
        /// Use direct I/O if the file system supports it.
        direct: bool,
    },
    /// Creates a new file for reading and writing, with direct I/O if the file system supports it.
    /// On failure, no file is left behind. The name is not durable until
    /// [`FileRequest::SyncDirectory`], nor the size until [`FileRequest::Sync`].
    Create {
        /// The file to create. It must not exist.
        path: PathBuf,
        /// Bytes to preallocate, which read as zeros. If zero, the file grows as it is written.
        bytes: u64,
    },
    /// Writes all of the buffer. `at` and its length are multiples of the file's
    /// [`FileTraits::align_bytes`].
    Write {
        /// The file to write.
        file: FileId,
        /// Byte offset in the file.
        at: u64,
        /// The data. Must not be empty.
        buffer: Aligned,
        /// If true, the data is durable on completion. Otherwise it is only visible to readers and
        /// survives process exit.
        sync: bool,
    },
    /// Makes durable every request that completed before this one was submitted.
    Sync {
        /// The file to sync.
        file: FileId,
    },
    /// Fills the buffer, reading less only at the end of the file. `at` and the buffer's length are
    /// multiples of the file's alignment.
    Read {
        /// The file to read.
        file: FileId,
        /// Byte offset in the file.
        at: u64,
        /// The destination. Its contents are overwritten.
        buffer: Aligned,
    },
    /// Sets the size of a file opened with `Create`.
    Truncate {
        /// The file to resize.
        file: FileId,
        /// Its new size.
        bytes: u64,
    },
    /// Invalidates the handle immediately. In-flight requests on it still complete. Does not sync.
    Close {
        /// The file to close.
        file: FileId,
    },
    /// Atomically renames a file within its directory, replacing any existing target. Not durable
    /// until [`FileRequest::SyncDirectory`].
    Rename {
        /// The current path.
        from: PathBuf,
        /// The new path.
        to: PathBuf,
    },
    /// Removes a file or an empty directory. Not durable until [`FileRequest::SyncDirectory`].
    Unlink {
        /// The path to remove.
        path: PathBuf,
    },
    /// Creates a directory in an existing parent. Succeeds if it already exists. Not durable until
    /// the *parent's* [`FileRequest::SyncDirectory`].
    MakeDirectory {
        /// The directory to create.
        path: PathBuf,
    },
    /// Makes a directory's entries durable.
    SyncDirectory {
        /// The directory to sync.
        path: PathBuf,
    },
    /// Lists a directory.
    List {
        /// The directory to list.
        path: PathBuf,
    },
    /// Gets a file system's free and total space.
    Space {
        /// Some file or directory in it.
        path: PathBuf,
    },
    /// Takes an advisory lock on a file, creating it if needed, and holds it until the backend is
    /// dropped. Fails with [`io::ErrorKind::WouldBlock`] if another process holds the lock.
    Lock {
        /// The file to lock.
        path: PathBuf,
    },
}

/// An open file that any worker can read without its event loop; see
/// [`Kernel::blocking_file`](crate::Kernel::blocking_file).
pub trait BlockingFile: Send + Sync {
    /// Like [`FileRequest::Read`], on the calling thread.
    fn read(&self, at: u64, buffer: Aligned) -> Result<Aligned, FileFailure>;
}

/// The result of a successful [`FileRequest`].
#[derive(Debug)]
pub enum FileDone {
    /// Result of `OpenRead` and `Create`.
    Opened {
        /// The handle for later requests.
        file: FileId,
        /// The file's properties.
        traits: FileTraits,
    },
    /// Result of `Write`.
    Wrote {
        /// The request's buffer, unchanged.
        buffer: Aligned,
    },
    /// Result of `Sync`.
    Synced,
    /// Result of `Read`.
    Read {
        /// The request's buffer, truncated to the bytes read.
        buffer: Aligned,
    },
    /// Result of `Truncate`.
    Truncated,
    /// Result of `Close`.
    Closed,
    /// Result of `Rename`.
    Renamed,
    /// Result of a hard link.
    Linked,
    /// Result of `Unlink`.
    Unlinked,
    /// Result of `MakeDirectory`.
    Made,
    /// Result of `SyncDirectory`.
    DirectorySynced,
    /// Result of `List`, sorted by name.
    Listed(Vec<Listed>),
    /// Result of `Space`.
    Space(Space),
    /// Result of `Lock`.
    Locked,
}

/// Properties of an open file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileTraits {
    /// Its size when it was opened.
    pub bytes: u64,
    /// Whether it uses direct I/O.
    pub direct: bool,
    /// Required alignment of offsets and lengths. A power of two from 512 to [`FILE_ALIGN_BYTES`].
    pub align_bytes: u32,
}

/// A directory entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listed {
    /// The file name, without the directory. Invalid UTF-8 becomes replacement characters.
    pub name: String,
    /// The size. Meaningless for a directory.
    pub bytes: u64,
    /// Whether it is a directory.
    pub is_directory: bool,
}

/// File system capacity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Space {
    /// Bytes available to this process.
    pub free_bytes: u64,
    /// Total size.
    pub total_bytes: u64,
}

/// The error of a failed [`FileRequest`].
#[derive(Debug)]
pub struct FileFailure {
    /// The step that failed, a verb: `open`, `write`, `sync`, ….
    pub step: &'static str,
    /// The file involved.
    pub path: Option<PathBuf>,
    /// The OS error.
    pub cause: io::Error,
    /// The request's buffer. Its contents are unspecified after a read.
    pub buffer: Option<Aligned>,
}

impl FileFailure {
    pub(crate) fn new(step: &'static str, path: &Path, cause: io::Error) -> FileFailure {
        FileFailure {
            step,
            path: Some(path.to_owned()),
            cause,
            buffer: None,
        }
    }

    /// The error for a request on a file that is not open.
    pub(crate) fn not_open(buffer: Option<Aligned>) -> FileFailure {
        FileFailure {
            step: "find an open file",
            path: None,
            cause: io::Error::from_raw_os_error(libc::EBADF),
            buffer,
        }
    }

    pub(crate) fn with_buffer(self, buffer: Aligned) -> FileFailure {
        FileFailure {
            buffer: Some(buffer),
            ..self
        }
    }
}

impl fmt::Display for FileFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            step, path, cause, ..
        } = self;
        match path {
            Some(path) => write!(f, "cannot {step} {}: {cause}", path.display()),
            None => write!(f, "cannot {step}: {cause}"),
        }
    }
}

impl std::error::Error for FileFailure {}

/// What a backend performs on behalf of a worker.
#[derive(Debug)]
pub(crate) enum FileOperation {
    /// From [`Kernel::file`](crate::Kernel::file).
    Request(FileRequest),
    /// A hard link, from [`Kernel::link_file`](crate::Kernel::link_file).
    Link { from: PathBuf, to: PathBuf },
}

impl FileOperation {
    /// Capacity of the operation's buffer.
    pub(crate) fn buffer_bytes(&self) -> usize {
        match self {
            FileOperation::Request(request) => request.buffer_bytes(),
            FileOperation::Link { .. } => 0,
        }
    }

    /// The operation's buffer, to be returned with a failure.
    pub(crate) fn into_buffer(self) -> Option<Aligned> {
        match self {
            FileOperation::Request(request) => request.into_buffer(),
            FileOperation::Link { .. } => None,
        }
    }
}

impl FileRequest {
    /// The open file that the request targets, if any.
    pub(crate) fn file(&self) -> Option<FileId> {
        match self {
            FileRequest::Write { file, .. }
            | FileRequest::Sync { file }
            | FileRequest::Read { file, .. }
            | FileRequest::Truncate { file, .. }
            | FileRequest::Close { file } => Some(*file),
            _ => None,
        }
    }

    /// Capacity of the request's buffer.
    pub(crate) fn buffer_bytes(&self) -> usize {
        match self {
            FileRequest::Write { buffer, .. } | FileRequest::Read { buffer, .. } => {
                buffer.capacity()
            }
            _ => 0,
        }
    }

    /// Recovers the buffer from a request that will not run.
    pub(crate) fn into_buffer(self) -> Option<Aligned> {
        match self {
            FileRequest::Write { buffer, .. } | FileRequest::Read { buffer, .. } => Some(buffer),
            _ => None,
        }
    }

    /// # Panics
    /// If the request is invalid for a file with this alignment. That is a caller bug, not an I/O
    /// error.
    pub(crate) fn assert_valid(&self, align_bytes: u32) {
        match self {
            FileRequest::Write { at, buffer, .. } | FileRequest::Read { at, buffer, .. } => {
                assert!(
                    at % u64::from(align_bytes) == 0 && buffer.len() % align_bytes as usize == 0,
                    "{self:?} is not aligned to {align_bytes}"
                );
                assert!(
                    !buffer.is_empty() && buffer.len() <= FILE_TRANSFER_BYTES_MAX,
                    "{self:?} has an invalid size"
                );
            }
            FileRequest::Rename { from, to } => assert_eq!(
                from.parent(),
                to.parent(),
                "cannot rename across directories"
            ),
            _ => {}
        }
    }
}

/// Capacity of the buffer returned with a result.
pub(crate) fn returned_buffer_bytes(outcome: &Result<FileDone, FileFailure>) -> usize {
    match outcome {
        Ok(FileDone::Wrote { buffer } | FileDone::Read { buffer }) => buffer.capacity(),
        Err(FileFailure {
            buffer: Some(buffer),
            ..
        }) => buffer.capacity(),
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_aligned_zeroed_and_grows_by_doubling() {
        let mut buffer = Aligned::with_capacity(1);
        assert_eq!((buffer.capacity(), buffer.len()), (FILE_ALIGN_BYTES, 0));
        buffer.extend_from_slice(b"abc");
        buffer.pad_to(512);
        assert_eq!(buffer.len(), 512);
        assert_eq!(&buffer[..4], b"abc\0");
        assert!(buffer[3..].iter().all(|byte| *byte == 0));
        buffer.extend_from_slice(&[7; 4096]);
        assert_eq!((buffer.len(), buffer.capacity()), (4608, 8192));
        assert_eq!(&buffer[..3], b"abc");
        assert_eq!(buffer[4607], 7);
        buffer.resize(20_000);
        assert_eq!(buffer.capacity(), 20_480);
        assert!(
            buffer[4608..].iter().all(|byte| *byte == 0),
            "unwritten memory is zero"
        );
        assert_eq!(buffer.as_ptr() as usize % FILE_ALIGN_BYTES, 0);
    }

    #[test]
    fn padding_zeroes_reused_memory() {
        let mut buffer = Aligned::with_capacity(4096);
        buffer.extend_from_slice(&[9; 4096]);
        buffer.clear();
        assert_eq!((buffer.len(), buffer.capacity()), (0, 4096));
        buffer.extend_from_slice(b"x");
        buffer.pad_to(512);
        assert!(
            buffer[1..].iter().all(|byte| *byte == 0),
            "padding must not expose old contents"
        );
        buffer.pad_to(512);
        assert_eq!(buffer.len(), 512, "an aligned length needs no padding");
    }

    #[test]
    fn empty_buffer_does_not_allocate() {
        let mut buffer = Aligned::with_capacity(0);
        assert!(buffer.is_empty() && buffer.capacity() == 0);
        buffer.extend_from_slice(b"");
        assert_eq!(buffer.capacity(), 0);
        buffer.extend_from_slice(b"y");
        assert_eq!(&*buffer, b"y");
    }

    #[test]
    fn failure_message_names_step_and_file() {
        let cause = io::Error::from_raw_os_error(libc::ENOSPC);
        let failure = FileFailure::new("preallocate", Path::new("/data/log/x.log"), cause);
        assert_eq!(
            failure.to_string(),
            "cannot preallocate /data/log/x.log: No space left on device (os error 28)"
        );
        assert!(
            FileFailure::not_open(None)
                .to_string()
                .starts_with("cannot find an open file: ")
        );
    }
}
