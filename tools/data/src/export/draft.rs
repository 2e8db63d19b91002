//! Writes an export aside, and renames it into place.

use crate::ToolError;
use std::fs::{self, File};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

/// The temporary output file, removed unless it is renamed into place.
pub(super) struct Draft {
    pub(super) place: PathBuf,
    pub(super) draft: PathBuf,
}

impl Draft {
    pub(super) fn of(place: &Path) -> Draft {
        Draft {
            place: place.to_owned(),
            draft: base::temporary::beside(place),
        }
    }

    pub(super) fn open(&self) -> Result<File, ToolError> {
        // A leftover file would keep its permissions.
        let _ = fs::remove_file(&self.draft);
        File::options()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&self.draft)
            .map_err(ToolError::step(format_args!(
                "cannot write {}",
                self.draft.display()
            )))
    }

    /// Renames the file into place and syncs the directory.
    pub(super) fn keep(self) -> Result<(), ToolError> {
        let folder = self
            .place
            .parent()
            .filter(|folder| !folder.as_os_str().is_empty())
            .unwrap_or(Path::new("."));
        let moved =
            fs::rename(&self.draft, &self.place).and_then(|()| File::open(folder)?.sync_all());
        moved.map_err(ToolError::step(format_args!(
            "cannot write {}",
            self.place.display()
        )))
    }
}

impl Drop for Draft {
    fn drop(&mut self) {
        // After `keep`, the temporary file no longer exists.
        let _ = fs::remove_file(&self.draft);
    }
}
