//! Sends the keys of a `MIGRATE` command to the target server, on a background thread.

mod dialect;

use super::pool::Idle;
use super::restore::Restore;
use client::{Connection, Connector, Endpoint, Error, TlsConfig};
use shards::number::Digits;
use std::io::ErrorKind;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use wire::{Value, put_request};
use zeroize::Zeroizing;

/// The target only sends short replies.
const REPLY_BYTES_MAX: usize = 64 * 1024;
// The steps of a transfer, as Redis words them.
const CONNECTING: &str = "connecting to the client";
const WRITING: &str = "writing to target instance";
const READING: &str = "reading to target instance";

/// The server, as a sender thread sees it.
pub(crate) trait Server: Send + Sync + 'static {
    fn pool(&self) -> &Idle;
}

/// The destination of a migration.
pub(crate) struct Target {
    pub(crate) host: String,
    pub(crate) port: u16,
    pub(crate) db: u64,
    pub(crate) tls: Option<TlsConfig>,
    /// Applies separately to connecting and to each read and write.
    pub(crate) timeout: Duration,
    /// The arguments of `AUTH`.
    pub(crate) login: Vec<Zeroizing<Vec<u8>>>,
    /// `STRIP`: it gets items as plain strings.
    pub(crate) strips_items: bool,
}

impl std::fmt::Debug for Target {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}:{} {}", self.host, self.port, self.db)
    }
}

/// The target's error for each key (`None` if it was stored), or an encoded `IOERR` reply if the
/// result is unknown.
pub(super) type Outcome = Result<Vec<Option<String>>, String>;

/// Starts a thread that sends the keys, and stores the outcome.
pub(super) fn send(
    server: Arc<impl Server>,
    target: Arc<Target>,
    mut keys: Vec<Restore>,
) -> Arc<OnceLock<Outcome>> {
    let outcome = Arc::new(OnceLock::new());
    let result = outcome.clone();
    let work = move || drop(result.set(transfer(server.pool(), &target, &mut keys)));
    if base::spawn_helper("migrate", work).is_err() {
        let _ = outcome.set(Err(
            "-IOERR cannot start a thread for MIGRATE\r\n".to_owned()
        ));
    }
    outcome
}

fn transfer(pool: &Idle, target: &Target, keys: &mut [Restore]) -> Outcome {
    let mut connection = match reuse(pool, target) {
        Some(connection) => connection,
        None => connect(target).map_err(|error| match &error {
            // Redis only notices a refused connection when it writes, and client test suites expect
            // that text.
            Error::Io(cause) if cause.kind() == ErrorKind::ConnectionRefused => {
                io_error(WRITING, &error)
            }
            _ => io_error(CONNECTING, &error),
        })?,
    };
    let mut preamble = Zeroizing::new(Vec::new());
    if !target.login.is_empty() {
        let args: Vec<&[u8]> = std::iter::once(&b"AUTH"[..])
            .chain(target.login.iter().map(|arg| &arg[..]))
            .collect();
        put_request(&mut preamble, &args);
    }
    let has_use_counts = match keys.iter().find(|key| key.usage.use_count().is_some()) {
        Some(key) => {
            let [reply] = ask(
                &mut connection,
                &preamble,
                [&upstream::use_count_probe(&key.key)],
            )?;
            matches!(reply, Value::Error(text) if text == wire::error::NEGATIVE_TTL)
        }
        None => false,
    };
    let mut requests = Vec::new();
    for key in keys.iter_mut() {
        if target.strips_items {
            key.strip_item();
        }
        key.put(has_use_counts, &mut requests);
    }
    let mut adapted = None;
    if dialect::needs_dialect(&requests) {
        let probe = dialect::PRODUCERS_PROBE.map(str::as_bytes);
        let [hello, probe] = ask(&mut connection, &preamble, [&[b"HELLO"], &probe])?;
        adapted = dialect::adapt(&requests, &hello, &probe);
    }
    let requests = adapted.as_deref().unwrap_or(&requests);
    put_request(
        &mut preamble,
        &[b"SELECT", Digits::of_u64(target.db).as_bytes()],
    );
    connection
        .send_raw(&preamble)
        .and_then(|()| connection.send_raw(requests))
        .map_err(|error| io_error(WRITING, &error))?;
    let mut next_error = || match connection.reply() {
        Ok(_) => Ok(None),
        Err(Error::Server(text)) => Ok(Some(text)),
        Err(error) => Err(io_error(READING, &error)),
    };
    let mut preamble_error = None;
    for _ in 0..1 + usize::from(!target.login.is_empty()) {
        preamble_error = preamble_error.or(next_error()?);
    }
    // A failed AUTH or SELECT fails every key.
    let errors = keys
        .iter()
        .map(|key| {
            Ok(preamble_error
                .clone()
                .or(next_error()?.map(|error| key.explain(error))))
        })
        .collect::<Outcome>()?;
    if preamble_error.is_none()
        && let Some(stream) = connection.into_stream()
    {
        pool.keep(target, stream);
    }
    Ok(errors)
}

/// Logs in with the encoded `AUTH`, if any, and returns the replies to `requests`. A failed login
/// is reported later, when it is sent again with the keys.
fn ask<const N: usize>(
    connection: &mut Connection,
    login: &[u8],
    requests: [&[&[u8]]; N],
) -> Result<[Value; N], String> {
    let mut encoded = Vec::new();
    requests
        .iter()
        .for_each(|args| put_request(&mut encoded, args));
    connection
        .send_raw(login)
        .and_then(|()| connection.send_raw(&encoded))
        .map_err(|error| io_error(WRITING, &error))?;
    let mut receive = || {
        connection
            .receive()
            .map_err(|error| io_error(READING, &error))
    };
    if !login.is_empty() {
        receive()?;
    }
    let replies = (0..N).map(|_| receive()).collect::<Result<Vec<_>, _>>()?;
    Ok(replies
        .try_into()
        .expect("one reply was read for each request"))
}

/// Takes a pooled connection and checks it with `PING`: a failure after keys were sent would leave
/// their location unknown.
fn reuse(pool: &Idle, target: &Target) -> Option<Connection> {
    let stream = pool.take(target)?;
    stream.set_timeout(target.timeout).ok()?;
    let mut connection = Connection::with_reply_limit(stream, REPLY_BYTES_MAX);
    matches!(connection.call(&["PING"]), Ok(Value::Status(text)) if text == "PONG")
        .then_some(connection)
}

fn connect(target: &Target) -> Result<Connection, Error> {
    let endpoint = Endpoint::Tcp {
        host: target.host.clone(),
        port: target.port,
    };
    let stream = Connector::new(target.timeout, target.tls.as_ref()).connect(&endpoint)?;
    Ok(Connection::with_reply_limit(stream, REPLY_BYTES_MAX))
}

/// Encodes Redis's error reply for a failed step, adding the cause if it concerns TLS.
fn io_error(step: &str, error: &Error) -> String {
    let cause = match error {
        Error::Tls(_) | Error::NoHandshake => format!(" ({error})").replace(['\r', '\n'], " "),
        Error::TlsRequired => format!(" ({error}; set tls-cluster to yes)"),
        _ => String::new(),
    };
    format!("-IOERR error or timeout {step}{cause}\r\n")
}
