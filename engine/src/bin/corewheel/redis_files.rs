//! Detects an RDB or AOF that was written after the data directory's first start.
//!
//! Only the first start loads such a file. A user who ran Redis again or copied a backup in
//! expects its data, so the server must not serve its own instead.

use config::args::{ConfigSources, redis_files};
use persistence::data_dir::{self, DataDir};
use std::fs::{self, Metadata};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

const FILE_NAME: &str = "corewheel.redis-files";
const HEADER: &str = "corewheel redis-files 1\n";

#[derive(Debug, thiserror::Error)]
pub(crate) enum RedisFilesError {
    #[error(
        "{} has changed since the first start in this directory, so it may be newer than \
         Corewheel's data there. The server did not start, and nothing was changed.\n  To keep \
         Corewheel's data, move the Redis files away, or start once with --load-redis-data no.\n  \
         To serve the Redis data instead, move its files to an empty directory, and pass that as \
         --dir.",
        .0.display()
    )]
    Changed(PathBuf),
    #[error("cannot access {}: {}", .0.display(), .1)]
    Io(PathBuf, io::Error),
}

/// The Redis files of a data directory, as they are now and as a start last recorded them.
pub(crate) struct RedisFiles {
    directory: DataDir,
    present: Vec<(PathBuf, Metadata)>,
    recorded: Option<String>,
}

impl RedisFiles {
    pub(crate) fn of(
        directory: &DataDir,
        sources: &ConfigSources,
    ) -> Result<RedisFiles, RedisFilesError> {
        let examine = |path: PathBuf| {
            let metadata = fs::metadata(&path).ok().filter(Metadata::is_file)?;
            Some((path, metadata))
        };
        let paths = redis_files(directory.root(), sources);
        let present = Vec::from_iter(paths.into_iter().filter_map(examine));
        let path = directory.root().join(FILE_NAME);
        let recorded = match fs::read(&path) {
            Ok(bytes) => Some(String::from_utf8_lossy(&bytes).into_owned()),
            Err(error) if error.kind() == ErrorKind::NotFound || present.is_empty() => None,
            Err(error) => return Err(RedisFilesError::Io(path, error)),
        };
        Ok(RedisFiles {
            directory: directory.clone(),
            present,
            recorded,
        })
    }

    /// Removing a file is no change.
    pub(crate) fn require_unchanged(&self) -> Result<(), RedisFilesError> {
        let Ok(node) = fs::metadata(self.directory.node()) else {
            return Ok(());
        };
        // Unlike the modification time, this is also set when an old file is moved in.
        let ctime = |metadata: &Metadata| (metadata.ctime(), metadata.ctime_nsec());
        let is_changed = |file: &&(PathBuf, Metadata)| match self.recorded {
            Some(_) => !self.has_line(file),
            None => ctime(&file.1) > ctime(&node),
        };
        match self.present.iter().find(is_changed) {
            Some((path, _)) => Err(RedisFilesError::Changed(path.clone())),
            None => Ok(()),
        }
    }

    pub(crate) fn is_recorded(&self) -> bool {
        self.present.iter().all(|file| self.has_line(file))
    }

    /// Accepts the files as they were examined. The caller must have the directory's lock.
    pub(crate) fn record(&self) -> Result<(), RedisFilesError> {
        let lines: String = self.present.iter().map(|file| self.line(file)).collect();
        let path = self.directory.root().join(FILE_NAME);
        data_dir::replace(&path, [HEADER, &lines].concat().as_bytes())
            .map_err(|error| RedisFilesError::Io(path, error))
    }

    fn has_line(&self, file: &(PathBuf, Metadata)) -> bool {
        let line = self.line(file);
        let lines = self
            .recorded
            .as_ref()
            .and_then(|text| text.strip_prefix(HEADER));
        lines.is_some_and(|lines| lines.split_inclusive('\n').any(|other| other == line))
    }

    fn line(&self, (path, metadata): &(PathBuf, Metadata)) -> String {
        let name = path.strip_prefix(self.directory.root()).unwrap_or(path);
        let modified_ms = metadata.mtime() * 1000 + metadata.mtime_nsec() / 1_000_000;
        format!("{} {modified_ms} {}\n", metadata.len(), name.display())
    }
}
