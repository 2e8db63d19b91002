//! What the replication shard needs from its environment. [`Host`](crate::Host) and the simulator
//! implement it.

use std::io;
use std::ops::Range;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::pin::Pin;
use std::rc::Rc;
use std::time::Duration;
pub use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// An operation in progress. It may be dropped before it completes.
pub type Pending<'a, T> = Pin<Box<dyn Future<Output = io::Result<T>> + 'a>>;

/// A connected stream socket.
pub trait Socket: AsyncRead + AsyncWrite + Unpin {}

impl<T: AsyncRead + AsyncWrite + Unpin> Socket for T {}

/// A socket, its peer's address and a duplicate of its descriptor.
pub type MovableSocket = (Box<dyn Socket>, String, Option<OwnedFd>);

/// Time, randomness and the network.
pub trait Platform {
    /// A monotonic clock that keeps running while the process or machine is suspended.
    fn now_ns(&self) -> u64;
    /// Unix time in milliseconds.
    fn wall_ms(&self) -> u64;
    /// Random bits, suitable for keys.
    fn random(&self) -> u64;
    /// A timer. The shard keeps one at a time.
    fn sleep(&self, duration: Duration) -> Pin<Box<dyn Future<Output = ()>>>;
    /// Every `IP:PORT` of a `HOST:PORT`.
    fn resolve<'a>(&'a self, address: &'a str) -> Pending<'a, Vec<String>>;
    /// Connects to an address that [`Platform::resolve`] returned.
    fn connect<'a>(&'a self, address: &'a str) -> Pending<'a, Box<dyn Socket>>;
    /// Accepts a peer's connection, and returns its address too.
    fn accept(&self) -> Pending<'_, (Box<dyn Socket>, String)>;
    /// Like [`Platform::accept`], with a duplicate of the socket that another thread can
    /// [adopt](Platform::adopt), if the platform has threads.
    fn accept_movable(&self) -> Pending<'_, MovableSocket> {
        Box::pin(async {
            let (socket, address) = self.accept().await?;
            Ok((socket, address, None))
        })
    }
    /// Registers the local end of a tunnel.
    fn adopt(&self, socket: UnixStream) -> io::Result<Box<dyn Socket>>;
    /// The file system.
    fn disk(&self) -> Rc<dyn Disk>;
}

/// A file system. A change to a directory is durable after [`Disk::sync_dir`].
pub trait Disk {
    /// Opens a file for reading and syncing, and returns its length too.
    fn open<'a>(&'a self, path: &'a Path) -> Pending<'a, (Box<dyn File>, u64)>;
    /// Creates a file that does not exist. Only log segments are preallocated, and a write to one
    /// must be durable when it completes.
    fn create<'a>(&'a self, path: &'a Path, preallocate: u64) -> Pending<'a, Box<dyn File>>;
    /// Releases the zeros after `length`, if possible.
    fn trim<'a>(&'a self, path: &'a Path, length: u64) -> Pending<'a, ()>;
    /// Renames a file within its directory.
    fn rename<'a>(&'a self, from: &'a Path, to: &'a Path) -> Pending<'a, ()>;
    /// Removes a file or an empty directory.
    fn remove<'a>(&'a self, path: &'a Path) -> Pending<'a, ()>;
    /// Creates a directory unless it exists.
    fn create_dir<'a>(&'a self, path: &'a Path) -> Pending<'a, ()>;
    /// Makes a directory's entries durable.
    fn sync_dir<'a>(&'a self, path: &'a Path) -> Pending<'a, ()>;
    /// The names in a directory, sorted.
    fn list<'a>(&'a self, path: &'a Path) -> Pending<'a, Vec<String>>;
    /// Allocates a range of a file, if the file system can, so that writing it needs no more space.
    /// Creates the file if it is missing.
    fn allocate<'a>(&'a self, _path: &'a Path, _range: Range<u64>) -> Pending<'a, ()> {
        Box::pin(async { Ok(()) })
    }
    /// Opens a log segment that another thread has created, for durable writes with this alignment.
    fn reopen<'a>(&'a self, _path: &'a Path, _alignment: u32) -> Pending<'a, Box<dyn File>> {
        Box::pin(async { Err(io::ErrorKind::Unsupported.into()) })
    }
    /// The space left for files in a directory.
    fn free_bytes<'a>(&'a self, _path: &'a Path) -> Pending<'a, u64> {
        Box::pin(async { Err(io::ErrorKind::Unsupported.into()) })
    }
}

/// An open file.
pub trait File {
    /// Offsets and lengths of writes to a preallocated file are multiples of this.
    fn alignment(&self) -> u32;
    /// Reads `length` bytes, or fewer at the end of the file.
    fn read(&self, offset: u64, length: usize) -> Pending<'_, Vec<u8>>;
    /// Writes all of `bytes`.
    fn write(&self, offset: u64, bytes: Vec<u8>) -> Pending<'_, ()>;
    /// Makes completed writes durable.
    fn sync(&self) -> Pending<'_, ()>;
}
