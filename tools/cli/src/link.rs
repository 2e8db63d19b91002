//! A tool's server connection: adds login, Ctrl-C handling and exit-status mapping to the shared
//! client.

use crate::{ToolError, reply};
use client::target::{HOW_TO_LOG_IN, Login};
use client::{Connection, Connector, Endpoint, Error};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use wire::{Code, Value};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const SEND_TIMEOUT: Duration = Duration::from_secs(60);
/// How often a blocked call checks for Ctrl-C.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// When to stop waiting for a reply.
#[derive(Clone, Default)]
pub(crate) struct WaitPolicy {
    /// `None` waits indefinitely.
    pub(crate) timeout: Option<Duration>,
    /// Raised by Ctrl-C.
    pub(crate) interrupted: Arc<AtomicBool>,
}

impl WaitPolicy {
    /// A five-second timeout, for non-blocking commands.
    pub(crate) fn short() -> WaitPolicy {
        WaitPolicy {
            timeout: Some(Duration::from_secs(5)),
            ..WaitPolicy::default()
        }
    }

    pub(crate) fn is_interrupted(&self) -> bool {
        self.interrupted.load(Ordering::SeqCst)
    }

    /// Sleeps, unless interrupted.
    pub(crate) fn wait(&self, time: Duration) -> Result<(), ToolError> {
        let until = Instant::now() + time;
        loop {
            let left = until.saturating_duration_since(Instant::now());
            if self.is_interrupted() {
                return Err(ToolError::Interrupted);
            }
            if left.is_zero() {
                return Ok(());
            }
            std::thread::sleep(left.min(POLL_INTERVAL));
        }
    }
}

/// An authenticated connection.
pub(crate) struct Link {
    connection: Connection,
    endpoint: Endpoint,
    wait_policy: WaitPolicy,
}

impl Link {
    /// Connects, authenticates and selects the database. A missing password only shows in later
    /// `NOAUTH` replies.
    pub(crate) fn connect(
        endpoint: &Endpoint,
        login: &Login,
        name: &str,
        wait_policy: WaitPolicy,
    ) -> Result<Link, ToolError> {
        let stream = Connector::new(CONNECT_TIMEOUT, login.tls.as_ref())
            .connect(endpoint)
            .and_then(|stream| {
                stream.set_timeout(SEND_TIMEOUT)?;
                stream.set_read_timeout(Some(POLL_INTERVAL))?;
                Ok(stream)
            });
        let stream = stream.map_err(|error| {
            ToolError::Unreachable(format!("cannot connect to {endpoint}: {error}"))
        })?;
        let mut link = Link {
            connection: Connection::new(stream),
            endpoint: endpoint.clone(),
            wait_policy,
        };
        link.handshake(login, name)?;
        Ok(link)
    }

    /// Negotiates RESP3, falling back to RESP2 if the server lacks `HELLO`.
    fn handshake(&mut self, login: &Login, name: &str) -> Result<(), ToolError> {
        let user = login.user.as_deref().unwrap_or("default").as_bytes();
        let mut args: Vec<&[u8]> = vec![b"HELLO", b"3"];
        args.extend(
            login
                .password
                .iter()
                .flat_map(|password| [&b"AUTH"[..], user, password]),
        );
        args.extend([&b"SETNAME"[..], name.as_bytes()]);
        match self.call(&args)? {
            Value::Error(text) if Code::of(&text) == Code::NoAuth => return Ok(()),
            Value::Error(text) if Code::of(&text) == Code::WrongPass => {
                return Err(ToolError::Refused(text));
            }
            Value::Error(_) => {
                let Some(password) = &login.password else {
                    return self.select(login.db);
                };
                // Before Redis 6 there was one user, and AUTH took a password only.
                let reply = match &login.user {
                    Some(user) => self.call::<&[u8]>(&[b"AUTH", user.as_bytes(), password])?,
                    None => self.call::<&[u8]>(&[b"AUTH", password])?,
                };
                reply::checked(reply)?;
            }
            _ => {}
        }
        self.select(login.db)
    }

    fn select(&mut self, db: u32) -> Result<(), ToolError> {
        if db != 0 {
            reply::checked(self.call(&["SELECT", &db.to_string()])?)?;
        }
        Ok(())
    }

    pub(crate) fn endpoint(&self) -> &Endpoint {
        &self.endpoint
    }

    /// Sends a request and returns its reply, including error replies.
    pub(crate) fn call<W: AsRef<[u8]>>(&mut self, args: &[W]) -> Result<Value, ToolError> {
        self.send(args)?;
        self.next()
    }

    /// Runs a space-separated command and fails on an error reply.
    pub(crate) fn ask(&mut self, line: &str) -> Result<Value, ToolError> {
        let args: Vec<&str> = line.split(' ').collect();
        match self.call(&args)? {
            Value::Error(text) if Code::of(&text) == Code::NoAuth => {
                Err(ToolError::Refused(format!(
                    "{} requires a password ({text}); {HOW_TO_LOG_IN}",
                    self.endpoint
                )))
            }
            Value::Error(text) => Err(ToolError::Refused(format!(
                "{line} failed on {}: {text}",
                self.endpoint
            ))),
            reply => Ok(reply),
        }
    }

    pub(crate) fn send<W: AsRef<[u8]>>(&mut self, args: &[W]) -> Result<(), ToolError> {
        self.connection
            .send(args)
            .map_err(|error| self.failed(&error))
    }

    /// Sends `count` encoded requests and returns their replies.
    ///
    /// Nothing is read until all are sent, so either the replies, or the requests after the first,
    /// must fit in the socket buffers.
    pub(crate) fn pipeline(
        &mut self,
        requests: &[u8],
        count: usize,
    ) -> Result<Vec<Value>, ToolError> {
        self.connection
            .send_raw(requests)
            .map_err(|error| self.failed(&error))?;
        std::iter::repeat_with(|| self.next())
            .filter(|reply| !matches!(reply, Ok(Value::Push(_))))
            .take(count)
            .collect()
    }

    /// Reads the next reply or push message.
    pub(crate) fn next(&mut self) -> Result<Value, ToolError> {
        let began = Instant::now();
        loop {
            match self.connection.receive() {
                Err(Error::Timeout) if self.wait_policy.is_interrupted() => {
                    return Err(ToolError::Interrupted);
                }
                Err(Error::Timeout)
                    if self
                        .wait_policy
                        .timeout
                        .is_none_or(|timeout| began.elapsed() <= timeout) => {}
                result => return result.map_err(|error| self.failed(&error)),
            }
        }
    }

    /// Whether the server has closed the connection since the last reply.
    pub(crate) fn is_closed(&mut self) -> bool {
        self.connection.is_closed()
    }

    fn failed(&self, error: &Error) -> ToolError {
        let endpoint = &self.endpoint;
        match error {
            Error::ReplyTooLarge(_) => ToolError::Refused(error.to_string()),
            Error::Closed => ToolError::Unreachable(format!("{endpoint} closed the connection")),
            Error::TlsRequired => {
                ToolError::Unreachable(format!("{endpoint} requires TLS; use --tls"))
            }
            Error::Io(_) => {
                ToolError::Unreachable(format!("connection to {endpoint} lost: {error}"))
            }
            _ => ToolError::Unreachable(format!("{endpoint}: {error}")),
        }
    }
}
