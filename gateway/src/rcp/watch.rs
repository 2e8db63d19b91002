//! Subscriptions. Each is a task that long-polls `SM.WATCH` as its client and holds one page at a
//! time.
//!
//! A slow client therefore falls behind in the history instead of filling a queue, and a failover
//! resumes at the same offset. RCP has no message that ends one subscription, so a subscription
//! that cannot continue closes its connection.

use super::admin::query;
use crate::answer;
use crate::caller::Caller;
use crate::machines::{self, Command, Dialect, Params};
use crate::pool::{Pool, PoolError, TIMEOUT};
use crate::tenants::Resource;
use serde::Deserialize;
use serde_json::value::RawValue;
use serde_json::{Value as Json, json};
use shards::share::Limit;
use std::collections::HashMap;
use std::convert::Infallible;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::task::AbortHandle;

/// The limit for a node: half of the pool's dedicated connections.
pub(super) const SUBSCRIPTIONS: Limit = Limit::per_tenant(2048);
const CONNECTION_SUBSCRIPTIONS_MAX: usize = 256;
/// Each poll authenticates again, so this also bounds how long a revoked token keeps a
/// subscription.
const POLL_MS: &str = "5000";
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// A subscription's ID, and its next messages or final error.
type Delivery = (String, Result<Vec<String>, PoolError>);

/// One connection's subscriptions.
pub(super) struct Subscriptions {
    permits: Resource,
    tasks: HashMap<String, AbortHandle>,
    created: u64,
    sender: mpsc::Sender<Delivery>,
    receiver: mpsc::Receiver<Delivery>,
}

impl Subscriptions {
    pub(super) fn new(permits: Resource) -> Subscriptions {
        let (sender, receiver) = mpsc::channel(1);
        Subscriptions {
            permits,
            tasks: HashMap::new(),
            created: 0,
            sender,
            receiver,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.tasks.is_empty()
    }

    /// The next messages to send. Cancel-safe.
    pub(super) async fn next(&mut self) -> Result<Vec<String>, PoolError> {
        loop {
            let (id, messages) = self
                .receiver
                .recv()
                .await
                .expect("this object holds a sender");
            if self.tasks.contains_key(&id) {
                return messages;
            }
        }
    }

    pub(super) async fn watch_instance(
        &mut self,
        pool: &Pool,
        caller: &Caller,
        mut params: Params,
    ) -> Result<Json, PoolError> {
        let id: String = params.require("instance_id")?;
        let instance = query(pool, caller, &["SM.GET", &id]).await?;
        let offset = instance["last_wal_offset"].as_u64().ok_or(PoolError::Odd)?;
        let from = params
            .take("from_offset")?
            .unwrap_or(offset + 1)
            .to_string();
        let (subscription, _) = self
            .start(pool, caller, params.with("instance_id", &id), Some(from))
            .await?;
        Ok(json!({
            "subscription_id": subscription,
            "instance_id": id,
            "current_state": instance["state"],
            "current_wal_offset": offset
        }))
    }

    pub(super) async fn watch_all(
        &mut self,
        pool: &Pool,
        caller: &Caller,
        mut params: Params,
    ) -> Result<Json, PoolError> {
        let from = params
            .take::<u64>("from_offset")?
            .map(|offset| offset.to_string())
            .or(params.take("cursor")?);
        let (subscription, offset) = self.start(pool, caller, params, from).await?;
        // rstmdb's clients require a number.
        Ok(match offset {
            Json::String(cursor) => {
                json!({"subscription_id": subscription, "wal_offset": 0, "cursor": cursor})
            }
            offset => json!({"subscription_id": subscription, "wal_offset": offset}),
        })
    }

    pub(super) fn unwatch(&mut self, id: &str) -> Json {
        json!({
            "subscription_id": format!("{id:.100}"),
            "removed": self.tasks.remove(id).inspect(AbortHandle::abort).is_some()
        })
    }

    /// Returns the subscription's ID and first offset or cursor.
    async fn start(
        &mut self,
        pool: &Pool,
        caller: &Caller,
        mut params: Params,
        from: Option<String>,
    ) -> Result<(String, Json), PoolError> {
        if self.tasks.len() >= CONNECTION_SUBSCRIPTIONS_MAX {
            return Err(PoolError::Refused(format!(
                "LIMIT too many subscriptions ({CONNECTION_SUBSCRIPTIONS_MAX} per connection)"
            )));
        }
        let includes_context = params.take("include_ctx")?.unwrap_or(true);
        let mut command = machines::command("READ_EVENTS", params, Dialect::Rcp)?;
        command.extend((!includes_context).then(|| "NOCTX".to_owned()));
        // An empty page checks the permissions and the offset, and fixes the start before the
        // client is answered.
        let mut probe = [&command[..], &["LIMIT", "0"].map(String::from)].concat();
        probe.extend(from.into_iter().flat_map(|from| ["FROM".to_owned(), from]));
        let from = query(pool, caller, &probe).await?["next_offset"].take();
        let permit = self.permits.try_take(&pool.tenants().of(caller), 1)?;
        let pool = pool.reserve_dedicated(caller)?;
        self.created += 1;
        let id = format!("sub-{}", self.created);
        let poller = Poller {
            id: id.clone(),
            pool,
            caller: caller.clone(),
            command,
            sender: self.sender.clone(),
        };
        let first = from.clone();
        let task = tokio::spawn(async move {
            let Err(error) = poller.run(from).await;
            drop(permit);
            _ = poller.sender.send((poller.id, Err(error))).await;
        });
        self.tasks.insert(id.clone(), task.abort_handle());
        Ok((id, first))
    }
}

impl Drop for Subscriptions {
    fn drop(&mut self) {
        self.tasks.values().for_each(AbortHandle::abort);
    }
}

struct Poller {
    id: String,
    pool: Pool,
    caller: Caller,
    command: Command,
    sender: mpsc::Sender<Delivery>,
}

#[derive(Deserialize)]
struct Page {
    events: Vec<Box<RawValue>>,
    next_offset: Json,
}

impl Poller {
    async fn run(&self, mut from: Json) -> Result<Infallible, PoolError> {
        let prefix = format!(r#"{{"type":"event","subscription_id":"{}","#, self.id);
        loop {
            let offset = from
                .as_str()
                .map_or_else(|| from.to_string(), str::to_owned);
            let command = [
                &self.command[..],
                &["BLOCK", POLL_MS, "FROM", &offset].map(String::from),
            ]
            .concat();
            let page: Page = match self
                .pool
                .ask_blocking(&self.caller.renewed(TIMEOUT), &command)
                .await
            {
                Err(error) if error.is_transient() || error.is_throttled() => {
                    tokio::time::sleep(RETRY_DELAY).await;
                    continue;
                }
                reply => {
                    serde_json::from_str(&answer::text(reply?)?).map_err(|_| PoolError::Odd)?
                }
            };
            from = page.next_offset;
            let messages = page
                .events
                .into_iter()
                .map(|event| event.get().replacen('{', &prefix, 1))
                .collect();
            self.sender
                .send((self.id.clone(), Ok(messages)))
                .await
                .map_err(|_| PoolError::Lost)?;
        }
    }
}
