//! Command table: server administration.

use crate::command::spec::Handler::{Container, Engine, Shard};
use crate::command::spec::{Category, Command, Flags, KeyAccess, Spread};
use crate::command::{dump, keys, object};

/// In alphabetical order.
pub(super) const COMMANDS: &[Command] = &[
    Command::new("acl", -2, Container)
        .about("server", "6.0.0", "Depends on the subcommand")
        .subcommands(ACL)
        .says("", "Manages users, roles and permissions."),
    Command::new("bgrewriteaof", 1, Engine)
        .about("server", "1.0.0", "O(1)")
        .flags(&[Flags::ADMIN, Flags::NOSCRIPT, Flags::NO_ASYNC_LOADING])
        .says("", "Compacts the WAL by taking a background snapshot."),
    Command::new("bgsave", -1, Engine)
        .about("server", "1.0.0", "O(1)")
        .flags(&[Flags::ADMIN, Flags::NOSCRIPT, Flags::NO_ASYNC_LOADING])
        .says("[SCHEDULE]", "Starts a snapshot in the background."),
    Command::new("bigkeys", -1, Engine)
        .about("server", "7.4.0", "O(1)")
        .flags(&[Flags::ADMIN, Flags::NOSCRIPT])
        .tips(&["nondeterministic_output"])
        .says("[COUNT count]", "Lists the largest keys without a full scan."),
    Command::new("command", -1, Engine)
        .about("server", "2.8.13", "O(n) in the commands")
        .flags(&[Flags::LOADING, Flags::STALE])
        .categories(&[Category::Connection])
        .tips(&["nondeterministic_output_order"])
        .subcommands(COMMAND)
        .says("", "Describes every command."),
    Command::new("config", -2, Container)
        .about("server", "2.0.0", "Depends on the subcommand")
        .subcommands(CONFIG)
        .says("", "Reads and changes settings."),
    Command::new("dbsize", 1, Shard(keys::dbsize))
        .about("server", "1.0.0", "O(1)")
        .flags(&[Flags::READONLY, Flags::FAST])
        .categories(&[Category::Keyspace])
        .spread(Spread::Everywhere)
        .tips(&["request_policy:all_shards", "response_policy:agg_sum"])
        .says("", "Counts the keys of the database."),
    Command::new("debug", -2, Engine)
        .about("server", "1.0.0", "Depends on the subcommand")
        .flags(&[Flags::ADMIN, Flags::NOSCRIPT, Flags::LOADING, Flags::STALE])
        .says("subcommand [arg...]", "Provides inspection and control operations for testing."),
    Command::new("failover", -1, Engine)
        .about("server", "6.2.0", "O(1)")
        .flags(&[Flags::ADMIN, Flags::NOSCRIPT, Flags::STALE])
        .says("[TO host port [FORCE]] [ABORT] [TIMEOUT milliseconds]", "Transfers the leadership of a replica set."),
    Command::new("flushall", -1, Shard(keys::flushall))
        .about("server", "1.0.0", "O(1), memory is freed later")
        .flags(&[Flags::WRITE])
        .categories(&[Category::Keyspace, Category::Dangerous])
        .spread(Spread::Everywhere)
        .tips(&["request_policy:all_shards", "response_policy:all_succeeded"])
        .says("[ASYNC | SYNC]", "Empties every database."),
    Command::new("flushdb", -1, Shard(keys::flushdb))
        .about("server", "1.0.0", "O(1), memory is freed later")
        .flags(&[Flags::WRITE])
        .categories(&[Category::Keyspace, Category::Dangerous])
        .spread(Spread::Everywhere)
        .tips(&["request_policy:all_shards", "response_policy:all_succeeded"])
        .says("[ASYNC | SYNC]", "Empties the database."),
    Command::new("hotkeys", -1, Engine)
        .about("server", "7.4.0", "O(1)")
        .flags(&[Flags::ADMIN, Flags::NOSCRIPT])
        .tips(&["nondeterministic_output"])
        .says("[COUNT count]", "Lists the most frequently accessed keys, based on sampled requests."),
    Command::new("info", -1, Engine)
        .about("server", "1.0.0", "O(1)")
        .flags(&[Flags::LOADING, Flags::STALE])
        .categories(&[Category::Dangerous])
        .tips(&["nondeterministic_output", "request_policy:all_shards", "response_policy:special"])
        .says("[section...]", "Reports server status and statistics."),
    Command::new("lastsave", 1, Engine)
        .about("server", "1.0.0", "O(1)")
        .flags(&[Flags::LOADING, Flags::STALE, Flags::FAST])
        .categories(&[Category::Admin, Category::Dangerous])
        .tips(&["nondeterministic_output"])
        .says("", "Returns the time of the last snapshot, in Unix seconds."),
    Command::new("latency", -2, Container)
        .about("server", "2.8.13", "Depends on the subcommand")
        .subcommands(LATENCY)
        .says("", "Inspects latency spikes and histograms."),
    Command::new("lolwut", -1, Engine)
        .about("server", "5.0.0", "O(1)")
        .flags(&[Flags::READONLY, Flags::FAST])
        .says("[VERSION version]", "Draws the server's cores as text art."),
    Command::new("memory", -2, Container)
        .about("server", "4.0.0", "Depends on the subcommand")
        .subcommands(MEMORY)
        .says("", "Reports memory usage."),
    Command::new("module", -2, Container)
        .about("server", "4.0.0", "Depends on the subcommand")
        .subcommands(MODULE)
        .says("", "Accepted for compatibility; modules are not supported."),
    Command::new("monitor", 1, Engine)
        .about("server", "1.0.0", "O(1) for each command seen")
        .flags(&[Flags::ADMIN, Flags::NOSCRIPT, Flags::LOADING, Flags::STALE])
        .says("", "Shows every command as it arrives."),
    Command::new("psync", -3, Engine)
        .about("server", "2.8.0", "O(n) in all keys, or in the backlog sent")
        .flags(&[Flags::ADMIN, Flags::NOSCRIPT, Flags::NO_MULTI, Flags::NO_ASYNC_LOADING])
        .says("replicationid offset:integer", "Starts replication to the caller with a partial or full resynchronization."),
    Command::new("replconf", -1, Engine)
        .about("server", "3.0.0", "O(1)")
        .flags(&[Flags::ADMIN, Flags::NOSCRIPT, Flags::LOADING, Flags::STALE, Flags::ALLOW_BUSY])
        .says("[option value]...", "Reports a replica's capabilities and offset to its primary."),
    Command::new("replicaof", 3, Engine)
        .about("server", "5.0.0", "O(1)")
        .flags(&[Flags::ADMIN, Flags::NOSCRIPT, Flags::STALE, Flags::NO_ASYNC_LOADING])
        .says("(host port | NO ONE)", "Replicates from another server, or stops replicating with NO ONE."),
    Command::new("restore-asking", -4, Shard(dump::restore))
        .about("server", "3.0.0", "O(n) in the size of the value")
        .flags(&[Flags::WRITE, Flags::DENYOOM, Flags::ASKING, Flags::AMPLIFIES])
        .categories(&[Category::Keyspace, Category::Dangerous])
        .key(1, &[KeyAccess::OW, KeyAccess::Update])
        .says(
            "key ttl serialized-value [REPLACE] [ABSTTL] [IDLETIME seconds] [FREQ frequency]",
            "RESTORE for a slot that is being imported.",
        ),
    Command::new("role", 1, Engine)
        .about("server", "2.8.12", "O(1)")
        .flags(&[Flags::NOSCRIPT, Flags::LOADING, Flags::STALE, Flags::FAST])
        .categories(&[Category::Admin, Category::Dangerous])
        .says("", "Reports whether this server is a primary or a replica, with its replication state."),
    Command::new("save", 1, Engine)
        .about("server", "1.0.0", "O(1)")
        .flags(&[Flags::ADMIN, Flags::NOSCRIPT, Flags::NO_ASYNC_LOADING, Flags::NO_MULTI])
        .says("", "Takes a snapshot and replies when it is complete."),
    Command::new("shutdown", -1, Engine)
        .about("server", "1.0.0", "O(1)")
        .flags(&[Flags::ADMIN, Flags::NOSCRIPT, Flags::LOADING, Flags::STALE, Flags::ALLOW_BUSY, Flags::NO_MULTI])
        .says("[NOSAVE | SAVE] [NOW] [FORCE] [ABORT]", "Stops the server gracefully."),
    Command::new("slaveof", 3, Engine)
        .about("server", "1.0.0", "O(1)")
        .flags(&[Flags::ADMIN, Flags::NOSCRIPT, Flags::STALE, Flags::NO_ASYNC_LOADING])
        .says("(host port | NO ONE)", "Legacy alias of REPLICAOF."),
    Command::new("slowlog", -2, Container)
        .about("server", "2.2.12", "Depends on the subcommand")
        .subcommands(SLOWLOG)
        .says("", "Inspects the log of slow commands."),
    Command::new("swapdb", 3, Shard(keys::swapdb))
        .about("server", "4.0.0", "O(1)")
        .flags(&[Flags::WRITE, Flags::FAST])
        .categories(&[Category::Keyspace, Category::Dangerous])
        .spread(Spread::Everywhere)
        .says("index1 index2", "Exchanges two databases."),
    Command::new("sync", 1, Engine)
        .about("server", "1.0.0", "O(n) in all keys")
        .flags(&[Flags::ADMIN, Flags::NOSCRIPT, Flags::NO_MULTI, Flags::NO_ASYNC_LOADING])
        .says("", "Sends an RDB snapshot, followed by the replication stream."),
    Command::new("time", 1, Engine)
        .about("server", "2.6.0", "O(1)")
        .flags(&[Flags::LOADING, Flags::STALE, Flags::FAST])
        .tips(&["nondeterministic_output"])
        .says("", "Returns the server's time: seconds and microseconds."),
];

const ACL: &[Command] = &[
    Command::new("acl|addtoken", -4, Engine)
        .about("server", "7.4.0", "O(n) in the users")
        .flags(&[Flags::ADMIN, Flags::NOSCRIPT, Flags::LOADING, Flags::STALE])
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
        .says("username name [EX seconds]", "Creates an API token for a user; the token is shown only once."),
    Command::new("acl|cat", -2, Engine)
        .about("server", "6.0.0", "O(n) in the commands")
        .flags(&[Flags::NOSCRIPT, Flags::LOADING, Flags::STALE])
        .says("[category]", "Lists the categories of commands, or the commands of one."),
    Command::new("acl|delrole", -3, Engine)
        .about("server", "7.4.0", "O(n) in the users")
        .flags(&[Flags::ADMIN, Flags::NOSCRIPT, Flags::LOADING, Flags::STALE])
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
        .says("role...", "Deletes roles that are not assigned to any user."),
    Command::new("acl|deltoken", 4, Engine)
        .about("server", "7.4.0", "O(n) in the users")
        .flags(&[Flags::ADMIN, Flags::NOSCRIPT, Flags::LOADING, Flags::STALE])
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
        .says("username name", "Revokes an API token."),
    Command::new("acl|deluser", -3, Engine)
        .about("server", "6.0.0", "O(n) in the connections")
        .flags(&[Flags::ADMIN, Flags::NOSCRIPT, Flags::LOADING, Flags::STALE])
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
        .says("username...", "Removes users, and closes their connections."),
    Command::new("acl|dryrun", -4, Engine)
        .about("server", "7.0.0", "O(1)")
        .flags(&[Flags::ADMIN, Flags::NOSCRIPT, Flags::LOADING, Flags::STALE])
        .says("username command [arg...]", "Checks whether a user may run a command, without running it."),
    Command::new("acl|genpass", -2, Engine)
        .about("server", "6.0.0", "O(1)")
        .flags(&[Flags::NOSCRIPT, Flags::LOADING, Flags::STALE])
        .says("[bits]", "Generates a random password."),
    Command::new("acl|getrole", 3, Engine)
        .about("server", "7.4.0", "O(n) in the users")
        .flags(&[Flags::ADMIN, Flags::NOSCRIPT, Flags::LOADING, Flags::STALE])
        .says("role", "Returns a role's permissions and users."),
    Command::new("acl|getuser", 3, Engine)
        .about("server", "6.0.0", "O(1)")
        .flags(&[Flags::ADMIN, Flags::NOSCRIPT, Flags::LOADING, Flags::STALE])
        .says("username", "Returns a user's permissions."),
    Command::new("acl|help", 2, Engine)
        .about("server", "6.0.0", "O(1)")
        .flags(&[Flags::LOADING, Flags::STALE])
        .says("", "Lists the subcommands."),
    Command::new("acl|list", 2, Engine)
        .about("server", "6.0.0", "O(n) in the users")
        .flags(&[Flags::ADMIN, Flags::NOSCRIPT, Flags::LOADING, Flags::STALE])
        .says("", "Lists all users as ACL rules."),
    Command::new("acl|load", 2, Engine)
        .about("server", "6.0.0", "O(n) in the users")
        .flags(&[Flags::ADMIN, Flags::NOSCRIPT, Flags::LOADING, Flags::STALE])
        .says("", "Loads users from the file named by aclfile."),
    Command::new("acl|log", -2, Engine)
        .about("server", "6.0.0", "O(n) in the entries")
        .flags(&[Flags::ADMIN, Flags::NOSCRIPT, Flags::LOADING, Flags::STALE])
        .says("[count | RESET]", "Lists recent denied commands and failed logins."),
    Command::new("acl|roles", 2, Engine)
        .about("server", "7.4.0", "O(n) in the roles")
        .flags(&[Flags::ADMIN, Flags::NOSCRIPT, Flags::LOADING, Flags::STALE])
        .says("", "Lists the roles."),
    Command::new("acl|save", 2, Engine)
        .about("server", "6.0.0", "O(n) in the users")
        .flags(&[Flags::ADMIN, Flags::NOSCRIPT, Flags::LOADING, Flags::STALE])
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
        .says("", "Writes the users into the file named by aclfile."),
    Command::new("acl|setrole", -3, Engine)
        .about("server", "7.4.0", "O(n) in the rules and the users")
        .flags(&[Flags::ADMIN, Flags::NOSCRIPT, Flags::LOADING, Flags::STALE])
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
        .says("role [rule...]", "Creates a role or changes its permissions."),
    Command::new("acl|setuser", -3, Engine)
        .about("server", "6.0.0", "O(n) in the rules")
        .flags(&[Flags::ADMIN, Flags::NOSCRIPT, Flags::LOADING, Flags::STALE])
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
        .says("username [rule...]", "Creates a user or changes its credentials and permissions."),
    Command::new("acl|users", 2, Engine)
        .about("server", "6.0.0", "O(n) in the users")
        .flags(&[Flags::ADMIN, Flags::NOSCRIPT, Flags::LOADING, Flags::STALE])
        .says("", "Lists the users."),
    Command::new("acl|whoami", 2, Engine)
        .about("server", "6.0.0", "O(1)")
        .flags(&[Flags::NOSCRIPT, Flags::LOADING, Flags::STALE])
        .says("", "Returns this connection's username."),
];

const COMMAND: &[Command] = &[
    Command::new("command|count", 2, Engine)
        .about("server", "2.8.13", "O(1)")
        .flags(&[Flags::LOADING, Flags::STALE])
        .categories(&[Category::Connection])
        .says("", "Counts the supported commands."),
    Command::new("command|docs", -2, Engine)
        .about("server", "7.0.0", "O(n) in the commands named")
        .flags(&[Flags::LOADING, Flags::STALE])
        .categories(&[Category::Connection])
        .tips(&["nondeterministic_output_order"])
        .says("[command-name...]", "Returns the summary and syntax of commands."),
    Command::new("command|getkeys", -3, Engine)
        .about("server", "2.8.13", "O(n) in the arguments")
        .flags(&[Flags::LOADING, Flags::STALE])
        .categories(&[Category::Connection])
        .says("command [arg...]", "Lists the keys in a command line."),
    Command::new("command|getkeysandflags", -3, Engine)
        .about("server", "7.0.0", "O(n) in the arguments")
        .flags(&[Flags::LOADING, Flags::STALE])
        .categories(&[Category::Connection])
        .says("command [arg...]", "Lists the keys in a command line, with their access flags."),
    Command::new("command|help", 2, Engine)
        .about("server", "5.0.0", "O(1)")
        .flags(&[Flags::LOADING, Flags::STALE])
        .categories(&[Category::Connection])
        .says("", "Lists the subcommands."),
    Command::new("command|info", -2, Engine)
        .about("server", "2.8.13", "O(n) in the commands named")
        .flags(&[Flags::LOADING, Flags::STALE])
        .categories(&[Category::Connection])
        .tips(&["nondeterministic_output_order"])
        .says("[command-name...]", "Describes commands: arguments, flags, keys, categories."),
    Command::new("command|list", -2, Engine)
        .about("server", "7.0.0", "O(n) in the commands")
        .flags(&[Flags::LOADING, Flags::STALE])
        .categories(&[Category::Connection])
        .tips(&["nondeterministic_output_order"])
        .says("[FILTERBY (MODULE module-name | ACLCAT category | PATTERN pattern)]", "Lists the names of commands."),
];

const CONFIG: &[Command] = &[
    Command::new("config|get", -3, Engine)
        .about("server", "2.0.0", "O(n) in the settings")
        .flags(&[Flags::ADMIN, Flags::NOSCRIPT, Flags::LOADING, Flags::STALE])
        .says("parameter...", "Reads the settings that match a pattern."),
    Command::new("config|help", 2, Engine)
        .about("server", "5.0.0", "O(1)")
        .flags(&[Flags::LOADING, Flags::STALE])
        .says("", "Lists the subcommands."),
    Command::new("config|resetstat", 2, Engine)
        .about("server", "2.0.0", "O(1)")
        .flags(&[Flags::ADMIN, Flags::NOSCRIPT, Flags::LOADING, Flags::STALE])
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
        .says("", "Resets all statistics."),
    Command::new("config|rewrite", 2, Engine)
        .about("server", "2.8.0", "O(n) in the settings")
        .flags(&[Flags::ADMIN, Flags::NOSCRIPT, Flags::LOADING, Flags::STALE])
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
        .says("", "Writes the current settings to the configuration file."),
    Command::new("config|set", -4, Engine)
        .about("server", "2.0.0", "O(n) in the settings named")
        .flags(&[Flags::ADMIN, Flags::NOSCRIPT, Flags::LOADING, Flags::STALE])
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
        .says("(parameter value)...", "Changes one or more settings atomically."),
];

const LATENCY: &[Command] = &[
    Command::new("latency|doctor", 2, Engine)
        .about("server", "2.8.13", "O(1)")
        .flags(&[Flags::ADMIN, Flags::NOSCRIPT, Flags::LOADING, Flags::STALE])
        .tips(&["nondeterministic_output", "request_policy:all_nodes", "response_policy:special"])
        .says("", "Explains recent latency spikes and suggests remedies."),
    Command::new("latency|graph", 3, Engine)
        .about("server", "2.8.13", "O(1)")
        .flags(&[Flags::ADMIN, Flags::NOSCRIPT, Flags::LOADING, Flags::STALE])
        .tips(&["nondeterministic_output", "request_policy:all_nodes", "response_policy:special"])
        .says("event", "Plots the recent latency spikes of an event."),
    Command::new("latency|help", 2, Engine)
        .about("server", "2.8.13", "O(1)")
        .flags(&[Flags::LOADING, Flags::STALE])
        .says("", "Lists the subcommands."),
    Command::new("latency|histogram", -2, Engine)
        .about("server", "7.0.0", "O(n) in the commands named")
        .flags(&[Flags::ADMIN, Flags::NOSCRIPT, Flags::LOADING, Flags::STALE])
        .tips(&["nondeterministic_output", "request_policy:all_nodes", "response_policy:special"])
        .says("[command...]", "Returns cumulative latency histograms by command."),
    Command::new("latency|history", 3, Engine)
        .about("server", "2.8.13", "O(1)")
        .flags(&[Flags::ADMIN, Flags::NOSCRIPT, Flags::LOADING, Flags::STALE])
        .tips(&["nondeterministic_output", "request_policy:all_nodes", "response_policy:special"])
        .says("event", "Lists the recent latency spikes of an event."),
    Command::new("latency|latest", 2, Engine)
        .about("server", "2.8.13", "O(1)")
        .flags(&[Flags::ADMIN, Flags::NOSCRIPT, Flags::LOADING, Flags::STALE])
        .tips(&["nondeterministic_output", "request_policy:all_nodes", "response_policy:special"])
        .says("", "Lists the latest latency spike of each event."),
    Command::new("latency|reset", -2, Engine)
        .about("server", "2.8.13", "O(1)")
        .flags(&[Flags::ADMIN, Flags::NOSCRIPT, Flags::LOADING, Flags::STALE])
        .tips(&["request_policy:all_nodes", "response_policy:agg_sum"])
        .says("[event...]", "Clears the recorded latency spikes."),
];

const MEMORY: &[Command] = &[
    Command::new("memory|doctor", 2, Engine)
        .about("server", "4.0.0", "O(1)")
        .tips(&["nondeterministic_output", "request_policy:all_shards", "response_policy:special"])
        .says("", "Explains unusual memory usage."),
    Command::new("memory|help", 2, Engine)
        .about("server", "4.0.0", "O(1)")
        .flags(&[Flags::LOADING, Flags::STALE])
        .says("", "Lists the subcommands."),
    Command::new("memory|malloc-stats", 2, Engine)
        .about("server", "4.0.0", "O(1)")
        .tips(&["nondeterministic_output", "request_policy:all_shards", "response_policy:special"])
        .says("", "Prints allocator statistics."),
    Command::new("memory|purge", 2, Engine)
        .about("server", "4.0.0", "O(1)")
        .tips(&["request_policy:all_shards", "response_policy:all_succeeded"])
        .says("", "Asks the allocator to give pages back to the system."),
    Command::new("memory|stats", 2, Engine)
        .about("server", "4.0.0", "O(1)")
        .tips(&["nondeterministic_output", "request_policy:all_shards", "response_policy:special"])
        .says("", "Reports memory usage by component."),
    Command::new("memory|usage", -3, Shard(object::memory_usage))
        .about("server", "4.0.0", "O(1)")
        .flags(&[Flags::READONLY])
        .key(2, &[KeyAccess::RO])
        .says("key [SAMPLES count]", "Returns a key's memory usage in bytes, including overhead."),
];

const MODULE: &[Command] = &[
    Command::new("module|help", 2, Engine)
        .about("server", "5.0.0", "O(1)")
        .flags(&[Flags::LOADING, Flags::STALE])
        .says("", "Lists the subcommands."),
    Command::new("module|list", 2, Engine)
        .about("server", "4.0.0", "O(1)")
        .flags(&[Flags::ADMIN, Flags::NOSCRIPT])
        .tips(&["nondeterministic_output_order"])
        .says("", "Returns an empty list: modules are not supported."),
    Command::new("module|load", -3, Engine)
        .about("server", "4.0.0", "O(1)")
        .flags(&[Flags::ADMIN, Flags::NOSCRIPT, Flags::NO_ASYNC_LOADING])
        .says("path [arg...]", "Not supported: this server loads no modules."),
    Command::new("module|loadex", -3, Engine)
        .about("server", "7.0.0", "O(1)")
        .flags(&[Flags::ADMIN, Flags::NOSCRIPT, Flags::NO_ASYNC_LOADING])
        .says("path [CONFIG name value]... [ARGS arg...]", "Not supported: this server loads no modules."),
    Command::new("module|unload", 3, Engine)
        .about("server", "4.0.0", "O(1)")
        .flags(&[Flags::ADMIN, Flags::NOSCRIPT, Flags::NO_ASYNC_LOADING])
        .says("name", "Not supported: this server loads no modules."),
];

const SLOWLOG: &[Command] = &[
    Command::new("slowlog|get", -2, Engine)
        .about("server", "2.2.12", "O(n) in the entries returned")
        .flags(&[Flags::ADMIN, Flags::LOADING, Flags::STALE])
        .tips(&["request_policy:all_nodes", "nondeterministic_output"])
        .says("[count]", "Lists the newest slow commands."),
    Command::new("slowlog|help", 2, Engine)
        .about("server", "6.2.0", "O(1)")
        .flags(&[Flags::LOADING, Flags::STALE])
        .says("", "Lists the subcommands."),
    Command::new("slowlog|len", 2, Engine)
        .about("server", "2.2.12", "O(1)")
        .flags(&[Flags::ADMIN, Flags::LOADING, Flags::STALE])
        .tips(&["request_policy:all_nodes", "response_policy:agg_sum", "nondeterministic_output"])
        .says("", "Counts the slow commands on record."),
    Command::new("slowlog|reset", 2, Engine)
        .about("server", "2.2.12", "O(n) in the entries")
        .flags(&[Flags::ADMIN, Flags::LOADING, Flags::STALE])
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
        .says("", "Clears the slow log."),
    Command::new("slowlog|times", -2, Engine)
        .about("server", "7.4.0", "O(n) in the entries returned")
        .flags(&[Flags::ADMIN, Flags::LOADING, Flags::STALE])
        .tips(&["request_policy:all_nodes", "nondeterministic_output"])
        .says("[count]", "Lists the newest slow commands with their time per stage."),
];
