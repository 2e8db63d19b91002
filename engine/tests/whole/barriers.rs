//! A durability barrier involves only the cores that have parts of the writes that it commits.

use crate::script_shards::Server;
use simulation::Recipe;

fn durable(cores: u16) -> Server {
    let recipe = Recipe::new(1, cores).with_directory("/data");
    let recipe = recipe.set("log-segment-bytes", "1mb");
    Server::new(recipe.set("durability", "batch"))
}

#[test]
fn a_durable_writes_messages_do_not_depend_on_the_core_count() {
    for cores in [4, 16, 96] {
        let mut server = durable(cores);
        let [first, second] = server.far_keys();
        let messages = server.count("mesh_messages", |server| {
            assert_eq!(server.ask(&format!("MSET {first} 1 {second} 1")), "+OK");
        });
        // Two parts and their replies, and the barrier's start and end at the other participant.
        assert_eq!(messages, 6, "{cores} cores");
    }
}

#[test]
fn a_chain_of_writes_commits_and_survives_a_power_loss() {
    let mut server = durable(16);
    let keys: [String; 12] = server.far_keys();
    for (link, pair) in keys.windows(2).enumerate() {
        let line = format!("MSET {}next {link} {}previous {link}", pair[0], pair[1]);
        server.client.send(&line);
    }
    for _ in keys.windows(2) {
        assert_eq!(server.world.reply(&mut server.client).to_string(), "+OK");
    }
    server.world.power_cycle(3);
    server.client = server.world.client();
    assert_eq!(server.ask("DBSIZE"), ":22");
}
