//! Builds and runs requests from lines of text, for this crate's unit tests.

use super::{COMMANDS_BY_NUMBER, Call, Command, Handler, Resolved, keys_of, resolve};
use crate::key::{Db, KeySeed};
use crate::shard::{Shard, ShardConfig};
use wire::{Args, Limits, Parsed, Proto, Reply, Span, parse, split_words};

/// The arguments of `line` between single spaces, for `Args::new(line.as_bytes(), ..)`.
pub(crate) fn spans_of(line: &str) -> Vec<Span> {
    let span = |argument: &str| Span {
        start: (argument.as_ptr().addr() - line.as_ptr().addr()) as u32,
        len: argument.len() as u32,
    };
    line.split(' ').map(span).collect()
}

/// Passes `line`, whose arguments may be quoted, to `inspect` as a parsed RESP request.
pub(crate) fn with_args<T>(line: &str, inspect: impl FnOnce(Args<'_>) -> T) -> T {
    let arguments = split_words(line.as_bytes()).unwrap();
    let mut request = format!("*{}\r\n", arguments.len()).into_bytes();
    for argument in &arguments {
        request.extend_from_slice(format!("${}\r\n", argument.len()).as_bytes());
        request.extend_from_slice(argument);
        request.extend_from_slice(b"\r\n");
    }
    let mut spans = Vec::new();
    assert_eq!(
        parse(&request, &Limits::OPEN, &mut spans),
        Parsed::Request {
            bytes: request.len()
        }
    );
    inspect(Args::new(&request, &spans))
}

pub(crate) fn number_of(args: Args<'_>) -> u16 {
    let Resolved::Command(number) = resolve(args) else {
        panic!("not a command: {}", args.get(0).escape_ascii())
    };
    number
}

pub(crate) fn command_of(args: Args<'_>) -> &'static Command {
    COMMANDS_BY_NUMBER[usize::from(number_of(args))]
}

/// A shard with one database.
pub(crate) fn empty_shard() -> Shard {
    Shard::new(ShardConfig {
        key_seed: KeySeed::new(1),
        chance_seed: 1,
        db_count: 1,
    })
}

/// Runs a shard command in database 0, and returns its RESP2 reply.
pub(crate) fn execute(shard: &mut Shard, line: &str, now: u64) -> Vec<u8> {
    let spans = spans_of(line);
    let mut reply = Vec::new();
    let args = Args::new(line.as_bytes(), &spans);
    let command = command_of(args);
    let Handler::Shard(handler) = command.handler else {
        panic!("not a shard command: {line:.40}")
    };
    let key = shard.key(
        keys_of(command, args)
            .next()
            .map_or(b"", |index| args.get(index)),
    );
    shard.restore_collections(command, args, Db(0), now);
    handler(
        shard,
        &mut Call {
            args,
            key,
            db: Db(0),
            now,
            reply: Reply::new(&mut reply, Proto::Resp2),
        },
    );
    reply
}

/// Like [`execute`], and asserts that the reply is not an error.
pub(crate) fn run(shard: &mut Shard, line: &str, now: u64) {
    let reply = execute(shard, line, now);
    assert_ne!(
        reply.first(),
        Some(&b'-'),
        "{line}: {}",
        String::from_utf8_lossy(&reply)
    );
}
