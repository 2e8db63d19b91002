//! The real file system, through blocking calls.

use super::uring::DirectFile;
use crate::platform::{Disk, File, Pending};
use rustix::fs::{FallocateFlags, fallocate, statvfs};
use rustix::io::Errno;
use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

const PAGE_BYTES: u32 = 4096;

#[derive(Clone, Default)]
pub(crate) struct HostDisk {
    /// Without a thread pool, operations block and their futures are ready at once.
    pub(super) pool: Option<tokio::runtime::Handle>,
    /// Whether glommio writes the log segments.
    pub(super) direct: bool,
}

impl HostDisk {
    pub(super) fn blocking<T: Send + 'static>(
        &self,
        call: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> Pending<'_, T> {
        let call: Box<dyn FnOnce() -> io::Result<T> + Send> = Box::new(call);
        match &self.pool {
            Some(pool) => Box::pin(async move { pool.spawn_blocking(call).await? }),
            None => Box::pin(async move { call() }),
        }
    }

    fn on_path<T: Send + 'static>(
        &self,
        path: &Path,
        call: impl FnOnce(PathBuf) -> io::Result<T> + Send + 'static,
    ) -> Pending<'_, T> {
        let path = path.to_owned();
        self.blocking(move || call(path))
    }
}

fn create(path: &Path, preallocate: u64) -> io::Result<fs::File> {
    let flags = if preallocate > 0 { libc::O_DSYNC } else { 0 };
    let file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .custom_flags(flags)
        .open(path)?;
    if preallocate > 0 {
        allocate(&file, 0..preallocate)?;
    }
    Ok(file)
}

fn allocate(file: &fs::File, range: Range<u64>) -> io::Result<()> {
    match fallocate(
        file,
        FallocateFlags::empty(),
        range.start,
        range.end - range.start,
    ) {
        Ok(()) | Err(Errno::OPNOTSUPP) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

impl Disk for HostDisk {
    fn open<'a>(&'a self, path: &'a Path) -> Pending<'a, (Box<dyn File>, u64)> {
        Box::pin(async move {
            let file = self.on_path(path, fs::File::open).await?;
            let length = file.metadata()?.len();
            Ok((
                Box::new(BufferedFile {
                    disk: self.clone(),
                    file: Arc::new(file),
                }) as _,
                length,
            ))
        })
    }

    fn create<'a>(&'a self, path: &'a Path, preallocate: u64) -> Pending<'a, Box<dyn File>> {
        Box::pin(async move {
            let file = self
                .on_path(path, move |path| create(&path, preallocate))
                .await?;
            if self.direct
                && preallocate > 0
                && let Some(direct) = DirectFile::open(path).await
            {
                return Ok(Box::new(direct) as _);
            }
            Ok(Box::new(BufferedFile {
                disk: self.clone(),
                file: Arc::new(file),
            }) as _)
        })
    }

    fn reopen<'a>(&'a self, path: &'a Path, alignment: u32) -> Pending<'a, Box<dyn File>> {
        Box::pin(async move {
            if self.direct
                && let Some(direct) = DirectFile::reopen(path).await
                && direct.alignment() == alignment
            {
                return Ok(Box::new(direct) as _);
            }
            // A buffered write of part of a page would rewrite the frame before it.
            if alignment != PAGE_BYTES {
                return Err(ErrorKind::Unsupported.into());
            }
            let open = |path| {
                OpenOptions::new()
                    .write(true)
                    .custom_flags(libc::O_DSYNC)
                    .open(path)
            };
            Ok(Box::new(BufferedFile {
                disk: self.clone(),
                file: Arc::new(self.on_path(path, open).await?),
            }) as _)
        })
    }

    fn allocate<'a>(&'a self, path: &'a Path, range: Range<u64>) -> Pending<'a, ()> {
        self.on_path(path, |path| {
            allocate(
                &OpenOptions::new()
                    .write(true)
                    .create(true)
                    .truncate(false)
                    .mode(0o600)
                    .open(path)?,
                range,
            )
        })
    }

    fn free_bytes<'a>(&'a self, path: &'a Path) -> Pending<'a, u64> {
        self.on_path(path, |path| {
            let space = statvfs(&path)?;
            Ok(space.f_bavail * space.f_frsize)
        })
    }

    fn trim<'a>(&'a self, path: &'a Path, length: u64) -> Pending<'a, ()> {
        self.on_path(path, move |path| {
            OpenOptions::new().write(true).open(path)?.set_len(length)
        })
    }

    fn rename<'a>(&'a self, from: &'a Path, to: &'a Path) -> Pending<'a, ()> {
        let to = to.to_owned();
        self.on_path(from, move |from| fs::rename(from, to))
    }

    fn remove<'a>(&'a self, path: &'a Path) -> Pending<'a, ()> {
        self.on_path(path, |path| {
            if path.is_dir() {
                fs::remove_dir(path)
            } else {
                fs::remove_file(path)
            }
        })
    }

    fn create_dir<'a>(&'a self, path: &'a Path) -> Pending<'a, ()> {
        self.on_path(path, |path| {
            DirBuilder::new().recursive(true).mode(0o700).create(path)
        })
    }

    fn sync_dir<'a>(&'a self, path: &'a Path) -> Pending<'a, ()> {
        self.on_path(path, |path| fs::File::open(path)?.sync_all())
    }

    fn list<'a>(&'a self, path: &'a Path) -> Pending<'a, Vec<String>> {
        self.on_path(path, |path| {
            let names = fs::read_dir(path)?
                .map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()));
            let mut names = names.collect::<io::Result<Vec<_>>>()?;
            names.sort();
            Ok(names)
        })
    }
}

struct BufferedFile {
    disk: HostDisk,
    file: Arc<fs::File>,
}

impl File for BufferedFile {
    /// A page, so that writing one frame never rewrites another.
    fn alignment(&self) -> u32 {
        PAGE_BYTES
    }

    fn read(&self, offset: u64, length: usize) -> Pending<'_, Vec<u8>> {
        let file = self.file.clone();
        self.disk.blocking(move || {
            let mut bytes = vec![0; length];
            let mut done = 0;
            while done < length {
                match file.read_at(&mut bytes[done..], offset + done as u64) {
                    Ok(0) => break,
                    Ok(read) => done += read,
                    Err(error) if error.kind() == ErrorKind::Interrupted => {}
                    Err(error) => return Err(error),
                }
            }
            bytes.truncate(done);
            Ok(bytes)
        })
    }

    fn write(&self, offset: u64, bytes: Vec<u8>) -> Pending<'_, ()> {
        let file = self.file.clone();
        self.disk
            .blocking(move || file.write_all_at(&bytes, offset))
    }

    fn sync(&self) -> Pending<'_, ()> {
        let file = self.file.clone();
        self.disk.blocking(move || file.sync_data())
    }
}
