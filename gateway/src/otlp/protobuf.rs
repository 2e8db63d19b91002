//! Converts an export from OTLP's JSON encoding, in which the server supplies metrics, to protobuf.
//!
//! The messages have only the fields that we send, and reject others so that none is silently lost.
//! The members of a `oneof` are optional fields, and enums are integers; both encode the same.

use prost::Message;
use serde::de::Error;
use serde::{Deserialize, Deserializer};
use serde_json::Value as Json;
use std::fmt::Display;
use std::str::FromStr;

pub(super) fn encode(request: &Json) -> serde_json::Result<Vec<u8>> {
    Ok(if request.get("resourceSpans").is_some() {
        TraceRequest::deserialize(request)?.encode_to_vec()
    } else {
        MetricsRequest::deserialize(request)?.encode_to_vec()
    })
}

#[derive(Message, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct TraceRequest {
    #[prost(message, repeated, tag = "1")]
    resource_spans: Vec<ResourceSpans>,
}

#[derive(Message, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct ResourceSpans {
    #[prost(message, optional, tag = "1")]
    resource: Option<Resource>,
    #[prost(message, repeated, tag = "2")]
    scope_spans: Vec<ScopeSpans>,
}

#[derive(Message, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct ScopeSpans {
    #[prost(message, optional, tag = "1")]
    scope: Option<Scope>,
    #[prost(message, repeated, tag = "2")]
    spans: Vec<Span>,
}

#[derive(Message, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct Span {
    #[prost(bytes, tag = "1")]
    #[serde(deserialize_with = "hex")]
    trace_id: Vec<u8>,
    #[prost(bytes, tag = "2")]
    #[serde(deserialize_with = "hex")]
    span_id: Vec<u8>,
    #[prost(bytes, tag = "4")]
    #[serde(deserialize_with = "hex")]
    parent_span_id: Vec<u8>,
    #[prost(string, tag = "5")]
    name: String,
    #[prost(int32, tag = "6")]
    kind: i32,
    #[prost(fixed64, tag = "7")]
    #[serde(deserialize_with = "number")]
    start_time_unix_nano: u64,
    #[prost(fixed64, tag = "8")]
    #[serde(deserialize_with = "number")]
    end_time_unix_nano: u64,
    #[prost(message, repeated, tag = "9")]
    attributes: Vec<KeyValue>,
    #[prost(message, optional, tag = "15")]
    status: Option<Status>,
}

#[derive(Message, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct Status {
    #[prost(string, tag = "2")]
    message: String,
    #[prost(int32, tag = "3")]
    code: i32,
}

#[derive(Message, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct MetricsRequest {
    #[prost(message, repeated, tag = "1")]
    resource_metrics: Vec<ResourceMetrics>,
}

#[derive(Message, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct ResourceMetrics {
    #[prost(message, optional, tag = "1")]
    resource: Option<Resource>,
    #[prost(message, repeated, tag = "2")]
    scope_metrics: Vec<ScopeMetrics>,
}

#[derive(Message, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct ScopeMetrics {
    #[prost(message, optional, tag = "1")]
    scope: Option<Scope>,
    #[prost(message, repeated, tag = "2")]
    metrics: Vec<Metric>,
}

#[derive(Message, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct Metric {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, tag = "2")]
    description: String,
    #[prost(string, tag = "3")]
    unit: String,
    #[prost(message, optional, tag = "5")]
    gauge: Option<Gauge>,
    #[prost(message, optional, tag = "7")]
    sum: Option<Sum>,
    #[prost(message, optional, tag = "9")]
    histogram: Option<Histogram>,
}

#[derive(Message, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct Gauge {
    #[prost(message, repeated, tag = "1")]
    data_points: Vec<NumberPoint>,
}

#[derive(Message, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct Sum {
    #[prost(message, repeated, tag = "1")]
    data_points: Vec<NumberPoint>,
    #[prost(int32, tag = "2")]
    aggregation_temporality: i32,
    #[prost(bool, tag = "3")]
    is_monotonic: bool,
}

#[derive(Message, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct Histogram {
    #[prost(message, repeated, tag = "1")]
    data_points: Vec<HistogramPoint>,
    #[prost(int32, tag = "2")]
    aggregation_temporality: i32,
}

#[derive(Message, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct NumberPoint {
    #[prost(fixed64, tag = "2")]
    #[serde(deserialize_with = "number")]
    start_time_unix_nano: u64,
    #[prost(fixed64, tag = "3")]
    #[serde(deserialize_with = "number")]
    time_unix_nano: u64,
    #[prost(double, optional, tag = "4")]
    #[serde(deserialize_with = "some_number")]
    as_double: Option<f64>,
    #[prost(sfixed64, optional, tag = "6")]
    #[serde(deserialize_with = "some_number")]
    as_int: Option<i64>,
    #[prost(message, repeated, tag = "7")]
    attributes: Vec<KeyValue>,
}

#[derive(Message, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct HistogramPoint {
    #[prost(fixed64, tag = "2")]
    #[serde(deserialize_with = "number")]
    start_time_unix_nano: u64,
    #[prost(fixed64, tag = "3")]
    #[serde(deserialize_with = "number")]
    time_unix_nano: u64,
    #[prost(fixed64, tag = "4")]
    #[serde(deserialize_with = "number")]
    count: u64,
    #[prost(double, optional, tag = "5")]
    sum: Option<f64>,
    #[prost(fixed64, repeated, tag = "6")]
    #[serde(deserialize_with = "numbers")]
    bucket_counts: Vec<u64>,
    #[prost(double, repeated, tag = "7")]
    explicit_bounds: Vec<f64>,
    #[prost(message, repeated, tag = "9")]
    attributes: Vec<KeyValue>,
}

#[derive(Message, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct Resource {
    #[prost(message, repeated, tag = "1")]
    attributes: Vec<KeyValue>,
}

#[derive(Message, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct Scope {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, tag = "2")]
    version: String,
}

#[derive(Message, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct KeyValue {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(message, optional, tag = "2")]
    value: Option<AnyValue>,
}

#[derive(Message, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct AnyValue {
    #[prost(string, optional, tag = "1")]
    string_value: Option<String>,
    #[prost(int64, optional, tag = "3")]
    #[serde(deserialize_with = "some_number")]
    int_value: Option<i64>,
}

/// 64-bit integers and infinities are strings in JSON.
fn number<'de, D: Deserializer<'de>, T: FromStr<Err: Display>>(from: D) -> Result<T, D::Error> {
    match Json::deserialize(from)? {
        Json::String(text) => text.parse(),
        other => other.to_string().parse(),
    }
    .map_err(Error::custom)
}

fn some_number<'de, D: Deserializer<'de>, T: FromStr<Err: Display>>(
    from: D,
) -> Result<Option<T>, D::Error> {
    number(from).map(Some)
}

fn numbers<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<u64>, D::Error> {
    let items = Vec::<Json>::deserialize(from)?;
    let numbers: serde_json::Result<_> = items.iter().map(number).collect();
    numbers.map_err(Error::custom)
}

/// OTLP writes IDs in hexadecimal, where other protobuf JSON has Base64.
fn hex<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<u8>, D::Error> {
    let text = String::deserialize(from)?;
    let byte_at = |at: usize| u8::from_str_radix(text.get(at..at + 2)?, 16).ok();
    let bytes: Option<_> = (0..text.len()).step_by(2).map(byte_at).collect();
    bytes.ok_or_else(|| Error::custom("an ID is not hexadecimal"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn gauge(point: Json) -> serde_json::Result<Vec<u8>> {
        let metric = json!({"gauge": {"dataPoints": [point]}});
        encode(&json!({"resourceMetrics": [{"scopeMetrics": [{"metrics": [metric]}]}]}))
    }

    /// Protobuf omits zeros, but a point without a value is invalid.
    #[test]
    fn a_value_of_zero_is_encoded() {
        let nesting = [0x0a, 17, 0x12, 15, 0x12, 13, 0x2a, 11, 0x0a, 9];
        let expected = [&nesting[..], &[0x31], &[0; 8]].concat();
        assert_eq!(gauge(json!({"asInt": "0"})).unwrap(), expected);
    }

    #[test]
    fn doubles_are_numbers_or_text() {
        for (value, expected) in [(json!(0.1), 0.1), (json!("Infinity"), f64::INFINITY)] {
            let encoded = gauge(json!({"asDouble": value})).unwrap();
            assert!(encoded.ends_with(&expected.to_le_bytes()), "{value}");
        }
    }

    #[test]
    fn a_field_without_a_number_is_an_error() {
        assert!(gauge(json!({"exemplars": []})).is_err());
    }
}
