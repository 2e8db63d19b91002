//! The connection pool and the retry policy. Each request has a connection to itself, so any
//! request may block.

use std::hash::{BuildHasher, RandomState};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use redis::{Arg, Cmd, FromRedisValue, Value};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, sleep, timeout};
use tokio_rustls::TlsConnector;
use wire::{Code, Redirect};

use crate::connection::Connection;
use crate::error::{bad_reply, disconnected};
use crate::nodes::{Address, Node, NodeOrder};
use crate::routes::{Routes, Store};
use crate::{Error, Options, Result, Signal};

/// Long polls last this long, which bounds the time to notice a stop request or a silent node.
pub(crate) const POLL_MS: u64 = 1000;
/// Limits both the idle connections and the concurrent calls.
const CONNECTIONS_MAX: usize = 64;
const BACKOFF_MAX: Duration = Duration::from_millis(400);

pub(crate) struct Transport {
    nodes: Vec<Node>,
    tls: Option<TlsConnector>,
    timeout: Duration,
    retry: Duration,
    admission: Semaphore,
    wait_admission: Semaphore,
    state: Mutex<State>,
}

struct State {
    order: NodeOrder,
    routes: Routes,
    /// Connections of the current generation, each with the address from a redirect, or `None` for
    /// a configured node.
    idle: Vec<(Option<Address>, Connection)>,
}

/// Where one attempt goes.
struct Target {
    node: usize,
    generation: u64,
    owner: Option<Address>,
}

impl Transport {
    pub(crate) fn new(urls: &str, options: Options) -> Result<Transport> {
        let nodes: Vec<Node> = urls.split(',').map(Node::parse).collect::<Result<_>>()?;
        if nodes
            .iter()
            .any(|node| node.login.db() != nodes[0].login.db())
        {
            return Err(Error::new(
                "INVALID",
                "expected the same namespace in all URLs",
            ));
        }
        let tls = nodes
            .iter()
            .any(|node| node.tls)
            .then(|| options.tls.connector())
            .transpose()?;
        let state = Mutex::new(State {
            order: NodeOrder::new(&nodes),
            routes: Routes::default(),
            idle: Vec::new(),
        });
        Ok(Transport {
            nodes,
            tls,
            timeout: options.timeout,
            retry: options.retry,
            admission: Semaphore::new(CONNECTIONS_MAX),
            wait_admission: Semaphore::new(CONNECTIONS_MAX),
            state,
        })
    }

    /// May wait behind other calls, so that a burst does not open a connection for each.
    pub(crate) async fn call<T: FromRedisValue>(
        &self,
        command: &Cmd,
        idempotent: bool,
    ) -> Result<T> {
        let _permit = self
            .admission
            .acquire()
            .await
            .expect("the semaphore is never closed");
        self.request(command, idempotent, None).await
    }

    /// Waits for a cache fill have their own limit, so that they cannot delay the call that ends
    /// them.
    pub(crate) async fn admit_wait(&self) -> SemaphorePermit<'_> {
        self.wait_admission
            .acquire()
            .await
            .expect("the semaphore is never closed")
    }

    /// Repeats a request through an outage of any length, unless `stop` is set.
    pub(crate) async fn poll<T: FromRedisValue>(
        &self,
        command: &Cmd,
        stop: Option<&Signal>,
    ) -> Result<T> {
        loop {
            match self.request(command, true, stop).await {
                Err(error) if error.is_outage() && !stop.is_some_and(Signal::is_set) => {
                    log::warn!("retrying: {error}")
                }
                result => return result,
            }
        }
    }

    /// Runs at once, for long polls and renewals. `stop` ends the retries, but not an attempt in
    /// progress.
    pub(crate) async fn request<T: FromRedisValue>(
        &self,
        command: &Cmd,
        idempotent: bool,
        stop: Option<&Signal>,
    ) -> Result<T> {
        let started = Instant::now();
        let store = Store::of(command);
        let mut backoff = Duration::from_millis(5);
        let mut uncertain = false;
        loop {
            let (target, idle) = self.pick(&store);
            let error = match self.connect(&target, idle).await {
                Err(error) if is_retryable(&error) => error,
                Err(error) => return Err(error),
                Ok(mut connection) => match self.send(&mut connection, command).await {
                    Err(error) if is_retryable(&error) => {
                        uncertain |= error.is_interruption();
                        error
                    }
                    reply => {
                        self.release(target, connection);
                        return T::from_redis_value(reply?).map_err(bad_reply);
                    }
                },
            };
            self.reroute(&store, &target, &error);
            if (uncertain && !idempotent)
                || started.elapsed() >= self.retry
                || stop.is_some_and(Signal::is_set)
            {
                return Err(Error::new(
                    if uncertain { "UNKNOWN" } else { "UNAVAILABLE" },
                    format!("{}: {error}", name(command)),
                ));
            }
            sleep(backoff * (50 + (random() % 50) as u32) / 100).await;
            backoff = BACKOFF_MAX.min(backoff * 2);
        }
    }

    fn pick(&self, store: &Store) -> (Target, Option<Connection>) {
        let mut state = self.state();
        let owner = state.routes.owner(store);
        state.idle.retain(|(_, connection)| connection.is_open());
        let idle = state
            .idle
            .iter()
            .rposition(|(address, _)| *address == owner)
            .map(|index| state.idle.remove(index).1);
        (
            Target {
                node: state.order.current,
                generation: state.order.generation,
                owner,
            },
            idle,
        )
    }

    async fn connect(&self, target: &Target, idle: Option<Connection>) -> Result<Connection> {
        if let Some(connection) = idle {
            return Ok(connection);
        }
        let node = &self.nodes[target.node];
        let open = Connection::open(
            target.owner.as_ref().unwrap_or(&node.address),
            self.tls.as_ref().filter(|_| node.tls),
            &node.login,
        );
        timeout(self.timeout, open)
            .await
            .map_err(|_| disconnected("timed out while connecting"))?
    }

    async fn send(&self, connection: &mut Connection, command: &Cmd) -> Result<Value> {
        let limit = self.timeout.saturating_add(Duration::from_millis(POLL_MS));
        timeout(limit, connection.send(command))
            .await
            .map_err(|_| disconnected(format!("no reply within {limit:?}")))?
    }

    fn release(&self, target: Target, connection: Connection) {
        let mut state = self.state();
        state.order.succeeded(target.generation);
        if target.generation == state.order.generation {
            if state.idle.len() == CONNECTIONS_MAX {
                state.idle.remove(0);
            }
            state.idle.push((target.owner, connection));
        }
    }

    fn reroute(&self, store: &Store, target: &Target, error: &Error) {
        let mut state = self.state();
        state.routes.forget(store);
        if error.is(Code::Moved) {
            if let Some(redirect) = Redirect::parse(&error.to_string()) {
                state.routes.learn(store, &redirect);
            }
        } else if target.owner.is_none() && state.order.failed(target.generation) {
            state.idle.clear();
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state
            .lock()
            .expect("no code panics while it holds the lock")
    }
}

fn is_retryable(error: &Error) -> bool {
    error.is_rejection() || error.is_interruption()
}

fn name(command: &Cmd) -> String {
    if let Some(Arg::Simple(name)) = command.args_iter().next() {
        String::from_utf8_lossy(name).into_owned()
    } else {
        String::new()
    }
}

/// The standard library seeds each `RandomState` differently, from the operating system's
/// generator.
pub(crate) fn random() -> u64 {
    RandomState::new().hash_one(())
}

pub(crate) fn millis(duration: Duration) -> u64 {
    duration.as_millis().try_into().unwrap_or(u64::MAX)
}

/// A command option, which is left out if it has no value.
pub(crate) fn option<T>(name: &'static str, value: Option<T>) -> Option<(&'static str, T)> {
    value.map(|value| (name, value))
}

/// Splits a wait (`None`: unlimited) into `BLOCK` arguments, at least one. None of them is 0, which
/// would block forever.
pub(crate) fn poll_intervals(wait: Option<Duration>) -> impl Iterator<Item = u64> {
    let started = Instant::now();
    let remaining = move || {
        wait.map_or(POLL_MS, |wait| {
            millis(wait.saturating_sub(started.elapsed())).min(POLL_MS)
        })
    };
    std::iter::once(remaining().max(1))
        .chain(std::iter::repeat_with(remaining).take_while(|block_ms| *block_ms > 0))
}
