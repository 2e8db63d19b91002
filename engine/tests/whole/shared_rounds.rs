//! Scripts and blocking pops that need the same locks share a round, and nobody can tell.

use crate::script_shards::{RUN_ARGUMENTS, Server, connect_to, increments, send_script};
use base::fault_injection::{Bug, with_bug};
use netio::Wait;
use netio::sim::Rng;
use simulation::{Client, Recipe};
use std::time::Duration;

/// The messages of one round with two participants.
const ROUND_MESSAGES: u64 = 8;

/// More clients of the server's own client's core.
fn neighbors<const N: usize>(server: &mut Server) -> [Client; N] {
    std::array::from_fn(|_| connect_to(&mut server.world, server.home))
}

/// Lets what these clients have sent reach their core in one iteration, in any order.
fn deliver(server: &mut Server, clients: &mut [Client]) {
    for client in clients {
        client.pump();
        server.world.net.advance(Duration::from_millis(10));
    }
}

/// Runs only the client's core until it has received what the client has sent. The round of the
/// first such client stays in flight, so the following ones form the next round in their order.
fn deliver_in_order(server: &mut Server, client: &mut Client) {
    // The network may split a request.
    for _ in 0..20 {
        client.pump();
        server.world.net.advance(Duration::from_micros(500));
        server.world.cores[server.home].turn(Wait::Poll).unwrap();
    }
}

/// New clients whose scripts, each with its arguments, form one round in this order.
fn send_scripts_in_order<const N: usize>(
    server: &mut Server,
    keys: &[&str],
    scripts: [(&str, Vec<String>); N],
) -> [Client; N] {
    let [mut earlier] = neighbors(server);
    let mut clients: [Client; N] = neighbors(server);
    send_script(&mut earlier, "return 0", keys, &[]);
    deliver_in_order(server, &mut earlier);
    for (client, (script, lines)) in clients.iter_mut().zip(scripts) {
        send_script(client, script, keys, &lines);
        deliver_in_order(server, client);
    }
    clients
}

fn replies(server: &mut Server, clients: &mut [Client]) -> Vec<String> {
    let reply = |client| server.world.reply(client).to_string();
    clients.iter_mut().map(reply).collect()
}

fn blocked_clients(server: &mut Server) -> bool {
    server.ask("INFO clients").contains("blocked_clients:1")
}

#[test]
fn concurrent_scripts_share_one_round() {
    let mut server = Server::new(Recipe::new(1, 16));
    let keys: [String; 2] = server.far_keys();
    let mut clients: [Client; 8] = neighbors(&mut server);
    let messages = server.count("mesh_messages", |server| {
        for client in &mut clients {
            send_script(
                client,
                RUN_ARGUMENTS,
                &[&keys[0], &keys[1]],
                &increments(&keys),
            );
            deliver_in_order(server, client);
        }
        let expected: Vec<_> = (1..=8).map(|run| format!(":{run}")).collect();
        assert_eq!(replies(server, &mut clients), expected);
    });
    // One round for the first client, and one for all others.
    assert_eq!(messages, 2 * ROUND_MESSAGES);
}

#[test]
fn a_rollback_keeps_the_earlier_scripts_of_its_round() {
    let recipe = Recipe::new(2, 8).with_directory("/data");
    let recipe = recipe.set("notify-keyspace-events", "KA");
    let mut server = Server::new(recipe.set("durability", "batch"));
    let [a, b, c] = server.far_keys();
    let [mut watcher, mut subscriber] = neighbors(&mut server);
    server.world.ask(&mut watcher, &format!("WATCH {a}0"));
    server.world.ask(&mut subscriber, "PSUBSCRIBE __keyspace*");
    let written = [
        vec![format!("{a}0"), format!("{b}0")],
        vec![format!("{a}1"), format!("{b}1"), format!("{c}1")],
        vec![format!("{a}2"), format!("{b}2")],
    ];
    let restarts = server.count("script_restarts", |server| {
        let scripts = written
            .each_ref()
            .map(|keys| (RUN_ARGUMENTS, increments(keys)));
        let mut clients = send_scripts_in_order(server, &[&a, &b], scripts);
        assert_eq!(replies(server, &mut clients), [":1"; 3]);
    });
    assert_eq!(restarts, 1);

    server.world.ask(&mut watcher, "MULTI");
    assert_eq!(server.world.ask(&mut watcher, "EXEC").to_string(), "nil[]");
    server.ask("SET end 1");
    let mut keys = written.concat();
    let channels = std::iter::repeat_with(|| server.world.reply(&mut subscriber).parts()[2].text());
    let mut notified: Vec<_> = channels
        .map(|channel| channel.replace("__keyspace@0__:", ""))
        .take_while(|key| key != "end")
        .collect();
    notified.sort();
    keys.sort();
    assert_eq!(notified, keys);

    server.world.power_cycle(2);
    server.client = server.world.client();
    let values = server.ask(&format!("MGET {}", keys.join(" ")));
    assert_eq!(values, r#"["1" "1" "1" "1" "1" "1" "1"]"#);
}

#[test]
fn a_blocked_client_is_served_between_two_scripts() {
    let mut server = Server::new(Recipe::new(3, 4));
    let [queue, other] = server.far_keys();
    let [mut worker] = neighbors(&mut server);
    worker.send(&format!("BLPOP {queue} 0"));
    deliver(&mut server, std::slice::from_mut(&mut worker));
    assert!(blocked_clients(&mut server));
    let lines = [format!("RPUSH {queue} job"), format!("LPOP {queue}")];
    let scripts = lines.map(|line| (RUN_ARGUMENTS, vec![line]));
    let mut clients = send_scripts_in_order(&mut server, &[&queue, &other], scripts);
    assert_eq!(replies(&mut server, &mut clients), [":1", "nil"]);
    assert_eq!(server.world.reply(&mut worker).parts()[1].text(), "job");
}

#[test]
fn an_endless_script_keeps_the_earlier_ones_of_its_round_and_later_ones_get_busy() {
    let mut server = Server::new(Recipe::new(4, 2).set("busy-reply-threshold", "5"));
    let keys: [String; 2] = server.far_keys();
    let scripts = [
        (RUN_ARGUMENTS, increments(&keys)),
        ("while true do end", Vec::new()),
        ("return 1", Vec::new()),
    ];
    let [mut earlier, mut endless, mut later] =
        send_scripts_in_order(&mut server, &[&keys[0], &keys[1]], scripts);
    // While the script runs, no event advances simulated time.
    for _ in 0..30 {
        server.world.turn_all();
        server.world.net.advance(Duration::from_micros(100));
    }
    for _ in 0..4 {
        server.world.net.advance(Duration::from_millis(200));
        server.world.turn_all();
    }
    let reply = server.world.reply(&mut later).to_string();
    assert!(reply.starts_with("-BUSY"), "{reply}");
    assert_eq!(server.ask("SCRIPT KILL"), "+OK");
    let reply = server.world.reply(&mut endless).to_string();
    assert!(reply.contains("killed"), "{reply}");
    assert_eq!(server.world.reply(&mut earlier).to_string(), ":1");
    assert_eq!(server.ask(&format!("GET {}", keys[0])), "\"1\"");
}

#[test]
fn no_queued_script_writes_after_a_pause() {
    let mut server = Server::new(Recipe::new(5, 4));
    let keys: [String; 2] = server.far_keys();
    // Several rounds' worth.
    let mut clients: [Client; 100] = neighbors(&mut server);
    for client in &mut clients {
        send_script(
            client,
            RUN_ARGUMENTS,
            &[&keys[0], &keys[1]],
            &increments(&keys),
        );
    }
    deliver(&mut server, &mut clients);
    assert_eq!(server.ask("CLIENT PAUSE 100000 WRITE"), "+OK");
    assert_eq!(server.ask(&format!("GET {}", keys[0])), "\"100\"");
}

#[test]
fn concurrent_pops_share_one_round() {
    let mut server = Server::new(Recipe::new(6, 16));
    let [critical, default] = server.far_keys();
    server.ask(&format!("RPUSH {default} 0 1 2 3 4 5 6 7"));
    let mut clients: [Client; 8] = neighbors(&mut server);
    let messages = server.count("mesh_messages", |server| {
        for client in &mut clients {
            client.send(&format!("BLPOP {critical} {default} {critical}low 0"));
            deliver_in_order(server, client);
        }
        let expected: Vec<_> = (0..8)
            .map(|job| format!(r#"["{default}" "{job}"]"#))
            .collect();
        assert_eq!(replies(server, &mut clients), expected);
    });
    // One round for the first client, and one for all others.
    assert_eq!(messages, 2 * ROUND_MESSAGES);
}

#[test]
fn pops_of_one_round_take_the_queues_in_order_and_then_block() {
    let recipe = Recipe::new(7, 4).with_directory("/data");
    let mut server = Server::new(recipe.set("durability", "batch"));
    // The first and the last queue share a shard, whose owner must not skip the second.
    let [first, second] = server.far_keys();
    let third = format!("{first}third");
    for queue in [&first, &second, &third] {
        server.ask(&format!("RPUSH {queue} job"));
    }
    let queues = format!("{first} {second} {third}");
    let lines = [
        // The others miss its round, and form the next.
        format!("BLMPOP 0 3 {queues} SIDEWAYS"),
        format!("BLPOP {queues} 0"),
        format!("BLMPOP 0 3 {queues} SIDEWAYS"),
        format!("BLMPOP 0 3 {queues} LEFT COUNT 2"),
        format!("BRPOP {queues} 0"),
        format!("BLPOP {queues} 0"),
    ];
    let mut clients: [Client; 6] = neighbors(&mut server);
    for (client, line) in clients.iter_mut().zip(&lines) {
        client.send(line);
        deliver_in_order(&mut server, client);
    }
    let expected = [
        "-ERR syntax error".to_owned(),
        format!(r#"["{first}" "job"]"#),
        "-ERR syntax error".to_owned(),
        format!(r#"["{second}" ["job"]]"#),
        format!(r#"["{third}" "job"]"#),
    ];
    assert_eq!(replies(&mut server, &mut clients[..5]), expected);
    assert!(blocked_clients(&mut server));
    server.ask(&format!("RPUSH {second} late"));
    assert_eq!(
        server.world.reply(&mut clients[5]).parts()[1].text(),
        "late"
    );
    let statistics = server.ask("INFO commandstats");
    assert!(
        statistics.contains("cmdstat_blpop:calls=2,"),
        "{statistics}"
    );

    server.world.power_cycle(1);
    server.client = server.world.client();
    assert_eq!(server.ask("DBSIZE"), ":0");
}

#[test]
fn a_pipeline_of_scripts_shares_one_round() {
    let mut server = Server::new(Recipe::new(1, 16));
    let [a, b] = server.far_keys();
    let messages = server.count("mesh_messages", |server| {
        for keys in [[&a, &b], [&b, &a], [&a, &a], [&a, &b]] {
            let keys = keys.map(String::as_str);
            let words = [
                "EVAL",
                "return redis.call('INCR', KEYS[1])",
                "2",
                keys[0],
                keys[1],
            ];
            let mut request = Vec::new();
            wire::put_request(&mut request, &words.map(str::as_bytes));
            server.client.queue_bytes(&request);
        }
        // Only the network runs, so that the core receives the whole pipeline at once.
        for _ in 0..20 {
            server.client.pump();
            server.world.net.advance(Duration::from_millis(1));
        }
        let replies = [(); 4].map(|()| server.world.reply(&mut server.client).to_string());
        assert_eq!(replies, [":1", ":1", ":2", ":3"]);
    });
    assert_eq!(messages, ROUND_MESSAGES);
}

/// Pipelines scripts that append their number to a list, some with undeclared keys on further
/// shards. Returns whether they ran in their order.
fn pipelined_scripts_keep_their_order(seed: u64) -> bool {
    const SCRIPTS: u64 = 80;
    let mut rng = Rng::new(seed);
    let mut server = Server::new(Recipe::new(seed, 6));
    let keys: [String; 6] = server.far_keys();
    let [mut other] = neighbors(&mut server);
    for number in 0..SCRIPTS {
        let mut lines = vec![format!("RPUSH {} {number}", keys[0])];
        while rng.one_in(5) {
            lines.push(format!("INCR {}", keys[2 + rng.below(4) as usize]));
        }
        let declared = [&*keys[0], &keys[usize::from(!rng.one_in(4))]];
        send_script(&mut server.client, RUN_ARGUMENTS, &declared, &lines);
        if rng.one_in(20) {
            // This makes the queued scripts start alone.
            other.send("CONFIG SET slowlog-max-len 100");
            server.world.turn_all();
        }
    }
    for _ in 0..SCRIPTS {
        let reply = server.world.reply(&mut server.client).to_string();
        assert!(reply.starts_with(':'), "seed {seed}: {reply}");
    }
    let line = format!("LRANGE {} 0 -1", keys[0]);
    let list = server.world.ask(&mut server.client, &line);
    let order = list.parts().iter().map(|part| part.text());
    order.eq((0..SCRIPTS).map(|number| number.to_string()))
}

#[test]
fn reruns_keep_the_order_of_pipelined_scripts() {
    for seed in 0..30 {
        assert!(pipelined_scripts_keep_their_order(seed), "seed {seed}");
    }
    let keep_order = || (0..30).all(pipelined_scripts_keep_their_order);
    assert!(!with_bug(Bug::RoundMemberOvertakes, keep_order));
}

#[test]
fn reads_of_the_same_keys_share_their_locks() {
    let mut server = Server::new(Recipe::new(1, 4));
    let [a, b] = server.far_keys();
    server.ask(&format!("SADD {a} 1 2"));
    server.ask(&format!("SADD {b} 2 3"));
    let mut clients: [Client; 8] = neighbors(&mut server);
    for client in &mut clients {
        client.send(&format!("SINTERCARD 2 {a} {b}"));
        deliver_in_order(&mut server, client);
    }
    // One round trip is enough for all of them.
    let home = server.home;
    for core in (0..4).filter(|core| *core != home).chain([home]) {
        for _ in 0..3 {
            server.world.cores[core].turn(Wait::Poll).unwrap();
        }
    }
    for client in &mut clients {
        server.world.net.advance(Duration::from_millis(10));
        client.pump();
        assert_eq!(
            client.take_reply().map(|reply| reply.to_string()),
            Some(":1".into())
        );
    }
}
