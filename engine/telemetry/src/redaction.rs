//! Redacts secrets and truncates arguments for `MONITOR`, the slow log and the audit log.

use shards::acl::Permissions;
use shards::command::properties::{Attribute, properties_of};
use std::borrow::Cow;
use wire::Args;
use wire::tokens::{REDACTED, redact_prefix, redact_tokens};

/// Bytes shown of one argument.
const ARG_BYTES_MAX: usize = 16 * 1024;
/// Arguments shown of one request.
const ARGS_MAX: usize = 1024;

/// The arguments of a request as they may be shown.
pub fn shown<'a>(command: u16, args: Args<'a>) -> Vec<Cow<'a, [u8]>> {
    let properties = properties_of(command);
    let kept = args.len().min(ARGS_MAX);
    let mut arguments: Vec<Cow<'a, [u8]>> = (0..kept)
        .map(|index| {
            if properties.is_secret(args, index) {
                Cow::Borrowed(REDACTED)
            } else {
                shortened(args.get(index))
            }
        })
        .collect();
    if kept < args.len() {
        arguments.push(Cow::Owned(
            format!("... ({} more arguments)", args.len() - kept).into_bytes(),
        ));
    }
    arguments
}

/// Like [`shown`], but the audit log also gets the name and rules of an ACL change, except rules
/// that could be passwords.
pub fn audited<'a>(command: u16, args: Args<'a>) -> Vec<Cow<'a, [u8]>> {
    let mut arguments = shown(command, args);
    if properties_of(command).has(Attribute::TakesAclRules) {
        for (index, argument) in arguments.iter_mut().enumerate().take(args.len()).skip(2) {
            if index == 2 || is_plain_rule(args.get(index)) {
                *argument = shortened(args.get(index));
            }
        }
    }
    arguments
}

/// Whether a rule is a permission or a keyword without a secret. A password that lacks its `>`
/// prefix is neither.
fn is_plain_rule(rule: &[u8]) -> bool {
    const WORDS: [&[u8]; 6] = [
        b"on",
        b"off",
        b"nopass",
        b"resetpass",
        b"reset",
        b"resetroles",
    ];
    let is_word = WORDS
        .iter()
        .any(|argument| rule.eq_ignore_ascii_case(argument))
        || rule.starts_with(b"role=");
    is_word || Permissions::none(false).apply(rule, false).is_ok()
}

fn shortened(arg: &[u8]) -> Cow<'_, [u8]> {
    shortened_to(arg, ARG_BYTES_MAX)
}

/// An argument without tokens. Beyond `bytes_max`, only its length is shown.
pub(crate) fn shortened_to(arg: &[u8], bytes_max: usize) -> Cow<'_, [u8]> {
    let mut shown = redact_prefix(arg, bytes_max);
    if arg.len() > bytes_max {
        shown
            .to_mut()
            .extend_from_slice(format!("... ({} more bytes)", arg.len() - bytes_max).as_bytes());
    }
    shown
}

/// `text` without the tokens in it.
pub fn without_tokens(text: String) -> String {
    match redact_tokens(text.as_bytes()) {
        Cow::Borrowed(_) => text,
        Cow::Owned(shown) => String::from_utf8_lossy(&shown).into_owned(),
    }
}

/// An argument in quotes, with everything that is not plain text escaped.
pub fn quote(arg: &[u8], out: &mut Vec<u8>) {
    out.push(b'"');
    for byte in arg {
        match byte {
            b'\\' | b'"' => out.extend_from_slice(&[b'\\', *byte]),
            b'\n' => out.extend_from_slice(b"\\n"),
            b'\r' => out.extend_from_slice(b"\\r"),
            b'\t' => out.extend_from_slice(b"\\t"),
            0x07 => out.extend_from_slice(b"\\a"),
            0x08 => out.extend_from_slice(b"\\b"),
            b' '..=b'~' => out.push(*byte),
            _ => {
                const DIGITS: &[u8; 16] = b"0123456789abcdef";
                out.extend_from_slice(&[
                    b'\\',
                    b'x',
                    DIGITS[usize::from(byte >> 4)],
                    DIGITS[usize::from(byte & 15)],
                ]);
            }
        }
    }
    out.push(b'"');
}

#[cfg(test)]
mod tests {
    use super::*;
    use base::request::Request;
    use shards::Db;
    use shards::command::{Resolved, resolve};
    use wire::Proto;

    #[track_caller]
    fn check(arguments: &str, expected: &str) {
        let request = Request::of(
            0,
            Db(0),
            Proto::Resp2,
            arguments.split(' ').map(str::as_bytes),
        );
        let Resolved::Command(command) = resolve(request.args()) else {
            panic!("{arguments} is not a command")
        };
        let shown: Vec<String> = shown(command, request.args())
            .iter()
            .map(|argument| String::from_utf8_lossy(argument).into_owned())
            .collect();
        assert_eq!(shown.join(" "), expected);
    }

    #[test]
    fn secrets_are_never_shown() {
        check("AUTH pw", "AUTH (redacted)");
        check("auth user pw", "auth (redacted) (redacted)");
        check(
            "HELLO 3 AUTH default pw SETNAME x",
            "HELLO 3 AUTH (redacted) (redacted) SETNAME x",
        );
        check(
            "hello 3 setname auth auth u p",
            "hello 3 setname auth (redacted) (redacted) (redacted)",
        );
        check(
            "CONFIG SET requirepass pw timeout 5",
            "CONFIG SET requirepass (redacted) timeout 5",
        );
        check(
            "config set timeout 5 RequirePass pw",
            "config set timeout 5 RequirePass (redacted)",
        );
        check(
            "GATEWAY CONFIG SET timeout 5 masterauth pw",
            "GATEWAY CONFIG SET timeout 5 masterauth (redacted)",
        );
        check(
            "ACL SETUSER me on >pw",
            "ACL SETUSER (redacted) (redacted) (redacted)",
        );
        check(
            "MIGRATE h 1 k 0 5 COPY AUTH pw REPLACE",
            "MIGRATE h 1 k 0 5 COPY AUTH (redacted) REPLACE",
        );
        check(
            "MIGRATE h 1 k 0 5 AUTH2 keys pw",
            "MIGRATE h 1 k 0 5 AUTH2 (redacted) (redacted)",
        );
        check(
            "MIGRATE h 1 k 0 5 AUTH2 me pw KEYS auth a",
            "MIGRATE h 1 k 0 5 AUTH2 (redacted) (redacted) KEYS auth a",
        );
        check("SET auth requirepass", "SET auth requirepass");
    }

    #[test]
    fn audit_log_shows_acl_rules_but_no_passwords() {
        let request = Request::of(
            0,
            Db(0),
            Proto::Resp2,
            "ACL SETUSER me on >pw pw -pw +get ~a (+set #pw"
                .split(' ')
                .map(str::as_bytes),
        );
        let Resolved::Command(command) = resolve(request.args()) else {
            panic!("not a command")
        };
        let arguments: Vec<String> = audited(command, request.args())
            .iter()
            .map(|argument| String::from_utf8_lossy(argument).into_owned())
            .collect();
        assert_eq!(
            arguments.join(" ").replace("(redacted)", "?"),
            "ACL SETUSER me on ? ? ? +get ~a ? ?"
        );
    }

    #[test]
    fn arguments_are_quoted_as_redis_does() {
        let mut out = Vec::new();
        quote(b"a\"\\\r\n\t\x07\x08\x00\xff ~", &mut out);
        assert_eq!(out, br#""a\"\\\r\n\t\a\b\x00\xff ~""#);
    }
}
