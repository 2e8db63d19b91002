//! Forecasts when memory and the disk will be full at the current growth rate.
//!
//! A background thread takes the samples, because a core must not block on an unresponsive disk.

use crate::config::settings::Settings;
use crate::shared_state::SharedState;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// The sampling interval.
const EVERY: Duration = Duration::from_secs(10);
/// Samples retained: one hour.
const LOOKS_MAX: usize = 360;
/// Samples needed for a forecast: two minutes.
const LOOKS_MIN: usize = 12;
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
    /// Seconds until `room_bytes` more of memory are used; `None` if that is not to be expected.
    pub fn memory_full_in_s(&self, room_bytes: u64) -> Option<u64> {
        full_in_s(f64::from_bits(self.memory_growth.load(Ordering::Relaxed)), room_bytes)
    }

    /// The same for the disk that keeps the log.
    pub fn disk_full_in_s(&self) -> Option<u64> {
        full_in_s(f64::from_bits(self.disk_growth.load(Ordering::Relaxed)), self.disk_free_bytes())
    }

    /// What is free there. Zero before the first look and without a log.
    pub fn disk_free_bytes(&self) -> u64 {
        self.disk_free_bytes.load(Ordering::Relaxed)
    }
}

fn full_in_s(growth: f64, room_bytes: u64) -> Option<u64> {
    let seconds = room_bytes as f64 / growth;
    (growth > 0.0 && seconds <= FULL_IN_S_MAX).then_some(seconds as u64)
}

/// Looks until the server stops. Ends by itself.
///
/// # Errors
/// If there is no thread.
pub fn watch(board: Arc<SharedState>, settings: &Settings) -> std::io::Result<()> {
    let dir = settings.dir.clone();
    std::thread::Builder::new().name("outlook".to_owned()).spawn(move || {
        let (mut memory, mut disk, began) = (Trend::default(), Trend::default(), Instant::now());
        while !board.is_stopping() {
            let at_s = began.elapsed().as_secs_f64();
            memory.note(at_s, board.memory_bytes() as f64);
            board.outlook.memory_growth.store(memory.growth().to_bits(), Ordering::Relaxed);
            if let Some(space) = dir.as_deref().and_then(|dir| netio::disk_space(dir).ok()) {
                disk.note(at_s, -(space.free_bytes as f64));
                board.outlook.disk_free_bytes.store(space.free_bytes, Ordering::Relaxed);
                board.outlook.disk_growth.store(disk.growth().to_bits(), Ordering::Relaxed);
            }
            std::thread::sleep(EVERY);
        }
    })?;
    Ok(())
}

/// A linear fit over the last hour, so that one snapshot or burst does not dominate.
#[derive(Debug, Default)]
struct Trend(VecDeque<(f64, f64)>);

impl Trend {
    fn note(&mut self, at_s: f64, value: f64) {
        if self.0.len() == LOOKS_MAX {
            self.0.pop_front();
        }
        self.0.push_back((at_s, value));
    }

    /// The slope of the line that fits best, per second; zero as long as little is known.
    fn growth(&self) -> f64 {
        if self.0.len() < LOOKS_MIN {
            return 0.0;
        }
        let count = self.0.len() as f64;
        let mean = |of: fn(&(f64, f64)) -> f64| self.0.iter().map(of).sum::<f64>() / count;
        let (mean_s, mean_value) = (mean(|look| look.0), mean(|look| look.1));
        let spread: f64 = self.0.iter().map(|(at_s, _)| (at_s - mean_s).powi(2)).sum();
        self.0.iter().map(|(at_s, value)| (at_s - mean_s) * (value - mean_value)).sum::<f64>() / spread
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn growth(values: impl Iterator<Item = f64>) -> f64 {
        let mut trend = Trend::default();
        values.enumerate().for_each(|(look, value)| trend.note(10.0 * look as f64, value));
        trend.growth()
    }

    #[test]
    fn a_line_goes_through_what_was_seen() {
        assert!((growth((0..100).map(|look| 500.0 * f64::from(look))) - 50.0).abs() < 1e-6);
        assert!((growth((0..1000).map(|look| -20.0 * f64::from(look))) + 2.0).abs() < 1e-6);
        // Files that come and go on the way up.
        let saw = growth((0..360).map(|look| 100.0 * f64::from(look) + 1000.0 * f64::from(look % 20)));
        assert!((8.0..14.0).contains(&saw), "{saw}");
        assert_eq!(growth((0..11).map(f64::from)), 0.0, "too little is known");
    }

    #[test]
    fn only_what_fills_will_be_full() {
        assert_eq!(
            [full_in_s(10.0, 36_000), full_in_s(0.0, 1), full_in_s(-5.0, 1), full_in_s(1e-3, 1 << 30)],
            [Some(3600), None, None, None]
        );
    }
}
