//! Test environments on the real OS: loopback TCP with non-blocking clients.

use crate::world::{ReadResult, World};
use netio::options::Without;
use netio::{Epoll, Kernel, Options, Uring};
use std::fs;
use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};

pub(crate) struct Machine<K> {
    open: fn(Options) -> K,
    directories: Vec<PathBuf>,
}

impl<K> Machine<K> {
    fn new(open: fn(Options) -> K) -> Machine<K> {
        Machine {
            open,
            directories: Vec::new(),
        }
    }
}

impl<K> Drop for Machine<K> {
    fn drop(&mut self) {
        for directory in &self.directories {
            // Leftovers are harmless, because they are in the build's scratch directory.
            let _ = fs::remove_dir_all(directory);
        }
    }
}

/// Makes directory names unique within the process.
static DIRECTORIES: AtomicUsize = AtomicUsize::new(0);

/// `None` where io_uring is unavailable, after reporting the calling test as skipped.
pub(crate) fn uring() -> Option<Machine<Uring>> {
    if let Err(refused) = netio::choice::probe() {
        let thread = std::thread::current();
        // The harness captures `eprintln!`, and may have left its own line unfinished.
        let line = format!(
            "\nSKIP io_uring: netio {}: {refused}\n",
            thread.name().unwrap_or_default()
        );
        io::stderr().write_all(line.as_bytes()).unwrap();
        return None;
    }
    Some(Machine::new(|options| {
        Uring::open(options).expect("the probe succeeded")
    }))
}

/// io_uring without optional features, as on the oldest supported kernels.
pub(crate) fn uring_plain() -> Option<Machine<Uring>> {
    let mut machine = uring()?;
    machine.open = |mut options| {
        options.without = Without {
            deferred_task_work: true,
            multishot: true,
            ring_messages: true,
            registered_ring: true,
            gathering: true,
        };
        Uring::open(options).expect("the probe succeeded")
    };
    Some(machine)
}

pub(crate) fn epoll() -> Machine<Epoll> {
    Machine::new(|options| Epoll::open(options, None).expect("every Linux has epoll"))
}

impl<K: Kernel> World for Machine<K> {
    type Kernel = K;
    type Client = TcpStream;
    const FLOOD_BYTES: usize = 32 << 20;

    fn open(&mut self, options: Options) -> K {
        (self.open)(options)
    }

    fn address(&mut self) -> SocketAddr {
        "127.0.0.1:0".parse().unwrap()
    }

    fn connect(&mut self, to: SocketAddr) -> TcpStream {
        let client = TcpStream::connect(to).unwrap();
        client.set_nonblocking(true).unwrap();
        client
    }

    fn write(&mut self, client: &mut TcpStream, bytes: &[u8]) -> usize {
        match client.write(bytes) {
            Ok(taken) => taken,
            Err(e) if e.kind() == io::ErrorKind::WouldBlock => 0,
            Err(e) => panic!("the client cannot write: {e}"),
        }
    }

    fn read(&mut self, client: &mut TcpStream) -> ReadResult {
        let mut bytes = vec![0; 64 * 1024];
        match client.read(&mut bytes) {
            Ok(0) => ReadResult::End,
            Ok(count) => {
                bytes.truncate(count);
                ReadResult::Bytes(bytes)
            }
            Err(e) if e.kind() == io::ErrorKind::WouldBlock => ReadResult::Nothing,
            Err(_) => ReadResult::End,
        }
    }

    fn shutdown_write(&mut self, client: &mut TcpStream) {
        client.shutdown(Shutdown::Write).unwrap();
    }

    fn disconnect(&mut self, client: TcpStream) {
        drop(client);
    }

    fn directory(&mut self) -> PathBuf {
        // Use the build directory, because the system's temporary directory may not support direct
        // I/O.
        let name = format!(
            "files-{}-{}",
            std::process::id(),
            DIRECTORIES.fetch_add(1, Ordering::Relaxed)
        );
        let directory = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join(name);
        fs::create_dir(&directory).unwrap();
        self.directories.push(directory.clone());
        directory
    }

    fn advance_time(&mut self) {}
}
