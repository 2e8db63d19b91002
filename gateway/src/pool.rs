//! Connection pool: a bounded queue of calls with deadlines, drained by a fixed number of connections.

use crate::answer;
use crate::caller::Caller;
use crate::config::Config;
use crate::connection;
use shards::wire::{Value, put_request};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

/// Queue capacity. Further calls wait for space until their deadline.
const CALLS_WAITING_MAX: usize = 1024;

/// Pool size. A slow command delays only the calls behind it on the same connection.
const CONNECTIONS: usize = 8;

/// Default request timeout.
pub const TIMEOUT: Duration = Duration::from_secs(10);

/// Handle to the connection pool. Cheap to clone.
#[derive(Clone)]
pub struct Pool {
    calls: flume::Sender<Call>,
    /// A separate queue for the gateway's own commands, so that client load cannot make a liveness probe fail.
    own: flume::Sender<Call>,
    /// Whether trace export is enabled.
    traces: bool,
}

/// Encoded commands from one client, and the number of replies to expect.
pub(crate) struct Call {
    pub(crate) bytes: Vec<u8>,
    pub(crate) replies: usize,
    pub(crate) answer: oneshot::Sender<Result<Vec<Value>, PoolError>>,
}

/// A failed call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PoolError {
    /// An error reply from the server, starting with its prefix.
    Refused(String),
    /// The queue was full. The command was not sent.
    Busy,
    /// The call timed out. The command may have run.
    Late,
    /// The connection was lost. The command may have run.
    Lost,
    /// The server is unreachable. The command was not sent.
    Away,
    /// The command ran, but its reply exceeds the size limit.
    Large,
    /// The command ran, but its reply has an unexpected type.
    Odd,
}

impl fmt::Display for PoolError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            PoolError::Refused(why) => why,
            PoolError::Busy => "too many pending requests; the request was not executed",
            PoolError::Late => "timed out waiting for the server; the request may have been executed",
            PoolError::Lost => "lost the connection to the server; the request may have been executed",
            PoolError::Away => "the server is unreachable; the request was not executed",
            PoolError::Large => "the reply is too large for the gateway; request less data or use RESP",
            PoolError::Odd => "unexpected reply from the server",
        })
    }
}

impl std::error::Error for PoolError {}

impl Pool {
    /// Starts the pool. Must be called inside the Tokio runtime.
    pub fn connect(config: &Config) -> Pool {
        let (calls, taken) = flume::bounded(CALLS_WAITING_MAX);
        let traces = config.collector.is_some();
        let config = Arc::new(config.clone());
        for _ in 0..CONNECTIONS {
            tokio::spawn(connection::run(config.clone(), taken.clone()));
        }
        let (own, taken) = flume::bounded(CALLS_WAITING_MAX);
        tokio::spawn(connection::run(config, taken));
        Pool { calls, own, traces }
    }

    /// Runs one command on behalf of `caller`.
    ///
    /// # Errors
    /// If there is no reply, or it is an error.
    pub async fn ask<W: AsRef<[u8]>>(&self, caller: &Caller, words: &[W]) -> Result<Value, PoolError> {
        only(self.ask_all(caller, &[words]).await?)
    }

    /// Pipelines commands and returns one reply each, including error replies. Other clients' commands may interleave.
    ///
    /// # Errors
    /// If authentication or the connection fails.
    pub async fn ask_all<W: AsRef<[u8]>, R: AsRef<[W]>>(&self, caller: &Caller, requests: &[R]) -> Result<Vec<Value>, PoolError> {
        let mut bytes = Vec::new();
        caller.introduce(&mut bytes);
        let trace = caller.trace.as_ref().filter(|_| self.traces);
        if let Some(parent) = trace {
            put_request(&mut bytes, &[b"GATEWAY", b"TRACE", parent.as_bytes()]);
        }
        for words in requests {
            put_request(&mut bytes, &words.as_ref().iter().map(AsRef::as_ref).collect::<Vec<_>>());
        }
        let words = 1 + usize::from(trace.is_some());
        let replies = send(&self.calls, bytes, words + requests.len(), caller.until).await?;
        let mut replies = replies.into_iter();
        match replies.next() {
            Some(Value::Error(why)) => Err(PoolError::Refused(why)),
            _ => Ok(replies.skip(words - 1).collect()),
        }
    }

    /// Runs commands in `MULTI`/`EXEC`.
    ///
    /// # Errors
    /// If authentication or the connection fails, or the transaction is aborted.
    pub async fn ask_as_one(&self, caller: &Caller, mut requests: Vec<Vec<Vec<u8>>>) -> Result<Vec<Value>, PoolError> {
        requests.insert(0, vec![b"MULTI".to_vec()]);
        requests.push(vec![b"EXEC".to_vec()]);
        let mut ran = Value::Null;
        for reply in self.ask_all(caller, &requests).await? {
            // Report the first error, which is more specific than `EXECABORT`.
            match reply {
                Value::Error(why) => return Err(PoolError::Refused(why)),
                reply => ran = reply,
            }
        }
        answer::parts(ran)
    }

    /// Runs a command as the gateway itself.
    ///
    /// # Errors
    /// If there is no reply, or it is an error.
    pub async fn ask_as_gateway(&self, words: &[&str]) -> Result<Value, PoolError> {
        let mut bytes = Vec::new();
        put_request(&mut bytes, &words.iter().map(|word| word.as_bytes()).collect::<Vec<_>>());
        only(send(&self.own, bytes, 1, Instant::now() + TIMEOUT).await?)
    }
}

async fn send(calls: &flume::Sender<Call>, bytes: Vec<u8>, replies: usize, until: Instant) -> Result<Vec<Value>, PoolError> {
    let (answer, answered) = oneshot::channel();
    match timeout_at(until, calls.send_async(Call { bytes, replies, answer })).await {
        Ok(Ok(())) => {}
        Ok(Err(_)) => return Err(PoolError::Away),
        Err(_) => return Err(PoolError::Busy),
    }
    match timeout_at(until, answered).await {
        Ok(Ok(replies)) => replies,
        Ok(Err(_)) => Err(PoolError::Lost),
        Err(_) => Err(PoolError::Late),
    }
}

/// The reply to a single request.
fn only(mut replies: Vec<Value>) -> Result<Value, PoolError> {
    match replies.pop() {
        Some(Value::Error(why)) => Err(PoolError::Refused(why)),
        Some(reply) => Ok(reply),
        None => Err(PoolError::Lost),
    }
}
