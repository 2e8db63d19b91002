//! Operating system I/O: sockets, files, buffers and clocks.
//!
//! This crate knows nothing about keys, commands or shards. Workers do their I/O through
//! [`Kernel`], which has three backends:
//!
//! - [`Uring`]: the default, on Linux 5.19 or later. One system call per iteration for all
//!   receives; idle connections hold no buffer.
//! - [`Epoll`]: where io_uring is unavailable. One system call per receive, plus one per iteration.
//! - [`Sim`]: for tests. Deterministic for a given seed; time advances only on request.
//!
//! One conformance suite runs against all three. [`choose`] tries io_uring and reports the reason
//! if it falls back to epoll.
//!
//! A peer cannot cause a panic, and errors do not cause busy loops. Receive buffers come from a
//! bounded pool and events per iteration are bounded. Only the per-connection slots and the unsent
//! output that the worker hands over grow with load.

mod address;
pub mod choice;
pub mod clock;
mod entropy;
pub mod epoll;
mod eventfd;
pub mod facts;
pub mod fd_passing;
pub mod file;
mod files;
pub mod inherited_listeners;
pub mod kernel;
mod listener;
pub mod native;
pub mod options;
pub mod placement;
mod pool;
pub mod process;
pub mod signals;
pub mod sim;
mod slab;
mod socket;
mod stamp;
mod stream;
pub mod topology;
pub mod uring;

pub use choice::{Backend, Choice, Refused, choose};
pub use clock::{MonotonicNs, Now, WallMs, boottime_ns};
pub use epoll::Epoll;
pub use facts::{Facts, Feature};
pub use fd_passing::FdChannel;
pub use file::BlockingFile;
pub use file::{Aligned, FileDone, FileFailure, FileId, FileRequest, FileTraits};
pub use files::disk_space;
pub use files::release_unwritten;
pub use kernel::{
    BufferId, ConnId, Event, Kernel, Listen, ListenError, ListenerId, Sent, Wait, Wake,
};
pub use listener::set_keepalive;
pub use options::Options;
pub use process::Process;
pub use sim::{Sim, SimDisk, SimNet, SimOptions};
pub use socket::SharedSocket;
pub use stream::has_ended;
pub use uring::Uring;
