//! One pooled connection to the server: pipelines calls from the queue and matches replies to them.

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

/// Maximum calls in flight per connection.
const CALLS_UNDER_WAY_MAX: usize = 64;

/// Delay between connection attempts.
const PAUSE: Duration = Duration::from_millis(100);

/// Bytes read at once.
const READ_BYTES: usize = 64 * 1024;

/// Read buffer capacity retained between replies.
const KEPT_BYTES_MAX: usize = 1024 * 1024;

/// Size limit for the replies to one call.
const REPLY_BYTES_MAX: usize = 128 * 1024 * 1024;

/// Forwards calls until the queue closes, reconnecting as needed.
pub(crate) async fn run(config: Arc<Config>, calls: flume::Receiver<Call>) {
    let mut unsent = None;
    loop {
        // Connect lazily.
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
        match connect(&config).await {
            Ok(stream) => unsent = carry(stream, first, &calls).await,
            Err(error) => {
                tracing::debug!(%error, "cannot connect to the server");
                let _ = first.answer.send(Err(PoolError::Away));
                tokio::time::sleep(PAUSE).await;
            }
        }
    }
}

async fn connect(config: &Config) -> io::Result<UnixStream> {
    let name = config.door.strip_prefix('@').unwrap_or(&config.door);
    let stream = StdStream::connect_addr(&SocketAddr::from_abstract_name(name)?)?;
    stream.set_nonblocking(true)?;
    let mut stream = UnixStream::from_std(stream)?;
    let mut opening = Vec::new();
    put_request(&mut opening, &[b"GATEWAY", b"OPEN", config.secret.as_bytes()]);
    stream.write_all(&opening).await?;
    let mut reply = [0; 5];
    stream.read_exact(&mut reply).await?;
    if reply == *b"+OK\r\n" { Ok(stream) } else { Err(io::ErrorKind::PermissionDenied.into()) }
}

/// Forwards calls until the connection fails or the queue closes. Returns a call that was dequeued but not sent.
async fn carry(stream: UnixStream, first: Call, calls: &flume::Receiver<Call>) -> Option<Call> {
    let (mut from, mut to) = stream.into_split();
    let (sent, under_way) = mpsc::channel::<Call>(CALLS_UNDER_WAY_MAX);
    // Read in a separate task: the server applies backpressure when its replies are not read.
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
        // The caller has gone, so the call can be skipped.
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

/// Delivers replies in request order. If the connection fails, all pending calls fail.
async fn take_replies(from: &mut (impl AsyncReadExt + Unpin), mut under_way: mpsc::Receiver<Call>) {
    let mut received = Vec::new();
    while let Some(call) = under_way.recv().await {
        let mut replies = Vec::new();
        let mut bytes = 0;
        for _ in 0..call.replies {
            match next_reply(from, &mut received).await {
                Ok((reply, length)) => {
                    bytes += length;
                    // Oversized replies must still be consumed.
                    if bytes > REPLY_BYTES_MAX { replies.clear() } else { replies.push(reply) }
                }
                Err(error) => {
                    tracing::debug!(%error, "lost the connection to the server");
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
            // Release the capacity left by a large reply.
            received.shrink_to(KEPT_BYTES_MAX);
            return Ok((value, length));
        }
        received.reserve(READ_BYTES);
        if from.read_buf(received).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
}
