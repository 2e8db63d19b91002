//! Random histories of a whole server. `COREWHEEL_SIM_SEED` is the first seed, and
//! `COREWHEEL_SIM_SEEDS` the number of seeds.

mod collections;
mod pipelines;
mod spill;
mod transient;

use netio::sim::{Rng, SimOptions};
use simulation::history::{Operation, apply, explain};
use simulation::{Client, Recipe, World};

/// A request's send time, its arguments, and the number of replies that precede its own.
type InFlight = (u64, Vec<String>, usize);

const KEYS: u64 = 5;
const CLIENTS: usize = 4;
const OPERATIONS: usize = 60;

fn seeds() -> std::ops::Range<u64> {
    let number = |name, default| {
        std::env::var(name).map_or(default, |text| {
            text.parse()
                .unwrap_or_else(|_| panic!("{name}={text} is not a number"))
        })
    };
    let first: u64 = number("COREWHEEL_SIM_SEED", 1);
    first..first + number("COREWHEEL_SIM_SEEDS", 8)
}

fn key(rng: &mut Rng) -> String {
    format!("k{}", rng.below(KEYS))
}

/// A random command that the model supports. Many of them span several cores.
fn command(rng: &mut Rng, number: usize) -> Vec<String> {
    let pairs = |rng: &mut Rng| -> Vec<String> {
        (0..1 + rng.below(3))
            .flat_map(|_| [key(rng), format!("v{number}")])
            .collect()
    };
    let keys = |rng: &mut Rng| -> Vec<String> { (0..1 + rng.below(4)).map(|_| key(rng)).collect() };
    let (name, arguments) = match rng.below(13) {
        0 | 1 => ("GET", vec![key(rng)]),
        2 => ("SET", vec![key(rng), format!("v{number}")]),
        3 => ("APPEND", vec![key(rng), format!("+{number}")]),
        4 | 5 => ("MGET", keys(rng)),
        6 | 7 => ("MSET", pairs(rng)),
        8 => ("MSETNX", pairs(rng)),
        9 => ("DEL", keys(rng)),
        10 => ("EXISTS", keys(rng)),
        11 if rng.one_in(2) => ("SWAPDB", vec!["0".to_owned(), "1".to_owned()]),
        11 => (if rng.one_in(2) { "FLUSHALL" } else { "FLUSHDB" }, vec![]),
        _ if rng.one_in(2) => ("COPY", vec![key(rng), "k9".to_owned()]),
        _ => ("RENAME", vec![key(rng), key(rng)]),
    };
    std::iter::once(name.to_owned()).chain(arguments).collect()
}

/// Commands that span all cores or the whole keyspace, mixed with narrower ones that reveal their
/// order.
fn wide_command(rng: &mut Rng, number: usize) -> Vec<String> {
    let all = || (0..KEYS).map(|number| format!("k{number}"));
    let (name, arguments): (&str, Vec<String>) = match rng.below(16) {
        0..4 => (
            "MSET",
            all().flat_map(|key| [key, format!("v{number}")]).collect(),
        ),
        4..8 => ("MGET", all().collect()),
        8 => ("FLUSHALL", vec![]),
        9 => ("FLUSHDB", vec![]),
        10 | 11 => ("SWAPDB", vec!["0".to_owned(), "1".to_owned()]),
        12 => (
            "MSETNX",
            all().flat_map(|key| [key, format!("v{number}")]).collect(),
        ),
        13 => ("COPY", vec![key(rng), "k9".to_owned()]),
        14 => ("RENAME", vec![key(rng), key(rng)]),
        _ => ("SET", vec![key(rng), format!("v{number}")]),
    };
    std::iter::once(name.to_owned()).chain(arguments).collect()
}

/// Transactions, scripts with and without declared keys, blocking pops, and plain commands.
fn mixed_command(rng: &mut Rng, number: usize) -> Vec<String> {
    let list = |rng: &mut Rng| format!("l{}", rng.below(3));
    let line = |rng: &mut Rng| match rng.below(9) {
        0 | 1 => format!("GET {}", key(rng)),
        2 | 3 => format!("SET {} v{number}", key(rng)),
        4 => format!("MSET {} w{number} {} w{number}", key(rng), key(rng)),
        5 => format!("DEL {} {}", key(rng), key(rng)),
        6 => format!("RPUSH {} e{number}", list(rng)),
        7 => format!("LMOVE {} {} LEFT RIGHT", list(rng), list(rng)),
        _ => format!("MGET {} {}", key(rng), key(rng)),
    };
    let kind = rng.below(9);
    match kind {
        0..4 => {
            let name = ["MULTI", "EVAL", "EVAL UNDECLARED", "MULTI"][kind as usize];
            std::iter::once(name.to_owned())
                .chain((0..1 + rng.below(3)).map(|_| line(rng)))
                .collect()
        }
        4 => vec!["BLPOP".to_owned(), list(rng), list(rng), "0.001".to_owned()],
        5 => vec!["BLPOP".to_owned(), list(rng), "0.001".to_owned()],
        _ => line(rng).split(' ').map(str::to_owned).collect(),
    }
}

/// Runs each argument as a space-separated command.
const SCRIPT: &str = "local replies = {}
    for number, line in ipairs(ARGV) do
        local words = {}
        for word in string.gmatch(line, '%S+') do words[#words + 1] = word end
        replies[number] = redis.call(unpack(words))
    end
    return replies";

/// Sends an operation, and returns the number of replies that precede its result.
fn send(client: &mut Client, arguments: &[String]) -> usize {
    match arguments[0].as_str() {
        "MULTI" => {
            client.send("MULTI");
            arguments[1..].iter().for_each(|line| client.send(line));
            client.send("EXEC");
            arguments.len()
        }
        name @ ("EVAL" | "EVAL UNDECLARED") => {
            // Any two-character argument that ends in a digit is treated as a key.
            let is_key = |argument: &&str| {
                argument.len() == 2 && argument.ends_with(|last: char| last.is_ascii_digit())
            };
            let keys: Vec<&str> = arguments[1..]
                .iter()
                .flat_map(|line| line.split(' '))
                .filter(is_key)
                .collect();
            let keys = if name == "EVAL" {
                keys
            } else {
                keys[..keys.len().min(1)].to_vec()
            };
            let count = keys.len().to_string();
            let front = ["EVAL", SCRIPT, &count].into_iter().chain(keys);
            let parts: Vec<&[u8]> = front
                .chain(arguments[1..].iter().map(String::as_str))
                .map(str::as_bytes)
                .collect();
            client.send_words(&parts);
            0
        }
        _ => {
            client.send_words(
                &arguments
                    .iter()
                    .map(|argument| argument.as_bytes())
                    .collect::<Vec<_>>(),
            );
            0
        }
    }
}

/// Several clients share a few keys, each with one request in flight.
#[test]
fn histories_of_several_clients_are_linearizable() {
    histories_are_linearizable(&SimOptions::default(), command);
}

/// Covers commands that lock keys on all cores, or lock every shard entirely.
#[test]
fn histories_of_wide_commands_are_linearizable() {
    // With low latency, requests arrive close together, so the steps of different commands
    // interleave.
    let low_latency = SimOptions {
        delay_ns: 1_000..=5_000,
        ..SimOptions::default()
    };
    histories_are_linearizable(&low_latency, wide_command);
}

/// Covers transactions, scripts and blocking commands.
#[test]
fn histories_of_transactions_and_scripts_are_linearizable() {
    let low_latency = SimOptions {
        delay_ns: 1_000..=50_000,
        ..SimOptions::default()
    };
    histories_are_linearizable(&low_latency, mixed_command);
}

fn histories_are_linearizable(
    network: &SimOptions,
    command: impl Fn(&mut Rng, usize) -> Vec<String>,
) {
    for seed in seeds() {
        let mut rng = Rng::new(seed);
        let cores = 1 + rng.below(4) as u16;
        let mut world = World::new(Recipe {
            network: network.clone(),
            ..Recipe::new(seed, cores)
        });
        let mut clients: Vec<(Client, u16, Option<InFlight>)> =
            (0..CLIENTS).map(|_| (world.client(), 0, None)).collect();
        for (index, (client, db, _)) in clients.iter_mut().enumerate() {
            // Databases 0 and 1 are swapped occasionally. Most clients share one of them, so that
            // they conflict.
            *db = u16::from(index == 0);
            assert_eq!(
                world.ask(client, &format!("SELECT {db}")).to_string(),
                "+OK"
            );
        }
        let mut history = Vec::new();
        let mut step = 0;
        let mut sent = 0;
        while history.len() < OPERATIONS {
            for (client, db, in_flight) in &mut clients {
                step += 1;
                client.pump();
                if let Some(reply) = client.take_reply() {
                    let (called, arguments, before) =
                        in_flight.take().expect("a request is in flight");
                    if before > 0 {
                        *in_flight = Some((called, arguments, before - 1));
                        continue;
                    }
                    history.push(Operation {
                        called,
                        returned: step,
                        db: *db,
                        words: arguments,
                        reply: reply.to_string(),
                    });
                } else if in_flight.is_none() && sent < OPERATIONS && rng.one_in(3) {
                    let arguments = command(&mut rng, sent);
                    let before = send(client, &arguments);
                    *in_flight = Some((step, arguments, before));
                    sent += 1;
                }
            }
            world.turn_all();
            if !world.net.busy() {
                world.net.advance_to_next_event();
            }
            assert!(
                step < 4_000_000,
                "stuck after {} operations; seed {seed}, {cores} cores",
                history.len()
            );
        }
        assert!(
            explain(&history).is_some(),
            "not linearizable; seed {seed}, {cores} cores:\n{history:#?}"
        );
    }
}

/// With one client and a deep pipeline, every reply matches the sequential model.
#[test]
fn a_pipeline_sees_its_own_effects_in_order() {
    for seed in seeds() {
        let mut rng = Rng::new(seed ^ 0xF00D);
        let cores = 1 + rng.below(5) as u16;
        let mut world = World::new(Recipe::new(seed, cores));
        let mut client = world.client();
        let mut model = simulation::history::State::new();
        let mut expected = Vec::new();
        for number in 0..300 {
            let arguments = command(&mut rng, number);
            let parts: Vec<&[u8]> = arguments
                .iter()
                .map(|argument| argument.as_bytes())
                .collect();
            client.send_words(&parts);
            expected.push((apply(&mut model, 0, &arguments), arguments));
        }
        for (position, (expected_reply, arguments)) in expected.iter().enumerate() {
            let got = world.reply(&mut client).to_string();
            assert_eq!(
                &got, expected_reply,
                "reply {position} to {arguments:?}; seed {seed}, {cores} cores"
            );
        }
    }
}
