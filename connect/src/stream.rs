//! Blocking TCP and Unix streams that can switch to TLS.

use rustls::{ClientConfig, ClientConnection};
use socket2::{Socket, TcpKeepalive};
use std::fmt;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{IpAddr, TcpStream, ToSocketAddrs};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use wire::host::check_host;

/// How long a host may be silent before its connections fail, even while a read has no timeout.
const DEAD_HOST_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Address {
    /// Without brackets.
    pub(crate) host: String,
    pub(crate) port: u16,
}

impl Address {
    /// Parses `HOST:PORT`.
    pub(crate) fn parse(text: &str) -> Option<Address> {
        let (host, port) = text.rsplit_once(':').filter(|(host, _)| !host.is_empty())?;
        Some(Address {
            host: host.trim_matches(['[', ']']).to_owned(),
            port: port.parse().ok()?,
        })
    }

    pub(crate) fn is_loopback(&self) -> bool {
        self.host == "localhost" || self.host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Address { host, port } = self;
        if host.contains(':') {
            write!(f, "[{host}]:{port}")
        } else {
            write!(f, "{host}:{port}")
        }
    }
}

/// How a dead host is detected.
#[derive(Clone)]
pub(crate) struct Keepalive {
    pub(crate) is_on: bool,
    pub(crate) idle: Duration,
    pub(crate) interval: Duration,
    pub(crate) probes: Option<u32>,
    /// For data and probes that are not acknowledged.
    pub(crate) timeout: Duration,
}

impl Default for Keepalive {
    fn default() -> Keepalive {
        Keepalive {
            is_on: true,
            idle: DEAD_HOST_TIMEOUT / 3,
            interval: DEAD_HOST_TIMEOUT / 3,
            probes: None,
            timeout: DEAD_HOST_TIMEOUT,
        }
    }
}

pub(crate) struct Stream {
    pub(crate) socket: Socket,
    tls: Option<ClientConnection>,
}

impl Stream {
    /// `timeout` applies to each of the host's addresses, and then to reads.
    pub(crate) fn connect(
        address: &Address,
        timeout: Option<Duration>,
        keepalive: &Keepalive,
    ) -> io::Result<Stream> {
        check_host(&address.host).map_err(io::Error::other)?;
        let mut socket = Err(io::Error::other("the hostname has no address"));
        for address in (address.host.as_str(), address.port).to_socket_addrs()? {
            socket = socket.or_else(|_| match timeout {
                Some(timeout) => TcpStream::connect_timeout(&address, timeout),
                None => TcpStream::connect(address),
            });
        }
        let socket = Socket::from(socket?);
        socket.set_tcp_nodelay(true)?;
        socket.set_read_timeout(timeout)?;
        if keepalive.is_on {
            let mut probing = TcpKeepalive::new()
                .with_time(keepalive.idle)
                .with_interval(keepalive.interval);
            if let Some(probes) = keepalive.probes {
                probing = probing.with_retries(probes);
            }
            socket.set_tcp_keepalive(&probing)?;
        }
        socket.set_tcp_user_timeout(Some(keepalive.timeout))?;
        Ok(Stream { socket, tls: None })
    }

    pub(crate) fn connect_unix(path: &Path, timeout: Option<Duration>) -> io::Result<Stream> {
        let socket = Socket::from(UnixStream::connect(path)?);
        socket.set_read_timeout(timeout)?;
        Ok(Stream { socket, tls: None })
    }

    /// In DER.
    pub(crate) fn server_certificate(&self) -> Option<&[u8]> {
        Some(self.tls.as_ref()?.peer_certificates()?.first()?)
    }

    pub(crate) fn start_tls(&mut self, config: ClientConfig, name: &str) -> io::Result<()> {
        let name = name
            .to_owned()
            .try_into()
            .map_err(|error| io::Error::new(ErrorKind::InvalidInput, error))?;
        let session = ClientConnection::new(Arc::new(config), name).map_err(io::Error::other)?;
        self.tls
            .insert(session)
            .complete_io(&mut self.socket)
            .map(drop)
    }

    pub(crate) fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        let Some(session) = &mut self.tls else {
            return self.socket.write_all(bytes);
        };
        let mut stream = rustls::Stream::new(session, &mut self.socket);
        stream.write_all(bytes)?;
        stream.flush()
    }
}

impl Read for Stream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match &mut self.tls {
            Some(session) => rustls::Stream::new(session, &mut self.socket).read(buffer),
            None => self.socket.read(buffer),
        }
    }
}
