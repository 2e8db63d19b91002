//! Checks the reference model of collections.

use netio::sim::Rng;
use simulation::collections::{generate, render};
use simulation::history::{State, apply};
use simulation::{Recipe, World};

/// The model's replies and final state match those of a server without faults.
#[test]
fn model_matches_the_server() {
    let mut world = World::new(Recipe::new(1, 2));
    let mut rng = Rng::new(1);
    let mut state = State::new();
    let mut next_value = 0;
    let mut client = world.client();
    for _ in 0..2000 {
        let args = generate(&mut rng, &mut next_value);
        let reply = world.ask(&mut client, &args.join(" ")).to_string();
        assert_eq!(apply(&mut state, 0, &args), reply, "{args:?}");
    }
    let count: usize = world
        .cores
        .iter()
        .map(|core| core.shard().len(shards::Db(0)))
        .sum();
    assert_eq!(count, state.len());
    for core in &world.cores {
        for ((_, key), value) in &state {
            let shard = core.shard();
            if shard
                .peek_key(shards::Db(0), &shard.key(key.as_bytes()), 0)
                .is_some()
            {
                assert_eq!(render(shard, shards::Db(0), key.as_bytes(), 0), *value);
            }
        }
    }
}
