//! The state of links and sinks, for `REGION STATUS` and the metrics.

use crate::Node;
use crate::protocol::Request;
use config::settings::Settings;
use replication::Network;
use serde_json::{Value, json};
use shards::Db;
use shards::change_index::{
    Backlog, Counts, Definition, Definitions, EXPELLED, ROLLED_BACK, SINK_ROLLED_BACK,
};
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use telemetry::prometheus::{Sample, Scrape, catalog};

pub(crate) const LINK_SUSPENDED: &str = "this data was restored, recovered or copied; to replace \
    the original, unlink, empty the namespace and link again, or run `corewheel region resume \
    --nothing-lost` if it was only moved";
pub const SINK_SUSPENDED: &str = "this data was restored, recovered or copied, and could overwrite \
    newer rows; to replace the original, run `connect load --replace` and `connect sink --drop`, \
    or `corewheel region resume --nothing-lost` if it was only moved";

/// One link or sink on one core, or the sum over several.
#[derive(Clone, Default, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize, serde::Serialize)]
pub struct Report {
    /// Why a link's changes are not being sent.
    pub(crate) error: Option<String>,
    #[serde(skip)]
    pub(crate) expelled: Option<u64>,
    pending: u64,
    lag_ms: u64,
    copying_partitions: u64,
    sent: u64,
    pub(crate) sent_bytes: u64,
    received: u64,
    conflicts: u64,
    oversized: u64,
}

/// The namespace, the ID of the link or sink, and the core.
type Id = (Db, u64, u16);

/// The reports of a leader's cores.
#[derive(Default)]
pub struct Reports(Mutex<BTreeMap<Id, Report>>);

impl Report {
    /// `None` if no core reports on it.
    fn sum(reports: &[(u64, Report)], id: u64) -> Option<Report> {
        reports
            .iter()
            .filter(|(other, _)| *other == id)
            .map(|(_, report)| report.clone())
            .reduce(|all, one| Report {
                // A rollback causes the other cores' errors.
                error: if one.is_rolled_back() {
                    one.error
                } else {
                    all.error.or(one.error)
                },
                expelled: all.expelled.max(one.expelled),
                pending: all.pending + one.pending,
                lag_ms: all.lag_ms.max(one.lag_ms),
                copying_partitions: all.copying_partitions + one.copying_partitions,
                sent: all.sent + one.sent,
                sent_bytes: all.sent_bytes + one.sent_bytes,
                received: all.received + one.received,
                conflicts: all.conflicts + one.conflicts,
                oversized: all.oversized + one.oversized,
            })
    }

    fn unconnected() -> Report {
        Report {
            error: Some("not connected yet".into()),
            ..Report::default()
        }
    }

    fn is_rolled_back(&self) -> bool {
        self.error
            .as_ref()
            .is_some_and(|error| error.ends_with(ROLLED_BACK))
    }

    fn state(&self) -> &'static str {
        match self {
            Report {
                expelled: Some(_), ..
            } => "expelled",
            Report {
                error: Some(error), ..
            } if error.ends_with(EXPELLED) => "expelled",
            report if report.is_rolled_back() => "suspended",
            Report { error: Some(_), .. } => "down",
            Report {
                copying_partitions: 1..,
                ..
            } => "copying",
            _ => "up",
        }
    }
}

impl Reports {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<Id, Report>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn define(&self, core: u16, definitions: &Definitions) {
        let mut reports = self.lock();
        let mut previous: BTreeMap<Id, Report> =
            reports.extract_if(.., |id, _| id.2 == core).collect();
        for id in definitions.iter().flat_map(|(db, definition)| {
            definition.consumers().map(|consumer| (*db, consumer, core))
        }) {
            reports.insert(id, previous.remove(&id).unwrap_or_else(Report::unconnected));
        }
    }

    pub(crate) fn change<T: Default>(&self, id: Id, change: impl FnOnce(&mut Report) -> T) -> T {
        self.lock().get_mut(&id).map(change).unwrap_or_default()
    }

    pub(crate) fn publish(
        &self,
        core: u16,
        backlogs: &BTreeMap<(Db, u64), Backlog>,
        counts: &BTreeMap<(Db, u64), Counts>,
    ) {
        for (&(db, id, _), report) in self.lock().iter_mut().filter(|(id, _)| id.2 == core) {
            let Backlog {
                changes,
                lag_ms,
                copying,
                expelled,
                is_rolled_back,
            } = backlogs.get(&(db, id)).copied().unwrap_or_default();
            if is_rolled_back {
                report.error = Some(ROLLED_BACK.into());
            } else if report.is_rolled_back() {
                // A link's sender reports its new state.
                report.error = Report::unconnected().error;
            }
            let Counts {
                sent,
                received,
                conflicts,
                oversized,
            } = counts.get(&(db, id)).copied().unwrap_or_default();
            let (pending, copying_partitions, rest) = (changes, copying, std::mem::take(report));
            *report = Report {
                expelled,
                pending,
                lag_ms,
                copying_partitions,
                sent,
                received,
                conflicts,
                oversized,
                ..rest
            };
        }
    }

    /// Whether this group lacks writes that it has sent over a link.
    pub fn is_rolled_back(&self, db: Db, link: u64) -> bool {
        Report::sum(&self.of(db), link).is_some_and(|report| report.is_rolled_back())
    }

    /// The reports of a namespace, with the IDs of their links and sinks.
    pub fn of(&self, db: Db) -> Vec<(u64, Report)> {
        self.lock()
            .range((db, 0, 0)..=(db, u64::MAX, u16::MAX))
            .map(|(id, report)| (id.1, report.clone()))
            .collect()
    }

    /// Adds this group's metrics, if the node leads it.
    pub fn collect(&self, definitions: &Definitions, settings: &Settings, out: &mut Scrape) {
        let (mut links, mut sinks) = (Vec::new(), Vec::new());
        for (db, definition) in definitions {
            let reports = self.of(*db);
            let series = |id, name: &String| {
                Some((
                    vec![settings.namespaces.title(*db), name.clone()],
                    Report::sum(&reports, id)?,
                ))
            };
            links.extend(
                definition
                    .links
                    .iter()
                    .filter_map(|link| series(link.id, &link.region)),
            );
            sinks.extend(
                definition
                    .sinks
                    .iter()
                    .filter_map(|sink| series(sink.id, &sink.name)),
            );
        }
        let mut add = |metric, of: &[(Vec<String>, Report)], sample: fn(&Report) -> Sample| {
            if !of.is_empty() {
                out.add_series(
                    metric,
                    of.iter()
                        .map(|(labels, report)| (labels.clone(), sample(report)))
                        .collect(),
                );
            }
        };
        let lag = |report: &Report| Sample::Float(report.lag_ms as f64 / 1000.0);
        add(catalog::REGION_LINK_UP, &links, |report| {
            u8::from(report.error.is_none() && report.expelled.is_none()).into()
        });
        add(catalog::REGION_LAG_SECONDS, &links, lag);
        add(catalog::REGION_PENDING_CHANGES, &links, |report| {
            report.pending.into()
        });
        add(catalog::REGION_SENT_CHANGES_TOTAL, &links, |report| {
            report.sent.into()
        });
        add(catalog::REGION_SENT_BYTES_TOTAL, &links, |report| {
            report.sent_bytes.into()
        });
        add(catalog::REGION_RECEIVED_CHANGES_TOTAL, &links, |report| {
            report.received.into()
        });
        add(catalog::REGION_CONFLICTS_TOTAL, &links, |report| {
            report.conflicts.into()
        });
        add(catalog::REGION_OVERSIZED_VALUES_TOTAL, &links, |report| {
            report.oversized.into()
        });
        add(catalog::SINK_LAG_SECONDS, &sinks, lag);
        add(catalog::SINK_PENDING_CHANGES, &sinks, |report| {
            report.pending.into()
        });
    }
}

/// The reports of a namespace in all groups.
pub async fn gather(
    network: &Network,
    node: &dyn Node,
    db: Db,
) -> Result<Vec<(u64, Report)>, String> {
    let mut reports = Vec::new();
    for group in node.all_groups() {
        reports.append(&mut Request::Status { db: db.0 }.send(network, group, 0).await?);
    }
    Ok(reports)
}

/// A namespace's part of the reply to `REGION STATUS`.
pub fn describe(
    namespace: &str,
    definition: &Definition,
    reports: &[(u64, Report)],
    is_suspended: impl Fn(u64) -> bool,
) -> Value {
    let links = definition.links.iter().map(|link| {
        let report = Report::sum(reports, link.id).unwrap_or_else(Report::unconnected);
        let mut fields = json!(report);
        fields["region"] = json!(link.region);
        fields["state"] = json!(report.state());
        if report.expelled.is_some() {
            // It outlasts any other cause.
            fields["error"] = json!(EXPELLED);
        } else if is_suspended(link.id) {
            fields["state"] = json!("suspended");
            fields["error"] = json!(LINK_SUSPENDED);
        }
        fields["addresses"] = link.addresses.split(',').collect();
        fields["expel_after_seconds"] = json!(link.expel_after_ms / 1000);
        fields
    });
    let sinks = definition.sinks.iter().map(|sink| {
        let report = Report::sum(reports, sink.id).unwrap_or_default();
        let error = if is_suspended(sink.id) {
            Some(SINK_SUSPENDED)
        } else {
            report.is_rolled_back().then_some(SINK_ROLLED_BACK)
        };
        let Report {
            pending,
            lag_ms,
            copying_partitions,
            ..
        } = report;
        let prefix = String::from_utf8_lossy(&sink.prefix);
        json!({
            "name": sink.name,
            "prefix": prefix,
            "pending": pending,
            "lag_ms": lag_ms,
            "copying_partitions": copying_partitions,
            "error": error,
        })
    });
    json!({
        "namespace": namespace,
        "region": (!definition.links.is_empty()).then_some(&definition.region),
        "counters": Vec::from_iter(
            definition
                .counters
                .iter()
                .map(|prefix| String::from_utf8_lossy(prefix)),
        ),
        "links": Vec::from_iter(links),
        "sinks": Vec::from_iter(sinks),
    })
}
