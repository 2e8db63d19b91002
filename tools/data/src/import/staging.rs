//! Creates the contents of a new data directory aside, and installs them atomically.
//!
//! The directory holds the user's files, so it cannot be replaced by one rename. Instead, renaming
//! the staging folder commits its contents, which are then moved into place, the `node` file last.
//! After a crash, the next start deletes a folder that was not committed, and finishes moving one
//! that was.

use persistence::data_dir::{DataDir, create_private_dir, unfinished};
use std::fs::{self, File, TryLockError};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

/// The staging folder once it is committed. Until then, it has the suffix of an incomplete file.
const COMMITTED: &str = "corewheel-import";

/// An uncommitted staging folder. Dropping it deletes the folder.
pub struct Staging {
    directory: DataDir,
    folder: PathBuf,
    _lock: File,
}

impl Staging {
    /// Locks an unused data directory, and chooses a folder in it that does not exist.
    ///
    /// # Errors
    /// If another process uses or has used the directory.
    pub fn begin(directory: DataDir) -> Result<Staging, String> {
        let lock = lock(&directory)?;
        let committed = directory.root().join(COMMITTED);
        let folder = unfinished(&committed);
        if directory.is_used() || committed.exists() || folder.exists() {
            return Err(format!(
                "another process has just used {}; start again",
                directory.root().display()
            ));
        }
        Ok(Staging {
            directory,
            folder,
            _lock: lock,
        })
    }

    /// Where to create the new data directory.
    pub fn folder(&self) -> &Path {
        &self.folder
    }

    /// Installs the folder's contents, which must be durable.
    ///
    /// # Errors
    /// Any I/O error.
    pub fn commit(self) -> Result<(), String> {
        let root = self.directory.root();
        let renamed = fs::rename(&self.folder, root.join(COMMITTED));
        renamed
            .and_then(|()| install(&self.directory))
            .map_err(|error| failed(root, &error))
    }
}

impl Drop for Staging {
    fn drop(&mut self) {
        // After a commit the folder is gone. After any other failure, the next start tries again.
        let _ = fs::remove_dir_all(&self.folder);
    }
}

/// Cleans up after a process that crashed with a staging folder. Call it before every start.
///
/// # Errors
/// If that process is still running, or any I/O error.
pub fn recover(directory: &DataDir) -> Result<(), String> {
    let committed = directory.root().join(COMMITTED);
    let abandoned = unfinished(&committed);
    if !committed.exists() && !abandoned.exists() {
        return Ok(());
    }
    let _lock = lock(directory)?;
    let result = if committed.exists() {
        install(directory)
    } else {
        fs::remove_dir_all(abandoned)
    };
    result.map_err(|error| failed(directory.root(), &error))
}

/// Moves the committed folder's data into place, and deletes the rest. Continues an interrupted
/// call.
fn install(directory: &DataDir) -> io::Result<()> {
    let staged = DataDir::new(directory.root().join(COMMITTED));
    // The commit must be durable before the first file moves.
    sync(directory.root())?;
    if staged.node().exists() {
        if directory.node().exists() {
            return Err(io::Error::other(format!(
                "the directory has other data by now; remove {}",
                staged.root().display()
            )));
        }
        for (from, to) in [
            (staged.log(), directory.log()),
            (staged.snapshots(), directory.snapshots()),
        ] {
            // The user may have folders of the same names.
            create_private_dir(&to)?;
            sync(directory.root())?;
            for entry in fs::read_dir(&from)?.collect::<io::Result<Vec<_>>>()? {
                fs::rename(entry.path(), to.join(entry.file_name()))?;
            }
            sync(&to)?;
        }
        fs::rename(staged.node(), directory.node())?;
        sync(directory.root())?;
    }
    fs::remove_dir_all(staged.root())
}

fn sync(folder: &Path) -> io::Result<()> {
    File::open(folder)?.sync_all()
}

/// Takes the lock that a running server holds.
///
/// # Errors
/// If another process has it, or the directory is not writable.
pub fn lock(directory: &DataDir) -> Result<File, String> {
    let root = directory.root();
    let opened = File::options()
        .append(true)
        .create(true)
        .mode(0o600)
        .open(directory.lock());
    let file = opened.map_err(|error| failed(root, &error))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(format!(
            "another process is using {}; stop it, or choose another --dir",
            root.display()
        )),
        Err(TryLockError::Error(error)) => Err(failed(root, &error)),
    }
}

fn failed(root: &Path, error: &io::Error) -> String {
    format!("cannot store data in {}: {error}", root.display())
}
