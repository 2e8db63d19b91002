//! Every write command and timer at `maxmemory` and at a namespace's quota, beside a second tenant.

use crate::durable;
use netio::sim::Rng;
use shards::command::properties::Attribute;
use shards::command::{COMMANDS_BY_NUMBER, Command, Flags, Handler};
use simulation::{Client, Recipe, Value, World};
use std::time::Duration;

const KIB: i64 = 1 << 10;
const MIB: i64 = 1 << 20;

/// The other tenant's cache.
const CACHE_KEYS: i64 = 40;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Limit {
    Server,
    Namespace,
}

const SETUPS: [(Limit, u16); 4] = [
    (Limit::Server, 1),
    (Limit::Server, 3),
    (Limit::Namespace, 1),
    (Limit::Namespace, 3),
];

/// A tenant in database 1 and a neighbor in database 0.
struct Server {
    world: World,
    tenant: Client,
    neighbor: Client,
    limit: Limit,
}

impl Server {
    fn new(mut world: World, limit: Limit) -> Server {
        let mut tenant = world.client();
        let mut neighbor = world.client();
        world.ask(&mut tenant, "SELECT 1");
        for key in 0..CACHE_KEYS {
            world.ask(&mut neighbor, &format!("SETRANGE cache{key} 10000 x"));
        }
        Server {
            world,
            tenant,
            neighbor,
            limit,
        }
    }

    /// Sends space-separated arguments as the tenant.
    fn call(&mut self, line: &str) -> Value {
        self.call_args(&line.split(' ').collect::<Vec<_>>())
    }

    fn call_args(&mut self, args: &[&str]) -> Value {
        self.tenant
            .send_words(&args.iter().map(|arg| arg.as_bytes()).collect::<Vec<_>>());
        self.world.reply(&mut self.tenant)
    }

    #[track_caller]
    fn run(&mut self, line: &str) -> Value {
        let reply = self.call(line);
        assert!(!matches!(reply, Value::Error(_)), "{line:.80}: {reply}");
        reply
    }

    fn info(&mut self, field: &str) -> i64 {
        info_field(
            &self.world.ask(&mut self.neighbor, "INFO memory").text(),
            field,
        )
    }

    fn field(&mut self, line: &str, name: &str) -> i64 {
        let reply = self.run(line);
        reply
            .parts()
            .chunks(2)
            .find(|pair| pair[0].text() == name)
            .expect(name)[1]
            .integer()
    }

    /// The memory that the limit applies to.
    fn used(&mut self) -> i64 {
        if self.limit == Limit::Namespace {
            return self.field("NAMESPACE INFO 1", "memory");
        }
        let text = self.world.ask(&mut self.neighbor, "INFO memory").text();
        info_field(&text, "used_memory") - info_field(&text, "mem_not_counted_for_evict")
    }

    fn set_limit(&mut self, bytes: i64) {
        let setting = if self.limit == Limit::Server {
            "CONFIG SET maxmemory"
        } else {
            "NAMESPACE CONFIG 1 max-memory"
        };
        self.run(&format!("{setting} {bytes}"));
        self.pass_ms(250);
    }

    /// Leaves `bytes` of free memory, and returns the limit.
    fn leave_free(&mut self, bytes: i64) -> i64 {
        let limit = self.used() + bytes;
        self.set_limit(limit);
        limit
    }

    /// Puts the limit so far below the usage that no test's deletions make room.
    fn overfill(&mut self) {
        for tag in ["{a}", "{b}", "{c}"] {
            self.run(&format!("SETRANGE {tag}ballast {} x", 300 * KIB));
        }
        self.leave_free(-800 * KIB);
    }

    /// What may still be added once the limit is reached.
    fn reserve(&mut self) -> i64 {
        if self.limit == Limit::Server {
            (self.info("maxmemory") / 16).max(MIB)
        } else {
            64 * KIB
        }
    }

    fn pass_ms(&mut self, ms: u64) {
        self.world.pass(Duration::from_millis(ms));
    }

    fn is_full(&mut self) -> bool {
        self.info(if self.limit == Limit::Server {
            "memory_full"
        } else {
            "memory_full_namespaces"
        }) == 1
    }

    #[track_caller]
    fn assert_cache_is_intact(&mut self) {
        assert_eq!(
            self.world.ask(&mut self.neighbor, "DBSIZE").integer(),
            CACHE_KEYS
        );
    }
}

fn info_field(text: &str, field: &str) -> i64 {
    text.lines()
        .find_map(|line| line.strip_prefix(field)?.strip_prefix(':')?.parse().ok())
        .expect(field)
}

fn is_oom(reply: &Value) -> bool {
    matches!(reply, Value::Error(error) if error.contains("OOM command not allowed"))
}

const MACHINE: &str = r#"SM.DEFINE m 1 {"states":["a"],"initial":"a","transitions":[{"from":"a","event":"E","to":"a"}]}"#;
const POLLER: &str = r#"SM.DEFINE m 1 {"states":["a"],"initial":"a","transitions":[{"from":"a","event":"E","to":"a"}],"timeouts":[{"state":"a","after":"200ms","event":"E"}]}"#;

/// A request for each write command that a full server runs, after its fixtures. `#` stands for a
/// counter, `%` for a large unique string, and `TOKEN` for the token of the last claim. A new
/// command without `DENYOOM` fails the test until it is listed here.
const EXEMPT: &[(&[&str], &[&str])] = &[
    (
        &["SET k# v EX 1000"],
        &[
            "DEL k#",
            "UNLINK k#",
            "GETDEL k#",
            "DELEX k#",
            "DELIFEQ k# v",
            "SINK DISCARD k#",
            "PERSIST k#",
            "EXPIRE k# 900",
            "PEXPIRE k# 900000",
            "EXPIREAT k# 9000000000",
            "PEXPIREAT k# 9000000000000",
            "GETEX k# EX 900",
            "RENAME k# %",
            "RENAMENX k# %",
            "MOVE k# 2",
        ],
    ),
    (
        &["RPUSH k# a b c"],
        &[
            "LPOP k#",
            "RPOP k#",
            "BLPOP k# 1",
            "BRPOP k# 1",
            "LMPOP 1 k# LEFT",
            "BLMPOP 1 1 k# LEFT",
            "LREM k# 0 a",
            "LTRIM k# 0 0",
        ],
    ),
    (
        &["JSON.SET k# $ [1,2]"],
        &[
            "JSON.DEL k# $[0]",
            "JSON.FORGET k#",
            "JSON.CLEAR k#",
            "JSON.ARRPOP k#",
            "JSON.ARRTRIM k# $ 0 0",
        ],
    ),
    (&["SADD k# a b"], &["SPOP k#", "SREM k# a", "SMOVE k# % a"]),
    (
        &["HSET k# a 1 b 2"],
        &[
            "HDEL k# a",
            "HGETDEL k# FIELDS 1 a",
            "HGETEX k# EX 900 FIELDS 1 a",
            "HPERSIST k# FIELDS 1 a",
        ],
    ),
    (
        &["ZADD k# 1 a 2 b"],
        &[
            "ZREM k# a",
            "ZPOPMIN k#",
            "ZPOPMAX k#",
            "BZPOPMIN k# 1",
            "BZPOPMAX k# 1",
            "ZMPOP 1 k# MIN",
            "BZMPOP 1 1 k# MIN",
            "ZREMRANGEBYLEX k# - +",
            "ZREMRANGEBYRANK k# 0 0",
            "ZREMRANGEBYSCORE k# 0 1",
        ],
    ),
    (
        &[
            "XADD k# 1 a 1",
            "XADD k# 2 a 2",
            "XGROUP CREATE k# g 0",
            "XREADGROUP GROUP g c COUNT 1 STREAMS k# >",
        ],
        &[
            "XACK k# g 1",
            "XACKDEL k# g IDS 1 1",
            "XCFGSET k# IDMP-MAXSIZE 5",
            "XNACK k# g FAIL IDS 2 1 2 FORCE",
            "XDEL k# 1",
            "XDELEX k# IDS 1 1",
            "XTRIM k# MAXLEN 0",
            "XCLAIM k# g % 0 1",
            "XAUTOCLAIM k# g % 0 0",
            "XREADGROUP GROUP g % STREAMS k# >",
            "XGROUP DELCONSUMER k# g c",
            "XGROUP DESTROY k# g",
            "XGROUP SETID k# g 0",
        ],
    ),
    (
        &[
            "LEASE.GRANT 900000 ID #",
            "KV.PUT k# v",
            "LOCK.ACQUIRE m# #",
        ],
        &[
            "KV.DEL k#",
            "KV.COMPACT #",
            "KV.RETENTION REVISIONS #",
            "KV.TXN IF VALUE k# = v THEN DEL k# ELSE GET k#",
            "LEASE.RENEW #",
            "LEASE.REVOKE #",
            "LOCK.RELEASE m# #",
            "ELECTION.RESIGN m# #",
        ],
    ),
    (
        &[
            "JOB.ADD q# x",
            "JOB.ADD q# y",
            "JOB.SCHEDULE q# s @daily x",
            "JOB.CLAIM q# LEASE 900000",
        ],
        &[
            "JOB.CLAIM q# LEASE 900000",
            "JOB.HEARTBEAT q# 1 TOKEN",
            "JOB.ACK q# 1 TOKEN",
            "JOB.ACK q# 1 TOKEN RESULT %",
            "JOB.FAIL q# 1 TOKEN",
            "JOB.FAIL q# 1 TOKEN ERROR %",
            "JOB.CANCEL q# 1",
            "JOB.RETRY q# 1",
            "JOB.DEL q# 1",
            "JOB.PURGE q# ready",
            "JOB.DROP q#",
            "JOB.UNSCHEDULE q# s",
        ],
    ),
    (
        &[MACHINE, "SM.CONFIG ALLOWFLUSH 1", "SM.CREATE m ID i#"],
        &[
            "SM.DELETE i#",
            "SM.DELETE i# KEY k#",
            "SM.BATCH 2 get i# 2 delete i#",
            "SM.CONFIG HISTORY #",
            "SM.COMPACT #",
            "SM.FLUSH",
        ],
    ),
    (
        &["SQL.COMMIT d 1 # 0 0 0 BLOCK 1 0 0 PUT k# v"],
        &[
            "SQL.DESTROY d 1 # 0 0 0",
            "SQL.FORCECOMMIT d 1 # 0 0 0 BLOCK 1 0 0 DEL k#",
            "SQL.FORCESTAGE d 1 # 0 0 0 0 0 DEL k#",
            "SQL.FORCECOMMIT d 1 # 0 0 0 BLOCK 1 0 0 PUT k# %",
            "SQL.FORCESTAGE d 1 # 0 0 0 0 0 PUT k# %",
            "SQL.LOCK d 1 # 0 0 0 BLOCK 1 0 0 UPDATE WAIT k#",
            "SQL.RUN d 1 # 0 0 0 0 0 NEXT s ANY 1 1 1 1000000 0 1 ABSENT new#",
            "SQL.SEQUENCE d 1 # 0 0 0 s SET # 1",
            "SQL.STORES d 1 # 0 0 0 BLOCK 1 1",
            "SQL.FINISH d 1 # 0 0 0 0",
            "SQL.RESOLVE d 1 # 0 0 0 1",
            "SQL.SWEEP d 1 # 0 0 0",
        ],
    ),
    (
        &["SQL.STORES d 1 # 0 0 0 BLOCK 1 1"],
        &["SQL.CLOCK d 1 # 0 0 0 RESERVE"],
    ),
    (&[], &["KV.IMPORT BEGIN source"]),
    (&["FT.CREATE i# SCHEMA f TAG"], &["FT.DROPINDEX i#"]),
    (
        &["FT.CREATE i# SCHEMA f TAG", "FT.ALIASADD a# i#"],
        &["FT.ALIASDEL a#"],
    ),
    (
        &["CACHE.SET k# v EX 1000 TAGS 1 t#"],
        &[
            "CACHE.INVALIDATE TAGS 1 t#",
            "CACHE.INVALIDATE STALE 9000 TAGS 1 t#",
        ],
    ),
    (&["FT.DICTADD d# a b"], &["FT.DICTDEL d# a"]),
    (
        &["FT.SUGADD k# a 1", "FT.SUGADD k# b 1"],
        &["FT.SUGDEL k# a"],
    ),
    (
        &[],
        &["FLUSHDB", "FLUSHALL", "SWAPDB 2 3", "FUNCTION FLUSH"],
    ),
];

/// `MIGRATE` needs another server, and `FUNCTION DELETE` a library per request. Both only remove
/// data.
const UNTESTED: &[&str] = &["migrate", "function|delete"];

/// Requests that are refused, where arguments cannot be derived from the arity.
const REFUSED: &[&str] = &[
    "KV.TXN IF VERSION k = 0 THEN DEL k ELSE PUT k v",
    "SM.BATCH 2 delete i 2 create m",
    "BLMOVE a b LEFT LEFT 1",
    "MSETEX 1 k v",
    "SQL.PREPARE d 1 1 0 0 0 0 0 LOG 0 PUT k v",
];

const REQUESTS: usize = 24;
const LARGE_BYTES: i64 = 100 * KIB;

fn names(line: &str, command: &Command) -> bool {
    format!("{} ", line.to_ascii_lowercase())
        .starts_with(&format!("{} ", command.full_name.replace('|', " ")))
}

fn write_commands() -> impl Iterator<Item = &'static Command> {
    COMMANDS_BY_NUMBER
        .iter()
        .copied()
        .filter(|command| command.flags.has(Flags::WRITE))
}

#[test]
fn commands_that_add_data_are_refused() {
    for (limit, cores) in SETUPS {
        let mut server = Server::new(World::new(Recipe::new(1, cores)), limit);
        assert!(!server.is_full());
        server.overfill();
        assert!(server.is_full(), "{limit:?}, {cores} cores");
        for command in write_commands().filter(|command| command.flags.has(Flags::DENYOOM)) {
            // Function libraries and index definitions are not part of a namespace's memory.
            if limit == Limit::Namespace && !matches!(command.handler, Handler::Shard(_)) {
                continue;
            }
            let count = usize::from(command.arity.unsigned_abs());
            let args = command
                .full_name
                .split('|')
                .chain(["2", "1"])
                .chain(std::iter::repeat("1"))
                .take(count);
            let line = REFUSED
                .iter()
                .find(|line| names(line, command))
                .map_or_else(|| args.collect::<Vec<_>>().join(" "), |line| (*line).into());
            let reply = server.call(&line);
            assert!(is_oom(&reply), "{line}: {reply}; {limit:?}, {cores} cores");
        }
        server.assert_cache_is_intact();
        assert_eq!(
            is_oom(&server.world.ask(&mut server.neighbor, "SET k v")),
            limit == Limit::Server
        );
    }
}

/// Runs a request directly, in a transaction or from a script.
fn call_in_any_context(server: &mut Server, command: &Command, line: &str, rng: &mut Rng) -> Value {
    let is_plain =
        matches!(command.handler, Handler::Shard(_)) && !command.flags.has(Flags::SERVICE);
    match if is_plain { rng.below(3) } else { 0 } {
        0 => server.call(line),
        1 => {
            server.run("MULTI");
            server.run("GET other");
            server.run(line);
            match server.call("EXEC") {
                Value::Array(mut replies) => replies.remove(1),
                error => error,
            }
        }
        _ => server.call_args(
            &[
                &["EVAL", "return redis.pcall(unpack(ARGV))", "0"],
                &line.split(' ').collect::<Vec<_>>()[..],
            ]
            .concat(),
        ),
    }
}

fn run_exempt_commands(limit: Limit, cores: u16) {
    let mut rng = Rng::new(u64::from(cores));
    // RESP cannot reach the commands of the memcached port.
    let is_tested = |command: &&Command| {
        !UNTESTED.contains(&command.full_name) && !command.properties.has(Attribute::Memcached)
    };
    for command in write_commands().filter(is_tested) {
        let all = EXEMPT
            .iter()
            .flat_map(|(fixtures, lines)| lines.iter().map(move |line| (*fixtures, *line)));
        let cases: Vec<_> = all.filter(|(_, line)| names(line, command)).collect();
        assert!(
            !cases.is_empty() || command.flags.has(Flags::DENYOOM),
            "{} runs on a full server and is not listed",
            command.full_name
        );
        for (fixtures, template) in cases {
            let context = format!("{template}; {limit:?}, {cores} cores");
            let mut server = Server::new(World::new(Recipe::new(rng.below(1000), cores)), limit);
            let requests = if template.contains('%') { REQUESTS } else { 4 };
            let mut lines = Vec::new();
            for number in (1..=requests).map(|number| number.to_string()) {
                let last = fixtures
                    .iter()
                    .map(|line| server.run(&line.replace('#', &number)))
                    .collect::<Vec<_>>()
                    .pop();
                let token = last
                    .filter(|_| template.contains("TOKEN"))
                    .map_or(0, |claim| claim.parts()[1].integer());
                let large = format!("{number}{}", "x".repeat(LARGE_BYTES as usize));
                lines.push(
                    template
                        .replace('#', &number)
                        .replace("TOKEN", &token.to_string())
                        .replace('%', &large),
                );
            }
            server.overfill();
            let before = server.info("used_memory_dataset");
            for (index, line) in lines.iter().enumerate() {
                let reply = call_in_any_context(&mut server, command, line, &mut rng);
                // A quota refuses `SMOVE` at once, because it can create keys.
                let may_be_refused =
                    template.contains('%') && (index > 0 || command.name == "smove");
                assert!(
                    !matches!(reply, Value::Error(_)) || (may_be_refused && is_oom(&reply)),
                    "{context}: {reply}"
                );
            }
            let growth = server.info("used_memory_dataset") - before;
            assert!(
                growth <= server.reserve() + 5 * LARGE_BYTES,
                "{context}: grew by {growth} bytes"
            );
        }
    }
}

#[test]
fn exempt_commands_run_within_the_server_reserve() {
    [1, 3]
        .into_iter()
        .for_each(|cores| run_exempt_commands(Limit::Server, cores));
}

#[test]
fn exempt_commands_run_within_the_namespace_reserve() {
    [1, 3]
        .into_iter()
        .for_each(|cores| run_exempt_commands(Limit::Namespace, cores));
}

#[test]
fn full_server_refuses_only_growing_or_huge_transactions() {
    for cores in [1, 3] {
        let mut server = Server::new(World::new(Recipe::new(1, cores)), Limit::Server);
        server.run("MSET {a}k 1 {b}k 2");
        server.overfill();
        for line in ["MULTI", "GET {a}k", "DEL {a}k", "DEL {b}k"] {
            server.run(line);
        }
        assert_eq!(server.run("EXEC").to_string(), r#"["1" :1 :1]"#);
        for line in [
            "SET k v".to_owned(),
            format!("DEL {}", "k".repeat(server.reserve() as usize)),
        ] {
            server.run("MULTI");
            assert!(is_oom(&server.call(&line)));
            assert!(server.call("EXEC").to_string().starts_with("-EXECABORT"));
        }
    }
}

#[test]
fn scripts_and_transactions_cannot_outgrow_the_reserve() {
    let scripts = [
        "for i = 1, 200 do redis.call('SETRANGE', '{a}' .. i, 50000, 'x') end",
        "for i = 1, 200 do redis.call('SET', 'k' .. i, string.rep('x', 50000)) end",
        "#!lua flags=allow-oom\nfor i = 1, 200 do redis.call('RPUSH', KEYS[1], string.rep('x', \
         50000)) end",
    ];
    let transactions = [
        "SETRANGE k# 50000 x",
        "SETRANGE {a}# 50000 x",
        "COPY {a}source k#",
    ];
    for (limit, cores) in SETUPS {
        for body in scripts.iter().chain(&transactions) {
            let mut server = Server::new(World::new(Recipe::new(1, cores)), limit);
            server.run("SETRANGE {a}source 50000 x");
            server.leave_free(MIB);
            let before = server.info("used_memory_dataset");
            let reply = if scripts.contains(body) {
                server.call_args(&["EVAL", body, "1", "{a}k"])
            } else {
                server.run("MULTI");
                (0..200).for_each(|number| _ = server.run(&body.replace('#', &number.to_string())));
                server.run("EXEC").parts()[199].clone()
            };
            let growth = server.info("used_memory_dataset") - before;
            let context = format!("{body}; {limit:?}, {cores} cores");
            assert!(is_oom(&reply), "{context}: {reply}");
            assert!(
                (MIB..2 * MIB + server.reserve()).contains(&growth),
                "{context}: grew by {growth} bytes"
            );
        }
    }
}

#[test]
fn sql_commits_that_waited_are_checked_again() {
    for cores in [1, 3] {
        let mut server = Server::new(World::new(Recipe::new(1, cores)), Limit::Namespace);
        (0..3000).for_each(|part| _ = server.run(&format!("SQL.STAGE d 1 1 0 0 0 0 {part} DEL k")));
        let max = server.leave_free(100 * KIB);
        let mut clients: Vec<Client> = (0..40).map(|_| server.world.client()).collect();
        clients
            .iter_mut()
            .for_each(|client| _ = server.world.ask(client, "SELECT 1"));
        // The small commits wait while the large one is applied.
        server.tenant.send("SQL.COMMIT d 1 1 0 0 0 BLOCK 0 1 3000");
        server.tenant.pump();
        for (client, number) in clients.iter_mut().zip(2..) {
            client.send(&format!(
                "SQL.COMMIT d 1 {number} 0 0 0 BLOCK 0 0 0 PUT k{number} {}",
                "x".repeat(50_000)
            ));
            client.pump();
        }
        let refused = clients
            .iter_mut()
            .map(|client| server.world.reply(client))
            .filter(is_oom)
            .count();
        server.world.reply(&mut server.tenant);
        assert!(
            refused > 0 && server.used() <= max + 100 * KIB,
            "{refused} refused, {cores} cores"
        );
    }
}

#[test]
fn a_pipeline_grows_one_collection_up_to_the_quota() {
    for cores in [1, 3] {
        let mut server = Server::new(World::new(Recipe::new(1, cores)), Limit::Namespace);
        server.set_limit(200 * KIB);
        let line = format!("RPUSH list {}", "x".repeat(10_000));
        (0..60).for_each(|_| server.tenant.send(&line));
        let refused = (0..60)
            .filter(|_| is_oom(&server.world.reply(&mut server.tenant)))
            .count();
        assert!(
            (38..=41).contains(&refused),
            "{refused} refused on {cores} cores"
        );
    }
}

#[test]
fn a_backfill_pauses_at_the_quota() {
    for cores in [1, 3] {
        let mut server = Server::new(World::new(Recipe::new(1, cores)), Limit::Namespace);
        for key in 0..600 {
            let tags: Vec<_> = (0..40).map(|tag| format!("{key}-{tag}")).collect();
            server.run(&format!("HSET doc:{key} ids {}", tags.join(",")));
        }
        server.leave_free(50 * KIB);
        server.run("FT.CREATE large SCHEMA ids TAG");
        let reply = server
            .call("FT.SEARCH large * LIMIT 0 0 TIMEOUT 0")
            .to_string();
        assert!(
            reply.starts_with("-OOM the index does not fit in 'max-memory'"),
            "{reply}"
        );
        let paused = server.used();
        server.set_limit(0);
        assert_eq!(
            server
                .run("FT.SEARCH large * LIMIT 0 0 TIMEOUT 0")
                .to_string(),
            "[:600]"
        );
        assert!(server.used() > paused);
    }
}

#[test]
fn eviction_counts_the_index_memory_that_it_frees() {
    const DOCUMENTS: i64 = 300;
    for (limit, cores) in SETUPS {
        let mut server = Server::new(World::new(Recipe::new(1, cores)), limit);
        server.run("FT.CREATE large SCHEMA ids TAG");
        let empty = server.used();
        // A document's part of the index is several times as large as its hash.
        for key in 0..DOCUMENTS {
            let tags: Vec<_> = (0..100).map(|tag| format!("{key}-{tag}")).collect();
            server.run(&format!("HSET doc:{key} ids {}", tags.join(",")));
        }
        server.run("CONFIG SET maxmemory-policy allkeys-random");
        let quarter = (server.used() - empty) / 4;
        server.leave_free(-quarter);
        // A namespace evicts only when it is written to.
        (0..cores * 8).for_each(|key| _ = server.run(&format!("SET other:{key} v")));
        let found = server.run("FT.SEARCH large * LIMIT 0 0 TIMEOUT 0").parts()[0].integer();
        assert!(
            (DOCUMENTS * 2 / 3..DOCUMENTS * 5 / 6).contains(&found),
            "{found} documents are left; {limit:?}, {cores} cores"
        );
    }
}

/// A server with a WAL that may evict.
fn evicting_server(limit: Limit, cores: u16) -> Server {
    let mut server = Server::new(durable::world(1, cores, "batch"), limit);
    server.run("CONFIG SET maxmemory-policy allkeys-lru");
    server
}

#[test]
fn history_is_compacted_before_eviction_or_oom() {
    for (limit, cores) in SETUPS {
        let mut server = evicting_server(limit, cores);
        server.run(MACHINE);
        server.run(&format!(
            r#"SM.CREATE m ID i CTX {{"data":"{}"}}"#,
            "x".repeat(30_000)
        ));
        for value in 0..5 {
            server
                .world
                .ask(&mut server.neighbor, &format!("KV.PUT quiet {value}"));
        }
        let max = server.leave_free(4 * MIB);
        let put = format!("KV.PUT k {}", "x".repeat(30_000));
        for _ in 0..100 {
            server.run(&put);
            server.run("SM.APPLY i E");
        }
        server.pass_ms(300);
        assert!(
            (MIB / 2..=max / 4 + 64 * KIB).contains(&server.info("mem_history")),
            "{limit:?}, {cores} cores"
        );
        assert!(server.info("history_memory_compactions") > 0);
        assert_eq!(
            server
                .world
                .ask(&mut server.neighbor, "KV.HISTORY quiet")
                .to_string()
                .matches("quiet")
                .count(),
            5
        );

        // Live data takes the history's place at once, on whichever core it is.
        let free = max - server.used() + server.info("mem_history");
        let keys = (free - 600 * KIB) / (40 * KIB);
        (0..keys).for_each(|key| _ = server.run(&format!("SETRANGE data{key} {} x", 32 * KIB)));
        server.pass_ms(300);
        assert_eq!(server.run("DBSIZE").integer(), keys);
        assert!(server.used() <= max + max / 64, "{limit:?}, {cores} cores");
        server.assert_cache_is_intact();

        let status = server.run("KV.STATUS").to_string();
        server.set_limit(0);
        durable::lose_power(&mut server.world, 2);
        let mut client = server.world.client();
        server.world.ask(&mut client, "SELECT 1");
        assert_eq!(
            server.world.ask(&mut client, "KV.STATUS").to_string(),
            status
        );
    }
}

#[test]
fn the_share_of_history_is_a_setting() {
    for (percent, bytes) in [(10, 400 * KIB), (50, 2000 * KIB)] {
        let mut server = Server::new(
            World::new(Recipe::new(1, 2).set("history-max-percent", &percent.to_string())),
            Limit::Namespace,
        );
        server.set_limit(4000 * KIB);
        (0..80).for_each(|_| _ = server.run(&format!("KV.PUT k {}", "x".repeat(30_000))));
        server.pass_ms(300);
        assert!(
            (bytes * 3 / 4..=bytes).contains(&server.info("mem_history")),
            "{percent}%"
        );
    }
}

#[test]
fn deleting_versioned_keys_frees_unretained_history() {
    for (limit, cores) in SETUPS {
        for keeps_all in [false, true] {
            let mut server = Server::new(World::new(Recipe::new(1, cores)), limit);
            server.run(if keeps_all {
                "KV.RETENTION REVISIONS 0"
            } else {
                "KV.STATUS"
            });
            server.leave_free(MIB);
            assert!(
                (0..100).any(|key| is_oom(
                    &server.call(&format!("KV.PUT k{key} {}", "x".repeat(30_000)))
                ))
            );
            // Deleting must work even well above the limit.
            server.leave_free(-100 * KIB);
            assert!(server.is_full());
            let revision = server.run("KV.DEL k PREFIX").parts()[0].integer();
            server.pass_ms(300);
            assert_eq!(
                (
                    server.is_full(),
                    server.field("KV.STATUS", "compacted") == 0
                ),
                (keeps_all, keeps_all),
                "{limit:?}, {cores} cores"
            );
            if keeps_all {
                server.run(&format!("KV.COMPACT {revision}"));
                server.pass_ms(300);
            }
            server.run("KV.PUT k v");
        }
    }
}

fn start_pollers(server: &mut Server) {
    server.run(POLLER);
    for id in 0..20 {
        server.run(&format!(
            r#"SM.CREATE m ID {id} CTX {{"data":"{}"}}"#,
            "x".repeat(10_000)
        ));
    }
}

fn next_offset(server: &mut Server) -> i64 {
    let status: serde_json::Value =
        serde_json::from_str(&server.run("SM.STATUS").text()).expect("JSON");
    status["next_offset"].as_i64().expect("an offset")
}

#[test]
fn timeouts_keep_firing_in_bounded_memory() {
    for (limit, cores) in SETUPS {
        let mut server = evicting_server(limit, cores);
        start_pollers(&mut server);
        let max = server.leave_free(2 * MIB);
        let offset = next_offset(&mut server);
        server.pass_ms(4100);
        assert!(
            next_offset(&mut server) - offset >= 20 * 20,
            "{limit:?}, {cores} cores"
        );
        assert!(server.used() <= max, "{limit:?}, {cores} cores");
        assert_eq!(server.info("timers_deferred"), 0);
        server.assert_cache_is_intact();
    }
}

#[test]
fn only_timers_that_add_data_wait_for_memory() {
    for (limit, cores) in SETUPS {
        let context = format!("{limit:?}, {cores} cores");
        let mut server = evicting_server(limit, cores);
        server.run("SM.CONFIG HISTORY 0 KEYTTL 6000");
        start_pollers(&mut server);
        server.run("SM.CREATE m ID gone");
        server.run("SM.DELETE gone KEY once");
        let first_run = server
            .call_args(&["JOB.SCHEDULE", "q", "s", "* * * * * *", &"x".repeat(60_000)])
            .integer();
        for line in [
            "JOB.ADD q expires PRIORITY 9 ATTEMPTS 1",
            "JOB.CLAIM q LEASE 6000",
            "JOB.ADD q delayed DELAY 6000",
            "KV.INCR k TTL 6000",
        ] {
            server.run(line);
        }
        let max = server.leave_free(2 * MIB);
        server.pass_ms(5000);
        assert_eq!(server.info("timers_deferred"), 21, "{context}");
        assert!(server.used() <= max + max / 32, "{context}");

        // Deferred timers log nothing, and do not hold up those behind them.
        let offset = next_offset(&mut server);
        let ready = server.field("JOB.STATS q", "ready");
        server.pass_ms(1500);
        assert_eq!(
            next_offset(&mut server),
            offset + 1,
            "only the tombstone was removed; {context}"
        );
        assert_eq!(
            (
                server.field("JOB.STATS q", "ready"),
                server.field("JOB.STATS q", "dead")
            ),
            (ready + 1, 1),
            "{context}"
        );
        assert_eq!(server.run("KV.GET k").to_string(), "nil");
        server.assert_cache_is_intact();

        server.run("CONFIG SET maxmemory 1gb");
        server.run("NAMESPACE CONFIG 1 max-memory 0");
        server.pass_ms(300);
        assert_eq!(server.info("timers_deferred"), 0, "{context}");
        assert!(next_offset(&mut server) > offset + 20);
        let occurrences = (server.world.net.now().wall.0 as i64 - first_run) / 1000 + 1;
        assert_eq!(
            server.field("JOB.STATS q", "ready"),
            occurrences + 1,
            "{context}"
        );
    }
}

#[test]
fn schedule_runs_without_evicting_a_full_cache() {
    for cores in [1, 3] {
        let mut server = Server::new(
            World::new(Recipe::new(1, cores).set("maxmemory-policy", "allkeys-lru")),
            Limit::Server,
        );
        server.call_args(&[
            "JOB.SCHEDULE",
            "q",
            "s",
            "* * * * * *",
            &"x".repeat(2000),
            "KEEP",
            "0",
        ]);
        server.leave_free(MIB);
        for key in 0..300 {
            server.world.ask(
                &mut server.neighbor,
                &format!("SETRANGE filler{key} 10000 x"),
            );
        }
        server.world.ask(&mut server.neighbor, "DEL filler299");
        server.pass_ms(300);
        let keys = server.world.ask(&mut server.neighbor, "DBSIZE").integer();
        server.pass_ms(12_000);
        assert!(server.field("JOB.STATS q", "ready") >= 12);
        assert_eq!(
            server.world.ask(&mut server.neighbor, "DBSIZE").integer(),
            keys,
            "{cores} cores"
        );
        assert!(!server.is_full());
    }
}
