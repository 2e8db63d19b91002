//! The error texts on which programs act. This is the only code that may interpret their wording.
//!
//! Most callers need only an error's [`Code`]. Where several errors share a code, or a message has
//! data, [`ServerError`] writes and parses the whole text.
//!
//! Released clients read these texts, and our clients read those of released servers, so the tests
//! pin each of them. To reword one, keep parsing the old text.

mod code;
mod node;
mod pending;
mod redirect;
mod search;
#[cfg(test)]
mod tests;

pub use code::{Code, first_word, split};
pub use node::{EXPELLED, NodeError, ROLLED_BACK};
pub use pending::Pending;
pub use redirect::{Redirect, split_address};
pub use search::SearchError;

use std::fmt;

// Whole texts. The public constants in this file are for writers that need a static string, or
// that quote bytes which may not be UTF-8.

/// The text of [`ServerError::Syntax`].
pub const SYNTAX: &str = "ERR syntax error";
/// The text of [`ServerError::NotInteger`].
pub const NOT_INTEGER: &str = "ERR value is not an integer or out of range";
/// The text of [`ServerError::NotInt32`].
pub const NOT_INT32: &str =
    "ERR value is out of range, value must between -2147483648 and 2147483647";
/// The text of [`ServerError::DatabaseOutOfRange`].
pub const DB_OUT_OF_RANGE: &str = "ERR DB index is out of range";
/// The TTL of a `RESTORE` is negative.
pub const NEGATIVE_TTL: &str = "ERR Invalid TTL value, must be >= 0";
const DATABASE_DENIED: &str = "NOPERM No permissions to access database";
const LIBRARY_NOT_FOUND: &str = "ERR Library not found";
const NOT_REPLICA_SET: &str =
    "ERR this server is not part of a replica set; start it with --peer-listen";

// Beginnings of texts.

/// Begins [`ServerError::ExecAborted`].
pub const EXEC_ABORTED: &str = "EXECABORT Transaction discarded because of: ";
/// Begins [`ServerError::TooManyClients`].
pub const TOO_MANY_CLIENTS: &str = "ERR max number of clients reached";
/// Begins [`ServerError::ShareUsedUp`].
pub const SHARE_USED_UP: &str = "LIMIT share of ";
const PROTOCOL: &str = "ERR Protocol error";

// Parts of messages, which follow the code.

/// Begins the message of [`ServerError::UnknownCommand`].
pub const UNKNOWN_COMMAND: &str = "unknown command";
/// Begins the message of [`ServerError::InvalidAclRule`].
pub const INVALID_ACL_RULE: &str = "Error in ACL ";
/// Begins the message of [`ServerError::UnclosedAclSelector`].
pub const UNCLOSED_ACL_SELECTOR: &str = "Unmatched parenthesis";
/// Begins the message of [`ServerError::BatchFailed`].
pub const BATCH_FAILED: &str = "atomic batch failed";
/// Separates the user from the command in [`ServerError::CommandDenied`].
pub const COMMAND_DENIED: &str = " has no permissions to run the '";
const OLDEST_RETAINED: &str = "is the oldest retained revision";
const REVISIONS_LOST: &str =
    "is the first revision after a restore or recovery that lost changes after ";
const REVISION_TOO_LARGE: &str = "follows a delete too large for one reply; read the range again, \
    or read that revision in pages with AFTER";

const LIBRARY_EXISTS: Template = Template("ERR Library '", "' already exists");
const NO_SUCH_INDEX: Template = Template("ERR Unknown index name '", "': no such index");
const UNEXPECTED_ARGUMENT: Template = Template("ERR unexpected argument '", "'");

/// An error reply. `Display` writes its text, without the leading `-`.
///
/// A `detail` is the rest of a text, which is only for people and may be reworded freely.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServerError<'a> {
    /// Another node serves the slot.
    Redirect(Redirect<'a>),
    /// `EXEC` itself was rejected. `cause` is that error's text, without `ERR` if that is its code.
    ExecAborted { cause: &'a str },
    /// The revisions before `oldest` were compacted.
    Compacted { oldest: u64 },
    /// A restore or recovery lost the revisions between `complete` and `oldest`.
    RevisionsLost { oldest: u64, complete: u64 },
    /// The revision before `next` is too large for one `KV.WATCH` reply, but can be read in pages.
    RevisionTooLarge { next: u64 },
    /// An atomic batch of state machine requests failed, with the code of its failed operation.
    BatchFailed { code: &'a str, detail: &'a str },
    /// A service's command lacks this option.
    UnexpectedArgument { argument: &'a str },
    /// A query names a search index that does not exist.
    NoSuchIndex { name: &'a str },
    /// A search error without a code.
    Search(SearchError),
    /// The function library to load exists.
    LibraryExists { name: &'a str },
    /// The function library to delete does not exist.
    LibraryNotFound,
    /// The server is standalone.
    NotReplicaSet,
    /// A limit on connections is reached.
    TooManyClients { detail: &'a str },
    /// A tenant has used up its share of a resource. Unlike a rate limit, which has the same code,
    /// that does not pass with time.
    ShareUsedUp { detail: &'a str },
    /// The request was [malformed](crate::Malformed), and the server closes the connection.
    Protocol { detail: &'a str },
    /// The server lacks the command.
    UnknownCommand { detail: &'a str },
    /// The user may not run the command, whatever its keys.
    CommandDenied { user: &'a str, command: &'a str },
    /// The user may not access the database.
    DatabaseDenied,
    /// `detail` quotes an invalid ACL rule, which may be a password.
    InvalidAclRule { detail: &'a str },
    /// `detail` quotes an ACL selector, which may contain a password.
    UnclosedAclSelector { detail: &'a str },
    /// The arguments do not match the command's syntax.
    Syntax,
    /// An argument is not a 64-bit integer. For `SELECT`, it is no namespace's name either.
    NotInteger,
    /// An integer does not fit in 32 bits.
    NotInt32,
    /// The server has fewer databases.
    DatabaseOutOfRange,
    /// Any other text.
    Other(&'a str),
}

impl<'a> ServerError<'a> {
    /// Parses an error's text, which has no leading `-`.
    pub fn parse(text: &'a str) -> ServerError<'a> {
        let (code, message) = split(text);
        // A batch can fail with any code, so it comes first.
        if let Some(detail) = message.strip_prefix(BATCH_FAILED) {
            return ServerError::BatchFailed { code, detail };
        }
        let known = match Code::of(text) {
            Code::Moved | Code::Ask => Redirect::parse(text).map(ServerError::Redirect),
            Code::Compacted => parse_compacted(message),
            Code::Generic => parse_generic(text, message),
            Code::NoPerm => parse_denial(text, message),
            Code::ExecAbort => text
                .strip_prefix(EXEC_ABORTED)
                .map(|cause| ServerError::ExecAborted { cause }),
            Code::Limit => text
                .strip_prefix(SHARE_USED_UP)
                .map(|detail| ServerError::ShareUsedUp { detail }),
            Code::Other => SearchError::parse(text).map(ServerError::Search),
            _ => None,
        };
        known.unwrap_or(ServerError::Other(text))
    }

    /// The text after the code, for writers that keep the two apart.
    pub fn message(&self) -> String {
        split(&self.to_string()).1.to_owned()
    }

    /// The first revision from which a watch can continue after this error.
    pub fn next_revision(&self) -> Option<u64> {
        match *self {
            ServerError::Compacted { oldest } => Some(oldest),
            ServerError::RevisionsLost { oldest, .. } => Some(oldest),
            ServerError::RevisionTooLarge { next } => Some(next),
            _ => None,
        }
    }
}

/// Whether `text` is a [`ServerError::UnknownCommand`].
pub fn is_unknown_command(text: &str) -> bool {
    matches!(ServerError::parse(text), ServerError::UnknownCommand { .. })
}

/// The text of the error for which `EXEC` was rejected, or else `text` itself.
pub fn cause(text: &str) -> &str {
    text.trim_prefix(EXEC_ABORTED)
}

/// `text` without the code `ERR`, for quoting in another message. Other codes are informative, and
/// stay.
pub fn without_generic_code(text: &str) -> &str {
    text.trim_start_matches("ERR ")
}

/// Clients depend only on the leading number, so an unknown wording counts as a compaction.
fn parse_compacted(message: &str) -> Option<ServerError<'_>> {
    let (revision, reason) = split(message);
    let revision = revision.parse().ok()?;
    if reason == REVISION_TOO_LARGE {
        return Some(ServerError::RevisionTooLarge { next: revision });
    }
    Some(match reason.strip_prefix(REVISIONS_LOST).map(str::parse) {
        Some(Ok(complete)) => ServerError::RevisionsLost {
            oldest: revision,
            complete,
        },
        _ => ServerError::Compacted { oldest: revision },
    })
}

fn parse_generic<'a>(text: &'a str, message: &'a str) -> Option<ServerError<'a>> {
    match text {
        SYNTAX => return Some(ServerError::Syntax),
        NOT_INTEGER => return Some(ServerError::NotInteger),
        NOT_INT32 => return Some(ServerError::NotInt32),
        DB_OUT_OF_RANGE => return Some(ServerError::DatabaseOutOfRange),
        LIBRARY_NOT_FOUND => return Some(ServerError::LibraryNotFound),
        NOT_REPLICA_SET => return Some(ServerError::NotReplicaSet),
        _ => {}
    }
    if let Some(name) = LIBRARY_EXISTS.field(text) {
        Some(ServerError::LibraryExists { name })
    } else if let Some(name) = NO_SUCH_INDEX.field(text) {
        Some(ServerError::NoSuchIndex { name })
    } else if let Some(argument) = UNEXPECTED_ARGUMENT.field(text) {
        Some(ServerError::UnexpectedArgument { argument })
    } else if let Some(detail) = text.strip_prefix(TOO_MANY_CLIENTS) {
        Some(ServerError::TooManyClients { detail })
    } else if let Some(detail) = text.strip_prefix(PROTOCOL) {
        Some(ServerError::Protocol { detail })
    } else if let Some(detail) = message.strip_prefix(UNKNOWN_COMMAND) {
        Some(ServerError::UnknownCommand { detail })
    } else if let Some(detail) = message.strip_prefix(INVALID_ACL_RULE) {
        Some(ServerError::InvalidAclRule { detail })
    } else {
        let detail = message.strip_prefix(UNCLOSED_ACL_SELECTOR)?;
        Some(ServerError::UnclosedAclSelector { detail })
    }
}

fn parse_denial<'a>(text: &'a str, message: &'a str) -> Option<ServerError<'a>> {
    if text == DATABASE_DENIED {
        return Some(ServerError::DatabaseDenied);
    }
    let (subject, rest) = message.split_once(COMMAND_DENIED)?;
    let (command, _) = rest.split_once('\'')?;
    // Before version 7, Redis says "this user" instead of a name.
    let user = subject.trim_prefix("User ");
    Some(ServerError::CommandDenied { user, command })
}

impl fmt::Display for ServerError<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            ServerError::Redirect(redirect) => redirect.fmt(f),
            ServerError::ExecAborted { cause } => write!(f, "{EXEC_ABORTED}{cause}"),
            ServerError::Compacted { oldest } => write!(f, "COMPACTED {oldest} {OLDEST_RETAINED}"),
            ServerError::RevisionsLost { oldest, complete } => {
                write!(f, "COMPACTED {oldest} {REVISIONS_LOST}{complete}")
            }
            ServerError::RevisionTooLarge { next } => {
                write!(f, "COMPACTED {next} {REVISION_TOO_LARGE}")
            }
            ServerError::BatchFailed { code, detail } => write!(f, "{code} {BATCH_FAILED}{detail}"),
            ServerError::UnexpectedArgument { argument } => UNEXPECTED_ARGUMENT.write(f, argument),
            ServerError::NoSuchIndex { name } => NO_SUCH_INDEX.write(f, name),
            ServerError::Search(error) => error.fmt(f),
            ServerError::LibraryExists { name } => LIBRARY_EXISTS.write(f, name),
            ServerError::LibraryNotFound => f.write_str(LIBRARY_NOT_FOUND),
            ServerError::NotReplicaSet => f.write_str(NOT_REPLICA_SET),
            ServerError::TooManyClients { detail } => write!(f, "{TOO_MANY_CLIENTS}{detail}"),
            ServerError::ShareUsedUp { detail } => write!(f, "{SHARE_USED_UP}{detail}"),
            ServerError::Protocol { detail } => write!(f, "{PROTOCOL}{detail}"),
            ServerError::UnknownCommand { detail } => write!(f, "ERR {UNKNOWN_COMMAND}{detail}"),
            ServerError::CommandDenied { user, command } => {
                write!(f, "NOPERM User {user}{COMMAND_DENIED}{command}' command")
            }
            ServerError::DatabaseDenied => f.write_str(DATABASE_DENIED),
            ServerError::InvalidAclRule { detail } => write!(f, "ERR {INVALID_ACL_RULE}{detail}"),
            ServerError::UnclosedAclSelector { detail } => {
                write!(f, "ERR {UNCLOSED_ACL_SELECTOR}{detail}")
            }
            ServerError::Syntax => f.write_str(SYNTAX),
            ServerError::NotInteger => f.write_str(NOT_INTEGER),
            ServerError::NotInt32 => f.write_str(NOT_INT32),
            ServerError::DatabaseOutOfRange => f.write_str(DB_OUT_OF_RANGE),
            ServerError::Other(text) => f.write_str(text),
        }
    }
}

/// The fixed text before and after one field.
struct Template(&'static str, &'static str);

impl Template {
    fn write(&self, f: &mut fmt::Formatter<'_>, field: &str) -> fmt::Result {
        write!(f, "{}{field}{}", self.0, self.1)
    }

    fn field<'a>(&self, text: &'a str) -> Option<&'a str> {
        text.strip_circumfix(self.0, self.1)
    }
}
