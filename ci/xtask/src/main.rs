//! Development and CI tasks. This crate depends on no other workspace crate, and no build needs it.
//!
//! - `cargo xtask tidy` checks the repository's rules: dependencies between crates and modules,
//!   `unsafe` code, and I/O in deterministic code.
//! - `cargo xtask protobuf` regenerates `gateway/proto/generated`.
//! - `cargo xtask sim --seed N --minutes M` runs more simulator seeds than CI has time for. With
//!   `--crash`, it runs only the crash simulations, which crash each server ten times.
//! - `cargo xtask check` runs `.ci/run`, which is everything that a merge needs.

use std::env;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::time::{Duration, Instant};

mod protobuf;
mod tidy;

const USAGE: &str = "\
usage: cargo xtask <command>

  tidy                          check the repository's rules
  protobuf                      regenerate gateway/proto/generated
  sim [--crash] [--seed N] [--minutes M]
                                run the simulator from seed N (default 1) for M minutes (default 1);
                                with --crash, run only the crash simulations
  check                         run everything that a merge needs, like `bash .ci/run`
";

const EXIT_FAILED: u8 = 1;
const EXIT_USAGE: u8 = 2;

fn main() -> ExitCode {
    let os_arguments: Vec<OsString> = env::args_os().skip(1).collect();
    let arguments: Vec<&str> = os_arguments
        .iter()
        .filter_map(|argument| argument.to_str())
        .collect();
    let result = match arguments.as_slice() {
        ["tidy"] => tidy(&root()),
        ["protobuf"] => protobuf::update(&root()).map_err(|cause| format!("{cause:?}")),
        ["sim", flags @ ..] => match SimPlan::from_flags(flags) {
            Ok(plan) => sim(&root(), plan),
            Err(problem) => return usage(&problem),
        },
        ["check"] => run(Command::new("bash").arg(".ci/run").current_dir(root())),
        [] | ["help" | "--help" | "-h"] => {
            print!("{USAGE}");
            return ExitCode::SUCCESS;
        }
        other => return usage(&format!("no such command: {}", other.join(" "))),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(cause) => {
            eprintln!("xtask: {cause}");
            ExitCode::from(EXIT_FAILED)
        }
    }
}

/// Prints each finding with its file and line.
fn tidy(root: &Path) -> Result<(), String> {
    let files = tidy::read_files(root)?;
    let findings = tidy::findings(&files);
    for finding in &findings {
        println!("{finding}");
    }
    if findings.is_empty() {
        println!("tidy: {} files, nothing to report", files.len());
        Ok(())
    } else {
        Err(format!(
            "tidy: {} findings in {} files",
            findings.len(),
            files.len()
        ))
    }
}

/// The simulator's first seed, and for how long it continues with the next ones.
struct SimPlan {
    seed: u64,
    minutes: u64,
    /// Whether to run only the crash simulations.
    crash: bool,
}

impl SimPlan {
    fn from_flags(mut flags: &[&str]) -> Result<SimPlan, String> {
        let mut plan = SimPlan {
            seed: 1,
            minutes: 1,
            crash: false,
        };
        loop {
            flags = match flags {
                [] => return Ok(plan),
                ["--crash", rest @ ..] => {
                    plan.crash = true;
                    rest
                }
                [flag, value, rest @ ..] => {
                    let number = value
                        .parse()
                        .map_err(|_| format!("{flag} needs a number, not {value}"))?;
                    match *flag {
                        "--seed" => plan.seed = number,
                        "--minutes" => plan.minutes = number,
                        _ => return Err(format!("unknown flag {flag}")),
                    }
                    rest
                }
                [flag] => return Err(format!("{flag} needs a value")),
            };
        }
    }

    /// The seeds per run of the test program: few enough to stop near the deadline, and enough to
    /// amortize its startup.
    fn seeds_per_run(&self) -> u64 {
        if self.crash { 512 } else { 64 }
    }

    fn arguments(&self) -> &'static [&'static str] {
        const ALL: &[&str] = &["test", "--quiet", "--release", "--package", "simulation"];
        const CRASH: &[&str] = &[
            "test",
            "--quiet",
            "--release",
            "--package",
            "simulation",
            "--test",
            "simulator",
            "crash::",
            "--",
            "--nocapture",
        ];
        if self.crash { CRASH } else { ALL }
    }
}

/// Runs the simulator's tests on batches of seeds until the time is over. A failing test prints its
/// seed.
fn sim(root: &Path, plan: SimPlan) -> Result<(), String> {
    let end = Instant::now() + Duration::from_secs(plan.minutes * 60);
    let mut seed = plan.seed;
    loop {
        run(Command::new("cargo")
            .args(plan.arguments())
            .env("COREWHEEL_SIM_SEED", seed.to_string())
            .env("COREWHEEL_SIM_SEEDS", plan.seeds_per_run().to_string())
            .current_dir(root))
        .map_err(|cause| {
            format!(
                "seeds {seed} to {}: {cause}",
                seed + plan.seeds_per_run() - 1
            )
        })?;
        seed += plan.seeds_per_run();
        if Instant::now() >= end {
            println!("sim: seeds {} to {} passed", plan.seed, seed - 1);
            return Ok(());
        }
    }
}

fn run(command: &mut Command) -> Result<(), String> {
    let status = command
        .status()
        .map_err(|cause| format!("{command:?} did not start: {cause}"))?;
    if status.success() {
        Ok(())
    } else {
        Err(format!("{command:?} ended with {status}"))
    }
}

fn usage(problem: &str) -> ExitCode {
    eprintln!("xtask: {problem}\n\n{USAGE}");
    ExitCode::from(EXIT_USAGE)
}

/// The root of the workspace.
fn root() -> PathBuf {
    let here = Path::new(env!("CARGO_MANIFEST_DIR"));
    here.ancestors().nth(2).unwrap_or(here).to_path_buf()
}
