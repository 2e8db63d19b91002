//! Exports request traces to an OpenTelemetry collector once a second, using OTLP/HTTP with JSON.
//!
//! Each request is a span with one child per latency phase, named by OpenTelemetry's database conventions. Spans that the collector does
//! not accept are dropped.

use crate::answer::{integer, parts, text};
use crate::config::Collector;
use crate::pool::{Pool, PoolError};
use percent_encoding::percent_decode_str;
use reqwest::header::{CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue};
use serde_json::{Value as Json, json};
use shards::wire::Value;
use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

/// Polling interval.
const EVERY: Duration = Duration::from_secs(1);
/// How long the collector may take.
const EXPORT_TIMEOUT: Duration = Duration::from_secs(5);

/// Latency phases, in the order of the server's reply.
const PARTS: [&str; 6] = ["parse", "queue", "hop", "apply", "sync", "send"];

/// OTLP span kinds and status code.
const KIND_INTERNAL: u8 = 1;
const KIND_SERVER: u8 = 2;
const STATUS_ERROR: u8 = 2;

/// Validates a `traceparent` header. Returns `None` if it is unsampled or invalid, which W3C requires to be ignored.
pub(crate) fn parent_of(header: &str) -> Option<String> {
    let header = header.trim();
    let (trace, span, flags) = split(header)?;
    let is_hex = |word: &str| word.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
    let is_id = |word: &str| is_hex(word) && word.bytes().any(|byte| byte != b'0');
    let is_sampled = u8::from_str_radix(flags, 16).is_ok_and(|flags| flags & 1 == 1);
    (is_id(trace) && is_id(span) && is_sampled && !header.starts_with("ff")).then(|| header[..55].to_owned())
}

/// The trace, the span and the flags of a `traceparent`.
fn split(header: &str) -> Option<(&str, &str, &str)> {
    let (head, rest) = header.split_at_checked(55)?;
    let mut words = head.split('-');
    let (version, trace, span, flags) = (words.next()?, words.next()?, words.next()?, words.next()?);
    let is_whole = version.len() == 2 && trace.len() == 32 && span.len() == 16 && flags.len() == 2;
    // Only later versions may have extra fields.
    (is_whole && (rest.is_empty() || (version != "00" && rest.starts_with('-')))).then_some((trace, span, flags))
}

/// The export loop.
pub(crate) async fn export(pool: Pool, collector: Collector) {
    // A provider may already be installed.
    let _ = rustls::crypto::ring::default_provider().install_default();
    let mut builder = reqwest::Client::builder().timeout(EXPORT_TIMEOUT).default_headers(headers());
    if collector.endpoint.starts_with("http://") {
        // Plain HTTP must also work on a system without CA certificates.
        builder = builder.tls_certs_only([]);
    }
    let client = match builder.build() {
        Ok(client) => client,
        Err(error) => return tracing::error!(%error, "trace export is disabled: cannot create the HTTP client"),
    };
    // The specification treats the signal-specific variable as a complete URL, and any other endpoint as a base URL.
    let complete = std::env::var("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT").ok().filter(|url| *url == collector.endpoint);
    let url = complete.unwrap_or_else(|| format!("{}/v1/traces", collector.endpoint.trim_end_matches('/')));
    let writer = Writer::new(&collector);
    let mut is_failing = false;
    loop {
        tokio::time::sleep(EVERY).await;
        let Ok(Ok(spans)) = pool.ask_as_gateway(&["GATEWAY", "TRACES"]).await.map(|told| writer.spans(told)) else { continue };
        if spans.is_empty() {
            continue;
        }
        let sent = client.post(&url).header(CONTENT_TYPE, "application/json").body(writer.request(spans).to_string()).send().await;
        // The address may have a password in it.
        match sent.and_then(reqwest::Response::error_for_status).map_err(reqwest::Error::without_url) {
            Ok(_) => is_failing = false,
            Err(error) if !is_failing => {
                is_failing = true;
                tracing::warn!(%error, "trace export failed; dropping traces until the collector recovers");
            }
            Err(_) => {}
        }
    }
}

/// Parses the percent-encoded `name=value` list in the OTLP headers variable.
fn headers() -> HeaderMap {
    let variable = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
    let list = variable("OTEL_EXPORTER_OTLP_TRACES_HEADERS").or_else(|| variable("OTEL_EXPORTER_OTLP_HEADERS")).unwrap_or_default();
    let pairs = list.split(',').filter_map(|pair| {
        let (name, value) = pair.split_once('=')?;
        let mut value = HeaderValue::from_str(&percent_decode_str(value.trim()).decode_utf8().ok()?).ok()?;
        value.set_sensitive(true);
        Some((HeaderName::from_bytes(name.trim().as_bytes()).ok()?, value))
    });
    pairs.collect()
}

/// Converts the server's traces to OTLP spans.
struct Writer {
    service: String,
    collector: Collector,
    /// Keyed hash of a counter, for unpredictable IDs.
    id_hasher: RandomState,
    drawn: std::cell::Cell<u64>,
}

impl Writer {
    fn new(collector: &Collector) -> Writer {
        let service = std::env::var("OTEL_SERVICE_NAME").unwrap_or_else(|_| "corewheel".to_owned());
        Writer { service, collector: collector.clone(), id_hasher: RandomState::new(), drawn: 0.into() }
    }

    fn id(&self) -> String {
        self.drawn.set(self.drawn.get() + 1);
        format!("{:016x}", self.id_hasher.hash_one(self.drawn.get()).max(1))
    }

    /// The body of a request to the collector.
    fn request(&self, spans: Vec<Json>) -> Json {
        json!({"resourceSpans": [{
            "resource": {"attributes": [attribute("service.name", &self.service)]},
            "scopeSpans": [{"scope": {"name": "corewheel", "version": env!("CARGO_PKG_VERSION")}, "spans": spans}],
        }]})
    }

    fn spans(&self, told: Value) -> Result<Vec<Json>, PoolError> {
        let mut spans = Vec::new();
        for trace in parts(told)? {
            self.put(parts(trace)?, &mut spans)?;
        }
        Ok(spans)
    }

    /// Appends a request span and consecutive child spans for its nonzero phases. `hop` covers both directions.
    fn put(&self, told: Vec<Value>, spans: &mut Vec<Json>) -> Result<(), PoolError> {
        let Ok([parent, command, db, error, core, came, times @ ..]) = <[Value; 12]>::try_from(told) else { return Err(PoolError::Odd) };
        let (parent, error) = (text(parent)?, text(error)?);
        let (trace, above) = match split(&parent) {
            Some((trace, above, _)) => (trace.to_owned(), above.to_owned()),
            None => (self.id() + &self.id(), String::new()),
        };
        let command = text(command)?.replace('|', " ").to_uppercase();
        let (own, came) = (self.id(), integer(came)?);
        let mut children = Vec::new();
        let mut at = came;
        for (name, ns) in PARTS.iter().zip(times) {
            let ns = integer(ns)?;
            if ns > 0 {
                children.push(json!({
                    "traceId": trace, "spanId": self.id(), "parentSpanId": own, "name": name, "kind": KIND_INTERNAL,
                    "startTimeUnixNano": at.to_string(), "endTimeUnixNano": (at + ns).to_string(),
                }));
            }
            at += ns;
        }
        let mut attributes = vec![
            attribute("db.system.name", "corewheel"),
            attribute("db.operation.name", &command),
            attribute("db.namespace", &integer(db)?.to_string()),
            number("corewheel.core", integer(core)?),
        ];
        if let Some(server) = self.collector.server {
            attributes.extend([attribute("server.address", &server.ip().to_string()), number("server.port", server.port().into())]);
        }
        let mut status = json!({});
        if !error.is_empty() {
            attributes.extend([attribute("db.response.status_code", &error), attribute("error.type", &error)]);
            status = json!({"code": STATUS_ERROR, "message": error});
        }
        spans.push(json!({
            "traceId": trace, "spanId": own, "parentSpanId": above, "name": command, "kind": KIND_SERVER,
            "startTimeUnixNano": came.to_string(), "endTimeUnixNano": at.to_string(), "attributes": attributes, "status": status,
        }));
        spans.append(&mut children);
        Ok(())
    }
}

fn attribute(key: &str, value: &str) -> Json {
    json!({"key": key, "value": {"stringValue": value}})
}

/// OTLP encodes 64-bit integers as JSON strings.
fn number(key: &str, value: i64) -> Json {
    json!({"key": key, "value": {"intValue": value.to_string()}})
}

#[cfg(test)]
mod tests {
    use super::*;

    const PARENT: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";

    #[test]
    fn only_a_sampled_parent_that_makes_sense_is_followed() {
        assert_eq!(parent_of(PARENT).as_deref(), Some(PARENT));
        assert_eq!(parent_of(&format!("01{}-more", &PARENT[2..])).map(|parent| parent.len()), Some(55));
        let wrong = [
            PARENT.replace("-01", "-00"),
            PARENT.replace("0af7", "0AF7"),
            PARENT.replace("00-0a", "ff-0a"),
            format!("{PARENT}-more"),
            PARENT.replace("b7ad6b7169203331", "0000000000000000"),
            PARENT[..54].to_owned(),
            "é".repeat(40),
            String::new(),
        ];
        wrong.iter().for_each(|header| assert_eq!(parent_of(header), None, "{header}"));
    }

    #[test]
    fn a_request_is_a_span_with_its_parts_below() {
        let word = |text: &str| Value::Bulk(text.into());
        let mut told = vec![word(PARENT), word("config|get"), Value::Integer(3), word("ERR"), Value::Integer(1), Value::Integer(1000)];
        told.extend([10, 0, 20, 5, 0, 7].map(Value::Integer));
        let writer = Writer::new(&Collector { endpoint: String::new(), server: "127.0.0.1:6379".parse().ok() });
        let spans = writer.spans(Value::Array(vec![Value::Array(told)])).unwrap();
        let shown: Vec<String> = spans
            .iter()
            .map(|span| {
                format!("{} {} {}", span["name"].as_str().unwrap(), span["startTimeUnixNano"], span["endTimeUnixNano"]).replace('"', "")
            })
            .collect();
        assert_eq!(shown, ["CONFIG GET 1000 1042", "parse 1000 1010", "hop 1010 1030", "apply 1030 1035", "send 1035 1042"]);
        assert_eq!((&spans[0]["parentSpanId"], &spans[0]["status"]["code"]), (&json!("b7ad6b7169203331"), &json!(2)));
        assert!(spans[1..].iter().all(|span| span["parentSpanId"] == spans[0]["spanId"] && span["traceId"] == spans[0]["traceId"]));
        let wants = [("db.operation.name", "CONFIG GET"), ("db.namespace", "3"), ("error.type", "ERR"), ("server.address", "127.0.0.1")];
        wants.iter().for_each(|(key, value)| assert!(spans[0]["attributes"].as_array().unwrap().contains(&attribute(key, value)), "{key}"));
    }
}
