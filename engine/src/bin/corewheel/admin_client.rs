//! A privileged connection from the program to its own server, over the internal gateway socket.

use client::{Connection, Error, Stream};
use config::gateway_socket::GatewaySocket;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixStream};
use std::time::Duration;
use wire::Value;

const TIMEOUT: Duration = Duration::from_secs(30);

/// A connection authenticated with the gateway secret.
pub(crate) struct AdminClient(Connection);

impl AdminClient {
    pub(crate) fn connect(gateway: &GatewaySocket) -> Result<AdminClient, Error> {
        let address = SocketAddr::from_abstract_name(
            gateway.socket.to_string_lossy().trim_start_matches('@'),
        )?;
        let stream = Stream::plain(UnixStream::connect_addr(&address)?);
        stream.set_timeout(TIMEOUT)?;
        let mut connection = Connection::new(stream);
        connection.call(&["GATEWAY", "OPEN", gateway.secret()])?;
        Ok(AdminClient(connection))
    }

    /// Runs a command and fails on an error reply.
    pub(crate) fn ask<A: AsRef<[u8]>>(&mut self, args: &[A]) -> Result<Value, Error> {
        self.0.call(args)
    }
}
