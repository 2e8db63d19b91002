//! Changing the listen address at runtime, which takes effect on all cores or on none.

use netio::{Kernel, Listen, Options};
use simulation::{Recipe, World};

/// Whether a new client is served on this port.
fn is_served(world: &mut World, port: u16) -> bool {
    // A random core accepts each connection, so try several.
    let answers = (0..6).map(|_| {
        let mut client = world.client_of_port(port);
        client.send("PING");
        let mut is_served = false;
        world.run_until("an answer or a reset", |_| {
            client.pump();
            is_served = client
                .take_reply()
                .is_some_and(|reply| reply.to_string() == "+PONG");
            is_served || client.is_closed()
        });
        is_served
    });
    let answers: Vec<bool> = answers.collect();
    assert!(
        answers.iter().all(|is_served| *is_served == answers[0]),
        "some cores listen at {port} and some do not"
    );
    answers[0]
}

#[test]
fn changing_the_port_keeps_existing_clients() {
    for cores in [1, 3] {
        let mut world = World::new(Recipe::new(1, cores));
        let mut operator = world.client();
        assert_eq!(
            world.ask(&mut operator, "CONFIG SET port 7000").to_string(),
            "+OK"
        );
        assert_eq!(
            (is_served(&mut world, 6379), is_served(&mut world, 7000)),
            (false, true)
        );
        assert_eq!(
            world.ask(&mut operator, "CONFIG GET port").to_string(),
            "[\"port\" \"7000\"]"
        );
        assert!(
            world
                .ask(&mut operator, "INFO server")
                .text()
                .contains("tcp_port:7000")
        );
        // Switch back immediately.
        assert_eq!(
            world.ask(&mut operator, "CONFIG SET port 6379").to_string(),
            "+OK"
        );
        assert_eq!(
            (is_served(&mut world, 6379), is_served(&mut world, 7000)),
            (true, false)
        );
        assert_eq!(
            world.ask(&mut operator, "CONFIG SET bind \"\"").to_string(),
            "+OK"
        );
        assert!(!is_served(&mut world, 6379));
        assert_eq!(
            world
                .ask(&mut operator, "CONFIG SET bind 10.0.0.1")
                .to_string(),
            "+OK"
        );
        assert!(is_served(&mut world, 6379));
    }
}

#[test]
fn unavailable_port_changes_nothing() {
    for cores in [1, 3] {
        let mut world = World::new(Recipe::new(2, cores));
        let mut neighbour = world.net.kernel_of(9, Options::default());
        neighbour
            .listen(&Listen::Tcp("10.0.0.1:7000".parse().unwrap()))
            .unwrap();
        let mut operator = world.client();
        let refused = world
            .ask(&mut operator, "CONFIG SET maxclients 77 port 7000")
            .to_string();
        let expected = "-ERR CONFIG SET failed (possibly related to argument 'port') - Unable to \
            listen on this port";
        assert!(refused.starts_with(expected), "{refused}");
        assert_eq!(
            world
                .ask(&mut operator, "CONFIG GET maxclients")
                .to_string(),
            "[\"maxclients\" \"10000\"]"
        );
        assert!(is_served(&mut world, 6379));
        // Only one of the two addresses is available.
        neighbour
            .listen(&Listen::Tcp("10.0.0.2:6379".parse().unwrap()))
            .unwrap();
        let refused = world
            .ask(&mut operator, "CONFIG SET bind \"10.0.0.3 10.0.0.2\"")
            .to_string();
        assert!(
            refused.contains("'bind') - Failed to bind to specified addresses"),
            "{refused}"
        );
        assert!(is_served(&mut world, 6379));
        assert!(
            world
                .ask(&mut operator, "CONFIG SET bind 999.999.999.999")
                .to_string()
                .contains("Failed to bind to specified addresses")
        );
    }
}

#[test]
fn main_port_cannot_be_a_per_core_port() {
    let mut world = World::new(Recipe::new(3, 3).with_cluster_ports());
    let mut operator = world.client();
    let mut own = world.client_of_core(1);
    let slots = world.ask(&mut own, "CLUSTER SLOTS");
    let port = slots.parts()[1].parts()[2].parts()[1].integer();
    assert!(
        world
            .ask(&mut operator, &format!("CONFIG SET port {port}"))
            .to_string()
            .contains("a per-core port")
    );
    assert_eq!(
        world.ask(&mut operator, "CONFIG SET port 7500").to_string(),
        "+OK"
    );
    assert_eq!(world.ask(&mut own, "PING").to_string(), "+PONG");
    let mut another = world.client_of_core(2);
    assert_eq!(world.ask(&mut another, "PING").to_string(), "+PONG");
}
