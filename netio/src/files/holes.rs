//! Returns the preallocated but unwritten parts of a file to the file system.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::path::Path;

/// Frees the blocks that were preallocated and never written. The file keeps its length and its
/// contents, since they read as zeros either way. No one may write to it meanwhile.
///
/// # Errors
/// If the file cannot be opened for writing, or its file system has no holes.
pub fn release_unwritten(path: &Path) -> io::Result<()> {
    let file = File::options().write(true).open(path)?;
    let length = file.metadata()?.len() as libc::off_t;
    let mut at = 0;
    while at < length {
        // The kernel reports both an unwritten extent and the end of the file as holes.
        let start = seek(&file, at, libc::SEEK_HOLE)?.unwrap_or(length);
        at = seek(&file, start, libc::SEEK_DATA)?.unwrap_or(length);
        if start < at {
            punch_hole(&file, start, at - start)?;
        }
    }
    Ok(())
}

/// The next offset from `at` on that is of this `kind`. `None` if there is none.
fn seek(file: &File, at: libc::off_t, kind: libc::c_int) -> io::Result<Option<libc::off_t>> {
    // SAFETY: the call takes no pointer, and the descriptor is open.
    let found = unsafe { libc::lseek(file.as_raw_fd(), at, kind) };
    if found >= 0 {
        return Ok(Some(found));
    }
    match io::Error::last_os_error() {
        error if error.raw_os_error() == Some(libc::ENXIO) => Ok(None),
        error => Err(error),
    }
}

fn punch_hole(file: &File, start: libc::off_t, bytes: libc::off_t) -> io::Result<()> {
    let mode = libc::FALLOC_FL_PUNCH_HOLE | libc::FALLOC_FL_KEEP_SIZE;
    // SAFETY: the call takes no pointer, and the descriptor is open.
    match unsafe { libc::fallocate(file.as_raw_fd(), mode, start, bytes) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}
