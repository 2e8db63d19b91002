//! Past changes as pages, and live changes as server-sent events.
//!
//! One `change` event holds a whole revision, and its ID is that revision, so `Last-Event-ID`
//! resumes without a gap or a duplicate.

use super::{Revision, Selection, VersionedEntry, page_size, signed};
use crate::http::error::{ApiError, Reply};
use crate::http::input::{Name, QueryParams, Scope};
use crate::pool::PoolError;
use crate::store::pb::event::EventType;
use crate::store::{Command, KeyRange, Store, Watcher, pb};
use crate::streaming::{self, BodySender};
use axum::Json;
use axum::http::HeaderMap;
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE};
use axum::response::IntoResponse;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::time::Duration;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tokio::time::timeout;
use utoipa::{IntoParams, ToSchema};

/// How often an idle stream gets a `progress` event, which keeps proxies from closing it and its ID
/// ahead of compaction.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

/// Maximum keys in one `snapshot` event.
const SNAPSHOT_KEYS_MAX: i64 = 1000;

/// A write or a deletion. A deletion's entry has only its key and `mod_revision`.
#[derive(Serialize, ToSchema)]
struct KeyEvent {
    /// `put` or `delete`.
    r#type: &'static str,
    entry: VersionedEntry,
    /// The version before, unless there was none or it is compacted.
    #[serde(skip_serializing_if = "Option::is_none")]
    previous: Option<VersionedEntry>,
}

impl From<pb::Event> for KeyEvent {
    fn from(event: pb::Event) -> KeyEvent {
        let kind = if event.r#type() == EventType::Put {
            "put"
        } else {
            "delete"
        };
        KeyEvent {
            r#type: kind,
            entry: event.kv.unwrap_or_default().into(),
            previous: event.prev_kv.map(Into::into),
        }
    }
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct Span {
    /// First revision. Default: the oldest that is retained.
    from: Option<u64>,
    /// Stop after the revision that reaches this number of events. A shorter page is not
    /// necessarily the last.
    #[param(minimum = 1, maximum = 10_000, default = 100)]
    limit: Option<u64>,
}

/// A page of changes, oldest first.
#[derive(Serialize, ToSchema)]
pub(super) struct KeyHistory {
    /// The store's current revision.
    revision: i64,
    events: Vec<KeyEvent>,
    /// The value of `from` for the next page; absent on the last page.
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<i64>,
}

/// List the past changes to a range of keys.
#[utoipa::path(
    get, path = "/v1/history", tag = "coordination", params(Selection, Span, Scope),
    responses((status = 200, description = "A page of changes.", body = KeyHistory))
)]
pub(super) async fn list(
    store: Store,
    keys: Selection,
    QueryParams(span): QueryParams<Span>,
) -> Reply<KeyHistory> {
    let (revision, next, events) = store
        .history(
            &keys.or_all()?,
            signed("from", span.from)?,
            page_size(span.limit)?,
        )
        .await?;
    Ok(Json(KeyHistory {
        revision,
        events: events.into_iter().map(Into::into).collect(),
        next: (next <= revision).then_some(next),
    }))
}

/// A page of one key's versions, oldest first.
#[derive(Serialize, ToSchema)]
pub(super) struct KeyVersions {
    /// The store's current revision.
    revision: i64,
    entries: Vec<VersionedEntry>,
    /// The value of `from` for the next page; absent on the last page.
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<i64>,
}

/// List the retained versions of one key.
#[utoipa::path(
    get,
    path = "/v1/history/{*key}",
    tag = "coordination",
    params(("key" = String, Path, description = "The key."), Span, Scope),
    responses((status = 200, description = "A page of versions.", body = KeyVersions))
)]
pub(super) async fn read(
    store: Store,
    Name(key): Name,
    QueryParams(span): QueryParams<Span>,
) -> Reply<KeyVersions> {
    let command = Command::new("KV.HISTORY")
        .arg(key)
        .positive("FROM", signed("from", span.from)?)
        .positive("LIMIT", page_size(span.limit)?);
    let (revision, more, versions): (_, bool, Vec<pb::KeyValue>) =
        store.call_idempotent(command).await?;
    let next = versions
        .last()
        .filter(|_| more)
        .map(|last| last.mod_revision + 1);
    Ok(Json(KeyVersions {
        revision,
        entries: versions.into_iter().map(Into::into).collect(),
        next,
    }))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct Start {
    /// Skip the snapshot and start at this revision; 0 starts at the next one.
    from: Option<u64>,
}

/// Watch keys: a snapshot, then live changes.
#[utoipa::path(
    get, path = "/v1/watch", tag = "coordination",
    params(
        Selection,
        Start,
        ("Last-Event-ID" = Option<u64>, Header, description = "Resume after this revision."),
        Scope
    ),
    responses((
        status = 200,
        description = "Events named snapshot, progress, change and error.",
        body = String,
        content_type = "text/event-stream",
    ))
)]
pub(super) async fn stream(
    store: Store,
    keys: Selection,
    QueryParams(start): QueryParams<Start>,
    headers: HeaderMap,
) -> Result<impl IntoResponse, ApiError> {
    let resumed = headers
        .get("last-event-id")
        .map(|id| id.to_str().ok()?.parse::<u64>().ok()?.checked_add(1));
    let from = resumed
        .map(|from| from.ok_or_else(|| ApiError::malformed("Last-Event-ID: expected a revision")))
        .transpose()?
        .or(start.from);
    let range = keys.or_all()?;
    let (notifier, ready) = unbounded_channel();
    let (watcher, revision) = store
        .watch(range.clone(), signed("from", from)?, 0, notifier)
        .await?;
    let body = streaming::spawn(move |out| async move {
        let streamed = async {
            if from.is_none() {
                send_snapshot(&store, range, revision, &out).await?;
            }
            send_changes(&store, &watcher, ready, &out).await
        };
        if let Err(error) = streamed.await {
            out.send_event("error", None, json!(ApiError::from(error).into_problem()))
                .await;
        }
    });
    Ok((
        [
            (CONTENT_TYPE, "text/event-stream"),
            (CACHE_CONTROL, "no-store"),
        ],
        body,
    ))
}

/// These events have no ID, so a client that reconnects in the middle gets a new snapshot.
async fn send_snapshot(
    store: &Store,
    range: KeyRange,
    revision: i64,
    out: &BodySender,
) -> Result<(), PoolError> {
    let mut request = pb::RangeRequest {
        key: range.key.clone(),
        range_end: range.end,
        revision,
        limit: SNAPSHOT_KEYS_MAX,
        ..Default::default()
    };
    loop {
        let page = store.renewed().page(&request).await?;
        let entries: Vec<VersionedEntry> = page.entries.into_iter().map(Into::into).collect();
        let first = request.key == range.key;
        let last = page.next.is_none();
        out.send_event(
            "snapshot",
            None,
            json!({"revision": revision, "first": first, "last": last, "entries": entries}),
        )
        .await;
        let Some(next) = page.next else { return Ok(()) };
        request.key = next;
    }
}

async fn send_changes(
    store: &Store,
    watcher: &Watcher,
    mut ready: UnboundedReceiver<i64>,
    out: &BodySender,
) -> Result<(), PoolError> {
    loop {
        let revision = watcher.revision();
        out.send_event("progress", Some(revision), json!(Revision { revision }))
            .await;
        while let Ok(Some(_)) = timeout(PROGRESS_INTERVAL, ready.recv()).await {
            for events in watcher
                .read(store, None)
                .await?
                .chunk_by(|a, b| a.revision() == b.revision())
            {
                let revision = events[0].revision();
                let events: Vec<KeyEvent> = events.iter().cloned().map(Into::into).collect();
                out.send_event(
                    "change",
                    Some(revision),
                    json!({"revision": revision, "events": events}),
                )
                .await;
            }
        }
    }
}
