//! A connection to a server: requests out, replies in, one thread, with a limit on how long the other side may be silent.

use super::UpstreamError;
use super::address::{Address, Password};
use shards::wire::put_request;
use socket2::{Domain, Socket, Type};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{IpAddr, SocketAddr, TcpStream, ToSocketAddrs};
use std::time::Duration;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// A server that has not said anything for so long is taken for lost.
const SILENCE_MAX: Duration = Duration::from_secs(60);
const INPUT_BYTES: usize = 256 * 1024;
/// A line of the protocol: a status, an error, a length.
const LINE_BYTES_MAX: u64 = 64 * 1024;
/// Arrays within arrays.
const DEPTH_MAX: usize = 8;
/// Behind a transfer of keys whose length a master did not know beforehand.
const MARK_BYTES: usize = 40;

/// What a server answers, in RESP2.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// `+`.
    Status(String),
    /// `-`, without it.
    Error(String),
    /// `:`.
    Integer(i64),
    /// A string.
    Bulk(Vec<u8>),
    /// Nothing.
    Null,
    /// Several.
    Array(Vec<Answer>),
}

/// One connection.
pub struct Peer<S = TcpStream> {
    /// What it says.
    pub input: BufReader<S>,
    /// For messages.
    pub name: String,
}

impl Peer {
    /// Connects, says who it is, and makes sure that it is heard.
    pub fn connect(name: &str, address: &Address, password: Option<&Password>) -> Result<Peer, UpstreamError> {
        let mut peer = Peer::reach(name, address, None)?;
        peer.log_in(address, password)?;
        peer.demand(&[b"PING"])?;
        Ok(peer)
    }

    /// Connects, from this address of ours if one is named; no more.
    pub fn reach(name: &str, address: &Address, from: Option<IpAddr>) -> Result<Peer, UpstreamError> {
        let failed = |error: io::Error| UpstreamError::new(format!("cannot connect to the {name} at {address}: {error}"));
        let mut last = io::Error::new(io::ErrorKind::NotFound, "the name has no address");
        let mut stream = Err(());
        for place in (address.host.as_str(), address.port).to_socket_addrs().map_err(failed)? {
            match connect(place, from) {
                Ok(found) => {
                    stream = Ok(found);
                    break;
                }
                Err(error) => last = error,
            }
        }
        let Ok(stream) = stream else { return Err(failed(last)) };
        stream.set_nodelay(true).map_err(failed)?;
        stream.set_read_timeout(Some(SILENCE_MAX)).map_err(failed)?;
        stream.set_write_timeout(Some(SILENCE_MAX)).map_err(failed)?;
        Ok(Peer::over(stream, &format!("{name} at {address}")))
    }

    /// Says who we are, if that is asked for.
    pub fn log_in(&mut self, address: &Address, password: Option<&Password>) -> Result<(), UpstreamError> {
        let answer = match (address.user.as_deref(), password) {
            (Some(user), Some(Password(password))) => self.call(&[b"AUTH", user.as_bytes(), password])?,
            (None, Some(Password(password))) => self.call(&[b"AUTH", password])?,
            (Some(_), None) => return Err(UpstreamError::usage(format!("{}: a user needs a password", self.name))),
            (None, None) => Answer::Status("OK".into()),
        };
        if let Answer::Error(text) = answer { Err(self.refused(&text)) } else { Ok(()) }
    }

    /// Gives it up when it says nothing for so long.
    pub fn set_silence_max(&mut self, time: Duration) -> io::Result<()> {
        self.input.get_ref().set_read_timeout(Some(time))
    }
}

fn connect(to: SocketAddr, from: Option<IpAddr>) -> io::Result<TcpStream> {
    let socket = Socket::new(Domain::for_address(to), Type::STREAM, None)?;
    if let Some(from) = from {
        socket.bind(&SocketAddr::new(from, 0).into())?;
    }
    socket.connect_timeout(&to.into(), CONNECT_TIMEOUT)?;
    Ok(socket.into())
}

impl<S: Read + Write> Peer<S> {
    /// A connection that is there already.
    pub fn over(stream: S, name: &str) -> Peer<S> {
        Peer { input: BufReader::with_capacity(INPUT_BYTES, stream), name: name.to_owned() }
    }

    /// An error that the server answered.
    pub fn refused(&self, text: &str) -> UpstreamError {
        UpstreamError::new(format!("the {} answers: {text}", self.name))
    }

    fn lost(&self, error: &io::Error) -> UpstreamError {
        match error.kind() {
            io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut => {
                UpstreamError::new(format!("the {} has said nothing for too long", self.name))
            }
            io::ErrorKind::UnexpectedEof => UpstreamError::new(format!("the {} closed the connection", self.name)),
            _ => UpstreamError::new(format!("the {}: {error}", self.name)),
        }
    }

    /// Sends bytes as they are.
    pub fn send(&mut self, bytes: &[u8]) -> Result<(), UpstreamError> {
        self.input.get_mut().write_all(bytes).map_err(|error| self.lost(&error))
    }

    /// One request and its answer.
    pub fn call(&mut self, words: &[&[u8]]) -> Result<Answer, UpstreamError> {
        let mut request = Vec::new();
        put_request(&mut request, words);
        self.send(&request)?;
        self.answer()
    }

    /// As [`Peer::call`], and an error is trouble.
    pub fn demand(&mut self, words: &[&[u8]]) -> Result<Answer, UpstreamError> {
        match self.call(words)? {
            Answer::Error(text) => Err(self.refused(&text)),
            answer => Ok(answer),
        }
    }

    /// The text of `INFO section`.
    pub fn info(&mut self, section: &str) -> Result<String, UpstreamError> {
        match self.demand(&[b"INFO", section.as_bytes()])? {
            Answer::Bulk(text) => Ok(String::from_utf8_lossy(&text).into_owned()),
            _ => Err(self.nonsense()),
        }
    }

    /// How many keys each database has; those without any are not named.
    pub fn key_counts(&mut self) -> Result<Vec<(u32, u64)>, UpstreamError> {
        let text = self.info("keyspace")?;
        Ok(text
            .lines()
            .filter_map(|line| {
                let (db, rest) = line.strip_prefix("db")?.split_once(":keys=")?;
                Some((db.parse().ok()?, rest.split(',').next()?.trim().parse().ok()?))
            })
            .collect())
    }

    /// It answered what no such server does.
    pub fn nonsense(&self) -> UpstreamError {
        UpstreamError::new(format!("the {} does not answer as Redis does", self.name))
    }

    /// The next answer.
    pub fn answer(&mut self) -> Result<Answer, UpstreamError> {
        self.answer_within(DEPTH_MAX)
    }

    fn answer_within(&mut self, depth: usize) -> Result<Answer, UpstreamError> {
        let line = self.line()?;
        let (kind, rest) = line.split_first().ok_or_else(|| self.nonsense())?;
        let text = || String::from_utf8_lossy(rest).into_owned();
        let number = || std::str::from_utf8(rest).ok().and_then(|text| text.parse::<i64>().ok());
        match kind {
            b'+' => Ok(Answer::Status(text())),
            b'-' => Ok(Answer::Error(text())),
            b':' => number().map(Answer::Integer).ok_or_else(|| self.nonsense()),
            b'$' => match number() {
                Some(-1) => Ok(Answer::Null),
                Some(length @ 0..) => self.bulk(length as u64),
                _ => Err(self.nonsense()),
            },
            b'*' if depth > 0 => match number() {
                Some(-1) => Ok(Answer::Null),
                Some(count @ 0..) => (0..count).map(|_| self.answer_within(depth - 1)).collect::<Result<_, _>>().map(Answer::Array),
                _ => Err(self.nonsense()),
            },
            _ => Err(self.nonsense()),
        }
    }

    /// A line without its end.
    pub fn line(&mut self) -> Result<Vec<u8>, UpstreamError> {
        let mut line = Vec::new();
        let read = (&mut self.input).take(LINE_BYTES_MAX).read_until(b'\n', &mut line);
        read.map_err(|error| self.lost(&error))?;
        if line.pop() != Some(b'\n') {
            return Err(self.lost(&io::ErrorKind::UnexpectedEof.into()));
        }
        if line.last() == Some(&b'\r') {
            line.pop();
        }
        Ok(line)
    }

    /// The next line that says something: a master that is still preparing its keys sends empty ones.
    pub fn spoken_line(&mut self) -> Result<String, UpstreamError> {
        loop {
            let line = self.line()?;
            if !line.is_empty() {
                return Ok(String::from_utf8_lossy(&line).into_owned());
            }
        }
    }

    /// Makes sure that the keys a master sent end as `head`, the line in front of them, announced. So many bytes of them were read.
    pub fn end_keys(&mut self, head: &str, bytes: u64) -> Result<(), UpstreamError> {
        if let Some(mark) = head.strip_prefix("$EOF:") {
            let mut found = [0; MARK_BYTES];
            self.input.read_exact(&mut found).map_err(|error| self.lost(&error))?;
            if mark.as_bytes() != found {
                return Err(UpstreamError::new(format!("the keys of the {} do not end as it announced", self.name)));
            }
        } else if head.strip_prefix('$').and_then(|text| text.parse().ok()) != Some(bytes) {
            return Err(UpstreamError::new(format!("the keys of the {} are not as long as it announced", self.name)));
        }
        Ok(())
    }

    /// Memory follows the bytes that came.
    fn bulk(&mut self, length: u64) -> Result<Answer, UpstreamError> {
        let mut bytes = Vec::new();
        let read = (&mut self.input).take(length + 2).read_to_end(&mut bytes);
        read.map_err(|error| self.lost(&error))?;
        if bytes.len() as u64 != length + 2 {
            return Err(self.lost(&io::ErrorKind::UnexpectedEof.into()));
        }
        bytes.truncate(length as usize);
        Ok(Answer::Bulk(bytes))
    }
}
