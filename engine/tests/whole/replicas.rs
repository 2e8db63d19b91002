//! Replication to Redis replicas: the RDB file and the command stream must reproduce the server's
//! data.

use netio::sim::Rng;
use shards::rdb::{Entry, Item, Reader, Value, decode_functions};
use shards::shard::Kind;
use simulation::{Client, Recipe, World};
use std::collections::BTreeMap;
use std::time::Duration;
use wire::{Limits, Parsed, parse};

/// The value and expiry time of each string, by database and key.
type Keys = BTreeMap<(u16, Vec<u8>), (Vec<u8>, Option<u64>)>;

/// The fields of each hash, by database and key. Expiry times are ignored.
pub(crate) type Hashes = BTreeMap<(u16, Vec<u8>), BTreeMap<Vec<u8>, Vec<u8>>>;

/// A model of a Redis replica. It never expires keys by itself.
#[derive(Default)]
pub(crate) struct Replica {
    id: String,
    offset: u64,
    pub(crate) keys: Keys,
    pub(crate) hashes: Hashes,
    /// The source code of each function library, by name.
    libraries: BTreeMap<String, Vec<u8>>,
    db: u16,
    /// Bytes received but not yet parsed.
    bytes: Vec<u8>,
    commands: Vec<String>,
    /// Commands that wait for `EXEC`.
    transaction: Option<Vec<Vec<Vec<u8>>>>,
}

impl Replica {
    fn handshake(world: &mut World, client: &mut Client) {
        assert_eq!(world.ask(client, "PING").to_string(), "+PONG");
        assert_eq!(
            world
                .ask(client, "REPLCONF listening-port 7777")
                .to_string(),
            "+OK"
        );
        assert_eq!(
            world
                .ask(client, "REPLCONF capa eof capa psync2")
                .to_string(),
            "+OK"
        );
    }

    /// Performs a full sync, calling `meanwhile` throughout the transfer, and acknowledges it.
    pub(crate) fn full_sync(
        world: &mut World,
        client: &mut Client,
        mut meanwhile: impl FnMut(&mut World),
    ) -> Replica {
        Replica::handshake(world, client);
        client.send("PSYNC ? -1");
        let mut replica = Replica::default();
        let mut mark: Option<(String, usize)> = None;
        loop {
            meanwhile(world);
            replica.receive(world, client);
            assert!(
                !client.is_closed(),
                "the replica was disconnected; seed {}",
                world.seed
            );
            if mark.is_none() {
                mark = replica.take_header();
            }
            let Some((mark, at)) = &mark else { continue };
            if replica.bytes.len() < at + mark.len() || !replica.bytes.ends_with(mark.as_bytes()) {
                continue;
            }
            let end = replica.bytes.len() - mark.len();
            let file = std::mem::take(&mut replica.bytes);
            replica.load(&file[..end]);
            replica.acknowledge(client);
            return replica;
        }
    }

    pub(crate) fn receive(&mut self, world: &mut World, client: &mut Client) {
        world.turn_all();
        if !world.net.busy() {
            world.net.advance_to_next_event();
        }
        client.pump();
        self.bytes.extend(client.take_bytes());
    }

    /// `+FULLRESYNC id offset`, then `$EOF:mark`.
    fn take_header(&mut self) -> Option<(String, usize)> {
        while self.bytes.first() == Some(&b'\n') {
            self.bytes.remove(0);
        }
        let text = String::from_utf8_lossy(&self.bytes).into_owned();
        let (first, rest) = text.split_once("\r\n")?;
        let (second, _) = rest.split_once("\r\n")?;
        let args: Vec<&str> = first.split(' ').collect();
        assert_eq!((args[0], args[1].len()), ("+FULLRESYNC", 40), "{first}");
        self.id = args[1].to_owned();
        self.offset = args[2].parse().expect("an offset");
        let mark = second
            .strip_prefix("$EOF:")
            .expect("an EOF-delimited transfer")
            .to_owned();
        assert_eq!(mark.len(), 40);
        self.bytes.drain(..first.len() + second.len() + 4);
        Some((mark, 1))
    }

    fn load(&mut self, file: &[u8]) {
        let mut reader = Reader::begin(file).expect("an RDB header");
        loop {
            match reader
                .next()
                .expect("a complete RDB file with a valid checksum")
            {
                Item::Key(Entry {
                    db,
                    key,
                    value: Value::String(value),
                    expires_at_ms,
                }) => {
                    let before = self
                        .keys
                        .insert((db as u16, key.to_vec()), (value.to_vec(), expires_at_ms));
                    assert!(before.is_none(), "duplicate key: {}", key.escape_ascii());
                }
                Item::Key(Entry {
                    db,
                    key,
                    value: Value::Collection(hash),
                    ..
                }) if hash.kind() == Kind::Hash => {
                    let fields = hash
                        .pairs()
                        .map(|(field, value)| (field.to_vec(), value.to_vec()))
                        .collect();
                    self.hashes.insert((db as u16, key.to_vec()), fields);
                }
                Item::Library(code) => self.load_library(code, false),
                Item::About { .. } => {}
                Item::End => return,
                other => panic!("{other:?} was not expected"),
            }
        }
    }

    fn load_library(&mut self, code: &[u8], replaces: bool) {
        let text = String::from_utf8_lossy(code);
        let name = text
            .lines()
            .next()
            .and_then(|line| line.strip_prefix("#!lua name="))
            .expect("a library's first line");
        let before = self.libraries.insert(name.to_owned(), code.to_vec());
        assert!(
            before.is_none() || replaces,
            "a replica would refuse {name}: {:?}",
            self.commands.last()
        );
    }

    fn change_libraries(&mut self, args: &[Vec<u8>]) {
        match &args[1].to_ascii_lowercase()[..] {
            b"load" => self.load_library(args.last().expect("a source"), args.len() > 3),
            b"delete" => {
                let gone = self.libraries.remove(&*String::from_utf8_lossy(&args[2]));
                assert!(
                    gone.is_some(),
                    "a replica would refuse {:?}",
                    self.commands.last()
                );
            }
            b"flush" => self.libraries.clear(),
            b"restore" => {
                assert_eq!(args[3].to_ascii_lowercase(), b"flush");
                self.libraries.clear();
                decode_functions(&args[2])
                    .expect("a payload")
                    .iter()
                    .for_each(|code| self.load_library(code, false));
            }
            _ => panic!("a replica was sent {:?}", self.commands.last()),
        }
    }

    fn acknowledge(&self, client: &mut Client) {
        client.send(&format!("REPLCONF ACK {}", self.offset));
    }

    /// Applies the commands received so far.
    pub(crate) fn apply_received(&mut self, client: &mut Client) {
        let mut spans = Vec::new();
        let mut at = 0;
        while let Parsed::Request { bytes } = {
            spans.clear();
            parse(&self.bytes[at..], &Limits::OPEN, &mut spans)
        } {
            let args: Vec<Vec<u8>> = spans
                .iter()
                .map(|span| self.bytes[at + span.start as usize..][..span.len as usize].to_vec())
                .collect();
            at += bytes;
            self.offset += bytes as u64;
            self.handle_command(args, client);
        }
        self.bytes.drain(..at);
    }

    fn handle_command(&mut self, args: Vec<Vec<u8>>, client: &mut Client) {
        let text: Vec<String> = args
            .iter()
            .map(|arg| arg.escape_ascii().to_string())
            .collect();
        self.commands.push(text.join(" "));
        let name = text[0].to_ascii_lowercase();
        match (&mut self.transaction, name.as_str()) {
            (None, "multi") => self.transaction = Some(Vec::new()),
            (Some(_), "exec") => {
                let commands = self.transaction.take().expect("matched above");
                commands.iter().for_each(|args| self.apply(args));
            }
            (Some(queue), _) => queue.push(args),
            (None, "replconf") => self.acknowledge(client),
            (None, _) => self.apply(&args),
        }
    }

    fn apply(&mut self, args: &[Vec<u8>]) {
        let name = args[0].to_ascii_lowercase();
        let db = self.db;
        let number = |arg: &[u8]| {
            String::from_utf8_lossy(arg)
                .parse::<i64>()
                .expect("a number")
        };
        let key = |index: usize| (db, args[index].clone());
        if matches!(name.as_slice(), b"set" | b"mset" | b"del" | b"unlink") {
            args[1..]
                .iter()
                .for_each(|arg| drop(self.hashes.remove(&(db, arg.clone()))));
        }
        let is_for_hashes = name.starts_with(b"h");
        let has_other_type = if is_for_hashes {
            self.keys.contains_key(&key(1))
        } else {
            args.len() > 1 && self.hashes.contains_key(&key(1))
        };
        assert!(
            !has_other_type || name.starts_with(b"p"),
            "a replica would refuse {:?}: wrong type",
            self.commands.last()
        );
        match name.as_slice() {
            b"ping" => {}
            b"function" => self.change_libraries(args),
            b"select" => self.db = number(&args[1]) as u16,
            b"set" => {
                let expires_at = args.get(4).map(|at| number(at) as u64);
                assert!(
                    args.len() == 3 || (args.len() == 5 && args[3] == b"PXAT"),
                    "{:?}",
                    self.commands.last()
                );
                self.keys.insert(key(1), (args[2].clone(), expires_at));
            }
            b"del" | b"unlink" => args[1..]
                .iter()
                .for_each(|arg| drop(self.keys.remove(&(db, arg.clone())))),
            b"mset" => args[1..].chunks(2).for_each(|pair| {
                drop(
                    self.keys
                        .insert((db, pair[0].clone()), (pair[1].clone(), None)),
                )
            }),
            b"append" => self
                .keys
                .entry(key(1))
                .or_default()
                .0
                .extend_from_slice(&args[2]),
            b"incr" | b"incrby" | b"decr" | b"decrby" => {
                let by = args.get(2).map_or(1, |by| number(by));
                let value = &mut self
                    .keys
                    .entry(key(1))
                    .or_insert_with(|| (b"0".to_vec(), None))
                    .0;
                *value = (number(value) + if name.starts_with(b"decr") { -by } else { by })
                    .to_string()
                    .into_bytes();
            }
            b"pexpireat" => {
                if let Some(entry) = self.keys.get_mut(&key(1)) {
                    entry.1 = Some(number(&args[2]) as u64);
                }
            }
            b"persist" => {
                if let Some(entry) = self.keys.get_mut(&key(1)) {
                    entry.1 = None;
                }
            }
            b"setrange" => {
                let from = number(&args[2]) as usize;
                let value = &mut self.keys.entry(key(1)).or_default().0;
                value.resize(value.len().max(from + args[3].len()), 0);
                value[from..from + args[3].len()].copy_from_slice(&args[3]);
            }
            b"hset" => {
                let hash = self.hashes.entry(key(1)).or_default();
                args[2..]
                    .chunks(2)
                    .for_each(|pair| drop(hash.insert(pair[0].clone(), pair[1].clone())));
            }
            b"hdel" => {
                if let Some(hash) = self.hashes.get_mut(&key(1)) {
                    args[2..].iter().for_each(|field| drop(hash.remove(field)));
                }
                self.hashes.retain(|_, hash| !hash.is_empty());
            }
            b"hincrby" => {
                let value = self
                    .hashes
                    .entry(key(1))
                    .or_default()
                    .entry(args[2].clone())
                    .or_insert_with(|| b"0".to_vec());
                *value = (number(value) + number(&args[3])).to_string().into_bytes();
            }
            // A replica never expires fields by itself.
            b"hpexpireat" | b"hpersist" => {}
            b"flushall" => self.keys.clear(),
            b"flushdb" => self.keys.retain(|(of, _), _| *of != db),
            b"swapdb" => {
                let a = number(&args[1]) as u16;
                let b = number(&args[2]) as u16;
                let swapped = |of: u16| {
                    if of == a {
                        b
                    } else if of == b {
                        a
                    } else {
                        of
                    }
                };
                self.keys = std::mem::take(&mut self.keys)
                    .into_iter()
                    .map(|((of, key), entry)| ((swapped(of), key), entry))
                    .collect();
            }
            _ => panic!("a replica was sent {:?}", self.commands.last()),
        }
    }

    /// Runs until the replica has applied all earlier writes.
    pub(crate) fn catch_up(&mut self, world: &mut World, client: &mut Client) {
        let mut waiter = world.client();
        waiter.send("WAIT 1 0");
        for _ in 0..200_000 {
            self.receive(world, client);
            self.apply_received(client);
            waiter.pump();
            if let Some(reply) = waiter.take_reply() {
                assert_eq!(reply.integer(), 1);
                return;
            }
            assert!(
                !client.is_closed(),
                "the replica was disconnected; seed {}",
                world.seed
            );
        }
        panic!("the replica does not catch up; seed {}", world.seed);
    }
}

/// Reads the server's data, key by key.
fn contents(world: &mut World, client: &mut Client, dbs: u16) -> Keys {
    let mut found = Keys::new();
    for db in 0..dbs {
        world.ask(client, &format!("SELECT {db}"));
        for key in world.ask(client, "KEYS *").parts().to_vec() {
            let key = key.text();
            let value = world.ask(client, &format!("GET {key}")).text().into_bytes();
            let expires_at = world.ask(client, &format!("PEXPIRETIME {key}")).integer();
            found.insert(
                (db, key.into_bytes()),
                (value, u64::try_from(expires_at).ok()),
            );
        }
    }
    world.ask(client, "SELECT 0");
    found
}

#[track_caller]
pub(crate) fn assert_same(world: &mut World, replica: &Replica) {
    let mut client = world.client();
    let on_primary = contents(world, &mut client, 3);
    let keys = |keys: &Keys| {
        keys.iter()
            .map(|((db, key), (value, at))| {
                format!(
                    "{db}:{} {:?} {at:?}",
                    key.escape_ascii(),
                    value
                        .escape_ascii()
                        .to_string()
                        .chars()
                        .take(40)
                        .collect::<String>()
                )
            })
            .collect::<Vec<_>>()
    };
    let a = keys(&on_primary);
    let b = keys(&replica.keys);
    let only_primary: Vec<_> = a.iter().filter(|line| !b.contains(line)).collect();
    let only_replica: Vec<_> = b.iter().filter(|line| !a.contains(line)).collect();
    assert!(
        on_primary == replica.keys,
        "seed {}\nonly on the primary: {only_primary:#?}\nonly on the replica: {only_replica:#?}",
        world.seed
    );
}

/// A random command.
fn command(rng: &mut Rng, round: u64, with_swaps: bool) -> String {
    let key = |rng: &mut Rng| format!("k:{}", rng.below(60));
    let a = key(rng);
    let b = key(rng);
    match rng.below(if with_swaps { 28 } else { 27 }) {
        0 => format!("SET {a} {round}"),
        1 => format!("SET {a} {round} PX {}", 20 + rng.below(400)),
        2 => format!("APPEND {a} x{round}"),
        3 => format!("APPEND long:{} y{round}", rng.below(3)),
        4 => format!("INCRBY n:{} {}", rng.below(5), rng.below(100)),
        5 => format!("DECR n:{}", rng.below(5)),
        6 => format!("INCRBYFLOAT f:{} 0.1", rng.below(3)),
        7 => format!("MSET {a} m{round} {b} m k:x m"),
        8 => format!("MSETNX {a} nx{round} {b} nx"),
        9 => format!("DEL {a} {b}"),
        10 => format!("UNLINK {a} {b} k:x"),
        11 => format!("RENAME {a} {b}"),
        12 => format!("COPY {a} {b} REPLACE"),
        13 => format!("COPY {a} {b} DB 1 REPLACE"),
        14 => format!("MOVE {a} 2"),
        15 => format!("PEXPIRE {a} {}", rng.below(300)),
        16 => format!("EXPIRE {a} -1"),
        17 => format!("GETEX {a} PX 200"),
        18 => format!("PERSIST {a}"),
        19 => format!("SETRANGE {a} {} zz", rng.below(9)),
        20 => format!("BITOP XOR {a} {b} n:1"),
        21 => format!("GETDEL {a}"),
        22 => format!("SET {a} {round} KEEPTTL"),
        23 => format!("SETEX {a} 1 s{round}"),
        24 => "SELECT 0".to_owned(),
        25 => "SELECT 1".to_owned(),
        26 if rng.one_in(20) => ["FLUSHALL", "FLUSHDB"][rng.below(2) as usize].to_owned(),
        27 if rng.one_in(8) => "SWAPDB 0 1".to_owned(),
        _ => format!("SET j:{} {round}", rng.below(300)),
    }
}

fn fill(world: &mut World, client: &mut Client) {
    for number in 0..300 {
        client.send(&format!("SET j:{number} {number}"));
        client.send(&format!("SET k:{} v PX {}", number % 60, 100 + number));
    }
    for number in 0..3 {
        client.send(&format!("SET long:{number} {}", "l".repeat(3000)));
        client.send(&format!("SELECT {number}"));
        client.send("SET in each");
    }
    client.send("SELECT 0");
    for _ in 0..610 {
        assert_eq!(world.reply(client).to_string(), "+OK");
    }
}

#[test]
fn full_sync_survives_concurrent_writes() {
    for seed in 1..=24 {
        let mut rng = Rng::new(seed);
        let cores = [1, 3, 2, 5][(seed % 4) as usize];
        let recipe = Recipe::new(seed, cores);
        let mut world = World::new(if seed % 3 == 0 {
            recipe.with_directory("/data")
        } else {
            recipe
        });
        world.pass(Duration::from_millis(200));
        let mut first = world.client();
        fill(&mut world, &mut first);
        let mut writers: Vec<Client> = (0..4).map(|_| world.client()).collect();
        let mut client = world.client();
        let mut round = 0;
        let mut write = |world: &mut World, with_swaps: bool| {
            round += 1;
            let writer = &mut writers[rng.below(4) as usize];
            writer.send(&command(&mut rng, round, with_swaps));
            if rng.one_in(50) {
                world.pass(Duration::from_millis(rng.below(60)));
            }
            writer.pump();
            while writer.take_reply().is_some() {}
        };
        let mut replica = Replica::full_sync(&mut world, &mut client, |world| write(world, false));
        for _ in 0..400 {
            write(&mut world, true);
            replica.receive(&mut world, &mut client);
            replica.apply_received(&mut client);
        }
        // Let the TTLs expire and the deletions propagate.
        world.pass(Duration::from_secs(3));
        replica.catch_up(&mut world, &mut client);
        assert_same(&mut world, &replica);
        assert!(
            replica
                .commands
                .iter()
                .any(|command| command.starts_with("DEL ")),
            "keys expired"
        );
    }
}

#[test]
fn full_sync_survives_concurrent_function_changes() {
    for seed in 1..=40 {
        let mut rng = Rng::new(seed);
        let mut world = World::new(Recipe::new(seed, 1 + seed as u16 % 3));
        world.pass(Duration::from_millis(20));
        let mut writer = world.client();
        let mut client = world.client();
        let mut number = 0;
        let mut change = |_: &mut World| {
            number += 1;
            let name = format!("f{}", rng.below(4));
            let code = format!(
                "#!lua name={name}\nredis.register_function('{name}', function() return {number} \
                 end)"
            );
            let args: Vec<&[u8]> = match rng.below(9) {
                0..4 => vec![b"LOAD", b"REPLACE", code.as_bytes()],
                4 => vec![b"LOAD", code.as_bytes()],
                5..8 => vec![b"DELETE", name.as_bytes()],
                _ => vec![b"FLUSH"],
            };
            writer.send_words(&[&[&b"FUNCTION"[..]], &args[..]].concat());
            writer.pump();
            while writer.take_reply().is_some() {}
        };
        (0..5).for_each(|_| change(&mut world));
        let mut replica = Replica::full_sync(&mut world, &mut client, &mut change);
        for _ in 0..30 {
            change(&mut world);
            replica.receive(&mut world, &mut client);
            replica.apply_received(&mut client);
        }
        writer.send("PING");
        while world.reply(&mut writer).to_string() != "+PONG" {}
        replica.catch_up(&mut world, &mut client);
        let dumped = world.ask(&mut writer, "FUNCTION DUMP").bytes().to_vec();
        let on_replica: Vec<Vec<u8>> = replica.libraries.values().cloned().collect();
        assert_eq!(
            decode_functions(&dumped).expect("a payload"),
            on_replica,
            "seed {seed}"
        );
    }
}

#[test]
fn partial_resync_works_within_the_backlog() {
    for (seed, cores, size) in [(1, 1, "16384"), (2, 3, "16384"), (3, 2, "1")] {
        let mut world = World::new(Recipe::new(seed, cores).set("repl-backlog-size", size));
        let mut writer = world.client();
        let mut client = world.client();
        world.ask(&mut writer, "SET a 1");
        let mut replica = Replica::full_sync(&mut world, &mut client, |_| {});
        replica.catch_up(&mut world, &mut client);
        for (line, rejection) in [
            (
                "FAILOVER TO 10.1.1.1 7",
                "-ERR FAILOVER target HOST and PORT is not a replica.",
            ),
            (
                "FAILOVER FORCE",
                "-ERR FAILOVER with force option requires both a timeout and target HOST and IP.",
            ),
        ] {
            let reply = world.ask(&mut writer, line).to_string();
            assert!(reply.starts_with(rejection), "{line}: {reply}");
        }
        client.close();
        for number in 0..20 {
            world.ask(&mut writer, &format!("INCRBY a {number}"));
        }
        let mut again = world.client();
        Replica::handshake(&mut world, &mut again);
        again.send(&format!("PSYNC {} {}", replica.id, replica.offset + 1));
        assert_eq!(
            world.reply(&mut again).to_string(),
            format!("+CONTINUE {}", replica.id)
        );
        replica.catch_up(&mut world, &mut again);
        assert_same(&mut world, &replica);
        assert!(
            world
                .ask(&mut writer, "INFO stats")
                .text()
                .contains("sync_full:1\r\nsync_partial_ok:1\r\nsync_partial_err:0")
        );
        again.close();
        for number in 0..400 {
            world.ask(&mut writer, &format!("SET b:{number} {}", "v".repeat(100)));
        }
        // An offset no longer in the backlog, a different replication ID, and an offset in the
        // future.
        for (id, offset) in [
            (replica.id.as_str(), replica.offset + 1),
            (&"0".repeat(40), 5),
            (&replica.id, 1 << 40),
        ] {
            let mut late = world.client();
            Replica::handshake(&mut world, &mut late);
            late.send(&format!("PSYNC {id} {offset}"));
            assert!(
                world.reply(&mut late).text().starts_with("FULLRESYNC "),
                "{id} {offset}"
            );
            late.close();
            world.pass(Duration::from_millis(300));
        }
    }
}

#[test]
fn invalid_replication_requests_are_rejected() {
    simulation::check(
        r#"
        a> REPLCONF capa
        = -ERR syntax error
        a> REPLCONF nonsense 1
        = -ERR Unrecognized REPLCONF option: nonsense
        a> REPLCONF listening-port 70000
        = -ERR value is not an integer or out of range
        a> REPLCONF ip-address 10.0.0.7 listening-port 6380 version 9.0.0 capa dual-channel
        = +OK
        a> REPLCONF ACK 5
        =
        a> REPLCONF capa eof
        = +OK
        a> PSYNC ? x
        = -ERR value is not an integer or out of range
        a> PSYNC ? -1 FAILOVER
        = -ERR PSYNC FAILOVER can't be sent to a master.
        a> REPLICAOF NO ONE
        = +OK
        a> ROLE
        = ["master" :0 []]
        a> FAILOVER ABORT
        = -ERR No failover in progress.
        a> FAILOVER TIMEOUT 0
        = -ERR FAILOVER timeout must be greater than 0
        a> FAILOVER TO 10.0.0.1
        = -ERR syntax error
        a> FAILOVER TO 10.0.0.1 6379 FORCE TIMEOUT 5
        = -ERR FAILOVER requires connected replicas.
        a> WAIT 0 0
        = :0
        a> WAIT 1 5
        = :0
        "#,
    );
    let mut world = World::new(Recipe::new(1, 2).set("requirepass", "pw"));
    let mut client = world.client();
    for line in ["PSYNC ? -1", "SYNC", "REPLCONF capa eof"] {
        assert_eq!(
            world.ask(&mut client, line).to_string(),
            "-NOAUTH Authentication required."
        );
    }
}

#[test]
fn replicas_are_listed_killable_and_closed_on_misuse() {
    for cores in [1, 3] {
        let mut world = World::new(Recipe::new(5, cores));
        let mut other = world.client();
        let mut client = world.client();
        let mut replica = Replica::full_sync(&mut world, &mut client, |_| {});
        world.ask(&mut other, "SET a 1");
        replica.catch_up(&mut world, &mut client);
        let info = world.ask(&mut other, "INFO replication").text();
        assert!(
            info.contains("role:master\r\nconnected_slaves:1\r\nslave0:ip="),
            "{info}"
        );
        let of = |offset: u64| format!(",port=7777,state=online,offset={offset},lag=0\r\n");
        assert!(
            info.contains(&of(replica.offset))
                && info.contains(&format!("master_replid:{}\r\n", replica.id)),
            "{info}"
        );
        assert!(
            info.contains(&format!("master_repl_offset:{}\r\n", replica.offset)),
            "{info}"
        );
        let role = world.ask(&mut other, "ROLE").to_string();
        assert!(
            role.ends_with(&format!("\"7777\" \"{}\"]]]", replica.offset)),
            "{role}"
        );
        assert!(
            world
                .ask(&mut other, "CLIENT LIST TYPE replica")
                .text()
                .contains(" flags=S ")
        );
        assert_eq!(
            world.ask(&mut other, "CLIENT KILL TYPE replica").integer(),
            1
        );
        world.closed(&mut client);
        world.pass(Duration::from_millis(300));
        assert!(
            world
                .ask(&mut other, "INFO replication")
                .text()
                .contains("connected_slaves:0\r\n")
        );

        let mut misbehaving = world.client();
        let _ = Replica::full_sync(&mut world, &mut misbehaving, |_| {});
        misbehaving.send("GET a");
        world.closed(&mut misbehaving);
    }
}

#[test]
fn min_replicas_to_write_rejects_writes() {
    for cores in [1, 3] {
        let mut world = World::new(Recipe::new(5, cores));
        let mut other = world.client();
        let mut client = world.client();
        assert_eq!(world.ask(&mut other, "SET a 1").to_string(), "+OK");
        assert_eq!(
            world
                .ask(&mut other, "CONFIG SET min-replicas-to-write 1")
                .to_string(),
            "+OK"
        );
        for line in ["SET a 2", "DEL a b c", "MSET a 1 b 2 c 3", "FLUSHALL"] {
            assert_eq!(
                world.ask(&mut other, line).to_string(),
                "-NOREPLICAS Not enough good replicas to write.",
                "{line}; {cores} cores"
            );
        }
        assert_eq!(world.ask(&mut other, "GET a").to_string(), "\"1\"");
        let mut replica = Replica::full_sync(&mut world, &mut client, |_| {});
        replica.catch_up(&mut world, &mut client);
        world.pass(Duration::from_millis(300));
        assert_eq!(
            world.ask(&mut other, "SET a 2").to_string(),
            "+OK",
            "{cores} cores"
        );
    }
}

#[test]
fn replica_without_eof_gets_length_prefixed_rdb() {
    for cores in [1, 3] {
        let mut world = World::new(Recipe::new(6, cores));
        let mut writer = world.client();
        let mut client = world.client();
        fill(&mut world, &mut writer);
        client.send("PSYNC ? -1");
        let mut replica = Replica::default();
        let (start, length) = loop {
            replica.receive(&mut world, &mut client);
            let Some(at) = replica.bytes.iter().position(|byte| *byte == b'$') else {
                continue;
            };
            let (head, rest) = replica.bytes.split_at(at + 1);
            let rest = String::from_utf8_lossy(&rest[..rest.len().min(20)]).into_owned();
            let Some((length, _)) = rest.split_once("\r\n") else {
                continue;
            };
            let start = head.len() + length.len() + 2;
            let length = length.parse::<usize>().expect("a length");
            if replica.bytes.len() >= start + length {
                let head = String::from_utf8_lossy(head).into_owned();
                let offset = head
                    .split_ascii_whitespace()
                    .nth(2)
                    .expect("+FULLRESYNC id offset");
                replica.offset = offset.parse().expect("an offset");
                break (start, length);
            }
        };
        let bytes = std::mem::take(&mut replica.bytes);
        replica.load(&bytes[start..][..length]);
        replica.bytes = bytes[start + length..].to_vec();
        for number in 0..100 {
            world.ask(&mut writer, &format!("SET since:{number} {number}"));
        }
        replica.catch_up(&mut world, &mut client);
        assert_same(&mut world, &replica);
    }
}

#[test]
fn rdb_only_sync_closes_after_the_file() {
    for cores in [1, 3] {
        let mut world = World::new(Recipe::new(6, cores));
        let mut writer = world.client();
        fill(&mut world, &mut writer);
        let mut client = world.client();
        for line in ["REPLCONF capa eof", "REPLCONF rdb-only 1"] {
            assert_eq!(world.ask(&mut client, line).to_string(), "+OK");
        }
        client.send("SYNC");
        world.closed(&mut client);
        let bytes = client.take_bytes();
        let text = String::from_utf8_lossy(&bytes).into_owned();
        let (head, _) = text
            .trim_start_matches('\n')
            .split_once("\r\n")
            .expect("a line");
        let mark = head.strip_prefix("$EOF:").expect("a mark");
        assert!(bytes.ends_with(mark.as_bytes()));
        let begin = bytes
            .windows(5)
            .position(|window| window == b"REDIS")
            .expect("a file");
        let mut replica = Replica::default();
        replica.load(&bytes[begin..bytes.len() - mark.len()]);
        assert_same(&mut world, &replica);
        assert!(
            world
                .ask(&mut writer, "INFO replication")
                .text()
                .contains("repl_backlog_active:0\r\n"),
            "no replica needs the backlog"
        );
    }
}

/// Each core serializes a few elements at a time, but a collection must be contiguous in the file.
#[test]
fn large_collections_are_contiguous_in_the_rdb() {
    let mut world = World::new(Recipe::new(7, 3));
    let mut writer = world.client();
    let element = |number: usize| format!("{number}{}", ".".repeat(number % 60));
    let mut expected = BTreeMap::new();
    for key in 0..12 {
        let name = ["RPUSH", "SADD", "HSET", "ZADD"][key % 4];
        for from in (0..9000).step_by(500) {
            let args: Vec<String> = (from..from + 500)
                .map(|number| match key % 4 {
                    2 => format!("{} {key}", element(number)),
                    3 => format!("{number} {}", element(number)),
                    _ => element(number),
                })
                .collect();
            world.ask(&mut writer, &format!("{name} {key} {}", args.join(" ")));
        }
        expected.insert(
            key.to_string().into_bytes(),
            (0..9000)
                .map(|number| element(number).into_bytes())
                .collect::<Vec<_>>(),
        );
        world.ask(
            &mut writer,
            &format!("SET s{key} {}", "v".repeat(1 + key * 100)),
        );
    }
    for key in 0..3 {
        (1..=9000).for_each(|number| {
            writer.send(&format!(
                "XADD stream{key} {number}-0 f {}",
                element(number)
            ))
        });
        (1..=9000).for_each(|_| drop(world.reply(&mut writer)));
        world.ask(&mut writer, &format!("XGROUP CREATE stream{key} group 0"));
        for consumer in ["one", "two"] {
            world.ask(
                &mut writer,
                &format!("XREADGROUP GROUP group {consumer} COUNT 4000 STREAMS stream{key} >"),
            );
        }
    }
    let mut client = world.client();
    for line in ["REPLCONF capa eof", "REPLCONF rdb-only 1"] {
        assert_eq!(world.ask(&mut client, line).to_string(), "+OK");
    }
    client.send("SYNC");
    world.closed(&mut client);
    let bytes = client.take_bytes();
    let begin = bytes
        .windows(5)
        .position(|window| window == b"REDIS")
        .expect("a file");
    let mut reader = Reader::begin(&bytes[begin..bytes.len() - 40]).expect("an RDB header");
    let mut strings = 0;
    let mut streams = 0;
    loop {
        match reader
            .next()
            .expect("a complete RDB file with a valid checksum")
        {
            Item::Key(Entry {
                value: Value::Collection(stream),
                ..
            }) if stream.kind() == Kind::Stream => {
                let mut number = 0;
                stream.visit_entries(&mut |id, fields| {
                    number += 1;
                    assert_eq!(
                        (id.ms, fields.next()),
                        (number as u64, Some((&b"f"[..], element(number).as_bytes())))
                    );
                });
                let mut pending = Vec::new();
                stream.visit_groups(&mut |_, last, consumers| {
                    pending.extend(
                        consumers.map(|(name, entries)| (name.to_vec(), entries.len(), last.ms)),
                    );
                });
                assert_eq!(
                    (number, pending),
                    (
                        9000,
                        vec![(b"one".to_vec(), 4000, 8000), (b"two".to_vec(), 4000, 8000)]
                    )
                );
                streams += 1;
            }
            Item::Key(Entry {
                key,
                value: Value::Collection(collection),
                ..
            }) => {
                let mut wanted = expected.remove(key).expect("each key appears once");
                let mut found: Vec<Vec<u8>> = match collection.kind() {
                    Kind::Hash => collection
                        .pairs()
                        .map(|(field, _)| field.to_vec())
                        .collect(),
                    Kind::SortedSet => collection
                        .scored()
                        .map(|(member, _)| member.to_vec())
                        .collect(),
                    _ => collection.elements().map(<[u8]>::to_vec).collect(),
                };
                if matches!(collection.kind(), Kind::Set | Kind::Hash) {
                    found.sort();
                    wanted.sort();
                }
                assert!(
                    found == wanted,
                    "{}: {} elements of {}",
                    key.escape_ascii(),
                    found.len(),
                    wanted.len()
                );
            }
            Item::Key(_) => strings += 1,
            Item::About { .. } => {}
            Item::End => break,
            other => panic!("{other:?} was not expected"),
        }
    }
    assert_eq!((expected.len(), strings, streams), (0, 12, 3));
}

#[test]
fn slow_replica_is_closed_without_affecting_others() {
    for cores in [1, 3] {
        let mut world = World::new(
            Recipe::new(7, cores).set("client-output-buffer-limit", "replica 300000 0 0"),
        );
        let mut writer = world.client();
        let mut stalled = world.client();
        let mut healthy = world.client();
        let mut replica = Replica::full_sync(&mut world, &mut healthy, |_| {});
        let _ = Replica::full_sync(&mut world, &mut stalled, |_| {});
        let value = "v".repeat(1000);
        let mut written = 0;
        while world
            .ask(&mut writer, "INFO replication")
            .text()
            .contains("connected_slaves:2")
        {
            for _ in 0..50 {
                written += 1;
                assert_eq!(
                    world
                        .ask(&mut writer, &format!("SET k:{written} {value}"))
                        .to_string(),
                    "+OK"
                );
                replica.receive(&mut world, &mut healthy);
                replica.apply_received(&mut healthy);
            }
            assert!(
                written < 3000,
                "{written} values are buffered for a replica that does not read"
            );
        }
        assert!(written > 300, "disconnected after {written} values");
        world.closed(&mut stalled);
        replica.catch_up(&mut world, &mut healthy);
        assert_same(&mut world, &replica);
    }
}

#[test]
fn swapdb_aborts_a_full_sync() {
    let mut world = World::new(Recipe::new(8, 3));
    let mut writer = world.client();
    // More data than can be in flight to an unread socket.
    let value = "v".repeat(100_000);
    for number in 0..100 {
        world.ask(&mut writer, &format!("SET k:{number} {number}{value}"));
    }
    let mut client = world.client();
    Replica::handshake(&mut world, &mut client);
    client.send("PSYNC ? -1");
    world.pass(Duration::from_millis(50));
    assert!(
        world
            .ask(&mut writer, "INFO replication")
            .text()
            .contains("state=send_bulk")
    );
    world.ask(&mut writer, "SWAPDB 0 1");
    world.closed(&mut client);
    let mut client = world.client();
    let mut replica = Replica::full_sync(&mut world, &mut client, |_| {});
    world.ask(&mut writer, "SWAPDB 1 2");
    replica.catch_up(&mut world, &mut client);
    assert_same(&mut world, &replica);
    assert_eq!(replica.keys.len(), 100);
}

#[test]
fn save_works_during_a_full_sync() {
    for cores in [1, 3] {
        let mut world = World::new(Recipe::new(9, cores).with_directory("/data"));
        world.pass(Duration::from_millis(200));
        let mut writer = world.client();
        fill(&mut world, &mut writer);
        let mut saver = world.client();
        saver.send("SAVE");
        let mut client = world.client();
        let mut replica = Replica::full_sync(&mut world, &mut client, |_| {});
        assert_eq!(world.reply(&mut saver).to_string(), "+OK");
        world.pass(Duration::from_secs(1));
        replica.catch_up(&mut world, &mut client);
        assert_same(&mut world, &replica);
        assert_eq!(world.ask(&mut saver, "SAVE").to_string(), "+OK");
    }
}

#[test]
fn clean_shutdown_replicates_all_acknowledged_writes() {
    for (seed, cores) in [(1, 1), (2, 3), (3, 3), (4, 5)] {
        let mut world = World::new(Recipe::new(seed, cores));
        let mut client = world.client();
        let mut replica = Replica::full_sync(&mut world, &mut client, |_| {});
        replica.catch_up(&mut world, &mut client);
        let mut writers: Vec<Client> = (0..4).map(|_| world.client()).collect();
        let mut acknowledged = vec![0; writers.len()];
        for (index, writer) in writers.iter_mut().enumerate() {
            for number in 0..500 {
                writer.queue_bytes(format!("SET {index}:{number} v\r\n").as_bytes());
            }
        }
        let mut iterations = 0;
        let mut shutdown_sent = false;
        let mut stopper = world.client();
        while !world.cores.iter().all(|core| core.is_stopped()) {
            iterations += 1;
            assert!(
                iterations < 100_000,
                "the server does not stop; seed {seed}"
            );
            for (writer, acknowledged) in writers.iter_mut().zip(&mut acknowledged) {
                writer.pump();
                while let Some(reply) = writer.take_reply() {
                    assert_eq!(reply.to_string(), "+OK");
                    *acknowledged += 1;
                }
            }
            if !shutdown_sent && acknowledged.iter().sum::<usize>() > 600 {
                shutdown_sent = true;
                stopper.send("SHUTDOWN NOSAVE");
            }
            replica.receive(&mut world, &mut client);
            replica.apply_received(&mut client);
        }
        world.closed(&mut client);
        replica.receive(&mut world, &mut client);
        replica.apply_received(&mut client);
        for (index, acknowledged) in acknowledged.iter().enumerate() {
            for number in 0..*acknowledged {
                let key = (0, format!("{index}:{number}").into_bytes());
                assert!(
                    replica.keys.contains_key(&key),
                    "{index}:{number} was acknowledged but not replicated; seed {seed}"
                );
            }
        }
    }
}

#[test]
fn single_core_flush_forces_a_full_sync() {
    let mut world = World::new(Recipe::new(3, 3).with_cluster_ports());
    let mut writer = world.client();
    fill(&mut world, &mut writer);
    let mut client = world.client();
    let mut replica = Replica::full_sync(&mut world, &mut client, |_| {});
    replica.catch_up(&mut world, &mut client);
    let mut node = world.client_of_core(1);
    assert_eq!(world.ask(&mut node, "FLUSHALL").to_string(), "+OK");
    world.closed(&mut client);
    let mut client = world.client();
    let mut again = Replica::full_sync(&mut world, &mut client, |_| {});
    assert_ne!(
        again.id, replica.id,
        "a stream with a gap must not be resumable"
    );
    again.catch_up(&mut world, &mut client);
    world.pass(Duration::from_secs(1));
    again.catch_up(&mut world, &mut client);
    assert_same(&mut world, &again);
}

#[test]
fn expiry_in_a_rerun_script_is_replicated() {
    for cores in [1, 2, 5] {
        let mut world = World::new(Recipe::new(9, cores));
        let mut other = world.client();
        let mut client = world.client();
        let mut replica = Replica::full_sync(&mut world, &mut client, |_| {});
        assert_eq!(
            world
                .ask(&mut other, "DEBUG SET-ACTIVE-EXPIRE 0")
                .to_string(),
            "+OK"
        );
        for key in 0..20 {
            world.ask(&mut other, &format!("SET {key} v PX 5"));
        }
        world.pass(Duration::from_millis(50));
        for key in 0..20 {
            let next = (key + 1).to_string();
            let key = key.to_string();
            let script = format!(
                "redis.call('GET', KEYS[1]) return redis.call('SET', ARGV[1] .. ':{key}', 1)"
            );
            other.send_words(&[
                b"EVAL",
                script.as_bytes(),
                b"1",
                key.as_bytes(),
                next.as_bytes(),
            ]);
            assert_eq!(world.reply(&mut other).to_string(), "+OK");
        }
        replica.catch_up(&mut world, &mut client);
        assert_same(&mut world, &replica);
    }
}

#[test]
fn flushall_in_a_long_script_keeps_replicas() {
    for cores in [1, 3] {
        let mut world = World::new(Recipe::new(9, cores));
        let mut other = world.client();
        let mut client = world.client();
        let mut replica = Replica::full_sync(&mut world, &mut client, |_| {});
        world.ask(&mut other, "MSET a 1 b 2 c 3");
        let script = b"for _ = 1, 12000000 do end redis.call('FLUSHALL') return redis.call('SET', \
            KEYS[1], 1)";
        other.send_words(&[b"EVAL", script, b"1", b"d"]);
        assert_eq!(world.reply(&mut other).to_string(), "+OK");
        replica.catch_up(&mut world, &mut client);
        assert_same(&mut world, &replica);
    }
}

#[test]
fn only_durable_writes_are_replicated() {
    use crate::durable::{DISK, SLOW, disk, world};
    for (seed, write) in (1..).zip(["SET a shown", "MSET a shown b shown c shown"]) {
        let world = &mut world(seed, 3, "batch");
        let mut link = world.client();
        let mut writer = world.client();
        let mut replica = Replica::full_sync(world, &mut link, |_| {});
        disk(world).set_options(SLOW);
        writer.send(write);
        while !replica.bytes.windows(5).any(|bytes| bytes == b"shown") {
            writer.pump();
            replica.receive(world, &mut link);
        }
        disk(world).set_options(DISK);
        world.power_cycle(3);
        let mut reader = world.client();
        assert_eq!(world.ask(&mut reader, "GET a").to_string(), "\"shown\"");
    }
}

#[test]
fn a_replica_that_stops_reading_is_kept_until_repl_timeout() {
    let mut world = World::new(
        Recipe::new(1, 1)
            .set("stuck-client-timeout", "1")
            .set("repl-timeout", "5"),
    );
    let mut link = world.client();
    Replica::full_sync(&mut world, &mut link, |_| {});
    let mut client = world.client();
    client.send_words(&[b"SET", b"k", &vec![0; 8 << 20]]);
    world.reply(&mut client);
    for expected in ["connected_slaves:1", "connected_slaves:0"] {
        world.pass(Duration::from_secs(3));
        assert!(
            world
                .ask(&mut client, "INFO replication")
                .text()
                .contains(expected),
            "{expected}"
        );
    }
}
