//! The flags of `corewheel connect sink` and `load`.

use super::database::Location;
use crate::corewheel::cluster::Cluster;
use crate::corewheel::connection::ServerOptions;
use crate::error::Result;
use crate::heartbeat::HeartbeatOptions;
use std::cell::Cell;
use std::path::PathBuf;
use std::time::Duration;

const RETRY_SECONDS: u64 = 30;

const SINK_EXAMPLES: &str = "Examples:
  corewheel connect sink sqlite:///var/lib/app/keys.db --prefix user:
  corewheel connect sink postgres://app@db/shop --prefix cart: --from rediss://cache/shop
  corewheel connect sink postgres://app@db/shop --prefix cart: --read-through

The server retains changes for a stopped sink until you remove it with --drop.";

const LOAD_EXAMPLES: &str = "Examples:
  corewheel connect load sqlite:///var/lib/app/keys.db
  corewheel connect load postgres://app@db/shop --prefix cart: --replace --to rediss://cache/shop";

#[derive(clap::Args)]
#[command(after_help = SINK_EXAMPLES)]
pub(crate) struct SinkOptions {
    /// Write the keys that start with this text; '' selects all
    #[arg(long)]
    pub(super) prefix: String,
    /// The sink's name in Corewheel; no other table may use it [default: derived from the table and
    /// prefix]
    #[arg(long, value_parser = parse_name)]
    pub(super) name: Option<String>,
    /// Exit once the table has caught up; the server keeps retaining changes
    #[arg(long)]
    pub(super) once: bool,
    /// Load a missing key's row before a command uses the key, so that the namespace may evict
    #[arg(long)]
    pub(super) read_through: bool,
    /// How long a command waits for a row before it fails
    #[arg(
        long,
        value_name = "MS",
        default_value_t = 3000,
        requires = "read_through"
    )]
    #[arg(value_parser = clap::value_parser!(u64).range(100..=60_000))]
    pub(super) load_timeout_ms: u64,
    /// How long the server remembers that a key has no row
    #[arg(
        long,
        value_name = "MS",
        default_value_t = 1000,
        requires = "read_through"
    )]
    #[arg(value_parser = clap::value_parser!(u64).range(..=3_600_000))]
    pub(super) absent_ms: u64,
    /// Let FLUSHDB, FLUSHALL and SWAPDB delete the rows, including those of evicted keys
    #[arg(long)]
    pub(super) delete_on_flush: bool,
    /// Go on although rows may lack their keys, as under eviction or after a flush; safe only if
    /// clients write whole values
    #[arg(long, conflicts_with = "read_through")]
    pub(super) allow_overwrite: bool,
    /// Let the keys overwrite rows from before a flush or a loss of data, or from another sink
    #[arg(long)]
    take_over: bool,
    /// That ends `take_over`, which must not cover a later flush or loss.
    #[arg(skip)]
    pub(super) has_caught_up: Cell<bool>,
    /// Remove the sink and exit; its rows stay
    #[arg(long, conflicts_with = "once")]
    pub(super) drop: bool,
    /// With --drop, also remove a read-through sink, whose evicted keys then look absent
    #[arg(long, requires = "drop")]
    pub(super) force: bool,
    /// Discard a read-through sink's cursor and backlog, as after a restore, and exit; unlike
    /// --drop, this never lets keys look absent
    #[arg(long, requires = "read_through", conflicts_with_all = ["once", "drop"])]
    pub(super) reset: bool,
    /// With --reset, remove the prefix's keys from memory, and continue from the rows
    #[arg(long, requires = "reset", conflicts_with = "take_over")]
    pub(super) discard_keys: bool,
    #[command(flatten)]
    pub(super) heartbeat: HeartbeatOptions,
    #[command(flatten)]
    pub(super) endpoints: Endpoints,
}

#[derive(clap::Args)]
#[command(after_help = LOAD_EXAMPLES)]
pub(crate) struct LoadOptions {
    /// Load only the keys that start with this text
    #[arg(long, default_value = "", hide_default_value = true)]
    pub(super) prefix: String,
    /// Overwrite keys that exist
    #[arg(long)]
    pub(super) replace: bool,
    #[command(flatten)]
    pub(super) endpoints: Endpoints,
}

#[derive(clap::Args)]
pub(super) struct Endpoints {
    /// postgres://user@host:port/database, or sqlite:///absolute/path
    url: String,
    /// The table that holds the keys
    #[arg(long, default_value = "corewheel_keys", value_parser = parse_table)]
    pub(super) table: String,
    /// File whose first line is PostgreSQL's password [default: the URL's, or $PGPASSWORD]
    #[arg(long, value_name = "FILE")]
    postgres_password_file: Option<PathBuf>,
    /// Fail after retrying for this long without progress [default: 30, but no limit for a
    /// continuous sink]
    #[arg(long, value_name = "SECONDS")]
    retry_for: Option<u64>,
    #[command(flatten)]
    server: ServerOptions,
}

impl SinkOptions {
    pub(super) fn takes_over(&self) -> bool {
        self.take_over && !self.has_caught_up.get()
    }

    /// Whether keys may replace rows that they were written without.
    pub(super) fn may_replace_rows(&self) -> bool {
        self.takes_over() || self.allow_overwrite
    }

    pub(crate) fn check(&self) -> Result<()> {
        self.endpoints.resolve(&self.prefix).map(drop)
    }
}

impl LoadOptions {
    pub(crate) fn check(&self) -> Result<()> {
        self.endpoints.resolve(&self.prefix).map(drop)
    }
}

impl Endpoints {
    pub(super) fn resolve(&self, prefix: &str) -> Result<(Location, Cluster)> {
        if prefix.ends_with('*') {
            log!("warning: --prefix is not a pattern, so its * matches only an asterisk");
        }
        // Discovery needs a readable key in every partition, which a prefix with a hash tag does
        // not have.
        let probe_prefix = if prefix.contains('{') {
            "corewheel:sink:"
        } else {
            prefix
        };
        Ok((
            Location::parse(&self.url, self.postgres_password_file.as_deref())?,
            Cluster::new(self.server.resolve()?, probe_prefix),
        ))
    }

    pub(super) fn retry_limit(&self, is_continuous: bool) -> Duration {
        Duration::from_secs(self.retry_for.unwrap_or(if is_continuous {
            u64::MAX
        } else {
            RETRY_SECONDS
        }))
    }
}

/// The server's rule, so that `run --check` applies it too.
fn parse_name(text: &str) -> std::result::Result<String, &'static str> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    let is_valid = (1..=63).contains(&text.len()) && text.bytes().all(is_allowed);
    is_valid
        .then(|| text.to_owned())
        .ok_or("use up to 63 letters, digits, hyphens, underscores and periods")
}

/// Such a name is safe between double quotes, and leaves space for the suffixes of index and sink
/// names.
fn parse_table(text: &str) -> std::result::Result<String, &'static str> {
    let is_valid = (1..=40).contains(&text.len())
        && text
            .bytes()
            .all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_'));
    is_valid
        .then(|| text.to_owned())
        .ok_or("use up to 40 lowercase letters, digits and underscores")
}
