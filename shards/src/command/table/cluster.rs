//! Command table: cluster commands.

use super::presets::NONDETERMINISTIC;
use super::row::{ALL_DATABASES, Group, Row};
use crate::acl::Reach;
use crate::command::properties::{Action, Attribute};
use crate::command::spec::Handler::Engine;
use crate::command::spec::{Category, Flags};

pub(super) const GROUP: Group = Group {
    name: "cluster",
    categories: &[],
    rows: COMMANDS,
};

/// In alphabetical order.
const COMMANDS: &[Row] = &[
    Row::new("asking", 1, Engine)
        .about("3.0.0", "O(1)")
        .flags(&[Flags::FAST])
        .categories(&[Category::Connection])
        .attributes(&[Attribute::Pipelined])
        .action(Action::Asking)
        .docs(
            "",
            "Allows the next command on a slot that is being imported.",
        ),
    Row::container("cluster", "3.0.0", CLUSTER)
        .attributes(&[Attribute::ClusterOnly, Attribute::Discovery])
        .docs("", "Inspects the cluster topology and slot assignment."),
    Row::new("clusterscan", -2, Engine)
        .about("7.4.0", "O(1) for each call")
        .flags(&[Flags::READONLY, Flags::NOSCRIPT])
        .categories(&[Category::Keyspace])
        .tips(NONDETERMINISTIC)
        .attributes(&[Attribute::ClusterOnly])
        .databases(|_, db| vec![Reach::Current(db)])
        .docs(
            "cursor:string [MATCH pattern] [COUNT count] [TYPE type] [SLOT slot]",
            "Iterates over the keys of all nodes.",
        ),
    Row::new("readonly", 1, Engine)
        .about("3.0.0", "O(1)")
        .flags(&[Flags::LOADING, Flags::STALE, Flags::FAST])
        .categories(&[Category::Connection])
        .docs("", "Lets this connection read from a replica."),
    Row::new("readwrite", 1, Engine)
        .about("3.0.0", "O(1)")
        .flags(&[Flags::LOADING, Flags::STALE, Flags::FAST])
        .categories(&[Category::Connection])
        .docs("", "Turns off READONLY mode for this connection."),
];

const CLUSTER: &[Row] = &[
    Row::new("cluster|addslots", -3, Engine)
        .about("3.0.0", "O(n) in the slots")
        .flags(&[Flags::ADMIN, Flags::STALE, Flags::NO_ASYNC_LOADING])
        .docs("slot...", "Not supported: `corewheel cluster` moves slots."),
    Row::new("cluster|addslotsrange", -4, Engine)
        .about("7.0.0", "O(n) in the slots")
        .flags(&[Flags::ADMIN, Flags::STALE, Flags::NO_ASYNC_LOADING])
        .docs(
            "(start-slot end-slot)...",
            "Not supported: `corewheel cluster` moves slots.",
        ),
    Row::new("cluster|bumpepoch", 2, Engine)
        .about("3.0.0", "O(1)")
        .flags(&[Flags::ADMIN, Flags::STALE, Flags::NO_ASYNC_LOADING])
        .tips(NONDETERMINISTIC)
        .docs(
            "",
            "Not supported: `corewheel cluster` changes the topology.",
        ),
    Row::new("cluster|count-failure-reports", 3, Engine)
        .about("3.0.0", "O(n) in the reports")
        .flags(&[Flags::ADMIN, Flags::STALE])
        .tips(NONDETERMINISTIC)
        .docs("node-id", "Counts the failure reports for a node."),
    Row::new("cluster|countkeysinslot", 3, Engine)
        .about("3.0.0", "O(1)")
        .flags(&[Flags::STALE])
        .databases(ALL_DATABASES)
        .docs("slot", "Counts the keys of a slot."),
    Row::new("cluster|delslots", -3, Engine)
        .about("3.0.0", "O(n) in the slots")
        .flags(&[Flags::ADMIN, Flags::STALE, Flags::NO_ASYNC_LOADING])
        .docs("slot...", "Not supported: `corewheel cluster` moves slots."),
    Row::new("cluster|delslotsrange", -4, Engine)
        .about("7.0.0", "O(n) in the slots")
        .flags(&[Flags::ADMIN, Flags::STALE, Flags::NO_ASYNC_LOADING])
        .docs(
            "(start-slot end-slot)...",
            "Not supported: `corewheel cluster` moves slots.",
        ),
    Row::new("cluster|failover", -2, Engine)
        .about("3.0.0", "O(1)")
        .flags(&[Flags::ADMIN, Flags::STALE, Flags::NO_ASYNC_LOADING])
        .attributes(&[Attribute::Audited])
        .docs(
            "[FORCE | TAKEOVER]",
            "Makes this node the leader of its replica set. The options are not supported.",
        ),
    Row::new("cluster|flushslots", 2, Engine)
        .about("3.0.0", "O(1)")
        .flags(&[Flags::ADMIN, Flags::STALE, Flags::NO_ASYNC_LOADING])
        .docs("", "Not supported: `corewheel cluster` moves slots."),
    Row::new("cluster|forget", 3, Engine)
        .about("3.0.0", "O(1)")
        .flags(&[Flags::ADMIN, Flags::STALE, Flags::NO_ASYNC_LOADING])
        .docs(
            "node-id",
            "Not supported: `corewheel cluster` changes the topology.",
        ),
    Row::new("cluster|getkeysinslot", 4, Engine)
        .about("3.0.0", "O(n) in the keys returned")
        .flags(&[Flags::STALE])
        .tips(NONDETERMINISTIC)
        .databases(ALL_DATABASES)
        .docs(
            "slot count",
            "Lists up to a given number of keys in a slot.",
        ),
    Row::help("cluster|help", "5.0.0"),
    Row::new("cluster|info", 2, Engine)
        .about("3.0.0", "O(1)")
        .flags(&[Flags::STALE])
        .tips(NONDETERMINISTIC)
        .docs("", "Reports cluster status."),
    Row::new("cluster|keyslot", 3, Engine)
        .about("3.0.0", "O(n) in the bytes of the key")
        .flags(&[Flags::STALE])
        .action(Action::KeySlot)
        .docs("key:string", "Computes the hash slot of a key."),
    Row::new("cluster|links", 2, Engine)
        .about("7.0.0", "O(n) in the nodes")
        .flags(&[Flags::STALE])
        .tips(NONDETERMINISTIC)
        .docs("", "Describes the connections between nodes."),
    Row::new("cluster|meet", -4, Engine)
        .about("3.0.0", "O(1)")
        .flags(&[Flags::ADMIN, Flags::STALE, Flags::NO_ASYNC_LOADING])
        .docs(
            "ip port [cluster-bus-port]",
            "Not supported: `corewheel cluster` changes the topology.",
        ),
    Row::new("cluster|myid", 2, Engine)
        .about("3.0.0", "O(1)")
        .flags(&[Flags::STALE])
        .docs("", "Returns this node's ID."),
    Row::new("cluster|myshardid", 2, Engine)
        .about("7.2.0", "O(1)")
        .flags(&[Flags::STALE])
        .tips(NONDETERMINISTIC)
        .docs("", "Returns the ID of this node's shard."),
    Row::new("cluster|nodes", 2, Engine)
        .about("3.0.0", "O(n) in the nodes")
        .flags(&[Flags::STALE])
        .tips(NONDETERMINISTIC)
        .docs("", "Describes all nodes, one per line."),
    Row::new("cluster|replicas", 3, Engine)
        .about("5.0.0", "O(n) in the replicas")
        .flags(&[Flags::ADMIN, Flags::STALE])
        .tips(NONDETERMINISTIC)
        .docs("node-id", "Lists the replicas of a node."),
    Row::new("cluster|replicate", 3, Engine)
        .about("3.0.0", "O(1)")
        .flags(&[Flags::ADMIN, Flags::STALE, Flags::NO_ASYNC_LOADING])
        .docs(
            "node-id",
            "Not supported: `corewheel cluster` changes the topology.",
        ),
    Row::new("cluster|reset", -2, Engine)
        .about("3.0.0", "O(n) in the nodes")
        .flags(&[Flags::ADMIN, Flags::NOSCRIPT, Flags::STALE])
        .docs(
            "[HARD | SOFT]",
            "Not supported: `corewheel cluster` changes the topology.",
        ),
    Row::new("cluster|saveconfig", 2, Engine)
        .about("3.0.0", "O(1)")
        .flags(&[Flags::ADMIN, Flags::STALE, Flags::NO_ASYNC_LOADING])
        .docs(
            "",
            "Not supported: `corewheel cluster` changes the topology.",
        ),
    Row::new("cluster|set-config-epoch", 3, Engine)
        .about("3.0.0", "O(1)")
        .flags(&[Flags::ADMIN, Flags::STALE, Flags::NO_ASYNC_LOADING])
        .docs(
            "config-epoch",
            "Not supported: `corewheel cluster` changes the topology.",
        ),
    Row::new("cluster|setslot", -4, Engine)
        .about("3.0.0", "O(1)")
        .flags(&[Flags::ADMIN, Flags::STALE, Flags::NO_ASYNC_LOADING])
        .docs(
            "slot (IMPORTING node-id | MIGRATING node-id | NODE node-id | STABLE)",
            "Not supported: `corewheel cluster` moves slots.",
        ),
    Row::new("cluster|shards", 2, Engine)
        .about("7.0.0", "O(n) in the nodes")
        .flags(&[Flags::LOADING, Flags::STALE])
        .tips(NONDETERMINISTIC)
        .docs("", "Lists each shard with its slots and nodes."),
    Row::new("cluster|slaves", 3, Engine)
        .about("3.0.0", "O(n) in the replicas")
        .flags(&[Flags::ADMIN, Flags::STALE])
        .tips(NONDETERMINISTIC)
        .docs("node-id", "Legacy alias of CLUSTER REPLICAS."),
    Row::new("cluster|slot-stats", -4, Engine)
        .about("7.4.0", "O(n) in the keys of the slots")
        .flags(&[Flags::STALE, Flags::NOSCRIPT])
        .tips(&["nondeterministic_output", "request_policy:all_shards"])
        .databases(ALL_DATABASES)
        .docs(
            "(SLOTSRANGE start-slot:integer end-slot:integer | ORDERBY metric [LIMIT limit] [ASC \
             | DESC])",
            "Counts the keys in each of this node's slots.",
        ),
    Row::new("cluster|slots", 2, Engine)
        .about("3.0.0", "O(n) in the nodes")
        .flags(&[Flags::LOADING, Flags::STALE])
        .tips(NONDETERMINISTIC)
        .docs("", "Lists each slot range with the node that serves it."),
];
