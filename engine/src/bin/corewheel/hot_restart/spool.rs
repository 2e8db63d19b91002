//! A hot restart without a data directory, when memory cannot hold a second copy of the data.
//!
//! The new process then stands between its own replication link and the old process. It stores the
//! full sync in a temporary file, and gives it to the link once the old process has freed its data.
//! The file has no name, and is encrypted with a key that exists only in memory.

use base::host_memory::free_bytes;
use config::args::human_bytes;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::rand::{SecureRandom, SystemRandom};
use rustix::fs::{Advice, Mode, OFlags};
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::{self, JoinHandle};
use std::time::Duration;
use upstream::{Next, Requests};
use wire::put_request;

/// `/tmp` is often in memory.
const DEFAULT_DIRECTORY: &str = "/var/tmp";
/// `f_type` of tmpfs and ramfs.
const MEMORY_FILE_SYSTEMS: [u32; 2] = [0x0102_1994, 0x8584_58f6];

const BLOCK_BYTES: usize = 1 << 20;
/// Dirty pages count toward a container's memory limit, so they are written out this often.
const CACHED_BLOCKS_MAX: usize = 4;
/// What the new process needs beside the old one, and what each of its workers adds.
const PROCESS_BYTES: u64 = 40 << 20;
const WORKER_BYTES: u64 = 2 << 20;
/// The old process buffers its clients' writes during the copy. Below this much free memory, the
/// restart is abandoned before the kernel kills that process.
const FREE_BYTES_MIN: u64 = 16 << 20;
/// Neither side of the link may stay silent for `repl-timeout`, which is at least a second.
const KEEPALIVE_INTERVAL: Duration = Duration::from_millis(250);

/// In the old process, creates the file for `data_bytes` of data.
pub(super) fn create(data_bytes: u64, worker_count: usize) -> Result<OwnedFd, String> {
    let needed_bytes = PROCESS_BYTES + WORKER_BYTES * worker_count as u64;
    if free_bytes() < needed_bytes {
        let needed = human_bytes(needed_bytes);
        return Err(format!(
            "the new process alone needs {needed}; lower maxmemory first"
        ));
    }
    let directory = std::env::var_os("TMPDIR").map_or(DEFAULT_DIRECTORY.into(), PathBuf::from);
    let unusable = |why: &dyn std::fmt::Display| {
        let directory = directory.display();
        format!("{directory} cannot hold it either: {why}; set TMPDIR to a directory on a disk")
    };
    let flags = OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC;
    let file = rustix::fs::open(&directory, flags, Mode::RUSR | Mode::WUSR)
        .map_err(|error| unusable(&error))?;
    let kind = rustix::fs::fstatfs(&file).map_err(|error| unusable(&error))?;
    if MEMORY_FILE_SYSTEMS.contains(&(kind.f_type as u32)) {
        return Err(unusable(&"it is in memory"));
    }
    let space = rustix::fs::fstatvfs(&file).map_err(|error| unusable(&error))?;
    let disk_bytes = space.f_bavail.saturating_mul(space.f_frsize);
    if disk_bytes < data_bytes {
        return Err(unusable(&format!(
            "it has {} free",
            human_bytes(disk_bytes)
        )));
    }
    tracing::info!(
        "hot restart: two copies of the data do not fit in memory, so it passes through {}, and \
         clients wait while it is loaded",
        directory.display()
    );
    Ok(file)
}

/// The old process's full sync, and the writes that follow it.
pub(super) struct Spool {
    link: UnixStream,
    snapshot: EncryptedFile,
    /// Collects the replication stream until the old process closes it. That process held as much
    /// in memory during the full sync.
    stream: JoinHandle<io::Result<Vec<u8>>>,
    /// Dropping it ends the keepalives to the link.
    keepalives: Keepalives,
}

impl Spool {
    /// Passes the link's handshake on to the old process, and stores the full sync.
    pub(super) fn fill(file: OwnedFd, link: UnixStream, old: OwnedFd) -> io::Result<Spool> {
        let mut old = BufReader::new(UnixStream::from(old));
        forward_handshake(&link, &mut old)?;
        let keepalives = Keepalives::start(link.try_clone()?, b"\n".to_vec())?;
        let mut snapshot = EncryptedFile::new(file.into())?;
        copy_snapshot(&mut old, &mut snapshot)?;
        // The first acknowledgement starts the stream. It precedes the request to stop.
        let mut acknowledgement = Vec::new();
        put_request(&mut acknowledgement, &[b"REPLCONF", b"ACK", b"0"]);
        let acknowledgements = Keepalives::start(old.get_ref().try_clone()?, acknowledgement)?;
        let collect = move || {
            let mut stream = Vec::new();
            let read = old.read_to_end(&mut stream);
            drop(acknowledgements);
            match read {
                // It closed the socket with an acknowledgement unread. The final offset shows
                // whether anything is missing.
                Err(error) if error.kind() != io::ErrorKind::ConnectionReset => Err(error),
                _ => Ok(stream),
            }
        };
        Ok(Spool {
            link,
            snapshot,
            stream: thread::Builder::new().name("spool".into()).spawn(collect)?,
            keepalives,
        })
    }

    /// Gives everything to the link, and closes it. The old process must have stopped.
    pub(super) fn replay(mut self) -> io::Result<()> {
        let stream = self.stream.join().expect("a panic ends the process")?;
        drop(self.keepalives);
        let mut acknowledgements = self.link.try_clone()?;
        thread::scope(|scope| {
            scope.spawn(move || io::copy(&mut acknowledgements, &mut io::sink()));
            let sent = self.snapshot.copy_to(&mut self.link);
            let sent = sent.and_then(|()| self.link.write_all(&stream));
            // The link then closes its side too.
            let closed = self.link.shutdown(std::net::Shutdown::Write);
            sent.and(closed)
        })
    }
}

/// Passes requests and their replies on, up to `PSYNC`, whose reply stays unread.
fn forward_handshake(mut link: &UnixStream, old: &mut BufReader<UnixStream>) -> io::Result<()> {
    let mut requests = Requests::new(link, 0);
    loop {
        let next = requests.read_next();
        if next.map_err(|error| io::Error::other(error.text))? != Next::Command {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        old.get_mut().write_all(requests.raw())?;
        if requests.args().get(0) == b"PSYNC" {
            return Ok(());
        }
        // Each reply of the handshake is one line, or one bulk string.
        let line = read_line(old)?;
        link.write_all(line.as_bytes())?;
        let length = line.trim_end().strip_prefix('$');
        if let Some(length) = length.and_then(|length| length.parse::<u64>().ok()) {
            io::copy(&mut old.take(length + 2), &mut link)?;
        }
    }
}

fn read_line(input: &mut impl BufRead) -> io::Result<String> {
    let mut line = String::new();
    match input.read_line(&mut line)? {
        0 => Err(io::ErrorKind::UnexpectedEof.into()),
        _ => Ok(line),
    }
}

/// Copies the reply to `PSYNC` and the RDB file, up to the delimiter that the reply announces.
fn copy_snapshot(old: &mut impl BufRead, file: &mut EncryptedFile) -> io::Result<()> {
    let mut block = Vec::new();
    let delimiter = loop {
        let line = read_line(old)?;
        block.extend_from_slice(line.as_bytes());
        if let Some(delimiter) = line.trim_end().strip_prefix("$EOF:") {
            break delimiter.to_owned();
        }
        if line.starts_with('-') {
            return Err(io::Error::other(line.trim_end().to_owned()));
        }
    };
    // Nothing follows the delimiter before the acknowledgement, so a read ends with it.
    while !block.ends_with(delimiter.as_bytes()) {
        if block.len() >= BLOCK_BYTES {
            if free_bytes() < FREE_BYTES_MIN {
                return Err(io::Error::other(
                    "memory is running out; lower maxmemory, or try again under fewer writes",
                ));
            }
            // The end may be the start of the delimiter.
            let next = block.split_off(block.len() - delimiter.len());
            file.append(std::mem::replace(&mut block, next))?;
        }
        let available = old.fill_buf()?;
        if available.is_empty() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        block.extend_from_slice(available);
        let count = available.len();
        old.consume(count);
    }
    file.append(block)
}

/// Sends a message now, and then regularly until it is dropped.
struct Keepalives {
    stop: Option<mpsc::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl Keepalives {
    fn start(mut socket: UnixStream, message: Vec<u8>) -> io::Result<Keepalives> {
        socket.write_all(&message)?;
        let (stop, stopped) = mpsc::channel();
        let repeat = move || {
            while stopped.recv_timeout(KEEPALIVE_INTERVAL) == Err(RecvTimeoutError::Timeout)
                && socket.write_all(&message).is_ok()
            {}
        };
        Ok(Keepalives {
            stop: Some(stop),
            thread: Some(thread::Builder::new().name("spool".into()).spawn(repeat)?),
        })
    }
}

impl Drop for Keepalives {
    /// Waits for the thread, so that no message follows.
    fn drop(&mut self) {
        self.stop = None;
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// Blocks that are written once and then read once.
struct EncryptedFile {
    file: File,
    key: LessSafeKey,
    /// The stored length of each block. Its number is its nonce.
    lengths: Vec<usize>,
}

fn nonce(number: usize) -> Nonce {
    let mut bytes = [0; NONCE_LEN];
    bytes[..8].copy_from_slice(&(number as u64).to_le_bytes());
    Nonce::assume_unique_for_key(bytes)
}

impl EncryptedFile {
    fn new(file: File) -> io::Result<EncryptedFile> {
        let mut key = [0; 32];
        let no_key = |_| io::Error::other("cannot generate a key");
        SystemRandom::new().fill(&mut key).map_err(no_key)?;
        Ok(EncryptedFile {
            file,
            key: LessSafeKey::new(UnboundKey::new(&AES_256_GCM, &key).map_err(no_key)?),
            lengths: Vec::new(),
        })
    }

    fn append(&mut self, mut block: Vec<u8>) -> io::Result<()> {
        let number = self.lengths.len();
        self.key
            .seal_in_place_append_tag(nonce(number), Aad::empty(), &mut block)
            .map_err(|_| io::Error::other("cannot encrypt a block"))?;
        self.file.write_all(&block)?;
        self.lengths.push(block.len());
        if number.is_multiple_of(CACHED_BLOCKS_MAX) {
            self.file.sync_data()?;
            rustix::fs::fadvise(&self.file, 0, None, Advice::DontNeed)?;
        }
        Ok(())
    }

    fn copy_to(&mut self, out: &mut impl Write) -> io::Result<()> {
        self.file.rewind()?;
        let mut block = Vec::new();
        for (number, length) in self.lengths.iter().enumerate() {
            block.resize(*length, 0);
            self.file.read_exact(&mut block)?;
            let plain = self
                .key
                .open_in_place(nonce(number), Aad::empty(), &mut block)
                .map_err(|_| io::Error::other("the temporary file is damaged"))?;
            out.write_all(plain)?;
        }
        Ok(())
    }
}
