//! Passes the misses of [read-through sinks](shards::read_through) from all cores to the
//! connectors, and counts how their loads end.
//!
//! A miss stays queued until it is answered or overdue, so a connector that dies loses none. The
//! shards limit their loads, and thereby these queues.

use base::request::ReplyHandle;
use base::slot_map::CoreId;
use config::settings::Settings;
use shards::Db;
use shards::change_index::{Definitions, ReadThrough};
use shards::read_through::{Miss, Unsent};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use telemetry::prometheus::{Scrape, catalog as metrics};

/// The most keys in a reply to `SINK MISSES`.
const BATCH_KEYS_MAX: usize = 256;
/// After this long without an answer, a miss is offered again.
const REOFFER_MS: u64 = 1000;
/// A connector counts as down after this long without contact, or the sink's timeout if longer.
const SILENCE_MS_MIN: u64 = 1000;

/// A namespace, and the ID of one of its sinks.
pub(crate) type SinkId = (Db, u64);

/// A query of the commands that serve loads. It takes no place in the request order, where it
/// could wait for the very requests that wait for it.
#[derive(Clone, Debug)]
pub enum LoadQuery {
    /// Ends the loads of the receiver's keys.
    Fill(Arc<[Arc<Fill>]>),
    /// Responds once the condition holds, or at this Unix time in milliseconds.
    Await(Condition, u64),
}

#[derive(Clone, Debug)]
pub enum Condition {
    /// The sink has misses, which are the response.
    Misses(SinkId, ReadThrough),
    /// The sinks have deleted their rows under a prefix. The response counts 1 if they have not.
    RowsErased(Db, Arc<[u8]>),
}

/// A connector's answer to a miss.
#[derive(Debug)]
pub struct Fill {
    pub(crate) miss: Miss,
    pub(crate) row: Row,
}

#[derive(Debug)]
pub(crate) enum Row {
    /// The arguments of `RESTORE`, and of `CACHE.ANNOTATE` unless that is empty.
    Found {
        expires_at: Vec<u8>,
        payload: Vec<u8>,
        item_prefix: Vec<u8>,
    },
    Absent,
    /// The connector cannot decode it.
    Invalid,
}

#[derive(Clone, Copy)]
pub(crate) enum Outcome {
    Found,
    Absent,
    Failed,
}

const OUTCOME_NAMES: [&str; 3] = ["found", "absent", "failed"];

/// What one core has yet to do.
#[derive(Default)]
pub(crate) struct Pending {
    /// Whether a sink reads through. Unlike the shard, this stays here during a transfer.
    pub(crate) has_sinks: bool,
    /// Rows that wait until the shard can be written.
    pub(crate) fills: Vec<Arc<Fill>>,
    pub(crate) queries: Vec<AwaitingQuery>,
}

/// A [`LoadQuery::Await`], and where its response goes.
pub(crate) struct AwaitingQuery {
    pub(crate) from: CoreId,
    pub(crate) handle: ReplyHandle,
    pub(crate) condition: Condition,
    pub(crate) until_ms: u64,
}

/// The misses of all cores.
#[derive(Default)]
pub(crate) struct Queues(Mutex<BTreeMap<SinkId, Queue>>);

#[derive(Default)]
struct Queue {
    /// By the load's ID and key, so the oldest come first.
    misses: BTreeMap<(u64, Box<[u8]>), Queued>,
    /// When a connector was last in contact or, before that, the first miss came.
    contact_ms: u64,
    /// Whether a connector has ever asked for misses.
    has_been_polled: bool,
    /// The cores on which a connector waits.
    waiting: BTreeSet<CoreId>,
    /// By [`Outcome`].
    outcomes: [u64; OUTCOME_NAMES.len()],
}

impl Queue {
    fn is_silent(&self, settings: ReadThrough, now_ms: u64) -> bool {
        now_ms > self.contact_ms + settings.timeout_ms.max(SILENCE_MS_MIN)
    }
}

struct Queued {
    queued_ms: u64,
    offer_ms: u64,
    unsent: Unsent,
}

impl Queues {
    /// Returns the cores to wake, or `None` if the sink's connector is down.
    pub(crate) fn push(
        &self,
        miss: &Miss,
        settings: ReadThrough,
        now_ms: u64,
    ) -> Option<BTreeSet<CoreId>> {
        let mut queues = self.lock();
        let queue = queues.entry((miss.db, miss.sink)).or_insert_with(|| Queue {
            contact_ms: now_ms,
            ..Queue::default()
        });
        if queue.is_silent(settings, now_ms) {
            queue.misses.clear();
            return None;
        }
        let queued = Queued {
            queued_ms: now_ms,
            offer_ms: now_ms,
            unsent: miss.unsent.clone(),
        };
        queue.misses.insert((miss.id, miss.key.clone()), queued);
        Some(std::mem::take(&mut queue.waiting))
    }

    /// The next batch for a connector on `core`. If it is empty, the next miss wakes that core.
    pub(crate) fn offer(
        &self,
        (db, sink): SinkId,
        settings: ReadThrough,
        core: CoreId,
        now_ms: u64,
    ) -> Vec<Miss> {
        let mut queues = self.lock();
        let queue = queues.entry((db, sink)).or_default();
        queue.contact_ms = now_ms;
        queue.has_been_polled = true;
        let is_overdue = |queued: &Queued| now_ms > queued.queued_ms + settings.timeout_ms;
        while let Some(oldest) = queue.misses.first_entry()
            && is_overdue(oldest.get())
        {
            oldest.remove();
        }
        let mut batch = Vec::new();
        // The cores' clocks may differ slightly, so a new miss is due at any time.
        let is_due = |queued: &Queued| queued.offer_ms <= now_ms.max(queued.queued_ms);
        let due = queue.misses.iter_mut().filter(|(_, queued)| is_due(queued));
        for ((id, key), queued) in due.take(BATCH_KEYS_MAX) {
            queued.offer_ms = now_ms + REOFFER_MS;
            batch.push(Miss {
                db,
                sink,
                id: *id,
                key: key.clone(),
                unsent: queued.unsent.clone(),
            });
        }
        if batch.is_empty() {
            queue.waiting.insert(core);
        }
        batch
    }

    /// Removes the misses that `fills` answer, and drops the fills that answer none.
    pub(crate) fn answer(&self, sink: SinkId, fills: &mut Vec<Fill>, now_ms: u64) {
        let mut queues = self.lock();
        let queue = queues.entry(sink).or_default();
        queue.contact_ms = now_ms;
        fills.retain(|Fill { miss, .. }| {
            let name = (miss.id, miss.key.clone());
            queue.misses.remove(&name).is_some()
        });
    }

    /// Whether a connector is there to answer a miss.
    pub(crate) fn is_served(&self, sink: SinkId, settings: ReadThrough, now_ms: u64) -> bool {
        let queues = self.lock();
        let queue = queues.get(&sink);
        queue.is_some_and(|queue| queue.has_been_polled && !queue.is_silent(settings, now_ms))
    }

    pub(crate) fn count(&self, sink: SinkId, outcome: Outcome) {
        if let Some(queue) = self.lock().get_mut(&sink) {
            queue.outcomes[outcome as usize] += 1;
        }
    }

    /// Forgets the sinks that have been dropped.
    pub(crate) fn retain(&self, definitions: &Definitions) {
        self.lock()
            .retain(|sink, _| settings_of(definitions, *sink).is_some());
    }

    pub(crate) fn collect(&self, definitions: &Definitions, settings: &Settings, out: &mut Scrape) {
        let queues = self.lock();
        let mut series = Vec::new();
        for (db, definition) in definitions {
            for sink in definition.read_through_sinks() {
                let queue = queues.get(&(*db, sink.id));
                let counts = queue.map(|queue| queue.outcomes).unwrap_or_default();
                for (outcome, count) in OUTCOME_NAMES.into_iter().zip(counts) {
                    let namespace = settings.namespaces.title(*db);
                    let labels = vec![namespace, sink.name.clone(), outcome.into()];
                    series.push((labels, count.into()));
                }
            }
        }
        if !series.is_empty() {
            out.add_series(metrics::SINK_LOADS_TOTAL, series);
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<SinkId, Queue>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// `None` unless the sink exists and reads through.
pub(crate) fn settings_of(definitions: &Definitions, (db, id): SinkId) -> Option<ReadThrough> {
    let mut sinks = definitions.get(&db)?.sinks.iter();
    sinks.find(|sink| sink.id == id)?.read_through
}
