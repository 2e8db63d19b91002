//! Runs a test script against an empty shard.
//!
//! Each line is one case: `REQUEST => REPLY`. Arguments may be quoted, with the escapes of an
//! inline command. A reply is written as its bytes, with `|` for each CRLF but the last, which is
//! omitted. `@ +MS` advances the clock, `@ resp3` switches the protocol, and `# ` starts a comment.

use shards::command::{COMMANDS_BY_NUMBER, Call, Handler, Resolved, keys_of, resolve};
use shards::savepoint::Savepoint;
use shards::shard::Deadline;
use shards::{Db, KeySeed, Shard, ShardConfig};
use wire::{Args, Proto, Reply, Span};

/// The start time of scripts: 2033-05-18T03:33:20Z.
const NOW_MS: u64 = 2_000_000_000_000;

/// A shard and the state of one connection.
pub(super) struct Session {
    shard: Shard,
    db: Db,
    now: u64,
    proto: Proto,
    savepoint: Option<Savepoint>,
}

/// Runs a script and reports all mismatched replies together.
pub(super) fn check(script: &str) {
    let mut session = Session::new();
    let mut failures = String::new();
    let mut cases = 0;
    for (index, line) in script.lines().enumerate() {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        if let Some(directive) = line.strip_prefix("@ ") {
            session.directive(directive);
            continue;
        }
        let (request, wanted) = line
            .split_once(" => ")
            .unwrap_or_else(|| panic!("line {}: no ` => `", index + 1));
        let reply = format_reply(&session.send(&arguments(request)));
        cases += 1;
        if reply != wanted {
            failures += &format!(
                "line {}: {request}\n  wanted {wanted}\n  got    {reply}\n",
                index + 1
            );
        }
    }
    assert!(cases > 0, "the script has no cases");
    assert!(failures.is_empty(), "\n{failures}");
}

impl Session {
    /// A session with an empty shard.
    pub(super) fn new() -> Session {
        let shard = Shard::new(ShardConfig {
            key_seed: KeySeed::new(7),
            chance_seed: 7,
            db_count: 16,
        });
        Session {
            shard,
            db: Db(0),
            now: NOW_MS,
            proto: Proto::Resp2,
            savepoint: None,
        }
    }

    pub(super) fn directive(&mut self, directive: &str) {
        match directive {
            "resp3" => self.proto = Proto::Resp3,
            "resp2" => self.proto = Proto::Resp2,
            _ => {
                self.now += directive
                    .strip_prefix('+')
                    .and_then(|ms| ms.parse::<u64>().ok())
                    .expect("a known directive")
            }
        }
    }

    /// Inspects state that commands do not expose.
    pub(super) fn with_shard<T>(&self, inspect: impl FnOnce(&Shard, u64) -> T) -> T {
        inspect(&self.shard, self.now)
    }

    /// Modifies the shard directly, as the engine does between commands.
    pub(super) fn with_shard_mut<T>(&mut self, work: impl FnOnce(&mut Shard, u64) -> T) -> T {
        work(&mut self.shard, self.now)
    }

    /// Runs requests after a savepoint, and returns it.
    pub(super) fn send_after_savepoint(&mut self, requests: &[Vec<Vec<u8>>]) -> Savepoint {
        self.savepoint = Some(Savepoint::new(&self.shard));
        requests.iter().for_each(|request| drop(self.send(request)));
        self.savepoint.take().expect("just set")
    }

    /// Runs the shard's background work to completion.
    pub(super) fn tick_until_idle(&mut self) {
        while self.shard.tick(self.now, 1000) > 0
            || self.shard.backlog() > 0
            || self.shard.next_deadline() == Some(Deadline(0))
        {}
    }

    /// Dispatches a request through the command table, as the engine does on one shard, and returns
    /// the reply bytes.
    pub(super) fn send<W: AsRef<[u8]>>(&mut self, arguments: &[W]) -> Vec<u8> {
        let mut bytes = Vec::new();
        let spans: Vec<Span> = arguments
            .iter()
            .map(|argument| {
                let start = bytes.len() as u32;
                bytes.extend_from_slice(argument.as_ref());
                Span {
                    start,
                    len: argument.as_ref().len() as u32,
                }
            })
            .collect();
        let args = Args::new(&bytes, &spans);
        let mut out = Vec::new();
        let mut reply = Reply::new(&mut out, self.proto);
        if args.get(0).eq_ignore_ascii_case(b"select") {
            self.db = Db(String::from_utf8_lossy(args.get(1))
                .parse()
                .expect("a number"));
            reply.ok();
            return out;
        }
        let command = match resolve(args) {
            Resolved::Command(number) => COMMANDS_BY_NUMBER[usize::from(number)],
            error => {
                error.refuse(args, &mut reply);
                return out;
            }
        };
        let Handler::Shard(handler) = command.handler else {
            panic!("{} does not run on a shard", command.full_name)
        };
        if let Some(savepoint) = &mut self.savepoint {
            assert!(savepoint.prepare(&mut self.shard, command, args, self.db, self.now));
        }
        let first_key = keys_of(command, args)
            .next()
            .map_or(b"".as_slice(), |index| args.get(index));
        let key = self.shard.key(first_key);
        handler(
            &mut self.shard,
            &mut Call {
                args,
                key,
                db: self.db,
                now: self.now,
                reply,
            },
        );
        out
    }
}

/// Splits a line into arguments. `"..."` may contain spaces and escapes.
fn arguments(line: &str) -> Vec<Vec<u8>> {
    let mut arguments = Vec::new();
    let mut rest = line.bytes().peekable();
    loop {
        while rest.next_if_eq(&b' ').is_some() {}
        let mut argument = Vec::new();
        match rest.peek() {
            None => return arguments,
            Some(b'"') => {
                rest.next();
                loop {
                    match rest.next().expect("a closing quote") {
                        b'"' => break,
                        b'\\' => argument.push(match rest.next().expect("an escape") {
                            b'n' => b'\n',
                            b'r' => b'\r',
                            b'x' => {
                                let digits = [rest.next(), rest.next()]
                                    .map(|digit| digit.expect("two digits"));
                                u8::from_str_radix(
                                    std::str::from_utf8(&digits).expect("digits"),
                                    16,
                                )
                                .expect("digits")
                            }
                            other => other,
                        }),
                        other => argument.push(other),
                    }
                }
            }
            Some(_) => {
                while let Some(byte) = rest.next_if(|byte| *byte != b' ') {
                    argument.push(byte);
                }
            }
        }
        arguments.push(argument);
    }
}

/// Formats a reply with `|` for CRLF and escapes for unprintable bytes.
fn format_reply(reply: &[u8]) -> String {
    let mut text = String::new();
    let reply = reply.strip_suffix(b"\r\n").expect("a reply ends with CRLF");
    let mut rest = reply.iter().peekable();
    while let Some(byte) = rest.next() {
        match byte {
            b'\r' if rest.next_if_eq(&&b'\n').is_some() => text.push('|'),
            b' '..=b'~' => text.push(char::from(*byte)),
            _ => text += &format!("\\x{byte:02x}"),
        }
    }
    text
}
