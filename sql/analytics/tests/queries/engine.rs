//! Serves the engine's real stores and SQL service over RESP, on an abstract Unix socket.
//!
//! It stands for a standalone server with one core, no WAL and one user, who is a superuser. Its
//! clock stands still, so that no lease or snapshot expires on a slow machine.

use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ring::hmac;
use sql_storage::Config;
use sqlstore::SERVICE;
use store::testing::Harness;
use store::{Attempt, Command, Error, Outcome, Stores, Value, array};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};
use wire::{Limits, Parsed, Proto, Reply};

const NOW_MS: u64 = Harness::START_MS;
const CORE: u64 = 0;

pub(crate) struct Engine {
    socket: String,
    secret: String,
    stores: Mutex<Stores>,
    /// The last [`Stores::version`]. Blocked commands run again when it changes.
    version: watch::Sender<u64>,
    /// How many lock requests are blocked.
    lock_waiters: watch::Sender<usize>,
    /// The two-phase commits that were decided since the last [`Engine::take_decisions`].
    decisions: AtomicUsize,
}

impl Engine {
    pub(crate) fn start() -> Arc<Engine> {
        let engine = Arc::new(Engine {
            socket: format!("corewheel-query-test-{}", uuid::Uuid::new_v4()),
            secret: uuid::Uuid::new_v4().to_string(),
            stores: Mutex::new(Stores::new(&[SERVICE])),
            version: watch::Sender::new(0),
            lock_waiters: watch::Sender::new(0),
            decisions: AtomicUsize::new(0),
        });
        // A client asks the first socket for a store's core, and then connects to that core's.
        for suffix in [String::new(), format!(".{CORE}")] {
            let listener = UnixListener::bind(format!("\0{}{suffix}", engine.socket)).unwrap();
            let engine = engine.clone();
            tokio::spawn(async move {
                while let Ok((stream, _)) = listener.accept().await {
                    tokio::spawn(engine.clone().serve(stream));
                }
            });
        }
        engine
    }

    pub(crate) fn config(&self) -> Config {
        Config {
            socket: self.socket.clone(),
            secret: self.secret.clone(),
            is_replica_set: false,
        }
    }

    pub(crate) async fn wait_for_lock_waiters(&self, count: usize) {
        let mut waiters = self.lock_waiters.subscribe();
        waiters.wait_for(|now| *now >= count).await.unwrap();
    }

    pub(crate) fn take_decisions(&self) -> usize {
        self.decisions.swap(0, Ordering::Relaxed)
    }

    /// Answers requests in order, until the client disconnects.
    async fn serve(self: Arc<Self>, mut stream: UnixStream) -> io::Result<()> {
        let mut input = Vec::new();
        loop {
            let mut spans = Vec::new();
            let request_bytes = match wire::parse(&input, &Limits::OPEN, &mut spans) {
                Parsed::Request { bytes } => bytes,
                Parsed::Incomplete if stream.read_buf(&mut input).await? == 0 => return Ok(()),
                Parsed::Incomplete => continue,
                other => panic!("unexpected request: {other:?}"),
            };
            let args: Vec<&[u8]> = wire::Args::new(&input, &spans).iter_from(0).collect();
            let result = if args[0] == b"GATEWAY" {
                self.answer_gateway(&args[1..])
            } else {
                self.run_until_unblocked(&args, &mut stream).await?
            };

            let mut output = Vec::new();
            let mut reply = Reply::new(&mut output, Proto::Resp2);
            match result {
                Ok(value) => write_value(&value, &mut reply),
                Err(error) => reply.error(&error.to_string()),
            }
            stream.write_all(&output).await?;
            input.drain(..request_bytes);
        }
    }

    /// The requests that the server answers in `engine/src/commands/sql.rs`.
    fn answer_gateway(&self, args: &[&[u8]]) -> store::Result<Value> {
        let is_superuser = true;
        let can_write = true;
        let generation = 0;
        let group_number = 0;
        Ok(match args {
            [b"OPEN", secret] if *secret == self.secret.as_bytes() => "ME".into(),
            [b"SQL", b"ATTACH", _] => CORE.into(),
            [b"SQL", b"SNAPSHOTSONLY"] => false.into(),
            [b"SQL", b"LOCATE", _] => array!["main", CORE, group_number, self.worker_token()],
            [b"SQL", b"GENERATION", _] => generation.into(),
            [b"SQL", b"USERS", b"GENERATIONS"] => {
                let user = array!["default", is_superuser, can_write];
                array![array![user, generation]]
            }
            _ => return Err(Error::syntax("the query tests lack this GATEWAY request")),
        })
    }

    fn worker_token(&self) -> String {
        let key = hmac::Key::new(hmac::HMAC_SHA256, self.secret.as_bytes());
        let tag = hmac::sign(&key, b"worker");
        tag.as_ref()
            .iter()
            .map(|byte| format!("{byte:02x}"))
            .collect()
    }

    /// Fails if the client disconnects while the command is blocked.
    async fn run_until_unblocked(
        &self,
        args: &[&[u8]],
        stream: &mut UnixStream,
    ) -> io::Result<store::Result<Value>> {
        let command = SERVICE
            .commands
            .iter()
            .find(|command| args[0].eq_ignore_ascii_case(command.name.as_bytes()))
            .expect("the service has the command");
        let lock_requests = usize::from(command.name == "sql.lock");
        let arrived = Instant::now();
        let mut version = self.version.subscribe();
        let mut attempt = Attempt {
            can_wait: true,
            ..Attempt::default()
        };
        loop {
            let wait = match self.execute(command, &args[1..], &attempt) {
                Ok(Outcome::Wait(_, wait)) => wait,
                Ok(Outcome::Reply(value)) => return Ok(Ok(value)),
                Err(error) => return Ok(Err(error)),
            };
            let deadline = arrived + Duration::from_millis(wait.timeout_ms);
            self.lock_waiters.send_modify(|now| *now += lock_requests);
            tokio::select! {
                _ = version.changed() => {}
                () = sleep_until(deadline) => attempt.can_wait = false,
                // A blocking command has its connection to itself, so this is the end of the input.
                _ = stream.read_u8() => attempt.is_cancelled = true,
            }
            self.lock_waiters.send_modify(|now| *now -= lock_requests);
            if attempt.is_cancelled {
                _ = self.execute(command, &args[1..], &attempt);
                return Err(io::ErrorKind::ConnectionAborted.into());
            }
        }
    }

    fn execute(
        &self,
        command: &Command,
        args: &[&[u8]],
        attempt: &Attempt,
    ) -> store::Result<Outcome> {
        let mut stores = self.stores.lock().unwrap();
        let outcome = stores.execute(&SERVICE, command, 0, args, NOW_MS, attempt);
        // This applies large commits.
        while stores.due().is_some_and(|due| due <= NOW_MS) {
            stores.maintain(NOW_MS);
        }
        if stores.version() != *self.version.borrow() {
            self.version.send_replace(stores.version());
        }
        if command.name == "sql.prepare" && args.contains(&&b"DECIDE"[..]) && outcome.is_ok() {
            self.decisions.fetch_add(1, Ordering::Relaxed);
        }
        outcome
    }
}

fn write_value(value: &Value, reply: &mut Reply<'_>) {
    match value {
        Value::Null => reply.null(),
        Value::Ok => reply.ok(),
        Value::Integer(number) => reply.integer(*number),
        Value::Bytes(bytes) => reply.bulk(bytes),
        Value::Array(items) => {
            reply.array(items.len());
            for item in items {
                write_value(item, reply);
            }
        }
        Value::Map(_) => unreachable!("the SQL service returns no maps"),
    }
}
