//! `DEBUG`, for tests. Restricted to local clients unless `enable-debug-command` is changed.

use crate::commands::CommandContext;
use crate::mesh::scatter_gather::{CoreQuery, CoreResponse, Population};
use crate::net::connection::Modes;
use base::request::Request;
use netio::Kernel;
use shards::command::STRING_BYTES_MAX;
use shards::{glob, number};
use std::sync::Arc;
use std::time::Duration;
use wire::{Args, Proto, Reply};

/// The maximum duration of `DEBUG SLEEP`.
const SLEEP_S_MAX: f64 = 60.0;
const SLEEP_BOUNDS: &str = "ERR the time to sleep must be between 0 and 60 seconds";

fn seconds_of(text: &[u8]) -> Option<Duration> {
    // The hiredis tests send the number with a trailing newline.
    number::parse_f64(text.trim_ascii())
        .filter(|seconds| (0.0..=SLEEP_S_MAX).contains(seconds))
        .map(Duration::from_secs_f64)
}

/// `DEBUG subcommand [arg ...]`
pub(super) fn debug<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) {
    let args = request.args();
    let mut reply = Reply::new(out, request.proto);
    if !ctx.may_debug() {
        return reply.error(
            "ERR DEBUG command not allowed. If the enable-debug-command option is set to \
             \"local\", you can run it from a local connection, otherwise you need to set this \
             option in the configuration file, and then restart the server.",
        );
    }
    let name = args.get(1).to_ascii_lowercase();
    match (name.as_slice(), args.len()) {
        (b"sleep", 3) => match seconds_of(args.get(2)) {
            Some(time) => {
                ctx.scatter(
                    CoreQuery::Sleep {
                        ns: time.as_nanos() as u64,
                    },
                    Box::new(|_, _, reply| reply.ok()),
                );
            }
            None => reply.error(SLEEP_BOUNDS),
        },
        (b"object", 3 | 4) => ctx.debug_object(request),
        (b"set-active-expire", 3) => {
            let on = args.get(2) != b"0";
            ctx.scatter(
                CoreQuery::ActiveExpire(on),
                Box::new(|_, _, reply| reply.ok()),
            );
        }
        (b"set-disable-deny-scripts", 3) => {
            let on = args.get(2) != b"0";
            ctx.scatter(
                CoreQuery::DebugInScripts(on),
                Box::new(|_, _, reply| reply.ok()),
            );
        }
        (b"stringmatch-len", 4) => match number::parse_u64(args.get(2)) {
            Some(bytes) if bytes <= 1 << 24 => {
                let text = vec![b'a'; bytes as usize];
                reply.integer(i64::from(glob::matches(args.get(3), &text)));
            }
            _ => reply.error("ERR the length must be a number up to 16777216"),
        },
        (b"digest", 2) => ctx.scatter(
            CoreQuery::Digest,
            Box::new(|_, responses, reply| {
                let digest = responses.iter().fold(0, |all, each| {
                    all ^ if let CoreResponse::Count(part) = each {
                        *part
                    } else {
                        0
                    }
                });
                reply.status(&format!("{digest:040x}"));
            }),
        ),
        (b"digest-value", _) => {
            let keys = args.iter_from(2).map(<[u8]>::to_vec).collect();
            ctx.scatter(
                CoreQuery::DigestValues(request.db, keys),
                Box::new(|_, responses, reply| write_digests(&responses, reply)),
            );
        }
        (b"reload" | b"loadaof", _) => ctx.scatter(
            CoreQuery::Reload,
            Box::new(|_, responses, reply| {
                match responses.iter().find_map(|each| {
                    if let CoreResponse::Failed(why) = each {
                        Some(why)
                    } else {
                        None
                    }
                }) {
                    Some(why) => reply.error(why),
                    None => reply.ok(),
                }
            }),
        ),
        (b"populate", 3..=5) => match Population::parse(request) {
            Some(population) => ctx.scatter(
                CoreQuery::Populate(Arc::new(population)),
                Box::new(|_, _, reply| reply.ok()),
            ),
            None => reply.error("ERR value is out of range, must be positive"),
        },
        (b"protocol", 3) => protocol(&args.get(2).to_ascii_lowercase(), &mut reply),
        (b"error", 3) => reply.error_bytes(args.get(2)),
        (b"log", 3) => {
            tracing::info!("DEBUG LOG: {}", String::from_utf8_lossy(args.get(2)));
            reply.ok();
        }
        // These tune Redis internals and have no visible effect.
        (b"quicklist-packed-threshold" | b"change-repl-id" | b"pause-cron" | b"replybuffer", _) => {
            reply.ok()
        }
        (b"help", 2) => help(&mut reply),
        _ => reply.error_bytes(
            &[
                b"ERR unknown subcommand or wrong number of arguments for '",
                args.get(1),
                b"'. Try DEBUG HELP.",
            ]
            .concat(),
        ),
    }
}

/// The `DEBUG` subcommands that scripts may call after `DEBUG SET-DISABLE-DENY-SCRIPTS`.
pub(crate) fn debug_in_script(args: Args<'_>, reply: &mut Reply<'_>) {
    match (args.get(1).to_ascii_lowercase().as_slice(), args.len()) {
        (b"protocol", 3) => protocol(&args.get(2).to_ascii_lowercase(), reply),
        (b"sleep", 3) => match seconds_of(args.get(2)) {
            Some(time) => {
                std::thread::sleep(time);
                reply.ok();
            }
            None => reply.error(SLEEP_BOUNDS),
        },
        _ => reply.error("ERR scripts may only call DEBUG PROTOCOL and DEBUG SLEEP"),
    }
}

/// `PFSELFTEST`
pub(super) fn pfselftest<K: Kernel>(
    _ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) {
    let mut reply = Reply::new(out, request.proto);
    match shards::hyperloglog::self_test() {
        Ok(()) => reply.ok(),
        Err(why) => reply.error(&format!("TESTFAILED {why}")),
    }
}

/// Replies with each value's digest. Every core returns the digests of its own keys, and zero for
/// the others.
fn write_digests(responses: &[CoreResponse], reply: &mut Reply<'_>) {
    let counts = || {
        responses.iter().filter_map(|response| {
            if let CoreResponse::Counts(counts) = response {
                Some(counts)
            } else {
                None
            }
        })
    };
    let len = counts().next().map_or(0, Vec::len);
    reply.array(len);
    for index in 0..len {
        let digest = counts().fold(0, |all, counts| all ^ counts[index]);
        reply.status(&format!("{digest:040x}"));
    }
}

/// Writes a sample reply of the given type, with the values that client test suites expect.
#[expect(clippy::approx_constant, reason = "it is not meant to be pi")]
fn protocol(kind: &[u8], reply: &mut Reply<'_>) {
    let numbers = |reply: &mut Reply<'_>| (0..3).for_each(|number| reply.integer(number));
    match kind {
        b"string" => reply.bulk(b"Hello World"),
        b"integer" => reply.integer(12345),
        b"double" => reply.double(3.141),
        b"bignum" => reply.big_number("1234567999999999999999999999999999999"),
        b"null" => reply.null(),
        b"array" => {
            reply.array(3);
            numbers(reply);
        }
        b"set" => {
            reply.set(3);
            numbers(reply);
        }
        b"map" => {
            reply.map(3);
            for number in 0..3 {
                reply.integer(number);
                reply.boolean(number == 1);
            }
        }
        b"attrib" => {
            if reply.attribute(1) {
                reply.bulk(b"key-popularity");
                reply.array(2);
                reply.bulk(b"key:123");
                reply.integer(90);
            }
            reply.bulk(b"Some real reply following the attribute");
        }
        b"push" if reply.proto() == Proto::Resp2 => {
            reply.error("ERR RESP2 is not supported by this command")
        }
        b"push" => {
            reply.push(2);
            reply.bulk(b"server-cpu-usage");
            reply.integer(42);
            // A push message is not a reply, so one must follow.
            reply.bulk(b"Some real reply following the push reply");
        }
        b"true" => reply.boolean(true),
        b"false" => reply.boolean(false),
        b"verbatim" => reply.verbatim(b"This is a verbatim\nstring"),
        _ => reply.error(
            "ERR Wrong protocol type name. Please use one of the following: \
             string|integer|double|bignum|null|array|set|map|attrib|push|verbatim|true|false",
        ),
    }
}

impl Population {
    fn parse(request: &Request) -> Option<Population> {
        let args = request.args();
        let number = |index: usize| {
            if index < args.len() {
                number::parse_u64(args.get(index))
            } else {
                Some(0)
            }
        };
        let value_bytes = usize::try_from(number(4)?)
            .ok()
            .filter(|bytes| *bytes <= STRING_BYTES_MAX)?;
        let prefix = if args.len() > 3 { args.get(3) } else { b"key" };
        Some(Population {
            db: request.db,
            count: number(2)?,
            prefix: prefix.to_vec(),
            value_bytes,
        })
    }
}

fn help(reply: &mut Reply<'_>) {
    const LINES: &[&str] = &[
        "DEBUG <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
        "DIGEST",
        "    Return a digest of the dataset.",
        "DIGEST-VALUE <key> [<key> ...]",
        "    Return a digest of each key's value, independent of the key name.",
        "ERROR <message>",
        "    Return an error reply with the given text.",
        "LOG <message>",
        "    Write a message to the server log.",
        "OBJECT <key>",
        "    Show low-level information about a key.",
        "POPULATE <count> [<prefix>] [<size>]",
        "    Create <count> string keys, skipping those that exist.",
        "PROTOCOL <type>",
        "    Return a sample reply of the given RESP type.",
        "RELOAD",
        "    Serialize every value in RDB format and load it back.",
        "SET-ACTIVE-EXPIRE (0|1)",
        "    Enable or disable active expiry. Reads never return expired keys.",
        "SET-DISABLE-DENY-SCRIPTS (0|1)",
        "    Allow or deny DEBUG PROTOCOL and DEBUG SLEEP in scripts.",
        "SLEEP <seconds>",
        "    Block every core for the given number of seconds.",
        "STRINGMATCH-LEN <length> <pattern>",
        "    Match <pattern> against <length> repetitions of 'a'.",
        "HELP",
        "    Prints this help.",
    ];
    reply.array(LINES.len());
    LINES.iter().for_each(|line| reply.status(line));
}

impl<K: Kernel> CommandContext<'_, K> {
    fn may_debug(&mut self) -> bool {
        let local = match self.kernel().peer_addr(self.conn_id()) {
            Some(addr) => addr.ip().to_canonical().is_loopback(),
            None => self
                .connection()
                .is_some_and(|conn| conn.modes.has(Modes::UNIX)),
        };
        match self.settings().debug_command.as_str() {
            "yes" => true,
            "local" => local,
            _ => false,
        }
    }

    fn debug_object(&mut self, request: &Request) {
        let slot = shards::Slot::of(request.args().get(2));
        let owner = self.slot_map().core_of(slot);
        let now = self.now_ms();
        self.scatter_to(
            &[owner],
            CoreQuery::DebugObject(request.clone(), now),
            Box::new(|_, responses, reply| match responses.into_iter().next() {
                Some(CoreResponse::Reply(bytes)) => reply.raw(&bytes),
                _ => unreachable!("the query returns a reply"),
            }),
        );
    }
}
