//! Large strings are received into their final allocation, and sent from it.

use simulation::{Client, Recipe, World};
use std::time::Duration;

fn value(seed: usize, len: usize) -> Vec<u8> {
    (0..len)
        .map(|index| (index * 31 + index / 251 + seed) as u8)
        .collect()
}

fn used_memory(world: &mut World, client: &mut Client) -> usize {
    world.pass(Duration::from_millis(300));
    let info = world.ask(client, "INFO memory").text();
    info.lines()
        .find_map(|line| line.strip_prefix("used_memory:"))
        .unwrap()
        .parse()
        .unwrap()
}

#[test]
fn values_of_every_size_survive_pipelines_and_a_power_loss() {
    let sizes = [
        4095,
        16 << 10,
        (32 << 10) - 1,
        32 << 10,
        (64 << 10) + 1,
        100_000,
        300_001,
    ];
    for cores in [1, 3] {
        let mut world = World::new(
            Recipe::new(5, cores)
                .with_directory("/data")
                .set("durability", "batch"),
        );
        world.recover();
        let mut client = world.client();
        let key = |index: usize| "k".repeat(1 + index * 50).into_bytes();
        for (index, size) in sizes.into_iter().enumerate() {
            let key = key(index);
            let other = value(99, size);
            let value = value(index, size);
            client.send_words(&[b"SET", &key, &other]);
            client.send_words(&[b"SET", &key, &value, b"EX", b"1000", b"GET"]);
            client.send_words(&[b"SET", &key, &other, b"NX"]);
            client.send_words(&[b"GET", &key]);
            client.send_words(&[b"SETEX", b"last", b"1000", &value]);
        }
        for (index, size) in sizes.into_iter().enumerate() {
            let replies = [(); 5].map(|()| world.reply(&mut client));
            assert!(
                replies[1].bytes() == value(99, size) && replies[3].bytes() == value(index, size),
                "{size} bytes, {cores} cores"
            );
            assert_eq!(
                [0, 2, 4].map(|at| replies[at].to_string()),
                ["+OK", "nil", "+OK"]
            );
        }
        world.power_cycle(cores);
        let mut client = world.client();
        for (index, size) in sizes.into_iter().enumerate() {
            client.send_words(&[b"GET", &key(index)]);
            assert!(
                world.reply(&mut client).bytes() == value(index, size),
                "{size} bytes, {cores} cores"
            );
        }
    }
}

#[test]
fn a_slow_reader_gets_the_value_as_it_was() {
    const SIZE: usize = 1 << 20;
    let changes = [
        "SETRANGE big 900000 changed",
        "SETBIT big 8000000 1",
        "APPEND big more",
        "DEL big",
        "FLUSHALL SYNC",
        "RENAME big other",
    ];
    for (seed, cores) in [(1, 1), (2, 2), (3, 2), (4, 2)] {
        let mut world = World::new(Recipe::new(seed, cores));
        let mut writer = world.client();
        let mut reader = world.client();
        let empty = used_memory(&mut world, &mut writer);
        for (round, change) in changes.into_iter().enumerate() {
            writer.send_words(&[b"SET", b"big", &value(round, SIZE)]);
            world.reply(&mut writer);
            reader.send("GET big");
            reader.send("PING");
            world.pass(Duration::from_millis(10));
            assert!(
                !world.ask(&mut writer, change).to_string().starts_with('-'),
                "{change}"
            );
            writer.send_words(&[b"SET", b"big", &vec![0; SIZE]]);
            world.reply(&mut writer);
            assert!(
                world.reply(&mut reader).bytes() == value(round, SIZE),
                "{change}, {cores} cores"
            );
            assert_eq!(world.reply(&mut reader).to_string(), "+PONG");
        }
        reader.send("GET big");
        world.pass(Duration::from_millis(10));
        reader.close();
        world.ask(&mut writer, "FLUSHALL SYNC");
        writer.close();
        let mut admin = world.client();
        assert!(
            used_memory(&mut world, &mut admin) < empty + SIZE,
            "{cores} cores"
        );
        world.cores.iter().for_each(|core| core.shard().check());
    }
}

#[test]
fn an_announced_length_reserves_no_memory() {
    let mut world = World::new(Recipe::new(1, 1));
    let mut admin = world.client();
    let mut client = world.client();
    let empty = used_memory(&mut world, &mut admin);
    client.send_bytes(b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$400000000\r\n");
    for megabytes in 1..=3 {
        client.queue_bytes(&vec![b'x'; 1 << 20]);
        world.run_until("the upload", |_| client.push() == 0);
        let used = used_memory(&mut world, &mut admin) - empty;
        assert!(
            (megabytes << 20..(2 * megabytes + 1) << 20).contains(&used),
            "{used} bytes after {megabytes} MiB"
        );
    }
}
