//! Command table: namespace administration.

use crate::command::spec::Handler::{Container, Engine};
use crate::command::spec::{Command, Flags};

/// In alphabetical order.
pub(super) const COMMANDS: &[Command] = &[Command::new("namespace", -2, Container)
    .about("server", "7.4.0", "Depends on the subcommand")
    .subcommands(NAMESPACE)
    .says("", "Manages named databases with quotas and TTL rules.")];

const FOR_OPERATORS: &[Flags] = &[Flags::ADMIN, Flags::NOSCRIPT, Flags::NO_MULTI];

const NAMESPACE: &[Command] = &[
    Command::new("namespace|config", -5, Engine)
        .about("server", "7.4.0", "O(n) in the settings named")
        .flags(FOR_OPERATORS)
        .says("namespace setting value [setting value...]", "Changes a namespace's settings atomically."),
    Command::new("namespace|create", -3, Engine)
        .about("server", "7.4.0", "O(n) in the databases")
        .flags(FOR_OPERATORS)
        .says("name [DB index] [setting value...]", "Creates a namespace, by default in the first free database, and returns its index."),
    Command::new("namespace|drop", 3, Engine)
        .about("server", "7.4.0", "O(1), memory is freed later")
        .flags(FOR_OPERATORS)
        .says("namespace", "Deletes a namespace with its settings and keys."),
    Command::new("namespace|erase", 4, Engine)
        .about("server", "7.4.0", "O(n) in the keys of the namespace, a few at a time")
        .flags(FOR_OPERATORS)
        .says("namespace prefix", "Erases the keys, jobs and state machines with a prefix, and returns a report."),
    Command::new("namespace|help", 2, Engine)
        .about("server", "7.4.0", "O(1)")
        .flags(&[Flags::LOADING, Flags::STALE])
        .says("", "Lists the subcommands."),
    Command::new("namespace|info", 3, Engine)
        .about("server", "7.4.0", "O(n) in connections and large collections")
        .flags(FOR_OPERATORS)
        .says("namespace", "Returns a namespace's settings and usage."),
    Command::new("namespace|list", 2, Engine)
        .about("server", "7.4.0", "O(n) in connections and large collections")
        .flags(FOR_OPERATORS)
        .says("", "Describes every namespace that has a name, limits or keys."),
];
