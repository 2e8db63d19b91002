//! Measures the CPU time of a periodic tick with more and more idle connections, on the simulated
//! network.
//!
//! `cargo run --release -p benches -F simulation --example idle_connections`

use netio::sim::SimOptions;
use simulation::{Recipe, World};
use std::time::{Duration, Instant};

const TICKS: u32 = 2000;

fn main() {
    let network = SimOptions {
        conns_per_core_max: usize::MAX,
        ..SimOptions::default()
    };
    let recipe = Recipe {
        network,
        ..Recipe::new(1, 1)
    }
    .set("maxclients", "2000000")
    .set("maxmemory", "8gb")
    .set("timeout", "86400");
    let mut world = World::new(recipe);
    let mut clients = Vec::new();
    println!("connections  microseconds per tick");
    for count in [1000, 10_000, 100_000, 1_000_000] {
        while clients.len() < count {
            clients.extend((0..1000).map(|_| world.client()));
            world.pass(Duration::from_millis(1));
        }
        world.pass(Duration::from_secs(1));
        let info = world.ask(&mut clients[0], "INFO clients").text();
        assert!(
            info.lines()
                .any(|line| line == format!("connected_clients:{count}")),
            "{info}"
        );
        let started = Instant::now();
        world.pass(Duration::from_millis(100) * TICKS);
        println!(
            "{count:>11}  {:.1}",
            (started.elapsed() / TICKS).as_secs_f64() * 1e6
        );
    }
}
