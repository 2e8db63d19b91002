//! The flags of `corewheel cli`. Those that redis-cli also has keep its meaning.

use super::printer::{Format, Printer};
use crate::ToolError;
use clap::{ArgGroup, Args};
use client::target::TargetOptions;
use std::ffi::OsString;
use std::io::{self, IsTerminal};
use std::path::PathBuf;
use std::time::Duration;

/// Run commands from the command line, standard input or an interactive prompt.
#[derive(Args)]
#[command(disable_help_flag = true, after_help = EXAMPLES)]
#[command(
    group(
        ArgGroup::new("scanning")
            .args(["scan", "bigkeys", "memkeys", "hotkeys"])
            .conflicts_with_all(["request", "pipe", "monitoring"]),
    ),
    group(
        ArgGroup::new("monitoring")
            .args(["stat", "latency", "latency_history", "intrinsic_latency"])
            .conflicts_with_all(["request", "pipe"]),
    ),
    group(ArgGroup::new("request").args(["command", "eval"]).multiple(true)),
    group(
        ArgGroup::new("repeatable")
            .args(["command", "eval", "stat", "latency_history"])
            .multiple(true),
    ),
    group(ArgGroup::new("format").args(["output", "json", "raw", "no_raw", "csv"]))
)]
pub struct CliOptions {
    #[command(flatten)]
    pub(super) target: TargetOptions,
    /// Follow cluster redirects (MOVED, ASK), and cover all primaries in every mode
    #[arg(long, short)]
    pub(super) cluster: bool,
    /// Output format [default: text in a terminal, otherwise raw]
    #[arg(long, short, value_enum)]
    output: Option<Format>,
    /// Same as --output json
    #[arg(long)]
    json: bool,
    /// Same as --output raw
    #[arg(long)]
    raw: bool,
    /// Same as --output text
    #[arg(long)]
    no_raw: bool,
    /// Same as --output csv
    #[arg(long)]
    csv: bool,
    /// In raw output: the text between the values of a reply [default: newline]
    #[arg(short = 'd', value_name = "DELIMITER", allow_hyphen_values = true)]
    value_delimiter: Option<OsString>,
    /// In raw output: the text after each reply [default: newline]
    #[arg(short = 'D', value_name = "DELIMITER", allow_hyphen_values = true)]
    reply_delimiter: Option<OsString>,
    /// Use RESP2; the default for CSV output
    #[arg(short = '2')]
    resp2: bool,
    /// Use RESP3 if the server has it; the default for other output
    #[arg(short = '3', conflicts_with = "resp2")]
    resp3: bool,
    /// Stop reading commands from standard input at the first error reply
    #[arg(short = 'e')]
    pub(super) stops_at_error: bool,
    /// Skip confirmation of FLUSHALL, FLUSHDB, SHUTDOWN and large deletions
    #[arg(long)]
    pub(super) yes: bool,
    /// Read the last argument from standard input
    #[arg(short = 'x', requires = "request")]
    pub(super) stdin_argument: bool,
    /// Replace the argument TAG with standard input
    #[arg(
        short = 'X',
        value_name = "TAG",
        requires = "command",
        conflicts_with = "stdin_argument"
    )]
    pub(super) stdin_tag: Option<OsString>,
    /// Unquote each argument as the prompt does, as in '"a\x00b"'
    #[arg(long)]
    pub(super) quoted_input: bool,
    /// Run a Lua script. The arguments are its keys, a lone comma, and its other arguments
    #[arg(long, value_name = "FILE")]
    pub(super) eval: Option<PathBuf>,
    /// Run the command, or report, this many times; -1 repeats until interrupted
    #[arg(
        long,
        short,
        value_name = "COUNT",
        requires = "repeatable",
        allow_negative_numbers = true
    )]
    pub(super) repeat: Option<i64>,
    /// Delay between repetitions, reports or SCAN calls, such as 0.1
    #[arg(long, short, value_name = "SECONDS", default_value = "0", value_parser = seconds)]
    pub(super) interval: Duration,
    /// Bulk load: pipeline RESP or inline commands from standard input
    #[arg(long, conflicts_with = "request", help_heading = MODES)]
    pub(super) pipe: bool,
    /// With --pipe: time to wait for a reply; 0 waits indefinitely
    #[arg(
        long,
        value_name = "SECONDS",
        default_value = "30",
        value_parser = seconds,
        help_heading = MODES
    )]
    pub(super) pipe_timeout: Duration,
    /// List keys with SCAN
    #[arg(long, help_heading = MODES)]
    pub(super) scan: bool,
    /// Find the biggest key of each type, by element count or string length
    #[arg(long, help_heading = MODES)]
    pub(super) bigkeys: bool,
    /// Find the key of each type that uses the most memory
    #[arg(long, help_heading = MODES)]
    pub(super) memkeys: bool,
    /// Find the most frequently used keys
    #[arg(long, help_heading = MODES)]
    pub(super) hotkeys: bool,
    /// With --hotkeys: the number of keys to list, at most 1000
    #[arg(
        long,
        value_name = "COUNT",
        default_value_t = 16,
        requires = "hotkeys",
        value_parser = clap::value_parser!(u16).range(1..=1000),
        help_heading = MODES
    )]
    pub(super) hotkeys_count: u16,
    /// Only scan keys that match this glob pattern
    #[arg(
        long,
        default_value = "*",
        requires = "scanning",
        conflicts_with = "command",
        help_heading = MODES
    )]
    pub(super) pattern: OsString,
    /// Keys per SCAN call, at most 10000
    #[arg(
        long,
        default_value_t = 1000,
        value_parser = clap::value_parser!(u32).range(1..=10_000),
        help_heading = MODES
    )]
    pub(super) count: u32,
    /// Print keys, memory, clients and requests every second, or every -i seconds
    #[arg(long, help_heading = MONITORING)]
    pub(super) stat: bool,
    /// Measure round trips in milliseconds; in a pipe, for one second or -i seconds
    #[arg(long, help_heading = MONITORING)]
    pub(super) latency: bool,
    /// Like --latency, but start over every 15 seconds, or every -i seconds
    #[arg(long, help_heading = MONITORING)]
    pub(super) latency_history: bool,
    /// Measure how long this machine stalls a busy process; needs no server
    #[arg(long, value_name = "SECONDS", value_parser = seconds, help_heading = MONITORING)]
    pub(super) intrinsic_latency: Option<Duration>,
    // These flags of redis-cli are parsed only to explain why they are refused.
    #[arg(long, alias = "ldb-sync-mode", hide = true)]
    ldb: bool,
    #[arg(long, hide = true)]
    rdb: Option<OsString>,
    #[arg(long, hide = true)]
    keystats: bool,
    /// Command and arguments; omit for an interactive prompt
    #[arg(value_name = "COMMAND", trailing_var_arg = true)]
    pub(super) command: Vec<OsString>,
}

const MODES: &str = "Bulk loading and scanning";
const MONITORING: &str = "Monitoring";

const EXAMPLES: &str = "Examples:
  corewheel cli                              interactive prompt
  corewheel cli SET greeting hello EX 60
  corewheel cli --json HGETALL user:7 | jq .name
  corewheel cli --pipe < commands.txt
  corewheel cli --scan --pattern 'user:*'
  corewheel cli --eval limit.lua user:7 , 100 60
  corewheel cli --stat
  corewheel cli -u rediss://cache-1.example:6380 --cacert ca.pem PING
  corewheel cli -h cache-1.example --user app --password-file /run/secrets/app SUBSCRIBE news

Exit status: 0 success, 1 error reply, 2 usage error, 6 connection failed.";

impl CliOptions {
    /// Refuses the modes of redis-cli that this client lacks, before anything is sent.
    pub(super) fn check_supported(&self) -> Result<(), ToolError> {
        let reason = if self.ldb {
            "--ldb is not supported: Corewheel has no Lua debugger, and without one the script \
             would run and keep its writes; nothing was run"
        } else if self.rdb.is_some() {
            "--rdb is not supported; use `corewheel export rdb FILE`"
        } else if self.keystats {
            "--keystats is not supported; use --memkeys and --bigkeys"
        } else {
            return Ok(());
        };
        Err(ToolError::Usage(reason.to_owned()))
    }

    pub(super) fn printer(&self) -> Printer {
        let format = match self.output {
            Some(format) => format,
            None if self.json => Format::Json,
            None if self.csv => Format::Csv,
            None if self.no_raw => Format::Text,
            None if self.raw || !io::stdout().is_terminal() => Format::Raw,
            None => Format::Text,
        };
        let delimiter = |given: &Option<OsString>| match given {
            Some(text) => text.as_encoded_bytes().to_vec(),
            None => b"\n".to_vec(),
        };
        Printer {
            format,
            value_delimiter: delimiter(&self.value_delimiter),
            reply_delimiter: delimiter(&self.reply_delimiter),
        }
    }

    /// CSV defaults to RESP2 as in redis-cli, because RESP3 changes which values are quoted.
    pub(super) fn uses_resp2(&self) -> bool {
        self.resp2 || (self.printer().format == Format::Csv && !self.resp3)
    }

    /// The count that `--repeat` asks for, where `u64::MAX` stands for no limit.
    pub(super) fn repetitions(&self) -> Option<u64> {
        self.repeat
            .map(|count| u64::try_from(count).unwrap_or(u64::MAX))
    }

    /// `--interval`, or a mode's own default.
    pub(super) fn interval_or(&self, default: Duration) -> Duration {
        if self.interval.is_zero() {
            default
        } else {
            self.interval
        }
    }
}

fn seconds(text: &str) -> Result<Duration, &'static str> {
    text.parse()
        .ok()
        .and_then(|seconds| Duration::try_from_secs_f64(seconds).ok())
        .ok_or("expected a non-negative number of seconds")
}
