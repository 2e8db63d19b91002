//! Byte streams: TCP or Unix sockets, optionally with TLS.

use crate::{Error, TlsConfig};
use rustls::ClientConnection;
use socket2::{Domain, SockAddr, Socket, Type};
use std::fmt;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::PathBuf;
use std::time::Duration;
use wire::error::{Redirect, split_address};
use wire::host::check_host;

/// A server's address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Endpoint {
    /// A TCP port.
    Tcp {
        /// Hostname or IP address, without brackets.
        host: String,
        /// Port number.
        port: u16,
    },
    /// A Unix socket.
    Unix(PathBuf),
}

impl Endpoint {
    /// Whether this is a loopback address or a Unix socket.
    pub fn is_local(&self) -> bool {
        match self {
            Endpoint::Unix(_) => true,
            Endpoint::Tcp { host, .. } => {
                host == "localhost" || host == "::1" || host.starts_with("127.")
            }
        }
    }

    /// Parses the address in a `MOVED` or `ASK` reply from this server. An empty host means the
    /// same host.
    pub fn redirected(&self, address: &str) -> Option<Endpoint> {
        let (host, port) = split_address(address)?;
        Some(self.at(host, port))
    }

    /// The destination of a redirect from this server.
    pub fn follow(&self, redirect: &Redirect<'_>) -> Endpoint {
        self.at(redirect.host, redirect.port)
    }

    fn at(&self, host: &str, port: u16) -> Endpoint {
        let host = match (host, self) {
            ("", Endpoint::Tcp { host, .. }) => host,
            ("", Endpoint::Unix(_)) => "127.0.0.1",
            (host, _) => host.trim_matches(['[', ']']),
        };
        Endpoint::Tcp {
            host: host.to_owned(),
            port,
        }
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Endpoint::Tcp { host, port } if host.contains(':') => write!(f, "[{host}]:{port}"),
            Endpoint::Tcp { host, port } => write!(f, "{host}:{port}"),
            Endpoint::Unix(path) => write!(f, "{}", path.display()),
        }
    }
}

/// Options for opening a [`Stream`].
#[derive(Clone, Copy, Debug)]
pub struct Connector<'a> {
    /// Timeout of each connection attempt, and the stream's initial read and write timeout.
    pub timeout: Duration,
    /// TLS configuration, or `None` for plaintext.
    pub tls: Option<&'a TlsConfig>,
    /// Local address to connect from.
    pub source: Option<IpAddr>,
}

impl<'a> Connector<'a> {
    /// Creates a connector that uses any local address.
    pub fn new(timeout: Duration, tls: Option<&'a TlsConfig>) -> Connector<'a> {
        Connector {
            timeout,
            tls,
            source: None,
        }
    }

    /// Connects and completes the TLS handshake, if any. Tries each address of a hostname in turn.
    pub fn connect(&self, endpoint: &Endpoint) -> Result<Stream, Error> {
        match endpoint {
            Endpoint::Tcp { host, port } => {
                check_host(host).map_err(|why| io::Error::new(ErrorKind::InvalidInput, why))?;
                let mut socket = Err(io::Error::new(
                    ErrorKind::NotFound,
                    "the hostname has no address",
                ));
                for address in (host.as_str(), *port).to_socket_addrs()? {
                    socket = socket.or_else(|_| self.tcp(address));
                }
                self.start(socket?, host)
            }
            Endpoint::Unix(path) => {
                let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
                // Limits the wait for a place in the listen backlog.
                socket.set_write_timeout(Some(self.timeout))?;
                socket.connect(&SockAddr::unix(path)?)?;
                self.start(socket, "localhost")
            }
        }
    }

    /// Like [`Connector::connect`], for an address that is already resolved.
    pub fn connect_address(&self, address: SocketAddr) -> Result<Stream, Error> {
        self.start(self.tcp(address)?, &address.ip().to_string())
    }

    fn tcp(&self, address: SocketAddr) -> io::Result<Socket> {
        let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
        if let Some(source) = self.source {
            socket.bind(&SocketAddr::new(source, 0).into())?;
        }
        socket.connect_timeout(&address.into(), self.timeout)?;
        socket.set_tcp_nodelay(true)?;
        Ok(socket)
    }

    fn start(&self, socket: Socket, host: &str) -> Result<Stream, Error> {
        let mut stream = Stream::plain(socket);
        stream.set_timeout(self.timeout)?;
        let Some(config) = self.tls else {
            return Ok(stream);
        };
        let session = stream.tls.insert(Box::new(config.session(host)?));
        while session.is_handshaking() || session.wants_write() {
            session
                .complete_io(&mut stream.socket)
                .map_err(|error| match error.into() {
                    Error::Timeout
                    | Error::Closed
                    | Error::Tls(rustls::Error::InvalidMessage(_)) => Error::NoHandshake,
                    other => other,
                })?;
        }
        Ok(stream)
    }
}

/// A connected, blocking stream. Writes are not buffered.
#[derive(Debug)]
pub struct Stream {
    socket: Socket,
    tls: Option<Box<ClientConnection>>,
}

impl Stream {
    /// Wraps a connected socket without TLS.
    pub fn plain(socket: impl Into<OwnedFd>) -> Stream {
        Stream {
            socket: Socket::from(socket.into()),
            tls: None,
        }
    }

    /// The underlying socket, for options and shutdown.
    pub fn socket(&self) -> &Socket {
        &self.socket
    }

    /// Sets both the read and the write timeout.
    pub fn set_timeout(&self, timeout: Duration) -> io::Result<()> {
        self.set_read_timeout(Some(timeout))?;
        self.socket.set_write_timeout(Some(timeout))
    }

    /// Sets the read timeout. A read that times out can be retried, also with TLS.
    pub fn set_read_timeout(&self, timeout: Option<Duration>) -> io::Result<()> {
        self.socket.set_read_timeout(timeout)
    }

    /// Returns the socket and the TLS session, for callers that do their own I/O.
    pub fn into_parts(self) -> (OwnedFd, Option<Box<ClientConnection>>) {
        (self.socket.into(), self.tls)
    }
}

impl AsFd for Stream {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

impl Read for Stream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let Some(session) = &mut self.tls else {
            return self.socket.read(buffer);
        };
        loop {
            match session.reader().read(buffer) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    receive_records(session, &mut self.socket)?
                }
                // Redis may close without close_notify. RESP and RDB delimit themselves, so
                // truncation is still detected.
                Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Ok(0),
                result => return result,
            }
        }
    }
}

impl Write for Stream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let Some(session) = &mut self.tls else {
            return self.socket.write(bytes);
        };
        let count = session.writer().write(bytes)?;
        self.flush().map(|()| count)
    }

    fn flush(&mut self) -> io::Result<()> {
        let Some(session) = &mut self.tls else {
            return Ok(());
        };
        while session.wants_write() {
            let Err(error) = session.write_tls(&mut self.socket) else {
                continue;
            };
            match error.kind() {
                ErrorKind::Interrupted => {}
                // A TLS 1.3 server rejects a client certificate after our side of the handshake.
                // Its alert has the reason.
                ErrorKind::BrokenPipe | ErrorKind::ConnectionReset => {
                    return receive_records(session, &mut self.socket).and(Err(error));
                }
                _ => return Err(error),
            }
        }
        Ok(())
    }
}

fn receive_records(session: &mut ClientConnection, socket: &mut Socket) -> io::Result<()> {
    session.read_tls(socket)?;
    session
        .process_new_packets()
        .map(drop)
        .map_err(|error| io::Error::new(ErrorKind::InvalidData, error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_redirect_without_a_host_stays_on_the_same_host() {
        let endpoint = Endpoint::Tcp {
            host: "10.0.0.1".to_owned(),
            port: 1,
        };
        assert_eq!(
            endpoint.redirected(":6480").unwrap().to_string(),
            "10.0.0.1:6480"
        );
        assert_eq!(
            endpoint.redirected("::1:6480").unwrap().to_string(),
            "[::1]:6480"
        );
        assert_eq!(endpoint.redirected("nonsense"), None);
    }
}
