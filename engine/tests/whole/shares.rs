//! One tenant cannot exhaust what others need, or spend their quotas.

use config::gateway_socket::GatewaySocket;
use simulation::{Client, Recipe, World};
use std::time::Duration;

/// A server with a password, the namespaces `a` and `b`, and a user for each. Also returns an
/// administrator's connection.
fn world(recipe: Recipe) -> (World, Client) {
    let mut world = World::new(recipe.set("requirepass", "secret"));
    world.settings_mut().door = Some(GatewaySocket::new());
    world.restart(3);
    let script = "AUTH secret; NAMESPACE CREATE a => :1; NAMESPACE CREATE b => :2; ACL SETUSER a \
        on >pw db=1 ~* +@all; ACL SETUSER b on >pw (db=2 ~* +@all)";
    let admin = connect(&mut world, script);
    (world, admin)
}

/// Runs commands that are separated by `;`. A reply must start with what follows `=>`, or be `+OK`.
fn run(world: &mut World, client: &mut Client, script: &str) {
    for step in script.split(';') {
        let (command, expected) = step.split_once(" => ").unwrap_or((step, "+OK"));
        let reply = world.ask(client, command.trim()).to_string();
        assert!(reply.starts_with(expected), "{step}: {reply}");
    }
}

fn connect(world: &mut World, script: &str) -> Client {
    let mut client = world.client();
    run(world, &mut client, script);
    client
}

fn metric(world: &mut World, series: &str) -> u64 {
    let mut gateway = world.gateway();
    let text = world.ask(&mut gateway, "GATEWAY METRICS").text();
    gateway.close();
    text.lines()
        .find_map(|line| line.strip_prefix(series)?.trim().parse().ok())
        .unwrap_or_else(|| panic!("no {series} in {text}"))
}

const CLIENT_SHARE: &str = "-ERR max number of clients reached for this user or address";

#[test]
fn a_user_leaves_connections_for_others() {
    let (mut world, _admin) = world(Recipe::new(1, 3).set("maxclients", "65"));
    let mut greedy: Vec<_> = (0..60).map(|_| connect(&mut world, "AUTH a pw")).collect();
    for login in ["AUTH a pw", "HELLO 3 AUTH a pw"] {
        let mut refused = connect(&mut world, &format!("{login} => {CLIENT_SHARE}"));
        world.closed(&mut refused);
    }
    let _other = connect(&mut world, "AUTH b pw; SELECT b; SET k v");
    run(&mut world, &mut greedy[0], "AUTH a pw; PING => +PONG");
    assert_eq!(
        metric(
            &mut world,
            r#"corewheel_share_limited_total{resource="client-connections"}"#
        ),
        2
    );
    greedy.drain(..2).for_each(Client::close);
    world.pass(Duration::from_millis(10));
    connect(&mut world, "AUTH a pw");
}

#[test]
fn unauthenticated_address_leaves_connections_for_others() {
    let (mut world, _admin) = world(Recipe::new(2, 3).set("maxclients", "65"));
    let _idle: Vec<_> = (0..60)
        .map(|_| connect(&mut world, "PING => -NOAUTH"))
        .collect();
    let mut refused = world.client();
    // The simulated socket may take only part of the error.
    world.closed(&mut refused);
    assert_eq!(
        metric(
            &mut world,
            r#"corewheel_share_limited_total{resource="client-connections"}"#
        ),
        1
    );
    let mut gateway = world.gateway();
    run(
        &mut world,
        &mut gateway,
        "GATEWAY AS b 192.0.2.1:1 b pw; GATEWAY RESERVE",
    );
}

#[test]
fn the_only_user_gets_all_of_maxclients() {
    for login in ["PING => +PONG", "AUTH secret"] {
        let recipe = Recipe::new(3, 3).set("maxclients", "64");
        let mut world = World::new(if login.starts_with("AUTH") {
            recipe.set("requirepass", "secret")
        } else {
            recipe
        });
        let _all: Vec<_> = (0..64).map(|_| connect(&mut world, login)).collect();
        let mut refused = world.client();
        assert_eq!(
            world.reply(&mut refused).to_string(),
            "-ERR max number of clients reached"
        );
    }
}

#[test]
fn dedicated_gateway_connections_count_as_their_user() {
    let (mut world, _admin) = world(Recipe::new(4, 3).set("maxclients", "65"));
    let mut reserve = |script: &str| {
        let mut gateway = world.gateway();
        run(&mut world, &mut gateway, script);
        gateway
    };
    let mut greedy: Vec<_> = (0..60)
        .map(|_| reserve("GATEWAY AS a 192.0.2.1:1 a pw; GATEWAY RESERVE"))
        .collect();
    let mut last = reserve(
        "GATEWAY AS a 192.0.2.2:1 a pw; GATEWAY RESERVE => -LIMIT share of client-connections; GET \
         k => -NOAUTH",
    );
    run(
        &mut world,
        &mut last,
        "GATEWAY AS b 192.0.2.1:1 b pw; GATEWAY RESERVE; SET k v",
    );
    connect(&mut world, &format!("AUTH a pw => {CLIENT_SHARE}"));
    run(&mut world, &mut greedy[0], "GATEWAY AS b 192.0.2.1:1 b pw");
    assert_eq!(
        metric(
            &mut world,
            r#"corewheel_share_used{resource="client-connections"}"#
        ),
        60
    );
}

#[test]
fn refused_gateway_requests_spend_and_reveal_nothing() {
    let (mut world, mut admin) = world(Recipe::new(5, 3));
    run(&mut world, &mut admin, "NAMESPACE CONFIG a max-ops 1");
    world.pass(Duration::from_secs(10));
    let mut gateway = world.gateway();
    for name in ["a", "unused"] {
        let script = format!(
            "GATEWAY AS {name} 192.0.2.1:1; GET k => -NOAUTH; GATEWAY AS {name} 192.0.2.1:1 a \
             wrong => -WRONGPASS; GATEWAY AS {name} 192.0.2.1:1 b pw => -NOPERM; PING => -NOAUTH; \
             GATEWAY AS 1 192.0.2.1:1 b pw; GET k => -NOPERM"
        );
        (0..10).for_each(|_| run(&mut world, &mut gateway, &script));
    }
    run(
        &mut world,
        &mut gateway,
        "GATEWAY AS unused 192.0.2.1:1 default secret => -ERR there is no namespace; PING => \
         -NOAUTH",
    );
    run(
        &mut world,
        &mut gateway,
        "GATEWAY AS \"\" 192.0.2.1:1 a pw => \"a\"; PING => -NOAUTH",
    );
    assert_eq!(
        metric(
            &mut world,
            r#"corewheel_namespace_refusals_total{namespace="a"}"#
        ),
        0
    );
    world.pass(Duration::from_secs(10));
    run(
        &mut world,
        &mut gateway,
        "GATEWAY AS a 192.0.2.1:1 a pw; SET k v; GATEWAY AS a 192.0.2.1:1 a pw => -LIMIT; GET k => \
         -NOAUTH",
    );
}

#[test]
fn namespace_0_is_charged_only_for_its_own_users() {
    let (mut world, mut admin) = world(Recipe::new(6, 3));
    run(
        &mut world,
        &mut admin,
        "SELECT a; NAMESPACE CONFIG 0 max-clients 1 max-ops 1",
    );
    let scripts = [
        "PING => -NOAUTH; SELECT a => -NOAUTH; SELECT unused => -NOAUTH",
        "AUTH b pw; GET k => -NOPERM; SELECT b; RESET => +RESET",
    ];
    let _outsiders: Vec<_> = scripts
        .repeat(3)
        .into_iter()
        .map(|script| connect(&mut world, script))
        .collect();
    assert_eq!(
        metric(
            &mut world,
            r#"corewheel_namespace_waits_total{namespace="0"}"#
        ),
        0
    );
    let inside = connect(&mut world, "AUTH secret");
    connect(
        &mut world,
        "AUTH secret => -ERR max number of clients reached for namespace 0",
    );
    connect(
        &mut world,
        "AUTH b pw; SELECT a => -NOPERM; SELECT unused => -NOPERM; SELECT b; SET k v; RESET => \
         +RESET",
    );
    inside.close();
    world.pass(Duration::from_millis(10));
    connect(&mut world, "AUTH secret");
}

#[test]
fn loaded_script_is_charged_once_until_flushed() {
    let (mut world, mut admin) = world(Recipe::new(7, 3));
    let mut a = connect(&mut world, "AUTH a pw");
    let mut b = connect(&mut world, "AUTH b pw");
    run(
        &mut world,
        &mut a,
        "MULTI; SCRIPT LOAD \"return 1\" => +QUEUED; EXEC => [\"e0e1f9fa",
    );
    run(&mut world, &mut b, "SCRIPT LOAD \"return 1\" => \"e0e1f9fa");
    run(&mut world, &mut a, "SCRIPT LOAD ( => -ERR");
    assert_eq!(
        metric(
            &mut world,
            r#"corewheel_share_used{resource="script-bytes"}"#
        ),
        8 + 512
    );
    run(&mut world, &mut admin, "SCRIPT FLUSH");
    assert_eq!(
        metric(
            &mut world,
            r#"corewheel_share_used{resource="script-bytes"}"#
        ),
        0
    );
}

#[test]
fn non_reading_clients_leave_buffers_for_others() {
    let mut world = World::new(Recipe::new(8, 1).set("maxmemory", "100mb"));
    connect(
        &mut world,
        &format!(
            "ACL SETUSER a on >pw ~* +@all; ACL SETUSER b on >pw ~* +@all; SET large {}",
            "x".repeat(500_000)
        ),
    );
    let mut stuck: Vec<_> = (0..4).map(|_| connect(&mut world, "AUTH a pw")).collect();
    stuck
        .iter_mut()
        .for_each(|client| client.send_bytes(&b"GET large\r\n".repeat(10)));
    world.pass(Duration::from_secs(1));
    let mut writer = connect(&mut world, "AUTH b pw");
    writer.queue_bytes(&b"SET key a-value-of-some-length\r\n".repeat(60_000));
    let is_sent = (0..500).any(|_| {
        world.pass(Duration::from_millis(10));
        writer.push() == 0
    });
    assert!(is_sent, "the client and the server wait for each other");
}
