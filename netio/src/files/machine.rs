//! Blocking implementations of the file requests.

use super::{Completion, OpenFile};
use crate::file::{
    Aligned, BlockingFile, FILE_ALIGN_BYTES, FileDone, FileFailure, FileOperation, FileRequest,
    FileTraits, Listed, Space,
};
use std::ffi::CString;
use std::fs::{self, File, OpenOptions, TryLockError};
use std::io;
use std::mem;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::Path;

/// Minimum direct I/O alignment, whatever the file system reports: the smallest sector size.
const SECTOR_BYTES: u32 = 512;
/// Write size used to zero-fill a file when the file system cannot preallocate.
const ZEROS_BYTES: usize = 1 << 20;

/// Files that stay locked until the backend is dropped.
#[derive(Default)]
pub(super) struct Locks(Vec<File>);

/// Executes an operation. `file` is the open file that it targets.
pub(super) fn perform(
    operation: FileOperation,
    file: Option<&OpenFile>,
    locks: &mut Locks,
) -> Result<Completion, FileFailure> {
    match operation {
        FileOperation::Request(request) => perform_request(request, file, locks),
        FileOperation::Link { from, to } => {
            fs::hard_link(&from, &to).map_err(|cause| FileFailure::new("link", &from, cause))?;
            Ok(Completion::Done(FileDone::Linked))
        }
    }
}

fn perform_request(
    request: FileRequest,
    file: Option<&OpenFile>,
    locks: &mut Locks,
) -> Result<Completion, FileFailure> {
    let target = || file.expect("the backend resolved the file handle");
    let done = match request {
        FileRequest::OpenRead { path, direct } => {
            return open_read(&path, direct).map(Completion::Opened);
        }
        FileRequest::Create { path, bytes } => return create(&path, bytes).map(Completion::Opened),
        FileRequest::Write {
            at, buffer, sync, ..
        } => write(target(), at, buffer, sync)?,
        FileRequest::Sync { .. } => {
            let file = target();
            file.file
                .sync_data()
                .map_err(|cause| FileFailure::new("sync", &file.path, cause))?;
            FileDone::Synced
        }
        FileRequest::Read { at, buffer, .. } => FileDone::Read {
            buffer: read(target(), at, buffer)?,
        },
        FileRequest::Truncate { bytes, .. } => {
            let file = target();
            file.file
                .set_len(bytes)
                .map_err(|cause| FileFailure::new("truncate", &file.path, cause))?;
            FileDone::Truncated
        }
        FileRequest::Close { .. } => FileDone::Closed,
        FileRequest::Rename { from, to } => {
            fs::rename(&from, &to).map_err(|cause| FileFailure::new("rename", &from, cause))?;
            FileDone::Renamed
        }
        FileRequest::Unlink { path } => {
            unlink(&path).map_err(|cause| FileFailure::new("remove", &path, cause))?;
            FileDone::Unlinked
        }
        FileRequest::MakeDirectory { path } => {
            make_directory(&path)
                .map_err(|cause| FileFailure::new("create the directory", &path, cause))?;
            FileDone::Made
        }
        FileRequest::SyncDirectory { path } => {
            let synced = File::open(&path).and_then(|directory| directory.sync_all());
            synced.map_err(|cause| FileFailure::new("sync the directory", &path, cause))?;
            FileDone::DirectorySynced
        }
        FileRequest::List { path } => {
            FileDone::Listed(list(&path).map_err(|cause| FileFailure::new("list", &path, cause))?)
        }
        FileRequest::Space { path } => FileDone::Space(
            disk_space(&path)
                .map_err(|cause| FileFailure::new("get the free space of", &path, cause))?,
        ),
        FileRequest::Lock { path } => {
            locks
                .0
                .push(lock(&path).map_err(|cause| FileFailure::new("lock", &path, cause))?);
            FileDone::Locked
        }
    };
    Ok(Completion::Done(done))
}

pub(super) fn open_read(path: &Path, direct: bool) -> Result<OpenFile, FileFailure> {
    let failure = |step| move |cause| FileFailure::new(step, path, cause);
    let (file, direct) = open(path, false, direct).map_err(failure("open"))?;
    let bytes = file.metadata().map_err(failure("get the size of"))?.len();
    let traits = traits_of(&file, bytes, direct).map_err(failure("get the alignment of"))?;
    Ok(OpenFile {
        file,
        path: path.to_owned(),
        traits,
    })
}

fn create(path: &Path, bytes: u64) -> Result<OpenFile, FileFailure> {
    let failure = |step| move |cause| FileFailure::new(step, path, cause);
    let (file, direct) = open(path, true, true).map_err(failure("create"))?;
    let made = traits_of(&file, bytes, direct)
        .map_err(failure("get the alignment of"))
        .and_then(|traits| {
            preallocate(&file, bytes)
                .map(|()| traits)
                .map_err(failure("allocate space for"))
        });
    match made {
        Ok(traits) => Ok(OpenFile {
            file,
            path: path.to_owned(),
            traits,
        }),
        Err(failure) => {
            // Report the first error. If the removal fails too, the next attempt reports the
            // leftover file.
            let _ = fs::remove_file(path);
            Err(failure)
        }
    }
}

/// Opens an existing file for reading, or creates a new one. Uses direct I/O if requested and
/// supported, and returns whether it did.
fn open(path: &Path, create_file: bool, direct: bool) -> io::Result<(File, bool)> {
    let mut options = OpenOptions::new();
    options
        .read(true)
        .write(create_file)
        .create_new(create_file)
        .mode(0o600);
    if direct {
        match options.custom_flags(libc::O_DIRECT).open(path) {
            // The file system does not support direct I/O, but may have created the file before
            // failing. A pre-existing file would have caused a different error, so any file there
            // now is ours.
            Err(cause) if cause.raw_os_error() == Some(libc::EINVAL) => {
                options
                    .custom_flags(0)
                    .create(create_file)
                    .create_new(false);
            }
            opened => return opened.map(|file| (file, true)),
        }
    }
    options.open(path).map(|file| (file, false))
}

/// Queries the required alignment. Switches the file to buffered I/O if it turns out not to support
/// direct I/O.
fn traits_of(file: &File, bytes: u64, direct: bool) -> io::Result<FileTraits> {
    let unknown = FILE_ALIGN_BYTES as u32;
    if !direct {
        return Ok(FileTraits {
            bytes,
            direct: false,
            align_bytes: unknown,
        });
    }
    match direct_alignment(file)? {
        // Not reported before Linux 6.1, or by some file systems. Page alignment works on every
        // device.
        None => Ok(FileTraits {
            bytes,
            direct: true,
            align_bytes: unknown,
        }),
        Some(align) if align > 0 && align <= unknown => Ok(FileTraits {
            bytes,
            direct: true,
            align_bytes: align.max(SECTOR_BYTES),
        }),
        Some(_) => {
            use_page_cache(file)?;
            Ok(FileTraits {
                bytes,
                direct: false,
                align_bytes: unknown,
            })
        }
    }
}

/// The offset alignment that the file system reports for direct I/O, or zero if direct I/O is
/// unusable.
fn direct_alignment(file: &File) -> io::Result<Option<u32>> {
    // SAFETY: an all-zero statx is a valid value of that plain struct.
    let mut found: libc::statx = unsafe { mem::zeroed() };
    let empty_path = c"".as_ptr();
    let flags = libc::AT_EMPTY_PATH;
    // SAFETY: the path is a valid empty string, `found` is valid for writing, and both outlive the
    // call.
    let done = unsafe {
        libc::statx(
            file.as_raw_fd(),
            empty_path,
            flags,
            libc::STATX_DIOALIGN,
            &raw mut found,
        )
    };
    if done < 0 {
        return Err(io::Error::last_os_error());
    }
    let reported = found.stx_mask & libc::STATX_DIOALIGN != 0;
    let supported = found.stx_dio_mem_align as usize <= FILE_ALIGN_BYTES;
    Ok(reported.then_some(if supported {
        found.stx_dio_offset_align
    } else {
        0
    }))
}

fn use_page_cache(file: &File) -> io::Result<()> {
    // SAFETY: fcntl takes no pointers for these two.
    let done = unsafe {
        let flags = libc::fcntl(file.as_raw_fd(), libc::F_GETFL);
        if flags < 0 {
            flags
        } else {
            libc::fcntl(file.as_raw_fd(), libc::F_SETFL, flags & !libc::O_DIRECT)
        }
    };
    if done < 0 {
        Err(io::Error::last_os_error())
    } else {
        Ok(())
    }
}

/// Allocates `bytes` of space, which read as zeros.
fn preallocate(file: &File, bytes: u64) -> io::Result<()> {
    if bytes == 0 {
        return Ok(());
    }
    let length = i64::try_from(bytes).map_err(|_| io::Error::from_raw_os_error(libc::EFBIG))?;
    loop {
        // SAFETY: fallocate takes no pointers.
        if unsafe { libc::fallocate(file.as_raw_fd(), 0, 0, length) } == 0 {
            return Ok(());
        }
        let cause = io::Error::last_os_error();
        match cause.raw_os_error() {
            Some(libc::EINTR) => {}
            Some(libc::EOPNOTSUPP) => return write_zeros(file, bytes),
            _ => return Err(cause),
        }
    }
}

/// Allocates space by writing whole pages of zeros, then truncates the file to `bytes`.
fn write_zeros(file: &File, bytes: u64) -> io::Result<()> {
    let mut zeros = Aligned::with_capacity(ZEROS_BYTES);
    zeros.resize(ZEROS_BYTES);
    let mut at = 0;
    while at < bytes {
        let count = (bytes - at)
            .next_multiple_of(FILE_ALIGN_BYTES as u64)
            .min(ZEROS_BYTES as u64);
        file.write_all_at(&zeros[..count as usize], at)?;
        at += count;
    }
    file.set_len(bytes)
}

fn write(file: &OpenFile, at: u64, buffer: Aligned, sync: bool) -> Result<FileDone, FileFailure> {
    if let Err(cause) = write_all(file, at, &buffer) {
        return Err(FileFailure::new("write", &file.path, cause).with_buffer(buffer));
    }
    if sync && let Err(cause) = file.file.sync_data() {
        return Err(FileFailure::new("sync", &file.path, cause).with_buffer(buffer));
    }
    Ok(FileDone::Wrote { buffer })
}

/// After a short write, resumes from the last aligned offset.
fn write_all(file: &OpenFile, at: u64, bytes: &[u8]) -> io::Result<()> {
    let mut done = 0;
    while done < bytes.len() {
        match file.file.write_at(&bytes[done..], at + done as u64) {
            Ok(taken) => {
                let aligned = file.aligned_down(done + taken);
                let complete = done + taken == bytes.len();
                if aligned == done && !complete {
                    return Err(io::ErrorKind::WriteZero.into());
                }
                done = if complete { bytes.len() } else { aligned };
            }
            Err(cause) if cause.kind() == io::ErrorKind::Interrupted => {}
            Err(cause) => return Err(cause),
        }
    }
    Ok(())
}

impl BlockingFile for OpenFile {
    fn read(&self, at: u64, buffer: Aligned) -> Result<Aligned, FileFailure> {
        read(self, at, buffer)
    }
}

fn read(file: &OpenFile, at: u64, mut buffer: Aligned) -> Result<Aligned, FileFailure> {
    let mut done = 0;
    while done < buffer.len() {
        match file.file.read_at(&mut buffer[done..], at + done as u64) {
            Ok(0) => break,
            Ok(got) => {
                done += got;
                // An unaligned length means end of file.
                if file.aligned_down(done) != done {
                    break;
                }
            }
            Err(cause) if cause.kind() == io::ErrorKind::Interrupted => {}
            Err(cause) => {
                return Err(FileFailure::new("read", &file.path, cause).with_buffer(buffer));
            }
        }
    }
    buffer.resize(done);
    Ok(buffer)
}

fn unlink(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(cause) if cause.kind() == io::ErrorKind::IsADirectory => fs::remove_dir(path),
        removed => removed,
    }
}

fn make_directory(path: &Path) -> io::Result<()> {
    match fs::DirBuilder::new().mode(0o700).create(path) {
        Err(cause) if cause.kind() == io::ErrorKind::AlreadyExists && path.is_dir() => Ok(()),
        made => made,
    }
}

fn list(path: &Path) -> io::Result<Vec<Listed>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(path)? {
        let entry = entry?;
        let metadata = match fs::metadata(entry.path()) {
            Ok(metadata) => metadata,
            // The entry was removed concurrently, or is a dangling symlink.
            Err(cause) if cause.kind() == io::ErrorKind::NotFound => match entry.metadata() {
                Ok(metadata) => metadata,
                Err(_) => continue,
            },
            Err(cause) => return Err(cause),
        };
        let name = entry.file_name().to_string_lossy().into_owned();
        found.push(Listed {
            name,
            bytes: metadata.len(),
            is_directory: metadata.is_dir(),
        });
    }
    found.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(found)
}

/// Returns a file system's free and total space. Blocks the calling thread if the disk is
/// unresponsive.
///
/// # Errors
/// If the path does not exist or `statvfs` fails.
pub fn disk_space(path: &Path) -> io::Result<Space> {
    let path = CString::new(path.as_os_str().as_bytes())
        .map_err(|_| io::Error::from(io::ErrorKind::InvalidInput))?;
    // SAFETY: an all-zero statvfs is a valid value of that plain struct.
    let mut found: libc::statvfs = unsafe { mem::zeroed() };
    // SAFETY: the path is a valid string, `found` is valid for writing, and both outlive the call.
    if unsafe { libc::statvfs(path.as_ptr(), &raw mut found) } < 0 {
        return Err(io::Error::last_os_error());
    }
    let block = found.f_frsize as u64;
    Ok(Space {
        free_bytes: found.f_bavail as u64 * block,
        total_bytes: found.f_blocks as u64 * block,
    })
}

fn lock(path: &Path) -> io::Result<File> {
    let file = OpenOptions::new()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600)
        .open(path)?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(io::ErrorKind::WouldBlock.into()),
        Err(TryLockError::Error(cause)) => Err(cause),
    }
}
