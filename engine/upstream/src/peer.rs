//! A connection to another server. Adds RESP2 replies, errors that name the server, and PSYNC
//! framing to the shared client.

use super::UpstreamError;
use super::address::{Address, Password};
use super::keyspace::DbSize;
use client::{Connector, Endpoint, Error, ReplyReader, Stream, TlsConfig};
use socket2::SockRef;
use std::io::{self, BufReader, Read, Write};
use std::net::{IpAddr, TcpStream};
use std::os::fd::AsFd;
use std::time::Duration;
use wire::error::Code;
use wire::{Value, put_request};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const IO_TIMEOUT: Duration = Duration::from_secs(60);
const INPUT_BYTES: usize = 256 * 1024;
/// The `DUMP` of a collection can be much larger than any string.
const REPLY_BYTES_MAX: usize = 16 << 30;
/// Length of the delimiter that ends a diskless RDB transfer.
const MARK_BYTES: usize = 40;

/// A RESP2 reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// A simple string.
    Status(String),
    /// An error, without the leading `-`.
    Error(String),
    /// An integer.
    Integer(i64),
    /// A bulk string.
    Bulk(Vec<u8>),
    /// A null string or array.
    Null,
    /// An array.
    Array(Vec<Answer>),
}

impl Answer {
    /// Returns `None` for RESP3 types.
    fn from_value(value: Value) -> Option<Answer> {
        Some(match value {
            Value::Status(text) => Answer::Status(text),
            Value::Error(text) => Answer::Error(text),
            Value::Integer(number) => Answer::Integer(number),
            Value::Bulk(bytes) => Answer::Bulk(bytes),
            Value::NullBulk | Value::NullArray => Answer::Null,
            Value::Array(items) => Answer::Array(
                items
                    .into_iter()
                    .map(Answer::from_value)
                    .collect::<Option<_>>()?,
            ),
            _ => return None,
        })
    }
}

/// A blocking connection to another server.
pub struct Peer<S = Stream> {
    /// The buffered stream, for reading an RDB transfer or a replication stream directly.
    pub input: BufReader<S>,
    /// The server's role and address, for error messages.
    pub name: String,
}

impl Peer<Stream> {
    /// Connects, authenticates and checks the connection with `PING`.
    pub fn open(
        name: &str,
        address: &Address,
        password: Option<&Password>,
        tls: Option<&TlsConfig>,
    ) -> Result<Self, UpstreamError> {
        Self::dial(name, address, None, tls)?.handshake(address.user.as_deref(), password)
    }

    /// Connects without sending a command, optionally from the local address `source`.
    pub fn dial(
        name: &str,
        address: &Address,
        source: Option<IpAddr>,
        tls: Option<&TlsConfig>,
    ) -> Result<Self, UpstreamError> {
        let endpoint = Endpoint::Tcp {
            host: address.host.clone(),
            port: address.port,
        };
        Self::dial_endpoint(name, &endpoint, source, tls)
    }

    /// Like [`Peer::open`], but also reaches a Unix socket. If the server asks for a password, the
    /// error ends with `login_advice`.
    pub fn open_at(
        name: &str,
        endpoint: &Endpoint,
        user: Option<&str>,
        password: Option<&Password>,
        tls: Option<&TlsConfig>,
        login_advice: &str,
    ) -> Result<Self, UpstreamError> {
        let mut peer = Self::dial_endpoint(name, endpoint, None, tls)?;
        peer.log_in_as(user, password)?;
        match peer.call(&[b"PING"])? {
            Answer::Error(text) if Code::of(&text) == Code::NoAuth => {
                let reply = text.trim_end_matches('.');
                Err(peer.refused(&format!("{reply}; {login_advice}")))
            }
            Answer::Error(text) => Err(peer.refused(&text)),
            _ => Ok(peer),
        }
    }

    fn dial_endpoint(
        name: &str,
        endpoint: &Endpoint,
        source: Option<IpAddr>,
        tls: Option<&TlsConfig>,
    ) -> Result<Self, UpstreamError> {
        let name = format!("{name} at {endpoint}");
        let failed =
            |error: Error| UpstreamError::new(format!("cannot connect to the {name}: {error}"));
        let stream = Connector {
            timeout: CONNECT_TIMEOUT,
            tls,
            source,
        }
        .connect(endpoint)
        .map_err(failed)?;
        stream
            .set_timeout(IO_TIMEOUT)
            .map_err(|error| failed(error.into()))?;
        Ok(Peer::over(stream, &name))
    }
}

impl Peer<TcpStream> {
    /// [`Peer::open`] without TLS.
    pub fn connect(
        name: &str,
        address: &Address,
        password: Option<&Password>,
    ) -> Result<Self, UpstreamError> {
        Self::reach(name, address, None)?.handshake(address.user.as_deref(), password)
    }

    /// [`Peer::dial`] without TLS.
    pub fn reach(
        name: &str,
        address: &Address,
        from: Option<IpAddr>,
    ) -> Result<Self, UpstreamError> {
        let Peer { input, name } = Peer::dial(name, address, from, None)?;
        Ok(Peer::over(input.into_inner().into_parts().0.into(), &name))
    }
}

impl<S: AsFd> Peer<S> {
    /// Sets the read timeout.
    pub fn set_silence_max(&mut self, time: Duration) -> io::Result<()> {
        SockRef::from(self.input.get_ref()).set_read_timeout(Some(time))
    }
}

impl<S: Read + Write> Peer<S> {
    /// Wraps a connected stream.
    pub fn over(stream: S, name: &str) -> Peer<S> {
        Peer {
            input: BufReader::with_capacity(INPUT_BYTES, stream),
            name: name.to_owned(),
        }
    }

    fn handshake(
        mut self,
        user: Option<&str>,
        password: Option<&Password>,
    ) -> Result<Self, UpstreamError> {
        self.log_in_as(user, password)?;
        self.demand(&[b"PING"])?;
        Ok(self)
    }

    /// Sends `AUTH` if there is a password.
    pub fn log_in(
        &mut self,
        address: &Address,
        password: Option<&Password>,
    ) -> Result<(), UpstreamError> {
        self.log_in_as(address.user.as_deref(), password)
    }

    fn log_in_as(
        &mut self,
        user: Option<&str>,
        password: Option<&Password>,
    ) -> Result<(), UpstreamError> {
        match (user, password) {
            (Some(user), Some(Password(password))) => {
                self.demand(&[b"AUTH", user.as_bytes(), password]).map(drop)
            }
            (None, Some(Password(password))) => self.demand(&[b"AUTH", password]).map(drop),
            (Some(_), None) => Err(UpstreamError::usage(format!(
                "{}: a user needs a password",
                self.name
            ))),
            (None, None) => Ok(()),
        }
    }

    /// Converts an error reply to an error.
    pub fn refused(&self, text: &str) -> UpstreamError {
        UpstreamError::new(format!("the {} replied: {text}", self.name))
    }

    fn failed(&self, error: impl Into<Error>) -> UpstreamError {
        match error.into() {
            Error::Timeout => UpstreamError::new(format!("the {} timed out", self.name)),
            Error::Closed => UpstreamError::new(format!("the {} closed the connection", self.name)),
            error => UpstreamError::new(format!("the {}: {error}", self.name)),
        }
    }

    /// Sends requests that are already encoded.
    pub fn send(&mut self, bytes: &[u8]) -> Result<(), UpstreamError> {
        self.input
            .get_mut()
            .write_all(bytes)
            .map_err(|error| self.failed(error))
    }

    /// Sends a request and returns its reply, including error replies.
    pub fn call(&mut self, args: &[&[u8]]) -> Result<Answer, UpstreamError> {
        let mut request = Vec::new();
        put_request(&mut request, args);
        self.send(&request)?;
        self.answer()
    }

    /// Like [`Peer::call`], for a command that the server may lack or deny. It fails if the server
    /// has no leader, since that reply says nothing about the command.
    pub fn probe(&mut self, args: &[&[u8]]) -> Result<Answer, UpstreamError> {
        match self.call(args)? {
            Answer::Error(text) if Code::of(&text) == Code::ClusterDown => Err(self.refused(&text)),
            answer => Ok(answer),
        }
    }

    /// Like [`Peer::call`], but fails on an error reply.
    pub fn demand(&mut self, args: &[&[u8]]) -> Result<Answer, UpstreamError> {
        match self.call(args)? {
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

    /// The key count of each database that `INFO keyspace` lists. A proxy may list none.
    pub fn key_counts(&mut self) -> Result<Vec<(u32, u64)>, UpstreamError> {
        let sizes = DbSize::parse_all(&self.info("keyspace")?);
        Ok(sizes.iter().map(|size| (size.db, size.keys)).collect())
    }

    /// The error for a reply of an unexpected type.
    pub fn nonsense(&self) -> UpstreamError {
        UpstreamError::new(format!("the {} sent an unexpected reply", self.name))
    }

    /// Reads the next reply.
    pub fn answer(&mut self) -> Result<Answer, UpstreamError> {
        let value = ReplyReader::new(REPLY_BYTES_MAX)
            .read(&mut self.input)
            .map_err(|error| self.failed(error))?;
        Answer::from_value(value).ok_or_else(|| self.nonsense())
    }

    /// Reads a line, without its terminator.
    pub fn line(&mut self) -> Result<Vec<u8>, UpstreamError> {
        client::read_line(&mut self.input).map_err(|error| self.failed(error))
    }

    /// Reads the next non-empty line. A primary sends empty lines as keepalives while it prepares
    /// an RDB transfer.
    pub fn spoken_line(&mut self) -> Result<String, UpstreamError> {
        loop {
            let line = self.line()?;
            if !line.is_empty() {
                return Ok(String::from_utf8_lossy(&line).into_owned());
            }
        }
    }

    /// After reading `bytes` of an RDB transfer, checks the length or end delimiter announced in
    /// its header line `head`.
    pub fn end_keys(&mut self, head: &str, bytes: u64) -> Result<(), UpstreamError> {
        if let Some(mark) = head.strip_prefix("$EOF:") {
            let mut found = [0; MARK_BYTES];
            self.input
                .read_exact(&mut found)
                .map_err(|error| self.failed(error))?;
            if mark.as_bytes() != found {
                return Err(UpstreamError::new(format!(
                    "the RDB transfer from the {} has the wrong end delimiter",
                    self.name
                )));
            }
        } else if head.strip_prefix('$').and_then(|text| text.parse().ok()) != Some(bytes) {
            return Err(UpstreamError::new(format!(
                "the RDB transfer from the {} does not match its declared length",
                self.name
            )));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::net::UnixStream;

    #[test]
    fn a_probe_tolerates_an_unknown_command_but_not_a_missing_leader() {
        let (client, mut server) = UnixStream::pair().unwrap();
        server
            .write_all(b"-ERR unknown command\r\n-CLUSTERDOWN no leader\r\n")
            .unwrap();
        let mut peer = Peer::over(client, "source");
        std::assert_matches!(peer.probe(&[b"X"]), Ok(Answer::Error(_)));
        let error = peer.probe(&[b"X"]).unwrap_err();
        assert_eq!(error.text, "the source replied: CLUSTERDOWN no leader");
    }
}
