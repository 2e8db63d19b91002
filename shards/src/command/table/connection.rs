//! Command table: connection management.

use super::arguments::{has_option, is_keyword, is_secret_setting};
use super::presets::{
    ADMIN_ANY_STATE, NONDETERMINISTIC, NOSCRIPT_ANY_STATE, ON_ALL_NODES, ON_ALL_SHARDS,
};
use super::row::{Group, Row};
use crate::acl::Reach;
use crate::command::properties::{Action, Attribute};
use crate::command::spec::Handler::Engine;
use crate::command::spec::{Category, Flags};

pub(super) const GROUP: Group = Group {
    name: "connection",
    categories: &[Category::Connection],
    rows: COMMANDS,
};

/// In alphabetical order.
const COMMANDS: &[Row] = &[
    Row::new("auth", -2, Engine)
        .about("1.0.0", "O(1)")
        .flags(&[
            Flags::NOSCRIPT,
            Flags::LOADING,
            Flags::STALE,
            Flags::FAST,
            Flags::NO_AUTH,
            Flags::ALLOW_BUSY,
        ])
        .is_secret(|_, index| index > 0)
        .docs("[username] password", "Logs in with a password or token."),
    Row::container("client", "2.4.0", CLIENT)
        .attributes(&[Attribute::PauseExempt, Attribute::KeepsCachingChoice])
        .docs("", "Inspects and manages client connections."),
    Row::new("echo", 2, Engine)
        .about("1.0.0", "O(1)")
        .flags(&[Flags::LOADING, Flags::STALE, Flags::FAST])
        .attributes(&[Attribute::Pipelined, Attribute::Immediate])
        .docs("message", "Returns its argument."),
    Row::container("gateway", "7.4.0", GATEWAY)
        .attributes(&[Attribute::Pipelined, Attribute::Gateway])
        .docs(
            "",
            "Internal commands, reserved for this server's HTTP and gRPC gateway.",
        ),
    Row::new("hello", -1, Engine)
        .about("6.0.0", "O(1)")
        .flags(&[
            Flags::NOSCRIPT,
            Flags::LOADING,
            Flags::STALE,
            Flags::FAST,
            Flags::NO_AUTH,
            Flags::ALLOW_BUSY,
        ])
        // The two arguments after `AUTH`.
        .is_secret(|args, index| {
            (1..=2).any(|back| index >= 2 + back && is_keyword(args, index - back, "auth"))
        })
        .docs(
            "[protover [AUTH username password] [SETNAME clientname]]",
            "Selects the protocol version, optionally authenticates, and returns server details.",
        ),
    Row::new("ping", -1, Engine)
        .about("1.0.0", "O(1)")
        .flags(&[Flags::FAST])
        .tips(ON_ALL_SHARDS)
        .attributes(&[
            Attribute::Pipelined,
            Attribute::ForSubscribers,
            Attribute::Immediate,
        ])
        .action(Action::Ping)
        .docs("[message]", "Checks that the server responds."),
    Row::new("quit", -1, Engine)
        .about("1.0.0", "O(1)")
        .flags(&[
            Flags::NOSCRIPT,
            Flags::LOADING,
            Flags::STALE,
            Flags::FAST,
            Flags::NO_AUTH,
            Flags::ALLOW_BUSY,
        ])
        .attributes(&[Attribute::ForSubscribers, Attribute::NeverQueued])
        .docs("", "Closes the connection after the reply."),
    Row::new("reset", 1, Engine)
        .about("6.2.0", "O(1)")
        .flags(&[
            Flags::NOSCRIPT,
            Flags::LOADING,
            Flags::STALE,
            Flags::FAST,
            Flags::NO_AUTH,
            Flags::ALLOW_BUSY,
        ])
        .attributes(&[Attribute::ForSubscribers, Attribute::NeverQueued])
        .docs("", "Restores the connection to its initial state."),
    Row::new("select", 2, Engine)
        .about("1.0.0", "O(1)")
        .flags(&[Flags::LOADING, Flags::STALE, Flags::FAST])
        .attributes(&[Attribute::Pipelined])
        .action(Action::Select)
        .databases(|_, _| vec![Reach::Named(1)])
        .docs("index", "Switches to another database or namespace."),
];

/// Gateway subcommands are allowed before authentication, because the gateway sends them. Some
/// contain secrets.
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

const GATEWAY: &[Row] = &[
    Row::new("gateway|access", -3, Engine)
        .about("7.4.0", "O(n) in the users")
        .flags(FOR_GATEWAY)
        .attributes(&[Attribute::NeedsLeader])
        .is_secret(|_, index| index > 2)
        .docs(
            "(GET | DIFFERS member [name...] | SET name definition [name definition...])",
            "Applies the edits of a member's configured users, password and namespaces.",
        ),
    Row::new("gateway|as", -4, Engine)
        .about("7.4.0", "O(1)")
        .flags(FOR_GATEWAY)
        .action(Action::GatewayIdentity)
        .is_secret(|_, index| index > 4)
        .docs(
            "db origin [username [password]]",
            "Sets the client identity for the gateway's next requests.",
        ),
    Row::new("gateway|backup", 3, Engine)
        .about("7.4.0", "O(1)")
        .flags(FOR_GATEWAY)
        .docs(
            "what",
            "Checks whether the gateway's client may perform a backup operation.",
        ),
    Row::new("gateway|config", -4, Engine)
        .about("7.4.0", "O(n) in the settings named")
        .flags(FOR_GATEWAY)
        .attributes(&[Attribute::NeedsLeader, Attribute::Audited])
        .action(Action::GatewayConfig)
        .is_secret(|args, index| is_secret_setting(args, 3, index))
        .docs(
            "(GET pattern [pattern...] | SET name value [name value...] | RENEW name path)",
            "Reads and changes settings on behalf of the user who started the server.",
        ),
    Row::new("gateway|full", 3, Engine)
        .about("7.4.0", "O(1)")
        .flags(FOR_GATEWAY)
        .docs(
            "namespace",
            "Reports whether writes to a namespace are refused for lack of memory.",
        ),
    Row::help("gateway|help", "7.4.0"),
    Row::new("gateway|metrics", -2, Engine)
        .about("7.4.0", "O(n) in the commands that were called")
        .flags(FOR_GATEWAY)
        .docs(
            "[OPENMETRICS]",
            "Returns all metrics in the Prometheus text format.",
        ),
    Row::new("gateway|nopass", 3, Engine)
        .about("7.4.0", "O(1)")
        .flags(FOR_GATEWAY)
        .docs("user", "Reports whether a user logs in without a password."),
    Row::new("gateway|open", 3, Engine)
        .about("7.4.0", "O(1)")
        .flags(FOR_GATEWAY)
        .action(Action::GatewayLogin)
        .is_secret(|_, index| index > 1)
        .docs(
            "secret",
            "Authenticates the connection as this server's gateway.",
        ),
    Row::new("gateway|replicaset", 2, Engine)
        .about("7.4.0", "O(n) in the members")
        .flags(FOR_GATEWAY)
        .docs(
            "",
            "Returns the status of the replica set, if there is one.",
        ),
    Row::new("gateway|reserve", 2, Engine)
        .about("7.4.0", "O(1)")
        .flags(FOR_GATEWAY)
        .docs(
            "",
            "Charges the connection to the share of the gateway's client.",
        ),
    Row::new("gateway|sql", -3, Engine)
        .about("7.4.0", "O(n) in the users")
        .flags(FOR_GATEWAY)
        .is_secret(|args, index| index > 3 && is_keyword(args, 2, "revoked"))
        .docs(
            "action [argument...]",
            "Serves logins, auditing and metrics to the SQL process.",
        ),
    Row::new("gateway|state", 2, Engine)
        .about("7.4.0", "O(1)")
        .flags(FOR_GATEWAY)
        .docs(
            "",
            "Reports whether the server is ready, and the reason if it is not.",
        ),
    Row::new("gateway|stores", 3, Engine)
        .about("7.4.0", "O(1)")
        .flags(&[
            Flags::NOSCRIPT,
            Flags::NO_AUTH,
            Flags::NO_MULTI,
            Flags::SKIP_MONITOR,
            Flags::SKIP_SLOWLOG,
        ])
        .attributes(&[Attribute::ChangesDefinitions])
        .docs(
            "count",
            "Records the number of state machine stores that a namespace has claimed.",
        ),
    Row::new("gateway|tls", 3, Engine)
        .about("7.4.0", "O(1)")
        .flags(FOR_GATEWAY)
        .docs(
            "reading",
            "Returns the TLS settings if certificates were reloaded since the given version.",
        ),
    Row::new("gateway|tokenkey", 2, Engine)
        .about("7.4.0", "O(1)")
        .flags(FOR_GATEWAY)
        .docs(
            "",
            "Returns this process's key for etcd authentication tokens.",
        ),
    Row::new("gateway|trace", 3, Engine)
        .about("7.4.0", "O(1)")
        .flags(FOR_GATEWAY)
        .docs(
            "traceparent",
            "Enables tracing for the requests that follow.",
        ),
    Row::new("gateway|traces", 2, Engine)
        .about("7.4.0", "O(n) in the traces")
        .flags(FOR_GATEWAY)
        .docs("", "Returns and clears the collected traces."),
];

/// The syntax of one filter of `CLIENT LIST` and `CLIENT KILL`.
macro_rules! client_filter {
    () => {
        "[TYPE (NORMAL | MASTER | PRIMARY | SLAVE | REPLICA | PUBSUB)] | [ID client-id...] | \
         [USER username] | [ADDR ip:port] | [LADDR ip:port] | [SKIPME (YES | NO)] | [MAXAGE \
         maxage] | [NAME name] | [IDLE seconds] | [FLAGS flags] | [LIB-NAME name] | [LIB-VER \
         version] | [DB index] | [CAPA capabilities] | [IP address] | [NOT-TYPE type] | [NOT-ID \
         client-id...] | [NOT-USER username] | [NOT-ADDR ip:port] | [NOT-LADDR ip:port] | \
         [NOT-NAME name] | [NOT-FLAGS flags] | [NOT-LIB-NAME name] | [NOT-LIB-VER version] | \
         [NOT-DB index] | [NOT-CAPA capabilities] | [NOT-IP address]"
    };
}

const CLIENT: &[Row] = &[
    Row::new("client|caching", 3, Engine)
        .about("6.0.0", "O(1)")
        .flags(NOSCRIPT_ANY_STATE)
        .attributes(&[Attribute::Pipelined])
        .docs(
            "(YES | NO)",
            "Opts the next command in to or out of key tracking.",
        ),
    Row::new("client|capa", -3, Engine)
        .about("7.4.0", "O(1)")
        .flags(NOSCRIPT_ANY_STATE)
        .docs("capability...", "Announces what this client understands."),
    Row::new("client|getname", 2, Engine)
        .about("2.6.9", "O(1)")
        .flags(NOSCRIPT_ANY_STATE)
        .docs("", "Returns the name of this connection."),
    Row::new("client|getredir", 2, Engine)
        .about("6.0.0", "O(1)")
        .flags(NOSCRIPT_ANY_STATE)
        .docs(
            "",
            "Returns the ID of the client that receives this connection's invalidations.",
        ),
    Row::help("client|help", "5.0.0"),
    Row::new("client|id", 2, Engine)
        .about("5.0.0", "O(1)")
        .flags(NOSCRIPT_ANY_STATE)
        .docs("", "Returns the ID of this connection."),
    Row::new("client|info", 2, Engine)
        .about("6.2.0", "O(1)")
        .flags(NOSCRIPT_ANY_STATE)
        .tips(NONDETERMINISTIC)
        .docs("", "Describes this connection."),
    Row::new("client|kill", -3, Engine)
        .about("2.4.0", "O(n) in the connections")
        .flags(ADMIN_ANY_STATE)
        .attributes(&[Attribute::Audited])
        .docs(
            concat!("(ip:port | (", client_filter!(), ")...)"),
            "Closes the connections that match a filter.",
        ),
    Row::new("client|list", -2, Engine)
        .about("2.4.0", "O(n) in the connections")
        .flags(ADMIN_ANY_STATE)
        .tips(NONDETERMINISTIC)
        .docs(
            concat!("[", client_filter!(), "]..."),
            "Describes the connections that match a filter, one per line.",
        ),
    Row::new("client|maint_notifications", -3, Engine)
        .about("8.2.0", "O(1)")
        .flags(NOSCRIPT_ANY_STATE)
        .docs(
            "(ON | OFF) [parameter value]...",
            "Accepted for compatibility; no maintenance notifications are sent.",
        ),
    Row::new("client|no-evict", 3, Engine)
        .about("7.0.0", "O(1)")
        .flags(ADMIN_ANY_STATE)
        .docs(
            "(ON | OFF)",
            "Controls whether this connection is exempt from client eviction.",
        ),
    Row::new("client|no-touch", 3, Engine)
        .about("7.2.0", "O(1)")
        .flags(NOSCRIPT_ANY_STATE)
        .docs(
            "(ON | OFF)",
            "Controls whether this connection's commands update LRU and LFU data.",
        ),
    Row::new("client|pause", -3, Engine)
        .about("3.0.0", "O(1)")
        .flags(ADMIN_ANY_STATE)
        .attributes(&[Attribute::Audited])
        .action(Action::Pause)
        .docs(
            "timeout [WRITE | ALL]",
            "Delays all commands, or only writes, for a number of milliseconds.",
        ),
    Row::new("client|reply", 3, Engine)
        .about("3.2.0", "O(1)")
        .flags(NOSCRIPT_ANY_STATE)
        .attributes(&[Attribute::Pipelined])
        .docs(
            "(ON | OFF | SKIP)",
            "Turns replies on or off for this connection.",
        ),
    Row::new("client|restore-expiry", 3, Engine)
        .about("7.4.0", "O(1)")
        .flags(ADMIN_ANY_STATE)
        .docs(
            "(ON | OFF)",
            "Controls whether closing this connection restores the expiry times that an import has \
             suspended.",
        ),
    Row::new("client|setinfo", 4, Engine)
        .about("7.2.0", "O(1)")
        .flags(NOSCRIPT_ANY_STATE)
        .tips(ON_ALL_NODES)
        .docs(
            "(LIB-NAME libname | LIB-VER libver)",
            "Records the client library's name or version.",
        ),
    Row::new("client|setname", 3, Engine)
        .about("2.6.9", "O(1)")
        .flags(NOSCRIPT_ANY_STATE)
        .tips(ON_ALL_NODES)
        .docs("connection-name", "Names this connection."),
    Row::new("client|tracking", -3, Engine)
        .about("6.0.0", "O(1), and O(n) in the prefixes")
        .flags(NOSCRIPT_ANY_STATE)
        // `BCAST` exposes the names of modified keys in every database.
        .databases(|args, _| Vec::from_iter(has_option(args, 3, &["bcast"]).then_some(Reach::All)))
        .docs(
            "(ON | OFF) [REDIRECT client-id] [PREFIX prefix]... [BCAST] [OPTIN] [OPTOUT] [NOLOOP]",
            "Turns invalidation messages for client-side caching on or off.",
        ),
    Row::new("client|trackinginfo", 2, Engine)
        .about("6.2.0", "O(1)")
        .flags(NOSCRIPT_ANY_STATE)
        .docs("", "Returns this connection's tracking settings."),
    Row::new("client|unblock", -3, Engine)
        .about("5.0.0", "O(1)")
        .flags(ADMIN_ANY_STATE)
        .docs(
            "client-id [TIMEOUT | ERROR]",
            "Wakes a client that is waiting in a blocking command.",
        ),
    Row::new("client|unpause", 2, Engine)
        .about("6.2.0", "O(n) in the waiting connections")
        .flags(ADMIN_ANY_STATE)
        .attributes(&[Attribute::Audited])
        .docs("", "Ends a CLIENT PAUSE early."),
];
