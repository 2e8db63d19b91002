//! The Watch service. One task serves all watchers of a stream, and reads a watcher's events only when the client can take them.

use super::error::{Error, IntoStatus};
use super::transport::{Input, MESSAGE_BYTES_MAX, Output};
use crate::pool::PoolError;
use crate::store::pb::watch_request::RequestUnion;
use crate::store::pb::{WatchCreateRequest, WatchRequest, WatchResponse};
use crate::store::{KeyRange, Store, Watcher, compacted_revision};
use prost::Message;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::time::{Instant, MissedTickBehavior, interval_at};

/// How often an idle watcher with `progress_notify` is sent the current revision.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// The watch ID of a response that concerns the whole stream, or a watcher that was not created.
const NO_WATCH_ID: i64 = -1;

struct Stream<'a> {
    store: &'a Store,
    output: &'a mut Output,
    watches: BTreeMap<i64, Watch>,
    next_id: i64,
    notifier: UnboundedSender<i64>,
}

struct Watch {
    watcher: Watcher,
    options: WatchCreateRequest,
    /// Whether no event was sent in this progress interval.
    is_idle: bool,
}

pub(super) async fn serve(store: &Store, input: &mut Input, output: &mut Output) -> Result<(), Error> {
    // Holds each watcher's ID about once; see `Fanout`.
    let (notifier, mut ready) = unbounded_channel();
    let mut stream = Stream { store, output, watches: BTreeMap::new(), next_id: 0, notifier };
    let mut progress = interval_at(Instant::now() + PROGRESS_INTERVAL, PROGRESS_INTERVAL);
    progress.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut is_input_open = true;
    while is_input_open || !stream.watches.is_empty() {
        tokio::select! {
            request = input.next::<WatchRequest>(), if is_input_open => match request? {
                Some(request) => stream.handle(request).await?,
                None => is_input_open = false,
            },
            Some(id) = ready.recv() => {
                stream.deliver(id, None).await?;
                for _ in 0..ready.len() {
                    let Ok(id) = ready.try_recv() else { break };
                    stream.deliver(id, None).await?;
                }
            }
            _ = progress.tick() => stream.notify_idle().await?,
        }
        stream.output.flush().await;
    }
    Ok(())
}

impl Stream<'_> {
    async fn handle(&mut self, request: WatchRequest) -> Result<(), Error> {
        match request.request_union {
            Some(RequestUnion::CreateRequest(options)) => self.create(options).await,
            Some(RequestUnion::CancelRequest(cancel)) if self.watches.remove(&cancel.watch_id).is_some() => {
                self.send(self.revision().await?, WatchResponse { canceled: true, ..response(cancel.watch_id) }).await
            }
            Some(RequestUnion::ProgressRequest(_)) => self.report_progress().await,
            _ => Ok(()),
        }
    }

    async fn create(&mut self, options: WatchCreateRequest) -> Result<(), Error> {
        let range = KeyRange::new(options.key.clone(), options.range_end.clone());
        if range.is_empty() {
            return self.reject("mvcc: watcher range is empty".to_owned()).await;
        }
        while self.watches.contains_key(&self.next_id) {
            self.next_id += 1;
        }
        let id = if options.watch_id == 0 { self.next_id } else { options.watch_id };
        if self.watches.contains_key(&id) {
            return self.reject("mvcc: duplicate watch ID provided on the WatchStream".to_owned()).await;
        }
        self.next_id += i64::from(options.watch_id == 0);
        let created = WatchResponse { created: true, ..response(id) };
        match self.store.renewed().watch(range, options.start_revision, id, self.notifier.clone()).await {
            Ok((watcher, revision)) => {
                self.watches.insert(id, Watch { watcher, options, is_idle: true });
                self.send(revision, created).await
            }
            Err(error) if error.code() == "COMPACTED" => {
                self.send(self.revision().await?, created).await?;
                self.abort(id, error).await
            }
            Err(error) if error.is_transient() => Err(error.into()),
            Err(error) => self.reject(cancel_reason(error)).await,
        }
    }

    async fn reject(&mut self, cancel_reason: String) -> Result<(), Error> {
        // A client that may not read does not learn the revision.
        let revision = self.revision().await.unwrap_or_default();
        self.send(revision, WatchResponse { created: true, canceled: true, cancel_reason, ..response(NO_WATCH_ID) }).await
    }

    /// Cancels one watcher. A transient error ends the stream instead, so that the client resumes on another node.
    async fn abort(&mut self, id: i64, error: PoolError) -> Result<(), Error> {
        self.watches.remove(&id);
        let response = match compacted_revision(&error) {
            Some(compact_revision) => WatchResponse { compact_revision, ..response(id) },
            None if error.is_transient() => return Err(error.into()),
            None => WatchResponse { cancel_reason: cancel_reason(error), ..response(id) },
        };
        self.send(0, WatchResponse { canceled: true, ..response }).await
    }

    /// Sends one batch of a watcher's events.
    async fn deliver(&mut self, id: i64, through: Option<i64>) -> Result<(), Error> {
        let Some(Watch { watcher, options, is_idle }) = self.watches.get_mut(&id) else { return Ok(()) };
        let mut events = match watcher.read(self.store, through).await {
            Ok(events) => events,
            Err(error) => return self.abort(id, error).await,
        };
        // A filter has the number of the event type that it removes.
        events.retain(|event| !options.filters.contains(&event.r#type));
        if !options.prev_kv {
            events.iter_mut().for_each(|event| event.prev_kv = None);
        }
        *is_idle &= events.is_empty();
        let (revision, may_fragment) = (watcher.revision(), options.fragment);
        while !events.is_empty() {
            let mut bytes = 0;
            // Without fragments, a response can only end between revisions.
            let split = events.windows(2).position(|pair| {
                bytes += pair[0].encoded_len();
                bytes + pair[1].encoded_len() > MESSAGE_BYTES_MAX && (may_fragment || pair[0].revision() != pair[1].revision())
            });
            let rest = events.split_off(split.map_or(events.len(), |last| last + 1));
            let fragment = may_fragment && !rest.is_empty();
            let revision = rest.first().filter(|_| !fragment).map_or(revision, |next| next.revision() - 1);
            self.send(revision, WatchResponse { events, fragment, ..response(id) }).await?;
            events = rest;
        }
        Ok(())
    }

    /// Sends a watcher's events through `revision`. Returns false if it was cancelled or starts after that.
    async fn catch_up(&mut self, id: i64, revision: i64) -> Result<bool, Error> {
        while self.watches.get(&id).is_some_and(|watch| watch.watcher.revision() < revision) {
            self.deliver(id, Some(revision)).await?;
        }
        Ok(self.watches.get(&id).is_some_and(|watch| watch.options.start_revision <= revision + 1))
    }

    /// Answers a progress request. The client resumes every watcher after the reported revision, so all must be exactly there.
    async fn report_progress(&mut self) -> Result<(), Error> {
        let revision = self.revision().await?;
        for id in self.watches.keys().copied().collect::<Vec<_>>() {
            if !self.catch_up(id, revision).await? && self.watches.contains_key(&id) {
                return Ok(());
            }
        }
        self.send(revision, response(NO_WATCH_ID)).await
    }

    async fn notify_idle(&mut self) -> Result<(), Error> {
        let wanted = self.watches.iter_mut().filter(|(_, watch)| watch.options.progress_notify);
        let idle: Vec<i64> = wanted.filter_map(|(id, watch)| std::mem::replace(&mut watch.is_idle, true).then_some(*id)).collect();
        if idle.is_empty() {
            return Ok(());
        }
        let revision = self.revision().await?;
        for id in idle {
            if self.catch_up(id, revision).await? {
                self.send(revision, response(id)).await?;
            }
        }
        Ok(())
    }

    async fn revision(&self) -> Result<i64, PoolError> {
        Ok(self.store.renewed().status().await?.revision)
    }

    async fn send(&mut self, revision: i64, response: WatchResponse) -> Result<(), Error> {
        let header = self.output.header(revision).await;
        Ok(self.output.push(&WatchResponse { header, ..response }).await?)
    }
}

fn response(watch_id: i64) -> WatchResponse {
    WatchResponse { watch_id, ..WatchResponse::default() }
}

/// Clients expect the text of a Go gRPC error.
fn cancel_reason(error: PoolError) -> String {
    let status = error.into_status();
    format!("rpc error: code = {:?} desc = {}", status.code(), status.message())
}
