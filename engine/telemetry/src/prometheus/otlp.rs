//! Encodes a scrape as the metrics of OTLP/JSON, under their Prometheus names. 64-bit integers are
//! strings there.

use super::{MetricType, Sample, Scrape};
use serde_json::{Value, json};

/// `AGGREGATION_TEMPORALITY_CUMULATIVE`.
const CUMULATIVE: u8 = 2;

pub(super) fn encode(scrape: &Scrape, started_ms: u64, now_ms: u64) -> Value {
    let metrics = scrape
        .0
        .iter()
        .filter(|(_, series)| !series.is_empty())
        .map(|(metric, series)| {
            let points = series.iter().map(|(values, sample)| {
                let attribute = |(key, value)| json!({"key": key, "value": {"stringValue": value}});
                let mut point = data_point(sample);
                point["attributes"] = metric.labels.iter().zip(values).map(attribute).collect();
                point["startTimeUnixNano"] = format!("{started_ms}000000").into();
                point["timeUnixNano"] = format!("{now_ms}000000").into();
                point
            });
            let points: Value = points.collect();
            let (kind, data) = match metric.kind {
                MetricType::Counter => (
                    "sum",
                    json!({
                        "dataPoints": points,
                        "aggregationTemporality": CUMULATIVE,
                        "isMonotonic": true
                    }),
                ),
                MetricType::Histogram => (
                    "histogram",
                    json!({"dataPoints": points, "aggregationTemporality": CUMULATIVE}),
                ),
                _ => ("gauge", json!({"dataPoints": points})),
            };
            let unit = match metric.name.trim_end_matches("_total").rsplit('_').next() {
                Some("seconds") => "s",
                Some("bytes") => "By",
                _ => "",
            };
            json!({"name": metric.name, "description": metric.help, "unit": unit, kind: data})
        });
    metrics.collect()
}

fn data_point(sample: &Sample) -> Value {
    match sample {
        Sample::Integer(value) if i64::try_from(*value).is_ok() => {
            json!({"asInt": value.to_string()})
        }
        Sample::Integer(value) => json!({"asDouble": *value as f64}),
        Sample::Float(value) if value.is_finite() => json!({"asDouble": value}),
        Sample::Float(_) => json!({"asDouble": "Infinity"}),
        Sample::Histogram { sum, buckets } => json!({
            "sum": sum,
            "count": buckets.iter().map(|(_, count)| count).sum::<u64>().to_string(),
            "explicitBounds": buckets
                .iter()
                .map(|(bound, _)| *bound)
                .filter(|bound| bound.is_finite())
                .collect::<Value>(),
            "bucketCounts": buckets.iter().map(|(_, count)| count.to_string()).collect::<Value>(),
        }),
    }
}
