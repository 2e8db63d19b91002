//! `--latency`, `--latency-history` and `--intrinsic-latency`.
//!
//! Raw, CSV and JSON output match redis-cli, in which the minimum and maximum are whole
//! milliseconds. Text output shows fractions.

use super::CliOptions;
use super::printer::{Format, write_out};
use super::session::Session;
use crate::ToolError;
use crate::link::Link;
use std::time::{Duration, Instant};

const SAMPLE_DELAY: Duration = Duration::from_millis(10);
const SINGLE_WINDOW: Duration = Duration::from_secs(1);
const HISTORY_WINDOW: Duration = Duration::from_secs(15);
/// Moves to the start of the line and erases it.
const ERASE_LINE: &str = "\x1b[0G\x1b[2K";

/// Measures the round-trip time of `PING`.
pub(super) fn run(session: &mut Session, options: &CliOptions) -> Result<(), ToolError> {
    let format = options.printer().format;
    if options.latency_history {
        return history(session, options, format);
    }
    let window = options.interval_or(SINGLE_WINDOW);
    let began = Instant::now();
    let mut samples = Samples::default();
    if format == Format::Text {
        loop {
            samples.add_all(session.retrying(ping)?);
            write_out(samples.show(format))?;
            std::thread::sleep(SAMPLE_DELAY);
        }
    }
    // A script waits for this result, so a lost connection is an error.
    loop {
        samples.add_all(ping(session.links()?)?);
        if began.elapsed() >= window {
            return write_out(samples.show(format));
        }
        std::thread::sleep(SAMPLE_DELAY);
    }
}

fn history(session: &mut Session, options: &CliOptions, format: Format) -> Result<(), ToolError> {
    let window = options.interval_or(HISTORY_WINDOW);
    for _ in 0..options.repetitions().unwrap_or(u64::MAX) {
        let began = Instant::now();
        let mut samples = Samples::default();
        while samples.count == 0 || began.elapsed() < window {
            samples.add_all(session.retrying(ping)?);
            // JSON has one object per window, and no lines that are not JSON.
            if format != Format::Json {
                write_out(samples.show(format))?;
            }
            std::thread::sleep(SAMPLE_DELAY);
        }
        write_out(match format {
            Format::Json => samples.show(format),
            _ => format!(" -- {:.2} seconds range\n", began.elapsed().as_secs_f64()),
        })?;
    }
    Ok(())
}

/// One round trip to each server.
fn ping(links: &mut [Link]) -> Result<Vec<Duration>, ToolError> {
    let round_trip = |link: &mut Link| {
        let began = Instant::now();
        link.ask("PING").map(|_| began.elapsed())
    };
    links.iter_mut().map(round_trip).collect()
}

#[derive(Default)]
struct Samples {
    min: Option<Duration>,
    max: Duration,
    total: Duration,
    count: u64,
}

impl Samples {
    fn add_all(&mut self, samples: Vec<Duration>) {
        samples.into_iter().for_each(|sample| self.add(sample));
    }

    fn add(&mut self, sample: Duration) {
        self.min = Some(self.min.map_or(sample, |min| min.min(sample)));
        self.max = self.max.max(sample);
        self.total += sample;
        self.count += 1;
    }

    fn show(&self, format: Format) -> String {
        let ms = |time: Duration| time.as_secs_f64() * 1e3;
        let count = self.count;
        let min = ms(self.min.unwrap_or_default());
        let max = ms(self.max);
        let mean = ms(self.total) / count as f64;
        // Rounding outward keeps the mean between the two.
        let low = min.floor();
        let high = max.ceil();
        match format {
            Format::Text => format!(
                "{ERASE_LINE}min: {min:.3}, max: {max:.3}, avg: {mean:.3} ({count} samples)"
            ),
            Format::Raw => format!("{low} {high} {mean:.2} {count}\n"),
            Format::Csv => format!("{low},{high},{mean:.2},{count}\n"),
            Format::Json => format!(
                "{{\"min\": {low}, \"max\": {high}, \"avg\": {mean:.2}, \"count\": {count}}}\n"
            ),
        }
    }
}

/// Reads the clock in a loop. A long gap between two readings is time in which the kernel or the
/// hypervisor did not run this process.
pub(super) fn intrinsic(duration: Duration) -> Result<(), ToolError> {
    let began = Instant::now();
    let mut previous = began;
    let mut longest_us = 0;
    let mut runs = 0u64;
    while runs == 0 || previous - began < duration {
        let now = Instant::now();
        let gap_us = (now - previous).as_micros();
        previous = now;
        runs += 1;
        if gap_us > longest_us {
            longest_us = gap_us;
            write_out(format!("Max latency so far: {longest_us} microseconds.\n"))?;
            // Printing is not a stall.
            previous = Instant::now();
        }
    }
    let mean_us = began.elapsed().as_secs_f64() * 1e6 / runs as f64;
    write_out(format!(
        "\n{runs} total runs (avg latency: {mean_us:.4} microseconds / {:.2} nanoseconds per \
         run).\nWorst run took {:.0}x longer than the average latency.\n",
        mean_us * 1e3,
        longest_us as f64 / mean_us
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scripts_get_whole_milliseconds_around_the_mean() {
        let mut samples = Samples::default();
        samples.add(Duration::from_micros(2_100));
        samples.add(Duration::from_micros(1_900));
        assert_eq!(samples.show(Format::Raw), "1 3 2.00 2\n");
        assert_eq!(samples.show(Format::Csv), "1,3,2.00,2\n");
        let text = samples.show(Format::Text);
        assert!(text.ends_with("min: 1.900, max: 2.100, avg: 2.000 (2 samples)"));
    }
}
