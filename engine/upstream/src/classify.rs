//! Classifies the commands of a replication stream or AOF. Administrative commands are never
//! executed, whatever the source sends.

use super::UpstreamError;
use shards::command::{COMMANDS_BY_NUMBER, Flags, Resolved, resolve};
use shards::rdb;
use wire::Args;

/// The role of a command in the stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommandClass<'a> {
    /// Selects the database for the following commands.
    Select(u32),
    /// `MULTI`.
    Begin,
    /// `EXEC`.
    End,
    /// `REPLCONF GETACK`: the primary requests our offset.
    Acknowledge,
    /// A keepalive or another no-op.
    Nothing,
    /// A write.
    Change,
    /// Overwrites this key with an unsupported value, so the old value must be deleted.
    Remove(&'a [u8]),
    /// Publishes a message and changes no data.
    Tell,
    /// Cannot or must not be executed, for this reason.
    Unusable(&'static str),
}

impl<'a> CommandClass<'a> {
    /// Classifies a command.
    ///
    /// # Errors
    /// If `SELECT` has an invalid number, which leaves the database of later commands unknown.
    pub fn of(args: Args<'a>) -> Result<CommandClass<'a>, UpstreamError> {
        let is = |wanted: &str| args.get(0).eq_ignore_ascii_case(wanted.as_bytes());
        Ok(if is("SELECT") && args.len() == 2 {
            let db = std::str::from_utf8(args.get(1))
                .ok()
                .and_then(|text| text.parse().ok());
            CommandClass::Select(
                db.ok_or_else(|| UpstreamError::new("invalid database number in SELECT"))?,
            )
        } else if is("MULTI") {
            CommandClass::Begin
        } else if is("EXEC") {
            CommandClass::End
        } else if is("REPLCONF") && args.len() > 1 && args.get(1).eq_ignore_ascii_case(b"GETACK") {
            CommandClass::Acknowledge
        } else if is("PING") || is("REPLCONF") || is_duplicate_message(args) {
            CommandClass::Nothing
        } else if is("PFCOUNT") {
            // Redis propagates it because it updates the cached cardinality.
            CommandClass::Change
        } else if is("PUBLISH") || is("SPUBLISH") {
            CommandClass::Tell
        } else {
            match resolve(args) {
                Resolved::Command(number)
                    if !COMMANDS_BY_NUMBER[usize::from(number)]
                        .flags
                        .has(Flags::WRITE) =>
                {
                    CommandClass::Unusable("not a replayable write")
                }
                Resolved::Command(_) if is_unreadable_replacement(args) => {
                    CommandClass::Remove(args.get(1))
                }
                Resolved::Command(_) => CommandClass::Change,
                Resolved::UnknownCommand => CommandClass::Unusable("unsupported command"),
                Resolved::UnknownSubcommand { .. } | Resolved::WrongArity { .. } => {
                    CommandClass::Unusable("unsupported arguments")
                }
            }
        })
    }
}

/// Whether this is `RESTORE key ttl payload REPLACE` with a payload that cannot be decoded.
fn is_unreadable_replacement(args: Args<'_>) -> bool {
    args.len() > 4
        && args.get(0).eq_ignore_ascii_case(b"RESTORE")
        && args
            .iter_from(4)
            .any(|word| word.eq_ignore_ascii_case(b"REPLACE"))
        && !rdb::is_restorable(args.get(3))
}

/// Whether this is an `XADD ... IDMP` that added nothing. Redis propagates one with its `*`, so
/// that a replica counts the duplicate, and replaces the `*` of any other. Running it would add an
/// entry if the message's window has passed since.
fn is_duplicate_message(args: Args<'_>) -> bool {
    let is = |index: usize, word: &str| is_word(args, index, word);
    is(0, "XADD")
        && stream_options(args).any(|at| is(at, "IDMP") || is(at, "IDMPAUTO"))
        && stream_options(args).last().is_some_and(|id| is(id, "*"))
}

/// The index of each option of `XADD` or `XTRIM`, and then of the argument after them.
fn stream_options(args: Args<'_>) -> impl Iterator<Item = usize> {
    const FLAGS: [&str; 4] = ["NOMKSTREAM", "KEEPREF", "DELREF", "ACKED"];
    let is = move |index: usize, word: &str| is_word(args, index, word);
    std::iter::successors(Some(2), move |&at| {
        let length = if is(at, "IDMP") {
            3
        } else if is(at, "IDMPAUTO") || is(at, "LIMIT") {
            2
        } else if is(at, "MAXLEN") || is(at, "MINID") {
            2 + usize::from(is(at + 1, "=") || is(at + 1, "~"))
        } else if FLAGS.iter().any(|flag| is(at, flag)) {
            1
        } else {
            return None;
        };
        Some(at + length)
    })
}

fn is_word(args: Args<'_>, index: usize, word: &str) -> bool {
    index < args.len() && args.get(index).eq_ignore_ascii_case(word.as_bytes())
}

/// The arguments of a propagated write without the conditions that the source has already
/// evaluated. `None` if there are none.
///
/// A source propagates `PEXPIREAT ... GT|LT` only when it took effect. Evaluating it again needs
/// the exact expiry time of an overdue key, which a replay lacks. It makes an approximate trim
/// exact, but may leave its `LIMIT` in place, which only a replica would accept.
pub fn replay_arguments(args: Args<'_>) -> Option<Vec<&[u8]>> {
    let is = |index: usize, word: &str| is_word(args, index, word);
    let dropped = if is(0, "PEXPIREAT") {
        let at = (3..args.len()).find(|at| is(*at, "GT") || is(*at, "LT"))?;
        at..at + 1
    } else if is(0, "XADD") || is(0, "XTRIM") {
        let at = stream_options(args).find(|at| is(*at, "LIMIT"))?;
        at..at + 2
    } else {
        return None;
    };
    let kept = (0..args.len()).filter(|index| !dropped.contains(index));
    Some(kept.map(|index| args.get(index)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use wire::{Limits, Parsed, parse, put_request};

    fn classify(args: &[&[u8]]) -> String {
        let mut bytes = Vec::new();
        let mut spans = Vec::new();
        put_request(&mut bytes, args);
        std::assert_matches!(
            parse(&bytes, &Limits::OPEN, &mut spans),
            Parsed::Request { .. }
        );
        format!(
            "{:?}",
            CommandClass::of(Args::new(&bytes, &spans)).expect("SELECT has a valid number")
        )
    }

    #[test]
    fn classifies_stream_commands() {
        for (args, wanted) in [
            (&[&b"select"[..], b"9"][..], "Select(9)"),
            (&[b"Multi"], "Begin"),
            (&[b"EXEC"], "End"),
            (&[b"REPLCONF", b"GETACK", b"*"], "Acknowledge"),
            (&[b"PING"], "Nothing"),
            (&[b"SET", b"k", b"v"], "Change"),
            (&[b"PFCOUNT", b"k"], "Change"),
            (&[b"PUBLISH", b"c", b"m"], "Tell"),
            (
                &[b"RESTORE", b"k", b"0", b"rubbish", b"REPLACE"],
                "Remove([107])",
            ),
            (
                &[b"CONFIG", b"SET", b"port", b"1"],
                "Unusable(\"not a replayable write\")",
            ),
            (&[b"SHUTDOWN"], "Unusable(\"not a replayable write\")"),
            (
                &[b"XADD", b"k", b"IDMP", b"p", b"*", b"1-1", b"f", b"v"],
                "Change",
            ),
            (
                &[
                    b"XADD",
                    b"k",
                    b"MAXLEN",
                    b"~",
                    b"9",
                    b"IDMPAUTO",
                    b"p",
                    b"*",
                    b"f",
                    b"v",
                ],
                "Nothing",
            ),
            (&[b"XADD", b"k", b"*", b"IDMP", b"v"], "Change"),
            (&[b"TS.ADD", b"k"], "Unusable(\"unsupported command\")"),
            (&[b"SET", b"k"], "Unusable(\"unsupported arguments\")"),
        ] {
            assert_eq!(classify(args), wanted);
        }
    }
}
