//! Calls to the stores of one namespace, on behalf of one client.

use super::Result;
use super::request::Request;
use crate::answer;
use crate::caller::Caller;
use crate::machines::Command;
use crate::pool::{Pool, PoolError, TIMEOUT};
use crate::tenants::Resource;
use futures_util::future::select_all;
use serde::de::DeserializeOwned;
use serde_json::Value as Json;
use shards::share::Tenant;
use std::ops::Range;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout_at};
use wire::{Code, Value};

/// The pause at the namespace's rate limit, which delays RESP clients instead of refusing them.
const THROTTLE_DELAY: Duration = Duration::from_millis(10);

pub(super) struct Stores {
    pub(super) pool: Pool,
    pub(super) caller: Caller,
    pub(super) tenant: Tenant,
    pub(super) requests: Resource,
    /// Zero while the namespace uses the root store.
    pub(super) count: usize,
}

impl Stores {
    /// Gives the namespace stores of its own, unless its root store is in use.
    pub(super) async fn claim(&mut self, request: &Request) -> Result<()> {
        let claimed: Json = parse(&self.ask_one(request.to("root")).await?)?;
        if claimed["stores"] != 0 {
            let record = |_| {
                vec![
                    "GATEWAY".to_owned(),
                    "STORES".to_owned(),
                    claimed["stores"].to_string(),
                ]
            };
            let [Value::Integer(count)] = self.ask(0..1, record).await?[..] else {
                return Err(PoolError::Odd);
            };
            self.count = count as usize;
        }
        Ok(())
    }

    /// How many items to request from each store for a merged page of `limit`: its share, and a
    /// margin for an uneven spread.
    pub(super) fn page_limit(&self, limit: usize) -> usize {
        (limit / self.count + 32).min(limit)
    }

    pub(super) async fn ask_one(&self, command: Command) -> Result<String> {
        answer::text(self.ask(0..1, |_| command.clone()).await?.remove(0))
    }

    /// Returns the JSON reply of every store.
    pub(super) async fn ask_each<T: DeserializeOwned>(
        &self,
        command: impl Fn(usize) -> Command,
    ) -> Result<Vec<T>> {
        self.ask(0..self.count, command)
            .await?
            .into_iter()
            .map(|reply| parse(&answer::text(reply)?))
            .collect()
    }

    /// Runs one command for each index, and fails if any does.
    pub(super) async fn ask(
        &self,
        indexes: Range<usize>,
        command: impl Fn(usize) -> Command,
    ) -> Result<Vec<Value>> {
        let caller = self.caller.renewed(TIMEOUT);
        let _permit = timeout_at(
            caller.until,
            self.requests.take(&self.tenant, indexes.len()),
        )
        .await
        .map_err(|_| PoolError::Busy)?;
        let mut replies = vec![Value::Null; indexes.len()];
        let mut pending = Vec::from_iter(indexes.clone());
        loop {
            let commands: Vec<Command> = pending.iter().map(|index| command(*index)).collect();
            let results = match self.pool.ask_all(&caller, &commands).await {
                Ok(replies) => replies.into_iter().map(checked).collect(),
                Err(error) => vec![Err(error); commands.len()],
            };
            for (index, result) in std::mem::take(&mut pending).into_iter().zip(results) {
                match result {
                    Err(error)
                        if error.is_throttled()
                            && Instant::now() + THROTTLE_DELAY < caller.until =>
                    {
                        pending.push(index)
                    }
                    result => replies[index - indexes.start] = result?,
                }
            }
            if pending.is_empty() {
                return Ok(replies);
            }
            sleep(THROTTLE_DELAY).await;
        }
    }

    /// Sends every store a blocking command. The first reply cancels the others.
    pub(super) async fn wait_for_any(&self, command: impl Fn(usize) -> Command) -> Result<()> {
        let wait = |command: Command| async move {
            loop {
                match self
                    .pool
                    .ask_blocking(&self.caller.renewed(TIMEOUT), &command)
                    .await
                {
                    Err(error) if error.is_throttled() => sleep(THROTTLE_DELAY).await,
                    reply => return reply.map(drop),
                }
            }
        };
        select_all((0..self.count).map(|store| Box::pin(wait(command(store)))))
            .await
            .0
    }
}

/// The pool reports the loss of one of several groups as `UNKNOWN`.
fn checked(reply: Value) -> Result<Value> {
    match reply {
        Value::Error(error) if Code::of(&error) == Code::Unknown => Err(PoolError::Lost),
        Value::Error(error) => Err(PoolError::Refused(error)),
        reply => Ok(reply),
    }
}

pub(super) fn parse<T: DeserializeOwned>(json: &str) -> Result<T> {
    serde_json::from_str(json).map_err(|_| PoolError::Odd)
}

/// A numeric member of each reply.
pub(super) fn column<'a>(replies: &'a [Json], name: &'a str) -> impl Iterator<Item = u64> + 'a {
    replies
        .iter()
        .map(move |reply| reply[name].as_u64().unwrap_or(0))
}
