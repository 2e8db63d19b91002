//! Sends traces and metrics to an OpenTelemetry collector, using OTLP/HTTP with JSON or protobuf.
//! What the collector does not accept is dropped.

mod protobuf;

use crate::config::Collector;
use crate::pool::Pool;
use percent_encoding::percent_decode_str;
use reqwest::StatusCode;
use reqwest::header::{CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue};
use serde_json::{Value as Json, json};
use std::time::Duration;

/// How long the collector may take.
const EXPORT_TIMEOUT: Duration = Duration::from_secs(5);
/// How much of a refusal is logged.
const REASON_BYTES_MAX: usize = 300;

#[derive(Clone, Copy, PartialEq)]
enum Encoding {
    Json,
    Protobuf,
}

/// The connection for one signal.
pub(crate) struct Exporter {
    /// `traces` or `metrics`.
    signal: &'static str,
    client: reqwest::Client,
    url: String,
    encoding: Encoding,
    /// Whether the environment leaves the encoding open.
    may_switch_encoding: bool,
    is_failing: bool,
}

impl Exporter {
    /// Logs the reason if there can be none.
    pub(crate) fn new(signal: &'static str, url: String) -> Option<Exporter> {
        // A provider may already be installed.
        #[allow(deprecated, reason = "aws-lc-rs takes minutes longer to build")]
        let _ = rustls::crypto::ring::default_provider().install_default();
        let mut builder = reqwest::Client::builder()
            .timeout(EXPORT_TIMEOUT)
            .default_headers(headers(signal));
        if url.starts_with("http://") {
            // Plain HTTP must also work on a system without CA certificates.
            builder = builder.tls_certs_only([]);
        }
        let client = builder.build().inspect_err(
            |error| tracing::error!(%error, "cannot export {signal}: cannot create the HTTP client")
        );
        let configured = configured_encoding(signal);
        Some(Exporter {
            signal,
            client: client.ok()?,
            url,
            encoding: configured.unwrap_or(Encoding::Json),
            may_switch_encoding: configured.is_none(),
            is_failing: false,
        })
    }

    pub(crate) async fn send(&mut self, request: &Json) {
        let mut sent = self.post(request).await;
        let rejects_encoding = sent
            .as_ref()
            .is_ok_and(|response| response.status() == StatusCode::UNSUPPORTED_MEDIA_TYPE);
        if rejects_encoding && std::mem::take(&mut self.may_switch_encoding) {
            tracing::info!(
                "the collector rejects JSON; sending {} as protobuf",
                self.signal
            );
            self.encoding = Encoding::Protobuf;
            sent = self.post(request).await;
        }
        let error = match sent {
            Ok(response) if response.status().is_success() => None,
            Ok(mut response) => {
                let body = response.chunk().await.ok().flatten().unwrap_or_default();
                Some(format!(
                    "{}: {}",
                    response.status(),
                    body[..body.len().min(REASON_BYTES_MAX)].escape_ascii()
                ))
            }
            Err(error) => Some(error),
        };
        if let Some(error) = error.as_ref().filter(|_| !self.is_failing) {
            tracing::warn!(
                %error,
                url = %without_secrets(&self.url),
                "export failed; dropping {} until the collector recovers",
                self.signal
            );
        }
        self.is_failing = error.is_some();
    }

    async fn post(&self, request: &Json) -> Result<reqwest::Response, String> {
        let (content_type, body) = match self.encoding {
            Encoding::Json => ("application/json", request.to_string().into_bytes()),
            Encoding::Protobuf => (
                "application/x-protobuf",
                protobuf::encode(request).map_err(|error| format!("cannot encode: {error}"))?,
            ),
        };
        let post = self
            .client
            .post(&self.url)
            .header(CONTENT_TYPE, content_type);
        let sent = post.body(body).send().await;
        // The address may have a password in it.
        sent.map_err(|error| error.without_url().to_string())
    }
}

/// The user's part and the query may hold credentials.
fn without_secrets(url: &str) -> String {
    match reqwest::Url::parse(url) {
        Ok(url) => url.origin().ascii_serialization() + url.path(),
        Err(error) => format!("({error})"),
    }
}

fn configured_encoding(signal: &str) -> Option<Encoding> {
    let protocol = signal_variable(signal, "PROTOCOL")?;
    match protocol.to_ascii_lowercase().as_str() {
        "http/json" => Some(Encoding::Json),
        "http/protobuf" => Some(Encoding::Protobuf),
        _ => {
            tracing::warn!(
                "ignoring the OTLP protocol {protocol} for {signal}: expected http/protobuf or \
                 http/json"
            );
            None
        }
    }
}

/// The specification treats a signal's own variable as a complete URL, and any other endpoint as a
/// base URL.
pub(crate) fn traces_url(collector: &Collector) -> String {
    variable("TRACES_ENDPOINT")
        .filter(|url| *url == collector.endpoint)
        .unwrap_or_else(|| with_path(&collector.endpoint, "traces"))
}

fn metrics_url(collector: Option<&Collector>) -> Option<String> {
    let base = collector
        .map(|collector| collector.endpoint.clone())
        .filter(|url| variable("TRACES_ENDPOINT").as_ref() != Some(url));
    variable("METRICS_ENDPOINT").or_else(|| {
        Some(with_path(
            &base.or_else(|| variable("ENDPOINT"))?,
            "metrics",
        ))
    })
}

fn with_path(base: &str, signal: &str) -> String {
    format!("{}/v1/{signal}", base.trim_end_matches('/'))
}

fn variable(name: &str) -> Option<String> {
    std::env::var(format!("OTEL_EXPORTER_OTLP_{name}"))
        .ok()
        .filter(|value| !value.is_empty())
}

/// A signal's own variable takes precedence.
fn signal_variable(signal: &str, name: &str) -> Option<String> {
    variable(&format!("{}_{name}", signal.to_uppercase())).or_else(|| variable(name))
}

/// Parses a percent-encoded `name=value` list.
fn pairs(list: &str) -> impl Iterator<Item = (&str, String)> {
    list.split(',').filter_map(|pair| {
        let (name, value) = pair.split_once('=')?;
        Some((
            name.trim(),
            percent_decode_str(value.trim())
                .decode_utf8()
                .ok()?
                .into_owned(),
        ))
    })
}

fn headers(signal: &str) -> HeaderMap {
    let list = signal_variable(signal, "HEADERS").unwrap_or_default();
    let header = |(name, value): (&str, String)| {
        let mut value = HeaderValue::from_str(&value).ok()?;
        value.set_sensitive(true);
        Some((HeaderName::from_bytes(name.as_bytes()).ok()?, value))
    };
    pairs(&list).filter_map(header).collect()
}

/// What identifies this server. `OTEL_RESOURCE_ATTRIBUTES` and `OTEL_SERVICE_NAME` override the
/// defaults.
pub(crate) fn resource(port: &str) -> Json {
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    let given = std::env::var("OTEL_RESOURCE_ATTRIBUTES").unwrap_or_default();
    let defaults = [
        ("service.name", "corewheel".to_owned()),
        ("service.instance.id", format!("{}:{port}", host.trim())),
    ];
    let name = std::env::var("OTEL_SERVICE_NAME")
        .ok()
        .map(|name| ("service.name", name));
    let attributes: std::collections::BTreeMap<&str, String> = defaults
        .into_iter()
        .chain(pairs(&given))
        .chain(name)
        .collect();
    json!({
        "attributes": attributes.iter().map(|(key, value)| attribute(key, value)).collect::<Json>()
    })
}

pub(crate) fn scope() -> Json {
    json!({"name": "corewheel", "version": env!("CARGO_PKG_VERSION")})
}

pub(crate) fn attribute(key: &str, value: &str) -> Json {
    json!({"key": key, "value": {"stringValue": value}})
}

/// Sends all metrics at each interval. They are cumulative, so a dropped export loses only detail.
pub(crate) async fn export_metrics(
    pool: Pool,
    collector: Option<Collector>,
    resource: Json,
    every: Duration,
) {
    let equals = |name, expected: &str| {
        std::env::var(name).is_ok_and(|value| value.eq_ignore_ascii_case(expected))
    };
    if equals("OTEL_SDK_DISABLED", "true") || equals("OTEL_METRICS_EXPORTER", "none") {
        return tracing::info!(
            "not exporting metrics, because of OTEL_SDK_DISABLED or OTEL_METRICS_EXPORTER"
        );
    }
    let Some(url) = metrics_url(collector.as_ref()) else {
        return tracing::error!(
            "otlp-metrics-every-s needs --otlp-endpoint or OTEL_EXPORTER_OTLP_METRICS_ENDPOINT"
        );
    };
    let Some(mut exporter) = Exporter::new("metrics", url) else {
        return;
    };
    let mut ticks = tokio::time::interval(every);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Skip);
    loop {
        ticks.tick().await;
        let shares = pool.tenants().metrics();
        let command: Vec<&str> = ["GATEWAY", "METRICS", "OTLP"]
            .into_iter()
            .chain(shares.iter().map(String::as_str))
            .collect();
        let text = pool
            .ask_as_gateway(&command)
            .await
            .and_then(crate::answer::text);
        if let Some(metrics) = text
            .ok()
            .and_then(|text| serde_json::from_str::<Json>(&text).ok())
        {
            let scoped = json!({"scope": scope(), "metrics": metrics});
            exporter
                .send(
                    &json!({"resourceMetrics": [{"resource": resource, "scopeMetrics": [scoped]}]}),
                )
                .await;
        }
    }
}
