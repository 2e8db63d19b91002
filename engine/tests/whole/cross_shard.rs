//! The cost of cross-shard commands, by counters: locks, shard transfers, bytes copied and bytes
//! logged.

use base::slot_map::SlotMap;
use shards::command::properties::Attribute;
use shards::command::{COMMANDS_BY_NUMBER, Spread};
use shards::{Db, Slot, number};
use simulation::{Client, Recipe, World};
use std::time::Duration;

/// Elements of each large value. Copying any of them exceeds [`SMALL_BYTES`].
const ELEMENTS: usize = 1100;
const SMALL_BYTES: u64 = 1000;

/// Commands whose cost on one shard does not depend on the size of the large values. `{a}` and
/// `{b}` are on different shards.
const CHEAP: &str = "
    SINTER {a}set {b}few; SINTERCARD 2 {a}set {b}set LIMIT 3; SDIFF {b}few {a}set; SUNION {a}few \
    {b}few; SUNION {a}list {b}few
    SINTERSTORE {b}out {a}set {b}few; SDIFFSTORE {a}out {b}few {a}set; SUNIONSTORE {b}old1 {a}few; \
    SINTER {a}stream {b}few
    SMOVE {a}set {b}set m1; SMOVE {a}set {b}new m2; SMOVE {a}set {b}list m3; SMOVE {a}set {b}set \
    none; SMOVE {b}new {a}set m2
    ZINTER 2 {a}zset {b}few WITHSCORES; ZINTERCARD 2 {a}zset {b}few; ZDIFF 2 {b}few {a}zset; \
    ZUNION 2 {a}few {b}few
    ZINTERSTORE {a}out 3 {a}zset {b}zset {b}few; ZDIFFSTORE {b}out 2 {b}few {a}zset; ZUNIONSTORE \
    {b}old2 1 {a}few
    ZRANGESTORE {b}out {a}zset 0 9; GEOSEARCHSTORE {b}out {a}zset FROMLONLAT 13 38 BYRADIUS 1 km
    GEORADIUS {a}zset 13 38 1 km STORE {b}out; GEORADIUSBYMEMBER {a}zset place 1 km STORE {b}out
    SORT {a}list ALPHA LIMIT 0 2 STORE {b}out; SORT {a}few GET {b}hash*->m8 ALPHA
    LMOVE {a}list {b}list LEFT RIGHT; BLMOVE {a}list {b}list RIGHT RIGHT 0; RPOPLPUSH {a}list \
    {b}set; BRPOPLPUSH {a}list {b}list 0
    LMPOP 2 {a}none {b}list LEFT COUNT 2; BLMPOP 0 2 {a}list {b}list RIGHT; BLPOP {a}none {b}list \
    0; BRPOP {a}list {b}list 0
    ZMPOP 2 {a}none {b}zset MIN; BZMPOP 0 2 {a}zset {b}zset MIN; BZPOPMIN {a}zset {b}zset 0; \
    BZPOPMAX {a}none {b}zset 0
    XREAD COUNT 1 STREAMS {a}stream {b}stream 0 5; XREADGROUP GROUP g c COUNT 1 STREAMS {a}stream \
    {b}stream > >
    XREADGROUP GROUP g d COUNT 1 STREAMS {a}stream {b}stream 0 >; XREADGROUP GROUP g c STREAMS \
    {a}stream {b}none > >
    XREADGROUP GROUP g c STREAMS {a}stream {b}stream > $; XREADGROUP GROUP g c STREAMS {b}stream \
    {a}stream 0 0
    MSET {a}s abc {b}s abd; MGET {a}s {b}set; EXISTS {a}set {b}set; TOUCH {a}set {b}set; DEL \
    {a}old1 {b}none; UNLINK {a}old2 {b}none
    MSETNX {a}text 1 {b}set 2; MSETEX 2 {a}old3 1 {b}old3 2 XX KEEPTTL; LCS {a}s {b}s; LCS {a}set \
    {b}s; BITOP AND {b}text {a}s {b}s
    PFCOUNT {a}none {b}set; PFADD {b}hll x y; PFMERGE {a}hll {b}hll; PFCOUNT {a}hll {b}hll
    JSON.MSET {a}doc $ [1] {b}doc $ [2] {a}doc $[0] 3; JSON.MSET {a}doc $[0] 4 {b}doc $[1] 5; \
    JSON.MSET {a}doc $ 6 {b}set $ 7
    JSON.MGET {b}doc {a}set {a}doc {b}none $[0]; JSON.MGET {a}doc {b}doc $[
    RENAMENX {a}set {b}set; RENAMENX {a}text {b}s; COPY {a}zset {b}zset; COPY {a}s {b}old4 \
    REPLACE; RENAME {b}s {a}old4
    RENAME {a}list {b}list; RENAME {a}stream {b}stream; LRANGE {b}list 0 2; XINFO GROUPS {b}stream
    RENAME {a}set {b}set; RENAMENX {a}zset {b}moved; RENAME {a}hashm7 {b}hashm7; ZPOPMAX {b}moved; \
    HDEL {b}hashm7 9
    EVAL \"return redis.call('RENAME', KEYS[1], KEYS[2])\" 2 {b}set {a}set; SREM {a}set m9";

/// Commands that copy one large value, as they do on one shard.
const COPYING: &str = "RENAME {a}text {b}text; COPY {b}list {a}list DB 1; COPY {b}hashm7 {a}h";

fn lines(text: &str) -> impl Iterator<Item = &str> {
    text.split([';', '\n'])
        .map(str::trim)
        .filter(|line| !line.is_empty())
}

struct Server {
    world: World,
    client: Client,
}

impl Server {
    fn new(seed: u64, cores: u16) -> Server {
        let [a, b] = [b"a", b"b"].map(|tag| SlotMap::new(cores).core_of(Slot::of(tag)));
        assert!(cores == 1 || a != b);
        let mut world = World::new(
            Recipe::new(seed, cores)
                .with_directory("/data")
                .set("list-max-listpack-size", "64"),
        );
        world.recover();
        Server {
            client: world.client(),
            world,
        }
    }

    fn filled(cores: u16) -> Server {
        let mut server = Server::new(1, cores);
        let all = |element: fn(usize) -> String| {
            (1..=ELEMENTS).map(element).collect::<Vec<_>>().join(" ")
        };
        let members = all(|n| format!("m{n}"));
        let scored = all(|n| format!("{n} m{n}"));
        let text = "x".repeat(20_000);
        for tag in ["{a}", "{b}"] {
            let mut setup = format!(
                "SADD {tag}few m7; RPUSH {tag}list {members}; ZADD {tag}zset {scored}; GEOADD \
                 {tag}zset 13 38 place; SET {tag}text {text}
                 HSET {tag}hashm7 m8 found {scored}; XGROUP CREATE {tag}stream g 0 MKSTREAM; \
                 EXPIREAT {tag}list 9999999999"
            );
            setup.extend(
                ["set", "old1", "old2", "old3", "old4"]
                    .map(|key| format!(";SADD {tag}{key} {members}")),
            );
            setup.extend((1..=20).map(|id| format!(";XADD {tag}stream {id} f {}", &text[..100])));
            assert!(
                server
                    .pipeline(&setup)
                    .iter()
                    .all(|reply| !reply.starts_with('-'))
            );
        }
        server
    }

    fn pipeline(&mut self, text: &str) -> Vec<String> {
        lines(text).for_each(|line| self.client.send(line));
        lines(text)
            .map(|_| self.world.reply(&mut self.client).to_string())
            .collect()
    }

    fn counters<const N: usize>(&mut self, names: [&str; N]) -> [u64; N] {
        let info = self.pipeline("INFO everything").remove(0);
        names.map(|name| {
            let (_, rest) = info
                .split_once(name)
                .unwrap_or_else(|| panic!("INFO has no {name}"));
            rest.split(|c: char| !c.is_ascii_digit())
                .next()
                .unwrap()
                .parse()
                .unwrap()
        })
    }

    /// The statistics of commands and errors, without their times.
    fn failures(&mut self) -> Vec<String> {
        let info = self.pipeline("INFO commandstats errorstats").remove(0);
        let untimed = |line: &str| {
            let fields = line.split(',').filter(|field| !field.starts_with("usec"));
            fields.collect::<Vec<_>>().join(",")
        };
        let lines = info.split("\\r\\n").map(untimed);
        let mut lines: Vec<_> = lines.filter(|line| line.contains("stat_")).collect();
        lines.sort();
        lines
    }
}

#[test]
fn multi_key_commands_cost_the_same_across_shards() {
    for command in COMMANDS_BY_NUMBER
        .iter()
        .filter(|command| !matches!(command.spread, Spread::Single | Spread::Everywhere))
        // RESP cannot reach these. They are split like `MGET`.
        .filter(|command| !command.properties.has(Attribute::Memcached))
    {
        assert!(
            lines(CHEAP).any(|line| line.starts_with(&format!("{} ", command.name.to_uppercase()))),
            "no case for {}",
            command.name
        );
    }
    for in_multi in [false, true] {
        let mut servers = [1, 3].map(Server::filled);
        let counters =
            |server: &mut Server| server.counters(["cross_shard_bytes:", "log_payload_bytes:"]);
        let mut before = servers.each_mut().map(counters);
        for (line, copied_max) in lines(CHEAP)
            .map(|line| (line, SMALL_BYTES))
            .chain(lines(COPYING).map(|line| (line, 21_000)))
        {
            let text = if in_multi {
                format!("MULTI; {line}; EXEC")
            } else {
                line.to_owned()
            };
            let [expected, replies] = servers.each_mut().map(|server| server.pipeline(&text));
            assert_eq!(replies, expected, "{text}");
            let after = servers.each_mut().map(counters);
            let [[_, logged_alone], [copied, logged]] =
                [0, 1].map(|server| [0, 1].map(|n| after[server][n] - before[server][n]));
            assert!(
                copied <= copied_max && logged <= logged_alone + 200,
                "{text}: copied {copied}, logged {logged} against {logged_alone}"
            );
            before = after;
        }
        let [one, several] = &mut servers;
        let live = several.pipeline("DEBUG DIGEST");
        several
            .world
            .cores
            .iter()
            .for_each(|core| core.shard().check());
        several.world.power_cycle(2);
        several.client = several.world.client();
        assert_eq!(several.pipeline("DEBUG DIGEST"), live);
        // The stream has delivery times, which differ between the servers.
        let contents = "XPENDING {b}stream g; DEL {b}stream; DEBUG DIGEST; EXPIRETIME {b}list";
        assert_eq!(several.pipeline(contents), one.pipeline(contents));
    }
}

#[test]
fn a_union_is_counted_without_locks_and_as_on_one_shard() {
    let visitors = |from: usize| {
        (from..from + 3000)
            .map(|n| format!(" u{n}"))
            .collect::<String>()
    };
    let setup = format!(
        "PFADD {{a}}dense{}; PFADD {{b}}dense{}; PFADD {{a}}few u1 x; PFADD {{b}}few x y; \
         SET {{a}}text x; SET {{b}}text x; SADD {{a}}set x; SADD {{b}}set x",
        visitors(0),
        visitors(2000)
    );
    let names = ["dense", "few", "none", "text", "set"];
    let keys = || {
        ["{a}", "{b}"]
            .into_iter()
            .flat_map(|tag| names.map(|name| format!("{tag}{name}")))
    };
    let mut counts = String::new();
    for first in keys() {
        for second in keys() {
            counts.extend(keys().map(|third| format!("PFCOUNT {first} {second} {third};")));
        }
    }
    let [mut one, mut several] = [1, 3].map(|cores| Server::new(1, cores));
    assert_eq!(several.pipeline(&setup), one.pipeline(&setup));
    assert_eq!(several.pipeline(&counts), one.pipeline(&counts));
    assert_eq!(several.counters(["cross_shard_locked_ops:"]), [0]);
    let calls = ["cmdstat_pfcount:calls=", "errorstat_WRONGTYPE:count="];
    assert_eq!(several.counters(calls), one.counters(calls));
}

#[test]
fn a_command_that_fails_on_any_shards_counts_as_one_failure() {
    let setup = "SET {a}text x; SET {b}text x";
    let mut failing = String::new();
    for keys in ["{a}text {b}text", "{a}none {b}text", "{a}text {b}none"] {
        for line in [
            format!("PFCOUNT {keys}"),
            format!("XREAD STREAMS {keys} 0 0"),
            format!("XREADGROUP GROUP g c STREAMS {keys} > >"),
            format!("SUNION {keys}"),
            format!("SINTERSTORE {{a}}out {keys}"),
            format!("LMPOP 2 {keys} LEFT"),
            format!("BLPOP {keys} 0"),
        ] {
            failing += &format!("{line}; MULTI; {line}; GET {{a}}none; EXEC;");
        }
        failing += &format!("EVAL return(redis.pcall(ARGV[1],unpack(KEYS))) 2 {keys} PFCOUNT;");
    }
    let [one, several] = [1, 3].map(|cores| {
        let mut server = Server::new(1, cores);
        server.pipeline(setup);
        server.pipeline(&failing);
        server.failures()
    });
    assert_eq!(several, one);
    let expected = "cmdstat_xread:calls=6,rejected_calls=0,failed_calls=6";
    assert!(one.iter().any(|line| line == expected), "{one:?}");
}

#[test]
fn pipelined_transactions_take_no_locks_and_share_syncs() {
    let mut server = Server::new(1, 3);
    let replies = server.pipeline(
        &"MSET {a}k 1 {b}k 1; MULTI; INCR {a}k; INCR {b}k; EXEC; MGET {a}k {b}k; DEL {a}k {b}k;"
            .repeat(100),
    );
    assert!(
        replies
            .chunks(7)
            .all(|round| round[4..] == ["[:2 :2]", r#"["2" "2"]"#, ":2"]),
        "{replies:?}"
    );
    let [locked, transfers, calls, syncs] = server.counters([
        "cross_shard_locked_ops:",
        "shard_transfers:",
        "cmdstat_mset:calls=",
        "log_syncs:",
    ]);
    assert_eq!((locked, transfers, calls), (0, 0, 100));
    assert!(syncs < 150, "{syncs} syncs for 600 parts");
}

#[test]
fn repeated_reads_of_large_sets_skip_the_key_locks() {
    let mut server = Server::filled(3);
    let large = "SINTERCARD 2 {a}set {b}set";
    let small = "SINTERCARD 2 {a}few {b}few";
    // The lock rounds and the transferred shards so far.
    for (line, expected) in [
        (large, [2, 2]),
        (large, [3, 4]),
        (small, [4, 6]),
        (small, [5, 6]),
    ] {
        assert!(server.pipeline(line)[0].starts_with(':'));
        let counts = server.counters(["cross_shard_locked_ops:", "shard_transfers:"]);
        assert_eq!(counts, expected, "{line}");
    }
}

#[test]
fn watched_transactions_lock_keys_only_across_shards() {
    let mut server = Server::new(1, 3);
    for (watched, written, expected) in [
        ("{a}k", "{a}n", [0, 0]),
        ("{b}k", "{b}n", [0, 0]),
        ("{a}k", "{b}m", [1, 0]),
    ] {
        assert_eq!(
            server.pipeline(&format!("WATCH {watched}; MULTI; INCR {written}; EXEC"))[3],
            "[:1]"
        );
        assert_eq!(
            server.counters(["cross_shard_locked_ops:", "shard_transfers:"]),
            expected
        );
    }
}

#[test]
fn write_racing_an_endless_script_stays_atomic() {
    let mut interrupted = false;
    for (seed, end) in (1..=20).zip(["SCRIPT KILL", "SHUTDOWN NOSAVE"].into_iter().cycle()) {
        let mut server = Server::new(seed, 3);
        server.pipeline("MSET a 0 b 0");
        let Server {
            world,
            client: writer,
        } = &mut server;
        let [mut runner, mut operator] = [(); 2].map(|()| world.client());
        for client in [&mut runner, &mut operator] {
            world.ask(client, "PING");
        }
        // The script's core is stalled, so writes are queued behind the script before it is
        // suspended.
        let stalled = usize::from(SlotMap::new(3).core_of(Slot::of(b"a")).0);
        let mut run_other_cores = || {
            for core in (0..3).cycle().take(60).filter(|core| *core != stalled) {
                world.net.advance(Duration::from_millis(1));
                let wait = world.cores[core].wait();
                world.cores[core].turn(wait).unwrap();
            }
        };
        runner.send("EVAL 'while true do end' 1 a");
        run_other_cores();
        (1..=200).for_each(|value| writer.send(&format!("MSET a {value} b {value}")));
        run_other_cores();
        let mut applied = None;
        for step in 0..400 {
            if step == 10 {
                let shard =
                    world.cores[usize::from(SlotMap::new(3).core_of(Slot::of(b"b")).0)].shard();
                applied = shard
                    .peek_key(Db(0), &shard.key(b"b"), 0)
                    .and_then(|found| number::parse_i64(found.value));
                operator.send(end);
            }
            world.net.advance(Duration::from_millis(50));
            world.turn_all();
            writer.pump();
        }
        let replies: Vec<String> = std::iter::from_fn(|| writer.take_reply())
            .map(|reply| reply.to_string())
            .collect();
        let acknowledged = replies.iter().filter(|reply| *reply == "+OK").count();
        assert!(
            if end == "SCRIPT KILL" {
                acknowledged == 200
            } else {
                world.cores.iter().all(|core| core.is_stopped())
            },
            "{end}"
        );
        world.power_cycle(3);
        *writer = world.client();
        let [a, b] = ["a", "b"].map(|key| world.ask(writer, &format!("INCRBY {key} 0")).integer());
        interrupted |= applied > Some(b);
        assert!(
            a == b && a >= acknowledged as i64,
            "{end}: {a} and {b} after {acknowledged} replies"
        );
    }
    assert!(interrupted, "no seed leaves a part waiting for the script");
}
