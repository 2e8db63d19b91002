//! The program's own way into the server that it runs: through the gateway's door, with the secret that only this process has.

use engine::net::gateway_socket::GatewaySocket;
use shards::wire::{Extent, Value, put_request};
use std::io::{self, Read, Write};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixStream};
use std::time::Duration;

/// How long an answer may take.
const PATIENCE: Duration = Duration::from_secs(30);

/// A connection on which anything may be asked.
pub(crate) struct AdminClient {
    stream: UnixStream,
    received: Vec<u8>,
}

impl AdminClient {
    /// Opens the door.
    pub(crate) fn connect(door: &GatewaySocket) -> io::Result<AdminClient> {
        let name = door.socket.display().to_string();
        let address = SocketAddr::from_abstract_name(name.trim_start_matches('@'))?;
        let stream = UnixStream::connect_addr(&address)?;
        stream.set_read_timeout(Some(PATIENCE))?;
        let mut own = AdminClient { stream, received: Vec::new() };
        own.ask(&["GATEWAY", "OPEN", door.secret()])?;
        Ok(own)
    }

    /// One request and its reply.
    ///
    /// # Errors
    /// If there is none, or it is an error.
    pub(crate) fn ask<W: AsRef<[u8]>>(&mut self, words: &[W]) -> io::Result<Value> {
        let mut request = Vec::new();
        put_request(&mut request, &words.iter().map(AsRef::as_ref).collect::<Vec<_>>());
        self.stream.write_all(&request)?;
        let garbled = |error| io::Error::new(io::ErrorKind::InvalidData, error);
        let mut extent = Extent::default();
        let length = loop {
            if let Some(length) = extent.find(&self.received).map_err(garbled)? {
                break length;
            }
            let mut more = [0; 16 * 1024];
            match self.stream.read(&mut more)? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                read => self.received.extend_from_slice(&more[..read]),
            }
        };
        let reply = Value::take(&self.received[..length]).map_err(garbled)?;
        self.received.drain(..length);
        match reply {
            Some((Value::Error(why), _)) => Err(io::Error::other(why)),
            Some((reply, _)) => Ok(reply),
            None => Err(io::ErrorKind::InvalidData.into()),
        }
    }
}
