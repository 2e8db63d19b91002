//! The operator tree that `EXPLAIN` prints, with the counters of `EXPLAIN ANALYZE`.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use futures::{StreamExt, stream};

use crate::step::Batches;

/// One line of a plan.
#[derive(Default)]
pub(crate) struct Profile {
    label: String,
    inputs: Vec<Arc<Profile>>,
    /// Zero if unknown.
    estimate: AtomicU64,
    /// Receives this operator's counts, if it is one of many instances of the same line.
    template: OnceLock<Arc<Profile>>,
    loops: AtomicU64,
    rows: AtomicU64,
    nanoseconds: AtomicU64,
}

impl Profile {
    pub(crate) fn new(label: impl Into<String>, inputs: Vec<Arc<Self>>) -> Arc<Self> {
        Arc::new(Self { label: label.into(), inputs, ..Self::default() })
    }

    pub(crate) fn set_estimate(&self, rows: f64) {
        self.estimate.store(rows.round() as u64, Relaxed);
    }

    /// Adds the counts of this tree to another of the same shape.
    pub(crate) fn report_to(&self, template: &Arc<Self>) {
        self.template.get_or_init(|| template.clone());
        self.inputs.iter().zip(&template.inputs).for_each(|(input, template)| input.report_to(template));
    }

    /// Counts the rows of a stream and the time spent waiting for them.
    pub(crate) fn measure(self: &Arc<Self>, batches: Batches) -> Batches {
        let profile = self.template.get().unwrap_or(self).clone();
        profile.loops.fetch_add(1, Relaxed);
        let measured = stream::unfold((profile, batches), |(profile, mut batches)| async move {
            let start = Instant::now();
            let next = batches.next().await;
            profile.nanoseconds.fetch_add(start.elapsed().as_nanos() as u64, Relaxed);
            let batch = next?.inspect(|batch| _ = profile.rows.fetch_add(batch.num_rows() as u64, Relaxed));
            Some((batch, (profile, batches)))
        });
        measured.fuse().boxed()
    }

    pub(crate) fn lines(&self, analyzed: bool) -> Vec<String> {
        let mut lines = Vec::new();
        self.write(0, analyzed, &mut lines);
        lines
    }

    fn write(&self, depth: usize, analyzed: bool, lines: &mut Vec<String>) {
        let arrow = if depth == 0 { String::new() } else { format!("{:>1$}", "->  ", 6 * depth) };
        let estimate = match self.estimate.load(Relaxed) {
            0 => String::new(),
            rows => format!("  (rows={rows})"),
        };
        let actual = match self.loops.load(Relaxed) {
            _ if !analyzed => String::new(),
            0 => " (never executed)".to_owned(),
            loops => {
                format!(" (actual time={:.3} rows={} loops={loops})", self.nanoseconds.load(Relaxed) as f64 / 1e6, self.rows.load(Relaxed))
            }
        };
        lines.push(format!("{arrow}{}{estimate}{actual}", self.label));
        self.inputs.iter().for_each(|input| input.write(depth + 1, analyzed, lines));
    }
}
