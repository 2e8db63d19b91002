//! `NAMESPACE ERASE` of versioned keys, jobs and state machines.

use crate::durable::world;
use crate::system_records::{restart, run};
use simulation::{Client, Recipe, Value, World};

const MACHINE: &str =
    r#"'{"states":["a","b"],"initial":"a","transitions":[{"from":"a","event":"GO","to":"b"}]}'"#;

/// Erases `user:42:` and checks fields of the report.
#[track_caller]
fn erase(world: &mut World, client: &mut Client, expected: &[(&str, i64)]) {
    let report = world.ask(client, "NAMESPACE ERASE shop user:42:");
    let Value::Array(parts) = &report else {
        panic!("{report}")
    };
    for (name, count) in expected {
        assert_eq!(
            parts
                .chunks(2)
                .find(|pair| pair[0].text() == *name)
                .map(|pair| pair[1].integer()),
            Some(*count),
            "{name}: {report}"
        );
    }
}

/// Runs commands that must succeed, and returns their replies.
fn ask_all(world: &mut World, client: &mut Client, commands: &[String]) -> String {
    commands.iter().for_each(|command| client.send(command));
    let check = |command| {
        Some(world.reply(client).to_string())
            .filter(|reply| !reply.starts_with('-'))
            .unwrap_or_else(|| panic!("{command}"))
    };
    commands.iter().map(check).collect()
}

/// Gives a user `count` versioned keys and instances, a lock, a machine, a queue and a job in a
/// shared queue.
fn populate(world: &mut World, client: &mut Client, user: &str, count: usize) {
    let mut commands = vec![
        format!("SM.DEFINE {user}:flow 1 {MACHINE}"),
        format!("JOB.ADD {user}:mail secret-{user}"),
        format!("JOB.ADD {user}:mail secret-{user} DELAY 100000"),
        format!("JOB.ADD shared secret-{user} KEY {user}:welcome"),
        format!("LOCK.ACQUIRE {user}:lock 7"),
        format!("KV.PUT {user}:gone secret-{user}"),
        format!("KV.DEL {user}:gone"),
        format!("SM.CREATE {user}:flow ID {user}:gone"),
        format!("SM.DELETE {user}:gone KEY delete"),
    ];
    for number in 0..count {
        commands.push(format!("KV.PUT {user}:{number} old-secret-{user}"));
        commands.push(format!("KV.PUT {user}:{number} secret-{user} LEASE 7"));
        commands.push(format!(
            r#"SM.CREATE {user}:flow ID {user}:{number} CTX '{{"a":"secret-{user}"}}' KEY create-{user}-{number}"#
        ));
        commands.push(format!("SM.APPLY {user}:{number} GO KEY go"));
    }
    ask_all(world, client, &commands);
}

#[test]
fn erase_removes_only_matching_service_data_and_history() {
    const COUNT: i64 = 600;
    let mut world = world(1, 3, "batch");
    let mut client = run(
        &mut world,
        "NAMESPACE CREATE shop => :1; KV.PUT user:42:0 elsewhere => [; SELECT shop; LEASE.GRANT \
         900000 ID 7 => [",
    );
    populate(&mut world, &mut client, "user:43", 2);
    populate(&mut world, &mut client, "user:42", COUNT as usize);
    let kept = [
        "SM.HISTORY user:43:0",
        "SM.MACHINE user:43:flow",
        "KV.GET user:43:1",
        "JOB.GET shared 1",
        "JOB.STATS user:43:mail",
    ]
    .map(String::from);
    let before = ask_all(&mut world, &mut client, &kept[1..]);
    let mut watcher = run(&mut world, "SELECT shop");
    watcher.send("KV.WATCH user:42:0 BLOCK 0");
    world.pass(std::time::Duration::from_millis(5));

    let counts = [
        ("versioned-keys", COUNT + 1),
        ("instances", COUNT),
        ("machines", 1),
        ("queues", 1),
        ("jobs", 3),
        ("compactions", 1),
    ];
    erase(
        &mut world,
        &mut client,
        &[&counts[..], &[("left", 0), ("complete", 1)]].concat(),
    );
    assert!(world.reply(&mut watcher).to_string().contains("\"delete\""));
    for _ in 0..2 {
        let stores: Vec<u8> = world
            .cores
            .iter()
            .flat_map(|core| core.shard().stores().snapshot(|id| id.db == 1))
            .flat_map(|(id, chunk)| [id.name.to_vec(), chunk].concat())
            .collect();
        let holds = |text: &str| {
            stores
                .windows(text.len())
                .any(|window| window == text.as_bytes())
        };
        assert!(holds("secret-user:43") && !holds("user:42"));
        assert_eq!(ask_all(&mut world, &mut client, &kept[1..]), before);
        assert!(ask_all(&mut world, &mut client, &kept[..1]).contains("create_instance"));
        erase(
            &mut world,
            &mut client,
            &[("versioned-keys", 0), ("passes", 1), ("complete", 1)],
        );
        restart(&mut world);
        client = run(
            &mut world,
            r#"KV.GET user:42:0 => ["user:42:0" "elsewhere"; SELECT shop"#,
        );
    }
    // The lease no longer lists the erased keys, and compaction still works around the gaps in the
    // history.
    assert!(
        world
            .ask(&mut client, "LEASE.REVOKE 7")
            .to_string()
            .ends_with(" :3]")
    );
    ask_all(
        &mut world,
        &mut client,
        &[
            "SM.CONFIG HISTORY 1".into(),
            "SM.CREATE user:43:flow".into(),
            "SM.LOG".into(),
        ],
    );
}

#[test]
fn partial_erasure_is_reported_as_incomplete() {
    let mut world = World::new(Recipe::new(2, 2));
    let mut admin = run(
        &mut world,
        "NAMESPACE CREATE shop => :1; SELECT shop; LEASE.GRANT 900000 ID 7 => [",
    );
    populate(&mut world, &mut admin, "user:42", 1);
    ask_all(
        &mut world,
        &mut admin,
        &["SM.CREATE user:42:flow ID order".into()],
    );

    // This user may neither compact other keys' history nor change the shared queue.
    let mut limited = run(
        &mut world,
        "ACL SETUSER me on nopass +@all ~user:*; AUTH me x",
    );
    erase(
        &mut world,
        &mut limited,
        &[
            ("versioned-keys", 2),
            ("jobs", 2),
            ("compactions", 0),
            ("machines", 0),
            ("left", 3),
            ("complete", 0),
        ],
    );
    erase(
        &mut world,
        &mut admin,
        &[
            ("jobs", 1),
            ("compactions", 1),
            ("machines", 0),
            ("left", 1),
            ("complete", 0),
        ],
    );
    ask_all(
        &mut world,
        &mut admin,
        &["SM.APPLY order GO".into(), "SM.DELETE order".into()],
    );
    erase(
        &mut world,
        &mut admin,
        &[("machines", 1), ("left", 0), ("complete", 1)],
    );
}

#[test]
fn a_full_namespace_can_be_erased() {
    let mut world = World::new(Recipe::new(3, 2));
    let mut admin = run(
        &mut world,
        "NAMESPACE CREATE shop => :1; SELECT shop; LEASE.GRANT 900000 ID 7 => [",
    );
    populate(&mut world, &mut admin, "user:42", 50);
    run(
        &mut world,
        "NAMESPACE CONFIG shop max-memory 1; CONFIG SET maxmemory 1; SELECT shop; KV.PUT a b => \
         -OOM",
    );
    erase(
        &mut world,
        &mut admin,
        &[("versioned-keys", 51), ("instances", 50), ("complete", 1)],
    );
}
