//! The custom metrics of one call.

const METRICS_MAX: usize = 32;
const NAME_BYTES_MAX: usize = 64;

/// How a value combines with earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum MetricKind {
    /// It is added.
    Counter,
    /// It replaces them.
    Gauge,
}

/// Each metric's kind, name and combined value.
#[derive(Debug, Default)]
pub struct Metrics(Vec<(MetricKind, String, f64)>);

impl Metrics {
    pub(crate) fn record(
        &mut self,
        kind: MetricKind,
        name: &[u8],
        value: f64,
    ) -> Result<(), String> {
        if !value.is_finite() || (kind == MetricKind::Counter && value < 0.0) {
            return Err(
                "a metric's value must be finite, and a counter's must not be negative".to_owned(),
            );
        }
        if let Some((_, _, known)) = self
            .0
            .iter_mut()
            .find(|known| known.0 == kind && known.1.as_bytes() == name)
        {
            *known = if kind == MetricKind::Counter {
                *known + value
            } else {
                value
            };
            return Ok(());
        }
        if !(1..=NAME_BYTES_MAX).contains(&name.len())
            || !name
                .iter()
                .all(|byte| byte.is_ascii_alphanumeric() || *byte == b'_')
        {
            return Err(format!(
                "a metric's name must have 1 to {NAME_BYTES_MAX} letters, digits and underscores"
            ));
        }
        if self.0.len() == METRICS_MAX {
            return Err(format!("a call can report at most {METRICS_MAX} metrics"));
        }
        self.0
            .push((kind, String::from_utf8_lossy(name).into_owned(), value));
        Ok(())
    }

    /// Removes and returns the metrics.
    pub fn drain(&mut self) -> impl Iterator<Item = (MetricKind, String, f64)> {
        self.0.drain(..)
    }
}
