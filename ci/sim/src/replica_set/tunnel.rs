//! The replication shard's connection to its own cores, over which it runs the commands that other
//! nodes forward.

use super::STEP_NS;
use super::network::Network;
use crate::Client;
use config::gateway_socket::GatewaySocket;
use netio::sim::SimNet;
use replication::platform::{AsyncRead, AsyncWrite, ReadBuf};
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll};

/// A client of the simulated machine cannot be woken, so it looks for input this often.
const POLL_INTERVAL_NS: u64 = 4 * STEP_NS;

pub(super) struct Tunnel {
    /// Absent only while it is dropped.
    client: Option<Client>,
    network: Rc<Network>,
    unread: Vec<u8>,
}

impl Tunnel {
    pub(super) fn open(machine: &SimNet, gateway: &GatewaySocket, network: Rc<Network>) -> Tunnel {
        let mut client = Client::of(machine, machine.connect_unix(&gateway.socket));
        client.send_bytes(&gateway.handshake());
        Tunnel {
            client: Some(client),
            network,
            unread: Vec::new(),
        }
    }

    fn client(&mut self) -> &mut Client {
        self.client.as_mut().expect("it has not been dropped")
    }
}

impl Drop for Tunnel {
    fn drop(&mut self) {
        self.client.take().into_iter().for_each(Client::close);
    }
}

impl AsyncRead for Tunnel {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.client().pump();
        let received = self.client().take_bytes();
        self.unread.extend(received);
        if self.unread.is_empty() && !self.client().is_closed() {
            let at_ns = (self.network.now_ns() + 1).next_multiple_of(POLL_INTERVAL_NS);
            assert!(self.network.poll_time(at_ns, cx).is_pending());
            return Poll::Pending;
        }
        let length = self.unread.len().min(buffer.remaining());
        buffer.put_slice(self.unread.drain(..length).as_slice());
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Tunnel {
    fn poll_write(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.client().send_bytes(bytes);
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
