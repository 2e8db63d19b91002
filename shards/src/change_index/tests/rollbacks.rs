//! Data that goes back in time without a record of it, as a volume snapshot does.

use super::*;
use wire::error::ROLLED_BACK;

impl Region {
    /// Another member takes over, after it has followed.
    fn restart(&mut self) {
        self.swap_stores();
        self.shard.define_changes(None, self.now);
        self.edit(|_| {});
    }
}

impl World {
    fn reconnect_all(&mut self) {
        (0..self.wires.len()).for_each(|wire| self.reconnect(wire));
    }

    fn count(&mut self, region: usize, times: usize) {
        for _ in 0..times {
            self.regions[region].run("incr n{t}");
            self.settle();
        }
    }
}

/// Region 0 has counted to 11, and is then replaced by its state at 1.
fn rolled_back_pair() -> World {
    let mut snapshot = pair();
    snapshot.count(0, 1);
    let mut world = pair();
    world.count(0, 11);
    world.advance(1000);

    let mut restored = snapshot.regions.swap_remove(0);
    restored.now = world.regions[0].now;
    restored.restart();
    world.regions[0] = restored;
    world.reconnect_all();
    world
}

#[test]
fn a_rolled_back_region_sends_nothing_however_often_it_writes_and_restarts() {
    for restarts in [0, 3] {
        let mut world = rolled_back_pair();
        world.regions[0].run("incr n{t}");
        for _ in 0..restarts {
            world.regions[0].restart();
            world.regions[0].run("set {t}k stale");
        }
        world.settle();
        assert_eq!(world.values("n{t}"), [Some("2".into()), Some("11".into())]);
        assert_eq!(world.regions[1].get("{t}k"), None);
        assert_eq!(world.wires[0].error.as_deref(), Some(ROLLED_BACK));
    }
}

#[test]
fn a_rolled_back_region_rejoins_empty() {
    let mut world = rolled_back_pair();
    world.count(0, 1);
    let restored = &mut world.regions[0];
    restored.edit(|definition| (definition.links, definition.counters) = Default::default());
    assert_eq!(restored.run("flushdb"), "+OK");
    restored.edit(|definition| definition.counters.push(b"n".to_vec()));
    world.link(0, 1);
    world.count(0, 1);
    assert_eq!(world.values("n{t}"), vec![Some("12".into()); 2]);
}

#[test]
fn a_clone_that_no_region_connects_to_sends_nothing() {
    let mut world = pair();
    world.regions[0].restart();
    world.reconnect_all();
    world.regions[0].run("set {t}k drill");
    world.send(0);
    assert!(world.receive(0) && world.wires[0].session.is_unverified());
    assert_eq!(world.regions[1].get("{t}k"), None);

    world.send(1);
    world.receive(1);
    world.send(0);
    assert!(world.receive(0) && !world.wires[0].session.is_unverified());
    assert_eq!(world.regions[1].get("{t}k").as_deref(), Some("drill"));
}

#[test]
fn a_leader_that_returns_accepts_what_another_has_sent() {
    let mut world = pair();
    world.regions[0].restart();
    world.regions[0].run("set {t}k v");

    // The second leader sends the change.
    world.regions[0].restart();
    world.reconnect_all();
    for wire in [1, 0] {
        world.send(wire);
        assert!(world.receive(wire));
    }
    assert_eq!(world.regions[1].get("{t}k").as_deref(), Some("v"));

    world.regions[0].restart();
    world.reconnect_all();
    world.settle();
    assert!(world.wires.iter().all(|wire| wire.error.is_none()));
}

#[test]
fn ceilings_are_stored_and_leave_with_their_consumer() {
    let ceilings = |region: &mut Region| {
        region.shard.with_index(
            DB,
            PartitionId::of(Slot::of(b"t")),
            region.now,
            |partition, _| {
                partition
                    .rows
                    .rows_from(&[])
                    .filter(|(key, _)| key[0] == rows::CEILING)
                    .count()
            },
        )
    };
    let region = &mut pair().regions[0];
    region.restart();
    region.run("set {t}k v");
    assert_eq!(ceilings(region), 1);
    region.edit(|definition| definition.links.clear());
    region.run("incr n{t}");
    assert_eq!(ceilings(region), 0);
}

#[test]
fn a_rolled_back_server_gives_a_sink_no_older_value() {
    let written = |values: &[&str]| {
        let mut region = Region::new(1, START_MS);
        let mut reader = Reader::new(&mut region, false);
        for value in values {
            region.run(&format!("set {{t}}k {value}"));
            reader.read(&mut region);
        }
        (region, reader)
    };
    let (_, reader) = written(&["old", "new"]);
    let (mut restored, _) = written(&["old"]);
    for _ in 0..3 {
        restored.restart();
        restored.now += 1000;
        let page = restored
            .shard
            .read_sink(DB, &reader.cursor.encode(), &is_served, restored.now)
            .unwrap();
        assert!(page.is_rolled_back && page.entries.is_empty());
        restored.run("append {t}k !");
    }
}
