//! The way to the cores: requests go into one bounded queue, carriers take them from there, and nobody waits longer than until a deadline.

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

/// Requests that wait for a carrier. More are refused once their deadline has come.
const CALLS_WAITING_MAX: usize = 1024;

/// Connections to the cores. A slow request holds up only those behind it on the same one.
const CARRIERS: usize = 8;

/// How long a client waits where it has not said.
pub const TIMEOUT: Duration = Duration::from_secs(10);

/// The cores, as the gateway's handlers see them. Cheap to clone.
#[derive(Clone)]
pub struct Pool {
    calls: flume::Sender<Call>,
    /// For the gateway's own questions, which must not wait behind clients': whoever looks whether the server lives would end one that is busy.
    own: flume::Sender<Call>,
    /// Somebody takes traces.
    traces: bool,
}

/// One client's requests on their way: bytes that are answered by so many replies.
pub(crate) struct Call {
    pub(crate) bytes: Vec<u8>,
    pub(crate) replies: usize,
    pub(crate) answer: oneshot::Sender<Result<Vec<Value>, PoolError>>,
}

/// Why there is no reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PoolError {
    /// The cores refused it: an error of theirs, its code first.
    Refused(String),
    /// It never left: too many are waiting.
    Busy,
    /// It left, and no answer came in time: it may have happened.
    Late,
    /// The connection to the cores broke while it was under way: it may have happened.
    Lost,
    /// The server cannot be reached: it did not happen.
    Away,
    /// It happened, and the answer is larger than the gateway takes.
    Large,
    /// It happened, and the gateway does not understand the answer.
    Odd,
}

impl fmt::Display for PoolError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            PoolError::Refused(why) => why,
            PoolError::Busy => "too many requests are waiting; nothing was done",
            PoolError::Late => "no answer in time; it may have been done all the same",
            PoolError::Lost => "the connection to the server broke; it may have been done all the same",
            PoolError::Away => "the server cannot be reached; nothing was done",
            PoolError::Large => "the answer is too large for the gateway; ask for less at once, or by RESP",
            PoolError::Odd => "the gateway does not understand what it was answered",
        })
    }
}

impl std::error::Error for PoolError {}

impl Pool {
    /// Begins to carry requests. Must be called on the runtime.
    pub fn connect(plan: &Config) -> Pool {
        let (calls, taken) = flume::bounded(CALLS_WAITING_MAX);
        let traces = plan.collector.is_some();
        let plan = Arc::new(plan.clone());
        for _ in 0..CARRIERS {
            tokio::spawn(connection::run(plan.clone(), taken.clone()));
        }
        let (own, taken) = flume::bounded(CALLS_WAITING_MAX);
        tokio::spawn(connection::run(plan, taken));
        Pool { calls, own, traces }
    }

    /// One request for a client. An error that the cores answer is trouble.
    ///
    /// # Errors
    /// If there is no reply, or it is an error.
    pub async fn ask<W: AsRef<[u8]>>(&self, caller: &Caller, words: &[W]) -> Result<Value, PoolError> {
        only(self.ask_all(caller, &[words]).await?)
    }

    /// Several requests for a client, one right after the other: a reply for each, errors included. Those of others may come between them.
    ///
    /// # Errors
    /// If there are none, because the client is not let in or the way to the cores fails.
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

    /// The same as one transaction: others see all of it or nothing. If one of them may not run, none does.
    ///
    /// # Errors
    /// The same, and if nothing was run.
    pub async fn ask_as_one(&self, caller: &Caller, mut requests: Vec<Vec<Vec<u8>>>) -> Result<Vec<Value>, PoolError> {
        requests.insert(0, vec![b"MULTI".to_vec()]);
        requests.push(vec![b"EXEC".to_vec()]);
        let mut ran = Value::Null;
        for reply in self.ask_all(caller, &requests).await? {
            // The first that was refused says why; the end only says that something was.
            match reply {
                Value::Error(why) => return Err(PoolError::Refused(why)),
                reply => ran = reply,
            }
        }
        answer::parts(ran)
    }

    /// A request of the gateway's own.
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
