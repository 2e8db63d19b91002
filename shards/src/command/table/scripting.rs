//! Command table: scripts and functions.

use crate::command::spec::Handler::{Container, Engine};
use crate::command::spec::{Category, Command, Flags, KeyAccess};

/// The flags of commands that run a script, whose effects are not known in advance.
const RUN_FLAGS: &[Flags] = &[Flags::NOSCRIPT, Flags::SKIP_MONITOR, Flags::MAY_REPLICATE, Flags::NO_MANDATORY_KEYS, Flags::STALE];
const RUN_RO_FLAGS: &[Flags] = &[Flags::NOSCRIPT, Flags::SKIP_MONITOR, Flags::NO_MANDATORY_KEYS, Flags::STALE, Flags::READONLY];
const MANAGE_FLAGS: &[Flags] = &[Flags::NOSCRIPT];
const RW: &[KeyAccess] = &[KeyAccess::RW, KeyAccess::Access, KeyAccess::Update];
const RO: &[KeyAccess] = &[KeyAccess::RO, KeyAccess::Access];

/// In alphabetical order.
pub(super) const COMMANDS: &[Command] = &[
    Command::new("eval", -3, Engine)
        .about("scripting", "2.6.0", "Depends on the script")
        .flags(RUN_FLAGS)
        .categories(&[Category::Scripting])
        .counted(2, RW)
        .says("script numkeys:integer [key...] [arg...]", "Runs a Lua script atomically."),
    Command::new("eval_ro", -3, Engine)
        .about("scripting", "7.0.0", "Depends on the script")
        .flags(RUN_RO_FLAGS)
        .categories(&[Category::Scripting])
        .counted(2, RO)
        .says("script numkeys:integer [key...] [arg...]", "Runs a read-only Lua script."),
    Command::new("evalsha", -3, Engine)
        .about("scripting", "2.6.0", "Depends on the script")
        .flags(RUN_FLAGS)
        .categories(&[Category::Scripting])
        .counted(2, RW)
        .says("sha1 numkeys:integer [key...] [arg...]", "Runs a cached Lua script, identified by its SHA-1."),
    Command::new("evalsha_ro", -3, Engine)
        .about("scripting", "7.0.0", "Depends on the script")
        .flags(RUN_RO_FLAGS)
        .categories(&[Category::Scripting])
        .counted(2, RO)
        .says("sha1 numkeys:integer [key...] [arg...]", "Runs a cached read-only Lua script, identified by its SHA-1."),
    Command::new("fcall", -3, Engine)
        .about("scripting", "7.0.0", "Depends on the function")
        .flags(RUN_FLAGS)
        .categories(&[Category::Scripting])
        .counted(2, RW)
        .says("function numkeys:integer [key...] [arg...]", "Calls a library function atomically."),
    Command::new("fcall_ro", -3, Engine)
        .about("scripting", "7.0.0", "Depends on the function")
        .flags(RUN_RO_FLAGS)
        .categories(&[Category::Scripting])
        .counted(2, RO)
        .says("function numkeys:integer [key...] [arg...]", "Calls a read-only library function."),
    Command::new("function", -2, Container)
        .about("scripting", "7.0.0", "Depends on the subcommand")
        .subcommands(FUNCTION)
        .says("", "Manages function libraries."),
    Command::new("script", -2, Container)
        .about("scripting", "2.6.0", "Depends on the subcommand")
        .subcommands(SCRIPT)
        .says("", "Manages cached and running scripts."),
];

const FUNCTION: &[Command] = &[
    Command::new("function|delete", 3, Engine)
        .about("scripting", "7.0.0", "O(n) in the functions of the library")
        .flags(&[Flags::NOSCRIPT, Flags::WRITE])
        .categories(&[Category::Scripting])
        .tips(&["request_policy:all_shards", "response_policy:all_succeeded"])
        .says("library-name", "Removes a library and its functions."),
    Command::new("function|dump", 2, Engine)
        .about("scripting", "7.0.0", "O(n) in the bytes of all libraries")
        .flags(MANAGE_FLAGS)
        .categories(&[Category::Scripting])
        .says("", "Serializes all libraries for FUNCTION RESTORE."),
    Command::new("function|flush", -2, Engine)
        .about("scripting", "7.0.0", "O(n) in the functions")
        .flags(&[Flags::NOSCRIPT, Flags::WRITE])
        .categories(&[Category::Scripting])
        .tips(&["request_policy:all_shards", "response_policy:all_succeeded"])
        .says("[ASYNC | SYNC]", "Removes all libraries."),
    Command::new("function|help", 2, Engine)
        .about("scripting", "7.0.0", "O(1)")
        .flags(&[Flags::LOADING, Flags::STALE])
        .categories(&[Category::Scripting])
        .says("", "Lists the subcommands."),
    Command::new("function|kill", 2, Engine)
        .about("scripting", "7.0.0", "O(1)")
        .flags(&[Flags::NOSCRIPT, Flags::ALLOW_BUSY])
        .categories(&[Category::Scripting])
        .tips(&["request_policy:all_shards", "response_policy:one_succeeded"])
        .says("", "Aborts a long-running function that has not written anything."),
    Command::new("function|list", -2, Engine)
        .about("scripting", "7.0.0", "O(n) in the functions")
        .flags(MANAGE_FLAGS)
        .categories(&[Category::Scripting])
        .tips(&["nondeterministic_output_order"])
        .says("[LIBRARYNAME library-name-pattern] [WITHCODE]", "Shows libraries and their functions."),
    Command::new("function|load", -3, Engine)
        .about("scripting", "7.0.0", "O(n) in the bytes of the library")
        .flags(&[Flags::NOSCRIPT, Flags::WRITE, Flags::DENYOOM])
        .categories(&[Category::Scripting])
        .tips(&["request_policy:all_shards", "response_policy:all_succeeded"])
        .says("[REPLACE] function-code", "Compiles a library and registers its functions."),
    Command::new("function|restore", -3, Engine)
        .about("scripting", "7.0.0", "O(n) in the bytes of the libraries")
        .flags(&[Flags::NOSCRIPT, Flags::WRITE, Flags::DENYOOM])
        .categories(&[Category::Scripting])
        .tips(&["request_policy:all_shards", "response_policy:all_succeeded"])
        .says("serialized-value [FLUSH | APPEND | REPLACE]", "Loads libraries from a FUNCTION DUMP payload."),
    Command::new("function|stats", 2, Engine)
        .about("scripting", "7.0.0", "O(n) in the libraries")
        .flags(&[Flags::NOSCRIPT, Flags::ALLOW_BUSY])
        .categories(&[Category::Scripting])
        .tips(&["nondeterministic_output", "request_policy:all_shards", "response_policy:special"])
        .says("", "Counts libraries and functions."),
];

const SCRIPT: &[Command] = &[
    Command::new("script|debug", 3, Engine)
        .about("scripting", "3.2.0", "O(1)")
        .flags(MANAGE_FLAGS)
        .categories(&[Category::Scripting])
        .says("(YES | SYNC | NO)", "Accepts only NO: the script debugger is not supported."),
    Command::new("script|exists", -3, Engine)
        .about("scripting", "2.6.0", "O(n) in the scripts requested")
        .flags(MANAGE_FLAGS)
        .categories(&[Category::Scripting])
        .tips(&["request_policy:all_shards", "response_policy:agg_logical_and"])
        .says("sha1...", "Checks which of the given SHA-1 digests are in the script cache."),
    Command::new("script|flush", -2, Engine)
        .about("scripting", "2.6.0", "O(n) in the cached scripts")
        .flags(MANAGE_FLAGS)
        .categories(&[Category::Scripting])
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
        .says("[ASYNC | SYNC]", "Empties the script cache."),
    Command::new("script|help", 2, Engine)
        .about("scripting", "5.0.0", "O(1)")
        .flags(&[Flags::LOADING, Flags::STALE])
        .categories(&[Category::Scripting])
        .says("", "Lists the subcommands."),
    Command::new("script|kill", 2, Engine)
        .about("scripting", "2.6.0", "O(1)")
        .flags(&[Flags::NOSCRIPT, Flags::ALLOW_BUSY])
        .categories(&[Category::Scripting])
        .tips(&["request_policy:all_shards", "response_policy:one_succeeded"])
        .says("", "Aborts a long-running script that has not written anything."),
    Command::new("script|load", 3, Engine)
        .about("scripting", "2.6.0", "O(n) in the length of the script")
        .flags(&[Flags::NOSCRIPT, Flags::STALE])
        .categories(&[Category::Scripting])
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
        .says("script", "Compiles and caches a script, and returns its SHA-1."),
];
