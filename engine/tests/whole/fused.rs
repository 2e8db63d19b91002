//! Runs the same pipelines with and without the fused path, and compares everything that can be
//! observed.

use netio::sim::Rng;
use simulation::{Client, Recipe, World};
use std::time::Duration;
use wire::put_request;

const KEYS: u64 = 24;
/// Pipelines start this far apart. No TTL ends, or rounds differently, within 100 ms of such a
/// start.
const STEP_NS: u64 = 1_130_000_000;

/// Requests in which `K` is a key, `V` a value, `N` a number and `T` a TTL in seconds.
#[rustfmt::skip]
const TEMPLATES: [&str; 44] = [
    "GET K",
    "GET K",
    "get K",
    "SET K V",
    "SET K V",
    "Set K N",
    "SET K V EX T",
    "SET K V PX 1800",
    "SET K V NX",
    "SET K V XX GET",
    "SET K V KEEPTTL",
    "SET K V NX EX T",
    "SET K V EXAT 1",
    "SET K V EX 0",
    "SET K V NX XX",
    "SETEX K T V",
    "PSETEX K 700 V",
    "SETNX K V",
    "MGET K",
    "MGET K K K K K",
    "MSET K V",
    "MSET K V K N K V",
    "MSET K V K",
    "DEL K",
    "DEL K K K",
    "UNLINK K K",
    "INCR K",
    "DECR K",
    "INCRBY K N",
    "DECRBY K V",
    "EXPIRE K T",
    "EXPIRE K T GT",
    "EXPIRE K -1",
    "PEXPIRE K 700 NX",
    "TTL K",
    "HGET K f",
    "HSET K f V",
    "HSET K f N g V", "HSET K f", "GET", "GET K K", "APPEND K x", "TYPE K", "PING",
];

fn key(number: u64) -> String {
    format!(
        "{}:{number}",
        if number.is_multiple_of(8) {
            "secret"
        } else {
            "app"
        }
    )
}

/// Returns a pipeline and its number of requests. Commands come in runs, as streaks need.
fn pipeline(rng: &mut Rng) -> (Vec<u8>, usize) {
    let mut bytes = Vec::new();
    let mut count = 0;
    for _ in 0..=rng.below(12) {
        let template = TEMPLATES[rng.below(TEMPLATES.len() as u64) as usize];
        for _ in 0..[1, 1, 2, 5, 40][rng.below(5) as usize] {
            let argument = |argument: &str| match argument {
                "K" => key(rng.below(KEYS)),
                "V" if rng.one_in(150) => rng
                    .below(10)
                    .to_string()
                    .repeat([5000, 70_000][rng.below(2) as usize]),
                "V" => rng
                    .below(10)
                    .to_string()
                    .repeat([0, 1, 8, 16, 16, 30, 300][rng.below(7) as usize]),
                "N" => rng.below(1000).to_string(),
                "T" => (1 + rng.below(3)).to_string(),
                _ => argument.to_owned(),
            };
            let arguments: Vec<String> = template.split(' ').map(argument).collect();
            put_request(
                &mut bytes,
                &arguments.iter().map(String::as_bytes).collect::<Vec<_>>(),
            );
            count += 1;
        }
    }
    (bytes, count)
}

fn fused_requests(world: &World) -> u64 {
    world
        .cores
        .iter()
        .map(|core| core.work_counts().fused_requests)
        .sum()
}

fn wait_for_next_step(world: &mut World) {
    let start_ns = world.net.now().monotonic.0.next_multiple_of(STEP_NS);
    // Passing time overshoots by up to one periodic tick.
    world.pass(
        Duration::from_nanos(start_ns - world.net.now().monotonic.0)
            .saturating_sub(Duration::from_millis(250)),
    );
    world
        .net
        .advance(Duration::from_nanos(start_ns - world.net.now().monotonic.0));
}

fn contents(world: &mut World, admin: &mut Client, db: u16) -> Vec<String> {
    world.ask(admin, &format!("SELECT {db}"));
    let reads = (0..KEYS).flat_map(|number| {
        ["GET", "HGETALL", "TTL"].map(|command| format!("{command} {}", key(number)))
    });
    reads
        .map(|line| format!("{line}: {}", world.ask(admin, &line)))
        .collect()
}

/// The counters that do not depend on timing.
fn counters(world: &mut World, admin: &mut Client) -> Vec<String> {
    let info = world
        .ask(admin, "INFO commandstats errorstats stats")
        .text();
    let names = [
        "cmdstat_",
        "errorstat_",
        "keyspace_hits",
        "keyspace_misses",
        "total_commands_processed",
        "total_error_replies",
    ];
    let lines = info
        .lines()
        .filter(|line| names.iter().any(|name| line.starts_with(name)));
    lines
        .map(|line| {
            line.split(',')
                .filter(|field| !field.starts_with("usec"))
                .collect()
        })
        .collect()
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Feature {
    None,
    Resp3,
    Tenant,
    Notifications,
    Watch,
    Directory,
}

/// Returns all that clients saw, and the number of fused requests.
fn observe(seed: u64, cores: u16, feature: Feature, may_fuse: bool) -> (Vec<String>, u64) {
    // The slow log needs the time of each single request if its threshold is this low.
    let mut recipe = Recipe::new(seed, cores).set(
        "slowlog-log-slower-than",
        if may_fuse { "10000" } else { "999" },
    );
    recipe = recipe.set("maxmemory-policy", "allkeys-lru");
    if feature == Feature::Directory {
        recipe = recipe.with_directory("/data").set("durability", "batch");
    }
    let mut world = World::new(recipe);
    world.recover();
    let mut admin = world.client();
    let mut client = world.client();
    let mut observer = world.client();
    let mut setup = |client: &mut Client, line: &str| {
        assert!(
            !world.ask(client, line).to_string().starts_with('-'),
            "{line}"
        )
    };
    match feature {
        Feature::None | Feature::Watch | Feature::Directory => {}
        Feature::Resp3 => setup(&mut client, "HELLO 3"),
        Feature::Tenant => {
            setup(
                &mut admin,
                "ACL SETUSER tenant on >password ~app:* %R~secret:0 +@all -decr",
            );
            setup(&mut client, "AUTH tenant password");
            setup(&mut client, "SELECT 1");
        }
        Feature::Notifications => {
            setup(&mut admin, "CONFIG SET notify-keyspace-events K$gh");
            setup(&mut observer, "PSUBSCRIBE *");
        }
    }
    let mut rng = Rng::new(seed);
    let mut seen = Vec::new();
    for _ in 0..20 {
        wait_for_next_step(&mut world);
        if feature == Feature::Watch {
            world.ask(&mut observer, &format!("WATCH {}", key(rng.below(KEYS))));
        }
        let (bytes, count) = pipeline(&mut rng);
        client.send_bytes(&bytes);
        seen.extend((0..count).map(|_| world.reply(&mut client).to_string()));
        if feature == Feature::Watch {
            seen.extend(
                ["MULTI", "PING", "EXEC"].map(|line| world.ask(&mut observer, line).to_string()),
            );
        }
    }
    wait_for_next_step(&mut world);
    observer.pump();
    let mut notifications: Vec<String> = std::iter::from_fn(|| observer.take_reply())
        .map(|message| message.to_string())
        .collect();
    assert_eq!(notifications.is_empty(), feature != Feature::Notifications);
    // Only the events of one key are ordered.
    notifications.sort_by_key(|message| message.split(' ').nth(2).map(str::to_owned));
    seen.extend(notifications);
    seen.extend(counters(&mut world, &mut admin));
    let fused = fused_requests(&world);
    if feature == Feature::Directory {
        world.power_cycle(cores);
        admin = world.client();
        wait_for_next_step(&mut world);
    }
    seen.extend(contents(
        &mut world,
        &mut admin,
        (feature == Feature::Tenant).into(),
    ));
    world.cores.iter().for_each(|core| core.shard().check());
    (seen, fused)
}

#[test]
fn both_paths_give_the_same_replies_effects_and_counters() {
    let features = [
        Feature::None,
        Feature::Resp3,
        Feature::Tenant,
        Feature::Notifications,
        Feature::Watch,
        Feature::Directory,
    ];
    for (seed, (feature, cores)) in (1..).zip(
        features
            .into_iter()
            .flat_map(|feature| [1, 1, 2, 3].map(|cores| (feature, cores))),
    ) {
        let (general, unfused) = observe(seed, cores, feature, false);
        let (seen, fused) = observe(seed, cores, feature, true);
        let case = format!("{feature:?}, {cores} cores, seed {seed}");
        for (index, (general, seen)) in general.iter().zip(&seen).enumerate() {
            assert!(
                general == seen,
                "{case}, observation {index}: {general:.200} against {seen:.200}"
            );
        }
        assert_eq!((general.len(), unfused), (seen.len(), 0), "{case}");
        assert!(fused > 200, "{case}: {fused} of {} were fused", seen.len());
    }
}

#[test]
fn the_fused_path_stays_on_with_users_eviction_and_persistence() {
    for cores in [1, 2] {
        let recipe = Recipe::new(1, cores)
            .with_directory("/data")
            .set("durability", "batch");
        let mut world = World::new(recipe.set("maxmemory-policy", "allkeys-adaptive"));
        world.recover();
        let mut client = world.client();
        world.ask(&mut client, "ACL SETUSER app on >password ~app:* +@all");
        let info = world.ask(&mut client, "INFO memory").text();
        let used: usize = info
            .lines()
            .find_map(|line| line.strip_prefix("used_memory:"))
            .unwrap()
            .parse()
            .unwrap();
        world.ask(
            &mut client,
            &format!("CONFIG SET maxmemory {}", used + (8 << 20)),
        );
        assert_eq!(
            world.ask(&mut client, "AUTH app password").to_string(),
            "+OK"
        );
        let value = "v".repeat(3000);
        for batch in 0..500 {
            (0..16)
                .for_each(|index| client.send(&format!("SET app:{batch}:{index} {value} EX 600")));
            let replies = [(); 16].map(|()| world.reply(&mut client).to_string());
            assert_eq!(replies, ["+OK"; 16], "{cores} cores");
        }
        assert!(
            world
                .cores
                .iter()
                .all(|core| core.shard().counts().evicted > 1000)
        );
        assert_eq!(fused_requests(&world), 500 * 16, "{cores} cores");
    }
}
