//! Command table: cluster commands.

use crate::command::spec::Handler::{Container, Engine};
use crate::command::spec::{Category, Command, Flags};

/// In alphabetical order.
pub(super) const COMMANDS: &[Command] = &[
    Command::new("asking", 1, Engine)
        .about("cluster", "3.0.0", "O(1)")
        .flags(&[Flags::FAST])
        .categories(&[Category::Connection])
        .says("", "Allows the next command on a slot that is being imported."),
    Command::new("cluster", -2, Container)
        .about("cluster", "3.0.0", "Depends on the subcommand")
        .subcommands(CLUSTER)
        .says("", "Inspects the cluster topology and slot assignment."),
    Command::new("readonly", 1, Engine)
        .about("cluster", "3.0.0", "O(1)")
        .flags(&[Flags::LOADING, Flags::STALE, Flags::FAST])
        .categories(&[Category::Connection])
        .says("", "Lets this connection read from a replica."),
    Command::new("readwrite", 1, Engine)
        .about("cluster", "3.0.0", "O(1)")
        .flags(&[Flags::LOADING, Flags::STALE, Flags::FAST])
        .categories(&[Category::Connection])
        .says("", "Turns off READONLY mode for this connection."),
];

const CLUSTER: &[Command] = &[
    Command::new("cluster|addslots", -3, Engine)
        .about("cluster", "3.0.0", "O(n) in the slots")
        .flags(&[Flags::ADMIN, Flags::STALE, Flags::NO_ASYNC_LOADING])
        .says("slot...", "Not supported: slot assignment is fixed."),
    Command::new("cluster|addslotsrange", -4, Engine)
        .about("cluster", "7.0.0", "O(n) in the slots")
        .flags(&[Flags::ADMIN, Flags::STALE, Flags::NO_ASYNC_LOADING])
        .says("(start-slot end-slot)...", "Not supported: slot assignment is fixed."),
    Command::new("cluster|bumpepoch", 2, Engine)
        .about("cluster", "3.0.0", "O(1)")
        .flags(&[Flags::ADMIN, Flags::STALE, Flags::NO_ASYNC_LOADING])
        .tips(&["nondeterministic_output"])
        .says("", "Not supported: the topology is fixed."),
    Command::new("cluster|count-failure-reports", 3, Engine)
        .about("cluster", "3.0.0", "O(n) in the reports")
        .flags(&[Flags::ADMIN, Flags::STALE])
        .tips(&["nondeterministic_output"])
        .says("node-id", "Counts the failure reports for a node."),
    Command::new("cluster|countkeysinslot", 3, Engine)
        .about("cluster", "3.0.0", "O(1)")
        .flags(&[Flags::STALE])
        .says("slot", "Counts the keys of a slot."),
    Command::new("cluster|delslots", -3, Engine)
        .about("cluster", "3.0.0", "O(n) in the slots")
        .flags(&[Flags::ADMIN, Flags::STALE, Flags::NO_ASYNC_LOADING])
        .says("slot...", "Not supported: slot assignment is fixed."),
    Command::new("cluster|delslotsrange", -4, Engine)
        .about("cluster", "7.0.0", "O(n) in the slots")
        .flags(&[Flags::ADMIN, Flags::STALE, Flags::NO_ASYNC_LOADING])
        .says("(start-slot end-slot)...", "Not supported: slot assignment is fixed."),
    Command::new("cluster|failover", -2, Engine)
        .about("cluster", "3.0.0", "O(1)")
        .flags(&[Flags::ADMIN, Flags::STALE, Flags::NO_ASYNC_LOADING])
        .says("[FORCE | TAKEOVER]", "Makes this node the leader of its replica set. The options are not supported."),
    Command::new("cluster|flushslots", 2, Engine)
        .about("cluster", "3.0.0", "O(1)")
        .flags(&[Flags::ADMIN, Flags::STALE, Flags::NO_ASYNC_LOADING])
        .says("", "Not supported: slot assignment is fixed."),
    Command::new("cluster|forget", 3, Engine)
        .about("cluster", "3.0.0", "O(1)")
        .flags(&[Flags::ADMIN, Flags::STALE, Flags::NO_ASYNC_LOADING])
        .says("node-id", "Not supported: the topology is fixed."),
    Command::new("cluster|getkeysinslot", 4, Engine)
        .about("cluster", "3.0.0", "O(n) in the keys returned")
        .flags(&[Flags::STALE])
        .tips(&["nondeterministic_output"])
        .says("slot count", "Lists up to a given number of keys in a slot."),
    Command::new("cluster|help", 2, Engine)
        .about("cluster", "5.0.0", "O(1)")
        .flags(&[Flags::LOADING, Flags::STALE])
        .says("", "Lists the subcommands."),
    Command::new("cluster|info", 2, Engine)
        .about("cluster", "3.0.0", "O(1)")
        .flags(&[Flags::STALE])
        .tips(&["nondeterministic_output"])
        .says("", "Reports cluster status."),
    Command::new("cluster|keyslot", 3, Engine)
        .about("cluster", "3.0.0", "O(n) in the bytes of the key")
        .flags(&[Flags::STALE])
        .says("key:string", "Computes the hash slot of a key."),
    Command::new("cluster|links", 2, Engine)
        .about("cluster", "7.0.0", "O(n) in the nodes")
        .flags(&[Flags::STALE])
        .tips(&["nondeterministic_output"])
        .says("", "Describes the connections between nodes."),
    Command::new("cluster|meet", -4, Engine)
        .about("cluster", "3.0.0", "O(1)")
        .flags(&[Flags::ADMIN, Flags::STALE, Flags::NO_ASYNC_LOADING])
        .says("ip port [cluster-bus-port]", "Not supported: the topology is fixed."),
    Command::new("cluster|myid", 2, Engine).about("cluster", "3.0.0", "O(1)").flags(&[Flags::STALE]).says("", "Returns this node's ID."),
    Command::new("cluster|myshardid", 2, Engine)
        .about("cluster", "7.2.0", "O(1)")
        .flags(&[Flags::STALE])
        .tips(&["nondeterministic_output"])
        .says("", "Returns the ID of this node's shard."),
    Command::new("cluster|nodes", 2, Engine)
        .about("cluster", "3.0.0", "O(n) in the nodes")
        .flags(&[Flags::STALE])
        .tips(&["nondeterministic_output"])
        .says("", "Describes all nodes, one per line."),
    Command::new("cluster|replicas", 3, Engine)
        .about("cluster", "5.0.0", "O(n) in the replicas")
        .flags(&[Flags::ADMIN, Flags::STALE])
        .tips(&["nondeterministic_output"])
        .says("node-id", "Lists the replicas of a node."),
    Command::new("cluster|replicate", 3, Engine)
        .about("cluster", "3.0.0", "O(1)")
        .flags(&[Flags::ADMIN, Flags::STALE, Flags::NO_ASYNC_LOADING])
        .says("node-id", "Not supported: the topology is fixed."),
    Command::new("cluster|reset", -2, Engine)
        .about("cluster", "3.0.0", "O(n) in the nodes")
        .flags(&[Flags::ADMIN, Flags::NOSCRIPT, Flags::STALE])
        .says("[HARD | SOFT]", "Not supported: the topology is fixed."),
    Command::new("cluster|saveconfig", 2, Engine)
        .about("cluster", "3.0.0", "O(1)")
        .flags(&[Flags::ADMIN, Flags::STALE, Flags::NO_ASYNC_LOADING])
        .says("", "Not supported: the topology is fixed."),
    Command::new("cluster|set-config-epoch", 3, Engine)
        .about("cluster", "3.0.0", "O(1)")
        .flags(&[Flags::ADMIN, Flags::STALE, Flags::NO_ASYNC_LOADING])
        .says("config-epoch", "Not supported: the topology is fixed."),
    Command::new("cluster|setslot", -4, Engine)
        .about("cluster", "3.0.0", "O(1)")
        .flags(&[Flags::ADMIN, Flags::STALE, Flags::NO_ASYNC_LOADING])
        .says("slot (IMPORTING node-id | MIGRATING node-id | NODE node-id | STABLE)", "Not supported: slot assignment is fixed."),
    Command::new("cluster|shards", 2, Engine)
        .about("cluster", "7.0.0", "O(n) in the nodes")
        .flags(&[Flags::LOADING, Flags::STALE])
        .tips(&["nondeterministic_output"])
        .says("", "Lists each shard with its slots and nodes."),
    Command::new("cluster|slaves", 3, Engine)
        .about("cluster", "3.0.0", "O(n) in the replicas")
        .flags(&[Flags::ADMIN, Flags::STALE])
        .tips(&["nondeterministic_output"])
        .says("node-id", "Legacy alias of CLUSTER REPLICAS."),
    Command::new("cluster|slots", 2, Engine)
        .about("cluster", "3.0.0", "O(n) in the nodes")
        .flags(&[Flags::LOADING, Flags::STALE])
        .tips(&["nondeterministic_output"])
        .says("", "Lists each slot range with the node that serves it."),
];
