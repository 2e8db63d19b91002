//! `bench compare`: shows two results side by side, with a ratio and a verdict for each metric.
//!
//! Results measured with different settings are not comparable, and are rejected with a list of the
//! differences.

use std::path::Path;

use crate::options::Compare;
use crate::quantity::{count_text, micros_text};
use crate::report::{FORMAT, Line, Report, Settings};
use crate::table::align;

/// The rendered comparison, and whether any metric regressed.
pub(crate) struct Comparison {
    pub(crate) text: String,
    pub(crate) worse: bool,
}

/// The verdict for one metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    Better,
    Worse,
    Same,
    /// Too few samples lie above this percentile to compare it.
    TooFew,
    /// The values differ, but the generator was the bottleneck in at least one run.
    GeneratorLimited,
}

impl Verdict {
    fn text(self) -> &'static str {
        match self {
            Verdict::Better => "better",
            Verdict::Worse => "worse",
            Verdict::Same => "same",
            Verdict::TooFew => "too few samples",
            Verdict::GeneratorLimited => "generator-limited",
        }
    }
}

/// Minimum number of samples above a percentile for it to be significant.
const TAIL_SAMPLES_MIN: f64 = 10.0;
/// A generator on the same machine cannot resolve smaller latency differences.
const LATENCY_US_MIN: f64 = 2.0;

/// Reads both files and compares them.
pub(crate) fn run(options: &Compare) -> Result<Comparison, String> {
    let before = read(&options.before)?;
    let after = read(&options.after)?;
    if !options.anyway {
        let differences = differences(&before, &after);
        if !differences.is_empty() {
            let mut text = "the two runs used different settings:\n".to_string();
            for difference in differences {
                text.push_str(&format!("  {difference}\n"));
            }
            text.push_str("use --anyway to compare them regardless");
            return Err(text);
        }
    }
    Ok(compare(&before, &after, options.noise))
}

fn read(path: &Path) -> Result<Report, String> {
    let shown = path.display();
    let text = std::fs::read(path).map_err(|error| format!("cannot read {shown}: {error}"))?;
    parse(&text, &shown)
}

fn parse(text: &[u8], shown: &dyn std::fmt::Display) -> Result<Report, String> {
    let value: serde_json::Value = serde_json::from_slice(client::without_bom(text))
        .map_err(|error| format!("{shown} is not JSON: {error}"))?;
    match value.get("format").and_then(serde_json::Value::as_u64) {
        Some(format) if format == u64::from(FORMAT) => {}
        Some(format) => {
            return Err(format!(
                "{shown} has format {format}; this version reads format {FORMAT}"
            ));
        }
        None if value.get("hit_ratio").is_some() => {
            return Err(format!(
                "{shown} is the result of a trace, which has no latencies to compare"
            ));
        }
        None => {
            return Err(format!(
                "{shown} is not a result of 'corewheel bench --json'"
            ));
        }
    }
    serde_json::from_value(value)
        .map_err(|error| format!("{shown} is an incomplete result: {error}"))
}

/// Lists the settings that differ. Seed and address are ignored, because users often vary them.
fn differences(before: &Report, after: &Report) -> Vec<String> {
    let fields = |settings: &Settings| -> serde_json::Map<String, serde_json::Value> {
        match serde_json::to_value(settings) {
            Ok(serde_json::Value::Object(fields)) => fields,
            _ => serde_json::Map::new(),
        }
    };
    let left = fields(&before.settings);
    let right = fields(&after.settings);
    let mut differences: Vec<String> = left
        .iter()
        .filter(|(name, _)| name.as_str() != "seed")
        .filter(|(name, value)| right.get(*name) != Some(value))
        .map(|(name, value)| {
            format!(
                "{name}: {value} before, {} after",
                right.get(name).unwrap_or(&serde_json::Value::Null)
            )
        })
        .collect();
    let left = &before.environment.machine;
    let right = &after.environment.machine;
    for (name, left, right) in [
        ("cpu", &left.cpu, &right.cpu),
        ("kernel", &left.kernel, &right.kernel),
    ] {
        if left != right {
            differences.push(format!("{name}: '{left}' before, '{right}' after"));
        }
    }
    if (left.cpus, &left.cpus_allowed) != (right.cpus, &right.cpus_allowed) {
        differences.push(format!(
            "cpus: {} of {} before, {} of {} after",
            left.cpus_allowed, left.cpus, right.cpus_allowed, right.cpus
        ));
    }
    differences
}

fn compare(before: &Report, after: &Report, noise: f64) -> Comparison {
    let mut rows: Vec<[String; 6]> =
        vec![["operation", "what", "before", "after", "ratio", "verdict"].map(str::to_string)];
    let mut counts = Counts::default();
    let generator_limited = before.generator.bottleneck || after.generator.bottleneck;
    let closed = before.settings.loop_kind == "closed";
    let mut lines: Vec<(&str, &Line, &Line)> = before
        .operations
        .iter()
        .filter_map(|(name, line)| {
            after
                .operations
                .get(name)
                .map(|other| (name.as_str(), line, other))
        })
        .collect();
    if lines.len() != 1 {
        lines.push(("total", &before.total, &after.total));
    }
    for (name, left, right) in lines {
        // In an open loop the schedule sets the throughput: higher is no improvement, but lower is
        // a regression.
        let mut verdict = classify(left.throughput_ops_s, right.throughput_ops_s, noise, true);
        if verdict == Verdict::Better && !closed {
            verdict = Verdict::Same;
        }
        verdict = counts.count(verdict, generator_limited);
        rows.push(row(
            name,
            "throughput",
            left.throughput_ops_s,
            right.throughput_ops_s,
            verdict,
            |v| format!("{}/s", count_text(v)),
        ));
        let failed = |line: &Line| (line.errors + line.unfinished) as f64;
        if failed(left) + failed(right) > 0.0 {
            let share = |line: &Line| failed(line) / (line.ops as f64 + failed(line)).max(1.0);
            let verdict = match share(right) - share(left) {
                gap if gap > 1e-4 => Verdict::Worse,
                gap if gap < -1e-4 => Verdict::Better,
                _ => Verdict::Same,
            };
            let verdict = counts.count(verdict, false);
            rows.push(row(
                "",
                "errors and unfinished",
                failed(left),
                failed(right),
                verdict,
                count_text,
            ));
        }
        for (which, left_times, right_times) in [
            ("response", &left.response, &right.response),
            ("service", &left.service, &right.service),
        ] {
            let columns = left_times
                .latency_us
                .columns()
                .into_iter()
                .zip(right_times.latency_us.columns());
            for ((percentile, a), (_, b)) in columns {
                let verdict = match tail_share(percentile) {
                    // The maximum is a single sample, so it is shown without a verdict.
                    None => Verdict::TooFew,
                    Some(share) if (left.ops.min(right.ops) as f64) * share < TAIL_SAMPLES_MIN => {
                        Verdict::TooFew
                    }
                    Some(_) if (a - b).abs() < LATENCY_US_MIN => Verdict::Same,
                    // Tail percentiles are noisier than the median.
                    Some(share) => {
                        classify(a, b, if share < 0.05 { noise * 2.0 } else { noise }, false)
                    }
                };
                let verdict = counts.count(verdict, generator_limited);
                rows.push(row(
                    "",
                    &format!("{which} {percentile}"),
                    a,
                    b,
                    verdict,
                    micros_text,
                ));
            }
        }
    }
    let cpu = |report: &Report| report.environment.target.cpu_us_per_op;
    if let (Some(a), Some(b)) = (cpu(before), cpu(after)) {
        let verdict = counts.count(classify(a, b, noise, false), false);
        rows.push(row("target", "CPU per operation", a, b, verdict, |us| {
            format!("{us:.3}us")
        }));
    }
    let mut text = align(&rows, 2..5);
    let only = |left: &Report, right: &Report| -> Vec<String> {
        left.operations
            .keys()
            .filter(|name| !right.operations.contains_key(*name))
            .cloned()
            .collect()
    };
    for (which, names) in [
        ("before", only(before, after)),
        ("after", only(after, before)),
    ] {
        if !names.is_empty() {
            text.push_str(&format!("only {which}: {}\n", names.join(", ")));
        }
    }
    for (which, report) in [("before", before), ("after", after)] {
        let target = &report.environment.target;
        text.push_str(&format!(
            "{which}: {} at {}, {}\n",
            target.name(),
            target.address,
            report.started
        ));
        if report.generator.bottleneck {
            text.push_str(&format!(
                "note: {which}, the generator was the bottleneck\n"
            ));
        }
    }
    let Counts {
        better,
        worse,
        same,
        inconclusive,
    } = counts;
    text.push_str(&format!(
        "{better} better, {worse} worse, {same} unchanged, {inconclusive} inconclusive\n"
    ));
    Comparison {
        text,
        worse: worse > 0,
    }
}

/// Number of metrics with each verdict.
#[derive(Default)]
struct Counts {
    better: u32,
    worse: u32,
    same: u32,
    inconclusive: u32,
}

impl Counts {
    /// Counts a verdict and returns it. A difference is inconclusive if a run was
    /// generator-limited.
    fn count(&mut self, verdict: Verdict, generator_limited: bool) -> Verdict {
        let verdict = match verdict {
            Verdict::Better | Verdict::Worse if generator_limited => Verdict::GeneratorLimited,
            verdict => verdict,
        };
        *match verdict {
            Verdict::Better => &mut self.better,
            Verdict::Worse => &mut self.worse,
            Verdict::Same => &mut self.same,
            Verdict::TooFew | Verdict::GeneratorLimited => &mut self.inconclusive,
        } += 1;
        verdict
    }
}

/// The fraction of operations above a percentile.
fn tail_share(percentile: &str) -> Option<f64> {
    percentile
        .strip_prefix('p')?
        .parse::<f64>()
        .ok()
        .map(|percent| 1.0 - percent / 100.0)
}

fn classify(before: f64, after: f64, noise: f64, more_is_better: bool) -> Verdict {
    if before <= 0.0 && after <= 0.0 {
        return Verdict::Same;
    }
    let ratio = after / before.max(f64::MIN_POSITIVE);
    if ratio <= 1.0 + noise && ratio >= 1.0 / (1.0 + noise) {
        Verdict::Same
    } else if (ratio > 1.0) == more_is_better {
        Verdict::Better
    } else {
        Verdict::Worse
    }
}

fn row(
    name: &str,
    what: &str,
    before: f64,
    after: f64,
    verdict: Verdict,
    text: impl Fn(f64) -> String,
) -> [String; 6] {
    let ratio = if before > 0.0 {
        format!("{:.2}x", after / before)
    } else {
        "-".to_string()
    };
    [
        name.to_string(),
        what.to_string(),
        text(before),
        text(after),
        ratio,
        verdict.text().to_string(),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::tests::example;

    fn verdict_of(comparison: &Comparison, what: &str) -> String {
        let line = comparison
            .text
            .lines()
            .find(|line| line.contains(what))
            .unwrap_or_else(|| panic!("{what}"));
        line.rsplit("x  ").next().unwrap().trim().to_string()
    }

    #[test]
    fn a_result_may_have_a_byte_order_mark() {
        let json = serde_json::to_string(&example(100, 5_000)).unwrap();
        assert_eq!(
            parse(format!("\u{feff}{json}").as_bytes(), &"file").map(|report| report.total.ops),
            Ok(5_000)
        );
    }

    #[test]
    fn slower_is_worse_and_faster_is_better() {
        let slow = example(200, 100_000);
        let fast = example(100, 100_000);
        let comparison = compare(&fast, &slow, 0.05);
        assert!(comparison.worse);
        assert_eq!(verdict_of(&comparison, "response p50"), "worse");
        assert_eq!(verdict_of(&comparison, "throughput"), "same");
        let comparison = compare(&slow, &fast, 0.05);
        assert!(!comparison.worse);
        assert_eq!(verdict_of(&comparison, "service p99 "), "better");
        assert!(comparison.text.contains("0.50x"));
    }

    #[test]
    fn ignores_noise_and_small_samples() {
        let comparison = compare(&example(100, 5_000), &example(103, 5_000), 0.05);
        assert!(!comparison.worse);
        assert_eq!(verdict_of(&comparison, "response p50"), "same");
        assert_eq!(
            verdict_of(&comparison, "response p99.99"),
            "too few samples"
        );
        assert_eq!(verdict_of(&comparison, "response max"), "too few samples");
        assert_eq!(classify(0.0, 0.0, 0.05, true), Verdict::Same);
    }

    #[test]
    fn generator_limited_run_is_inconclusive() {
        let fast = example(100, 100_000);
        let mut slow = example(200, 100_000);
        slow.generator.bottleneck = true;
        let comparison = compare(&fast, &slow, 0.05);
        assert!(!comparison.worse);
        assert_eq!(verdict_of(&comparison, "response p50"), "generator-limited");
        assert!(
            comparison
                .text
                .contains("after, the generator was the bottleneck")
        );
    }

    #[test]
    fn lists_differing_settings() {
        let before = example(100, 1_000);
        let mut after = example(100, 1_000);
        assert!(differences(&before, &after).is_empty());
        after.settings.seed = 9;
        assert!(differences(&before, &after).is_empty(), "a seed may differ");
        after.settings.pipeline = 16;
        after.settings.loop_kind = "closed".into();
        after.environment.machine.cpus = 99;
        let found = differences(&before, &after);
        assert_eq!(found.len(), 3, "{found:?}");
        assert!(
            found
                .iter()
                .any(|line| line == "pipeline: 1 before, 16 after"),
            "{found:?}"
        );
    }

    #[test]
    fn rejects_invalid_result_files() {
        let folder = std::env::temp_dir().join(format!("corewheel-compare-{}", std::process::id()));
        std::fs::create_dir_all(&folder).unwrap();
        let file = |name: &str, text: &str| {
            let path = folder.join(name);
            std::fs::write(&path, text).unwrap();
            read(&path).map(drop).unwrap_err()
        };
        assert!(file("a.json", "hello").contains("not JSON"));
        assert!(file("b.json", "{}").contains("not a result"));
        assert!(file("c.json", "{\"format\":99}").contains("format 99"));
        assert!(file("d.json", "{\"format\":1}").contains("incomplete result"));
        assert!(
            read(&folder.join("none.json"))
                .unwrap_err()
                .contains("cannot read")
        );
        let valid = folder.join("e.json");
        std::fs::write(&valid, serde_json::to_string(&example(1, 10)).unwrap()).unwrap();
        assert!(read(&valid).is_ok());
        std::fs::remove_dir_all(&folder).unwrap();
    }
}
