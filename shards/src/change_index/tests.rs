//! Regions as single shards, with a network that delays, repeats and loses batches.

mod elements;
mod rollbacks;
mod table;

use super::*;
use crate::command::test_support::{command_of, execute, with_args};
use crate::key::KeySeed;
use crate::rng::Rng;
use crate::shard::{Shard, ShardConfig};
use crate::{Eviction, Lfu};
use std::collections::VecDeque;
use wire::Value;
use wire::slot::Slot;

const DB: Db = Db(0);
const START_MS: u64 = 1_800_000_000_000;
const DAY_MS: u64 = 86_400_000;

struct Region {
    shard: Shard,
    /// Replays the stores, which must stay equal.
    follower: Shard,
    definition: Definition,
    now: u64,
    counts: Counts,
}

/// The tests' keys have this hash tag.
fn is_served(partition: PartitionId) -> bool {
    partition == PartitionId::of(Slot::of(b"t"))
}

impl Region {
    fn new(seed: u64, now: u64) -> Region {
        let shard = || {
            Shard::new(ShardConfig {
                key_seed: KeySeed::new(seed),
                chance_seed: seed,
                db_count: 2,
            })
        };
        Region {
            shard: shard(),
            follower: shard(),
            definition: Definition::default(),
            now,
            counts: Counts::default(),
        }
    }

    fn edit(&mut self, edit: impl FnOnce(&mut Definition)) {
        let edit = |definition: &mut Definition| {
            edit(definition);
            Ok(())
        };
        self.definition = self
            .definition
            .edited(self.now, self.shard.rng_mut().next(), edit)
            .unwrap();
        self.shard.define_changes(
            Some(&[(DB, Arc::new(self.definition.clone()))].into()),
            self.now,
        );
    }

    fn run(&mut self, line: &str) -> String {
        let error = with_args(line, |args| {
            let key = self.shard.key(args.iter_from(1).next().unwrap_or_default());
            let writes = command_of(args).flags.has(crate::command::Flags::WRITE);
            self.shard
                .change_refusal(command_of(args), args, DB, &key, self.now)
                .filter(|_| writes)
        });
        let reply = error.unwrap_or_else(|| {
            self.shard.begin_capture();
            with_args(line, |args| {
                self.shard
                    .save_backlogs(command_of(args), args, DB, self.now)
            });
            let reply = execute(&mut self.shard, line, self.now);
            if !reply.starts_with(b"-") {
                with_args(line, |args| {
                    self.shard
                        .capture_databases(command_of(args), args, DB, self.now)
                });
            }
            self.shard.end_capture(self.now);
            reply
        });
        String::from_utf8_lossy(&reply).trim_end().to_owned()
    }

    fn get(&self, key: &str) -> Option<String> {
        self.shard
            .peek_key(DB, &self.shard.key(key.as_bytes()), self.now)
            .map(|found| String::from_utf8_lossy(found.value).into())
    }

    /// Changes leaders while the links' connections stay open.
    fn fail_over(&mut self) {
        self.swap_stores();
        self.shard.skip_tenure();
    }

    /// Continues with the follower's stores, whose derived state a replay resets.
    fn swap_stores(&mut self) {
        self.shard.drain_change_log(|_, logged| {
            if let Logged::Store(id, _, effects) = logged {
                self.follower.replay_store(DB, &id.name, effects).unwrap();
            }
        });
        assert_eq!(
            self.shard.stores().digest(|_| true),
            self.follower.stores().digest(|_| true)
        );
        self.shard.swap_stores(&mut self.follower);
    }

    fn changes(&mut self) -> usize {
        self.shard.with_index(
            DB,
            PartitionId::of(Slot::of(b"t")),
            self.now,
            |partition, _| partition.count_after(0) + partition.count_saved_after(0),
        )
    }
}

/// One direction of a link.
struct Wire {
    ends: [(usize, Peer); 2],
    session: Session,
    batches: VecDeque<Vec<u8>>,
    /// From closed connections.
    late: Vec<Vec<u8>>,
    error: Option<String>,
}

struct World {
    regions: Vec<Region>,
    wires: Vec<Wire>,
}

impl World {
    fn new(skews_ms: &[u64]) -> World {
        let mut regions: Vec<Region> = (1..)
            .zip(skews_ms)
            .map(|(seed, skew)| Region::new(seed, START_MS + skew))
            .collect();
        regions
            .iter_mut()
            .for_each(|region| region.edit(|definition| definition.counters.push(b"n".to_vec())));
        World {
            regions,
            wires: Vec::new(),
        }
    }

    fn link(&mut self, a: usize, b: usize) {
        let [own, other] = [(a, b), (b, a)].map(|(own, other)| {
            let region = &mut self.regions[own];
            let name = other.to_string();
            if region.definition.link(&name).is_none() {
                let link = |id| Link {
                    id,
                    region: name.clone(),
                    addresses: String::new(),
                    expel_after_ms: DAY_MS,
                };
                region.edit(|definition| definition.links.push(link(definition.version)));
            }
            region.definition.link(&name).unwrap().id
        });
        let a = (
            a,
            Peer {
                db: DB,
                link: own,
                epoch: other,
            },
        );
        let b = (
            b,
            Peer {
                db: DB,
                link: other,
                epoch: own,
            },
        );
        for ends in [[a, b], [b, a]] {
            self.wires.push(Wire {
                ends,
                session: Session::new(ends[0].1),
                batches: VecDeque::new(),
                late: Vec::new(),
                error: None,
            });
        }
    }

    fn send(&mut self, wire: usize) {
        let wire = &mut self.wires[wire];
        let Region {
            shard, counts, now, ..
        } = &mut self.regions[wire.ends[0].0];
        match shard.read_link(&mut wire.session, (&is_served, true), counts, *now) {
            Ok(batch) => wire
                .batches
                .extend(Some(batch).filter(|batch| !batch.is_empty())),
            Err(error) => wire.error = Some(error),
        }
    }

    fn apply(&mut self, wire: usize, batch: &[u8]) -> Result<(), String> {
        let (region, peer) = self.wires[wire].ends[1];
        let Region {
            shard, counts, now, ..
        } = &mut self.regions[region];
        Page::split(batch)
            .ok_or("malformed")?
            .iter()
            .try_for_each(|page| shard.apply_page(peer, page, counts, *now))
    }

    fn receive(&mut self, wire: usize) -> bool {
        let Some(batch) = self.wires[wire].batches.pop_front() else {
            return false;
        };
        self.wires[wire].error = self
            .apply(wire, &batch)
            .inspect_err(|_| self.reconnect(wire))
            .err();
        true
    }

    fn reconnect(&mut self, wire: usize) {
        let wire = &mut self.wires[wire];
        wire.late.extend(wire.batches.drain(..));
        wire.session = Session::new(wire.ends[0].1);
    }

    fn advance(&mut self, ms: u64) {
        for region in &mut self.regions {
            region.now += ms;
            region.shard.maintain_changes(&is_served, region.now);
        }
    }

    fn settle(&mut self) {
        for round in 0..60 {
            for wire in 0..self.wires.len() {
                if round % 8 == 0 {
                    self.wires[wire].session.repeat();
                }
                self.send(wire);
                while self.receive(wire) {}
            }
        }
        self.advance(1);
    }

    fn step(&mut self, rng: &mut Rng) {
        let wire = rng.below(self.wires.len());
        let region = rng.below(self.regions.len());
        match rng.below(40) {
            0 => self.reconnect(wire),
            1 => self.wires[wire]
                .late
                .pop()
                .into_iter()
                .for_each(|batch| drop(self.apply(wire, &batch))),
            2 => self.regions[region].fail_over(),
            3 => drop(self.wires[wire].batches.pop_front()),
            4..8 => self.advance(1),
            8..22 => self.send(wire),
            _ => _ = self.receive(wire),
        }
    }

    fn values(&self, key: &str) -> Vec<Option<String>> {
        self.regions.iter().map(|region| region.get(key)).collect()
    }
}

/// A quarter of `PROPTEST_CASES`.
fn seeds() -> std::ops::Range<u64> {
    0..u64::from(proptest::test_runner::Config::default().cases) / 4
}

fn pair() -> World {
    let mut world = World::new(&[0, 0]);
    world.link(0, 1);
    world.settle();
    world
}

const TOPOLOGIES: [&[(usize, usize)]; 4] = [
    &[(0, 1)],
    &[(0, 1), (1, 2)],
    &[(0, 1), (1, 2), (0, 2)],
    &[(0, 1), (1, 2), (2, 3), (0, 3)],
];

fn random_world(rng: &mut Rng) -> (World, &'static [(usize, usize)]) {
    let links = TOPOLOGIES[rng.below(4)];
    (
        World::new(&Vec::from_iter(
            (0..=links.last().unwrap().1).map(|_| rng.below(60) as u64),
        )),
        links,
    )
}

#[test]
fn the_newest_write_wins_and_no_region_goes_back() {
    for seed in seeds() {
        let rng = &mut Rng::new(seed);
        let (mut world, links) = random_world(rng);
        links.iter().for_each(|(a, b)| world.link(*a, *b));
        let mut writes = BTreeMap::new();
        let mut seen = BTreeMap::new();
        let mut count = 0;
        for step in 0..600 {
            let index = rng.below(world.regions.len());
            let key = format!("{{t}}{}", rng.below(4));
            let region = &mut world.regions[index];
            match rng.below(24) {
                0 => count += usize::from(region.run("incr n{t}").starts_with(':')),
                choice @ 1..3 => {
                    region.run(&if choice == 1 {
                        format!("set {key} {step}")
                    } else {
                        format!("del {key}")
                    });
                    let hashed = region.shard.key(key.as_bytes());
                    let change = region.shard.with_index(
                        DB,
                        hashed.partition(),
                        region.now,
                        |partition, _| partition.change_of(&hashed),
                    );
                    writes
                        .entry(key.clone())
                        .or_insert_with(BTreeMap::new)
                        .insert(change.unwrap().version, region.get(&key));
                }
                _ => world.step(rng),
            }
            for (key, versions) in &writes {
                for (region, value) in world.values(key).into_iter().enumerate() {
                    let seen = seen
                        .entry((region, key.clone()))
                        .or_insert(version::Version::default());
                    if value.is_some() || seen.time > 0 {
                        let next = versions
                            .range(*seen..)
                            .find(|(_, written)| **written == value);
                        *seen = *next
                            .unwrap_or_else(|| {
                                panic!(
                                    "seed {seed}: {key} went back to {value:?} in region {region}"
                                )
                            })
                            .0;
                    }
                }
            }
        }
        world.settle();
        for region in &mut world.regions {
            writes.iter().for_each(|(key, versions)| {
                assert_eq!(
                    region.get(key),
                    *versions.values().last().unwrap(),
                    "seed {seed}"
                )
            });
            assert_eq!(
                (region.get("n{t}"), region.changes()),
                (Some(count.to_string()), 0),
                "seed {seed}"
            );
        }
    }
}

#[test]
fn regions_with_data_converge_when_they_link_at_any_time() {
    // In the last seed, two copies of a key follow each other around a ring.
    for seed in seeds().chain([1658]) {
        let rng = &mut Rng::new(seed);
        let (mut world, links) = random_world(rng);
        for step in 0..=links.len() * 120 {
            let index = rng.below(world.regions.len());
            let key = rng.below(12);
            let ttl = rng.below(200);
            let line = match rng.below(if step < 20 { 4 } else { 50 }) {
                0..3 => format!("set {{t}}{key} {step}"),
                3..5 => format!("incr n{{t}}{}", key % 2),
                5 => format!("del {{t}}{key}"),
                6 => format!("pexpire {}{{t}}{} {ttl}", ["", "n"][rng.below(2)], key % 2),
                _ => String::new(),
            };
            if let Some((a, b)) = links.get(step / 120).filter(|_| step % 120 == 20) {
                world.link(*a, *b);
            }
            if line.is_empty() {
                world.step(rng)
            } else {
                drop(world.regions[index].run(&line))
            }
        }
        for ms in [0, 1000, 20_000] {
            world.advance(ms);
            world.settle();
        }
        for key in (0..12)
            .map(|key| format!("{{t}}{key}"))
            .chain(["n{t}0".into(), "n{t}1".into()])
        {
            assert!(
                world.values(&key).windows(2).all(|pair| pair[0] == pair[1]),
                "seed {seed}: {key} is {:?}",
                world.values(&key)
            );
        }
        assert!(
            world.regions.iter_mut().all(|region| region.changes() == 0),
            "seed {seed}"
        );
    }
}

#[test]
fn an_outage_costs_one_row_per_key_and_counts_conflicts() {
    let mut world = pair();
    (0..100)
        .for_each(|value| drop(world.regions[0].run(&format!("set {{t}}{} {value}", value % 3))));
    assert_eq!(world.regions[0].changes(), 3);
    world.advance(1);
    world.regions[1].run("hset {t}0 field value");
    world.settle();
    assert_eq!(world.regions[0].run("type {t}0"), "+hash");
    assert_eq!(
        world.regions[0].counts.conflicts + world.regions[1].counts.conflicts,
        1
    );
}

#[test]
fn each_share_has_its_own_expiry() {
    let mut world = pair();
    for (region, lines) in [
        ["incrby n{t} 5", "pexpire n{t} 100"],
        ["decrby n{t} 2", "pexpire n{t} 200"],
    ]
    .into_iter()
    .enumerate()
    {
        lines
            .into_iter()
            .for_each(|line| drop(world.regions[region].run(line)));
    }
    for expected in [Some("3"), Some("-2"), None] {
        world.settle();
        assert_eq!(world.values("n{t}"), vec![expected.map(String::from); 2]);
        world.advance(100);
    }
    let (_, store) = world.regions[0].shard.stores().iter().next().unwrap();
    assert_eq!(
        store.rows(&store::KeyRange::ALL).len(),
        3,
        "the header, the definition and the link's progress"
    );
}

#[test]
fn counters_are_not_evicted_and_deleting_an_evicted_key_propagates() {
    let mut world = pair();
    world.regions[0]
        .shard
        .set_eviction(Eviction::AllKeysLru, Lfu::default());
    world.regions[0].run("set {t}k v");
    world.regions[0].run("incr n{t}");
    world.settle();
    for expected in [true, false] {
        assert_eq!(
            crate::evict::evict_one(&mut world.regions[0].shard, None, START_MS + 10),
            expected
        );
        world.settle();
    }
    assert_eq!(world.values("{t}k"), [None, Some("v".into())]);
    assert_eq!(world.regions[0].run("del {t}k"), ":0");
    world.settle();
    assert_eq!(world.values("{t}k"), [None, None]);
}

#[test]
fn a_fast_clock_or_other_counters_pause_the_link() {
    let mut world = pair();
    world.regions[0].now += 6000;
    world.regions[0].run("set {t}k v");
    world.settle();
    assert_eq!(
        world.wires[0].error.as_deref(),
        Some("the sender's clock is 6 s ahead, and the limit is 5 s")
    );
    world.advance(1000);
    for (region, error) in [
        (0, Some("the regions declare different counter prefixes")),
        (1, None),
    ] {
        assert_eq!(world.regions[1].get("{t}k"), None);
        world.regions[region].edit(|definition| definition.counters.push(b"m".to_vec()));
        world.settle();
        assert_eq!(world.wires[0].error.as_deref(), error);
    }
    assert_eq!(world.regions[1].get("{t}k").as_deref(), Some("v"));
}

#[test]
fn an_absent_region_is_expelled_and_rejoins_empty() {
    let mut world = pair();
    world.regions[1].run("set {t}old v");
    world.regions[1].run("incr n{t}");
    world.settle();
    world.regions[0].run("rename {t}old {t}new");
    world.advance(DAY_MS + 10);
    assert_eq!(world.regions[0].changes(), 0);
    world.settle();
    assert!(world.wires.iter().all(|wire| {
        wire.error
            .as_ref()
            .is_some_and(|error| error.starts_with("expelled"))
    }));

    world.regions[1]
        .edit(|definition| (definition.links, definition.counters) = Default::default());
    assert_eq!(world.regions[1].run("flushdb"), "+OK");
    world.regions[1].edit(|definition| definition.counters.push(b"n".to_vec()));
    world.regions[1].run("incr n{t}");
    world.link(0, 1);
    world.settle();
    for (key, value) in [("{t}old", None), ("{t}new", Some("v")), ("n{t}", Some("2"))] {
        assert_eq!(world.values(key), vec![value.map(String::from); 2]);
    }
}

#[test]
fn a_region_that_rejoins_empty_at_once_sends_none_of_its_old_changes() {
    for has_sink in [false, true] {
        let mut world = pair();
        world.regions[0].run("set {t}k kept");
        world.settle();
        let restored = &mut world.regions[1];
        if has_sink {
            Reader::new(restored, false);
        }
        restored.run("set {t}k drill");
        restored.edit(|definition| (definition.links, definition.counters) = Default::default());
        assert_eq!(restored.run("flushdb"), "+OK");
        restored.edit(|definition| definition.counters.push(b"n".to_vec()));
        world.link(0, 1);
        world.settle();
        assert_eq!(world.values("{t}k"), vec![Some("kept".into()); 2]);
    }
}

#[test]
fn the_index_is_freed_with_its_last_consumer_and_outlives_a_missing_definition() {
    let Region {
        shard,
        definition,
        now,
        ..
    } = &mut pair().regions[0];
    shard.define_changes(Some(&Definitions::new()), *now);
    assert_eq!(*shard.change_definitions()[&DB], *definition);
    shard.define_changes(Some(&[(DB, Arc::new(definition.cleared()))].into()), *now);
    shard.maintain_changes(&is_served, *now);
    assert_eq!(
        (shard.has_change_indexes(), shard.stores().bytes()),
        (false, 0)
    );
}

#[test]
fn definitions_have_limits() {
    for (count, bytes, is_valid) in [(16, 256, true), (17, 1, false), (1, 257, false)] {
        let edited = Definition::default().edited(START_MS, 0, |definition| {
            definition
                .counters
                .extend((0..count).map(|index| vec![index; bytes]));
            Ok(())
        });
        assert_eq!(
            edited.is_ok(),
            is_valid,
            "{count} prefixes of {bytes} bytes"
        );
    }
}

#[test]
fn an_oversized_value_is_counted_and_does_not_block_the_link() {
    let mut world = World::new(&[0, 0]);
    world.regions[0].run(&format!("setrange {{t}}large {} x", 64 << 20));
    world.regions[0].run("set {t}small v");
    world.link(0, 1);
    world.settle();
    assert_eq!(
        (
            world.regions[0].counts.oversized,
            world.regions[1].run("exists {t}large {t}small")
        ),
        (1, ":1".into())
    );
    let region = &mut world.regions[0];
    let reported = |region: &mut Region| -> u64 {
        let backlogs = region.shard.maintain_changes(&is_served, region.now);
        backlogs.values().map(|backlog| backlog.oversized).sum()
    };
    region.fail_over();
    assert_eq!(reported(region), 1);
    region.run("set {t}large v");
    assert_eq!(reported(region), 0);
}

#[test]
fn a_new_leader_finds_what_a_finished_copy_has_left_out() {
    let mut world = pair();
    let region = &mut world.regions[0];
    let reader = Reader::new(region, false);
    let sink_error = |region: &mut Region| {
        let cursor = reader.cursor.encode();
        let page = region.shard.read_sink(DB, &cursor, &is_served, region.now);
        page.unwrap().error
    };
    assert_eq!(sink_error(region), None);
    // Writes that are not captured stand for the keys that a copy has skipped.
    let long_key = "{t}".to_owned() + &"x".repeat(KEY_BYTES_MAX);
    let large = format!("setrange {{t}}large {} x", 64 << 20);
    for line in [format!("set {long_key} v"), large] {
        execute(&mut region.shard, &line, region.now);
    }
    region.fail_over();
    (0..2).for_each(|_| world.settle());
    let region = &mut world.regions[0];
    for error in [sink_error(region), world.wires[0].error.take()] {
        assert!(error.unwrap().contains("a key above 16 KiB"));
    }

    region.run(&format!("del {long_key}"));
    assert_eq!(sink_error(region), None);
    let backlogs = region.shard.maintain_changes(&is_served, region.now);
    let oversized = backlogs.values().map(|backlog| backlog.oversized);
    assert_eq!(oversized.sum::<u64>(), 1);
}

#[test]
fn what_cannot_merge_is_refused_by_name() {
    let region = &mut pair().regions[0];
    let large = "x".repeat(1 << 20);
    for line in ["set k", "set k", "setex k 9", "getset k"].map(|start| format!("{start} {large}"))
    {
        assert!(!region.run(&line).starts_with('-'), "{}", &line[..9]);
    }
    assert_eq!(
        [
            region.run("set k v xx keepttl"),
            region.run(&format!("set k {large}"))
        ],
        ["+OK"; 2]
    );
    let lines = [
        "xadd s * a b",
        "blpop l 0",
        "kv.put k v",
        "flushall",
        "swapdb 1 0",
        "set n 1",
        "del a n",
        "rename k n",
        "incrbyfloat n 1",
    ];
    let sized = [
        "append k x".into(),
        "setrange r 1048576 x".into(),
        format!("mset k {large}x"),
        format!("set {} v", &large[..20_000]),
    ];
    for line in lines.map(String::from).into_iter().chain(sized) {
        let name = line.split(' ').next().unwrap().to_uppercase();
        assert!(
            region.run(&line).starts_with(&format!("-ERR {name} ")),
            "{name}"
        );
    }
}

/// A sink and its table.
struct Reader {
    cursor: SinkCursor,
    deletes_on_flush: bool,
    table: BTreeMap<String, String>,
}

impl Reader {
    fn new(region: &mut Region, deletes_on_flush: bool) -> Reader {
        region.edit(|definition| {
            definition.sinks.push(Sink {
                read_through: None,
                id: definition.version,
                name: "s".into(),
                prefix: b"{t}".to_vec(),
            })
        });
        let cursor = SinkCursor::decode(b"", region.definition.sinks.last().unwrap()).unwrap();
        let mut reader = Reader {
            cursor,
            deletes_on_flush,
            table: BTreeMap::new(),
        };
        reader.read(region);
        reader
    }

    fn read(&mut self, region: &mut Region) {
        let page = region
            .shard
            .read_sink(DB, &self.cursor.encode(), &is_served, region.now)
            .unwrap();
        if self.deletes_on_flush && !page.flushed.is_empty() {
            self.table.clear();
        }
        assert!(!page.is_rolled_back);
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let mut input = &page.entries[..];
        while let Ok(Some((Value::Array(entry), length))) = Value::take(input) {
            match &entry[..] {
                [Value::Bulk(key), .., Value::Bulk(value)] => {
                    self.table.insert(text(key), text(value))
                }
                [Value::Bulk(key)] => self.table.remove(&text(key)),
                other => panic!("{other:?}"),
            };
            input = &input[length..];
        }
        self.cursor.advance(&page);
    }
}

#[test]
fn sinks_miss_no_write_despite_flushes_and_lost_replies() {
    let keys = Vec::from_iter((0..40).map(|key| format!("{{t}}{key}")));
    let live = |region: &Region| {
        BTreeMap::from_iter(
            keys.iter()
                .filter_map(|key| Some((key.clone(), region.get(key)?))),
        )
    };
    for seed in seeds() {
        let rng = &mut Rng::new(seed);
        let mut region = Region::new(seed, START_MS);
        keys.iter()
            .for_each(|key| drop(region.run(&format!("set {key} old"))));
        let mut readers =
            [true, false].map(|deletes_on_flush| Reader::new(&mut region, deletes_on_flush));
        let mut last_values = BTreeMap::new();
        for step in 0..300 {
            let key = &keys[rng.below(keys.len())];
            let reader = &mut readers[rng.below(2)];
            match rng.below(100) {
                0..4 => {
                    last_values.extend(live(&region));
                    region.run(["flushdb", "swapdb 0 1", "flushdb invalid"][rng.below(3)]);
                }
                4..8 => region.fail_over(),
                8..25 => {
                    region.run(&format!("del {key}"));
                    last_values.remove(key);
                }
                25..75 => drop(region.run(&format!("mset {key} {step} other{{t}} 1"))),
                75..82 => drop(region.shard.read_sink(
                    DB,
                    &reader.cursor.encode(),
                    &is_served,
                    region.now,
                )),
                _ => reader.read(&mut region),
            }
        }
        let mut late = Reader::new(&mut region, false);
        for reader in [&mut late].into_iter().chain(&mut readers) {
            (0..40).for_each(|_| reader.read(&mut region));
        }
        last_values.extend(live(&region));
        assert_eq!(
            [&readers[0].table, &late.table],
            [&live(&region); 2],
            "seed {seed}"
        );
        assert_eq!(
            (&readers[1].table, region.changes()),
            (&last_values, 0),
            "seed {seed}"
        );
    }
}

#[test]
fn damaged_pages_and_definitions_cause_no_panic() {
    let rng = &mut Rng::new(1);
    let mut refused = 0;
    for _ in 0..500 {
        let mut world = World::new(&[0, 0]);
        world.regions[0].run("set {t}copied v");
        world.link(0, 1);
        world.send(1);
        world.receive(1);
        let lines = [
            "incr n{t}",
            "del {t}a",
            "zadd {t}z 1 m",
            "hsetex {t}h ex 9 fields 1 f v",
            "json.set {t}j $ [1]",
        ];
        world.regions[0].run(lines[rng.below(lines.len())]);
        world.send(0);
        let mut inputs = [
            world.wires[0].batches.pop_front().unwrap(),
            world.regions[0].definition.encode(),
        ];
        for bytes in &mut inputs {
            let at = rng.below(bytes.len());
            bytes[at] = [0, 255, rng.next() as u8][rng.below(3)];
        }
        refused += usize::from(world.apply(0, &inputs[0]).is_err());
        Definition::decode(&inputs[1]).inspect(|decoded| {
            assert_eq!(
                Definition::decode(&decoded.encode()).as_ref(),
                Some(decoded)
            )
        });
        world.send(1);
        world.advance(10_000);
    }
    assert!((100..470).contains(&refused), "{refused}");
}
