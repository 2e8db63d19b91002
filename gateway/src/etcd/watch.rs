//! The Watch service. One task serves all watchers of a stream, and reads a watcher's events only
//! when the client can take them.

use super::error::{Error, IntoStatus};
use super::transport::{Input, MESSAGE_BYTES_MAX, Output};
use crate::pool::PoolError;
use crate::store::pb::watch_request::RequestUnion;
use crate::store::pb::{Event, WatchCreateRequest, WatchRequest, WatchResponse};
use crate::store::{KeyRange, Store, Watcher, compacted_revision};
use futures_util::future::join_all;
use prost::Message;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::time::{Instant, MissedTickBehavior, interval_at};
use wire::Code;

/// How often an idle watcher with `progress_notify` is sent the current revision.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// The watch ID of a response that concerns the whole stream, or a watcher that was not created.
const NO_WATCH_ID: i64 = -1;

/// The requests that are handled together, so that they share round trips to the server.
const BATCH_REQUESTS_MAX: usize = 128;

/// The watchers whose events are read at the same time. Each read can return a page.
const CONCURRENT_READS_MAX: usize = 4;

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

pub(super) async fn serve(
    store: &Store,
    input: &mut Input,
    output: &mut Output,
) -> Result<(), Error> {
    // Holds each watcher's ID about once; see `Fanout`.
    let (notifier, mut ready) = unbounded_channel();
    let mut stream = Stream {
        store,
        output,
        watches: BTreeMap::new(),
        next_id: 0,
        notifier,
    };
    let mut progress = interval_at(Instant::now() + PROGRESS_INTERVAL, PROGRESS_INTERVAL);
    progress.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut is_input_open = true;
    while is_input_open || !stream.watches.is_empty() {
        tokio::select! {
            requests = input.batch::<WatchRequest>(BATCH_REQUESTS_MAX), if is_input_open => {
                let requests = requests?;
                is_input_open = !requests.is_empty();
                stream.handle(requests).await?;
            }
            Some(id) = ready.recv() => {
                let others = ready.len();
                let ids: BTreeSet<i64> = std::iter::from_fn(|| ready.try_recv().ok())
                    .take(others)
                    .chain([id])
                    .collect();
                stream.deliver_all(&Vec::from_iter(ids)).await?;
            }
            _ = progress.tick() => stream.notify_idle().await?,
        }
        stream.output.flush().await;
    }
    Ok(())
}

impl Stream<'_> {
    /// Handles requests in order. Consecutive requests of one kind share their round trips.
    async fn handle(&mut self, requests: Vec<WatchRequest>) -> Result<(), Error> {
        let mut requests = requests
            .into_iter()
            .filter_map(|request| request.request_union)
            .peekable();
        let mut known_revision = None;
        while let Some(request) = requests.next() {
            match request {
                RequestUnion::CreateRequest(options) => {
                    let mut all = vec![options];
                    while let Some(RequestUnion::CreateRequest(options)) =
                        requests.next_if(|next| matches!(next, RequestUnion::CreateRequest(_)))
                    {
                        all.push(options);
                    }
                    self.create_all(all).await?;
                    known_revision = None;
                }
                RequestUnion::CancelRequest(cancel)
                    if self.watches.remove(&cancel.watch_id).is_some() =>
                {
                    let revision = self.shared_revision(&mut known_revision).await?;
                    self.send(
                        revision,
                        WatchResponse {
                            canceled: true,
                            ..response(cancel.watch_id)
                        },
                    )
                    .await?;
                }
                RequestUnion::CancelRequest(_) => {}
                RequestUnion::ProgressRequest(_) => {
                    let revision = self.shared_revision(&mut known_revision).await?;
                    self.report_progress(revision).await?;
                }
            }
        }
        Ok(())
    }

    async fn create_all(&mut self, requests: Vec<WatchCreateRequest>) -> Result<(), Error> {
        let store = self.store.renewed();
        let mut taken = BTreeSet::new();
        let mut known_revision = None;
        let starts = requests.into_iter().map(|options| {
            let range = KeyRange::new(options.key.clone(), options.range_end.clone());
            let id = if range.is_empty() {
                Err("mvcc: watcher range is empty")
            } else {
                self.assign_id(options.watch_id, &mut taken)
            };
            let store = &store;
            let notifier = self.notifier.clone();
            async move {
                Ok::<_, &str>((
                    id?,
                    store
                        .watch(range, options.start_revision, id?, notifier)
                        .await,
                    options,
                ))
            }
        });
        for started in join_all(starts.collect::<Vec<_>>()).await {
            let cancel_reason = match started {
                Ok((id, Ok((watcher, revision)), options)) => {
                    self.watches.insert(
                        id,
                        Watch {
                            watcher,
                            options,
                            is_idle: true,
                        },
                    );
                    self.send(
                        revision,
                        WatchResponse {
                            created: true,
                            ..response(id)
                        },
                    )
                    .await?;
                    continue;
                }
                Ok((id, Err(error), _)) if error.server_code() == Code::Compacted => {
                    let revision = self.shared_revision(&mut known_revision).await?;
                    self.send(
                        revision,
                        WatchResponse {
                            created: true,
                            ..response(id)
                        },
                    )
                    .await?;
                    self.abort(id, error).await?;
                    continue;
                }
                Ok((_, Err(error), _)) if error.is_transient() => return Err(error.into()),
                Ok((_, Err(error), _)) => cancel_reason(error),
                Err(reason) => reason.to_owned(),
            };
            // A client that may not read does not learn the revision.
            let revision = self
                .shared_revision(&mut known_revision)
                .await
                .unwrap_or_default();
            self.send(
                revision,
                WatchResponse {
                    created: true,
                    canceled: true,
                    cancel_reason,
                    ..response(NO_WATCH_ID)
                },
            )
            .await?;
        }
        Ok(())
    }

    /// Picks an ID if `wanted` is zero. `taken` has those of the watchers that are being created.
    fn assign_id(&mut self, wanted: i64, taken: &mut BTreeSet<i64>) -> Result<i64, &'static str> {
        while self.watches.contains_key(&self.next_id) || taken.contains(&self.next_id) {
            self.next_id += 1;
        }
        let id = if wanted == 0 { self.next_id } else { wanted };
        if self.watches.contains_key(&id) || !taken.insert(id) {
            return Err("mvcc: duplicate watch ID provided on the WatchStream");
        }
        self.next_id += i64::from(wanted == 0);
        Ok(id)
    }

    /// Cancels one watcher. A transient error ends the stream instead, so that the client resumes
    /// on another node.
    async fn abort(&mut self, id: i64, error: PoolError) -> Result<(), Error> {
        self.watches.remove(&id);
        let response = match compacted_revision(&error) {
            Some(compact_revision) => WatchResponse {
                compact_revision,
                ..response(id)
            },
            None if error.is_transient() => return Err(error.into()),
            None => WatchResponse {
                cancel_reason: cancel_reason(error),
                ..response(id)
            },
        };
        self.send(
            0,
            WatchResponse {
                canceled: true,
                ..response
            },
        )
        .await
    }

    /// Sends one batch of each watcher's events.
    async fn deliver_all(&mut self, ids: &[i64]) -> Result<(), Error> {
        for ids in ids.chunks(CONCURRENT_READS_MAX) {
            let store = self.store;
            let watchers = ids
                .iter()
                .filter_map(|id| Some((*id, &self.watches.get(id)?.watcher)));
            let reads: Vec<_> = watchers
                .map(|(id, watcher)| async move { (id, watcher.read(store, None).await) })
                .collect();
            for (id, events) in join_all(reads).await {
                self.deliver(id, events).await?;
            }
        }
        Ok(())
    }

    /// Sends what was just read from a watcher.
    async fn deliver(
        &mut self,
        id: i64,
        events: Result<Vec<Event>, PoolError>,
    ) -> Result<(), Error> {
        let Some(Watch {
            watcher,
            options,
            is_idle,
        }) = self.watches.get_mut(&id)
        else {
            return Ok(());
        };
        let mut events = match events {
            Ok(events) => events,
            Err(error) => return self.abort(id, error).await,
        };
        // A filter has the number of the event type that it removes.
        events.retain(|event| !options.filters.contains(&event.r#type));
        if !options.prev_kv {
            events.iter_mut().for_each(|event| event.prev_kv = None);
        }
        *is_idle &= events.is_empty();
        let revision = watcher.revision();
        let may_fragment = options.fragment;
        while !events.is_empty() {
            let mut bytes = 0;
            // Without fragments, a response can only end between revisions.
            let split = events.windows(2).position(|pair| {
                bytes += pair[0].encoded_len();
                bytes + pair[1].encoded_len() > MESSAGE_BYTES_MAX
                    && (may_fragment || pair[0].revision() != pair[1].revision())
            });
            let rest = events.split_off(split.map_or(events.len(), |last| last + 1));
            let fragment = may_fragment && !rest.is_empty();
            let revision = rest
                .first()
                .filter(|_| !fragment)
                .map_or(revision, |next| next.revision() - 1);
            self.send(
                revision,
                WatchResponse {
                    events,
                    fragment,
                    ..response(id)
                },
            )
            .await?;
            events = rest;
        }
        Ok(())
    }

    /// Sends a watcher's events through `revision`. Returns false if it was cancelled or starts
    /// after that.
    async fn catch_up(&mut self, id: i64, revision: i64) -> Result<bool, Error> {
        while let Some(Watch { watcher, .. }) = self
            .watches
            .get(&id)
            .filter(|watch| watch.watcher.revision() < revision)
        {
            let events = watcher.read(self.store, Some(revision)).await;
            self.deliver(id, events).await?;
        }
        Ok(self
            .watches
            .get(&id)
            .is_some_and(|watch| watch.options.start_revision <= revision + 1))
    }

    /// Answers a progress request. The client resumes every watcher after the reported revision, so
    /// all must be exactly there.
    async fn report_progress(&mut self, revision: i64) -> Result<(), Error> {
        for id in self.watches.keys().copied().collect::<Vec<_>>() {
            if !self.catch_up(id, revision).await? && self.watches.contains_key(&id) {
                return Ok(());
            }
        }
        self.send(revision, response(NO_WATCH_ID)).await
    }

    async fn notify_idle(&mut self) -> Result<(), Error> {
        let wanted = self
            .watches
            .iter_mut()
            .filter(|(_, watch)| watch.options.progress_notify);
        let idle: Vec<i64> = wanted
            .filter_map(|(id, watch)| std::mem::replace(&mut watch.is_idle, true).then_some(*id))
            .collect();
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

    /// Reads the revision once for several requests that had all arrived before.
    async fn shared_revision(&self, known: &mut Option<i64>) -> Result<i64, PoolError> {
        match *known {
            Some(revision) => Ok(revision),
            None => Ok(*known.insert(self.revision().await?)),
        }
    }

    async fn send(&mut self, revision: i64, response: WatchResponse) -> Result<(), Error> {
        let header = self.output.header(revision).await;
        Ok(self
            .output
            .push(&WatchResponse { header, ..response })
            .await?)
    }
}

fn response(watch_id: i64) -> WatchResponse {
    WatchResponse {
        watch_id,
        ..WatchResponse::default()
    }
}

/// Clients expect the text of a Go gRPC error.
fn cancel_reason(error: PoolError) -> String {
    let status = error.into_status();
    format!(
        "rpc error: code = {:?} desc = {}",
        status.code(),
        status.message()
    )
}
