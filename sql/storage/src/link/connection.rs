//! One connection to the engine: used by one caller at a time, or as a pipeline for many.

use super::socket::{self, Socket};
use super::{Call, Config, PIPELINE_DEPTH_MAX, REPLY_TIMEOUT};
use crate::resp::{Args, Decoder, Reply};
use bytes::{Buf, Bytes, BytesMut};
use std::collections::VecDeque;
use std::io::{self, Write};
use std::task::Poll;
use std::time::Duration;
use tokio::net::UnixStream;
use tokio::runtime::{self, Handle};
use tokio::sync::mpsc;
use tokio::time::MissedTickBehavior;

/// How long a thread blocks on a connection, and so cannot notice a cancellation.
const BLOCKING_TIMEOUT: Duration = Duration::from_millis(100);

pub(crate) struct Connection {
    socket: Socket,
    decoder: Decoder,
    /// The one that polls the socket.
    pub(super) runtime: runtime::Id,
}

impl Connection {
    pub(crate) async fn open(
        config: &Config,
        suffix: &str,
        route: &[u8],
    ) -> io::Result<(Connection, Bytes)> {
        let stream = UnixStream::connect(format!("\0{}{suffix}", config.socket)).await?;
        let mut connection = Connection {
            socket: Socket::register(stream.into_std()?)?,
            decoder: Decoder::default(),
            runtime: Handle::current().id(),
        };
        let request = Args::of(&["GATEWAY", "OPEN", &config.secret]).request();
        connection.send(&[&request, route].concat()).await?;
        match connection.receive().await? {
            Reply::Bytes(greeting) => Ok((connection, greeting)),
            other => Err(io::Error::other(format!("{other:?}"))),
        }
    }

    /// For another protocol.
    pub(crate) fn into_stream(self) -> io::Result<UnixStream> {
        UnixStream::from_std(self.socket.unregister())
    }

    pub(super) fn into_blocking(self) -> BlockingConnection {
        BlockingConnection {
            stream: self.socket.unregister(),
            decoder: self.decoder,
        }
    }

    pub(super) fn is_open(&self) -> bool {
        self.socket.is_idle()
    }

    pub(super) async fn send(&self, request: &[u8]) -> io::Result<()> {
        self.socket.write_all(request).await
    }

    pub(super) async fn receive(&mut self) -> io::Result<Reply> {
        loop {
            if let Some(reply) = self.decoder.decode()? {
                return Ok(reply);
            }
            self.socket.read(&mut self.decoder.input).await?;
        }
    }

    /// Runs until the link has dropped it and every request is answered, or until the connection
    /// fails. Callers then repeat their unanswered requests.
    pub(super) async fn run_pipeline(mut self, mut calls: mpsc::Receiver<Call>) -> Option<()> {
        let mut output = BytesMut::new();
        let mut waiting = VecDeque::new();
        // One timer for the connection costs less than one for each request.
        let mut checks = tokio::time::interval(REPLY_TIMEOUT / 2);
        let mut is_stalled = false;
        let mut batch = Vec::new();
        checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut is_dropped = false;
        while !(is_dropped && waiting.is_empty()) {
            tokio::select! {
                biased;
                call = calls.recv(), if !is_dropped && waiting.len() < PIPELINE_DEPTH_MAX => {
                    let Some(call) = call else {
                        is_dropped = true;
                        continue;
                    };
                    batch.push(call);
                    // The other sessions that are ready add their requests, so that one write
                    // carries them all.
                    after_ready_tasks().await;
                    batch.extend(
                        std::iter::from_fn(|| calls.try_recv().ok())
                            .take(PIPELINE_DEPTH_MAX - waiting.len() - 1),
                    );
                    for (request, sender) in batch.drain(..) {
                        output.extend_from_slice(&request);
                        waiting.push_back(sender);
                    }
                }
                written = self.socket.write(&output), if !output.is_empty() => {
                    output.advance(written.ok()?);
                }
                read = self.socket.read(&mut self.decoder.input) => {
                    read.ok()?;
                    is_stalled = false;
                    while let Some(reply) = self.decoder.decode().ok()? {
                        _ = waiting.pop_front()?.send(reply);
                    }
                }
                _ = checks.tick() => if std::mem::replace(&mut is_stalled, !waiting.is_empty()) {
                    return None;
                },
            }
        }
        Some(())
    }
}

pub(super) struct BlockingConnection {
    stream: std::os::unix::net::UnixStream,
    decoder: Decoder,
}

impl BlockingConnection {
    /// Returns `None` if the reply is late. `request` is then the part that has not been sent.
    pub(super) fn call(&mut self, request: &mut &[u8]) -> io::Result<Option<Reply>> {
        match self.stream.write(request) {
            Ok(written) => request.advance(written),
            Err(error) if socket::would_block(&error) => {}
            Err(error) => return Err(error),
        }
        while request.is_empty()
            && socket::read_within(&self.stream, &mut self.decoder.input, BLOCKING_TIMEOUT)?
        {
            if let Some(reply) = self.decoder.decode()? {
                return Ok(Some(reply));
            }
        }
        Ok(None)
    }

    pub(super) fn into_polled(self) -> io::Result<Connection> {
        Ok(Connection {
            socket: Socket::register(self.stream)?,
            decoder: self.decoder,
            runtime: Handle::current().id(),
        })
    }
}

/// Unlike Tokio's `yield_now`, this does not poll the sockets, which costs a system call.
async fn after_ready_tasks() {
    let mut has_yielded = false;
    std::future::poll_fn(|context| {
        if std::mem::replace(&mut has_yielded, true) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}
