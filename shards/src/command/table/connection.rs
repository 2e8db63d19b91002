//! Command table: connection management.

use crate::command::spec::Handler::{Container, Engine};
use crate::command::spec::{Category, Command, Flags};

/// In alphabetical order.
pub(super) const COMMANDS: &[Command] = &[
    Command::new("auth", -2, Engine)
        .about("connection", "1.0.0", "O(1)")
        .flags(&[Flags::NOSCRIPT, Flags::LOADING, Flags::STALE, Flags::FAST, Flags::NO_AUTH, Flags::ALLOW_BUSY])
        .categories(&[Category::Connection])
        .says("[username] password", "Logs in with a password or token."),
    Command::new("client", -2, Container)
        .about("connection", "2.4.0", "Depends on the subcommand")
        .subcommands(CLIENT)
        .says("", "Inspects and manages client connections."),
    Command::new("echo", 2, Engine)
        .about("connection", "1.0.0", "O(1)")
        .flags(&[Flags::LOADING, Flags::STALE, Flags::FAST])
        .categories(&[Category::Connection])
        .says("message", "Returns its argument."),
    Command::new("gateway", -2, Container)
        .about("connection", "7.4.0", "Depends on the subcommand")
        .subcommands(GATEWAY)
        .says("", "Internal commands, reserved for this server's HTTP and gRPC gateway."),
    Command::new("hello", -1, Engine)
        .about("connection", "6.0.0", "O(1)")
        .flags(&[Flags::NOSCRIPT, Flags::LOADING, Flags::STALE, Flags::FAST, Flags::NO_AUTH, Flags::ALLOW_BUSY])
        .categories(&[Category::Connection])
        .says(
            "[protover [AUTH username password] [SETNAME clientname]]",
            "Selects the protocol version, optionally authenticates, and returns server details.",
        ),
    Command::new("ping", -1, Engine)
        .about("connection", "1.0.0", "O(1)")
        .flags(&[Flags::FAST])
        .categories(&[Category::Connection])
        .tips(&["request_policy:all_shards", "response_policy:all_succeeded"])
        .says("[message]", "Checks that the server responds."),
    Command::new("quit", -1, Engine)
        .about("connection", "1.0.0", "O(1)")
        .flags(&[Flags::NOSCRIPT, Flags::LOADING, Flags::STALE, Flags::FAST, Flags::NO_AUTH, Flags::ALLOW_BUSY])
        .categories(&[Category::Connection])
        .says("", "Closes the connection after the reply."),
    Command::new("reset", 1, Engine)
        .about("connection", "6.2.0", "O(1)")
        .flags(&[Flags::NOSCRIPT, Flags::LOADING, Flags::STALE, Flags::FAST, Flags::NO_AUTH, Flags::ALLOW_BUSY])
        .categories(&[Category::Connection])
        .says("", "Restores the connection to its initial state."),
    Command::new("select", 2, Engine)
        .about("connection", "1.0.0", "O(1)")
        .flags(&[Flags::LOADING, Flags::STALE, Flags::FAST])
        .categories(&[Category::Connection])
        .says("index", "Switches to another database or namespace."),
];

/// Gateway subcommands are allowed before authentication, because the gateway sends them. Some contain secrets.
const FOR_GATEWAY: &[Flags] = &[
    Flags::NOSCRIPT,
    Flags::LOADING,
    Flags::STALE,
    Flags::NO_AUTH,
    Flags::ALLOW_BUSY,
    Flags::NO_MULTI,
    Flags::SKIP_MONITOR,
    Flags::SKIP_SLOWLOG,
];

const GATEWAY: &[Command] = &[
    Command::new("gateway|as", -4, Engine)
        .about("connection", "7.4.0", "O(1)")
        .flags(FOR_GATEWAY)
        .categories(&[Category::Connection])
        .says("db origin [username [password]]", "Sets the client identity for the gateway's next requests."),
    Command::new("gateway|backup", 3, Engine)
        .about("connection", "7.4.0", "O(1)")
        .flags(FOR_GATEWAY)
        .categories(&[Category::Connection])
        .says("what", "Checks whether the gateway's client may perform a backup operation."),
    Command::new("gateway|config", -4, Engine)
        .about("connection", "7.4.0", "O(n) in the settings named")
        .flags(FOR_GATEWAY)
        .categories(&[Category::Connection])
        .says(
            "(GET pattern [pattern...] | SET name value [name value...])",
            "Reads and changes settings on behalf of the user who started the server.",
        ),
    Command::new("gateway|full", 3, Engine)
        .about("connection", "7.4.0", "O(1)")
        .flags(FOR_GATEWAY)
        .categories(&[Category::Connection])
        .says("namespace", "Reports whether writes to a namespace are refused for lack of memory."),
    Command::new("gateway|help", 2, Engine)
        .about("connection", "7.4.0", "O(1)")
        .flags(&[Flags::LOADING, Flags::STALE])
        .categories(&[Category::Connection])
        .says("", "Lists the subcommands."),
    Command::new("gateway|metrics", -2, Engine)
        .about("connection", "7.4.0", "O(n) in the commands that were called")
        .flags(FOR_GATEWAY)
        .categories(&[Category::Connection])
        .says("[OPENMETRICS]", "Returns all metrics in the Prometheus text format."),
    Command::new("gateway|open", 3, Engine)
        .about("connection", "7.4.0", "O(1)")
        .flags(FOR_GATEWAY)
        .categories(&[Category::Connection])
        .says("secret", "Authenticates the connection as this server's gateway."),
    Command::new("gateway|replicaset", 2, Engine)
        .about("connection", "7.4.0", "O(n) in the members")
        .flags(FOR_GATEWAY)
        .categories(&[Category::Connection])
        .says("", "Returns the status of the replica set, if there is one."),
    Command::new("gateway|reserve", 2, Engine)
        .about("connection", "7.4.0", "O(1)")
        .flags(FOR_GATEWAY)
        .categories(&[Category::Connection])
        .says("", "Charges the connection to the share of the gateway's client."),
    Command::new("gateway|sql", -3, Engine)
        .about("connection", "7.4.0", "O(n) in the users")
        .flags(FOR_GATEWAY)
        .categories(&[Category::Connection])
        .says("action [argument...]", "Serves logins, auditing and metrics to the SQL process."),
    Command::new("gateway|state", 2, Engine)
        .about("connection", "7.4.0", "O(1)")
        .flags(FOR_GATEWAY)
        .categories(&[Category::Connection])
        .says("", "Reports whether the server is ready, and the reason if it is not."),
    Command::new("gateway|tls", 3, Engine)
        .about("connection", "7.4.0", "O(1)")
        .flags(FOR_GATEWAY)
        .categories(&[Category::Connection])
        .says("reading", "Returns the TLS settings if certificates were reloaded since the given version."),
    Command::new("gateway|tokenkey", 2, Engine)
        .about("connection", "7.4.0", "O(1)")
        .flags(FOR_GATEWAY)
        .categories(&[Category::Connection])
        .says("", "Returns this process's key for etcd authentication tokens."),
    Command::new("gateway|trace", 3, Engine)
        .about("connection", "7.4.0", "O(1)")
        .flags(FOR_GATEWAY)
        .categories(&[Category::Connection])
        .says("traceparent", "Enables tracing for the requests that follow."),
    Command::new("gateway|traces", 2, Engine)
        .about("connection", "7.4.0", "O(n) in the traces")
        .flags(FOR_GATEWAY)
        .categories(&[Category::Connection])
        .says("", "Returns and clears the collected traces."),
];

const CLIENT: &[Command] = &[
    Command::new("client|caching", 3, Engine)
        .about("connection", "6.0.0", "O(1)")
        .flags(&[Flags::NOSCRIPT, Flags::LOADING, Flags::STALE])
        .categories(&[Category::Connection])
        .says("(YES | NO)", "Opts the next command in to or out of key tracking."),
    Command::new("client|getname", 2, Engine)
        .about("connection", "2.6.9", "O(1)")
        .flags(&[Flags::NOSCRIPT, Flags::LOADING, Flags::STALE])
        .categories(&[Category::Connection])
        .says("", "Returns the name of this connection."),
    Command::new("client|getredir", 2, Engine)
        .about("connection", "6.0.0", "O(1)")
        .flags(&[Flags::NOSCRIPT, Flags::LOADING, Flags::STALE])
        .categories(&[Category::Connection])
        .says("", "Returns the ID of the client that receives this connection's invalidations."),
    Command::new("client|help", 2, Engine)
        .about("connection", "5.0.0", "O(1)")
        .flags(&[Flags::LOADING, Flags::STALE])
        .categories(&[Category::Connection])
        .says("", "Lists the subcommands."),
    Command::new("client|id", 2, Engine)
        .about("connection", "5.0.0", "O(1)")
        .flags(&[Flags::NOSCRIPT, Flags::LOADING, Flags::STALE])
        .categories(&[Category::Connection])
        .says("", "Returns the ID of this connection."),
    Command::new("client|info", 2, Engine)
        .about("connection", "6.2.0", "O(1)")
        .flags(&[Flags::NOSCRIPT, Flags::LOADING, Flags::STALE])
        .categories(&[Category::Connection])
        .tips(&["nondeterministic_output"])
        .says("", "Describes this connection."),
    Command::new("client|kill", -3, Engine)
        .about("connection", "2.4.0", "O(n) in the connections")
        .flags(&[Flags::ADMIN, Flags::NOSCRIPT, Flags::LOADING, Flags::STALE])
        .categories(&[Category::Connection])
        .says(
            "(ip:port | ([ID client-id] | [TYPE (NORMAL | MASTER | SLAVE | REPLICA | PUBSUB)] | [USER username] | \
             [ADDR ip:port] | [LADDR ip:port] | [SKIPME (YES | NO)] | [MAXAGE maxage])...)",
            "Closes the connections that match a filter.",
        ),
    Command::new("client|list", -2, Engine)
        .about("connection", "2.4.0", "O(n) in the connections")
        .flags(&[Flags::ADMIN, Flags::NOSCRIPT, Flags::LOADING, Flags::STALE])
        .categories(&[Category::Connection])
        .tips(&["nondeterministic_output"])
        .says("[TYPE (NORMAL | MASTER | REPLICA | PUBSUB)] [ID client-id...]", "Describes all connections, one per line."),
    Command::new("client|maint_notifications", -3, Engine)
        .about("connection", "8.2.0", "O(1)")
        .flags(&[Flags::NOSCRIPT, Flags::LOADING, Flags::STALE])
        .categories(&[Category::Connection])
        .says("(ON | OFF) [parameter value]...", "Accepted for compatibility; no maintenance notifications are sent."),
    Command::new("client|no-evict", 3, Engine)
        .about("connection", "7.0.0", "O(1)")
        .flags(&[Flags::ADMIN, Flags::NOSCRIPT, Flags::LOADING, Flags::STALE])
        .categories(&[Category::Connection])
        .says("(ON | OFF)", "Controls whether this connection is exempt from client eviction."),
    Command::new("client|no-touch", 3, Engine)
        .about("connection", "7.2.0", "O(1)")
        .flags(&[Flags::NOSCRIPT, Flags::LOADING, Flags::STALE])
        .categories(&[Category::Connection])
        .says("(ON | OFF)", "Controls whether this connection's commands update LRU and LFU data."),
    Command::new("client|pause", -3, Engine)
        .about("connection", "3.0.0", "O(1)")
        .flags(&[Flags::ADMIN, Flags::NOSCRIPT, Flags::LOADING, Flags::STALE])
        .categories(&[Category::Connection])
        .says("timeout [WRITE | ALL]", "Delays all commands, or only writes, for a number of milliseconds."),
    Command::new("client|reply", 3, Engine)
        .about("connection", "3.2.0", "O(1)")
        .flags(&[Flags::NOSCRIPT, Flags::LOADING, Flags::STALE])
        .categories(&[Category::Connection])
        .says("(ON | OFF | SKIP)", "Turns replies on or off for this connection."),
    Command::new("client|setinfo", 4, Engine)
        .about("connection", "7.2.0", "O(1)")
        .flags(&[Flags::NOSCRIPT, Flags::LOADING, Flags::STALE])
        .categories(&[Category::Connection])
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
        .says("(LIB-NAME libname | LIB-VER libver)", "Records the client library's name or version."),
    Command::new("client|setname", 3, Engine)
        .about("connection", "2.6.9", "O(1)")
        .flags(&[Flags::NOSCRIPT, Flags::LOADING, Flags::STALE])
        .categories(&[Category::Connection])
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
        .says("connection-name", "Names this connection."),
    Command::new("client|tracking", -3, Engine)
        .about("connection", "6.0.0", "O(1), and O(n) in the prefixes")
        .flags(&[Flags::NOSCRIPT, Flags::LOADING, Flags::STALE])
        .categories(&[Category::Connection])
        .says(
            "(ON | OFF) [REDIRECT client-id] [PREFIX prefix]... [BCAST] [OPTIN] [OPTOUT] [NOLOOP]",
            "Turns invalidation messages for client-side caching on or off.",
        ),
    Command::new("client|trackinginfo", 2, Engine)
        .about("connection", "6.2.0", "O(1)")
        .flags(&[Flags::NOSCRIPT, Flags::LOADING, Flags::STALE])
        .categories(&[Category::Connection])
        .says("", "Returns this connection's tracking settings."),
    Command::new("client|unblock", -3, Engine)
        .about("connection", "5.0.0", "O(1)")
        .flags(&[Flags::ADMIN, Flags::NOSCRIPT, Flags::LOADING, Flags::STALE])
        .categories(&[Category::Connection])
        .says("client-id [TIMEOUT | ERROR]", "Wakes a client that is waiting in a blocking command."),
    Command::new("client|unpause", 2, Engine)
        .about("connection", "6.2.0", "O(n) in the waiting connections")
        .flags(&[Flags::ADMIN, Flags::NOSCRIPT, Flags::LOADING, Flags::STALE])
        .categories(&[Category::Connection])
        .says("", "Ends a CLIENT PAUSE early."),
];
