//! Command-line options of `corewheel bench`. Combinations of options are validated in `plan`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};

use crate::arrivals::Spacing;
use crate::command::Command;
use crate::keys::KeyShape;
use crate::port::Io;
use crate::quantity;
use crate::request::Protocol;
use crate::slo::Slo;
use crate::workload::{Mix, Sizes, Ttls, Ycsb};

/// Benchmark a Redis-compatible or memcached server.
///
/// Requests follow a schedule (open loop), and response time is measured from each scheduled start.
/// This avoids coordinated omission: a stall counts against every request that was due during it.
#[derive(Args, Clone, Debug)]
#[command(args_conflicts_with_subcommands = true, after_help = EXAMPLES)]
pub struct Options {
    #[command(flatten)]
    pub(crate) load: Load,
    #[command(subcommand)]
    pub(crate) other: Option<BenchCommand>,
}

/// Subcommands of `bench`.
#[derive(Subcommand, Clone, Debug)]
pub(crate) enum BenchCommand {
    /// Compare two results written by `--json`
    #[command(after_help = COMPARE_EXAMPLES)]
    Compare(Compare),
    /// Benchmark state machines over RCP, on Corewheel or rstmdb
    Machines(Box<crate::state_machines::Machines>),
}

/// `bench compare`.
#[derive(Args, Clone, Debug)]
pub(crate) struct Compare {
    /// Baseline result
    #[arg(value_name = "BEFORE.json")]
    pub(crate) before: PathBuf,
    /// New result
    #[arg(value_name = "AFTER.json")]
    pub(crate) after: PathBuf,
    /// Treat smaller differences as noise
    #[arg(long, value_name = "PERCENT", default_value = "5%", value_parser = quantity::share)]
    pub(crate) noise: f64,
    /// Compare even if the runs used different settings
    #[arg(long)]
    pub(crate) anyway: bool,
    /// Exit with status 3 on any regression
    #[arg(long)]
    pub(crate) fail_on_worse: bool,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct Load {
    /// Server hostname
    #[arg(
        long,
        visible_alias = "server",
        value_name = "HOST",
        default_value = "127.0.0.1",
        help_heading = TARGET
    )]
    pub(crate) host: String,
    /// Server port [default: 6379, memcached: 11211]
    #[arg(long, short, value_name = "PORT", help_heading = TARGET)]
    pub(crate) port: Option<u16>,
    /// Unix socket path, instead of host and port
    #[arg(long, value_name = "PATH", conflicts_with = "port", help_heading = TARGET)]
    pub(crate) socket: Option<PathBuf>,
    /// Server URL: redis://user@host:port/db, or rediss:// for TLS
    #[arg(
        long,
        short,
        value_name = "URL",
        conflicts_with_all = ["host", "port", "socket", "database"],
        help_heading = TARGET
    )]
    pub(crate) url: Option<String>,
    /// Wire protocol
    #[arg(long, value_enum, default_value_t = Protocol::Resp, help_heading = TARGET)]
    pub(crate) protocol: Protocol,
    /// Cluster mode: route each key to the node that owns it
    #[arg(long, help_heading = TARGET)]
    pub(crate) cluster: bool,
    /// File whose first line is the password (AUTH)
    #[arg(long, value_name = "FILE", help_heading = TARGET)]
    pub(crate) password_file: Option<PathBuf>,
    /// Username (AUTH)
    #[arg(long, value_name = "NAME", help_heading = TARGET)]
    pub(crate) user: Option<String>,
    /// Use RESP3 (HELLO 3)
    #[arg(long, help_heading = TARGET)]
    pub(crate) resp3: bool,
    /// Database (SELECT)
    #[arg(long = "db", value_name = "N", default_value_t = 0, help_heading = TARGET)]
    pub(crate) database: u32,
    /// Allow a target outside the loopback and private address ranges
    #[arg(long, help_heading = TARGET)]
    pub(crate) i_own_target: bool,
    #[command(flatten)]
    pub(crate) tls: client::TlsOptions,

    /// Target operations per second [default: 70% of the maximum found by a short closed-loop run]
    #[arg(
        long,
        short,
        value_name = "RATE",
        value_parser = quantity::rate,
        conflicts_with_all = ["closed", "ramp"],
        help_heading = PACE
    )]
    pub(crate) rate: Option<f64>,
    /// Closed loop: send each request after the previous reply. Finds the maximum throughput but
    /// hides stalls
    #[arg(long, conflicts_with = "ramp", help_heading = PACE)]
    pub(crate) closed: bool,
    /// Distribution of request arrival times
    #[arg(long, value_enum, default_value_t = Spacing::Fixed, help_heading = PACE)]
    pub(crate) arrivals: Spacing,
    /// Raise the rate from FROM to TO over the duration, like 10k..1M
    #[arg(long, value_name = "FROM..TO", value_parser = ramp, help_heading = PACE)]
    pub(crate) ramp: Option<(f64, f64)>,
    /// With --ramp: search for the highest rate that meets --slo, one --step at a time
    #[arg(
        long,
        requires = "ramp",
        conflicts_with_all = ["duration", "requests"],
        help_heading = PACE
    )]
    pub(crate) find_knee: bool,
    /// Service-level objectives, such as p99<1ms or p50<200us,p99.9<5ms,errors<0.1%. Exit status 3
    /// if one is missed
    #[arg(long, value_name = "RULES", value_parser = Slo::parse, help_heading = PACE)]
    pub(crate) slo: Option<Slo>,
    /// With --find-knee: duration of each step
    #[arg(
        long,
        value_name = "TIME",
        default_value = "3s",
        value_parser = span,
        help_heading = PACE
    )]
    pub(crate) step: Duration,
    /// How long to measure [default: 10s, or until --requests]
    #[arg(
        long,
        short,
        visible_alias = "test-time",
        value_name = "TIME",
        value_parser = span,
        help_heading = PACE
    )]
    pub(crate) duration: Option<Duration>,
    /// How many operations to measure
    #[arg(
        long,
        short = 'n',
        value_name = "COUNT",
        value_parser = positive_count,
        help_heading = PACE
    )]
    pub(crate) requests: Option<u64>,
    /// Warm-up time before measuring
    #[arg(
        long,
        value_name = "TIME",
        default_value = "1s",
        value_parser = quantity::duration,
        help_heading = PACE
    )]
    pub(crate) warmup: Duration,
    /// Time to wait for outstanding requests at the end of the run
    #[arg(
        long,
        value_name = "TIME",
        default_value = "5s",
        value_parser = quantity::duration,
        help_heading = PACE
    )]
    pub(crate) drain: Duration,

    /// Total number of connections
    #[arg(
        long,
        short = 'c',
        visible_alias = "clients",
        value_name = "COUNT",
        default_value = "50",
        value_parser = connections,
        help_heading = SHAPE
    )]
    pub(crate) connections: usize,
    /// Operations per pipelined batch; they share one scheduled start time
    #[arg(
        long,
        short = 'P',
        value_name = "COUNT",
        default_value_t = 1,
        value_parser = clap::value_parser!(u32).range(1..=100_000),
        help_heading = SHAPE
    )]
    pub(crate) pipeline: u32,
    /// Maximum batches in flight per connection
    #[arg(
        long,
        value_name = "COUNT",
        default_value_t = 1,
        value_parser = clap::value_parser!(u32).range(1..=10_000),
        help_heading = SHAPE
    )]
    pub(crate) in_flight: u32,
    /// Generator threads [default: one per CPU of --cpus, else 1]
    #[arg(long, short = 't', value_name = "COUNT", help_heading = SHAPE)]
    pub(crate) threads: Option<usize>,
    /// CPUs to pin threads to, such as 1 or 4-7; `none` disables pinning [default: the
    /// highest-numbered CPUs]
    #[arg(long, value_name = "LIST", help_heading = SHAPE)]
    pub(crate) cpus: Option<String>,
    /// I/O backend
    #[arg(long, value_enum, default_value_t = Io::Auto, help_heading = SHAPE)]
    pub(crate) io: Io,
    /// Busy-wait when the next request is due within this time; 0 disables it [default: 100us, or 0
    /// without a spare CPU]
    #[arg(long, value_name = "TIME", value_parser = quantity::duration, help_heading = SHAPE)]
    pub(crate) spin: Option<Duration>,

    /// Ratio of reads to writes [default: 9:1]
    #[arg(
        long,
        value_name = "GET:SET",
        value_parser = Mix::ratio,
        conflicts_with_all = ["mix", "ycsb"],
        help_heading = WORK
    )]
    pub(crate) ratio: Option<Mix>,
    /// Operations and weights, like get=70,set=20,del=5,incr=5 (get set del incr mget mset exists
    /// expire ttl ping)
    #[arg(
        long,
        value_name = "KIND=W,..",
        value_parser = Mix::parse,
        conflicts_with = "ycsb",
        help_heading = WORK
    )]
    pub(crate) mix: Option<Mix>,
    /// Custom command, such as 'LPUSH list __data__'; __key__, __data__ and __rand_int__ are
    /// substituted. Named 'command' in --mix
    #[arg(
        long,
        value_name = "COMMAND",
        value_parser = Command::parse,
        conflicts_with_all = ["ratio", "ycsb"],
        help_heading = WORK
    )]
    pub(crate) command: Option<Command>,
    /// YCSB core workload: sets mix, key distribution and a value size of 1000
    #[arg(long, value_enum, ignore_case = true, help_heading = WORK)]
    pub(crate) ycsb: Option<Ycsb>,
    /// Replay a trace on one connection and report the hit ratio. Each line is KEY or KEY SIZE; a
    /// key that is missing gets written
    #[arg(long, value_name = "FILE", conflicts_with_all = NOT_WITH_TRACE, help_heading = WORK)]
    pub(crate) trace: Option<PathBuf>,
    /// Number of keys
    #[arg(
        long,
        short = 'k',
        value_name = "COUNT",
        default_value = "100k",
        value_parser = positive_count,
        help_heading = WORK
    )]
    pub(crate) keys: u64,
    /// uniform, zipf[:THETA], sequential or latest[:THETA] [default: uniform]
    #[arg(long, value_name = "SHAPE", value_parser = KeyShape::parse, help_heading = WORK)]
    pub(crate) key_distribution: Option<KeyShape>,
    /// Key prefix
    #[arg(long, value_name = "TEXT", default_value = "key:", help_heading = WORK)]
    pub(crate) key_prefix: String,
    /// Key length, including the prefix and zero-padded number [default: prefix plus 12 digits]
    #[arg(long, value_name = "BYTES", value_parser = quantity::bytes, help_heading = WORK)]
    pub(crate) key_bytes: Option<usize>,
    /// Value sizes and weights, like 64:70,1k:30 or 30-300 [default: 64, YCSB: 1000]
    #[arg(
        long,
        short = 's',
        visible_alias = "data-size",
        value_name = "SIZES",
        value_parser = Sizes::parse,
        help_heading = WORK
    )]
    pub(crate) value_size: Option<Sizes>,
    /// TTLs and the percentage of writes that use each, such as 10s:50%,1m:10%; other writes have
    /// no TTL
    #[arg(long, value_name = "TTLS", value_parser = Ttls::parse, help_heading = WORK)]
    pub(crate) ttl: Option<Ttls>,
    /// Keys per MGET or MSET
    #[arg(
        long,
        value_name = "COUNT",
        default_value_t = 10,
        value_parser = clap::value_parser!(u64).range(1..=10_000),
        help_heading = WORK
    )]
    pub(crate) scan_keys: u64,
    /// Write every key once before measuring
    #[arg(long, help_heading = WORK)]
    pub(crate) load: bool,
    /// Write every key once and stop
    #[arg(long, conflicts_with_all = ["rate", "ramp", "closed", "slo"], help_heading = WORK)]
    pub(crate) load_only: bool,
    /// Verify this percentage of the values read [1% if no value is given]
    #[arg(
        long,
        value_name = "PERCENT",
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "1%",
        value_parser = quantity::share,
        help_heading = WORK
    )]
    pub(crate) verify: Option<f64>,
    /// Random seed; the same seed produces the same key sequence
    #[arg(long, value_name = "NUMBER", default_value_t = 1, help_heading = WORK)]
    pub(crate) seed: u64,

    /// Write the result as JSON (- for standard output)
    #[arg(long, value_name = "FILE", help_heading = RESULT)]
    pub(crate) json: Option<PathBuf>,
    /// Write the result as Markdown (- for standard output)
    #[arg(long, value_name = "FILE", help_heading = RESULT)]
    pub(crate) markdown: Option<PathBuf>,
    /// Write an SVG chart of latency by percentile
    #[arg(long, value_name = "FILE", help_heading = RESULT)]
    pub(crate) svg: Option<PathBuf>,
    /// Write an HdrHistogram interval log, one histogram a second
    #[arg(long, value_name = "FILE", help_heading = RESULT)]
    pub(crate) hdr: Option<PathBuf>,
    /// Do not show progress
    #[arg(long, short, help_heading = RESULT)]
    pub(crate) quiet: bool,
}

const TARGET: &str = "Target";
const PACE: &str = "Rate and duration";
const SHAPE: &str = "Connections and threads";
const WORK: &str = "Workload";
const RESULT: &str = "Result";

/// The options that a replay would ignore.
#[rustfmt::skip]
const NOT_WITH_TRACE: [&str; 22] = [
    "cluster",
    "rate",
    "ramp",
    "slo",
    "duration",
    "warmup",
    "connections",
    "in_flight",
    "threads",
    "ratio",
    "mix",
    "command",
    "ycsb",
    "keys",
    "key_distribution", "key_bytes", "load", "load_only", "verify", "markdown", "svg", "hdr",
];

/// More connections to one target address and port would exhaust the source ports.
const CONNECTIONS_MAX: u64 = 60_000;

const EXAMPLES: &str = "\
    Examples:
  Find the maximum throughput, then measure latency at 70% of it:
      corewheel bench --load
  Latency at a fixed rate, with 90% reads and hot keys:
      corewheel bench --rate 50k --duration 30s --ratio 9:1 --key-distribution zipf:0.99 --load
  The highest rate with a p99 below a millisecond:
      corewheel bench --load --ramp 10k..1M --find-knee --slo 'p99<1ms'
  Maximum pipelined throughput, as redis-benchmark measures it:
      corewheel bench --closed --pipeline 16 --requests 2M --load
  A custom command:
      corewheel bench --closed --pipeline 16 --command 'LPUSH mylist __data__'
  YCSB A with value verification and all report formats:
      corewheel bench --ycsb a --load --verify --json a.json --svg a.svg --hdr a.hlog --markdown -
  The hit ratio on a trace of keys:
      corewheel bench --trace keys.txt --value-size 400
  A memcached server:
      corewheel bench --protocol memcached --load --rate 50k
  Compare two results:
      corewheel bench compare before.json after.json

The benchmark overwrites keys under --key-prefix and does not delete them. Use a spare --db, or \
    --ttl.

Exit status: 0 success, 1 the run or most operations failed, 2 usage error, 3 --slo missed, 4 \
    --verify found a mismatch.";

const COMPARE_EXAMPLES: &str = "\
Examples:
  corewheel bench compare before.json after.json
  corewheel bench compare before.json after.json --noise 10% --fail-on-worse";

fn ramp(text: &str) -> Result<(f64, f64), String> {
    let Some((from, to)) = text.split_once("..") else {
        return Err(format!(
            "invalid ramp '{text}': expected FROM..TO, such as 10k..1M"
        ));
    };
    Ok((quantity::rate(from)?, quantity::rate(to)?))
}

fn span(text: &str) -> Result<Duration, String> {
    let duration = quantity::duration(text)?;
    if duration < Duration::from_millis(10) {
        return Err(format!("'{text}' is too short; the minimum is 10ms"));
    }
    Ok(duration)
}

fn positive_count(text: &str) -> Result<u64, String> {
    match quantity::count(text)? {
        0 => Err("must be at least 1".to_string()),
        count => Ok(count),
    }
}

fn connections(text: &str) -> Result<usize, String> {
    match quantity::count(text)? {
        count if (1..=CONNECTIONS_MAX).contains(&count) => Ok(count as usize),
        _ => Err(format!("'{text}' must be between 1 and {CONNECTIONS_MAX}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_is_consistent() {
        Options::augment_args(clap::Command::new("bench")).debug_assert();
    }

    #[test]
    fn invalid_arguments_get_helpful_errors() {
        let parse = |line: &str| {
            Options::augment_args(clap::Command::new("bench"))
                .try_get_matches_from(std::iter::once("bench").chain(line.split_whitespace()))
                .map(drop)
                .map_err(|error| error.to_string())
        };
        for (line, reason) in [
            ("--rate 0", "above 0"),
            ("--ramp 10k", "FROM..TO"),
            ("--find-knee", "--ramp"),
            (
                "--ramp 1..2 --find-knee --requests 5",
                "cannot be used with",
            ),
            ("--duration 1us", "too short"),
            ("--requests 0", "at least 1"),
            ("--connections 0", "between 1"),
            ("--slo p99", "missing < or >"),
            ("--piepline 3", "'--pipeline'"),
            ("--arrivals poison", "'poisson'"),
            ("--mix gett=1", "did you mean 'get'"),
            ("--command GET'a", "quote"),
            ("--command GET --ycsb a", "cannot be used with"),
            ("comapre a b", "'compare'"),
            ("--closed --rate 5", "cannot be used with"),
        ] {
            let error = parse(line).unwrap_err();
            assert!(error.contains(reason), "{line}: {error}");
        }
        assert_eq!(parse("compare a.json b.json --noise 3%"), Ok(()));
        assert_eq!(parse("--ycsb A --verify --slo p99<1ms"), Ok(()));
    }
}
