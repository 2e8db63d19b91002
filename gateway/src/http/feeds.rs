//! `/v1/messages` and `/v1/monitor`: pub/sub messages and executed commands, as server-sent events.
//!
//! The server neither limits the output of the gateway's monitor nor closes a feed when its user
//! loses access. A feed therefore reads without pause into a bounded backlog, and checks the
//! caller's credentials and permission again before it sends each batch.

use super::error::ApiError;
use super::input::{QueryParams, Session, query_bytes};
use super::nodes::{NodeScope, NodeSession, out_of_reach};
use super::permissions::denials;
use super::values::Excerpt;
use crate::answer;
use crate::dedicated::Exclusive;
use crate::pool::{PoolError, TIMEOUT};
use crate::streaming::{self, BodySender};
use axum::extract::RawQuery;
use axum::http::StatusCode;
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE};
use axum::response::{IntoResponse, Response};
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};
use utoipa::IntoParams;
use wire::Value;

const BATCH_INTERVAL: Duration = Duration::from_millis(500);

/// How often an idle feed gets an empty batch, which keeps proxies from closing it.
const IDLE_INTERVAL: Duration = Duration::from_secs(5);

/// A feed ends when this many items or bytes wait to be sent.
const BACKLOG_ITEMS_MAX: usize = 10_000;
const BACKLOG_BYTES_MAX: usize = 8 << 20;

const SECONDS_DEFAULT: u64 = 300;
const SECONDS_MAX: u64 = 3600;

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct Lifetime {
    /// The stream ends after this time.
    #[param(maximum = 3600, default = 300)]
    seconds: Option<u64>,
}

/// A message, or a line of `MONITOR`.
#[derive(Serialize)]
struct Item {
    #[serde(skip_serializing_if = "Option::is_none")]
    channel: Option<Excerpt>,
    #[serde(flatten)]
    content: Excerpt,
}

#[derive(Default)]
struct Backlog {
    items: Vec<Item>,
    bytes: usize,
    /// Set once nothing more is read.
    outcome: Option<Result<(), ApiError>>,
}

/// Subscribe to a channel or a pattern.
#[utoipa::path(
    get, path = "/v1/messages", tag = "keys",
    params(
        ("channel" = Option<String>, Query, description = "The channel."),
        (
            "pattern" = Option<String>,
            Query,
            description = "A glob pattern of channels, instead of `channel`."
        ),
        Lifetime,
    ),
    responses((status = 200, description = "Events named batch and error. A batch's `items` have \
        `channel`, `data` and `omitted_bytes`.",
        body = String, content_type = "text/event-stream"))
)]
pub(super) async fn subscribe(
    session: Session,
    QueryParams(lifetime): QueryParams<Lifetime>,
    RawQuery(query): RawQuery,
) -> Result<Response, ApiError> {
    let command = match ["channel", "pattern"]
        .map(|name| query_bytes(query.as_deref().unwrap_or_default(), name))
    {
        [Some(channel), None] => vec![b"SUBSCRIBE".to_vec(), channel],
        [None, Some(pattern)] => vec![b"PSUBSCRIBE".to_vec(), pattern],
        _ => {
            return Err(ApiError::malformed(
                "expected one of the query parameters `channel` and `pattern`",
            ));
        }
    };
    start(session, command, &lifetime).await
}

/// Stream the commands that a node executes, as `MONITOR` does.
#[utoipa::path(
    get, path = "/v1/monitor", tag = "operators", params(Lifetime, NodeScope),
    responses((status = 200, description = "Events named batch and error. A batch's `items` have \
        `data` and `omitted_bytes`.",
        body = String, content_type = "text/event-stream"))
)]
pub(super) async fn stream(
    node: NodeSession,
    QueryParams(lifetime): QueryParams<Lifetime>,
) -> Result<Response, ApiError> {
    if node.is_remote_follower {
        return Err(out_of_reach(
            "a follower cannot be monitored through another node",
        ));
    }
    start(node.session, vec![b"MONITOR".to_vec()], &lifetime).await
}

async fn start(
    session: Session,
    command: Vec<Vec<u8>>,
    lifetime: &Lifetime,
) -> Result<Response, ApiError> {
    let seconds = lifetime.seconds.unwrap_or(SECONDS_DEFAULT);
    if seconds > SECONDS_MAX {
        return Err(ApiError::malformed(format!(
            "seconds: expected at most {SECONDS_MAX}"
        )));
    }
    let (mut replies, connection) = session
        .pool
        .open(session.pool.node(), &session.caller, &[&command])
        .await?;
    if let Some(Value::Error(error)) = replies.pop() {
        return Err(PoolError::Refused(error).into());
    }
    let body = streaming::spawn(move |out| async move {
        let backlog = Mutex::default();
        let ended = Notify::new();
        let read = async {
            let failure =
                timeout(Duration::from_secs(seconds), receive(connection, &backlog)).await;
            lock(&backlog).outcome = Some(failure.map_or(Ok(()), Err));
            ended.notify_one();
            std::future::pending().await
        };
        let outcome = tokio::select! {
            outcome = send_batches(session, command, &backlog, &ended, &out) => outcome,
            never = read => never,
        };
        if let Err(error) = outcome {
            out.send_event("error", None, json!(error.into_problem()))
                .await;
        }
    });
    Ok((
        [
            (CONTENT_TYPE, "text/event-stream"),
            (CACHE_CONTROL, "no-store"),
        ],
        body,
    )
        .into_response())
}

/// Fills the backlog until it overflows or the connection fails.
async fn receive(mut connection: Exclusive, backlog: &Mutex<Backlog>) -> ApiError {
    loop {
        let item = match connection.next().await.and_then(parse) {
            Ok(item) => item,
            Err(PoolError::Lost) => {
                let detail = "the server closed the feed: it exceeded client-output-buffer-limit \
                    or was killed, or the node has stopped";
                return ApiError::new(StatusCode::BAD_GATEWAY, "lost", detail);
            }
            Err(error) => return error.into(),
        };
        let mut backlog = lock(backlog);
        backlog.bytes += item.content.len() + item.channel.as_ref().map_or(0, Excerpt::len);
        backlog.items.push(item);
        if backlog.items.len() >= BACKLOG_ITEMS_MAX || backlog.bytes >= BACKLOG_BYTES_MAX {
            let detail = format!(
                "the feed is too fast: {BACKLOG_ITEMS_MAX} items or {} MiB were waiting",
                BACKLOG_BYTES_MAX >> 20
            );
            return ApiError::new(StatusCode::TOO_MANY_REQUESTS, "overflow", detail);
        }
    }
}

fn parse(reply: Value) -> Result<Item, PoolError> {
    let excerpt = |value: Option<Value>| {
        answer::bytes(value.ok_or(PoolError::Odd)?)?
            .map(Excerpt::from)
            .ok_or(PoolError::Odd)
    };
    match reply {
        Value::Error(error) => Err(PoolError::Refused(error)),
        Value::Array(mut parts) => Ok(Item {
            content: excerpt(parts.pop())?,
            channel: Some(excerpt(parts.pop())?),
        }),
        line => Ok(Item {
            content: excerpt(Some(line))?,
            channel: None,
        }),
    }
}

async fn send_batches(
    mut session: Session,
    command: Vec<Vec<u8>>,
    backlog: &Mutex<Backlog>,
    ended: &Notify,
    out: &BodySender,
) -> Result<(), ApiError> {
    let mut batch = Backlog::default();
    loop {
        out.send_event("batch", None, json!({ "items": batch.items }))
            .await;
        if let Some(outcome) = batch.outcome {
            return outcome;
        }
        let sent = Instant::now();
        while timeout(BATCH_INTERVAL, ended.notified()).await.is_err()
            && lock(backlog).items.is_empty()
            && sent.elapsed() < IDLE_INTERVAL
        {}
        // The check follows the batch's last item, so nothing is sent that arrived after access was
        // revoked.
        batch = std::mem::take(&mut lock(backlog));
        session.caller = session.caller.renewed(TIMEOUT);
        if let Some(denial) = denials(&session, vec![command.clone()])
            .await?
            .pop()
            .flatten()
        {
            return Err(PoolError::Refused(format!("NOPERM {denial}")).into());
        }
    }
}

fn lock(backlog: &Mutex<Backlog>) -> MutexGuard<'_, Backlog> {
    backlog.lock().unwrap_or_else(PoisonError::into_inner)
}
