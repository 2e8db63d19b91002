//! Dedicated connections for calls that would stall or break a shared one: blocking or slow
//! commands, and large requests.
//!
//! A call owns its connection. Dropping the call closes it, which cancels the command in the
//! server.

use crate::connection::{ReplyReader, Route, Target, connect};
use crate::pool::PoolError;
use shards::share::Permit;
use std::collections::VecDeque;
use std::io;
use std::sync::{Mutex, MutexGuard, PoisonError};
use tokio::io::AsyncWriteExt;
use tokio::net::UnixStream;
use wire::{ServerError, Value};

/// Maximum idle connections kept for reuse.
const IDLE_MAX: usize = 64;

/// The pool of dedicated connections.
#[derive(Default)]
pub(crate) struct Dedicated {
    idle: Mutex<VecDeque<(Route, UnixStream)>>,
}

impl Dedicated {
    /// Sends encoded commands and waits for `count` replies.
    pub(crate) async fn call(
        &self,
        target: &Target,
        commands: &[u8],
        count: usize,
        is_reusable: bool,
    ) -> Result<Vec<Value>, PoolError> {
        let mut stream = match self.take_idle(target.route) {
            Some(stream) => stream,
            None => connect(target).await?,
        };
        let replies = exchange(&mut stream, &mut ReplyReader::default(), commands, count)
            .await
            .map_err(|_| PoolError::Lost)?;
        // The server closes the connection after this error.
        let is_closed = match replies.as_deref() {
            Ok([.., Value::Error(why)]) => {
                matches!(ServerError::parse(why), ServerError::Protocol { .. })
            }
            _ => false,
        };
        let mut idle = self.idle();
        if target.is_stale(&replies) {
            idle.clear();
        } else if is_reusable && !is_closed {
            idle.push_front((target.route, stream));
            idle.truncate(IDLE_MAX);
        }
        replies
    }

    /// An idle connection that the server has not closed.
    fn take_idle(&self, route: Route) -> Option<UnixStream> {
        let mut idle = self.idle();
        loop {
            let position = idle.iter().position(|(each, _)| *each == route)?;
            let (_, stream) = idle.remove(position)?;
            if stream
                .try_read(&mut [0])
                .is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
            {
                return Some(stream);
            }
        }
    }

    fn idle(&self) -> MutexGuard<'_, VecDeque<(Route, UnixStream)>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A connection that is never reused, and on which the server may send more than was asked for.
pub(crate) struct Exclusive {
    stream: UnixStream,
    reader: ReplyReader,
    _permit: Permit,
}

impl Exclusive {
    /// Connects, sends encoded commands and waits for `count` replies.
    pub(crate) async fn open(
        target: &Target,
        permit: Permit,
        commands: &[u8],
        count: usize,
    ) -> Result<(Vec<Value>, Exclusive), PoolError> {
        let mut stream = connect(target).await?;
        let mut reader = ReplyReader::default();
        let replies = exchange(&mut stream, &mut reader, commands, count)
            .await
            .map_err(|_| PoolError::Lost)??;
        Ok((
            replies,
            Exclusive {
                stream,
                reader,
                _permit: permit,
            },
        ))
    }

    /// Waits for one more reply.
    pub(crate) async fn next(&mut self) -> Result<Value, PoolError> {
        loop {
            if let Some(replies) = self.reader.take(1).map_err(|_| PoolError::Odd)? {
                return replies?.pop().ok_or(PoolError::Odd);
            }
            self.reader
                .fill(&mut self.stream)
                .await
                .map_err(|_| PoolError::Lost)?;
        }
    }
}

/// Reads while it writes, because the server stops reading while its replies are unread.
async fn exchange(
    stream: &mut UnixStream,
    reader: &mut ReplyReader,
    mut commands: &[u8],
    count: usize,
) -> io::Result<Result<Vec<Value>, PoolError>> {
    let (mut from, mut to) = stream.split();
    loop {
        tokio::select! {
            filled = reader.fill(&mut from) => {
                filled?;
                if let Some(replies) = reader.take(count)? {
                    return Ok(replies);
                }
            }
            // If the server rejected the request half-way, its error is still to be read.
            _ = to.write_all_buf(&mut commands), if !commands.is_empty() => commands = &[],
        }
    }
}
