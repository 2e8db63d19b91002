//! The replica set options. One table defines their flags, validation and reference entries.

use super::settings::{DetectorKind, OptionValue, PeerSettings, ReadMode, ReplicationMode};
use crate::redis_conf::quote;
use crate::settings::{Kind, U32_MAX};
use Kind::{Bytes, Count, Switch, Text, Word};
use clap::{Arg, ArgMatches, Args, Command, FromArgMatches};

/// A startup-only option.
pub(crate) struct PeerOption {
    pub(crate) name: &'static str,
    value_name: &'static str,
    pub(crate) kind: Kind,
    field: Field,
    pub(crate) help: &'static str,
}

/// Reads and writes one field of [`PeerSettings`] as text.
struct Field {
    get: fn(&PeerSettings) -> String,
    set: fn(&mut PeerSettings, &str),
}

macro_rules! field {
    ($name:ident) => {
        Field {
            get: |peers| peers.$name.show(),
            set: |peers, text| peers.$name = OptionValue::from_checked(text),
        }
    };
}

const fn option(
    name: &'static str,
    value_name: &'static str,
    kind: Kind,
    field: Field,
    help: &'static str,
) -> PeerOption {
    PeerOption {
        name,
        value_name,
        kind,
        field,
        help,
    }
}

impl PeerOption {
    /// Validates and stores a value.
    pub(crate) fn set(&self, peers: &mut PeerSettings, text: &str) -> Result<(), String> {
        (self.field.set)(peers, &self.kind.check(text)?);
        Ok(())
    }

    pub(crate) fn get(&self, peers: &PeerSettings) -> String {
        (self.field.get)(peers)
    }

    pub(crate) fn default_value(&self) -> String {
        self.get(&PeerSettings::default())
    }
}

impl PeerSettings {
    /// The name and value of each option.
    pub(crate) fn values(&self) -> impl Iterator<Item = (&'static str, String)> {
        OPTIONS.iter().map(|option| (option.name, option.get(self)))
    }
}

const PATH: Kind = Text("a path");
const PEERS: Kind = Text(
    "a comma-separated list of HOST:PORT, unix:PATH, file:PATH, dns:NAME:PORT or \
     s3://BUCKET/PREFIX",
);
const TIMEOUT: Kind = Count(5, 3_600_000, "milliseconds");

/// In the order of `--help`.
pub(crate) const OPTIONS: &[PeerOption] = &[
    option(
        "peer-listen",
        "ADDRESS",
        Text("IP:PORT or unix:PATH"),
        field!(listen),
        "Run as a node of a replica set, and accept peers here. Requires --dir",
    ),
    option(
        "peers",
        "LIST",
        PEERS,
        field!(founders),
        "Nodes that form a new replica set: HOST:PORT, unix:PATH, file:PATH, dns:NAME:PORT or \
         s3://BUCKET/PREFIX, comma-separated",
    ),
    option(
        "peers-expected",
        "COUNT",
        Count(0, 32, ""),
        field!(expected_nodes),
        "Number of nodes needed to form the replica set. Required with dns: and s3:// peers",
    ),
    option(
        "join",
        "LIST",
        PEERS,
        field!(join),
        "Join the existing replica set of these peers, written as for --peers",
    ),
    option(
        "group",
        "NAME",
        Text("a name"),
        field!(group),
        "With --join, join or create this group of a sharded cluster. Otherwise, name the first \
         group",
    ),
    option(
        "replication",
        "MODE",
        Word(ReplicationMode::NAMES),
        field!(mode),
        "sync: a majority stores each write on disk. async: followers copy values in memory, and \
         a failover can lose the last writes. The same on all nodes",
    ),
    option(
        "witness",
        "yes|no",
        Switch,
        field!(is_witness),
        "With --replication async, vote without holding any data",
    ),
    option(
        "learner",
        "yes|no",
        Switch,
        field!(is_learner),
        "Replicate without voting until promoted by an operator",
    ),
    option(
        "leader-priority",
        "NUMBER",
        Count(0, U32_MAX, ""),
        field!(leader_priority),
        "Leadership moves to the healthy voter with the highest priority",
    ),
    option(
        "node-tags",
        "LIST",
        Text("comma-separated NAME=VALUE pairs"),
        field!(tags),
        "Labels for this node, such as zone=a,rack=7",
    ),
    option(
        "region",
        "NAME",
        Text("a name"),
        field!(region),
        "This node's region. Peer traffic between regions is compressed",
    ),
    option(
        "leader-region",
        "LIST",
        Text("comma-separated names"),
        field!(leader_regions),
        "Regions that should lead, best first. The same on all nodes of a group",
    ),
    option(
        "replica-set-name",
        "NAME",
        Text("a name"),
        field!(replica_set_name),
        "Nodes with different names refuse each other",
    ),
    option(
        "peer-advertise",
        "HOST:PORT",
        Text("HOST:PORT"),
        field!(peer_address),
        "Address at which peers reach this node. Default: --peer-listen",
    ),
    option(
        "advertise",
        "HOST[:PORT]",
        Text("HOST or HOST:PORT"),
        field!(client_address),
        "Address given to clients. Default: the peer host and the main port",
    ),
    option(
        "follower-reads",
        "yes|no",
        Switch,
        field!(follower_reads),
        "Serve possibly stale reads as a follower, even to clients that sent no READONLY",
    ),
    option(
        "follower-staleness-ms",
        "MS",
        Count(0, 600_000, "milliseconds"),
        field!(follower_staleness),
        "As a follower, refuse reads that may miss a write committed longer ago than this. At \
         least 50, or 0 for no bound",
    ),
    option(
        "read-mode",
        "MODE",
        Word(ReadMode::NAMES),
        field!(read_mode),
        "How the leader confirms reads: lease (assumes bounded clock drift) or read-index (one \
         round trip to a majority)",
    ),
    option(
        "peer-secret-file",
        "FILE",
        PATH,
        field!(secret_file),
        "File whose first line is the secret that authenticates peers; at least 16 bytes",
    ),
    option(
        "peer-secondary-secret-file",
        "FILE",
        PATH,
        field!(secondary_secret_file),
        "File with a second secret that peers may use, for rotation. It need not exist",
    ),
    option(
        "peer-tls-cert-file",
        "FILE",
        PATH,
        field!(tls_cert_file),
        "Certificate chain for mutual TLS between peers (PEM)",
    ),
    option(
        "peer-tls-key-file",
        "FILE",
        PATH,
        field!(tls_key_file),
        "Private key of the peer certificate (PEM)",
    ),
    option(
        "peer-tls-ca-cert-file",
        "FILE",
        PATH,
        field!(tls_ca_cert_file),
        "CA certificates (PEM). Any holder of a certificate that they issued may join",
    ),
    option(
        "peer-heartbeat-ms",
        "MS",
        TIMEOUT,
        field!(heartbeat_interval),
        "Interval between heartbeats",
    ),
    option(
        "peer-election-ms",
        "MS",
        TIMEOUT,
        field!(election_timeout),
        "Silence of the leader after which an election may start. The same on all nodes",
    ),
    option(
        "peer-stall-ms",
        "MS",
        Count(500, 3_600_000, "milliseconds"),
        field!(stall_timeout),
        "Time without progress of its disk, a core or commits after which a leader gives way to a \
         healthy voter",
    ),
    option(
        "peer-clock-skew-ms",
        "MS",
        Count(1000, U32_MAX, "milliseconds"),
        field!(clock_skew_max),
        "A node whose clock is further from those of the other voters cannot lead",
    ),
    option(
        "peer-detector",
        "DETECTOR",
        Word(DetectorKind::NAMES),
        field!(detector),
        "How this node judges the others' health in its reports: timeout, phi-accrual or quorum. \
         Elections do not depend on it",
    ),
    option(
        "peer-phi-threshold",
        "PHI",
        Count(1, 100, ""),
        field!(phi_threshold),
        "With the phi-accrual detector, the suspicion at which a node is suspect",
    ),
    option(
        "peer-suspect-ms",
        "MS",
        TIMEOUT,
        field!(suspect_timeout),
        "Silence after which a node is reported as suspect",
    ),
    option(
        "peer-dead-ms",
        "MS",
        TIMEOUT,
        field!(dead_timeout),
        "Silence after which a node is reported as dead",
    ),
    option(
        "peer-catch-up-bytes",
        "BYTES",
        Bytes(0, u64::MAX),
        field!(catch_up_bytes),
        "Log retained for a lagging follower. One that is further behind receives a snapshot \
         or full sync",
    ),
    option(
        "peer-backlog-bytes",
        "BYTES",
        Bytes(0, u64::MAX),
        field!(backlog_bytes),
        "With --replication async, recent writes retained in memory, so that a member resumes \
         without a full sync",
    ),
    option(
        "peer-sync-rate",
        "BYTES",
        Bytes(0, u64::MAX),
        field!(sync_bytes_per_s),
        "Bytes per second of all snapshots and full syncs that this node sends. At least 1mb, or 0 \
         for no limit",
    ),
];

pub(crate) fn find(name: &str) -> Option<&'static PeerOption> {
    OPTIONS.iter().find(|option| option.name == name)
}

/// The replica set flags that were given, as `redis.conf` lines.
#[derive(Clone, Debug, Default)]
pub(crate) struct PeerFlags(pub(crate) Vec<String>);

impl Args for PeerFlags {
    fn augment_args(command: Command) -> Command {
        command.args(OPTIONS.iter().map(|option| {
            let help = match option.default_value().as_str() {
                "" | "0" | "no" => option.help.to_owned(),
                default => format!("{}. Default: {}", option.help, option.kind.show(default)),
            };
            let flag = Arg::new(option.name)
                .long(option.name)
                .value_name(option.value_name)
                .help(help)
                .help_heading("Replica set");
            if option.kind == Switch {
                flag.num_args(0..=1).default_missing_value("yes")
            } else {
                flag
            }
        }))
    }

    fn augment_args_for_update(command: Command) -> Command {
        PeerFlags::augment_args(command)
    }
}

impl FromArgMatches for PeerFlags {
    fn from_arg_matches(matches: &ArgMatches) -> Result<PeerFlags, clap::Error> {
        let line = |option: &PeerOption| {
            Some(format!(
                "{} {}",
                option.name,
                quote(matches.get_one::<String>(option.name)?)
            ))
        };
        Ok(PeerFlags(OPTIONS.iter().filter_map(line).collect()))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        self.0.extend(PeerFlags::from_arg_matches(matches)?.0);
        Ok(())
    }
}
