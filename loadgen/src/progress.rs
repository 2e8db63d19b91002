//! Progress output: one updating line on a terminal, otherwise one line per second.

use std::io::IsTerminal;
use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};

use crate::pass::Snapshot;
use crate::plan::PassPlan;
use crate::quantity::{count_text, micros_text};
use crate::tally::quantile_us;

/// The progress display of one pass.
pub(crate) struct Progress {
    bar: Option<ProgressBar>,
    plain: bool,
    label: String,
    total: Option<Duration>,
    requests: Option<u64>,
    last: (Duration, u64),
    rate: f64,
    p50_us: f64,
    p99_us: f64,
}

/// Smaller schedule lag is not shown.
const BEHIND_MIN: Duration = Duration::from_millis(1);

impl Progress {
    pub(crate) fn new(pass: &PassPlan, quiet: bool) -> Progress {
        let terminal = std::io::stderr().is_terminal();
        let bar = (!quiet && terminal).then(|| {
            let bar = ProgressBar::new(1_000);
            let style = ProgressStyle::with_template("{prefix:.bold} {bar:24.cyan/dim} {msg}")
                .expect("a constant template");
            bar.set_style(style.progress_chars("━━─"));
            bar.set_prefix(pass.label.clone());
            bar
        });
        Progress {
            bar,
            plain: !quiet && !terminal,
            label: pass.label.clone(),
            total: pass.duration.map(|duration| duration + pass.warmup),
            requests: pass.requests,
            last: (Duration::ZERO, 0),
            rate: 0.0,
            p50_us: 0.0,
            p99_us: 0.0,
        }
    }

    pub(crate) fn update(&mut self, snapshot: &Snapshot<'_>) {
        let span = snapshot.elapsed.saturating_sub(self.last.0).as_secs_f64();
        if span >= 0.5 {
            self.rate = snapshot.finished.saturating_sub(self.last.1) as f64 / span;
            self.last = (snapshot.elapsed, snapshot.finished);
        }
        if let Some(interval) = snapshot.interval {
            self.p50_us = quantile_us(&interval.response, 0.5);
            self.p99_us = quantile_us(&interval.response, 0.99);
        }
        if let Some(bar) = &self.bar {
            let by_time = self.total.map_or(0.0, |total| {
                snapshot.elapsed.as_secs_f64() / total.as_secs_f64()
            });
            let by_count = self
                .requests
                .map_or(0.0, |requests| snapshot.finished as f64 / requests as f64);
            bar.set_position((by_time.max(by_count).min(1.0) * 1_000.0) as u64);
            bar.set_message(self.text(snapshot));
        } else if self.plain && snapshot.interval.is_some() {
            eprintln!(
                "{} {:>5.1}s  {}",
                self.label,
                snapshot.elapsed.as_secs_f64(),
                self.text(snapshot)
            );
        }
    }

    pub(crate) fn end(self) {
        if let Some(bar) = self.bar {
            bar.finish_and_clear();
        }
    }

    fn text(&self, snapshot: &Snapshot<'_>) -> String {
        let mut text = format!("{}/s", count_text(self.rate));
        if self.p99_us > 0.0 {
            text.push_str(&format!(
                "  p50 {}  p99 {}",
                micros_text(self.p50_us),
                micros_text(self.p99_us)
            ));
        }
        if snapshot.behind >= BEHIND_MIN {
            text.push_str(&format!(
                "  behind {}",
                micros_text(snapshot.behind.as_nanos() as f64 / 1e3)
            ));
        }
        if snapshot.errors > 0 {
            text.push_str(&format!("  {} errors", count_text(snapshot.errors as f64)));
        }
        text
    }
}
