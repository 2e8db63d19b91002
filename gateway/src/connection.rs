//! One connection to the cores: takes calls from the queue, sends them one after the other, and gives each its replies.

use crate::config::Config;
use crate::pool::{Call, PoolError};
use shards::wire::{Extent, Value, put_request};
use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixStream as StdStream};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::sync::mpsc;

/// Calls under way on one connection.
const CALLS_UNDER_WAY_MAX: usize = 64;

/// Between two attempts to reach the server.
const PAUSE: Duration = Duration::from_millis(100);

/// Bytes read at once.
const READ_BYTES: usize = 64 * 1024;

/// Room for replies that a connection keeps.
const KEPT_BYTES_MAX: usize = 1024 * 1024;

/// Bytes of one call's replies.
const REPLY_BYTES_MAX: usize = 128 * 1024 * 1024;

/// Carries until the queue is closed, on one connection after another.
pub(crate) async fn run(plan: Arc<Config>, calls: flume::Receiver<Call>) {
    let mut unsent = None;
    loop {
        // A connection is made when there is something to carry.
        let first = match unsent.take() {
            Some(call) => call,
            None => match calls.recv_async().await {
                Ok(call) => call,
                Err(_) => return,
            },
        };
        if first.answer.is_closed() {
            continue;
        }
        match connect(&plan).await {
            Ok(stream) => unsent = carry(stream, first, &calls).await,
            Err(error) => {
                tracing::debug!(%error, "the cores cannot be reached");
                let _ = first.answer.send(Err(PoolError::Away));
                tokio::time::sleep(PAUSE).await;
            }
        }
    }
}

async fn connect(plan: &Config) -> io::Result<UnixStream> {
    let name = plan.door.strip_prefix('@').unwrap_or(&plan.door);
    let stream = StdStream::connect_addr(&SocketAddr::from_abstract_name(name)?)?;
    stream.set_nonblocking(true)?;
    let mut stream = UnixStream::from_std(stream)?;
    let mut opening = Vec::new();
    put_request(&mut opening, &[b"GATEWAY", b"OPEN", plan.secret.as_bytes()]);
    stream.write_all(&opening).await?;
    let mut reply = [0; 5];
    stream.read_exact(&mut reply).await?;
    if reply == *b"+OK\r\n" { Ok(stream) } else { Err(io::ErrorKind::PermissionDenied.into()) }
}

/// Carries `first` and whatever comes after it, until the connection breaks or the queue is closed. Gives back a call of which nothing was
/// sent.
async fn carry(stream: UnixStream, first: Call, calls: &flume::Receiver<Call>) -> Option<Call> {
    let (mut from, mut to) = stream.into_split();
    let (sent, under_way) = mpsc::channel::<Call>(CALLS_UNDER_WAY_MAX);
    // Apart, because a server that cannot get rid of its replies takes no more requests.
    let mut replies = tokio::spawn(async move { take_replies(&mut from, under_way).await });
    let mut next = Some(first);
    loop {
        let mut call = match next.take() {
            Some(call) => call,
            None => tokio::select! {
                call = calls.recv_async() => match call {
                    Ok(call) => call,
                    Err(_) => break,
                },
                _ = &mut replies => return None,
            },
        };
        // Whoever asked has gone: nothing was sent yet, so nothing need happen.
        if call.answer.is_closed() {
            continue;
        }
        let Ok(place) = sent.reserve().await else { return Some(call) };
        let bytes = std::mem::take(&mut call.bytes);
        place.send(call);
        if to.write_all(&bytes).await.is_err() {
            break;
        }
    }
    drop(sent);
    let _ = replies.await;
    None
}

/// Gives calls their replies, in the order in which they were sent. When the connection breaks, those that are left are lost.
async fn take_replies(from: &mut (impl AsyncReadExt + Unpin), mut under_way: mpsc::Receiver<Call>) {
    let mut received = Vec::new();
    while let Some(call) = under_way.recv().await {
        let mut replies = Vec::new();
        let mut bytes = 0;
        for _ in 0..call.replies {
            match next_reply(from, &mut received).await {
                Ok((reply, length)) => {
                    bytes += length;
                    // They have to be read, and need not be kept.
                    if bytes > REPLY_BYTES_MAX { replies.clear() } else { replies.push(reply) }
                }
                Err(error) => {
                    tracing::debug!(%error, "the connection to the cores broke");
                    under_way.close();
                    let _ = call.answer.send(Err(PoolError::Lost));
                    while let Some(lost) = under_way.recv().await {
                        let _ = lost.answer.send(Err(PoolError::Lost));
                    }
                    return;
                }
            }
        }
        let _ = call.answer.send(if bytes > REPLY_BYTES_MAX { Err(PoolError::Large) } else { Ok(replies) });
    }
}

/// A reply and its length.
async fn next_reply(from: &mut (impl AsyncReadExt + Unpin), received: &mut Vec<u8>) -> io::Result<(Value, usize)> {
    let garbled = |error| io::Error::new(io::ErrorKind::InvalidData, error);
    let mut extent = Extent::default();
    loop {
        if let Some(length) = extent.find(received).map_err(garbled)? {
            let (value, _) = Value::take(&received[..length]).map_err(garbled)?.ok_or(io::ErrorKind::InvalidData)?;
            received.drain(..length);
            // One large value does not leave its room behind.
            received.shrink_to(KEPT_BYTES_MAX);
            return Ok((value, length));
        }
        received.reserve(READ_BYTES);
        if from.read_buf(received).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
}
