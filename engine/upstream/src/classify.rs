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
        } else if is("PING") || is("REPLCONF") {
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
        && shards::json::Document::from_dump(args.get(3)).is_none()
        && rdb::decode(args.get(3)).is_err()
}

/// The arguments of a propagated write without the conditions that the source has already
/// evaluated. `None` if there are none.
///
/// A source propagates `PEXPIREAT ... GT|LT` and `XADD ... IDMP` only when they took effect.
/// Evaluating them again needs state that a replay lacks: the exact expiry time of an overdue key,
/// or the producer's recent IDs.
pub fn replay_arguments(args: Args<'_>) -> Option<Vec<&[u8]>> {
    let is = |index: usize, word: &str| {
        index < args.len() && args.get(index).eq_ignore_ascii_case(word.as_bytes())
    };
    let dropped = if is(0, "PEXPIREAT") {
        (3..args.len())
            .find(|index| is(*index, "GT") || is(*index, "LT"))
            .map(|index| index..index + 1)?
    } else if is(0, "XADD") {
        let mut at = 2;
        loop {
            at += if is(at, "IDMP") {
                break at..at + 3;
            } else if is(at, "IDMPAUTO") {
                break at..at + 2;
            } else if is(at, "MAXLEN") || is(at, "MINID") || is(at, "LIMIT") {
                2 + usize::from(is(at + 1, "=") || is(at + 1, "~"))
            } else if ["NOMKSTREAM", "KEEPREF", "DELREF", "ACKED"]
                .iter()
                .any(|word| is(at, word))
            {
                1
            } else {
                return None;
            };
        }
    } else {
        return None;
    };
    Some(
        (0..args.len())
            .filter(|index| !dropped.contains(index))
            .map(|index| args.get(index))
            .collect(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use wire::{Limits, Parsed, parse, put_request};

    fn classify(args: &[&[u8]]) -> String {
        let mut bytes = Vec::new();
        let mut spans = Vec::new();
        put_request(&mut bytes, args);
        assert!(matches!(
            parse(&bytes, &Limits::OPEN, &mut spans),
            Parsed::Request { .. }
        ));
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
            (&[b"BF.ADD", b"k"], "Unusable(\"unsupported command\")"),
            (&[b"SET", b"k"], "Unusable(\"unsupported arguments\")"),
        ] {
            assert_eq!(classify(args), wanted);
        }
    }
}
