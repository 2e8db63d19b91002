//! Replica set administration.

use super::presets::ADMIN_ANY_STATE;
use super::row::{Group, Row};
use crate::command::properties::Attribute;
use crate::command::spec::Flags;
use crate::command::spec::Handler::Engine;

pub(super) const GROUP: Group = Group {
    name: "server",
    categories: &[],
    rows: COMMANDS,
};

const COMMANDS: &[Row] = &[Row::container("replicaset", "7.4.0", SUBCOMMANDS)
    .attributes(&[Attribute::Discovery, Attribute::Leadership])
    .docs(
        "",
        "Inspects and changes the replica set. Any node accepts these commands.",
    )];

const CHANGE: &[Flags] = &[
    Flags::ADMIN,
    Flags::NOSCRIPT,
    Flags::LOADING,
    Flags::STALE,
    Flags::NO_MULTI,
];

/// In alphabetical order.
const SUBCOMMANDS: &[Row] = &[
    subcommand(
        "replicaset|backup",
        2,
        CHANGE,
        "",
        "Backs up all groups of a sharded cluster.",
    )
    .about("7.4.0", "O(n) in the data")
    .attributes(&[Attribute::Audited]),
    subcommand(
        "replicaset|cancel",
        2,
        CHANGE,
        "",
        "Cancels the partition moves that have not started.",
    )
    .attributes(&[Attribute::Audited]),
    subcommand(
        "replicaset|drain",
        -3,
        CHANGE,
        "group [DRYRUN] [RATE bytes]",
        "Starts to move all partitions out of a group, and remove it.",
    )
    .attributes(&[Attribute::Audited]),
    subcommand(
        "replicaset|finalize-upgrade",
        -2,
        CHANGE,
        "[DRYRUN]",
        "Raises the feature level once every member supports it, which rules out a rollback. \
         Returns a report as JSON.",
    )
    .attributes(&[Attribute::Audited]),
    subcommand(
        "replicaset|force-recover",
        -2,
        CHANGE,
        "[node-id] [KEEP-COUNTERS | RAISE-COUNTERS]",
        "Reports what a forced recovery may lose. Given this node's ID, restarts it as the only \
         member.",
    )
    .attributes(&[Attribute::Audited]),
    subcommand(
        "replicaset|groups",
        2,
        CHANGE,
        "",
        "Returns the groups, the partition map and the progress of moves, as JSON.",
    ),
    subcommand(
        "replicaset|help",
        2,
        &[Flags::LOADING, Flags::STALE],
        "",
        "Lists the subcommands.",
    )
    .attributes(&[Attribute::Report]),
    subcommand(
        "replicaset|history",
        2,
        ADMIN_ANY_STATE,
        "",
        "Returns the recent terms and their leaders, as JSON.",
    ),
    subcommand(
        "replicaset|pin",
        4,
        CHANGE,
        "partition group",
        "Starts to move a partition to a group, where later plans leave it.",
    )
    .attributes(&[Attribute::Audited]),
    subcommand(
        "replicaset|promote",
        3,
        CHANGE,
        "member",
        "Makes a learner a voter.",
    )
    .attributes(&[Attribute::Audited]),
    subcommand(
        "replicaset|rebalance",
        -2,
        CHANGE,
        "[DRYRUN] [RATE bytes]",
        "Starts to spread the partitions evenly over the groups.",
    )
    .attributes(&[Attribute::Audited]),
    subcommand(
        "replicaset|remove",
        3,
        CHANGE,
        "member",
        "Removes a member.",
    )
    .attributes(&[Attribute::Audited]),
    subcommand(
        "replicaset|reset-clock",
        2,
        CHANGE,
        "",
        "Sets the clock that decides expiry back to the leader's system clock.",
    )
    .about("7.4.0", "O(n) in the keys")
    .attributes(&[Attribute::Audited]),
    subcommand(
        "replicaset|status",
        2,
        ADMIN_ANY_STATE,
        "",
        "Returns this node's view of the replica set, as JSON.",
    ),
    subcommand(
        "replicaset|transfer-leader",
        -2,
        CHANGE,
        "[member] [FORCE]",
        "Transfers leadership to this voter, or to the most suitable one. FORCE does not wait for \
         running commands.",
    )
    .attributes(&[Attribute::Audited]),
    subcommand(
        "replicaset|unpin",
        3,
        CHANGE,
        "partition",
        "Lets plans move a pinned partition again.",
    )
    .attributes(&[Attribute::Audited]),
    subcommand(
        "replicaset|verify",
        2,
        CHANGE,
        "",
        "Compares the members' data digests, and returns them as JSON.",
    )
    .about("7.4.0", "O(n) in the data")
    .attributes(&[Attribute::Audited]),
];

const fn subcommand(
    name: &'static str,
    arity: i16,
    flags: &[Flags],
    syntax: &'static str,
    summary: &'static str,
) -> Row {
    Row::new(name, arity, Engine)
        .about("7.4.0", "O(n) in the members")
        .flags(flags)
        .docs(syntax, summary)
}
