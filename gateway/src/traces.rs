//! Exports request traces to an OpenTelemetry collector once a second.
//!
//! Each request is a span with one child per latency phase, named by OpenTelemetry's database
//! conventions. A SQL statement is a span without children.

use crate::answer::{integer, parts, text};
use crate::config::Collector;
use crate::otlp::{Exporter, attribute, scope, traces_url};
use crate::pool::{Pool, PoolError};
use serde_json::{Value as Json, json};
use std::hash::{BuildHasher, RandomState};
use std::net::SocketAddr;
use std::time::Duration;
use wire::Value;

/// Polling interval.
const EVERY: Duration = Duration::from_secs(1);

/// Latency phases, in the order of the server's reply.
const PARTS: [&str; 6] = ["parse", "queue", "hop", "apply", "sync", "send"];

/// OTLP span kinds and status code.
const KIND_INTERNAL: u8 = 1;
const KIND_SERVER: u8 = 2;
const STATUS_ERROR: u8 = 2;

/// Validates a `traceparent` header. Returns `None` if it is unsampled or invalid, which W3C
/// requires to be ignored.
pub(crate) fn parent_of(header: &str) -> Option<String> {
    let header = header.trim();
    let (trace, span, flags) = split(header)?;
    let is_hex = |word: &str| {
        word.bytes()
            .all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
    };
    let is_id = |word: &str| is_hex(word) && word.bytes().any(|byte| byte != b'0');
    let is_sampled = u8::from_str_radix(flags, 16).is_ok_and(|flags| flags & 1 == 1);
    (is_id(trace) && is_id(span) && is_sampled && !header.starts_with("ff"))
        .then(|| header[..55].to_owned())
}

/// The trace, the span and the flags of a `traceparent`.
fn split(header: &str) -> Option<(&str, &str, &str)> {
    let (head, rest) = header.split_at_checked(55)?;
    let mut fields = head.split('-');
    let version = fields.next()?;
    let trace = fields.next()?;
    let span = fields.next()?;
    let flags = fields.next()?;
    let has_valid_lengths =
        version.len() == 2 && trace.len() == 32 && span.len() == 16 && flags.len() == 2;
    // Only later versions may have extra fields.
    (has_valid_lengths && (rest.is_empty() || (version != "00" && rest.starts_with('-'))))
        .then_some((trace, span, flags))
}

/// The export loop.
pub(crate) async fn export(pool: Pool, collector: Collector, resource: Json) {
    let Some(mut exporter) = Exporter::new("traces", traces_url(&collector)) else {
        return;
    };
    let writer = Writer::new(&collector);
    loop {
        tokio::time::sleep(EVERY).await;
        let requests = pool.ask_as_gateway(&["GATEWAY", "TRACES"]).await;
        let mut spans = requests
            .and_then(|reply| writer.spans(reply))
            .unwrap_or_default();
        let statements = pool.ask_as_gateway(&["GATEWAY", "SQL", "SPANS"]).await;
        for statement in statements.and_then(parts).unwrap_or_default() {
            spans.extend(writer.statement_span(statement).ok().flatten());
        }
        if !spans.is_empty() {
            exporter
                .send(&json!({
                    "resourceSpans": [{
                        "resource": resource,
                        "scopeSpans": [{"scope": scope(), "spans": spans}]
                    }]
                }))
                .await;
        }
    }
}

/// Converts the server's traces to OTLP spans.
struct Writer {
    collector: Collector,
    /// Keyed hash of a counter, for unpredictable IDs.
    id_hasher: RandomState,
    drawn: std::cell::Cell<u64>,
}

impl Writer {
    fn new(collector: &Collector) -> Writer {
        Writer {
            collector: collector.clone(),
            id_hasher: RandomState::new(),
            drawn: 0.into(),
        }
    }

    fn id(&self) -> String {
        self.drawn.set(self.drawn.get() + 1);
        format!("{:016x}", self.id_hasher.hash_one(self.drawn.get()).max(1))
    }

    fn spans(&self, reply: Value) -> Result<Vec<Json>, PoolError> {
        let mut spans = Vec::new();
        for trace in parts(reply)? {
            self.put(parts(trace)?, &mut spans)?;
        }
        Ok(spans)
    }

    /// Appends a request span and consecutive child spans for its nonzero phases. `hop` covers both
    /// directions.
    fn put(&self, reply: Vec<Value>, spans: &mut Vec<Json>) -> Result<(), PoolError> {
        let Ok([parent, command, db, error, core, received_ns, times @ ..]) =
            <[Value; 12]>::try_from(reply)
        else {
            return Err(PoolError::Odd);
        };
        let parent = text(parent)?;
        let error = text(error)?;
        let (trace, above) = self.ancestry(&parent);
        let command = text(command)?.replace('|', " ").to_uppercase();
        let own = self.id();
        let received_ns = integer(received_ns)?;
        let mut children = Vec::new();
        let mut at = received_ns;
        for (name, ns) in PARTS.iter().zip(times) {
            let ns = integer(ns)?;
            if ns > 0 {
                children.push(json!({
                    "traceId": trace,
                    "spanId": self.id(),
                    "parentSpanId": own,
                    "name": name,
                    "kind": KIND_INTERNAL,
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
            attributes.extend([
                attribute("server.address", &server.ip().to_string()),
                number("server.port", server.port().into()),
            ]);
        }
        let status = status(&error, &mut attributes);
        spans.push(json!({
            "traceId": trace,
            "spanId": own,
            "parentSpanId": above,
            "name": command,
            "kind": KIND_SERVER,
            "startTimeUnixNano": received_ns.to_string(),
            "endTimeUnixNano": at.to_string(),
            "attributes": attributes,
            "status": status,
        }));
        spans.append(&mut children);
        Ok(())
    }

    /// The span of a SQL statement, unless its `traceparent` is not valid.
    fn statement_span(&self, reply: Value) -> Result<Option<Json>, PoolError> {
        let Ok([started_ns, ns, texts @ ..]) = <[Value; 8]>::try_from(parts(reply)?) else {
            return Err(PoolError::Odd);
        };
        let [parent, client, application, database, query, sqlstate] = texts.map(text);
        let (parent, database, query) = (parent?, database?, query?);
        if !parent.is_empty() && parent_of(&parent).is_none() {
            return Ok(None);
        }
        let (trace, above) = self.ancestry(&parent);
        let mut words = query.split(|next: char| !next.is_ascii_alphabetic());
        let keyword = words.find(|word| !word.is_empty());
        let operation = keyword.unwrap_or_default().to_ascii_uppercase();
        let mut attributes = vec![
            attribute("db.system.name", "corewheel"),
            attribute("db.operation.name", &operation),
            attribute("db.namespace", &database),
            attribute("db.query.text", &query),
        ];
        if let Ok(client) = client?.parse::<SocketAddr>() {
            attributes.extend([
                attribute("client.address", &client.ip().to_string()),
                number("client.port", client.port().into()),
            ]);
        }
        if let Some(server) = self.collector.server {
            attributes.push(attribute("server.address", &server.ip().to_string()));
        }
        let application = application?;
        if !application.is_empty() {
            attributes.push(attribute("corewheel.application_name", &application));
        }
        let status = status(&sqlstate?, &mut attributes);
        let started_ns = integer(started_ns)?;
        Ok(Some(json!({
            "traceId": trace,
            "spanId": self.id(),
            "parentSpanId": above,
            "name": format!("{operation} {database}"),
            "kind": KIND_SERVER,
            "startTimeUnixNano": started_ns.to_string(),
            "endTimeUnixNano": started_ns.saturating_add(integer(ns)?).to_string(),
            "attributes": attributes,
            "status": status,
        })))
    }

    /// The trace and the parent span in a `traceparent`, or else a new trace.
    fn ancestry(&self, parent: &str) -> (String, String) {
        match split(parent) {
            Some((trace, above, _)) => (trace.to_owned(), above.to_owned()),
            None => (self.id() + &self.id(), String::new()),
        }
    }
}

/// The status of a span with this error code, which is empty for success. A failure also has
/// attributes.
fn status(error: &str, attributes: &mut Vec<Json>) -> Json {
    if error.is_empty() {
        return json!({});
    }
    attributes.extend([
        attribute("db.response.status_code", error),
        attribute("error.type", error),
    ]);
    json!({"code": STATUS_ERROR, "message": error})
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
    fn only_a_valid_sampled_parent_is_followed() {
        assert_eq!(parent_of(PARENT).as_deref(), Some(PARENT));
        assert_eq!(
            parent_of(&format!("01{}-more", &PARENT[2..])).map(|parent| parent.len()),
            Some(55)
        );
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
        wrong
            .iter()
            .for_each(|header| assert_eq!(parent_of(header), None, "{header}"));
    }

    #[test]
    fn a_request_has_a_child_span_for_each_stage() {
        let word = |text: &str| Value::Bulk(text.into());
        let mut reply = vec![
            word(PARENT),
            word("config|get"),
            Value::Integer(3),
            word("ERR"),
            Value::Integer(1),
            Value::Integer(1000),
        ];
        reply.extend([10, 0, 20, 5, 0, 7].map(Value::Integer));
        let writer = Writer::new(&Collector {
            endpoint: String::new(),
            server: "127.0.0.1:6379".parse().ok(),
        });
        let spans = writer
            .spans(Value::Array(vec![Value::Array(reply)]))
            .unwrap();
        let shown: Vec<String> = spans
            .iter()
            .map(|span| {
                format!(
                    "{} {} {}",
                    span["name"].as_str().unwrap(),
                    span["startTimeUnixNano"],
                    span["endTimeUnixNano"]
                )
                .replace('"', "")
            })
            .collect();
        assert_eq!(
            shown,
            [
                "CONFIG GET 1000 1042",
                "parse 1000 1010",
                "hop 1010 1030",
                "apply 1030 1035",
                "send 1035 1042"
            ]
        );
        assert_eq!(
            (&spans[0]["parentSpanId"], &spans[0]["status"]["code"]),
            (&json!("b7ad6b7169203331"), &json!(2))
        );
        assert!(
            spans[1..]
                .iter()
                .all(|span| span["parentSpanId"] == spans[0]["spanId"]
                    && span["traceId"] == spans[0]["traceId"])
        );
        let wants = [
            ("db.operation.name", "CONFIG GET"),
            ("db.namespace", "3"),
            ("error.type", "ERR"),
            ("server.address", "127.0.0.1"),
        ];
        wants.iter().for_each(|(key, value)| {
            assert!(
                spans[0]["attributes"]
                    .as_array()
                    .unwrap()
                    .contains(&attribute(key, value)),
                "{key}"
            )
        });
    }
}
