//! The `HELP` subcommand of container commands, which lists each subcommand with its arguments and
//! summary.
//!
//! Argument lines match Redis, because client test suites look for them. Summaries come from the
//! command table, as does the syntax of subcommands that Redis does not have.

use super::spec::{Command, Handler};
use super::table::COMMANDS_BY_NUMBER;
use wire::Reply;

/// Argument syntax as Redis prints it after the subcommand's name, by full name. A newline starts
/// another reply line.
const ARGUMENTS: &[(&str, &str)] = &[
    ("acl|cat", "[<category>]"),
    ("acl|deluser", "<username> [<username> ...]"),
    ("acl|dryrun", "<username> <command> [<arg> ...]"),
    ("acl|genpass", "[<bits>]"),
    ("acl|getuser", "<username>"),
    ("acl|log", "[<count> | RESET]"),
    ("acl|setuser", "<username> <attribute> [<attribute> ...]"),
    ("client|caching", "(YES|NO)"),
    (
        "client|kill",
        "<ip:port>\nKILL <option> <value> [<option> <value> [...]]",
    ),
    ("client|list", "[options ...]"),
    ("client|no-evict", "(ON|OFF)"),
    ("client|no-touch", "(ON|OFF)"),
    ("client|pause", "<timeout> [WRITE|ALL]"),
    ("client|reply", "(ON|OFF|SKIP)"),
    ("client|setinfo", "<option> <value>"),
    ("client|setname", "<name>"),
    (
        "client|tracking",
        "(ON|OFF) [REDIRECT <id>] [BCAST] [PREFIX <prefix> [...]]\n         [OPTIN] [OPTOUT] \
         [NOLOOP]",
    ),
    ("client|unblock", "<clientid> [TIMEOUT|ERROR]"),
    ("command|docs", "[<command-name> ...]"),
    ("command|getkeys", "<full-command>"),
    ("command|getkeysandflags", "<full-command>"),
    ("command|info", "[<command-name> ...]"),
    ("command|list", ""),
    ("config|get", "<pattern>"),
    ("config|set", "<directive> <value>"),
    ("function|delete", "<LIBRARY NAME>"),
    ("function|flush", "[ASYNC|SYNC]"),
    ("function|list", "[LIBRARYNAME PATTERN] [WITHCODE]"),
    ("function|load", "[REPLACE] <FUNCTION CODE>"),
    ("function|restore", "<PAYLOAD> [FLUSH|APPEND|REPLACE]"),
    ("latency|graph", "<event>"),
    ("latency|histogram", "[COMMAND ...]"),
    ("latency|history", "<event>"),
    ("latency|reset", "[<event> ...]"),
    ("memory|usage", "<key> [SAMPLES <count>]"),
    ("module|load", "<path> [<arg> ...]"),
    (
        "module|loadex",
        "<path> [[CONFIG NAME VALUE] [CONFIG NAME VALUE]] [ARGS ...]",
    ),
    ("module|unload", "<name>"),
    ("object|encoding", "<key>"),
    ("object|freq", "<key>"),
    ("object|idletime", "<key>"),
    ("object|refcount", "<key>"),
    ("pubsub|channels", "[<pattern>]"),
    ("pubsub|numsub", "[<channel> ...]"),
    ("pubsub|shardchannels", "[<pattern>]"),
    ("pubsub|shardnumsub", "[<shardchannel> ...]"),
    ("script|debug", "(YES|SYNC|NO)"),
    ("script|exists", "<sha1> [<sha1> ...]"),
    ("script|flush", "[ASYNC|SYNC]"),
    ("script|load", "<script>"),
    ("slowlog|get", "[<count>]"),
    ("xgroup|create", "<key> <groupname> <id|$> [option]"),
    ("xgroup|createconsumer", "<key> <groupname> <consumer>"),
    ("xgroup|delconsumer", "<key> <groupname> <consumer>"),
    ("xgroup|destroy", "<key> <groupname>"),
    (
        "xgroup|setid",
        "<key> <groupname> <id|$> [ENTRIESREAD entries_read]",
    ),
    ("xinfo|consumers", "<key> <groupname>"),
    ("xinfo|groups", "<key>"),
    // Redis also omits the closing bracket.
    ("xinfo|stream", "<key> [FULL [COUNT <count>]"),
];

/// Replies to `HELP` for the container command with this number.
pub fn help(container: u16, reply: &mut Reply<'_>) {
    let container = COMMANDS_BY_NUMBER[usize::from(container)];
    let mut lines = vec![format!(
        "{} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
        container.name.to_ascii_uppercase()
    )];
    if !matches!(container.handler, Handler::Container) {
        lines.extend([
            "(no subcommand)".to_owned(),
            format!("    {}", container.summary),
        ]);
    }
    for subcommand in container
        .subcommands
        .iter()
        .filter(|subcommand| subcommand.name != "help")
    {
        let line = format!(
            "{} {}",
            subcommand.name.to_ascii_uppercase(),
            arguments_of(subcommand)
        );
        lines.extend(line.trim_end().split('\n').map(str::to_owned));
        lines.push(format!("    {}", subcommand.summary));
    }
    lines.extend(["HELP".to_owned(), "    Prints this help.".to_owned()]);
    reply.array(lines.len());
    lines.iter().for_each(|line| reply.status(line));
}

fn arguments_of(subcommand: &Command) -> &'static str {
    ARGUMENTS
        .iter()
        .find(|(name, _)| *name == subcommand.full_name)
        .map_or(subcommand.syntax, |(_, arguments)| arguments)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::find;
    use crate::command::table::find_full;
    use wire::Proto;

    /// The lines of a container's help.
    fn lines_of(name: &str) -> Vec<String> {
        let (number, _) = find(name.as_bytes()).unwrap();
        let mut out = Vec::new();
        help(number, &mut Reply::new(&mut out, Proto::Resp2));
        let text = String::from_utf8(out).unwrap();
        let mut lines = text.split_terminator("\r\n");
        let count: usize = lines
            .next()
            .and_then(|head| head.strip_prefix('*'))
            .unwrap()
            .parse()
            .unwrap();
        let lines: Vec<String> = lines
            .map(|line| line.strip_prefix('+').expect("a status").to_owned())
            .collect();
        assert_eq!(lines.len(), count);
        lines
    }

    #[test]
    fn argument_syntax_matches_redis() {
        for (name, line) in [
            ("function", "LOAD [REPLACE] <FUNCTION CODE>"),
            ("function", "RESTORE <PAYLOAD> [FLUSH|APPEND|REPLACE]"),
            ("object", "ENCODING <key>"),
            ("client", "KILL <ip:port>"),
            ("client", "KILL <option> <value> [<option> <value> [...]]"),
            ("xgroup", "CREATE <key> <groupname> <id|$> [option]"),
            ("command", "LIST"),
            ("acl", "WHOAMI"),
        ] {
            assert!(
                lines_of(name).iter().any(|text| text == line),
                "{name}: {line}"
            );
        }
    }

    #[test]
    fn argument_entries_name_existing_subcommands() {
        assert!(ARGUMENTS.is_sorted(), "entries must be sorted");
        for (name, _) in ARGUMENTS {
            assert!(find_full(name.as_bytes()).is_some(), "{name}");
        }
    }
}
