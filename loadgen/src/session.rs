//! Runs `bench` end to end: validate, connect, load keys, calibrate, measure, report and set the
//! exit status.

use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use crate::arrivals::Slope;
use crate::cluster::Layout;
use crate::environment::{Machine, Target, TargetProbe};
use crate::options::{BenchCommand, Load, Options, hints};
use crate::output::{self, write_file};
use crate::pass::{self, Outcome};
use crate::plan::{Pace, PassPlan, Plan};
use crate::progress::Progress;
use crate::quantity::{count_text, micros_text};
use crate::report::{self, Knee, Report, Step, slo_outcome};
use crate::request::{COUNTER_PREFIX, Protocol};
use crate::slo::Slo;
use crate::spread::{Run, Spreads};
use crate::tally::quantile_us;
use crate::target::Endpoint;
use crate::workload::Kind;
use crate::{compare, knee, machine, timeline, trace};

const EXIT_FAILED: u8 = 1;
const EXIT_USAGE: u8 = 2;
const EXIT_SLO: u8 = 3;
const EXIT_PAYLOAD: u8 = 4;

/// Default duration when neither a duration nor a request count is given.
const DURATION: Duration = Duration::from_secs(10);
/// Duration of the closed-loop pass that finds the maximum throughput.
const CALIBRATION: Duration = Duration::from_secs(2);
/// Fraction of the maximum throughput that is offered when no rate is given.
const RATE_SHARE: f64 = 0.7;
/// Pipeline depth for loading keys, which is not measured.
const FILL_PIPELINE: u32 = 64;
/// Limits on warm-up and drain time for a step of the knee search.
const STEP_WARMUP: Duration = Duration::from_millis(500);
const STEP_DRAIN: Duration = Duration::from_secs(1);
/// A step sustained its rate if nothing was unfinished and it overran by at most this fraction of
/// its duration plus `OVERTIME`.
const OVERTIME_SHARE: f64 = 0.03;
const OVERTIME: Duration = Duration::from_millis(20);
/// The RNG stream of the second run; those of the steps of a search are below it.
const REPEAT_STREAM: u64 = 100;
/// Without an SLO, the knee is where p99 exceeds that of the first step by this factor.
const KNEE_GROWTH: f64 = 10.0;

/// Runs `corewheel bench`. Prints errors to standard error and returns the exit status.
pub fn run(options: Options) -> ExitCode {
    if let Some(BenchCommand::Machines(options)) = &options.other {
        return options.run().map_or_else(
            |error| failed(EXIT_FAILED, &error.to_string()),
            |()| ExitCode::SUCCESS,
        );
    }
    if let Some(BenchCommand::Compare(options)) = &options.other {
        return match compare::run(options) {
            Ok(comparison) => {
                if options.html.as_deref() == Some(Path::new("-")) {
                    eprint!("{}", comparison.text);
                } else {
                    print!("{}", comparison.text);
                }
                if comparison.worse && options.fail_on_worse {
                    ExitCode::from(EXIT_SLO)
                } else {
                    ExitCode::SUCCESS
                }
            }
            Err(error) => failed(EXIT_USAGE, &error),
        };
    }
    let arguments = std::env::args_os().map(|word| word.to_string_lossy().into_owned());
    for warning in hints::warnings(&options.load, &Vec::from_iter(arguments)) {
        eprintln!("warning: {warning}");
    }
    let mut plan = match Plan::new(&options.load) {
        Ok(plan) => plan,
        Err(error) => return failed(EXIT_USAGE, &error),
    };
    if let Err(error) = plan.handshake.drop_unneeded_password(&plan.endpoint) {
        return failed(EXIT_FAILED, &error);
    }
    machine::watch_interrupt();
    let status = match &options.load.work.trace {
        Some(path) => replay(&plan, path, &options.load).map(|()| 0),
        None => Session::open(plan, &options.load).and_then(Session::run),
    };
    status.map_or_else(|error| failed(EXIT_FAILED, &error), ExitCode::from)
}

fn replay(plan: &Plan, path: &Path, load: &Load) -> Result<(), String> {
    let replay = trace::replay(plan, path, load.work.trace_columns.clone(), plan.requests)?;
    if load.json.as_deref() != Some(Path::new("-")) {
        print!("{replay}");
    }
    let json = serde_json::to_string_pretty(&replay).map_err(|error| error.to_string())? + "\n";
    load.json
        .as_ref()
        .map_or(Ok(()), |path| write_file(path, json.as_bytes()))
}

fn failed(status: u8, error: &str) -> ExitCode {
    eprintln!("error: {error}");
    ExitCode::from(status)
}

struct Session<'a> {
    load: &'a Load,
    plan: Arc<Plan>,
    machine: Machine,
    target: Target,
    probe: TargetProbe,
    started: SystemTime,
}

/// A completed pass, and the target's CPU time during it.
struct Measured {
    pass: PassPlan,
    outcome: Outcome,
    target_cpu: Option<Duration>,
    /// Each run, if the pass was repeated.
    runs: Vec<Run>,
}

impl<'a> Session<'a> {
    fn open(mut plan: Plan, load: &'a Load) -> Result<Session<'a>, String> {
        let machine = Machine::detect();
        let mut probe = TargetProbe::open(&plan)?;
        if load.cluster
            && let Endpoint::Tcp(origin) = plan.endpoint
        {
            let layout = Layout::fetch(probe.control(), origin)?;
            for &node in &layout.nodes {
                Endpoint::Tcp(node).check_private(plan.own_target)?;
            }
            probe.add_nodes(&plan, &layout.nodes)?;
            plan.cluster = Some(layout);
        }
        let target = probe.target(&plan)?;
        Ok(Session {
            load,
            plan: Arc::new(plan),
            machine,
            target,
            probe,
            started: SystemTime::now(),
        })
    }

    fn run(mut self) -> Result<u8, String> {
        if self.load.work.load || self.load.work.load_only {
            self.fill()?;
            if self.load.work.load_only || machine::interrupted() {
                return Ok(0);
            }
        }
        self.started = SystemTime::now();
        let (measured, found) = match (self.load.ramp, self.load.find_knee) {
            (Some((from, to)), true) => self.find_knee(from, to)?,
            _ => (self.measure()?, None),
        };
        let mut report = Report::new(
            &self.plan,
            &measured.pass,
            &measured.outcome,
            self.machine.clone(),
            self.target.clone(),
            self.load.slo.as_ref(),
        );
        if let (Some(cpu), true) = (measured.target_cpu, report.total.ops > 0) {
            report.environment.target.cpu_us_per_op =
                Some(cpu.as_secs_f64() * 1e6 / report.total.ops as f64);
        }
        report.knee = found;
        report.label.clone_from(&self.load.label);
        report.spread = Spreads::of(&measured.runs);
        report.runs = measured.runs;
        output::write(self.load, &report, &measured.outcome, self.started)?;
        self.note_remaining_keys();
        Ok(status(&report, &measured.outcome))
    }

    /// Reports the keys that stay on the target. They are not deleted: later runs reuse them, and
    /// some may have existed before.
    fn note_remaining_keys(&self) {
        let kinds = self.plan.workload.mix.kinds();
        let has_commands = kinds.iter().any(|kind| matches!(kind, Kind::Command(_)));
        let key_prefix = self.plan.encoder.key_name().prefix();
        let writes = self.load.work.load
            || self.plan.preset.is_some()
            || kinds
                .iter()
                .any(|kind| kind.writes() && !matches!(kind, Kind::Command(_)));
        let prefixes = [
            writes.then_some(key_prefix.as_str()),
            kinds.contains(&Kind::Incr).then_some(COUNTER_PREFIX),
        ];
        for prefix in prefixes.into_iter().flatten() {
            let database = if self.plan.protocol == Protocol::Resp {
                format!(" in database {}", self.plan.handshake.database)
            } else {
                String::new()
            };
            self.log(&format!(
                "note: the benchmark's keys ({prefix}<number>) remain on the target{database}"
            ));
        }
        if has_commands && self.plan.preset.is_none() {
            self.log("note: any keys written by the commands remain on the target");
        }
    }

    /// Writes every key once, as fast as the target allows.
    fn fill(&mut self) -> Result<(), String> {
        let pass = PassPlan {
            label: "load".to_string(),
            pace: Pace::Closed,
            fill: true,
            warmup: Duration::ZERO,
            duration: None,
            requests: None,
            pipeline: self
                .plan
                .pipeline
                .max(FILL_PIPELINE.min(fill_pipeline_max(&self.plan))),
            window: 1,
            stream: 0,
        };
        let measured = self.pass(pass)?;
        let tally = measured.outcome.tally;
        let row = tally.total();
        let seconds = measured.outcome.measured.as_secs_f64();
        let ops = row.ops;
        let errors = row.errors;
        let unit = if self.plan.workload.fill_rounds == 1 {
            "keys"
        } else {
            "elements"
        };
        if errors > 0 {
            return Err(format!(
                "{errors} of {} {unit} could not be written: {}",
                ops + errors,
                tally.samples.join("; ")
            ));
        }
        if !machine::interrupted() {
            self.log(&format!(
                "loaded {} {unit} in {seconds:.2} s ({}/s)",
                count_text(ops as f64),
                count_text(ops as f64 / seconds.max(1e-9))
            ));
        }
        Ok(())
    }

    /// Runs the measured pass `--runs` times, and merges the results.
    fn measure(&mut self) -> Result<Measured, String> {
        let pass = self.measured_pass()?;
        let count = self.load.runs;
        if count == 1 {
            return self.pass(pass);
        }
        let label = |number| format!("run {number}/{count}");
        let first_start = Instant::now();
        let mut all = self.pass(PassPlan {
            label: label(1),
            ..pass.clone()
        })?;
        all.runs.push(report::run(&self.plan, &all.outcome));
        for number in 2..=count {
            if machine::interrupted() || !all.outcome.failures.is_empty() {
                break;
            }
            let delay = first_start.elapsed();
            let stream = REPEAT_STREAM + number - 2;
            let run = match self.pass(PassPlan {
                label: label(number),
                stream,
                ..pass.clone()
            }) {
                Ok(run) => run,
                // The completed runs are still reported.
                Err(error) => {
                    all.outcome
                        .failures
                        .push(format!("run {number} failed: {error}"));
                    break;
                }
            };
            all.runs.push(report::run(&self.plan, &run.outcome));
            all.target_cpu = all
                .target_cpu
                .zip(run.target_cpu)
                .map(|(sum, cpu)| sum + cpu);
            all.outcome.add_run(run.outcome, delay);
        }
        Ok(all)
    }

    /// Plans the measured pass. Without a given pace, this calibrates first.
    fn measured_pass(&mut self) -> Result<PassPlan, String> {
        let duration = match (self.load.time_limit(), self.plan.requests) {
            (None, None) => Some(DURATION),
            (duration, _) => duration,
        };
        let warmup = self.load.warmup;
        let pace = if self.load.closed {
            Pace::Closed
        } else if let Some((from, to)) = self.load.ramp {
            let slope_s = duration.unwrap_or(DURATION).as_secs_f64();
            let from = self.plan.batches(from);
            let to = self.plan.batches(to);
            Pace::Open(
                Slope {
                    from,
                    to,
                    flat_s: warmup.as_secs_f64(),
                    slope_s,
                },
                self.load.arrivals,
            )
        } else {
            let rate = match self.load.total_rate() {
                Some(rate) => rate,
                None => self.calibrate()?,
            };
            Pace::Open(Slope::constant(self.plan.batches(rate)), self.load.arrivals)
        };
        Ok(PassPlan {
            label: "bench".to_string(),
            pace,
            fill: false,
            warmup,
            duration,
            requests: self.plan.requests,
            pipeline: self.plan.pipeline,
            window: self.plan.window,
            stream: 1,
        })
    }

    /// Measures the closed-loop maximum and returns the fraction of it to offer.
    fn calibrate(&mut self) -> Result<f64, String> {
        let pass = PassPlan {
            label: "find maximum".to_string(),
            pace: Pace::Closed,
            fill: false,
            warmup: STEP_WARMUP,
            duration: Some(CALIBRATION),
            requests: None,
            pipeline: self.plan.pipeline,
            window: self.plan.window,
            stream: 2,
        };
        let measured = self.pass(pass)?;
        // A rate does not count the `WAIT`s that follow writes.
        let scheduled = measured
            .outcome
            .tally
            .rows()
            .filter(|(kind, _)| *kind != Kind::Wait);
        let ops: u64 = scheduled.map(|(_, row)| row.ops).sum();
        let seconds = measured.outcome.measured.as_secs_f64();
        if ops == 0 || seconds == 0.0 {
            return Err(format!(
                "no operation succeeded: {}",
                measured.outcome.tally.samples.join("; ")
            ));
        }
        let max_rate = ops as f64 / seconds;
        let rate = (max_rate * RATE_SHARE).max(1.0).round();
        self.log(&format!(
            "closed-loop maximum is {}/s; running open loop at {:.0}% of that, {}/s (override with \
             --rate)",
            count_text(max_rate),
            RATE_SHARE * 100.0,
            count_text(rate)
        ));
        Ok(rate)
    }

    fn find_knee(&mut self, from: f64, to: f64) -> Result<(Measured, Option<Knee>), String> {
        let mut plan = (*self.plan).clone();
        plan.drain = plan.drain.min(STEP_DRAIN);
        self.plan = Arc::new(plan);
        let slo = self.load.slo.clone();
        let mut stream = 16;
        let mut first_p99_us = None;
        let mut timeline = Vec::new();
        let found = knee::find(from, to, |rate| {
            stream += 1;
            if machine::interrupted() {
                return Err("interrupted".to_string());
            }
            let measured = self.pass(PassPlan {
                label: format!("{:>6}/s", count_text(rate)),
                pace: Pace::Open(Slope::constant(self.plan.batches(rate)), self.load.arrivals),
                fill: false,
                warmup: self.load.warmup.min(STEP_WARMUP),
                duration: Some(self.load.step),
                requests: None,
                pipeline: self.plan.pipeline,
                window: self.plan.window,
                stream,
            })?;
            timeline::extend(&mut timeline, &measured.outcome.intervals);
            let step = evaluate_step(
                rate,
                self.load.step,
                &measured.outcome,
                slo.as_ref(),
                &mut first_p99_us,
            );
            self.log(&format!(
                "{:>8}/s offered  {:>8}/s done  response p50 {:>8}  p99 {:>8}  {}",
                count_text(rate),
                count_text(step.throughput_ops_s),
                micros_text(step.response_p50_us),
                micros_text(step.response_p99_us),
                if step.met {
                    "met".to_string()
                } else {
                    step.breaches.join("; ")
                }
            ));
            Ok((step, measured))
        })?;
        let rules = match &self.load.slo {
            Some(slo) => format!("{slo} without falling behind"),
            None => {
                format!("a p99 below {KNEE_GROWTH}x that of the lowest rate without falling behind")
            }
        };
        let knee = Knee {
            rate_ops_s: found.best.as_ref().map(|(rate, _)| *rate),
            beyond: found.beyond,
            rules,
            steps: found.steps,
            timeline,
        };
        let measured = match (found.best, found.lowest) {
            (Some((_, measured)), _) | (None, Some(measured)) => measured,
            (None, None) => return Err("no step was run".to_string()),
        };
        Ok((measured, Some(knee)))
    }

    fn pass(&mut self, pass: PassPlan) -> Result<Measured, String> {
        let mut progress = Progress::new(&pass, self.load.quiet);
        let plan = &self.plan;
        let probe = &mut self.probe;
        let mut before = None;
        let outcome = pass::run(
            plan,
            &pass,
            || before = probe.cpu(),
            |snapshot| progress.update(&snapshot),
        );
        progress.end();
        let outcome = outcome?;
        let after = probe.cpu();
        let target_cpu = before
            .zip(after)
            .and_then(|(before, after)| after.checked_sub(before));
        Ok(Measured {
            pass,
            outcome,
            target_cpu,
            runs: Vec::new(),
        })
    }

    /// Prints a status message to standard error, unless `--quiet` is set.
    fn log(&self, text: &str) {
        if !self.load.quiet {
            eprintln!("{text}");
        }
    }
}

/// The largest pipeline whose values total at most a few MiB.
fn fill_pipeline_max(plan: &Plan) -> u32 {
    ((4 << 20) / plan.workload.sizes.largest().max(1)).clamp(1, 1024) as u32
}

fn evaluate_step(
    rate: f64,
    duration: Duration,
    outcome: &Outcome,
    slo: Option<&Slo>,
    first_p99_us: &mut Option<f64>,
) -> Step {
    let row = outcome.tally.total();
    let seconds = outcome.measured.as_secs_f64();
    let metrics = slo_outcome(&row, seconds);
    let mut breaches = slo.map(|slo| slo.breaches(metrics)).unwrap_or_default();
    let p99_us = quantile_us(&row.response, 0.99);
    if slo.is_none() {
        let first = *first_p99_us.get_or_insert(p99_us);
        if p99_us > first * KNEE_GROWTH {
            breaches.push(format!(
                "p99 is {:.0}x that of the lowest rate",
                p99_us / first.max(1e-3)
            ));
        }
    }
    if row.unfinished > 0 || outcome.measured > duration.mul_f64(1.0 + OVERTIME_SHARE) + OVERTIME {
        breaches.push(format!(
            "only {}/s done",
            count_text(metrics.throughput_ops_s)
        ));
    }
    Step {
        rate_ops_s: rate,
        throughput_ops_s: metrics.throughput_ops_s,
        response_p50_us: quantile_us(&row.response, 0.5),
        response_p99_us: p99_us,
        met: breaches.is_empty(),
        breaches,
    }
}

fn status(report: &Report, outcome: &Outcome) -> u8 {
    if report.total.ops == 0
        || report.total.ops < report.errors.count
        || !outcome.failures.is_empty()
    {
        EXIT_FAILED
    } else if report.reads.mismatched > 0 {
        EXIT_PAYLOAD
    } else if report.slo.as_ref().is_some_and(|slo| !slo.met)
        || report
            .knee
            .as_ref()
            .is_some_and(|knee| knee.rate_ops_s.is_none())
    {
        EXIT_SLO
    } else {
        0
    }
}
