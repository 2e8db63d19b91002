//! `bench compare`: shows two results side by side, with a ratio and a verdict for each metric.
//!
//! Results measured with different settings are not comparable, and are rejected with a list of the
//! differences.

mod input;

use crate::html;
use crate::options::Compare;
use crate::output::write_file;
use crate::quantity::{count_text, micros_text, rate_text};
use crate::report::{Line, Report, Times};
use crate::spread::Spread;
use crate::table::{Table, align};
use input::{differences, read};

/// The rendered comparison, and whether any metric regressed.
pub(crate) struct Comparison {
    pub(crate) text: String,
    pub(crate) table: Table,
    /// The lines below the table. The last one counts the verdicts.
    pub(crate) summary: String,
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
    /// The values differ, but so do the rates at which two searches found their knees.
    DifferentRates,
    /// The values differ, but the ranges of the repeated runs overlap.
    WithinSpread,
}

impl Verdict {
    /// Replaces a difference by `doubt`, if there is one.
    fn unless(self, doubt: Option<Verdict>) -> Verdict {
        match self {
            Verdict::Better | Verdict::Worse => doubt.unwrap_or(self),
            _ => self,
        }
    }

    fn text(self) -> &'static str {
        match self {
            Verdict::Better => "better",
            Verdict::Worse => "worse",
            Verdict::Same => "same",
            Verdict::TooFew => "too few samples",
            Verdict::GeneratorLimited => "generator-limited",
            Verdict::DifferentRates => "different rates",
            Verdict::WithinSpread => "within spread",
        }
    }
}

/// Minimum number of samples above a percentile for it to be significant.
const TAIL_SAMPLES_MIN: f64 = 10.0;
/// A generator on the same machine cannot resolve smaller latency differences.
const LATENCY_US_MIN: f64 = 2.0;
/// A target may count its CPU time in ticks of 10 ms. Below this total, they exceed the noise.
const TARGET_CPU_US_MIN: f64 = 400_000.0;

/// Reads both files, compares them, and writes the HTML report if one is asked for.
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
    let comparison = compare(&before, &after, options.noise);
    if let Some(path) = &options.html {
        let results = [
            ("before", &before, &options.before),
            ("after", &after, &options.after),
        ];
        let results = results.map(|(role, report, file)| {
            let file = file.file_name().unwrap_or_default().to_string_lossy();
            let label = match &report.label {
                Some(label) => format!("{role}: {label}"),
                None => format!("{role}: {} ({file})", report.environment.target.name()),
            };
            html::Labelled { label, report }
        });
        write_file(path, html::comparison(&results, &comparison).as_bytes())?;
    }
    Ok(comparison)
}

fn compare(before: &Report, after: &Report, noise: f64) -> Comparison {
    let headings = ["operation", "what", "before", "after", "ratio", "verdict"];
    let is_generator_limited = before.generator.bottleneck || after.generator.bottleneck;
    let mut rows = Rows {
        rows: vec![headings.map(str::to_string).to_vec()],
        counts: Counts::default(),
        noise,
        is_closed: before.settings.loop_kind == "closed",
        doubt: is_generator_limited.then_some(Verdict::GeneratorLimited),
    };
    if let (Some(left), Some(right)) = (&before.knee, &after.knee) {
        let rates = [left, right].map(|knee| knee.rate_ops_s.unwrap_or(0.0));
        let verdict = classify(rates[0], rates[1], noise, true).unless(rows.doubt);
        rows.push("knee", "highest rate", rates, verdict, rate_text);
        if before.settings.rate_ops_s != after.settings.rate_ops_s {
            rows.doubt = Some(Verdict::DifferentRates);
        }
    }
    let mut operations = 0;
    for name in before.operations.keys() {
        if let [Some(left), Some(right)] = [before, after].map(|report| Side::of(report, name)) {
            rows.push_operation(name, &[left, right]);
            operations += 1;
        }
    }
    if operations != 1 {
        rows.push_operation("total", &[before, after].map(Side::total));
    }
    let cpu = |report: &Report| report.environment.target.cpu_us_per_op;
    if let (Some(a), Some(b)) = (cpu(before), cpu(after)) {
        // The generator does not limit this figure, but the rate changes it.
        let doubt = rows.doubt.filter(|&doubt| doubt == Verdict::DifferentRates);
        let total_us = f64::max(a * before.total.ops as f64, b * after.total.ops as f64);
        let verdict = if total_us < TARGET_CPU_US_MIN {
            Verdict::TooFew
        } else {
            classify(a, b, noise, false).unless(doubt)
        };
        rows.push("target", "CPU per operation", [a, b], verdict, |us| {
            format!("{us:.3}us")
        });
    }
    let Rows { rows, counts, .. } = rows;
    let table = Table {
        rows,
        numeric: 2..5,
    };
    let mut text = String::new();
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
                "note: {which}, the generator was the bottleneck, or sent requests late\n"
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
        text: align(&table) + &text,
        table,
        summary: text,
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

/// One operation in one result: over all runs, and in each of several.
struct Side<'a> {
    line: &'a Line,
    runs: Vec<&'a Line>,
}

impl<'a> Side<'a> {
    fn total(report: &'a Report) -> Side<'a> {
        Side {
            line: &report.total,
            runs: report.runs.iter().map(|run| &run.total).collect(),
        }
    }

    fn of(report: &'a Report, name: &str) -> Option<Side<'a>> {
        let runs = report
            .runs
            .iter()
            .filter_map(|run| run.operations.get(name));
        Some(Side {
            line: report.operations.get(name)?,
            runs: runs.collect(),
        })
    }
}

/// The table under construction.
struct Rows {
    rows: Vec<Vec<String>>,
    counts: Counts,
    noise: f64,
    is_closed: bool,
    /// Why no difference in throughput or latency is conclusive.
    doubt: Option<Verdict>,
}

impl Rows {
    fn push_operation(&mut self, name: &str, sides: &[Side<'_>; 2]) {
        let lines = sides.each_ref().map(|side| side.line);
        let rates = lines.map(|line| line.throughput_ops_s);
        // In an open loop the schedule sets the throughput: higher is no improvement, but lower is
        // a regression.
        let mut verdict = classify(rates[0], rates[1], self.noise, true).unless(self.doubt);
        if !self.is_closed && verdict != Verdict::DifferentRates && rates[1] > rates[0] {
            verdict = Verdict::Same;
        }
        let verdict = verdict.unless(overlap(sides, |line| Some(line.throughput_ops_s)));
        self.push(name, "throughput", rates, verdict, rate_text);

        let failed = |line: &Line| line.errors as f64 + line.unfinished as f64;
        if failed(lines[0]) + failed(lines[1]) > 0.0 {
            let share = |line: &Line| failed(line) / (line.ops as f64 + failed(line)).max(1.0);
            let verdict = match share(lines[1]) - share(lines[0]) {
                gap if gap > 1e-4 => Verdict::Worse,
                gap if gap < -1e-4 => Verdict::Better,
                _ => Verdict::Same,
            };
            self.push(
                "",
                "errors and unfinished",
                lines.map(failed),
                verdict,
                count_text,
            );
        }
        self.push_times("response", sides, |line| &line.response);
        self.push_times("service", sides, |line| &line.service);
    }

    fn push_times(&mut self, which: &str, sides: &[Side<'_>; 2], times: fn(&Line) -> &Times) {
        let lines = sides.each_ref().map(|side| side.line);
        let chosen = lines
            .map(|line| Vec::from_iter(times(line).percentiles.iter().map(|at| at.percentile)));
        // Every result has the standard percentiles.
        let columns = |line: &Line| {
            if chosen[0] == chosen[1] {
                times(line).columns()
            } else {
                times(line).latency_us.columns()
            }
        };
        let samples = lines[0].ops.min(lines[1].ops) as f64;
        let pairs = columns(lines[0]).into_iter().zip(columns(lines[1]));
        for (index, ((percentile, a), (_, b))) in pairs.enumerate() {
            let verdict = match tail_share(&percentile) {
                // The maximum is a single sample, so it is shown without a verdict.
                None => Verdict::TooFew,
                Some(share) if samples * share < TAIL_SAMPLES_MIN => Verdict::TooFew,
                Some(_) if (a - b).abs() < LATENCY_US_MIN => Verdict::Same,
                // Tail percentiles are noisier than the median.
                Some(share) if share < 0.05 => classify(a, b, self.noise * 2.0, false),
                Some(_) => classify(a, b, self.noise, false),
            };
            let overlap = overlap(sides, |line| Some(columns(line).get(index)?.1));
            let verdict = verdict.unless(self.doubt).unless(overlap);
            self.push(
                "",
                &format!("{which} {percentile}"),
                [a, b],
                verdict,
                micros_text,
            );
        }
    }

    fn push(
        &mut self,
        name: &str,
        what: &str,
        [before, after]: [f64; 2],
        verdict: Verdict,
        text: fn(f64) -> String,
    ) {
        *match verdict {
            Verdict::Better => &mut self.counts.better,
            Verdict::Worse => &mut self.counts.worse,
            Verdict::Same => &mut self.counts.same,
            _ => &mut self.counts.inconclusive,
        } += 1;
        let ratio = if before > 0.0 {
            format!("{:.2}x", after / before)
        } else {
            "-".to_string()
        };
        self.rows.push(vec![
            name.to_string(),
            what.to_string(),
            text(before),
            text(after),
            ratio,
            verdict.text().to_string(),
        ]);
    }
}

/// [`Verdict::WithinSpread`] if both sides have several runs whose ranges of `figure` overlap.
fn overlap(sides: &[Side<'_>; 2], figure: impl Fn(&Line) -> Option<f64>) -> Option<Verdict> {
    let spread =
        |side: &Side<'_>| Spread::of(side.runs.iter().filter_map(|line| figure(line)).collect());
    spread(&sides[0])?
        .overlaps(spread(&sides[1])?)
        .then_some(Verdict::WithinSpread)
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::Knee;
    use crate::report::tests::example;
    use crate::spread::Run;

    fn verdict_of(comparison: &Comparison, what: &str) -> String {
        let line = comparison
            .text
            .lines()
            .find(|line| line.contains(what))
            .unwrap_or_else(|| panic!("{what}"));
        line.rsplit("x  ").next().unwrap().trim().to_string()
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
    fn a_few_ticks_of_target_cpu_are_inconclusive() {
        for (ops, expected) in [(500, "too few samples"), (5_000, "worse")] {
            let [before, after] = [100.0, 120.0].map(|us| {
                let mut report = example(100, ops);
                report.environment.target.cpu_us_per_op = Some(us);
                report
            });
            let comparison = compare(&before, &after, 0.05);
            assert_eq!(verdict_of(&comparison, "CPU per operation"), expected);
        }
    }

    #[test]
    fn overlapping_runs_are_inconclusive() {
        let repeated = |p50_us, runs: [u64; 2]| {
            let runs = runs.map(|us| example(us, 100_000));
            let runs = runs.map(
                |Report {
                     total, operations, ..
                 }| Run { total, operations },
            );
            Report {
                runs: runs.to_vec(),
                ..example(p50_us, 100_000)
            }
        };
        let before = repeated(100, [80, 150]);
        let noisy = compare(&before, &repeated(200, [140, 260]), 0.05);
        assert_eq!(
            (verdict_of(&noisy, "response p50").as_str(), noisy.worse),
            ("within spread", false)
        );
        let steady = compare(&before, &repeated(200, [190, 210]), 0.05);
        assert_eq!(verdict_of(&steady, "response p50"), "worse");
    }

    #[test]
    fn searches_compare_by_their_knees() {
        let search = |rate, p50_us| {
            let mut report = example(p50_us, 100_000);
            report.settings.rate_ops_s = Some(rate);
            report.knee = Some(Knee {
                rate_ops_s: Some(rate),
                beyond: false,
                rules: "p99<1ms".into(),
                steps: Vec::new(),
                timeline: Vec::new(),
            });
            report
        };
        let before = search(1_000.0, 100);
        let after = search(2_000.0, 300);
        assert!(differences(&before, &after).is_empty());
        let comparison = compare(&before, &after, 0.05);
        assert_eq!(verdict_of(&comparison, "highest rate"), "better");
        assert_eq!(verdict_of(&comparison, "response p50"), "different rates");
        assert!(!comparison.worse && compare(&after, &before, 0.05).worse);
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
