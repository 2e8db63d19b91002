//! Encodes metrics with `prometheus-client`.
//!
//! Workers keep plain counters without atomics. Each scrape copies their values into a [`Scrape`],
//! which acts as a one-shot collector.

pub mod catalog;
mod otlp;

use super::metrics::Latency;
use catalog::Metric;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, NoLabelSet, prometheus_text, text};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;
use std::borrow::Cow;
use std::fmt;

/// An exposition format.
#[derive(Clone, Copy)]
pub enum Format {
    Prometheus,
    OpenMetrics,
    /// A JSON array of OTLP metrics, with the Unix times of the server's start and of the scrape.
    Otlp {
        started_ms: u64,
        now_ms: u64,
    },
}

/// The value of one series.
#[derive(Debug)]
pub enum Sample {
    Integer(u64),
    Float(f64),
    /// `buckets` holds upper bounds and non-cumulative counts.
    Histogram {
        sum: f64,
        buckets: Vec<(f64, u64)>,
    },
}

impl Sample {
    pub fn seconds(ns: u64) -> Sample {
        Sample::Float(ns as f64 / 1e9)
    }

    pub fn histogram(latency: &Latency, sum_ns: u64) -> Sample {
        Sample::Histogram {
            sum: sum_ns as f64 / 1e9,
            buckets: latency.fixed_buckets().collect(),
        }
    }
}

impl<T: Into<u64>> From<T> for Sample {
    fn from(value: T) -> Sample {
        Sample::Integer(value.into())
    }
}

/// Label values, in the order of [`Metric::labels`], and a sample.
type Series = (Vec<String>, Sample);

/// The metric families of one scrape. Each may be added once.
#[derive(Debug, Default)]
pub struct Scrape(Vec<(Metric, Vec<Series>)>);

impl Scrape {
    /// Adds a metric without labels.
    pub fn add(&mut self, metric: Metric, sample: impl Into<Sample>) {
        self.add_series(metric, vec![(Vec::new(), sample.into())]);
    }

    /// Adds a metric with one label.
    pub fn add_each(
        &mut self,
        metric: Metric,
        series: impl IntoIterator<Item = (impl ToString, impl Into<Sample>)>,
    ) {
        self.add_series(
            metric,
            series
                .into_iter()
                .map(|(label, sample)| (vec![label.to_string()], sample.into()))
                .collect(),
        );
    }

    pub fn add_series(&mut self, metric: Metric, series: Vec<Series>) {
        debug_assert!(
            series
                .iter()
                .all(|(labels, _)| labels.len() == metric.labels.len()),
            "{}",
            metric.name
        );
        self.0.push((metric, series));
    }

    pub fn into_text(self, format: Format) -> String {
        if let Format::Otlp { started_ms, now_ms } = format {
            return otlp::encode(&self, started_ms, now_ms).to_string();
        }
        let mut registry = Registry::default();
        registry.register_collector(Box::new(self));
        let mut out = String::new();
        let result = match format {
            Format::OpenMetrics => text::encode(&mut out, &registry),
            _ => prometheus_text::encode(&mut out, &registry),
        };
        result.expect("writing to a String cannot fail");
        out.split_inclusive('\n')
            .map(|line| with_decimal_bound(line).map_or(Cow::Borrowed(line), Cow::Owned))
            .collect()
    }
}

/// Rewrites a finite bucket's `le` label as a plain decimal. Queries match it as text, and the
/// library would write `1.024e-06` or `1.0`.
fn with_decimal_bound(line: &str) -> Option<String> {
    line.split_once('{')
        .filter(|(name, _)| name.ends_with("_bucket"))?;
    let (head, rest) = line.split_once("le=\"")?;
    let (bound, tail) = rest.split_once('"')?;
    let bound = bound
        .parse::<f64>()
        .ok()
        .filter(|bound| bound.is_finite())?;
    Some(format!("{head}le=\"{bound}\"{tail}"))
}

impl Collector for Scrape {
    fn encode(&self, mut encoder: DescriptorEncoder) -> fmt::Result {
        for (metric, series) in &self.0 {
            let is_counter = matches!(metric.kind, MetricType::Counter);
            // The encoder adds the counter suffix where each format requires it.
            let mut family = encoder.encode_descriptor(
                metric.name.trim_end_matches("_total"),
                metric.help,
                None,
                metric.kind,
            )?;
            for (values, sample) in series {
                let labels: Vec<_> = metric.labels.iter().copied().zip(values).collect();
                let mut encoder = family.encode_family(&labels)?;
                match sample {
                    Sample::Integer(value) if is_counter => {
                        encoder.encode_counter::<NoLabelSet, _, u64>(value, None)
                    }
                    Sample::Float(value) if is_counter => {
                        encoder.encode_counter::<NoLabelSet, _, u64>(value, None)
                    }
                    Sample::Integer(value) => encoder.encode_gauge(value),
                    Sample::Float(value) => encoder.encode_gauge(value),
                    Sample::Histogram { sum, buckets } => encoder.encode_histogram::<NoLabelSet>(
                        *sum,
                        buckets.iter().map(|(_, count)| count).sum(),
                        buckets,
                        None,
                    ),
                }?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exactly_the_counters_end_in_total() {
        for metric in catalog::ALL {
            assert_eq!(
                metric.name.ends_with("_total"),
                matches!(metric.kind, MetricType::Counter),
                "{}",
                metric.name
            );
        }
    }

    #[test]
    fn bucket_bounds_are_plain_decimals() {
        let bounds = [
            "0.000000128",
            "0.000001024",
            "0.000131072",
            "1",
            "17.179869184",
            "+Inf",
        ];
        for format in [Format::Prometheus, Format::OpenMetrics] {
            let buckets = bounds.map(|bound| (bound.parse().unwrap(), 1)).to_vec();
            let mut scrape = Scrape::default();
            scrape.add_each(
                catalog::COMMAND_DURATION_SECONDS,
                [("get", Sample::Histogram { sum: 1.0, buckets })],
            );
            let text = scrape.into_text(format);
            assert_eq!(
                text.split("le=\"")
                    .skip(1)
                    .filter_map(|rest| rest.split('"').next())
                    .collect::<Vec<_>>(),
                bounds
            );
        }
    }

    #[test]
    fn both_formats_have_the_same_series() {
        for (format, family) in [
            (Format::Prometheus, "corewheel_errors_total"),
            (Format::OpenMetrics, "corewheel_errors"),
        ] {
            let mut scrape = Scrape::default();
            scrape.add_each(catalog::ERRORS_TOTAL, [("a\"b", 2_u64)]);
            scrape.add(catalog::MEMORY_MAX_BYTES, u64::MAX);
            let text = scrape.into_text(format);
            assert!(
                text.contains(&format!(
                    "# TYPE {family} counter\ncorewheel_errors_total{{error=\"a\\\"b\"}} 2\n"
                )),
                "{text}"
            );
            assert!(
                text.contains(&format!("\ncorewheel_memory_max_bytes {}\n", u64::MAX)),
                "{text}"
            );
        }
    }
}
