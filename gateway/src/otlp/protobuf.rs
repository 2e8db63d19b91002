//! Converts an export from OTLP's JSON encoding, in which the server supplies metrics, to protobuf.

use opentelemetry_proto::tonic::collector::metrics::v1::ExportMetricsServiceRequest;
use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
use opentelemetry_proto::tonic::metrics::v1::{Gauge, Metric, Sum, metric, number_data_point};
use prost::Message;
use serde::Deserialize;
use serde::de::Error;
use serde_json::Value as Json;

pub(super) fn encode(request: &Json) -> serde_json::Result<Vec<u8>> {
    if request.get("resourceSpans").is_some() {
        return Ok(ExportTraceServiceRequest::deserialize(request)?.encode_to_vec());
    }
    let mut request = ExportMetricsServiceRequest::deserialize(request)?;
    let resources = request.resource_metrics.iter_mut();
    let scopes = resources.flat_map(|resource| &mut resource.scope_metrics);
    scopes
        .flat_map(|scope| &mut scope.metrics)
        .try_for_each(complete)?;
    Ok(request.encode_to_vec())
}

/// The library leaves a `oneof` empty if it cannot read it, which would lose data silently.
fn complete(metric: &mut Metric) -> serde_json::Result<()> {
    match &mut metric.data {
        None => return Err(Error::custom(format!("{} has invalid data", metric.name))),
        Some(metric::Data::Gauge(Gauge { data_points }))
        | Some(metric::Data::Sum(Sum { data_points, .. })) => {
            // `"Infinity"` is the only value of ours that it cannot read.
            let infinity = number_data_point::Value::AsDouble(f64::INFINITY);
            for point in data_points {
                point.value.get_or_insert(infinity);
            }
        }
        Some(_) => {}
    }
    Ok(())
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
    fn unreadable_data_is_an_error() {
        assert!(gauge(json!({"timeUnixNano": "soon"})).is_err());
    }
}
