//! The flags of `corewheel connect mirror`.

use super::row::Format;
use crate::corewheel::cluster::Cluster;
use crate::corewheel::connection::ServerOptions;
use crate::error::{Error, Result};
use crate::postgres::config::Config;
use std::path::PathBuf;

/// The start of the keys and lock names of all mirrors.
pub(super) const STATE_PREFIX: &str = "corewheel:mirror:";

const EXAMPLES: &str = "Examples:
  corewheel connect mirror postgres://app@localhost/shop --name shop --table users
  corewheel connect mirror postgres://app@db/shop --name shop --table sales.orders=order: --format \
    json --to rediss://cache/shop

The mirror changes only keys that it wrote. It stops if a row needs another client's key, unless \
    you pass --replace.";

#[derive(clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Options {
    /// postgres://user@host:port/database, optionally with sslmode, sslrootcert, sslcert and sslkey
    pub(super) url: String,
    /// Names the slot, publication and lock; must be unique on both servers
    #[arg(long, value_parser = parse_name)]
    pub(super) name: String,
    /// A table and the prefix of its keys (default: "TABLE:"); repeat for more tables
    #[arg(
        long = "table",
        value_name = "TABLE[=PREFIX]",
        required = true,
        value_parser = parse_mapping
    )]
    pub(super) tables: Vec<Mapping>,
    /// How rows are stored
    #[arg(long, default_value = "hash")]
    pub(super) format: Format,
    /// Overwrite another client's key if a row needs it
    #[arg(long)]
    pub(super) replace: bool,
    /// File whose first line is PostgreSQL's password [default: the URL's, or $PGPASSWORD]
    #[arg(long, value_name = "FILE")]
    pub(super) postgres_password_file: Option<PathBuf>,
    /// How long a standby waits after the active connector has failed
    #[arg(
        long,
        value_name = "SECONDS",
        default_value_t = 15,
        value_parser = clap::value_parser!(u64).range(1..=3600)
    )]
    pub(super) lock_ttl: u64,
    /// How often to confirm the position, check the schema and print progress
    #[arg(
        long,
        value_name = "MS",
        default_value_t = 5000,
        value_parser = clap::value_parser!(u64).range(50..=3_600_000)
    )]
    pub(super) checkpoint_ms: u64,
    #[command(flatten)]
    pub(super) server: ServerOptions,
}

#[derive(Clone)]
pub(super) struct Mapping {
    /// In SQL syntax.
    pub(super) table: String,
    pub(super) prefix: String,
}

impl Options {
    /// Validates the options and reads the files that they name, without connecting.
    pub(crate) fn resolve(&self) -> Result<(Config, Cluster)> {
        self.check_prefixes()?;
        let postgres = Config::parse(&self.url, self.postgres_password_file.as_deref())?;
        let cluster = Cluster::new(self.server.resolve()?, &self.state_prefix());
        Ok((postgres, cluster))
    }

    /// The start of this mirror's own keys and of its lock's name.
    pub(super) fn state_prefix(&self) -> String {
        format!("{STATE_PREFIX}{}:", self.name)
    }

    /// The name of the slot and the publication. It needs no quoting.
    pub(super) fn postgres_name(&self) -> String {
        format!("corewheel_{}", self.name)
    }

    /// The sweep of one prefix would delete the keys of another that starts with it.
    fn check_prefixes(&self) -> Result<()> {
        let mut prefixes: Vec<_> = self
            .tables
            .iter()
            .map(|mapping| mapping.prefix.as_str())
            .chain([STATE_PREFIX])
            .collect();
        prefixes.sort_unstable();
        match prefixes
            .windows(2)
            .find(|pair| pair[1].starts_with(pair[0]))
        {
            Some(pair) => Err(Error::Usage(format!(
                "the key prefixes {:?} and {:?} overlap",
                pair[0], pair[1]
            ))),
            None => Ok(()),
        }
    }
}

/// The rules for a slot's name, which make it safe in statements without quoting.
fn parse_name(text: &str) -> std::result::Result<String, &'static str> {
    let is_valid = (1..=50).contains(&text.len())
        && text
            .bytes()
            .all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_'));
    is_valid
        .then(|| text.to_owned())
        .ok_or("use up to 50 lowercase letters, digits and underscores")
}

fn parse_mapping(text: &str) -> std::result::Result<Mapping, &'static str> {
    let mut is_quoted = false;
    let separator = |character| {
        is_quoted ^= character == '"';
        character == '=' && !is_quoted
    };
    match text.split_once(separator) {
        Some(("", _) | (_, "")) => Err("the table and the prefix must not be empty"),
        Some((table, prefix)) => Ok(Mapping {
            table: table.to_owned(),
            prefix: prefix.to_owned(),
        }),
        None => Ok(Mapping {
            table: text.to_owned(),
            prefix: format!("{}:", text.replace('"', "")),
        }),
    }
}
