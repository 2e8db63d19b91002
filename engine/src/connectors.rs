//! The liveness and lag of mirrors and sinks, for `CONNECTOR STATUS` and the metrics.
//!
//! The catalog persists which connectors should be running. Their reports are only in a leader's
//! memory, so after a restart or a failover a connector is down until it reports again.

use crate::loads::Queues;
use config::settings::Settings;
use persistence::records::catalog::Catalog;
use serde::{Deserialize, Serialize};
use shards::Db;
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use telemetry::prometheus::{Sample, Scrape, catalog as metrics};

/// A sink's connector reads many times a second, unless it is waiting for its database.
const SINK_TIMEOUT_MS: u64 = 30_000;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    Mirror,
    Sink,
}

impl Kind {
    fn name(self) -> &'static str {
        match self {
            Kind::Mirror => "mirror",
            Kind::Sink => "sink",
        }
    }
}

#[derive(Clone, Copy, Default, PartialEq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
enum State {
    #[default]
    Streaming,
    Copying,
    Retrying,
    /// The connector has exited.
    Failed,
    /// Its report is missing or has timed out.
    Down,
}

/// A connector's own account of its state. Unknown fields are ignored, for later connectors.
#[derive(Clone, Default, Deserialize, Serialize)]
pub(crate) struct Report {
    state: State,
    /// How long the report is valid.
    #[serde(skip_serializing)]
    timeout_ms: u64,
    /// Whether it lacks the mirror's lock, so that another connector may be active.
    #[serde(default, skip_serializing)]
    is_standby: bool,
    lag_ms: Option<u64>,
    /// PostgreSQL's WAL that the mirror has yet to apply.
    lag_bytes: Option<u64>,
    copying_tables: Option<u64>,
    rejected_rows: Option<u64>,
    error: Option<String>,
}

impl Report {
    /// What a `SINK READ` shows. The change index measures a sink's lag.
    pub(crate) fn of_sink() -> Report {
        Report {
            timeout_ms: SINK_TIMEOUT_MS,
            ..Report::default()
        }
    }
}

/// One element of the reply to `CONNECTOR STATUS`.
#[derive(Serialize)]
pub(crate) struct Status {
    #[serde(skip)]
    pub(crate) db: Db,
    namespace: String,
    kind: &'static str,
    name: String,
    /// The age of the report.
    silent_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    read_through: Option<ReadThroughStatus>,
    #[serde(flatten)]
    report: Report,
}

#[derive(Serialize)]
struct ReadThroughStatus {
    prefix: String,
    /// `None` in a group without partitions, which has no misses and no connector.
    serves_loads: Option<bool>,
    /// Whether `read-through-prefixes` covers it.
    is_required: bool,
}

type ConnectorId = (Db, Kind, String);

/// Each connector's last report, with the time of its arrival.
#[derive(Default)]
pub(crate) struct Reports(Mutex<BTreeMap<ConnectorId, (u64, Report)>>);

impl Reports {
    /// The connector must be in `catalog`, which bounds the number of reports.
    pub(crate) fn record(&self, catalog: &Catalog, id: ConnectorId, report: Report, now_ms: u64) {
        let mut reports = self.lock();
        let is_from_working_connector = |(at_ms, known): &(u64, Report)| {
            matches!(known.state, State::Streaming | State::Copying)
                && now_ms.saturating_sub(*at_ms) <= known.timeout_ms
        };
        // A standby's errors matter only while no other connector works.
        if report.is_standby && reports.get(&id).is_some_and(is_from_working_connector) {
            return;
        }
        let is_new = reports.insert(id, (now_ms, report)).is_none();
        if is_new {
            let defined = defined(catalog);
            reports.retain(|id, _| defined.binary_search(id).is_ok());
        }
    }

    /// `loads` is `None` if this group has no partitions.
    pub(crate) fn list(
        &self,
        catalog: &Catalog,
        settings: &Settings,
        loads: Option<&Queues>,
        now_ms: u64,
    ) -> Vec<Status> {
        let reports = self.lock();
        let describe = |id: ConnectorId| {
            let received = reports.get(&id);
            let silent_ms = received.map(|(at_ms, _)| now_ms.saturating_sub(*at_ms));
            let mut report = received
                .map(|(_, report)| report.clone())
                .unwrap_or_default();
            let is_late = silent_ms.is_none_or(|silent_ms| silent_ms > report.timeout_ms);
            let read_through = read_through_status(catalog, settings, &id, loads, now_ms);
            let fails_loads = read_through
                .as_ref()
                .is_some_and(|status| status.serves_loads == Some(false));
            if (is_late || fails_loads) && report.state != State::Failed {
                report.state = State::Down;
            }
            if let (State::Down | State::Failed, Some(lag_ms)) = (report.state, &mut report.lag_ms)
            {
                *lag_ms = lag_ms.saturating_add(silent_ms.unwrap_or(0));
            }
            let (db, kind, name) = id;
            Status {
                db,
                namespace: settings.namespaces.title(db),
                kind: kind.name(),
                name,
                silent_ms,
                read_through,
                report,
            }
        };
        defined(catalog).into_iter().map(describe).collect()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<ConnectorId, (u64, Report)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn read_through_status(
    catalog: &Catalog,
    settings: &Settings,
    (db, kind, name): &ConnectorId,
    loads: Option<&Queues>,
    now_ms: u64,
) -> Option<ReadThroughStatus> {
    let sink = catalog.sink(*db, name.as_bytes());
    let sink = sink.filter(|_| *kind == Kind::Sink)?;
    let timing = sink.read_through?;
    Some(ReadThroughStatus {
        prefix: String::from_utf8_lossy(&sink.prefix).into(),
        serves_loads: loads.map(|loads| loads.is_served((*db, sink.id), timing, now_ms)),
        is_required: persistence::records::read_through::is_required(*db, sink, settings),
    })
}

/// In order.
fn defined(catalog: &Catalog) -> Vec<ConnectorId> {
    let mirrors = catalog
        .mirrors()
        .map(|(db, name)| (db, Kind::Mirror, name.to_owned()));
    let mut ids: Vec<_> = mirrors.collect();
    for (db, definition) in catalog.changes() {
        let sinks = definition.sinks.iter();
        ids.extend(sinks.map(|sink| (*db, Kind::Sink, sink.name.clone())));
    }
    ids.sort_unstable();
    ids
}

pub(crate) fn collect(statuses: &[Status], out: &mut Scrape) {
    if statuses.is_empty() {
        return;
    }
    let liveness = statuses.iter().map(|status| {
        let labels = vec![
            status.namespace.clone(),
            status.kind.into(),
            status.name.clone(),
        ];
        let is_up = !matches!(status.report.state, State::Down | State::Failed);
        (labels, u8::from(is_up).into())
    });
    out.add_series(metrics::CONNECTOR_UP, liveness.collect());
    let mut add = |metric, sample: fn(&Status) -> Option<Sample>| {
        let series = statuses.iter().filter_map(|status| {
            let labels = vec![status.namespace.clone(), status.name.clone()];
            Some((labels, sample(status)?))
        });
        let series: Vec<_> = series.collect();
        if !series.is_empty() {
            out.add_series(metric, series);
        }
    };
    add(metrics::SINK_READ_THROUGH_UP, |status| {
        Some(u8::from(status.read_through.as_ref()?.serves_loads?).into())
    });
    add(metrics::MIRROR_LAG_SECONDS, |status| {
        Some(Sample::Float(status.report.lag_ms? as f64 / 1000.0))
    });
    add(metrics::MIRROR_LAG_BYTES, |status| {
        status.report.lag_bytes.map(Into::into)
    });
    add(metrics::MIRROR_COPYING_TABLES, |status| {
        status.report.copying_tables.map(Into::into)
    });
    add(metrics::MIRROR_REJECTED_ROWS, |status| {
        status.report.rejected_rows.map(Into::into)
    });
}
