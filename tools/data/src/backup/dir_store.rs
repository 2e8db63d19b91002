//! A backup store in a directory. Objects are files, written atomically and durably.

use super::store::{LOCK, Object, is_in_backup, is_node_folder};
use crate::ToolError;
use persistence::data_dir::{create_private, create_private_dir};
use std::fs::{self, File, TryLockError};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// The suffix of an object that is still being written.
const UNFINISHED: &str = ".tmp";

/// The root-owned directory at the top of an ext4 volume.
pub(super) const LOST_AND_FOUND: &str = "lost+found";

/// A directory of objects.
pub(crate) struct DirStore {
    root: PathBuf,
}

impl DirStore {
    /// Opens an existing store.
    pub(crate) fn open(root: &str) -> Result<DirStore, ToolError> {
        match fs::metadata(root) {
            Ok(data) if data.is_dir() => Ok(DirStore {
                root: PathBuf::from(root),
            }),
            Ok(_) => Err(ToolError::new(format!("{root} is not a directory"))),
            Err(error) => Err(ToolError::new(format!(
                "cannot open the store {root}: {error}"
            ))),
        }
    }

    /// Opens a store, creating its directory if necessary.
    pub(crate) fn make(root: &str) -> Result<DirStore, ToolError> {
        create_private_dir(root)
            .map_err(ToolError::step(format!("cannot create the store {root}")))?;
        Ok(DirStore {
            root: PathBuf::from(root),
        })
    }

    /// Locks the store until the returned file is dropped.
    pub(crate) fn lock(&self, wait: Duration) -> Result<File, ToolError> {
        lock(
            &self.root.join(LOCK),
            "another backup or prune is running in this store",
            wait,
        )
    }

    /// Lists all complete objects.
    pub(crate) fn objects(&self) -> Result<Vec<Object>, ToolError> {
        let mut objects = Vec::new();
        let mut folders = vec![String::new()];
        while let Some(folder) = folders.pop() {
            for entry in self.list(&folder)? {
                match entry {
                    Listed::Folder(name) => folders.push(format!("{name}/")),
                    Listed::Object(object)
                        if object.name == LOCK || object.name.ends_with(UNFINISHED) => {}
                    Listed::Object(object) => objects.push(object),
                }
            }
        }
        Ok(objects)
    }

    fn list(&self, folder: &str) -> Result<Vec<Listed>, ToolError> {
        let path = self.root.join(folder);
        let to_error = |error| ToolError::new(format!("cannot list {}: {error}", path.display()));
        let mut listed = Vec::new();
        for entry in fs::read_dir(&path).map_err(to_error)? {
            let entry = entry.map_err(to_error)?;
            let data = match entry.metadata() {
                // An archiving server has just renamed or deleted it.
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                data => data.map_err(to_error)?,
            };
            // A name that is not UTF-8 cannot be one of our objects.
            let Some(name) = entry
                .file_name()
                .to_str()
                .map(|name| format!("{folder}{name}"))
            else {
                continue;
            };
            if data.is_dir() && name != LOST_AND_FOUND {
                listed.push(Listed::Folder(name));
            } else if data.is_file() {
                listed.push(Listed::Object(Object {
                    name,
                    bytes: data.len(),
                }));
            }
        }
        Ok(listed)
    }

    /// Opens an object for sequential reading.
    pub(crate) fn read(&self, name: &str) -> Result<File, ToolError> {
        let path = self.root.join(name);
        File::open(&path).map_err(ToolError::step(format!("cannot open {}", path.display())))
    }

    /// Atomically creates an object from what `fill` writes. It is durable on return.
    pub(crate) fn write<T>(
        &self,
        name: &str,
        fill: impl FnOnce(&mut dyn Write) -> Result<T, ToolError>,
    ) -> Result<T, ToolError> {
        let path = self.root.join(name);
        let folder = path.parent().expect("an object is in the store");
        self.make_folder(folder)?;
        let begun = self.root.join(format!("{name}{UNFINISHED}"));
        let to_error =
            |what: &str, path: &Path| ToolError::step(format!("cannot {what} {}", path.display()));
        let mut file = create_private(&begun).map_err(to_error("create", &begun))?;
        let made = fill(&mut file)?;
        file.sync_all().map_err(to_error("sync", &begun))?;
        fs::rename(&begun, &path).map_err(to_error("rename", &begun))?;
        sync_folder(folder).map_err(to_error("sync", folder))?;
        Ok(made)
    }

    /// Creates a directory and its ancestors, syncing each parent.
    fn make_folder(&self, folder: &Path) -> Result<(), ToolError> {
        if folder.is_dir() {
            return Ok(());
        }
        let above = folder.parent().expect("the store's root exists");
        self.make_folder(above)?;
        let to_error = || ToolError::step(format!("cannot create {}", folder.display()));
        create_private_dir(folder).map_err(to_error())?;
        sync_folder(above).map_err(to_error())
    }

    /// Removes an object.
    pub(crate) fn delete(&self, name: &str) -> Result<(), ToolError> {
        let path = self.root.join(name);
        fs::remove_file(&path).map_err(ToolError::step(format!("cannot delete {}", path.display())))
    }

    /// Tidies the folders that hold backups.
    pub(crate) fn tidy_nodes(&self) -> Result<(), ToolError> {
        for entry in self.list("")? {
            if let Listed::Folder(name) = entry
                && is_node_folder(&name)
            {
                self.tidy_node(&format!("{name}/"))?;
            }
        }
        sync_folder(&self.root).map_err(ToolError::step(format!(
            "cannot sync {}",
            self.root.display()
        )))
    }

    fn tidy_node(&self, node: &str) -> Result<(), ToolError> {
        let mut has_backups = false;
        for entry in self.list(node)? {
            if let Listed::Folder(name) = entry
                && is_in_backup(&name)
            {
                self.tidy(&format!("{name}/"))?;
                has_backups = true;
            }
        }
        if has_backups {
            self.sync_or_remove_empty(node)
        } else {
            Ok(())
        }
    }

    /// Removes incomplete objects and empty directories under `folder`, and makes deletions
    /// durable.
    fn tidy(&self, folder: &str) -> Result<(), ToolError> {
        for entry in self.list(folder)? {
            match entry {
                Listed::Folder(name) => self.tidy(&format!("{name}/"))?,
                Listed::Object(object) if object.name.ends_with(UNFINISHED) => {
                    self.delete(&object.name)?
                }
                Listed::Object(_) => {}
            }
        }
        self.sync_or_remove_empty(folder)
    }

    fn sync_or_remove_empty(&self, folder: &str) -> Result<(), ToolError> {
        let path = self.root.join(folder);
        let to_error = || ToolError::step(format!("cannot clean up {}", path.display()));
        if !folder.is_empty() && self.list(folder)?.is_empty() {
            return fs::remove_dir(&path).map_err(to_error());
        }
        sync_folder(&path).map_err(to_error())
    }
}

enum Listed {
    Folder(String),
    Object(Object),
}

/// Fsyncs a directory, which makes its entries durable.
pub(crate) fn sync_folder(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

/// Locks a file exclusively, creating it if necessary. `taken` is the error message if it is still
/// locked after `wait`.
pub(crate) fn lock(path: &Path, taken: &str, wait: Duration) -> Result<File, ToolError> {
    let to_error = || ToolError::step(format!("cannot lock {}", path.display()));
    let file = create_private(path).map_err(to_error())?;
    let deadline = Instant::now() + wait;
    loop {
        match file.try_lock() {
            Ok(()) => return Ok(file),
            Err(TryLockError::WouldBlock) if Instant::now() < deadline => {
                std::thread::sleep(Duration::from_millis(20))
            }
            Err(TryLockError::WouldBlock) => {
                return Err(ToolError::new(format!("{}: {taken}", path.display())));
            }
            Err(TryLockError::Error(error)) => return Err(to_error()(error)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::Folder as Scratch;

    fn names(store: &DirStore) -> Vec<String> {
        let mut names: Vec<String> = store
            .objects()
            .unwrap()
            .into_iter()
            .map(|object| object.name)
            .collect();
        names.sort_unstable();
        names
    }

    fn put(store: &DirStore, name: &str) {
        store
            .write(name, |file| {
                file.write_all(b"x").map_err(ToolError::step("write"))
            })
            .unwrap();
    }

    #[test]
    fn a_waiting_lock_outlasts_its_holder() {
        let scratch = Scratch::new("waiting-lock");
        let path = scratch.path().join(LOCK);
        let held = lock(&path, "taken", Duration::ZERO).unwrap();
        assert!(
            lock(&path, "taken", Duration::from_millis(1))
                .unwrap_err()
                .to_string()
                .ends_with("taken")
        );
        std::thread::spawn(move || {
            std::thread::sleep(Duration::from_millis(50));
            drop(held);
        });
        lock(&path, "taken", Duration::from_secs(60)).unwrap();
    }

    #[test]
    fn object_writes_are_atomic() {
        let folder = Scratch::new("store");
        let store = DirStore::make(folder.text()).unwrap();
        put(&store, "node/a/one");
        let failed = store.write("node/b/two", |file| {
            file.write_all(b"half of it").unwrap();
            Err::<(), _>(ToolError::new("no more"))
        });
        assert!(failed.is_err());
        assert_eq!(names(&store), ["node/a/one"]);
        store.tidy("").unwrap();
        assert!(
            !folder.path().join("node/b").exists(),
            "the incomplete object is removed"
        );
        assert_eq!(names(&store), ["node/a/one"]);
        store.delete("node/a/one").unwrap();
        store.tidy("node/").unwrap();
        assert!(!folder.path().join("node").exists());
    }

    #[test]
    fn store_lock_is_exclusive() {
        let folder = Scratch::new("lock");
        let store = DirStore::make(folder.text()).unwrap();
        let held = store.lock(Duration::ZERO).unwrap();
        assert!(
            store
                .lock(Duration::ZERO)
                .unwrap_err()
                .to_string()
                .contains("another backup")
        );
        drop(held);
        assert!(store.lock(Duration::ZERO).is_ok());
        assert_eq!(names(&store), [""; 0]);
    }
}
