//! `/v1/timeseries`, `/v1/doctor` and `/v1/settings`: this node's recent metrics, diagnostic
//! findings and annotated configuration.

use super::error::{ApiError, Reply};
use super::input::{QueryParams, Session};
use super::nodes::{NodeScope, NodeSession};
use crate::answer::{self, Fields};
use crate::config::{SettingInfo, Setup};
use axum::{Extension, Json};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use utoipa::{IntoParams, ToSchema};
use wire::Value;

/// Users are read from the leader, and the other findings matter most when there is none.
const USERS_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct Since {
    /// Return only samples with a later `time_ms`.
    #[param(format = "uint64")]
    after_ms: Option<u64>,
    /// How far to go back.
    #[param(minimum = 1, maximum = 24, default = 1)]
    hours: Option<u64>,
}

/// Five seconds of activity, or up to a minute if it is older than an hour.
#[derive(Deserialize, Serialize, ToSchema)]
struct MetricsSample {
    /// The end of the interval, in Unix milliseconds.
    time_ms: u64,
    /// The time that the sample covers.
    interval_ms: u64,
    commands_per_s: f64,
    /// The number of reads behind `hit_rate`.
    reads: u64,
    /// Fraction of reads that found their key; null without reads.
    hit_rate: Option<f64>,
    /// Memory that counts toward `maxmemory`.
    memory_bytes: u64,
    /// Median execution time. Percentiles are rounded up to a power of two, and null if no command
    /// was timed.
    p50_ns: Option<u64>,
    p99_ns: Option<u64>,
    p999_ns: Option<u64>,
    /// Fraction of time that each core was busy.
    core_load: Vec<f64>,
}

/// Recent metrics and the memory forecast.
#[derive(Serialize, ToSchema)]
pub(super) struct TimeSeries {
    /// Oldest first.
    samples: Vec<MetricsSample>,
    /// Seconds until `maxmemory` is reached at the current growth rate; null if there is no such
    /// trend.
    memory_full_in_s: Option<u64>,
}

/// Get up to a day of the main metrics. Requires permission to run `INFO`.
#[utoipa::path(
    get, path = "/v1/timeseries", tag = "operators", params(Since, NodeScope),
    responses((
        status = 200,
        description = "720 samples for the last hour, and 60 for each earlier one.",
        body = TimeSeries,
    ))
)]
pub(super) async fn read(
    NodeSession { session, .. }: NodeSession,
    QueryParams(since): QueryParams<Since>,
) -> Reply<TimeSeries> {
    let hours @ 1..=24 = since.hours.unwrap_or(1) else {
        return Err(ApiError::malformed("hours: expected a number from 1 to 24"));
    };
    let now = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    let start_ms = (now
        .saturating_sub(Duration::from_secs(hours * 3600))
        .as_millis() as u64)
        .max(since.after_ms.unwrap_or(0));
    let info = answer::text(session.ask(&["INFO", "memory"]).await?)?;
    let mut samples: Vec<MetricsSample> = Vec::new();
    loop {
        let after_ms = samples
            .last()
            .map_or(start_ms, |last| last.time_ms)
            .to_string();
        let page = answer::text(
            session
                .pool
                .ask_as_gateway(&["GATEWAY", "METRICS", "HISTORY", &after_ms])
                .await?,
        )?;
        let page: Vec<MetricsSample> =
            serde_json::from_str(&page).map_err(|_| ApiError::internal())?;
        if page.is_empty() {
            return Ok(Json(TimeSeries {
                samples,
                memory_full_in_s: Fields::of_info(&info).text("memory_full_in_s").parse().ok(),
            }));
        }
        samples.extend(page);
    }
}

/// The result of one check.
#[derive(Deserialize, Serialize, ToSchema)]
pub(super) struct DoctorFinding {
    check: String,
    /// `good`, `advice` or `bad`.
    verdict: String,
    measured: String,
    /// Why it matters; empty if the verdict is good.
    reason: String,
    /// What to change; empty if the verdict is good.
    fix: String,
}

/// Run the checks of `corewheel doctor`. Requires permission to run `INFO` and `CONFIG GET`.
#[utoipa::path(
    get,
    path = "/v1/doctor",
    tag = "operators",
    responses((status = 200, description = "The findings, worst first.", body = Vec<DoctorFinding>))
)]
pub(super) async fn run(
    session: Session,
    Extension(setup): Extension<Arc<Setup>>,
) -> Reply<Vec<DoctorFinding>> {
    let diagnose = setup.diagnose.ok_or_else(|| ApiError::not_found("route"))?;
    let info = session.ask(&["INFO", "everything"]).await?;
    let config = session.ask(&["CONFIG", "GET", "*"]).await?;
    let users = session
        .pool
        .ask(&session.caller.renewed(USERS_TIMEOUT), &["ACL", "LIST"])
        .await
        .unwrap_or(Value::Null);
    let findings = tokio::task::spawn_blocking(move || diagnose(&info, &config, &users))
        .await
        .map_err(|_| ApiError::internal())?;
    serde_json::from_value(findings)
        .map(Json)
        .map_err(|_| ApiError::internal())
}

/// List settings with their descriptions and sources. Secrets are redacted.
#[utoipa::path(
    get,
    path = "/v1/settings",
    tag = "operators",
    responses((status = 200, description = "The settings, by name.", body = Vec<SettingInfo>))
)]
pub(super) async fn list(
    session: Session,
    Extension(setup): Extension<Arc<Setup>>,
) -> Reply<Vec<SettingInfo>> {
    let mut settings = setup.settings.clone();
    for (name, value) in answer::pairs(session.ask(&["CONFIG", "GET", "*"]).await?)? {
        let value = answer::text(value)?;
        if let Some(setting) = settings
            .iter_mut()
            .find(|setting| setting.name == name && setting.value != value)
        {
            setting.value = value;
            setting.source = "runtime".to_owned();
        }
    }
    Ok(Json(settings))
}
