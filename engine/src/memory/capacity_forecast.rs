//! Forecasts when memory and the disk will be full at the current growth rate.
//!
//! A background thread takes the samples, because a core must not block on an unresponsive disk.

use super::Server;
use config::settings::Settings;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// The sampling interval.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(10);
/// Samples retained: one hour.
const SAMPLES_MAX: usize = 360;
/// Samples needed for a forecast: two minutes.
const SAMPLES_MIN: usize = 12;
/// The forecast horizon: 90 days.
const FULL_IN_S_MAX: f64 = 90.0 * 86_400.0;

/// The latest estimates. Growth is in bytes per second and may be negative.
#[derive(Debug, Default)]
pub struct CapacityForecast {
    memory_growth: AtomicU64,
    disk_growth: AtomicU64,
    disk_free_bytes: AtomicU64,
}

impl CapacityForecast {
    /// Seconds until `available_bytes` more memory is used, or `None` if that is not expected.
    pub fn memory_full_in_s(&self, available_bytes: u64) -> Option<u64> {
        full_in_s(
            f64::from_bits(self.memory_growth.load(Ordering::Relaxed)),
            available_bytes,
        )
    }

    /// Seconds until the WAL's disk is full, or `None` if that is not expected.
    pub fn disk_full_in_s(&self) -> Option<u64> {
        full_in_s(
            f64::from_bits(self.disk_growth.load(Ordering::Relaxed)),
            self.disk_free_bytes(),
        )
    }

    /// Free space on the WAL's disk. Zero before the first sample, or without a data directory.
    pub fn disk_free_bytes(&self) -> u64 {
        self.disk_free_bytes.load(Ordering::Relaxed)
    }
}

fn full_in_s(growth: f64, available_bytes: u64) -> Option<u64> {
    let seconds = available_bytes as f64 / growth;
    (growth > 0.0 && seconds <= FULL_IN_S_MAX).then_some(seconds as u64)
}

/// Starts the sampling thread, which exits when the server stops.
pub fn start(shared: Arc<impl Server>, settings: &Settings) -> std::io::Result<()> {
    let dir = settings.dir.clone();
    std::thread::Builder::new()
        .name("outlook".to_owned())
        .spawn(move || {
            let mut memory = Trend::default();
            let mut disk = Trend::default();
            let began = Instant::now();
            while shared.is_running() {
                let at_s = began.elapsed().as_secs_f64();
                memory.record(at_s, (shared.used_bytes() + shared.cold_bytes()) as f64);
                shared
                    .forecast()
                    .memory_growth
                    .store(memory.growth().to_bits(), Ordering::Relaxed);
                if let Some(space) = dir.as_deref().and_then(|dir| netio::disk_space(dir).ok()) {
                    disk.record(at_s, -(space.free_bytes as f64));
                    shared
                        .forecast()
                        .disk_free_bytes
                        .store(space.free_bytes, Ordering::Relaxed);
                    shared
                        .forecast()
                        .disk_growth
                        .store(disk.growth().to_bits(), Ordering::Relaxed);
                }
                std::thread::sleep(SAMPLE_INTERVAL);
            }
        })?;
    Ok(())
}

/// A linear fit over the last hour, so that one snapshot or burst does not dominate.
#[derive(Debug, Default)]
struct Trend(VecDeque<(f64, f64)>);

impl Trend {
    fn record(&mut self, at_s: f64, value: f64) {
        if self.0.len() == SAMPLES_MAX {
            self.0.pop_front();
        }
        self.0.push_back((at_s, value));
    }

    /// The least-squares slope per second; zero until there are enough samples.
    fn growth(&self) -> f64 {
        if self.0.len() < SAMPLES_MIN {
            return 0.0;
        }
        let count = self.0.len() as f64;
        let mean = |of: fn(&(f64, f64)) -> f64| self.0.iter().map(of).sum::<f64>() / count;
        let mean_s = mean(|sample| sample.0);
        let mean_value = mean(|sample| sample.1);
        let spread: f64 = self.0.iter().map(|(at_s, _)| (at_s - mean_s).powi(2)).sum();
        self.0
            .iter()
            .map(|(at_s, value)| (at_s - mean_s) * (value - mean_value))
            .sum::<f64>()
            / spread
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn growth(values: impl Iterator<Item = f64>) -> f64 {
        let mut trend = Trend::default();
        values
            .enumerate()
            .for_each(|(sample, value)| trend.record(10.0 * sample as f64, value));
        trend.growth()
    }

    #[test]
    fn trend_fits_the_samples() {
        assert!((growth((0..100).map(|sample| 500.0 * f64::from(sample))) - 50.0).abs() < 1e-6);
        assert!((growth((0..1000).map(|sample| -20.0 * f64::from(sample))) + 2.0).abs() < 1e-6);
        // A rising sawtooth, as when files are created and deleted.
        let saw = growth(
            (0..360).map(|sample| 100.0 * f64::from(sample) + 1000.0 * f64::from(sample % 20)),
        );
        assert!((8.0..14.0).contains(&saw), "{saw}");
        assert_eq!(growth((0..11).map(f64::from)), 0.0, "too few samples");
    }

    #[test]
    fn forecast_requires_growth_within_the_horizon() {
        assert_eq!(
            [
                full_in_s(10.0, 36_000),
                full_in_s(0.0, 1),
                full_in_s(-5.0, 1),
                full_in_s(1e-3, 1 << 30)
            ],
            [Some(3600), None, None, None]
        );
    }
}
