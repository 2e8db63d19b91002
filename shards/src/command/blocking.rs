//! Command-table metadata and timeout parsing for blocking commands.
//!
//! On a shard, these commands return immediately, with an empty reply if there is no data. The
//! caller uses [`Patience::ms`] to decide whether to send that reply or block the client.

use super::Call;
use crate::number;
use crate::storage::record::Kind;
use wire::Args;

/// The blocking behavior of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Patience {
    /// The value type to wait for. A missing key or one of another type does not trigger a retry.
    pub kind: Kind,
    /// Where the request gives its timeout.
    pub limit: Limit,
    /// Whether the request is also retried while the key is missing.
    pub minds_removal: bool,
}

/// The position and unit of a blocking command's timeout. Zero means no timeout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Limit {
    /// Seconds, possibly fractional, at this argument index. A negative index counts from the end.
    Seconds(i8),
    /// Milliseconds after the `BLOCK` option of `XREAD`, `XREADGROUP` or `CACHE.GET`. Without the
    /// option, the command does not block.
    Block,
}

impl Patience {
    /// The request's timeout in milliseconds: zero to block indefinitely, `None` if it does not
    /// block. Meaningless for an invalid request.
    pub fn ms(&self, args: Args<'_>) -> Option<u64> {
        match self.limit {
            Limit::Seconds(index) => {
                let index = if index < 0 {
                    args.len() - usize::from(index.unsigned_abs())
                } else {
                    index as usize
                };
                seconds(args.get(index)).ok()
            }
            Limit::Block => {
                // A stream read names its keys after the options, and `CACHE.GET` before them.
                let mut at = if self.kind == Kind::String { 2 } else { 1 };
                while at < args.len() {
                    // Skip option values, because a group or consumer may have the same name as an
                    // option.
                    at += match args.get(at).to_ascii_lowercase().as_slice() {
                        b"block" if at + 1 < args.len() => {
                            return milliseconds(args.get(at + 1)).ok();
                        }
                        b"streams" => return None,
                        b"group" => 3,
                        b"count" | b"claim" => 2,
                        _ => 1,
                    };
                }
                None
            }
        }
    }
}

/// Parses a timeout in seconds and returns milliseconds, rounded up.
fn seconds(text: &[u8]) -> Result<u64, &'static str> {
    let seconds = number::parse_f64(text).ok_or("ERR timeout is not a float or out of range")?;
    let ms = (seconds * 1000.0).ceil();
    if ms >= MS_MAX as f64 {
        return Err("ERR timeout is out of range");
    }
    if ms < 0.0 {
        Err("ERR timeout is negative")
    } else {
        Ok(ms as u64)
    }
}

/// Parses a timeout in milliseconds.
pub fn milliseconds(text: &[u8]) -> Result<u64, &'static str> {
    let ms = number::parse_i64(text).ok_or("ERR timeout is not an integer or out of range")?;
    match u64::try_from(ms) {
        Ok(ms) if ms >= MS_MAX => Err("ERR timeout is out of range"),
        Ok(ms) => Ok(ms),
        Err(_) => Err("ERR timeout is negative"),
    }
}

/// The timeout limit, over 200 million years. A longer timeout would overflow the client's
/// deadline.
const MS_MAX: u64 = i64::MAX as u64 - (1 << 42);

impl Call<'_, '_> {
    /// Whether the argument at `index` is a valid timeout in seconds. Replies with an error if not.
    pub(super) fn check_timeout_at(&mut self, index: usize) -> bool {
        let seconds = seconds(self.args.get(index));
        if let Err(error) = seconds {
            self.reply.error(error);
        }
        seconds.is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use wire::Span;

    #[test]
    fn timeout_parsing_matches_redis() {
        for (text, expected) in [
            ("0", Ok(0)),
            ("0.0001", Ok(1)),
            ("1.5", Ok(1500)),
            ("-0.0001", Ok(0)),
            ("-1", Err("ERR timeout is negative")),
            ("-inf", Err("ERR timeout is negative")),
            ("inf", Err("ERR timeout is out of range")),
            ("1e17", Err("ERR timeout is out of range")),
            ("nan", Err("ERR timeout is not a float or out of range")),
            ("", Err("ERR timeout is not a float or out of range")),
            ("1 ", Err("ERR timeout is not a float or out of range")),
        ] {
            assert_eq!(seconds(text.as_bytes()), expected, "{text}");
        }
        assert_eq!(milliseconds(b"1500"), Ok(1500));
        assert_eq!(
            milliseconds(b"1.5"),
            Err("ERR timeout is not an integer or out of range")
        );
        assert_eq!(milliseconds(b"-1"), Err("ERR timeout is negative"));
        assert_eq!(
            milliseconds(b"9223372036854775807"),
            Err("ERR timeout is out of range")
        );
    }

    #[test]
    fn timeout_is_extracted_from_request() {
        let check = |limit, line: &str, expected| {
            let mut bytes = Vec::new();
            let mut spans = Vec::new();
            for argument in line.split(' ') {
                spans.push(Span {
                    start: bytes.len() as u32,
                    len: argument.len() as u32,
                });
                bytes.extend_from_slice(argument.as_bytes());
            }
            let blocking = Patience {
                kind: Kind::List,
                limit,
                minds_removal: false,
            };
            assert_eq!(blocking.ms(Args::new(&bytes, &spans)), expected, "{line}");
        };
        check(Limit::Seconds(-1), "blpop a b 0.2", Some(200));
        check(Limit::Seconds(1), "blmpop 3 1 a left", Some(3000));
        check(Limit::Block, "xread count 2 block 7 streams a 0", Some(7));
        check(Limit::Block, "xread count 2 streams block block 0 0", None);
        check(Limit::Block, "xread block", None);
        check(
            Limit::Block,
            "xreadgroup group block streams count 2 block 7 streams a >",
            Some(7),
        );
        check(Limit::Block, "xreadgroup group block 7 streams a >", None);
    }
}
