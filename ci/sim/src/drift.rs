//! Compares a server's live state with its replayed state while the cores' clocks drift apart.
//!
//! Clients race single-shard commands, cross-shard commands, transactions and scripts against keys
//! that expire within the drift. They keep moving on to new keys, so that a divergence is not
//! overwritten before the comparison.

use crate::{Client, Recipe, World};
use netio::sim::Rng;
use std::time::Duration;

const DRIFT_MS: u64 = 8;
const CLIENTS: usize = 4;
const ROUNDS: u64 = 120;
const ROUNDS_PER_KEY_SET: u64 = 4;

/// `$a` and `$b` stand for keys, `$t` for a time to live. Semicolons separate pipelined commands.
const WORKLOAD: &[&str] = &[
    "SET $a 1 PX $t;SET $b 1 PX $t",
    "SET $a 5 PX $t;RPUSH l$b x;PEXPIRE l$b $t",
    "HSET h$a f 1 g 2;HPEXPIRE h$a $t FIELDS 1 f",
    "PERSIST $a;LSET l$b 0 y;PERSIST l$b",
    "HPERSIST h$a FIELDS 1 f;HINCRBY h$b f 1",
    "INCR $a;SETNX $b 7",
    "MGET $a $b;INCR $a",
    "MSET m$a 1 m$b 2;INCR $a",
    "RENAME $a $b",
    "DEL $a l$b",
    "LMOVE l$a l$b LEFT RIGHT",
    "KEYS none;APPEND $a 0",
    "MULTI;INCR $a;INCR $b;EXEC",
    "MULTI;GET $a;RPUSH l$b z;EXEC;PERSIST $b",
    "EVAL \"redis.call('incr', KEYS[1]) return redis.call('persist', '$b')\" 1 $a",
];

/// The result of one run.
#[derive(Debug)]
pub struct Comparison {
    /// The digest of all data before the crash.
    pub live: String,
    /// The digest after recovery.
    pub replayed: String,
    /// What recovery reported about diverging entries.
    pub report: Vec<String>,
}

/// Runs the workload of a seed, cuts the power, and recovers on a random number of cores.
pub fn compare(seed: u64) -> Comparison {
    let mut rng = Rng::new(seed);
    let durability = if rng.one_in(3) {
        "periodic:20"
    } else {
        "batch"
    };
    let mut world = World::new(
        Recipe::new(seed, 2 + rng.below(3) as u16)
            .with_directory("/data")
            .set("durability", durability),
    );
    world.recover();
    // The jump keeps the lag from looking like a clock that was set back.
    world.net.move_wall_clock(DRIFT_MS as i64);
    world.net.set_clock_drift(DRIFT_MS);
    let mut clients: Vec<Client> = (0..CLIENTS).map(|_| world.client()).collect();
    let snapshot_round = rng.below(3 * ROUNDS);
    for round in 0..ROUNDS {
        if round == snapshot_round {
            world.ask(&mut clients[0], "BGSAVE");
        }
        let sent: Vec<usize> = clients
            .iter_mut()
            .map(|client| send(client, &mut rng, round / ROUNDS_PER_KEY_SET))
            .collect();
        for (client, count) in clients.iter_mut().zip(sent) {
            (0..count).for_each(|_| drop(world.reply(client)));
        }
        world.net.advance(Duration::from_micros(rng.below(2000)));
    }
    world.net.set_clock_drift(0);
    // Everything with a time to live expires, and everything becomes durable.
    world.pass(Duration::from_millis(300));
    let live = digest(&mut world);
    world.power_cycle(1 + rng.below(4) as u16);
    Comparison {
        live,
        replayed: digest(&mut world),
        report: world.shared.loading.report().lines().collect(),
    }
}

/// Sends one line of the workload and returns the number of commands in it.
fn send(client: &mut Client, rng: &mut Rng, key_set: u64) -> usize {
    let mut line = WORKLOAD[rng.below(WORKLOAD.len() as u64) as usize]
        .replace("$t", &(1 + rng.below(DRIFT_MS)).to_string());
    for name in ["$a", "$b"] {
        line = line.replace(name, &format!("k{key_set}:{}", rng.below(3)));
    }
    line.split(';').for_each(|command| client.send(command));
    line.split(';').count()
}

fn digest(world: &mut World) -> String {
    let digest = world.ask(&mut world.client(), "DEBUG DIGEST").to_string();
    assert!(!digest.starts_with('-'), "{digest}");
    digest
}
