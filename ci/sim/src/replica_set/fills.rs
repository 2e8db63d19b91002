//! Clients that fill a cache from a database and invalidate it, through failovers and moves.
//!
//! The database is implied by the order of events. A client reads it when it receives a lease, and
//! the value is the number of that event. A client updates it when it sends an invalidation. After
//! the reply to that, no value that was read before may be served as fresh.

use super::clients::{History, Mix, OPAQUE_DB, Session, split};
use super::linearizability::{Operation, Outcome};
use super::sharding::workload::TAGS;
use super::{MS, Report, Scenario, run_world};
use netio::sim::Rng;
use replication::InjectedBug;

/// Leases outlast failovers and moves, and values outlast a seed.
const LEASE_MS: u64 = 3000;
const LIFETIME_MS: u64 = 1_000_000;
/// A fill uses one of this many latest leases, on any node and any number of times.
const RECENT_LEASES: usize = 3;

/// What the checked seeds have exercised.
#[derive(Clone, Copy, Debug, Default)]
pub struct Coverage {
    /// Values that were served as fresh.
    pub hits: usize,
    /// Values that were served as stale.
    pub stale_reads: usize,
    /// Fills that were overtaken.
    pub refused_fills: usize,
    /// Acknowledged invalidations of the tag.
    pub invalidations: usize,
}

/// Runs one seed on a replica set.
pub fn run(
    seed: u64,
    scenario: Scenario,
    bug: Option<InjectedBug>,
    coverage: &mut Coverage,
) -> Result<(), String> {
    run_world(seed, bug, &mut Report::default(), |world| {
        world.require_strict_durability();
        for node in &mut world.nodes {
            node.sessions = [Mix::Fills; 3].map(Session::new);
        }
        world.run_scenario(scenario)?;
        world.heal();
        world.run_until(world.network.now_ns() + 600 * MS)?;
        check(&world.history, coverage)
    })
}

/// The reply to a `CACHE.GET`.
struct Read {
    state: String,
    /// When the database was read for its value.
    read_at: Option<u64>,
    lease: Option<String>,
}

impl Read {
    fn of(op: &Operation) -> Option<Read> {
        let Outcome::Replied(reply) = &op.outcome else {
            return None;
        };
        let parts = reply.strip_circumfix('[', ']')?;
        let parts = split(&parts.replace(['"', '+'], ""));
        let [state, value, lease] = <[String; 3]>::try_from(parts).ok()?;
        Some(Read {
            state,
            read_at: value.parse().ok(),
            lease: (lease != "nil").then_some(lease),
        })
    }
}

pub(super) fn choose(history: &History, rng: &mut Rng) -> (u16, Vec<String>) {
    let key = format!("{{{}}}item", TAGS[rng.below(2) as usize]);
    let newest_first = history.operations().iter().rev();
    let leases: Vec<_> = newest_first
        .filter_map(|op| Some((op, Read::of(op)?.lease?)))
        .take(RECENT_LEASES)
        .collect();
    let line = match rng.below(20) {
        _ if history.is_ending => return (0, split(&format!("GET {key}"))),
        0 => format!("DEL {key}"),
        1 => "CACHE.INVALIDATE TAGS 1 tag".into(),
        2 => format!("CACHE.INVALIDATE STALE {LIFETIME_MS} TAGS 1 tag"),
        3..11 if !leases.is_empty() => {
            let (grant, lease) = &leases[rng.below(leases.len() as u64) as usize];
            let (key, read_at) = (&grant.args[1], grant.returned);
            format!("CACHE.SET {key} {read_at} PX {LIFETIME_MS} LEASE {lease} TAGS 1 tag")
        }
        _ => format!("CACHE.GET {key} LEASE {LEASE_MS}"),
    };
    (OPAQUE_DB, split(&line))
}

pub(super) fn check(history: &History, coverage: &mut Coverage) -> Result<(), String> {
    let mut updates = Vec::new();
    for (op, reply) in history.replies() {
        match op.args[0].as_str() {
            _ if reply.starts_with('-') => {}
            "CACHE.SET" => coverage.refused_fills += usize::from(reply == "nil"),
            "DEL" => updates.push(op),
            "CACHE.INVALIDATE" => {
                coverage.invalidations += 1;
                updates.push(op);
            }
            _ => {}
        }
        let Some(read) = Read::of(op) else { continue };
        coverage.stale_reads += usize::from(read.state == "stale");
        if read.state != "hit" {
            continue;
        }
        coverage.hits += 1;
        let read_at = read.read_at.expect("a hit has a value");
        let overtakes = |update: &&&Operation| {
            let covers_key = update.args[0] != "DEL" || update.args[1] == op.args[1];
            covers_key && read_at < update.called && update.returned < op.called
        };
        if let Some(update) = updates.iter().find(overtakes) {
            return Err(format!(
                "an overtaken value was served as fresh: {op:?} after {update:?}"
            ));
        }
    }
    Ok(())
}
