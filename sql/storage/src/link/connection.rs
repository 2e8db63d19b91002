//! One connection to the engine: used by one caller at a time, or as a pipeline for many.

use super::{Call, Config, PIPELINE_DEPTH_MAX, REPLY_TIMEOUT};
use crate::resp::{Args, Decoder, Reply};
use bytes::{Bytes, BytesMut};
use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::task::Poll;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::runtime::{self, Handle};
use tokio::sync::mpsc;
use tokio::time::MissedTickBehavior;

/// How long a thread blocks on a connection, and so cannot notice a cancellation.
const BLOCKING_TIMEOUT: Duration = Duration::from_millis(100);
const BLOCKING_READ_BYTES: usize = 16 << 10;

pub(crate) struct Connection {
    pub(crate) stream: UnixStream,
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
            stream,
            decoder: Decoder::default(),
            runtime: Handle::current().id(),
        };
        connection
            .stream
            .write_all(
                &[
                    &Args::of(&["GATEWAY", "OPEN", &config.secret]).request(),
                    route,
                ]
                .concat(),
            )
            .await?;
        match connection.receive().await? {
            Reply::Bytes(greeting) => Ok((connection, greeting)),
            other => Err(io::Error::other(format!("{other:?}"))),
        }
    }

    pub(super) fn into_blocking(self) -> io::Result<BlockingConnection> {
        let stream = self.stream.into_std()?;
        stream.set_nonblocking(false)?;
        stream.set_read_timeout(Some(BLOCKING_TIMEOUT))?;
        stream.set_write_timeout(Some(BLOCKING_TIMEOUT))?;
        Ok(BlockingConnection {
            stream,
            decoder: self.decoder,
            buffer: vec![0; BLOCKING_READ_BYTES],
        })
    }

    pub(super) fn is_open(&self) -> bool {
        self.stream
            .try_read(&mut [0])
            .is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
    }

    pub(super) async fn receive(&mut self) -> io::Result<Reply> {
        loop {
            if let Some(reply) = self.decoder.decode()? {
                return Ok(reply);
            }
            if self.stream.read_buf(&mut self.decoder.input).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
    }

    /// Runs until the link has dropped it and every request is answered, or until the connection
    /// fails. Callers then repeat their unanswered requests.
    pub(super) async fn run_pipeline(mut self, mut calls: mpsc::Receiver<Call>) -> Option<()> {
        let (mut reader, mut writer) = self.stream.split();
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
                written = writer.write_buf(&mut output),
                if !output.is_empty() => written.map(drop).ok()?,
                read = reader.read_buf(&mut self.decoder.input) => {
                    read.ok().filter(|bytes| *bytes > 0)?;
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
    buffer: Vec<u8>,
}

impl BlockingConnection {
    /// Returns `None` if the reply is late.
    pub(super) fn call(&mut self, request: &[u8]) -> io::Result<Option<Reply>> {
        self.stream.write_all(request)?;
        loop {
            match self.stream.read(&mut self.buffer) {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(count) => self.decoder.input.extend_from_slice(&self.buffer[..count]),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(None),
                Err(error) => return Err(error),
            }
            if let Some(reply) = self.decoder.decode()? {
                return Ok(Some(reply));
            }
        }
    }

    pub(super) fn into_polled(self) -> io::Result<Connection> {
        self.stream.set_nonblocking(true)?;
        Ok(Connection {
            stream: UnixStream::from_std(self.stream)?,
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
