//! `INFO` counters.

use simulation::{Client, Recipe, World, check};
use std::time::Duration;

/// A field of `INFO`, as text.
fn field(world: &mut World, client: &mut Client, section: &str, name: &str) -> Option<String> {
    let info = world.ask(client, &format!("INFO {section}"));
    info.text().lines().find_map(|line| {
        line.strip_prefix(name)?
            .strip_prefix(':')
            .map(str::to_owned)
    })
}

#[test]
fn subexpiry_counts_hashes_with_field_ttls() {
    for (seed, cores) in [(1, 1), (2, 3)] {
        let mut world = World::new(Recipe::new(seed, cores));
        let mut client = world.client();
        for (line, expected) in [
            ("HSET h f v g w", 0),
            ("HEXPIRE h 100 FIELDS 2 f g", 1),
            ("HSETEX i EX 100 FIELDS 1 f v", 2),
            ("HPERSIST h FIELDS 1 f", 2),
            ("HPERSIST h FIELDS 1 g", 1),
            ("RENAME i j", 1),
            ("COPY j k", 2),
            ("SET j x", 1),
            ("HDEL k f", 0),
            ("HSETEX i PX 200 FIELDS 1 f v", 1),
        ] {
            let reply = world.ask(&mut client, line).to_string();
            assert!(!reply.starts_with('-'), "{line}: {reply}");
            let stats = field(&mut world, &mut client, "keyspace", "db0").expect("there are keys");
            assert!(
                stats.ends_with(&format!(",subexpiry={expected}")),
                "{line}: {stats}"
            );
        }
        world.pass(Duration::from_millis(500));
        let stats = field(&mut world, &mut client, "keyspace", "db0").expect("there are keys");
        assert!(stats.ends_with(",subexpiry=0"), "{stats}");
    }
}

#[test]
fn errorstats_preserves_non_utf8_names() {
    let mut world = World::new(Recipe::new(3, 2));
    let mut client = world.client();
    client.send_words(&[
        b"EVAL",
        b"return redis.error_reply('\xff\xfeBAD oops')",
        b"0",
    ]);
    world.reply(&mut client);
    client.send("INFO errorstats");
    let mut received = Vec::new();
    let wanted = b"errorstat_\xff\xfeBAD:count=1\r\n";
    world.run_until("the name of the error", |_| {
        client.pump();
        received.extend(client.take_bytes());
        received.windows(wanted.len()).any(|bytes| bytes == wanted)
    });
}

#[test]
fn moving_an_element_counts_as_one_change() {
    let mut world = World::new(Recipe::new(4, 1));
    let mut client = world.client();
    world.ask(&mut client, "RPUSH l 1 2 3");
    let mut changes = |world: &mut World| -> u64 {
        field(
            world,
            &mut client,
            "persistence",
            "rdb_changes_since_last_save",
        )
        .and_then(|text| text.parse().ok())
        .expect("a number")
    };
    let before = changes(&mut world);
    let mut other = world.client();
    for (moved, line) in [
        "LMOVE l m LEFT RIGHT",
        "LMOVE l l LEFT RIGHT",
        "RPOPLPUSH l m",
        "RPOPLPUSH l m",
    ]
    .into_iter()
    .enumerate()
    {
        world.ask(&mut other, line);
        assert_eq!(changes(&mut world), before + moved as u64 + 1, "{line}");
    }
}

/// As in Redis, which treats anything below -5 as -5.
#[test]
fn any_negative_listpack_size_is_accepted() {
    check(
        r#"
        a> CONFIG SET list-max-listpack-size -6
        = +OK
        a> CONFIG GET list-max-listpack-size
        = ["list-max-listpack-size" "-6"]
        a> RPUSH l 1 2 3
        = :3
        a> OBJECT ENCODING l
        = "listpack"
        a> CONFIG SET list-max-listpack-size -2147483649
        = -ERR …
        "#,
    );
}
