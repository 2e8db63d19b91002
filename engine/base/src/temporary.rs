//! Names of temporary files in the user's directories.

use std::path::{Path, PathBuf};

/// Where to write a file before renaming it to `path`. A common suffix, such as `.new` or `.tmp`,
/// could name one of the user's files.
pub fn beside(path: &Path) -> PathBuf {
    path.with_added_extension("corewheel-tmp")
}
