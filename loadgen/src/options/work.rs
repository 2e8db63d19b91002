//! The options that choose the operations, keys and values.

use std::path::PathBuf;

use clap::Args;

use super::commands::CommandOptions;
use super::{KEYS, NOT_WITH_TRACE, WORK, values};
use crate::keys::KeyShape;
use crate::quantity;
use crate::trace::Columns;
use crate::workload::preset::Preset;
use crate::workload::wait::{self, WaitRatio};
use crate::workload::{Bounds, Mix, Sizes, Ttls, Ycsb};

/// The options that a recording would ignore.
#[rustfmt::skip]
const NOT_WITH_MONITOR: &[&str] = &[
    "ratio", "mix", "ycsb", "preset", "multi_key_get", "wait_ratio", "keys", "key_minimum",
    "key_maximum", "key_distribution", "key_pattern", "key_prefix", "key_bytes", "value_size",
    "ttl", "load", "load_only", "verify",
];

#[derive(Args, Clone, Debug)]
pub(crate) struct Work {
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
    #[command(flatten)]
    pub(crate) commands: CommandOptions,
    /// The commands, keys and values of a typical application
    #[arg(
        long,
        value_enum,
        conflicts_with_all = ["ratio", "mix", "command", "ycsb", "multi_key_get"],
        help_heading = WORK
    )]
    pub(crate) preset: Option<Preset>,
    /// YCSB core workload: sets mix, key distribution and a value size of 1000
    #[arg(long, value_enum, ignore_case = true, help_heading = WORK)]
    pub(crate) ycsb: Option<Ycsb>,
    /// Replay a trace on one connection and report the hit ratio. Each line is KEY or KEY SIZE; a
    /// key that is missing gets written
    #[arg(long, value_name = "FILE", conflicts_with_all = NOT_WITH_TRACE, help_heading = WORK)]
    pub(crate) trace: Option<PathBuf>,
    /// The columns of the trace, such as time,key or time,key,size [default: key,size]
    #[arg(long, value_name = "NAMES", value_parser = Columns::parse)]
    #[arg(requires = "trace", help_heading = WORK)]
    pub(crate) trace_columns: Option<Columns>,
    /// Send the commands that MONITOR printed, starting over at the end of the file
    #[arg(long, value_name = "FILE", conflicts_with_all = NOT_WITH_MONITOR, help_heading = WORK)]
    pub(crate) monitor_input: Option<PathBuf>,
    /// With --monitor-input: S to send in the recorded order, R in a random one [default: S]. Only
    /// with --connections 1 do the commands also run in that order
    #[arg(
        long,
        value_name = "S|R",
        requires = "monitor_input",
        value_parser = KeyShape::parse_letter,
        help_heading = WORK
    )]
    pub(crate) monitor_pattern: Option<KeyShape>,
    /// Replace each GET by an MGET of this many keys
    #[arg(
        long,
        value_name = "COUNT",
        conflicts_with_all = ["scan_keys", "ycsb"],
        value_parser = clap::value_parser!(u64).range(1..=10_000),
        help_heading = WORK
    )]
    pub(crate) multi_key_get: Option<u64>,
    /// Follow writes with WAIT, such as 10:1 for every tenth write
    #[arg(long, value_name = "WRITES:WAITS", value_parser = WaitRatio::parse, help_heading = WORK)]
    pub(crate) wait_ratio: Option<WaitRatio>,
    /// Replicas that each WAIT asks for, or a range such as 1-2
    #[arg(
        long,
        alias = "num-slaves",
        value_name = "COUNT",
        default_value = "1",
        requires = "wait_ratio",
        value_parser = wait::parse_replicas,
        help_heading = WORK
    )]
    pub(crate) wait_replicas: Bounds,
    /// Timeout of each WAIT, or a range; a bare number is milliseconds
    #[arg(
        long,
        value_name = "TIME",
        default_value = "1s",
        requires = "wait_ratio",
        value_parser = wait::parse_timeout_ms,
        help_heading = WORK
    )]
    pub(crate) wait_timeout: Bounds,

    /// Number of keys [default: 100k]
    #[arg(
        long,
        short = 'k',
        value_name = "COUNT",
        value_parser = values::keys,
        help_heading = KEYS
    )]
    pub(crate) keys: Option<u64>,
    /// Lowest key number
    #[arg(
        long,
        value_name = "NUMBER",
        default_value = "0",
        value_parser = quantity::count,
        help_heading = KEYS
    )]
    pub(crate) key_minimum: u64,
    /// Highest key number, instead of --keys
    #[arg(
        long,
        value_name = "NUMBER",
        conflicts_with = "keys",
        value_parser = quantity::count,
        help_heading = KEYS
    )]
    pub(crate) key_maximum: Option<u64>,
    /// uniform, zipf[:THETA], gaussian, sequential or latest[:THETA] [default: uniform]
    #[arg(long, value_name = "SHAPE", value_parser = KeyShape::parse, help_heading = KEYS)]
    pub(crate) key_distribution: Option<KeyShape>,
    /// Distributions of SET and of other operations: R (uniform), G (gaussian), Z (zipf), S or P
    /// (sequential)
    #[arg(
        long,
        value_name = "SET:GET",
        conflicts_with = "key_distribution",
        value_parser = KeyShape::parse_pair,
        help_heading = KEYS
    )]
    pub(crate) key_pattern: Option<(KeyShape, KeyShape)>,
    /// The most likely key number of a gaussian distribution [default: the middle of the range]
    #[arg(long, value_name = "NUMBER", value_parser = quantity::count, help_heading = KEYS)]
    pub(crate) key_median: Option<u64>,
    /// Standard deviation of a gaussian distribution, in keys [default: a sixth of the range]
    #[arg(long, value_name = "NUMBER", value_parser = quantity::scaled, help_heading = KEYS)]
    pub(crate) key_stddev: Option<f64>,
    /// Key prefix [default: key:]
    #[arg(long, value_name = "TEXT", help_heading = KEYS)]
    pub(crate) key_prefix: Option<String>,
    /// Key length, including the prefix and zero-padded number [default: prefix plus 12 digits]
    #[arg(long, value_name = "BYTES", value_parser = quantity::bytes, help_heading = KEYS)]
    pub(crate) key_bytes: Option<usize>,
    /// Value sizes and weights, like 64:70,1k:30 or 30-300 [default: 64, YCSB: 1000]
    #[arg(
        long,
        short = 's',
        visible_alias = "data-size",
        value_name = "SIZES",
        aliases = ["data-size-range", "data-size-list"],
        value_parser = values::sizes,
        help_heading = KEYS
    )]
    pub(crate) value_size: Option<Sizes>,
    /// TTLs and the percentage of writes that use each, such as 10s:50%,1m-5m:10%; other writes
    /// have no TTL
    #[arg(
        long,
        alias = "expiry-range",
        value_name = "TTLS",
        value_parser = Ttls::parse,
        help_heading = KEYS
    )]
    pub(crate) ttl: Option<Ttls>,
    /// Keys per MGET or MSET
    #[arg(
        long,
        value_name = "COUNT",
        default_value_t = 10,
        value_parser = clap::value_parser!(u64).range(1..=10_000),
        help_heading = KEYS
    )]
    pub(crate) scan_keys: u64,
    /// Write every key once before measuring
    #[arg(long, help_heading = KEYS)]
    pub(crate) load: bool,
    /// Write every key once and stop
    #[arg(long, conflicts_with_all = ["rate", "ramp", "closed", "slo"], help_heading = KEYS)]
    pub(crate) load_only: bool,
    /// Verify this percentage of the values read [1% if no value is given]
    #[arg(
        long,
        value_name = "PERCENT",
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "1%",
        value_parser = quantity::share,
        help_heading = KEYS
    )]
    pub(crate) verify: Option<f64>,
    /// Random seed; the same seed produces the same key sequence
    #[arg(long, value_name = "NUMBER", default_value_t = 1, help_heading = KEYS)]
    pub(crate) seed: u64,
    /// Take the seed from the clock
    #[arg(long, conflicts_with = "seed", help_heading = KEYS)]
    pub(crate) randomize: bool,
}
