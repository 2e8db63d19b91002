//! A typed client of the versioned store, shared by the etcd API and the REST routes.
//!
//! Calls ride out a failover: until the caller's deadline, a command is retried if it is idempotent
//! or is known not to have run.

mod command;
mod fanout;
mod key_range;
mod paging;
pub mod pb;
mod reply;
mod watch;

pub(crate) use command::Command;
pub(crate) use key_range::KeyRange;
pub(crate) use reply::FromReply;
pub(crate) use watch::{Watcher, compacted_revision};

use crate::caller::Caller;
use crate::pool::{Pool, PoolError, TIMEOUT};
use crate::{answer, forward};
use bytes::Bytes;
use reply::RangePage;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use wire::{Code, Value};

const RETRY_DELAY: Duration = Duration::from_millis(50);

/// The stores of all namespaces.
pub(crate) struct Stores {
    pool: Pool,
    feeds: watch::Feeds,
}

/// One client's view of its namespace's store.
#[derive(Clone)]
pub(crate) struct Store {
    stores: Arc<Stores>,
    caller: Caller,
}

/// Revisions and size of a store.
#[derive(serde::Serialize, utoipa::ToSchema)]
pub(crate) struct StoreStatus {
    /// Current revision.
    pub(crate) revision: i64,
    /// History before this revision has been discarded.
    compacted: i64,
    /// Number of keys.
    keys: i64,
    /// Number of leases.
    leases: i64,
    /// Memory in use.
    pub(crate) bytes: i64,
}

/// Part of a range.
pub(crate) struct Page {
    /// The revision that was read.
    pub(crate) revision: i64,
    pub(crate) entries: Vec<pb::KeyValue>,
    /// The key at which the next page starts.
    pub(crate) next: Option<Bytes>,
}

/// Ownership of a lock or an election.
pub(crate) struct Ownership {
    pub(crate) revision: i64,
    pub(crate) key: Bytes,
    pub(crate) token: i64,
}

impl Stores {
    /// `pool` should lead to the core that owns the stores.
    pub(crate) fn new(pool: Pool) -> Arc<Stores> {
        Arc::new(Stores {
            feeds: watch::Feeds::new(&pool),
            pool,
        })
    }

    pub(crate) fn open(self: &Arc<Self>, caller: Caller) -> Store {
        Store {
            stores: self.clone(),
            caller,
        }
    }
}

impl Store {
    /// The same view with a new deadline, for the next step of a stream.
    pub(crate) fn renewed(&self) -> Store {
        self.stores.open(self.caller.renewed(TIMEOUT))
    }

    pub(crate) fn namespace(&self) -> &str {
        &self.caller.namespace
    }

    /// Runs a command that must not run twice.
    pub(crate) async fn call<T: FromReply>(&self, command: Command) -> Result<T, PoolError> {
        T::from_reply(self.send(command, false).await?)
    }

    /// Runs a command that is safe to repeat.
    pub(crate) async fn call_idempotent<T: FromReply>(
        &self,
        command: Command,
    ) -> Result<T, PoolError> {
        T::from_reply(self.send(command, true).await?)
    }

    /// Runs several commands in one round trip, without retrying.
    pub(crate) async fn pipeline<T: FromReply>(
        &self,
        commands: Vec<Command>,
    ) -> Result<Vec<T>, PoolError> {
        let commands: Vec<_> = commands.into_iter().map(|command| command.0).collect();
        let replies = self
            .stores
            .pool
            .ask_all(&self.caller, &commands)
            .await?
            .into_iter();
        replies
            .map(|reply| {
                if let Value::Error(why) = reply {
                    Err(PoolError::Refused(why))
                } else {
                    T::from_reply(reply)
                }
            })
            .collect()
    }

    /// Runs commands that are safe to repeat in one round trip, and returns each one's result.
    pub(crate) async fn pipeline_idempotent<T: FromReply>(
        &self,
        commands: Vec<Command>,
    ) -> Result<Vec<Result<T, PoolError>>, PoolError> {
        let commands: Vec<_> = commands.into_iter().map(|command| command.0).collect();
        loop {
            let replies = self.stores.pool.ask_all(&self.caller, &commands).await;
            // Leadership can end in the middle of the pipeline.
            let results = if forward::is_from_follower(&replies) {
                Err(PoolError::Away)
            } else {
                replies
            };
            let results = results.and_then(|replies| {
                let results = replies.into_iter().map(|reply| match reply {
                    Value::Error(why) => Err(PoolError::Refused(why)),
                    reply => T::from_reply(reply),
                });
                results
                    .map(|result| match result {
                        Err(error) if error.is_transient() => Err(error),
                        result => Ok(result),
                    })
                    .collect()
            });
            match results {
                Err(error) if self.may_retry(&error) => sleep(RETRY_DELAY).await,
                results => return results,
            }
        }
    }

    async fn send(&self, command: Command, is_idempotent: bool) -> Result<Value, PoolError> {
        match self.retry(&command, is_idempotent).await {
            Err(error) => Box::pin(self.read_large_revision(&command, error)).await,
            reply => reply,
        }
    }

    async fn retry(&self, command: &Command, is_idempotent: bool) -> Result<Value, PoolError> {
        loop {
            match self.stores.pool.ask(&self.caller, &command.0).await {
                Err(error @ (PoolError::Lost | PoolError::Late)) if !is_idempotent => {
                    return Err(error);
                }
                // Each attempt checks a further part of a large comparison.
                Err(error)
                    if error.server_code() == Code::Incomplete
                        && Instant::now() < self.caller.until => {}
                Err(error) if self.may_retry(&error) => sleep(RETRY_DELAY).await,
                result => return result,
            }
        }
    }

    fn may_retry(&self, error: &PoolError) -> bool {
        error.is_transient() && Instant::now() + RETRY_DELAY < self.caller.until
    }

    /// Runs an idempotent command that blocks for up to `wait`. Fails if the server stays
    /// unavailable for the request timeout.
    async fn block<T: FromReply>(&self, command: Command, wait: Duration) -> Result<T, PoolError> {
        let until = Instant::now() + wait;
        loop {
            let remaining = until.saturating_duration_since(Instant::now());
            let command = command
                .clone()
                .option("BLOCK", Some(remaining.as_millis() as i64 + 1));
            match self
                .stores
                .pool
                .ask_blocking(&self.caller.renewed(remaining + TIMEOUT), &command.0)
                .await
            {
                Err(error) if error.is_transient() && error != PoolError::Busy => {
                    sleep(RETRY_DELAY).await;
                    if let Err(error) = self.renewed().status().await
                        && error.is_transient()
                    {
                        return Err(error);
                    }
                }
                Err(error) => {
                    return T::from_reply(
                        Box::pin(self.read_large_revision(&command, error)).await?,
                    );
                }
                Ok(reply) => return T::from_reply(reply),
            }
        }
    }

    pub(crate) async fn status(&self) -> Result<StoreStatus, PoolError> {
        let fields = answer::pairs(self.call_idempotent(Command::new("KV.STATUS")).await?)?;
        let field = |name| {
            answer::integer(
                fields
                    .iter()
                    .find(|field| field.0 == name)
                    .ok_or(PoolError::Odd)?
                    .1
                    .clone(),
            )
        };
        Ok(StoreStatus {
            revision: field("revision")?,
            compacted: field("compacted")?,
            keys: field("keys")?,
            leases: field("leases")?,
            bytes: field("bytes")?,
        })
    }

    /// Reads one bounded page of a range in key order.
    pub(crate) async fn page(&self, request: &pb::RangeRequest) -> Result<Page, PoolError> {
        let RangePage { response, cursor } = self
            .call_idempotent(Command::new("KV.RANGE").range(request, false))
            .await?;
        let after_last = response
            .kvs
            .last()
            .filter(|_| response.more)
            .map(|last| [&last.key[..], b"\0"].concat().into());
        let revision = if request.revision > 0 {
            request.revision
        } else {
            pb::revision(response.header)
        };
        Ok(Page {
            revision,
            entries: response.kvs,
            next: after_last.or(cursor),
        })
    }

    pub(crate) async fn put(&self, request: pb::PutRequest) -> Result<pb::PutResponse, PoolError> {
        self.call(Command::new("KV.PUT").put(&request)).await
    }

    pub(crate) async fn compact(
        &self,
        request: pb::CompactionRequest,
    ) -> Result<pb::CompactionResponse, PoolError> {
        Ok(pb::CompactionResponse {
            header: pb::header(
                self.call(Command::new("KV.COMPACT").number(request.revision))
                    .await?,
            ),
        })
    }

    /// Acquires a lock or, with a `value`, wins an election. Returns `None` if that takes longer
    /// than `wait`.
    pub(crate) async fn acquire(
        &self,
        name: Bytes,
        lease: i64,
        value: Option<Bytes>,
        wait: Duration,
    ) -> Result<Option<Ownership>, PoolError> {
        let command = match value {
            Some(value) => Command::new("ELECTION.CAMPAIGN")
                .arg(name)
                .number(lease)
                .arg(value),
            None => Command::new("LOCK.ACQUIRE").arg(name).number(lease),
        };
        let reply: Option<_> = if wait.is_zero() {
            self.call_idempotent(command).await?
        } else {
            self.block(command, wait).await?
        };
        Ok(reply.map(|(revision, key, token)| Ownership {
            revision,
            key,
            token,
        }))
    }

    /// The current revision, and the entry of an election's leader or a lock's holder.
    pub(crate) async fn leader(
        &self,
        name: Bytes,
    ) -> Result<(i64, Option<pb::KeyValue>), PoolError> {
        self.call_idempotent(Command::new("ELECTION.LEADER").arg(name))
            .await
    }
}
