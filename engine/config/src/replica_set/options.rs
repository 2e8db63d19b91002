//! The replica set options. One table defines their flags, validation and reference entries.

use crate::redis_conf::quote;
use crate::settings::{Kind, U32_MAX};
use Kind::{Bytes, Count, Switch, Text, Word};
use clap::{Arg, ArgMatches, Args, Command, FromArgMatches};

/// A startup-only option. Its value is stored in
/// [`Settings::fixed`](crate::settings::Settings::fixed).
pub(crate) struct PeerOption {
    pub(crate) name: &'static str,
    value_name: &'static str,
    pub(crate) kind: Kind,
    pub(crate) default: &'static str,
    pub(crate) help: &'static str,
}

const fn option(
    name: &'static str,
    value_name: &'static str,
    kind: Kind,
    default: &'static str,
    help: &'static str,
) -> PeerOption {
    PeerOption {
        name,
        value_name,
        kind,
        default,
        help,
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
        "",
        "Run as a node of a replica set, and accept peers here. Requires --dir",
    ),
    option(
        "peers",
        "LIST",
        PEERS,
        "",
        "Nodes that form a new replica set: HOST:PORT, unix:PATH, file:PATH, dns:NAME:PORT or \
         s3://BUCKET/PREFIX, comma-separated",
    ),
    option(
        "peers-expected",
        "COUNT",
        Count(0, 32, ""),
        "0",
        "Number of nodes needed to form the replica set. Required with dns: and s3:// peers",
    ),
    option(
        "join",
        "LIST",
        PEERS,
        "",
        "Join the existing replica set of these peers, written as for --peers",
    ),
    option(
        "group",
        "NAME",
        Text("a name"),
        "",
        "With --join, join or create this group of a sharded cluster. Otherwise, name the first \
         group",
    ),
    option(
        "replication",
        "MODE",
        Word(&["sync", "async"]),
        "sync",
        "sync: a majority stores each write on disk. async: followers copy values in memory, and \
         a failover can lose the last writes. The same on all nodes",
    ),
    option(
        "witness",
        "yes|no",
        Switch,
        "no",
        "With --replication async, vote without holding any data",
    ),
    option(
        "learner",
        "yes|no",
        Switch,
        "no",
        "Replicate without voting until promoted by an operator",
    ),
    option(
        "leader-priority",
        "NUMBER",
        Count(0, U32_MAX, ""),
        "100",
        "Leadership moves to the healthy voter with the highest priority",
    ),
    option(
        "node-tags",
        "LIST",
        Text("comma-separated NAME=VALUE pairs"),
        "",
        "Labels for this node, such as zone=a,rack=7",
    ),
    option(
        "region",
        "NAME",
        Text("a name"),
        "",
        "This node's region. Peer traffic between regions is compressed",
    ),
    option(
        "leader-region",
        "LIST",
        Text("comma-separated names"),
        "",
        "Regions that should lead, best first. The same on all nodes of a group",
    ),
    option(
        "replica-set-name",
        "NAME",
        Text("a name"),
        "corewheel",
        "Nodes with different names refuse each other",
    ),
    option(
        "peer-advertise",
        "HOST:PORT",
        Text("HOST:PORT"),
        "",
        "Address at which peers reach this node. Default: --peer-listen",
    ),
    option(
        "advertise",
        "HOST[:PORT]",
        Text("HOST or HOST:PORT"),
        "",
        "Address given to clients. Default: the peer host and the main port",
    ),
    option(
        "follower-reads",
        "yes|no",
        Switch,
        "no",
        "Serve possibly stale reads as a follower, even to clients that sent no READONLY",
    ),
    option(
        "follower-staleness-ms",
        "MS",
        Count(0, 600_000, "milliseconds"),
        "0",
        "As a follower, refuse reads that may miss a write committed longer ago than this. At \
         least 50, or 0 for no bound",
    ),
    option(
        "read-mode",
        "MODE",
        Word(&["lease", "read-index"]),
        "lease",
        "How the leader confirms reads: lease (assumes bounded clock drift) or read-index (one \
         round trip to a majority)",
    ),
    option(
        "peer-secret-file",
        "FILE",
        PATH,
        "",
        "File whose first line is the secret that authenticates peers; at least 16 bytes",
    ),
    option(
        "peer-secondary-secret-file",
        "FILE",
        PATH,
        "",
        "File with a second secret that peers may use, for rotation. It need not exist",
    ),
    option(
        "peer-tls-cert-file",
        "FILE",
        PATH,
        "",
        "Certificate chain for mutual TLS between peers (PEM)",
    ),
    option(
        "peer-tls-key-file",
        "FILE",
        PATH,
        "",
        "Private key of the peer certificate (PEM)",
    ),
    option(
        "peer-tls-ca-cert-file",
        "FILE",
        PATH,
        "",
        "CA certificates (PEM). Any holder of a certificate that they issued may join",
    ),
    option(
        "peer-heartbeat-ms",
        "MS",
        TIMEOUT,
        "100",
        "Interval between heartbeats",
    ),
    option(
        "peer-election-ms",
        "MS",
        TIMEOUT,
        "750",
        "Silence of the leader after which an election may start. The same on all nodes",
    ),
    option(
        "peer-stall-ms",
        "MS",
        Count(500, 3_600_000, "milliseconds"),
        "6000",
        "Time without progress of its disk, a core or commits after which a leader gives way to a \
         healthy voter",
    ),
    option(
        "peer-clock-skew-ms",
        "MS",
        Count(1000, U32_MAX, "milliseconds"),
        "5000",
        "A node whose clock is further from those of the other voters cannot lead",
    ),
    option(
        "peer-detector",
        "DETECTOR",
        Word(&["timeout", "phi-accrual", "quorum"]),
        "timeout",
        "How this node judges the others' health in its reports: timeout, phi-accrual or quorum. \
         Elections do not depend on it",
    ),
    option(
        "peer-phi-threshold",
        "PHI",
        Count(1, 100, ""),
        "8",
        "With the phi-accrual detector, the suspicion at which a node is suspect",
    ),
    option(
        "peer-suspect-ms",
        "MS",
        TIMEOUT,
        "2000",
        "Silence after which a node is reported as suspect",
    ),
    option(
        "peer-dead-ms",
        "MS",
        TIMEOUT,
        "10000",
        "Silence after which a node is reported as dead",
    ),
    option(
        "peer-catch-up-bytes",
        "BYTES",
        Bytes(0, u64::MAX),
        "268435456",
        "Log retained for a lagging follower. One that is further behind receives a snapshot \
         or full sync",
    ),
    option(
        "peer-backlog-bytes",
        "BYTES",
        Bytes(0, u64::MAX),
        "16777216",
        "With --replication async, recent writes retained in memory, so that a member resumes \
         without a full sync",
    ),
    option(
        "peer-sync-rate",
        "BYTES",
        Bytes(0, u64::MAX),
        "0",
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
            let help = match option.default {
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
