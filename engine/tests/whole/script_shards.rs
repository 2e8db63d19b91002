//! A script gets only the shards that it needs, and a rerun with more leaves no trace.

use base::slot_map::SlotMap;
use shards::Slot;
use simulation::{Client, Recipe, World};
use std::time::Duration;

/// Runs each argument as a command, and returns the last reply.
pub(crate) const RUN_ARGUMENTS: &str = "local reply
    for _, line in ipairs(ARGV) do
        local words = {}
        for word in line:gmatch('%S+') do words[#words + 1] = word end
        reply = redis.call(unpack(words))
    end
    return reply";

pub(crate) struct Server {
    pub(crate) world: World,
    pub(crate) client: Client,
    /// By core, a hash tag that it owns.
    tags: Vec<String>,
    /// The core of `client`.
    pub(crate) home: usize,
}

impl Server {
    pub(crate) fn new(recipe: Recipe) -> Server {
        let placement = SlotMap::new(recipe.cores);
        let tag_of = |core| {
            let mut tags = (0..).map(|number| format!("{{{number}}}"));
            tags.find(|tag| placement.core_of(Slot::of(tag.as_bytes())) == core)
        };
        let tags: Vec<_> = placement.cores().filter_map(tag_of).collect();
        let mut world = World::new(recipe);
        world.recover();
        let (client, home) = connect(&mut world);
        Server {
            world,
            client,
            tags,
            home,
        }
    }

    /// Keys on different shards, none of which is the client's.
    pub(crate) fn far_keys<const N: usize>(&self) -> [String; N] {
        std::array::from_fn(|nth| self.tags[(self.home + 1 + nth) % self.tags.len()].clone())
    }

    pub(crate) fn ask(&mut self, line: &str) -> String {
        self.world.ask(&mut self.client, line).to_string()
    }

    fn eval(&mut self, keys: &[&str], lines: &[String]) -> String {
        send_script(&mut self.client, RUN_ARGUMENTS, keys, lines);
        self.world.reply(&mut self.client).to_string()
    }

    fn counter(&mut self, name: &str) -> u64 {
        let info = self.world.ask(&mut self.client, "INFO everything").text();
        let value = info
            .lines()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
        value.unwrap().parse().unwrap()
    }

    /// How much `work` adds to a counter, without what reading it adds.
    pub(crate) fn count(&mut self, name: &str, work: impl FnOnce(&mut Server)) -> u64 {
        let [_, first, second] = [(); 3].map(|()| self.counter(name));
        work(self);
        self.counter(name) - second - (second - first)
    }
}

/// A new client, and its core.
fn connect(world: &mut World) -> (Client, usize) {
    let mut client = world.client();
    let id = world.ask(&mut client, "CLIENT ID").to_string();
    let id: usize = id.trim_start_matches(':').parse().unwrap();
    (client, (id - 1) % world.cores.len())
}

pub(crate) fn connect_to(world: &mut World, core: usize) -> Client {
    let mut clients = std::iter::repeat_with(|| connect(world));
    clients.find(|(_, found)| *found == core).unwrap().0
}

pub(crate) fn send_script(client: &mut Client, script: &str, keys: &[&str], lines: &[String]) {
    let count = keys.len().to_string();
    let words = ["EVAL", script, &count]
        .into_iter()
        .chain(keys.iter().copied())
        .chain(lines.iter().map(String::as_str));
    client.send_words(&words.map(str::as_bytes).collect::<Vec<_>>());
}

pub(crate) fn increments(keys: &[String]) -> Vec<String> {
    keys.iter().map(|key| format!("INCR {key}")).collect()
}

#[test]
fn a_scripts_messages_do_not_depend_on_the_core_count() {
    for cores in [4, 16, 96] {
        let mut server = Server::new(Recipe::new(1, cores));
        let keys: [String; 2] = server.far_keys();
        let declared = server.count("mesh_messages", |server| {
            assert_eq!(server.eval(&[&keys[0], &keys[1]], &increments(&keys)), ":1");
        });
        assert_eq!(declared, 8, "{cores} cores");
        let undeclared = server.count("mesh_messages", |server| {
            assert_eq!(server.eval(&[&keys[0]], &increments(&keys)), ":2");
        });
        assert_eq!(undeclared, 10, "{cores} cores");
    }
}

#[test]
fn a_script_runs_while_a_shard_that_it_does_not_need_is_stuck() {
    let mut server = Server::new(Recipe::new(2, 5));
    let [first, second, _, _] = server.far_keys();
    let stuck = (server.home + 4) % 5;
    let lines = increments(&[first.clone(), second.clone()]);
    send_script(
        &mut server.client,
        RUN_ARGUMENTS,
        &[&first, &second],
        &lines,
    );
    for _ in 0..200 {
        server.client.pump();
        server.world.net.advance(Duration::from_micros(50));
        for core in (0..5).filter(|core| *core != stuck) {
            let core = &mut server.world.cores[core];
            let wait = core.wait();
            core.turn(wait).unwrap();
        }
    }
    server.client.pump();
    assert_eq!(server.client.take_reply().unwrap().to_string(), ":1");
}

#[test]
fn a_script_that_keeps_needing_all_shards_stops_trying_fewer() {
    const RUNS: u64 = 100;
    let mut server = Server::new(Recipe::new(3, 8));
    let keys: [String; 6] = server.far_keys();
    let restarts = server.count("script_restarts", |server| {
        for run in 1..=RUNS {
            let reply = server.eval(&[&keys[0], &keys[1]], &increments(&keys));
            assert_eq!(reply, format!(":{run}"));
        }
    });
    assert!((3..RUNS / 4).contains(&restarts), "{restarts}");

    // Once it needs only its declared shards again, that is found out.
    let declared = [&*keys[0], &*keys[1]];
    (0..64).for_each(|_| drop(server.eval(&declared, &increments(&keys[..2]))));
    let transfers = server.count("shard_transfers", |server| {
        server.eval(&declared, &increments(&keys[..2]));
    });
    assert_eq!(transfers, 2);
}

/// The replies and the data after scripts that write on two shards and then need a third.
fn transcript_of_reruns(cores: u16, tags: &[String; 3]) -> Vec<String> {
    let recipe = Recipe::new(4, cores).with_directory("/data");
    let mut server = Server::new(recipe.set("durability", "batch"));
    let [a, b, c] = tags;
    let elements: Vec<_> = (0..1500).map(|number| format!("e{number}")).collect();
    let elements = elements.join(" ");
    for line in [
        format!("RPUSH {a}list {elements}"),
        format!("SADD {a}set {elements}"),
        format!("SADD {b}set {elements} other"),
        format!("SET {a}text one"),
    ] {
        assert!(!server.ask(&line).starts_with('-'));
    }
    let writes = [
        format!("MSET {a}x 1 {b}x 2"),
        format!("APPEND {b}x 3"),
        format!("LMOVE {a}list {b}list LEFT RIGHT"),
        format!("SMOVE {b}set {a}set other"),
        format!("SUNIONSTORE {b}set {a}set {b}set"),
        format!("COPY {a}list {b}copy"),
        format!("RENAME {a}text {b}text"),
        format!("RENAME {a}list {b}list"),
        format!("DEL {a}set {b}copy {b}missing"),
    ];
    let mut transcript = Vec::new();
    for (nth, write) in writes.into_iter().enumerate() {
        // The first write's effect is counted, so a leftover of a rolled-back run would show.
        let lines = [format!("INCR {b}runs"), write, format!("INCR {c}runs")];
        // Each has its own text, because a script that needed all shards is remembered.
        let script = format!("{RUN_ARGUMENTS} -- {nth}");
        send_script(&mut server.client, &script, &[a, b], &lines);
        transcript.push(server.world.reply(&mut server.client).to_string());
        transcript.extend(contents(&mut server, tags));
    }
    let before_crash = contents(&mut server, tags);
    server.world.power_cycle(cores);
    server.client = server.world.client();
    assert_eq!(contents(&mut server, tags), before_crash);
    transcript
}

fn contents(server: &mut Server, [a, b, c]: &[String; 3]) -> Vec<String> {
    let reads = [
        format!("MGET {a}x {b}x {a}text {b}text {b}runs {c}runs"),
        format!("LRANGE {a}list 0 -1"),
        format!("LRANGE {b}list 0 -1"),
        format!("LRANGE {b}copy 0 -1"),
        format!("SORT {a}set ALPHA"),
        format!("SORT {b}set ALPHA"),
        "DBSIZE".to_owned(),
    ];
    reads.iter().map(|line| server.ask(line)).collect()
}

#[test]
fn a_rerun_leaves_no_trace_on_any_shard() {
    let tags = Server::new(Recipe::new(4, 8)).far_keys();
    let alone = transcript_of_reruns(1, &tags);
    assert_eq!(alone[0], ":1");
    assert!(transcript_of_reruns(8, &tags) == alone);
}

#[test]
fn a_rolled_back_run_causes_no_notification_and_aborts_no_watch() {
    let mut server = Server::new(Recipe::new(5, 8).set("notify-keyspace-events", "KA"));
    let keys: [String; 3] = server.far_keys();
    let (mut subscriber, _) = connect(&mut server.world);
    server.world.ask(&mut subscriber, "PSUBSCRIBE __keyspace*");
    server.ask(&format!("WATCH {}", keys[1]));
    server.ask("MULTI");
    assert_eq!(
        server.eval(&[&keys[0], &keys[1]], &increments(&keys)),
        "+QUEUED"
    );
    assert_eq!(server.ask("EXEC"), "[:1]");
    server.ask("SET end 1");
    for key in keys.iter().map(String::as_str).chain(["end"]) {
        let message = server.world.reply(&mut subscriber);
        assert_eq!(message.parts()[2].text(), format!("__keyspace@0__:{key}"));
    }
}

#[test]
fn long_scripts_of_one_core_take_turns_and_can_be_killed() {
    const SLOW_INCREMENTS: &str = "redis.call('INCR', KEYS[1])
        for i = 1, 2e7 do end
        return redis.call('INCR', KEYS[2])";
    let mut server = Server::new(Recipe::new(6, 6));
    let keys: [String; 4] = server.far_keys();
    let mut other = connect_to(&mut server.world, server.home);
    send_script(
        &mut server.client,
        SLOW_INCREMENTS,
        &[&keys[0], &keys[1]],
        &[],
    );
    send_script(&mut other, SLOW_INCREMENTS, &[&keys[2], &keys[3]], &[]);
    assert_eq!(server.world.reply(&mut server.client).to_string(), ":1");
    assert_eq!(server.world.reply(&mut other).to_string(), ":1");
    let all = server.ask(&format!("MGET {}", keys.join(" ")));
    assert_eq!(all, r#"["1" "1" "1" "1"]"#);
    assert!(server.counter("script_restarts") > 0, "they were suspended");

    let endless = "while true do end";
    send_script(&mut server.client, endless, &[&keys[0], &keys[1]], &[]);
    let mut replies = std::iter::repeat_with(|| server.world.ask(&mut other, "SCRIPT KILL"));
    assert!(
        replies
            .by_ref()
            .take(1000)
            .any(|reply| reply.to_string() == "+OK")
    );
    let reply = server.world.reply(&mut server.client).to_string();
    assert!(reply.contains("killed"), "{reply}");
}
