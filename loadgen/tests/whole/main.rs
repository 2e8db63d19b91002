//! End-to-end tests: run the generator from a command line over real sockets and check its result
//! file.

/// Targets that return errors or wrong data, redirect or disconnect.
mod errors;
/// A scriptable RESP and memcached server that can store, stall, fail, redirect or disconnect.
mod fake;
/// Workload and pacing options, against a server that stores its data.
mod options;
/// Stalled targets, in open and closed loops.
mod stall;

use clap::{Args, FromArgMatches};

/// A run's exit status, and its result if it wrote one.
struct BenchRun {
    status: u8,
    json: serde_json::Value,
}

impl BenchRun {
    fn number(&self, path: &str) -> f64 {
        self.json
            .pointer(path)
            .and_then(serde_json::Value::as_f64)
            .unwrap_or_else(|| panic!("{path} in {:#}", self.json))
    }
}

/// Runs `corewheel bench LINE --json FILE`.
fn bench(line: &str) -> BenchRun {
    static COUNT: std::sync::atomic::AtomicU64 = std::sync::atomic::AtomicU64::new(0);
    let number = COUNT.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
    let file = std::env::temp_dir().join(format!(
        "corewheel-bench-{}-{number}.json",
        std::process::id()
    ));
    let args = shlex::split(&format!(
        "bench {line} --quiet --cpus none --json {}",
        file.display()
    ))
    .expect("balanced quotes");
    let matches = loadgen::Options::augment_args(clap::Command::new("bench"))
        .try_get_matches_from(args)
        .unwrap_or_else(|error| panic!("{error}"));
    let status = status_of(loadgen::run(
        loadgen::Options::from_arg_matches(&matches).expect("parsed above"),
    ));
    let json = std::fs::read_to_string(&file).map_or(serde_json::Value::Null, |text| {
        serde_json::from_str(&text).expect("valid JSON")
    });
    let _ = std::fs::remove_file(&file);
    BenchRun { status, json }
}

/// Recovers the number from an `ExitCode`, which has no accessor.
fn status_of(code: std::process::ExitCode) -> u8 {
    let codes = (0..=255).map(|status| (status, std::process::ExitCode::from(status)));
    let shown = format!("{code:?}");
    codes
        .into_iter()
        .find(|(_, code)| format!("{code:?}") == shown)
        .expect("exit codes fit in a u8")
        .0
}
