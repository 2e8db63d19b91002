//! Command table: Sentinel commands.
//!
//! In Redis only a Sentinel has these commands, and clients rarely authenticate to one. Subcommands
//! that tell a client where to connect therefore need no authentication. Those that list the
//! replicas do.

use super::presets::NOSCRIPT_ANY_STATE;
use super::row::{Group, Row};
use crate::command::properties::Attribute;
use crate::command::spec::Handler::Engine;
use crate::command::spec::{Category, Flags};

pub(super) const GROUP: Group = Group {
    name: "sentinel",
    categories: &[Category::Connection],
    rows: COMMANDS,
};

/// In alphabetical order.
const COMMANDS: &[Row] = &[Row::container("sentinel", "2.8.4", SENTINEL)
    .attributes(&[Attribute::Discovery, Attribute::Leadership])
    .docs(
        "",
        "Emulates Sentinel for clients that use it to discover the primary.",
    )];

const UNAUTHENTICATED: &[Flags] = &[
    Flags::NOSCRIPT,
    Flags::LOADING,
    Flags::STALE,
    Flags::NO_AUTH,
];

const SENTINEL: &[Row] = &[
    subcommand(
        "sentinel|ckquorum",
        3,
        UNAUTHENTICATED,
        "master-name",
        "Checks whether a failover quorum is reachable.",
    ),
    subcommand(
        "sentinel|get-master-addr-by-name",
        3,
        UNAUTHENTICATED,
        "master-name",
        "Returns the address of the primary.",
    ),
    subcommand(
        "sentinel|help",
        2,
        UNAUTHENTICATED,
        "",
        "Lists the subcommands.",
    )
    .attributes(&[Attribute::Report]),
    subcommand(
        "sentinel|is-master-down-by-addr",
        6,
        UNAUTHENTICATED,
        "ip port current-epoch runid",
        "Reports whether a replica set lacks a leader. Casts no vote.",
    ),
    subcommand(
        "sentinel|master",
        3,
        UNAUTHENTICATED,
        "master-name",
        "Describes the primary.",
    ),
    subcommand(
        "sentinel|masters",
        2,
        UNAUTHENTICATED,
        "",
        "Lists the primaries; there is exactly one.",
    ),
    subcommand(
        "sentinel|myid",
        2,
        UNAUTHENTICATED,
        "",
        "Returns this server's run ID.",
    ),
    subcommand(
        "sentinel|replicas",
        3,
        NOSCRIPT_ANY_STATE,
        "master-name",
        "Describes the replicas that are connected.",
    ),
    subcommand(
        "sentinel|sentinels",
        3,
        UNAUTHENTICATED,
        "master-name",
        "Lists the other nodes of the replica set.",
    ),
    subcommand(
        "sentinel|slaves",
        3,
        NOSCRIPT_ANY_STATE,
        "master-name",
        "Legacy alias of SENTINEL REPLICAS.",
    ),
];

const fn subcommand(
    name: &'static str,
    arity: i16,
    flags: &[Flags],
    syntax: &'static str,
    summary: &'static str,
) -> Row {
    Row::new(name, arity, Engine)
        .about("2.8.4", "O(n) in the replicas")
        .flags(flags)
        .docs(syntax, summary)
}
