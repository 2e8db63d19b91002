//! The thread that talks to the server that keys go to.

use super::pool::Idle;
use crate::shared_state::SharedState;
use shards::number::Digits;
use shards::wire::put_request;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::Duration;
use zeroize::Zeroizing;

/// The longest line that the other server may answer with.
const LINE_BYTES_MAX: u64 = 64 * 1024;

/// Where to.
pub(crate) struct Target {
    pub(crate) host: String,
    pub(crate) port: u16,
    pub(crate) db: u64,
    /// Of each step: to connect, to write, to read.
    pub(crate) timeout: Duration,
    /// The words behind `AUTH`.
    pub(crate) login: Vec<Zeroizing<Vec<u8>>>,
}

impl std::fmt::Debug for Target {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}:{} {}", self.host, self.port, self.db)
    }
}

/// What the other server said of each key, none if it took it; or why nothing is known of any.
pub(super) type Outcome = Result<Vec<Option<String>>, &'static str>;

/// Sends requests for so many keys on a thread of its own.
pub(super) fn send(board: Arc<SharedState>, target: Arc<Target>, requests: Vec<u8>, keys: usize) -> Arc<OnceLock<Outcome>> {
    let outcome = Arc::new(OnceLock::new());
    let told = outcome.clone();
    let work = move || drop(told.set(talk(&board.migrations, &target, &requests, keys)));
    if thread::Builder::new().name("migrate".into()).spawn(work).is_err() {
        let _ = outcome.set(Err("-IOERR no thread could be started to talk to the target instance\r\n"));
    }
    outcome
}

fn talk(idle: &Idle, target: &Target, requests: &[u8], keys: usize) -> Outcome {
    const UNREACHABLE: &str = "-IOERR error or timeout connecting to the client\r\n";
    const UNWRITTEN: &str = "-IOERR error or timeout writing to target instance\r\n";
    const UNREAD: &str = "-IOERR error or timeout reading to target instance\r\n";
    let stream = match idle.take(target).filter(|stream| is_alive(stream, target)) {
        Some(stream) => stream,
        // Redis finds out that nobody listens only when it writes, and its clients' tests know.
        None => connect(target).map_err(|why| if why.kind() == io::ErrorKind::ConnectionRefused { UNWRITTEN } else { UNREACHABLE })?,
    };
    set_patience(&stream, target).map_err(|_| UNREACHABLE)?;
    let mut input = BufReader::new(stream);
    let mut head = Vec::new();
    if !target.login.is_empty() {
        let words: Vec<&[u8]> = std::iter::once(&b"AUTH"[..]).chain(target.login.iter().map(|word| &word[..])).collect();
        put_request(&mut head, &words);
    }
    put_request(&mut head, &[b"SELECT", Digits::of_u64(target.db).as_bytes()]);
    let mut head = Zeroizing::new(head);
    let written = input.get_mut().write_all(&head).and_then(|()| input.get_mut().write_all(requests));
    head.clear();
    written.map_err(|_| UNWRITTEN)?;
    let mut refusal = None;
    for _ in 0..1 + usize::from(!target.login.is_empty()) {
        refusal = refusal.or(refusal_in(&mut input).map_err(|_| UNREAD)?);
    }
    let mut said = Vec::with_capacity(keys);
    for _ in 0..keys {
        let this = refusal_in(&mut input).map_err(|_| UNREAD)?;
        // What was refused before its own turn was refused for everybody.
        said.push(refusal.clone().or(this));
    }
    if refusal.is_none() && input.buffer().is_empty() {
        idle.keep(target, input.into_inner());
    }
    Ok(said)
}

/// Whether a connection that was used before still answers: it is asked before any key goes over it, because of a key that got no answer
/// nobody knows where it is.
fn is_alive(mut stream: &TcpStream, target: &Target) -> bool {
    let mut answer = [0; 7];
    let asked = set_patience(stream, target).and_then(|()| stream.write_all(b"PING\r\n")).and_then(|()| stream.read_exact(&mut answer));
    asked.is_ok() && answer == *b"+PONG\r\n"
}

fn connect(target: &Target) -> io::Result<TcpStream> {
    let mut failure = io::Error::from(io::ErrorKind::NotFound);
    for address in (&*target.host, target.port).to_socket_addrs()? {
        match TcpStream::connect_timeout(&address, target.timeout) {
            Ok(stream) => return stream.set_nodelay(true).map(|()| stream),
            Err(error) => failure = error,
        }
    }
    Err(failure)
}

fn set_patience(stream: &TcpStream, target: &Target) -> io::Result<()> {
    stream.set_read_timeout(Some(target.timeout))?;
    stream.set_write_timeout(Some(target.timeout))
}

/// The next reply's error without its `-`, if it is one.
fn refusal_in(input: &mut BufReader<TcpStream>) -> io::Result<Option<String>> {
    let mut line = Vec::new();
    input.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut line)?;
    if !line.ends_with(b"\n") {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(line.strip_prefix(b"-").map(|why| String::from_utf8_lossy(why).trim_end().to_owned()))
}
