//! Seeded fuzzer driven by the command table.
//!
//! Requests are generated from each command's syntax and then mutated: wrong argument counts, types
//! and ranges. Six simulated servers receive the same requests: directly, inside `MULTI` and from a
//! script, on one core and on three. No server may panic or stop answering, and a data command must
//! fail with the same error everywhere.
//!
//! `FUZZ_SEED` and `FUZZ_CASES` (requests per command) select a different or longer run.

use crate::durable;
use netio::sim::Rng;
use shards::command::syntax::{self, Argument, ArgumentKind};
use shards::command::{COMMANDS_BY_NUMBER, Command, Flags, Handler};
use simulation::{Client, Recipe, Value, World};
use std::panic::{AssertUnwindSafe, catch_unwind};

/// Commands that open connections, stop the server, or take seconds and have no arguments.
const EXCLUDED: &[&str] = &[
    "failover",
    "migrate",
    "replicaof",
    "slaveof",
    "shutdown",
    "pfselftest",
];

/// Commands that can lock clients out or change limits. The servers are replaced after each of
/// them.
const DISRUPTIVE: &[&str] = &[
    "acl|setuser",
    "client|pause",
    "config|set",
    "namespace|config",
    "namespace|drop",
];

/// With three cores, each of these hash tags belongs to a different core.
const TAGS: [&str; 3] = ["{a}", "{b}", "{c}"];

/// Commands that create a key for each command group. `%` stands for the key.
const FIXTURES: &[(&str, &[&str])] = &[
    ("string", &["SET % 10"]),
    ("list", &["RPUSH % 1 2 m g"]),
    ("set", &["SADD % 1 2 m g"]),
    ("hash", &["HSET % 1 1 m 2 g x"]),
    ("sorted-set", &["ZADD % 1 1 2 m 3 g"]),
    ("geo", &["GEOADD % 1 1 1 2 2 m 3 3 g"]),
    ("hyperloglog", &["PFADD % m g"]),
    (
        "stream",
        &[
            "XADD % 1 m 1",
            "XADD % 2 m 2",
            "XADD % 3 m 3",
            "XGROUP CREATE % g 0",
            "XREADGROUP GROUP g m COUNT 2 STREAMS % >",
        ],
    ),
];

/// Boundary values. None of them is a valid size that would allocate hundreds of megabytes.
const NUMBERS: &str = "-1 -2 0 15 16 255 256 16384 65535 65536 4294967296 -2147483649 \
    281474976710655 4611686018427387904 9223372036854775 9223372036854775807 -9223372036854775807 \
    -9223372036854775808 18446744073709551615 0.5 1e308 -1e308 inf -inf nan";
const STRINGS: &str = "m g x  * $ > - + (1 [m ( # 1-* 0-0 \
    18446744073709551615-18446744073709551615 u8 i64 #1 [a- {a}* a\r\nb \0 é";

const FORWARD: &str = "return redis.pcall(unpack(ARGV))";
const LIBRARY: &str = "FUNCTION LOAD REPLACE \"#!lua name=l\\nredis.register_function('f', \
    function(keys) return keys end)\"";

/// Simulated time after which a request counts as blocked.
const TIMEOUT_NS: u64 = 200_000_000;

struct Generator {
    rng: Rng,
    command: &'static Command,
}

impl Generator {
    fn below(&mut self, bound: usize) -> usize {
        self.rng.below(bound as u64) as usize
    }

    fn pick(&mut self, choices: &str) -> String {
        let choices: Vec<&str> = choices.split(' ').collect();
        choices[self.below(choices.len())].to_owned()
    }

    fn key(&mut self) -> String {
        TAGS[self.below(TAGS.len())].to_owned() + &self.pick("key key key key other missing")
    }

    fn any(&mut self) -> String {
        match self.below(5) {
            0 => self.key(),
            1 => self.pick(STRINGS),
            _ => self.pick(NUMBERS),
        }
    }

    fn value(&mut self, argument: &Argument) -> String {
        match (argument.kind, argument.name.as_str()) {
            (ArgumentKind::Key, _) => self.key(),
            _ if self.rng.one_in(4) => self.any(),
            (_, "script") => "return 1".to_owned(),
            (_, "sha1") => "e0e1f9fabfc9d4800c877a703b823ac0578ff8db".to_owned(),
            (_, "function") => "f".to_owned(),
            (_, "db" | "destination-db" | "index1" | "index2") => self.pick("0 1 15 16 65535"),
            (_, "group") => "g".to_owned(),
            (_, "encoding" | "type") => self.pick("u1 u63 i8 i64 string"),
            (_, "parameter") => self.pick(
                "maxmemory timeout hz slowlog-max-len stream-node-max-entries \
                 list-max-listpack-size",
            ),
            (ArgumentKind::String | ArgumentKind::Pattern, _) if self.rng.one_in(4) => {
                self.pick(STRINGS)
            }
            _ => self.pick("0 1 1 1 2 2 3"),
        }
    }

    fn expand(&mut self, argument: &Argument, out: &mut Vec<String>) {
        if argument.optional && self.rng.one_in(2) {
            return;
        }
        let repeats = argument.multiple || (argument.optional && self.rng.one_in(8));
        let count = if repeats { 1 + self.below(3) } else { 1 };
        for index in 0..count {
            if index == 0 || argument.multiple_token || !argument.multiple {
                out.extend(argument.token.map(str::to_owned));
            }
            match argument.kind {
                ArgumentKind::PureToken => {}
                ArgumentKind::Block => argument
                    .arguments
                    .iter()
                    .for_each(|part| self.expand(part, out)),
                ArgumentKind::OneOf => {
                    let choice = self.below(argument.arguments.len());
                    self.expand(&argument.arguments[choice], out);
                }
                _ => out.push(self.value(argument)),
            }
        }
    }

    fn request(&mut self) -> Vec<String> {
        let mut args = Vec::new();
        syntax::parse(self.command.syntax)
            .iter()
            .for_each(|argument| self.expand(argument, &mut args));
        let at = self.below(args.len() + 1);
        match self.below(10) {
            0 => args.truncate(at),
            1 => drop(args.pop()),
            2 => args.insert(at, self.any()),
            3 | 4 if at < args.len() => args[at] = self.any(),
            _ => {}
        }
        self.command
            .full_name
            .split('|')
            .map(str::to_owned)
            .chain(args)
            .collect()
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Context {
    Direct,
    Multi,
    Script,
}

struct Server {
    world: World,
    client: Client,
    context: Context,
}

impl Server {
    fn all(seed: u64, has_wal: bool) -> Vec<Server> {
        let start = |cores, context| {
            let mut world = if has_wal {
                durable::world(seed, cores, "batch")
            } else {
                World::new(Recipe::new(seed, cores))
            };
            let mut client = world.client();
            // Namespace rules read a command's keys before its handler runs.
            assert_eq!(
                world
                    .ask(
                        &mut client,
                        "NAMESPACE CONFIG 0 default-ttl 1000000 max-keys 1000000"
                    )
                    .to_string(),
                "+OK"
            );
            assert_eq!(world.ask(&mut client, LIBRARY).to_string(), "\"l\"");
            world.ask(&mut client, "SCRIPT LOAD 'return 1'");
            Server {
                world,
                client,
                context,
            }
        };
        [1, 3]
            .into_iter()
            .flat_map(|cores| {
                [Context::Direct, Context::Multi, Context::Script]
                    .map(|context| start(cores, context))
            })
            .collect()
    }

    /// Creates `key` with the type that the group works on and `other` with a different type, on
    /// every core.
    fn load_fixtures(&mut self, group: &str, fallback: usize) {
        let own = FIXTURES
            .iter()
            .position(|(name, _)| *name == group.replace("bitmap", "string"))
            .unwrap_or(fallback);
        let mut lines = Vec::new();
        for tag in TAGS {
            lines.push(format!("DEL {tag}key {tag}other {tag}missing"));
            for (name, fixture) in [("key", own), ("other", usize::from(own == 0))] {
                lines.extend(
                    FIXTURES[fixture]
                        .1
                        .iter()
                        .map(|line| line.replace('%', &format!("{tag}{name}"))),
                );
            }
        }
        lines.iter().for_each(|line| self.client.send(line));
        for line in lines {
            let reply = self.world.reply(&mut self.client);
            assert!(!matches!(reply, Value::Error(_)), "{line}: {reply}");
        }
    }

    /// Sends a request in this server's context and returns its error, if it fails.
    fn error_of(&mut self, command: &Command, request: &[String]) -> Option<String> {
        let Server {
            world,
            client,
            context,
        } = self;
        let args: Vec<&[u8]> = request.iter().map(String::as_bytes).collect();
        match context {
            Context::Direct => client.send_words(&args),
            Context::Multi => {
                client.send("MULTI");
                client.send_words(&args);
                client.send("EXEC");
            }
            Context::Script => {
                // A declared key makes the script start on that key's core. A unique text keeps it
                // from being known as cross-shard.
                let key = args.get(1).copied().unwrap_or_default();
                let script = format!("{FORWARD} -- {}", world.net.now().monotonic.0);
                client.send_words(&[&[b"EVAL", script.as_bytes(), b"1", key], &args[..]].concat());
            }
        }

        let expected = if *context == Context::Multi { 3 } else { 1 };

        let is_data = is_keyspace_command(command);
        let is_resp = !matches!(command.name, "sync" | "psync");
        let mut replies = Vec::new();
        let timeout = world.net.now().monotonic.0 + TIMEOUT_NS;
        world.run_until("replies", |net| {
            client.pump();
            replies.extend(std::iter::from_fn(|| {
                is_resp.then(|| client.take_reply()).flatten()
            }));
            replies.len() >= expected || client.is_closed() || net.now().monotonic.0 > timeout
        });
        let may_block = command.flags.has(Flags::BLOCKING) && *context == Context::Direct;
        assert!(
            !is_data || may_block || replies.len() == expected,
            "replies: {replies:?}"
        );
        if !is_data || replies.is_empty() {
            std::mem::replace(client, world.client()).close();
            if is_data {
                // The blocked client must be gone before the next request.
                world.pass(std::time::Duration::from_millis(2));
            }
        }
        let reply = match replies.pop()? {
            Value::Array(mut results) if *context == Context::Multi => results.pop()?,
            reply => reply,
        };
        // As in Redis, an error that passes through a script ends at its first NUL.
        if let Value::Error(error) = reply {
            error.split('\0').next().map(str::to_owned)
        } else {
            None
        }
    }
}

/// Runs one request on every server. `step` names what was running if this panics.
fn run_case(servers: &mut [Server], command: &Command, request: &[String], step: &mut String) {
    let mut errors = Vec::new();
    for server in servers {
        *step = format!(
            "{request:?}, {:?}, {} cores",
            server.context,
            server.world.cores.len()
        );
        errors.push(server.error_of(command, request));
    }
    if is_keyspace_command(command) {
        // Each context has its own text for a wrong argument count.
        let agrees = |error: &Option<String>| {
            if command.takes(request.len()) {
                *error == errors[0]
            } else {
                error.is_some()
            }
        };
        assert!(errors.iter().all(agrees), "{request:?}: {errors:?}");
    }
}

/// Service commands also run on a shard, but transactions and scripts reject them.
fn is_keyspace_command(command: &Command) -> bool {
    matches!(command.handler, Handler::Shard(_)) && !command.flags.has(Flags::SERVICE)
}

fn fuzz(data_commands: bool, default_cases: u64) {
    let setting = |name, default| {
        std::env::var(name).map_or(default, |value| value.parse().expect("a number"))
    };
    let seed = setting("FUZZ_SEED", 1);
    let cases = setting("FUZZ_CASES", default_cases);
    let mut rng = Rng::new(seed);
    let mut servers = Server::all(seed, data_commands);
    let mut failures = Vec::new();
    for command in COMMANDS_BY_NUMBER {
        if EXCLUDED.contains(&command.full_name) || is_keyspace_command(command) != data_commands {
            continue;
        }
        let mut generator = Generator {
            rng: rng.fork(),
            command,
        };
        let mut step = format!("fixtures for {}", command.full_name);
        let outcome = catch_unwind(AssertUnwindSafe(|| {
            let fallback = generator.below(FIXTURES.len());
            // The servers' clocks differ, so a short TTL must not carry over to the next case.
            let sets_ttl = command.syntax.contains("seconds")
                && command.flags.has(Flags::WRITE)
                && !command.flags.has(Flags::BLOCKING);
            for case in 0..if command.syntax.is_empty() { 2 } else { cases } {
                if case == 0 || sets_ttl {
                    servers
                        .iter_mut()
                        .for_each(|server| server.load_fixtures(command.group, fallback));
                }
                run_case(&mut servers, command, &generator.request(), &mut step);
            }
        }));
        if outcome.is_err() {
            failures.push(step);
        }
        if outcome.is_err() || DISRUPTIVE.contains(&command.full_name) {
            servers = Server::all(seed, data_commands);
        }
    }
    assert!(failures.is_empty(), "seed {seed}:\n{}", failures.join("\n"));
    if data_commands {
        // Everything that was logged must replay.
        servers
            .iter_mut()
            .for_each(|server| durable::lose_power(&mut server.world, 2));
    }
}

#[test]
fn data_commands_fail_alike_in_every_context() {
    fuzz(true, 24);
}

#[test]
fn server_commands_survive_bad_arguments_in_every_context() {
    fuzz(false, 12);
}

#[test]
fn malformed_routing_arguments_change_nothing() {
    simulation::check(
        r#"
        a> MULTI
        = +OK
        a> EVAL "return 1" 1
        = +QUEUED
        a> EVAL "return 1" -1
        = +QUEUED
        a> MSET a 1 b 2 c
        = +QUEUED
        a> EXEC
        = [-ERR Number of keys can't be greater… -ERR Number of keys can't be negative -ERR wrong number of arguments for 'mset' command]
        a> EVAL "return redis.pcall('MOVE', KEYS[1], 16)" 1 a
        = -ERR DB index is out of range
        a> EVAL "return redis.pcall('COPY', KEYS[1], '{a}2', 'DB', 16)" 1 a
        = -ERR DB index is out of range
        a> DBSIZE
        = :0
        a> SET b 1
        = +OK
        a> EVAL "return redis.pcall('XREAD', 'STREAMS', 'a', 'b', 'x', 0)" 0
        = -ERR Invalid stream ID specified as stream command argument
        "#,
    );
}

#[test]
fn copy_logs_the_last_repeated_db_option() {
    for cores in [1, 3] {
        let mut world = durable::world(1, cores, "batch");
        simulation::play(&mut world, "a> SET a 1\n= +OK\na> COPY a d DB 1 DB 2\n= :1");
        durable::lose_power(&mut world, cores);
        simulation::play(&mut world, "a> SELECT 2\n= +OK\na> EXISTS d\n= :1");
    }
}
