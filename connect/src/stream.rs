//! Blocking TCP streams that can switch to TLS.

use rustls::{ClientConfig, ClientConnection};
use socket2::{SockRef, TcpKeepalive};
use std::fmt;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{IpAddr, TcpStream, ToSocketAddrs};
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

pub(crate) struct Stream {
    pub(crate) socket: TcpStream,
    tls: Option<ClientConnection>,
}

impl Stream {
    /// `timeout` applies to each of the host's addresses, and then to reads.
    pub(crate) fn connect(address: &Address, timeout: Duration) -> io::Result<Stream> {
        check_host(&address.host).map_err(io::Error::other)?;
        let mut socket = Err(io::Error::other("the hostname has no address"));
        for address in (address.host.as_str(), address.port).to_socket_addrs()? {
            socket = socket.or_else(|_| TcpStream::connect_timeout(&address, timeout));
        }
        let socket = socket?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(timeout))?;
        let probe_interval = DEAD_HOST_TIMEOUT / 3;
        SockRef::from(&socket).set_tcp_keepalive(
            &TcpKeepalive::new()
                .with_time(probe_interval)
                .with_interval(probe_interval),
        )?;
        SockRef::from(&socket).set_tcp_user_timeout(Some(DEAD_HOST_TIMEOUT))?;
        Ok(Stream { socket, tls: None })
    }

    pub(crate) fn start_tls(&mut self, config: &Arc<ClientConfig>, name: &str) -> io::Result<()> {
        let name = name
            .to_owned()
            .try_into()
            .map_err(|error| io::Error::new(ErrorKind::InvalidInput, error))?;
        let session = ClientConnection::new(config.clone(), name).map_err(io::Error::other)?;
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
