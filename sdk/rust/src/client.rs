//! The entry point.

use std::sync::Arc;
use std::time::Duration;

use redis::{Cmd, FromRedisValue};

use crate::transport::Transport;
use crate::{Cache, Keys, Lease, Lock, Machines, Queue, Result, Tls};

/// A client's settings.
#[derive(Clone, Debug)]
pub struct Options {
    /// Limits one attempt. Default: 3 seconds.
    pub timeout: Duration,
    /// Limits the search for a leader. Default: 30 seconds.
    pub retry: Duration,
    /// Applies to `rediss://` URLs.
    pub tls: Tls,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            timeout: Duration::from_secs(3),
            retry: Duration::from_secs(30),
            tls: Tls::default(),
        }
    }
}

/// A client that connects on first use. Clones share its connections.
#[derive(Clone)]
pub struct Client {
    transport: Arc<Transport>,
}

impl Client {
    /// `urls` lists every voter as `redis[s]://[user:password@]host:port[/namespace][?priority=N]`,
    /// separated by commas.
    pub fn new(urls: &str) -> Result<Client> {
        Client::with_options(urls, Options::default())
    }

    /// Like [`Client::new`], with other settings.
    pub fn with_options(urls: &str, options: Options) -> Result<Client> {
        Ok(Client {
            transport: Arc::new(Transport::new(urls, options)?),
        })
    }

    /// The namespace's cached values.
    pub fn cache(&self) -> Cache {
        Cache {
            transport: self.transport.clone(),
        }
    }

    /// The namespace's versioned keys.
    pub fn keys(&self) -> Keys {
        Keys {
            transport: self.transport.clone(),
        }
    }

    /// The namespace's state machines.
    pub fn machines(&self) -> Machines {
        Machines {
            transport: self.transport.clone(),
        }
    }

    /// A job queue. Its first job creates it.
    pub fn queue(&self, name: &str) -> Queue {
        Queue {
            transport: self.transport.clone(),
            name: name.to_owned(),
        }
    }

    /// Grants a lease, and renews it until it is closed or dropped.
    pub async fn lease(&self, ttl: Duration) -> Result<Lease> {
        Lease::grant(self.transport.clone(), ttl).await
    }

    /// Waits for a lock, in arrival order. Fails with `HELD` after `wait` (`None`: no limit).
    pub async fn lock(&self, name: &str, ttl: Duration, wait: Option<Duration>) -> Result<Lock> {
        Lock::acquire(self.lease(ttl).await?, name, wait).await
    }

    /// Runs a command on the leader. It must not change the connection's state, as `SELECT` and
    /// `MULTI` do. Only an `idempotent` command is repeated after its reply is lost.
    pub async fn call<T: FromRedisValue>(&self, command: &Cmd, idempotent: bool) -> Result<T> {
        self.transport.call(command, idempotent).await
    }
}
