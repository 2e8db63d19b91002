//! Replaying the WAL reproduces the same data on any number of shards.

use super::any_arguments::{argument, shard_commands};
use proptest::prelude::*;
use shards::command::{
    COMMANDS_BY_NUMBER, Call, Command, Flags, Handler, Keys, Resolved, Spread, keys_of, resolve,
};
use shards::savepoint::Savepoint;
use shards::wal::{
    Body, Entry, FrameFlags, FrameHeader, Lsn, PARTITION_ALL, encode, encode_command, entries,
};
use shards::{
    Db, Eviction, KeySeed, Lfu, NodeLimits, PackLimits, PartitionId, Shard, ShardConfig, Slot,
};
use store::FeatureLevel;
use wire::{Args, Proto, Reply, Span};

const START: u64 = 2_000_000_000_000;
const DBS: u16 = 3;

fn shard(seed: u64) -> Shard {
    Shard::new(ShardConfig {
        key_seed: KeySeed::new(seed),
        chance_seed: seed,
        db_count: DBS,
    })
}

#[test]
fn rewrites_are_recorded_only_when_enabled() {
    let mut logged = Logged::new(shard(1));
    let send = |logged: &mut Logged| logged.run("XADD s * f v");
    send(&mut logged);
    assert!(
        logged.shard.propagation().is_some(),
        "rewrites are recorded by default"
    );
    logged.shard.record_propagation(false);
    send(&mut logged);
    assert!(
        logged.shard.propagation().is_none(),
        "the previous command's rewrite must not remain"
    );
    logged.shard.record_propagation(true);
    send(&mut logged);
    assert!(logged.shard.propagation().is_some());
}

/// A member replays its log before it knows its feature level.
#[test]
fn a_restored_stream_keeps_its_producers_at_any_level() {
    let add = "XADD s IDMP shop order * f v";
    let mut source = Logged::new(shard(1));
    let id = source.run(add);
    let dump = source.run("DUMP s");
    let start = dump.iter().position(|&byte| byte == b'\n').unwrap() + 1;
    let payload = &dump[start..dump.len() - 2];
    let mut logged = Logged::new(shard(2));
    let restore = [&b"RESTORE"[..], b"s", b"0", payload];
    logged.send(Db(0), &restore.map(<[u8]>::to_vec));

    let mut member = Logged::new(shard(3));
    member.shard.stores().level().set(FeatureLevel(0));
    for (_, entry) in logged.entries() {
        member.shard.replay(&entry, &|_| true).unwrap();
    }
    member.shard.stores().level().set(FeatureLevel::OLDEST);
    member.now += 1;
    assert_eq!(member.run(add), id);
}

/// A minimal model of a worker that runs commands and writes them to its WAL.
struct Logged {
    shard: Shard,
    payload: Vec<u8>,
    count: u32,
    now: u64,
    /// The reply to the last command that ran.
    reply: Vec<u8>,
}

impl Logged {
    fn new(shard: Shard) -> Logged {
        Logged {
            shard,
            payload: Vec::new(),
            count: 0,
            now: START,
            reply: Vec::new(),
        }
    }

    fn run(&mut self, line: &str) -> Vec<u8> {
        let request: Vec<Vec<u8>> = line.split(' ').map(Vec::from).collect();
        self.send(Db(0), &request);
        std::mem::take(&mut self.reply)
    }

    fn entries(&self) -> impl Iterator<Item = (Lsn, Entry<'_>)> {
        let header = FrameHeader {
            at: 0,
            first_lsn: Lsn(1),
            synced_lsn: Lsn(0),
            clock_ms: START,
            entry_count: self.count,
            stored_bytes: 0,
            raw_bytes: 0,
            flags: FrameFlags::ENTRIES,
            key_number: 0,
        };
        entries(&self.payload, &header).map(Result::unwrap)
    }

    fn log_evictions(&mut self) {
        let payload = &mut self.payload;
        let count = &mut self.count;
        let now = self.now;
        self.shard.drain_victims(&mut |db, key| {
            let partition = PartitionId::of(Slot::of(key)).0;
            encode(
                &Entry {
                    partition,
                    db,
                    clock_ms: now,
                    in_group: false,
                    part: None,
                    body: Body::Evict { key },
                },
                START,
                payload,
            );
            *count += 1;
        });
    }

    fn send(&mut self, db: Db, request: &[Vec<u8>]) {
        let mut bytes = Vec::new();
        let mut spans = Vec::new();
        self.reply.clear();
        for argument in request {
            spans.push(Span {
                start: bytes.len() as u32,
                len: argument.len() as u32,
            });
            bytes.extend_from_slice(argument);
        }
        let args = Args::new(&bytes, &spans);
        let Resolved::Command(number) = resolve(args) else {
            return;
        };
        let command = COMMANDS_BY_NUMBER[usize::from(number)];
        let Handler::Shard(handler) = command.handler else {
            return;
        };
        let keys: Vec<_> = keys_of(command, args)
            .map(|index| self.shard.key(args.get(index)))
            .collect();
        let partition = keys.first().map_or(PARTITION_ALL, |key| key.partition().0);
        if keys.iter().any(|key| key.partition().0 != partition) {
            return;
        }
        if command.flags.has(Flags::DENYOOM) && !self.shard.make_room(self.now) {
            return;
        }
        self.log_evictions();
        let before = self.shard.changes();
        let key = keys.first().copied().unwrap_or_else(|| self.shard.key(b""));
        handler(
            &mut self.shard,
            &mut Call {
                args,
                key,
                db,
                now: self.now,
                reply: Reply::new(&mut self.reply, Proto::Resp2),
            },
        );
        if self.shard.changes() != before {
            assert!(
                Savepoint::must_prepare(command),
                "{} changed data but is not marked as a command that can",
                command.full_name
            );
            assert_ne!(
                self.reply[0], b'-',
                "{} failed after changing data",
                command.full_name
            );
            match self.shard.propagation() {
                None => {
                    encode_command(partition, db, self.now, START, args, &mut self.payload);
                    self.count += 1;
                }
                Some(rewritten) => {
                    for args in rewritten.commands() {
                        encode_command(partition, db, self.now, START, args, &mut self.payload);
                        self.count += 1;
                    }
                }
            }
        }
    }
}

fn digests(shards: &[&Shard], now: u64) -> Vec<u64> {
    (0..DBS)
        .map(|db| {
            shards
                .iter()
                .fold(0, |digest, shard| digest ^ shard.digest(Db(db), now))
        })
        .collect()
}

/// A keyless command, or one whose keys are in one of a few partitions.
fn request() -> impl Strategy<Value = Vec<Vec<u8>>> {
    (0..shard_commands().len(), 0..6u8).prop_flat_map(|(index, tag)| {
        let command = shard_commands()[index];
        let name: Vec<Vec<u8>> = command.full_name.split('|').map(Vec::from).collect();
        let min_args = usize::from(command.arity.unsigned_abs()) - name.len();
        let max_args = if command.arity < 0 {
            min_args + 4
        } else {
            min_args
        };
        let key = (0..4u8).prop_map(move |key| format!("{{{tag}}}{key}").into_bytes());
        let first = if command.keys == Keys::None {
            argument(command)
        } else {
            prop_oneof![9 => key.clone(), 1 => argument(command)].boxed()
        };
        let other = prop_oneof![
            1 => key,
            2 => (0..3u8).prop_map(|db| db.to_string().into_bytes()),
            3 => argument(command)
        ];
        (
            first,
            prop::collection::vec(other, min_args.max(1) - 1..=max_args.max(1) - 1),
        )
            .prop_map(move |(first, others)| {
                let args = if max_args == 0 {
                    vec![]
                } else {
                    [vec![first], others].concat()
                };
                name.iter().cloned().chain(args).collect()
            })
    })
}

/// Valid `SET` commands, to give the other commands data to work on.
fn plain() -> impl Strategy<Value = Vec<Vec<u8>>> {
    (0..6u8, 0..4u8, 1..3000usize, prop::option::of(1..5000u64)).prop_map(
        |(tag, key, bytes, ttl)| {
            let mut args = vec![
                b"SET".to_vec(),
                format!("{{{tag}}}{key}").into_bytes(),
                vec![b'1'; bytes],
            ];
            if let Some(ttl) = ttl {
                args.extend([b"PX".to_vec(), ttl.to_string().into_bytes()]);
            }
            args
        },
    )
}

/// Lists that are too large for the packed encoding.
fn long_list() -> impl Strategy<Value = Vec<Vec<u8>>> {
    (0..6u8, 0..4u8, 2..6usize, 1000..5000usize).prop_map(|(tag, key, count, bytes)| {
        let args = [b"RPUSH".to_vec(), format!("{{{tag}}}{key}").into_bytes()];
        args.into_iter()
            .chain((0..count).map(|number| vec![b'1' + number as u8; bytes]))
            .collect()
    })
}

/// Adds or removes a few or many set members or hash fields.
fn elements() -> impl Strategy<Value = Vec<Vec<u8>>> {
    let name = prop::sample::select(vec!["SADD", "SREM", "HSET", "HDEL"]);
    (
        name,
        0..6u8,
        0..4u8,
        0..150usize,
        prop_oneof![3 => 1..10usize, 1 => 1..150usize],
    )
        .prop_map(|(name, tag, key, first, count)| {
            let mut args = vec![
                name.as_bytes().to_vec(),
                format!("{{{tag}}}{key}").into_bytes(),
            ];
            for index in first..first + count {
                args.push(format!("m{index}").into_bytes());
                if name == "HSET" {
                    args.push(vec![b'v'; index % 70]);
                }
            }
            args
        })
}

/// Small and large sorted sets.
fn sorted_sets() -> impl Strategy<Value = Vec<Vec<u8>>> {
    (0..6u8, 0..4u8, 1..300u32, 1..50u32).prop_map(|(tag, key, members, scores)| {
        let pairs = (0..members).flat_map(|member| {
            [(member % scores).to_string(), member.to_string()].map(String::into_bytes)
        });
        [b"ZADD".to_vec(), format!("{{{tag}}}{key}").into_bytes()]
            .into_iter()
            .chain(pairs)
            .collect()
    })
}

/// HyperLogLogs. `PFCOUNT` is a read that stores its result in the value.
fn sketches() -> impl Strategy<Value = Vec<Vec<u8>>> {
    (0..2u8, prop::option::of(0..50u8)).prop_map(|(tag, element)| {
        let key = format!("{{{tag}}}sketch");
        let line = element.map_or_else(
            || format!("PFCOUNT {key}"),
            |element| format!("PFADD {key} {element}"),
        );
        line.split(' ').map(Vec::from).collect()
    })
}

/// Strings with tags or a time at which they become stale.
fn items() -> impl Strategy<Value = Vec<Vec<u8>>> {
    let tags = prop::collection::vec(" [a-c]", 0..3);
    (0..6u8, 0..4u8, 1..3000u64, 0..2u8, tags).prop_map(|(tag, key, ms, stale, tags)| {
        let options = format!("PX {ms} STALE {stale}00 TAGS {}", tags.len());
        let line = format!("CACHE.SET {{{tag}}}{key} 12 {options}{}", tags.concat());
        line.split(' ').map(Vec::from).collect()
    })
}

/// Bloom filters that soon grow or fill up.
fn filters() -> impl Strategy<Value = Vec<Vec<u8>>> {
    let items = prop::collection::vec("[a-z]", 1..5);
    (0..3u8, 0..3u8, items).prop_map(|(tag, expansion, items)| {
        let items = items.join(" ");
        let line = format!("BF.INSERT {{{tag}}}bf CAPACITY 2 EXPANSION {expansion} ITEMS {items}");
        line.split(' ').map(Vec::from).collect()
    })
}

/// Stream and consumer group commands. They mix generated and explicit IDs, so that some IDs recur.
fn streams() -> impl Strategy<Value = Vec<Vec<u8>>> {
    let id = (0..30u64, 0..3u64).prop_map(|(ms, seq)| format!("{}-{seq}", START + 100 * ms));
    let any = (
        0..6u8,
        0..3u8,
        0..3u8,
        0..12usize,
        prop::collection::vec(id, 1..5),
        0..24u8,
    );
    any.prop_map(|(tag, key, consumer, count, ids, which)| {
        let key = format!("{{{tag}}}{key}");
        let ids = ids.join(" ");
        let first = ids.split(' ').next().unwrap_or_default();
        let policy = ["KEEPREF", "DELREF", "ACKED"][usize::from(consumer)];
        let line = match which {
            0..4 => format!("XADD {key} * f {count}"),
            4 => format!("XADD {key} {first} f {count} g x"),
            5 => format!("XADD {key} MAXLEN ~ {count} LIMIT 5 * f v"),
            6 => format!("XTRIM {key} MINID ~ {first}"),
            7 => format!("XDEL {key} {ids}"),
            8 => format!("XGROUP CREATE {key} g {first} MKSTREAM ENTRIESREAD {count}"),
            9 => format!("XREADGROUP GROUP g c{consumer} COUNT {count} BLOCK 5 STREAMS {key} >"),
            10 => format!(
                "XREADGROUP GROUP g c{consumer} COUNT {count} NOACK STREAMS {key} {{{tag}}}0 > 0"
            ),
            11 if count % 2 == 0 => format!(
                "XREADGROUP GROUP g c{consumer} COUNT {count} CLAIM {} STREAMS {key} >",
                100 * count
            ),
            11 => format!("XREADGROUP GROUP g c{consumer} STREAMS {key} {first}"),
            12 => format!("XACK {key} g {ids}"),
            13 => format!(
                "XCLAIM {key} g c{consumer} {} {ids} FORCE LASTID {first}",
                100 * count
            ),
            14 => format!("XAUTOCLAIM {key} g c{consumer} {} 0 COUNT 3", 100 * count),
            15 => format!("XDELEX {key} {policy} IDS 1 {first}"),
            16 => format!("XACKDEL {key} g {policy} IDS 1 {first}"),
            17 => format!("XTRIM {key} MAXLEN {} {policy}", count / 4),
            18 => format!("XADD {key} {policy} MINID ~ {first} * f v"),
            19 => format!("XNACK {key} g SILENT IDS 1 {first} FORCE"),
            20 => format!("XADD {key} IDMP p{consumer} {count} * f v"),
            21 => format!("XADD {key} IDMPAUTO p MAXLEN ~ {count} * f {consumer}"),
            22 => format!("XCFGSET {key} IDMP-DURATION 1 IDMP-MAXSIZE {count}"),
            _ => format!("XGROUP DELCONSUMER {key} g c{consumer}"),
        };
        line.split(' ').map(Vec::from).collect()
    })
}

#[derive(Clone, Debug)]
enum Step {
    Send(u16, Vec<Vec<u8>>),
    AdvanceClock(u64),
    Tick,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        4 => (0..DBS, plain()).prop_map(|(db, request)| Step::Send(db, request)),
        1 => (0..DBS, long_list()).prop_map(|(db, request)| Step::Send(db, request)),
        4 => (0..DBS, elements()).prop_map(|(db, request)| Step::Send(db, request)),
        2 => (0..DBS, sorted_sets()).prop_map(|(db, request)| Step::Send(db, request)),
        2 => (0..DBS, sketches()).prop_map(|(db, request)| Step::Send(db, request)),
        4 => (0..DBS, items()).prop_map(|(db, request)| Step::Send(db, request)),
        2 => (0..DBS, filters()).prop_map(|(db, request)| Step::Send(db, request)),
        9 => (0..DBS, streams()).prop_map(|(db, request)| Step::Send(db, request)),
        12 => (0..DBS, request()).prop_map(|(db, request)| Step::Send(db, request)),
        2 => (0..800u64).prop_map(Step::AdvanceClock),
        1 => Just(Step::Tick),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(300))]

    #[test]
    fn replay_matches_on_any_shard_count(
        steps in prop::collection::vec(step(), 1..150),
        budget in prop::option::weighted(0.4, 40_000..200_000usize),
        bound in 0..257u16
    ) {
        let mut logged = Logged::new(shard(1));
        logged.shard.note_victims(true);
        // Node boundaries are not logged, so replay must not depend on them.
        logged.shard.set_pack_limits(PackLimits {
            stream: NodeLimits {
                bytes: 0,
                entries: 3,
            },
            ..PackLimits::default()
        });
        logged
            .shard
            .set_eviction(Eviction::AllKeysLru, Lfu::default());
        logged.shard.set_memory_budget(budget);
        for step in steps {
            match step {
                Step::Send(db, request) => logged.send(Db(db), &request),
                Step::AdvanceClock(ms) => logged.now += ms,
                Step::Tick => {
                    logged.shard.tick(logged.now, 1000);
                    logged.log_evictions();
                }
            }
        }
        let mut whole = shard(2);
        let mut lower = shard(3);
        let mut upper = shard(4);
        for (_, entry) in logged.entries() {
            whole.replay(&entry, &|_| true).unwrap();
            lower
                .replay(&entry, &|partition| partition < bound)
                .unwrap();
            upper
                .replay(&entry, &|partition| partition >= bound)
                .unwrap();
        }
        let now = logged.now;
        let expected = digests(&[&logged.shard], now);
        prop_assert_eq!(digests(&[&whole], now), expected.clone());
        prop_assert_eq!(digests(&[&lower, &upper], now), expected);
        for shard in [&mut whole, &mut lower, &mut upper] {
            shard.check();
            // Cleared data is freed in the background.
            while shard.tick(now, 1000) > 0 || shard.backlog() > 0 {}
            shard.check();
        }
    }
}

/// Replay applies keyless writes to each partition separately, so it must know every one of them.
#[test]
fn replay_knows_every_keyless_write() {
    let all: Vec<&str> = COMMANDS_BY_NUMBER
        .iter()
        .filter(|command| {
            matches!(command.handler, Handler::Shard(_)) && command.flags.has(Flags::WRITE)
        })
        .filter(|command| {
            command.spread == Spread::Everywhere
                || (command.keys == Keys::None && !command.flags.has(Flags::SERVICE))
        })
        .map(|command: &&Command| command.full_name)
        .collect();
    assert_eq!(all, ["flushall", "flushdb", "swapdb"]);
}

#[test]
fn invalid_entries_fail_without_side_effects() {
    let mut shard = shard(1);
    let mut check_rejected = |partition: u16, db: u16, arguments: &[&str], why: &str| {
        let mut payload = Vec::new();
        let mut bytes = Vec::new();
        let mut spans = Vec::new();
        for argument in arguments {
            spans.push(Span {
                start: bytes.len() as u32,
                len: argument.len() as u32,
            });
            bytes.extend_from_slice(argument.as_bytes());
        }
        encode_command(
            partition,
            Db(db),
            START,
            START,
            Args::new(&bytes, &spans),
            &mut payload,
        );
        let logged = Logged {
            payload,
            count: 1,
            ..Logged::new(self::shard(9))
        };
        let (_, entry) = logged.entries().next().unwrap();
        let error = shard.replay(&entry, &|_| true).unwrap_err();
        assert_eq!(error.why, why);
        assert_eq!(digests(&[&shard], START), [0, 0, 0]);
    };
    let own = PartitionId::of(Slot::of(b"k")).0;
    check_rejected(
        own,
        3,
        &["SET", "k", "v"],
        "entry for database 3, but only 3 are configured: set `databases` to its previous value",
    );
    check_rejected(
        own + 1,
        0,
        &["SET", "k", "v"],
        "a key outside its entry's partition",
    );
    check_rejected(
        own,
        0,
        &["MSET", "k", "v", "other", "v"],
        "a key outside its entry's partition",
    );
    check_rejected(256, 0, &["SET", "k", "v"], "invalid partition 256");
    check_rejected(
        own,
        0,
        &["SAT", "k", "v"],
        "'SAT' is an unknown command or has the wrong number of arguments",
    );
    check_rejected(own, 0, &["PING"], "ping changes no data");
    check_rejected(own, 0, &["FLUSHALL"], "flushall has no keys");
    check_rejected(
        own,
        0,
        &["INCRBY", "k", "x"],
        "incrby failed with -ERR value is not an integer or out of range",
    );
    check_rejected(
        PARTITION_ALL,
        0,
        &["SET", "k", "v"],
        "set does not apply to all partitions",
    );
    check_rejected(
        PARTITION_ALL,
        0,
        &["SWAPDB", "0", "3"],
        "swapdb names a database that does not exist",
    );
}

#[test]
fn evictions_are_reported_once_when_enabled() {
    for enabled in [false, true] {
        let mut shard = shard(1);
        shard.note_victims(enabled);
        shard.set_eviction(Eviction::AllKeysRandom, Lfu::default());
        for index in 0..2000 {
            let bytes = format!("key:{index}");
            let key = shard.key(bytes.as_bytes());
            shard.put(
                Db(1),
                &key,
                shards::Kind::String,
                &[b'v'; 100],
                shards::shard::Expiry::Never,
                START,
            );
        }
        shard.set_memory_budget(Some(shard.used_bytes() / 2));
        let mut victims = Vec::new();
        let changes = shard.changes();
        while shard.is_over_budget() {
            assert!(shard.make_room(START));
            shard.drain_victims(&mut |db, key| victims.push((db, key.to_vec())));
        }
        let len = victims.len();
        assert_eq!(len as u64, if enabled { shard.counts().evicted } else { 0 });
        assert_eq!(
            changes,
            shard.changes(),
            "evictions must not count as changes"
        );
        victims.sort();
        victims.dedup();
        assert_eq!(victims.len(), len);
        assert!(victims.iter().all(
            |(db, key)| *db == Db(1) && shard.peek_key(Db(1), &shard.key(key), START).is_none()
        ));
        shard.drain_victims(&mut |_, _| panic!("an eviction was reported twice"));
    }
}
