//! Connections to the server, and the task that pipelines a queue of calls over one of them.

use crate::config::Config;
use crate::forward;
use crate::pool::{Call, PoolError};
use std::collections::VecDeque;
use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixStream as StdStream};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use wire::{Extent, Value, put_request};

/// Maximum calls in flight per connection.
const IN_FLIGHT_MAX: usize = 256;

/// Queued calls are combined into one write until it has this size.
const WRITE_BYTES: usize = 64 * 1024;

/// Delay between connection attempts.
const RECONNECT_DELAY: Duration = Duration::from_millis(100);

/// Minimum free space in the read buffer.
const READ_BYTES_MIN: usize = 8 * 1024;

/// Read buffer capacity retained between replies.
const RETAINED_BYTES_MAX: usize = 1024 * 1024;

/// Size limit for the replies to one call.
const REPLY_BYTES_MAX: usize = 128 * 1024 * 1024;

/// Which part of the server a connection should reach.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Route {
    /// This node, for the gateway's own commands.
    Local,
    /// Any core.
    Any,
    /// Preferably this core. Any other gives the same results, with one more hop.
    Core(u16),
    /// The leader of another group of a sharded cluster.
    Group(u16),
    /// Another member of this group. Unless it leads, the connection lasts for one election
    /// timeout.
    Member(u64),
}

/// Everything needed to open a connection.
#[derive(Clone)]
pub(crate) struct Target {
    pub(crate) config: Arc<Config>,
    pub(crate) route: Route,
    /// Whether the route leads to the leader of a replica set, which may be another node.
    pub(crate) follows_leader: bool,
}

impl Target {
    /// Whether the connection that got these replies no longer reaches this target.
    pub(crate) fn is_stale(&self, replies: &Result<Vec<Value>, PoolError>) -> bool {
        self.follows_leader && forward::is_from_follower(replies)
    }

    /// The name of the abstract Unix socket.
    fn socket(&self) -> String {
        let name = self.config.door.trim_start_matches('@');
        match self.route {
            Route::Local | Route::Any | Route::Group(_) | Route::Member(_) => name.to_owned(),
            Route::Core(core) => format!("{name}.{core}"),
        }
    }
}

/// Opens a connection and authenticates it as the gateway.
pub(crate) async fn connect(target: &Target) -> Result<UnixStream, PoolError> {
    let connected = async {
        let Config { door, secret, .. } = &*target.config;
        let name = door.trim_start_matches('@');
        let (socket, destination) = match target.route {
            Route::Group(group) => (
                format!("{name}.route"),
                [&b"G"[..], &group.to_be_bytes()].concat(),
            ),
            Route::Member(id) => (
                format!("{name}.route"),
                [&b"M"[..], &id.to_be_bytes()].concat(),
            ),
            _ if target.follows_leader => (format!("{name}.leader"), Vec::new()),
            _ => (target.socket(), Vec::new()),
        };
        let (mut stream, mut reply) = open(&socket, secret, &destination).await?;
        // This node leads, so the server made no tunnel.
        if reply == *b"+ME\r\n" {
            // The core number may come from a previous leader that had more cores.
            (stream, reply) = match open(&target.socket(), secret, &[]).await {
                Ok(opened) => opened,
                Err(_) => open(name, secret, &[]).await?,
            };
        }
        if reply == *b"+OK\r\n" {
            Ok(stream)
        } else {
            Err(io::Error::from(io::ErrorKind::PermissionDenied))
        }
    };
    connected.await.map_err(|error| {
        tracing::debug!(%error, "cannot connect to the server");
        PoolError::Away
    })
}

/// Sends the handshake and returns the reply.
async fn open(socket: &str, secret: &str, destination: &[u8]) -> io::Result<(UnixStream, [u8; 5])> {
    let stream = StdStream::connect_addr(&SocketAddr::from_abstract_name(socket)?)?;
    stream.set_nonblocking(true)?;
    let mut stream = UnixStream::from_std(stream)?;
    let mut handshake = Vec::new();
    put_request(&mut handshake, &[b"GATEWAY", b"OPEN", secret.as_bytes()]);
    handshake.extend(destination);
    stream.write_all(&handshake).await?;
    let mut reply = [0; 5];
    stream.read_exact(&mut reply).await?;
    Ok((stream, reply))
}

/// Forwards calls until the queue closes. Connects lazily, and again after a failure.
pub(crate) async fn run(target: Target, calls: flume::Receiver<Call>) {
    while let Ok(first) = calls.recv_async().await {
        if first.answer.is_closed() {
            continue;
        }
        match connect(&target).await {
            Ok(stream) => {
                if let Err(error) = pipeline(stream, first, &calls, &target).await {
                    tracing::debug!(%error, "lost the connection to the server");
                }
            }
            Err(error) => {
                let _ = first.answer.send(Err(error));
                tokio::time::sleep(RECONNECT_DELAY).await;
            }
        }
    }
}

/// Forwards calls until the connection fails or is retired, or the queue closes. Dropping the calls
/// in flight reports them as lost.
async fn pipeline(
    mut stream: UnixStream,
    mut first: Call,
    calls: &flume::Receiver<Call>,
    target: &Target,
) -> io::Result<()> {
    if first.answer.is_closed() {
        return Ok(());
    }
    let (mut from, mut to) = stream.split();
    let mut reader = ReplyReader::default();
    let mut output = io::Cursor::new(std::mem::take(&mut first.bytes));
    let mut in_flight = VecDeque::from([first]);
    let mut is_retired = false;
    while !is_retired || !in_flight.is_empty() {
        tokio::select! {
            // Reading comes first, so that a call is not sent on a connection that the server has
            // closed.
            biased;
            filled = reader.fill(&mut from) => {
                filled?;
                while let Some(call) = in_flight.front()
                    && let Some(replies) = reader.take(call.replies)?
                    && let Some(call) = in_flight.pop_front()
                {
                    is_retired |= target.is_stale(&replies);
                    let _ = call.answer.send(replies);
                }
            }
            written = to.write_all_buf(&mut output), if !output.get_ref().is_empty() => {
                written?;
                output = io::Cursor::default();
            }
            call = calls.recv_async(),
                if !is_retired
                    && output.get_ref().is_empty()
                    && in_flight.len() < IN_FLIGHT_MAX => {
                let Ok(call) = call else { return Ok(()) };
                for mut call in std::iter::once(call).chain(calls.try_iter()).filter(
                    |call| !call.answer.is_closed()
                ) {
                    let batch = output.get_mut();
                    let bytes = std::mem::take(&mut call.bytes);
                    if batch.is_empty() { *batch = bytes } else { batch.extend(bytes) }
                    in_flight.push_back(call);
                    if batch.len() >= WRITE_BYTES || in_flight.len() == IN_FLIGHT_MAX {
                        break;
                    }
                }
            }
        }
    }
    Ok(())
}

/// Incremental parser of a connection's replies.
#[derive(Default)]
pub(crate) struct ReplyReader {
    buffer: Vec<u8>,
    consumed: usize,
    extent: Extent,
    /// The replies to the current call so far, and their encoded size.
    replies: Vec<Value>,
    reply_bytes: usize,
    /// Why one of them was not decoded.
    error: Option<PoolError>,
}

impl ReplyReader {
    /// Reads more input. Cancel-safe.
    pub(crate) async fn fill(&mut self, from: &mut (impl AsyncRead + Unpin)) -> io::Result<()> {
        if self.consumed > 0 {
            self.buffer.drain(..std::mem::take(&mut self.consumed));
            self.buffer.shrink_to(RETAINED_BYTES_MAX);
        }
        self.buffer.reserve(READ_BYTES_MIN);
        if from.read_buf(&mut self.buffer).await? == 0 {
            Err(io::ErrorKind::UnexpectedEof.into())
        } else {
            Ok(())
        }
    }

    /// The next `count` replies, or `None` if more input is needed. A reply that cannot be decoded
    /// fails only its own call, as long as its end can be found.
    pub(crate) fn take(
        &mut self,
        count: usize,
    ) -> io::Result<Option<Result<Vec<Value>, PoolError>>> {
        let malformed = |error| io::Error::new(io::ErrorKind::InvalidData, error);
        while self.replies.len() < count {
            let input = &self.buffer[self.consumed..];
            let Some(length) = self.extent.find(input).map_err(malformed)? else {
                return Ok(None);
            };
            self.extent = Extent::default();
            self.consumed += length;
            self.reply_bytes += length;
            match (self.reply_bytes <= REPLY_BYTES_MAX).then(|| Value::take(&input[..length])) {
                Some(Ok(Some((value, _)))) => self.replies.push(value),
                undecoded => {
                    self.error = Some(if undecoded.is_none() {
                        PoolError::Large
                    } else {
                        PoolError::Odd
                    });
                    self.replies.push(Value::Null);
                }
            }
        }
        self.reply_bytes = 0;
        let replies = std::mem::take(&mut self.replies);
        Ok(Some(self.error.take().map_or(Ok(replies), Err)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{caller, pool};
    use futures_util::future::join_all;

    #[tokio::test]
    async fn a_reply_that_is_too_deep_fails_only_its_own_call() {
        let pool = pool("deep");
        let caller = caller("a");
        let commands = [["DEEP"], ["PING"], ["PING"]].repeat(30);
        let replies = join_all(commands.iter().map(|command| pool.ask(&caller, command))).await;
        let ok = Ok(Value::Status("OK".to_owned()));
        assert!(
            replies
                .chunks(3)
                .all(|chunk| chunk == [Err(PoolError::Odd), ok.clone(), ok.clone()]),
            "{replies:?}"
        );
    }
}
