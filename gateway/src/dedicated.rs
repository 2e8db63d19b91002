//! Dedicated connections for blocking commands, which would stall every other call on a shared connection.
//!
//! A call owns its connection. Dropping the call closes it, which cancels the command in the server.

use crate::connection::{ReplyReader, Route, Target, connect};
use crate::pool::PoolError;
use shards::wire::Value;
use std::collections::VecDeque;
use std::io;
use std::sync::{Mutex, MutexGuard, PoisonError};
use tokio::io::AsyncWriteExt;
use tokio::net::UnixStream;
use tokio::sync::Semaphore;

/// Maximum concurrent blocking calls.
const CALLS_MAX: usize = 4096;

/// Maximum idle connections kept for reuse.
const IDLE_MAX: usize = 64;

/// The pool of dedicated connections.
pub(crate) struct Dedicated {
    permits: Semaphore,
    idle: Mutex<VecDeque<(Route, UnixStream)>>,
}

impl Dedicated {
    pub(crate) fn new() -> Dedicated {
        Dedicated { permits: Semaphore::new(CALLS_MAX), idle: Mutex::default() }
    }

    /// Sends encoded commands and waits for `count` replies.
    pub(crate) async fn call(&self, target: &Target, commands: &[u8], count: usize, is_reusable: bool) -> Result<Vec<Value>, PoolError> {
        let _permit = self.permits.try_acquire().map_err(|_| PoolError::Busy)?;
        let mut stream = match self.take_idle(target.route) {
            Some(stream) => stream,
            None => connect(target).await?,
        };
        stream.write_all(commands).await.map_err(|_| PoolError::Lost)?;
        let mut reader = ReplyReader::default();
        loop {
            reader.fill(&mut stream).await.map_err(|_| PoolError::Lost)?;
            if let Some(replies) = reader.take(count).map_err(|_| PoolError::Lost)? {
                let mut idle = self.idle();
                if target.is_stale(&replies) {
                    idle.clear();
                } else if is_reusable {
                    idle.push_front((target.route, stream));
                    idle.truncate(IDLE_MAX);
                }
                return replies;
            }
        }
    }

    /// An idle connection that the server has not closed.
    fn take_idle(&self, route: Route) -> Option<UnixStream> {
        let mut idle = self.idle();
        loop {
            let position = idle.iter().position(|(each, _)| *each == route)?;
            let (_, stream) = idle.remove(position)?;
            if stream.try_read(&mut [0]).is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock) {
                return Some(stream);
            }
        }
    }

    fn idle(&self) -> MutexGuard<'_, VecDeque<(Route, UnixStream)>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
