//! Collections store integers in binary, and every path out of a shard restores their digits.

use crate::script_shards::Server;
use simulation::Recipe;

const COUNT: usize = 100;

/// A command that adds an element, the one that reads all, and the most bytes that one may take.
const TYPES: [(&str, &str, usize); 4] = [
    ("SADD {key} {id}", "SORT {key}", 6),
    ("RPUSH {key} {id}", "LRANGE {key} 0 -1", 8),
    ("HSET {key} {index} {id}", "HGETALL {key}", 12),
    ("ZADD {key} {index} {id}", "ZRANGE {key} 0 -1", 15),
];

#[test]
fn ids_stay_small_and_unchanged_across_shards_and_restarts() {
    for (add, read, bytes_max) in TYPES {
        let recipe = Recipe::new(1, 4).with_directory("/data");
        let mut server = Server::new(recipe.set("durability", "batch"));
        let [source, target] = server.far_keys();
        for index in 0..COUNT {
            let id = 100_000_000 + 7_919_993 * index;
            let line = add.replace("{key}", &source);
            let line = line.replace("{index}", &index.to_string());
            server.ask(&line.replace("{id}", &id.to_string()));
        }
        let expected = server.ask(&read.replace("{key}", &source));
        assert!(expected.contains("107919993"), "{expected}");
        let check = |server: &mut Server, key: &str| {
            assert_eq!(server.ask(&read.replace("{key}", key)), expected);
            let usage = server.ask(&format!("MEMORY USAGE {key} SAMPLES 0"));
            let bytes: usize = usage.trim_start_matches(':').parse().unwrap();
            assert!(bytes <= bytes_max * COUNT, "{add}: {bytes} bytes");
        };
        check(&mut server, &source);
        assert_eq!(server.ask(&format!("RENAME {source} {target}")), "+OK");
        check(&mut server, &target);
        // The first restart replays the WAL, and the second loads a snapshot.
        for cores in [3, 1] {
            server.world.power_cycle(cores);
            server.client = server.world.client();
            check(&mut server, &target);
            assert_eq!(server.ask("SAVE"), "+OK");
        }
    }
}

#[test]
fn a_long_packed_list_that_is_cut_at_its_tail_is_converted() {
    let mut server = Server::new(Recipe::new(2, 1));
    for (count, cut, encoding, last) in [
        (129, "RPOP k", "listpack", 1127),
        (130, "RPOP k", "quicklist", 1128),
        (500, "LPOP k", "listpack", 1499),
        (500, "LTRIM k 0 99", "listpack", 1099),
        (500, "LTRIM k 0 399", "quicklist", 1399),
    ] {
        let ids: Vec<_> = (1000..1000 + count).map(|id| id.to_string()).collect();
        server.ask("DEL k");
        server.ask(&format!("RPUSH k {}", ids.join(" ")));
        server.ask(cut);
        assert_eq!(server.ask("OBJECT ENCODING k"), format!("\"{encoding}\""));
        assert_eq!(server.ask("LINDEX k -1"), format!("\"{last}\""), "{cut}");
    }
}
