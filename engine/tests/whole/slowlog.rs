//! The slow log of a multi-core server.

use simulation::{Recipe, Value, World};

/// The order and length limit are global, although each core holds part of the log.
#[test]
fn slowlog_has_a_global_order_and_limit() {
    for (seed, cores) in [(1, 1), (2, 2), (3, 3)] {
        let mut world = World::new(Recipe::new(seed, cores).set("slowlog-log-slower-than", "0"));
        let mut client = world.client();
        for number in 0..40 {
            client.send(&format!("GET key:{number}"));
        }
        for _ in 0..40 {
            world.reply(&mut client);
        }
        let ids = |all: &Value| {
            all.parts()
                .iter()
                .map(|slow| slow.parts()[0].integer())
                .collect::<Vec<_>>()
        };
        let all = world.ask(&mut client, "SLOWLOG GET -1");
        assert_eq!(
            ids(&all),
            (0..40).rev().collect::<Vec<_>>(),
            "{cores} cores"
        );
        let times: Vec<i64> = all
            .parts()
            .iter()
            .map(|slow| slow.parts()[1].integer())
            .collect();
        assert!(
            times.is_sorted_by(|newer, older| newer >= older),
            "{times:?}"
        );
        world.ask(&mut client, "CONFIG SET slowlog-max-len 3");
        assert_eq!(
            world.ask(&mut client, "SLOWLOG LEN").integer(),
            3,
            "{cores} cores"
        );
        let newest = ids(&world.ask(&mut client, "SLOWLOG GET -1"));
        assert!(
            newest.len() == 3 && newest.is_sorted_by(|newer, older| *newer == older + 1),
            "{newest:?}"
        );
    }
}
