//! Pipelined multi-key work on shared keys, with cores scheduled at random and a power loss in
//! every history.
//!
//! One serial order must explain all replies and the recovered data. It has to respect real time
//! and each connection's request order. A request that the crash left unanswered may or may not be
//! part of it.

use super::{command, key, mixed_command, seeds, send};
use crate::detection::detecting_seed;
use base::fault_injection;
use base::fault_injection::{Bug, with_bug};
use netio::sim::{DiskOptions, Rng, SimOptions};
use simulation::history::{State, apply};
use simulation::{Client, Recipe, World};
use std::cmp::Reverse;
use std::collections::HashSet;

const CLIENTS: usize = 3;
const DEPTH_MAX: u64 = 3;
/// The crash comes after at most this many requests.
const REQUESTS_MAX: u64 = 60;
/// Requests in flight at the crash. The search is exponential in their number.
const UNANSWERED_MAX: usize = 6;
/// Keeps the search within about 1 GB.
const STATES_MAX: usize = 500_000;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mix {
    Plain,
    WithScripts,
    /// Lock holders, and transactions that queue behind them and whose replies reveal their order.
    Contended,
    /// Scripts and blocking pops of one core's clients, most of which need the same locks.
    Sharing,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Shape {
    /// Two to four cores.
    Few,
    /// Sixteen cores. In most seeds, one or two batches use up a queue's credit.
    Many,
}

#[derive(Debug)]
struct Call {
    words: Vec<String>,
    /// A `MULTI` whose first command, a `GET`, is sent between `WATCH` and `MULTI`.
    is_watched: bool,
    sent: u64,
    /// `u64::MAX` until the last reply.
    answered: u64,
    replies: Vec<String>,
    reply_count: usize,
}

impl Call {
    fn send(
        client: &mut Client,
        mut words: Vec<String>,
        watched: Option<String>,
        sent: u64,
    ) -> Call {
        watched.iter().for_each(|key| {
            ["WATCH", "GET"]
                .into_iter()
                .for_each(|name| client.send(&format!("{name} {key}")))
        });
        let reply_count = send(client, &words) + if watched.is_some() { 3 } else { 1 };
        watched
            .iter()
            .for_each(|key| words.insert(1, format!("GET {key}")));
        Call {
            words,
            is_watched: watched.is_some(),
            sent,
            answered: u64::MAX,
            replies: Vec::new(),
            reply_count,
        }
    }

    /// The states that can follow `state` if this call comes next.
    fn successors(&self, state: &State) -> Vec<State> {
        let mut after = state.clone();
        let expected = apply(&mut after, 0, &self.words);
        let matches = match self.replies.get(self.reply_count - 1) {
            None => return vec![after, state.clone()],
            // A watched key has changed, or a blocking command has timed out. Its timeout is not a
            // point at which its keys were read together.
            Some(reply) if reply == "nil[]" && (self.is_watched || self.words[0] == "BLPOP") => {
                return vec![state.clone()];
            }
            Some(reply) if self.is_watched => {
                expected == format!("[{} {}", self.replies[1], &reply[1..])
            }
            Some(reply) => expected == *reply,
        };
        if matches { vec![after] } else { Vec::new() }
    }
}

/// Replaces each written value that occurs in no reply with question marks. Replies depend only on
/// the length of such a value, so the same orders explain them. But orders that differ only in
/// which of these values they leave now reach the same state, which the search visits once.
fn mask_unread_values(calls: &mut [Vec<Call>], recovered_replies: &str) {
    let replies = calls.iter().flatten().flat_map(|call| &call.replies);
    let read = replies.fold(recovered_replies.to_owned(), |read, reply| read + reply);
    let mask = |word: &str| {
        let is_value = word.starts_with(['v', 'w', 'e', '+']);
        if is_value && !read.contains(word) {
            "?".repeat(word.len())
        } else {
            word.to_owned()
        }
    };
    // An argument of a transaction or a script is a whole command.
    for argument in calls.iter_mut().flatten().flat_map(|call| &mut call.words) {
        *argument = argument.split(' ').map(mask).collect::<Vec<_>>().join(" ");
    }
}

/// Searches for a serial order of the connections' calls whose final state satisfies
/// `is_recovered`. `None` if the search reaches its limit.
fn is_linearizable(calls: &[Vec<Call>], is_recovered: impl Fn(&State) -> bool) -> Option<bool> {
    let mut stack = vec![([0; CLIENTS], State::new())];
    let mut visited = HashSet::new();
    while let Some((done, state)) = stack.pop() {
        if visited.len() >= STATES_MAX {
            return None;
        }
        let heads =
            || (0..CLIENTS).filter_map(|client| Some((client, calls[client].get(done[client])?)));
        let first_answer = heads().map(|(_, call)| call.answered).min();
        if first_answer.is_none() && is_recovered(&state) {
            return Some(true);
        }
        // The likeliest call is pushed last, and so tried first.
        let mut candidates: Vec<_> = heads()
            .filter(|(_, call)| Some(call.sent) <= first_answer)
            .collect();
        candidates.sort_by_key(|(_, call)| Reverse((call.answered == u64::MAX, call.sent)));
        for (client, call) in candidates {
            let mut done = done;
            done[client] += 1;
            stack.extend(
                call.successors(&state)
                    .into_iter()
                    .map(|next| (done, next))
                    .filter(|node| visited.insert(node.clone())),
            );
        }
    }
    Some(false)
}

fn sharing_command(rng: &mut Rng, number: usize) -> Vec<String> {
    let list = |number: u64| format!("l{}", number % 3);
    let mut script = vec!["EVAL".to_owned()];
    script.extend(["k1", "k2"].map(|key| format!("APPEND {key} +{number}")));
    match rng.below(10) {
        0..3 => script,
        3 | 4 => {
            // A name of three characters is not declared.
            script.push(format!("APPEND u1{} +{number}", rng.below(4)));
            script
        }
        5 | 6 => {
            let first = rng.below(3);
            let queues = (first..first + 3).map(list);
            let words = std::iter::once("BLPOP".to_owned()).chain(queues);
            words.chain(["0.0002".to_owned()]).collect()
        }
        7 | 8 => vec!["RPUSH".to_owned(), list(rng.below(3)), format!("e{number}")],
        _ => command(rng, number),
    }
}

fn next_command(rng: &mut Rng, number: usize, mix: Mix) -> Vec<String> {
    if mix == Mix::Sharing {
        return sharing_command(rng, number);
    }
    loop {
        let words = match (mix, rng.below(4)) {
            (Mix::Contended, 0) => vec!["RENAME".to_owned(), key(rng), key(rng)],
            (Mix::Contended, _) => {
                let appends =
                    (0..2 + rng.below(2)).map(|_| format!("APPEND {} +{number}", key(rng)));
                std::iter::once("MULTI".to_owned()).chain(appends).collect()
            }
            (_, 0 | 1) => command(rng, number),
            _ => mixed_command(rng, number),
        };
        if words[0] != "BLPOP" && (mix == Mix::WithScripts || !words[0].starts_with("EVAL")) {
            return words;
        }
    }
}

fn is_on_first_core(world: &mut World, client: &mut Client) -> bool {
    let id = world.ask(client, "CLIENT ID").to_string();
    let id: usize = id.trim_start_matches(':').parse().expect("an integer");
    (id - 1).is_multiple_of(world.cores.len())
}

/// Sends requests until the crash. With `is_relaxed`, a read outside a transaction is sent only
/// after all earlier replies.
fn serve(world: &mut World, rng: &mut Rng, mix: Mix, is_relaxed: bool) -> Vec<Vec<Call>> {
    let mut clients: Vec<(Client, Vec<Call>)> = Vec::new();
    while clients.len() < CLIENTS {
        let mut client = world.client();
        if mix != Mix::Sharing || is_on_first_core(world, &mut client) {
            clients.push((client, Vec::new()));
        }
    }
    let requests = 10 + rng.below(REQUESTS_MAX - 10);
    let mut steps_left = rng.below(30);
    let mut sent = 0;
    for step in 0..50_000 {
        for (client, calls) in &mut clients {
            client.pump();
            while let Some(reply) = client.take_reply() {
                let call = calls
                    .iter_mut()
                    .find(|call| call.answered == u64::MAX)
                    .expect("a request is open");
                call.replies.push(reply.to_string());
                call.answered = if call.replies.len() == call.reply_count {
                    2 * step
                } else {
                    u64::MAX
                };
            }
            let open = calls
                .iter()
                .rev()
                .take_while(|call| call.answered == u64::MAX)
                .count() as u64;
            for position in open..if sent < requests && rng.one_in(4) {
                1 + rng.below(DEPTH_MAX)
            } else {
                0
            } {
                let words = next_command(rng, sent as usize, mix);
                if is_relaxed && position > 0 && ["GET", "MGET", "EXISTS"].contains(&&*words[0]) {
                    break;
                }
                let watched = (words[0] == "MULTI" && rng.one_in(3)).then(|| key(rng));
                calls.push(Call::send(client, words, watched, 2 * step + 1));
                sent += 1;
            }
        }
        let unanswered = || {
            clients
                .iter()
                .flat_map(|(_, calls)| calls)
                .filter(|call| call.answered == u64::MAX)
                .count()
        };
        if sent >= requests && steps_left == 0 && unanswered() <= UNANSWERED_MAX {
            return clients.into_iter().map(|(_, calls)| calls).collect();
        }
        steps_left -= u64::from(sent >= requests && steps_left > 0);
        for core in world.cores.iter_mut().filter(|_| rng.one_in(2)) {
            let wait = core.wait();
            core.turn(wait).expect("the disk does not fail");
        }
        if !world.net.busy() || rng.one_in(4) {
            world.net.advance_to_next_event();
        }
    }
    panic!("stuck after {sent} requests; seed {}", world.seed);
}

/// Runs one history. The error describes it if no serial order explains it.
fn run(seed: u64, mix: Mix, shape: Shape) -> Result<(), String> {
    let mut rng = Rng::new(seed ^ 0x91BE);
    let few_cores = 2 + rng.below(3) as u16;
    let cores = if shape == Shape::Many { 16 } else { few_cores };
    let is_relaxed = rng.one_in(4);
    let is_logged = !rng.one_in(5);
    let network = SimOptions {
        delay_ns: 1_000..=20_000,
        ..SimOptions::default()
    };
    let recipe = Recipe {
        network,
        ..Recipe::new(seed, cores)
    }
    .with_directory("/data");
    let recipe = recipe.set(
        "pipeline-order",
        if is_relaxed { "relaxed" } else { "strict" },
    );
    // Without the wait for commits, replies race with the other shards' parts.
    let mut world = World::new(recipe.set("durability", if is_logged { "batch" } else { "none" }));
    world.net.disk(0).set_options(DiskOptions {
        latency_ns: 5_000..=100_000,
        ..DiskOptions::default()
    });
    world.recover();
    if shape == Shape::Many && !rng.one_in(4) {
        for core in &mut world.cores {
            core.set_mesh_credit_bytes(1 + rng.below(1000));
        }
    }
    let mut calls = serve(&mut world, &mut rng, mix, is_relaxed);

    world.power_cycle(1 + rng.below(2) as u16);
    let mut reader = world.client();
    let mut recovered = Vec::new();
    for db in 0..2 {
        world.ask(&mut reader, &format!("SELECT {db}"));
        for line in ["MGET k0 k1 k2 k3 k4 k9", "LPOP l0", "LPOP l1", "LPOP l2"] {
            let mut has_more = true;
            while has_more {
                let reply = world.ask(&mut reader, line).to_string();
                has_more = reply.starts_with('"');
                recovered.push((
                    db,
                    line.split(' ').map(str::to_owned).collect::<Vec<_>>(),
                    reply,
                ));
            }
        }
    }
    let is_recovered = |state: &State| {
        let mut state = if is_logged {
            state.clone()
        } else {
            State::new()
        };
        recovered
            .iter()
            .all(|(db, words, reply)| apply(&mut state, *db, words) == *reply)
    };
    let recovered_replies: String = recovered.iter().map(|(.., reply)| &**reply).collect();
    mask_unread_values(&mut calls, &recovered_replies);
    let verdict = match is_linearizable(&calls, is_recovered) {
        Some(true) => return Ok(()),
        Some(false) => "not linearizable",
        None => "too ambiguous to check",
    };
    let lines = calls.iter().enumerate().flat_map(|(client, calls)| {
        calls
            .iter()
            .map(move |call| format!("client {client}: {call:?}"))
    });
    Err(format!(
        "COREWHEEL_SIM_SEED={seed}: {verdict} on {cores} cores\n{}\n{recovered:?}",
        lines.collect::<Vec<_>>().join("\n")
    ))
}

fn check_seeds(seeds: impl Iterator<Item = u64>, shape: Shape) {
    for seed in seeds {
        let mix = [Mix::Plain, Mix::Contended, Mix::Plain, Mix::WithScripts][seed as usize % 4];
        run(seed, mix, shape).unwrap_or_else(|history| panic!("{history}"));
    }
}

#[test]
fn pipelined_histories_with_crashes_are_linearizable() {
    check_seeds(seeds(), Shape::Few);
}

#[test]
fn pipelined_histories_on_many_cores_are_linearizable() {
    // These are slower, so a long run takes a fifth of its seeds.
    let count = (seeds().count() / 5).max(8);
    check_seeds(seeds().take(count), Shape::Many);
}

#[test]
fn pipelined_histories_with_shared_rounds_are_linearizable() {
    let count = (seeds().count() / 5).max(8);
    for seed in seeds().take(count) {
        let shape = if seed % 8 == 0 {
            Shape::Many
        } else {
            Shape::Few
        };
        run(seed, Mix::Sharing, shape).unwrap_or_else(|history| panic!("{history}"));
    }
}

#[test]
fn pipelined_histories_of_compressed_values_are_linearizable() {
    simulation::cold::with_all_compressed(pipelined_histories_with_crashes_are_linearizable);
}

#[test]
fn pipelined_histories_of_cold_values_are_linearizable() {
    simulation::cold::with_all_cold(pipelined_histories_with_crashes_are_linearizable);
}

#[test]
fn injected_ordering_bugs_are_found() {
    // The seed to start from only saves time.
    let bugs = [
        (Bug::BatchesUnordered, "a barrier splits a transaction", 2),
        (Bug::WaitersOvertaken, "not linearizable", 15),
        (
            Bug::BarrierOvertakesWrites,
            "a barrier splits a transaction",
            2,
        ),
        (Bug::HoldsReleasedEarly, "not linearizable", 114),
    ];
    let check =
        |seed| run(seed, Mix::Contended, Shape::Few).unwrap_or_else(|history| panic!("{history}"));
    for (bug, symptom, first_seed) in bugs {
        let seed = fault_injection::with_bug(bug, || {
            detecting_seed(bug, symptom, first_seed..first_seed + 200, check)
        });
        // Without the bug, the same seed passes.
        check(seed);
    }
}

/// Finds a seed that shows the bug with this symptom, and passes without it.
fn assert_is_found(bug: Bug, symptom: &str, mix: Mix, shape: Shape) {
    let check = |seed| run(seed, mix, shape).unwrap_or_else(|history| panic!("{history}"));
    let seed = with_bug(bug, || detecting_seed(bug, symptom, 1..201, check));
    check(seed);
}

#[test]
fn an_incomplete_rollback_of_a_script_is_found() {
    let bug = Bug::OnlyFirstShardRolledBack;
    assert_is_found(bug, "not linearizable", Mix::WithScripts, Shape::Many);
}

#[test]
fn a_rollback_beyond_its_own_script_is_found() {
    let bug = Bug::RollbackDropsEarlierScripts;
    assert_is_found(bug, "not linearizable", Mix::Sharing, Shape::Few);
}

#[test]
fn a_barrier_that_is_too_narrow_is_found() {
    let bug = Bug::BarrierNeverWidened;
    assert_is_found(
        bug,
        "a barrier splits a transaction",
        Mix::Plain,
        Shape::Many,
    );
}
