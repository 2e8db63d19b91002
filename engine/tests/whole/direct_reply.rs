//! A key's owner writes the reply to a lone forwarded request itself.

use netio::Wait;
use simulation::{Client, Recipe, World};
use std::time::Duration;

/// Two cores that run only when told to, and one client.
struct Stepped {
    world: World,
    client: Client,
    /// The connection's core and the other one.
    home: usize,
    owner: usize,
}

/// By core, a key that it owns.
const KEYS: [&str; 2] = ["b", "a"];

impl Stepped {
    fn new(seed: u64) -> Stepped {
        let mut recipe = Recipe::new(seed, 2);
        recipe.network.short_one_in = 0;
        recipe.network.delay_ns = 1000..=2000;
        let mut world = World::new(recipe);
        let mut client = world.client();
        world.ask(&mut client, "MSET a of-a b of-b");
        let mut stepped = Stepped {
            world,
            client,
            home: 0,
            owner: 1,
        };
        stepped.client.send("PING");
        stepped.run(0);
        if stepped.replies().is_empty() {
            stepped.home = 1;
            stepped.owner = 0;
            stepped.run(1);
            assert_eq!(stepped.replies(), ["+PONG"]);
        }
        stepped.world.pass(Duration::from_micros(1));
        stepped
    }

    fn run(&mut self, core: usize) {
        for _ in 0..4 {
            self.client.pump();
            self.world.net.advance(Duration::from_micros(50));
            let wait = self.world.cores[core].wait();
            self.world.cores[core].turn(wait).unwrap();
        }
    }

    fn replies(&mut self) -> Vec<String> {
        self.world.net.advance(Duration::from_micros(50));
        self.client.pump();
        std::iter::from_fn(|| self.client.take_reply())
            .map(|reply| reply.to_string())
            .collect()
    }

    /// Sends a `GET` of the key on `core`, and lets the connection's core receive it. Returns the
    /// expected reply.
    fn get(&mut self, core: usize) -> String {
        self.client.send(&format!("GET {}", KEYS[core]));
        self.run(self.home);
        wire::Value::Bulk(format!("of-{}", KEYS[core]).into_bytes()).to_string()
    }

    fn connection_core_sleeps(&mut self) -> bool {
        self.world.cores[self.home].wait() != Wait::Poll
    }
}

#[test]
fn the_connections_core_sleeps_through_a_lone_reply() {
    for seed in 0..4 {
        let mut stepped = Stepped::new(seed);
        for _ in 0..3 {
            let reply = stepped.get(stepped.owner);
            stepped.run(stepped.owner);
            assert_eq!(stepped.replies(), [reply]);
            assert!(stepped.connection_core_sleeps());
        }
    }
}

#[test]
fn it_is_woken_if_another_request_waits() {
    for seed in 0..4 {
        let mut stepped = Stepped::new(seed);
        let replies = [stepped.get(stepped.owner), stepped.get(stepped.home)];
        stepped.run(stepped.owner);
        assert!(stepped.replies().is_empty() && !stepped.connection_core_sleeps());
        stepped.run(stepped.home);
        assert_eq!(stepped.replies(), replies);
    }
}

#[test]
fn a_client_that_has_finished_sending_gets_its_reply_and_is_closed() {
    for seed in 0..4 {
        let mut stepped = Stepped::new(seed);
        let reply = stepped.get(stepped.owner);
        stepped.client.finish();
        let order = if seed % 2 == 0 {
            [stepped.home, stepped.owner]
        } else {
            [stepped.owner, stepped.home]
        };
        order
            .into_iter()
            .chain([stepped.home])
            .for_each(|core| stepped.run(core));
        assert_eq!(stepped.replies(), [reply]);
        assert!(stepped.client.is_closed());
    }
}

/// The default network often accepts only part of a send.
#[test]
fn partly_sent_replies_are_completed_and_counted() {
    let counter = |info: &str, name: &str| {
        info.lines()
            .find_map(|line| line.strip_prefix(name))
            .unwrap()
            .parse::<usize>()
            .unwrap()
    };
    let mut world = World::new(Recipe::new(1, 2));
    let mut client = world.client();
    let value = "v".repeat(900);
    world.ask(&mut client, &format!("MSET a {value} b {value}"));
    let before = world.ask(&mut client, "INFO everything").text();
    for index in 0..200 {
        assert_eq!(
            world
                .ask(&mut client, &format!("GET {}", KEYS[index % 2]))
                .text(),
            value
        );
    }
    let after = world.ask(&mut client, "INFO everything").text();
    let growth = |name| counter(&after, name) - counter(&before, name);
    let bulk_bytes = |text: &str| format!("${}\r\n{text}\r\n", text.len()).len();
    assert_eq!(
        growth("total_net_output_bytes:"),
        200 * bulk_bytes(&value) + bulk_bytes(&before)
    );
    assert!(
        (105..180).contains(&growth("mesh_messages:")),
        "100 requests, and the rest of some replies: {}",
        growth("mesh_messages:")
    );
}
