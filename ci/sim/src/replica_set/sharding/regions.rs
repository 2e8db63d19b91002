//! Three active-active regions: a sharded cluster whose partitions move, a replica set, and a
//! single node.
//!
//! When the faults end, the regions must hold the same keys and their change indexes must be empty.
//! At durability `batch`, no acknowledged write or increment may be lost, and no deleted key may
//! return. Then the replica set forks, as in a restore, and rejoins.

use super::super::clients::{History, Mix, Session};
use super::super::linearizability::{Operation, Outcome};
use super::super::platform::peer_address;
use super::workload::TAGS;
use super::{Cluster, MS, Report, run_cluster};
use crate::{Client, MAIN};
use netio::sim::{Rng, SimOptions};
use persistence::timeline::{Counters, Timeline};
use replication::{PeerSource, REGION_TAG, Role};
use shards::stores::KeyRange;
use shards::{Db, PartitionId, Shard, Slot};
use std::collections::BTreeSet;

/// The groups of each region.
const REGIONS: [&[u16]; 3] = [&[0, 1], &[2], &[3]];
/// The first linked database merges elements and increments. The second sends whole values, and has
/// a small quota of keys.
const DB: u16 = 1;
const EVICTING_DB: u16 = 2;
const ROUNDS: usize = 6;

/// Runs one seed and adds to `report`.
pub fn run_regions(seed: u64, report: &mut Report) -> Result<(), String> {
    run_cluster(seed, "regions", report, |cluster| {
        cluster.start_regions()?;
        let partitions = TAGS.map(|tag| PartitionId::of(Slot::of(tag.as_bytes())));
        for round in 0..ROUNDS {
            cluster.plan(1 - round as u16 % 2, &partitions);
            cluster.disturb_regions()?;
        }
        cluster.complete_move(1, &partitions)?;
        cluster.check_regions()?;
        cluster.world.report.replies += cluster.world.history.replies().count() as u64;
        cluster.fork_and_rejoin()
    })
}

pub(in crate::replica_set) fn choose(
    history: &History,
    number: u64,
    rng: &mut Rng,
) -> (u16, Vec<String>) {
    let tag = TAGS[rng.below(TAGS.len() as u64) as usize];
    let db = if rng.one_in(3) { EVICTING_DB } else { DB };
    let [x, y] = [rng.below(3), rng.below(3)].map(|index| format!("key{{{tag}}}{index}"));
    // Such a key is written only once.
    let unique: Vec<_> = history
        .replies()
        .map(|(op, _)| op)
        .filter(|op| op.args[0] == "SETNX")
        .collect();
    let recent = unique.iter().rev().nth(rng.below(6) as usize);
    let (db, line) = match (rng.below(30), recent) {
        (0..2, Some(op)) => (op.db, format!("DEL {}", op.args[1])),
        (2..5, Some(op)) => (op.db, format!("GET {}", op.args[1])),
        (0..9, _) => (db, format!("SETNX once{{{tag}}}{number} value")),
        (9, _) => (DB, format!("INCR count{{{tag}}}")),
        // This key is not under the counter prefix.
        (10..12, _) => (DB, format!("INCR plain{{{tag}}}")),
        (12, _) => (DB, format!("INCRBY count-window{{{tag}}} 2")),
        (13, _) => (
            DB,
            format!("PEXPIRE count-window{{{tag}}} {}", rng.below(1500)),
        ),
        (14, _) => (db, format!("SET {x} {number} PX {}", 1 + rng.below(900))),
        (15, _) => (db, format!("DEL {x} {y}")),
        (16, _) => (db, format!("RENAME {x} key{}", rng.below(3))),
        (17, _) => (
            db,
            format!("MSET {x} {number} key{} {number}", rng.below(3)),
        ),
        (18, _) => (db, format!("HSET hash{{{tag}}} {x} {number}")),
        (24, _) => (db, format!("HDEL hash{{{tag}}} {x}")),
        (25..28, _) => (DB, format!("HINCRBY tally{{{tag}}} N 1")),
        (28, _) => (DB, format!("ZINCRBY board{{{tag}}} {number} {x}")),
        (29, _) => (db, format!("PEXPIRE {x} {}", 1 + rng.below(900))),
        (19..22, _) => {
            let kind = ["MULTI", "EVAL", "EVAL UNDECLARED"][rng.below(3) as usize];
            return (
                db,
                vec![
                    kind.into(),
                    format!("APPEND {x} ,{number}"),
                    format!("SET key{} {number}", rng.below(3)),
                ],
            );
        }
        _ => (db, format!("SET {x} {number}")),
    };
    (db, line.split(' ').map(String::from).collect())
}

impl Cluster {
    fn region_of(&self, node: usize) -> usize {
        usize::from(self.groups[node].saturating_sub(1))
    }

    fn start_regions(&mut self) -> Result<(), String> {
        for (group, size) in [
            (0, 1 + 2 * self.world.rng.below(2) as usize),
            (1, 1),
            (2, 3),
            (3, 1),
        ] {
            let nodes: Vec<usize> = (0..size)
                .map(|_| self.add_node(group, size, Mix::Idle))
                .collect();
            for node in &nodes {
                let region = self.region_of(*node);
                let config = &mut self.world.nodes[*node].config;
                config
                    .node
                    .tags
                    .extend([(REGION_TAG.to_owned(), format!("r{region}"))]);
                // A link logs a row in every partition, which tiny entries would make slow.
                config.limits.fragment_bytes = 32 << 10;
                config.limits.snapshot_after_bytes *= 16;
                if region > 0 {
                    config.discovery.sources = nodes
                        .iter()
                        .map(|node| PeerSource::Address(peer_address(*node)))
                        .collect();
                    config.discovery.join_only = false;
                    config.discovery.group = None;
                    config.cluster_name = format!("c{region}");
                }
            }
            self.wait_for("a group", |cluster| {
                let status = cluster
                    .leader(group)
                    .map(|(_, leader)| leader.handle.status());
                status.is_some_and(|status| {
                    status
                        .members
                        .iter()
                        .filter(|member| member.role != Role::Learner)
                        .count()
                        == size
                })
            })?;
            // A sharded cluster forwards definitions through gateway sockets, which are not
            // simulated.
            if group == 0 {
                self.define_region(0, size)?;
            }
        }
        self.wait_for("the second group", |cluster| {
            cluster
                .map()
                .is_some_and(|map| map.joined_groups().count() == 2)
        })?;
        self.world
            .nodes
            .iter_mut()
            .for_each(|node| node.sessions = [Mix::Regional; 3].map(Session::new));
        // The other regions have keys and counts by the time that they link.
        self.run_for(100 * MS)?;
        [1, 2]
            .into_iter()
            .try_for_each(|region| self.define_region(region, self.groups.len() - 5))
    }

    /// `first` is the size of the first group.
    fn define_region(&mut self, region: usize, first: usize) -> Result<(), String> {
        let nodes = [0..first + 1, first + 1..first + 4, first + 4..first + 5];
        let group = REGIONS[region][0];
        self.command(group, DB, "REGION COUNTER count FORCE")?;
        self.command(
            group,
            DB,
            &format!(
                "NAMESPACE CONFIG {EVICTING_DB} max-keys {} eviction allkeys-lru",
                12 + 6 * region
            ),
        )?;
        for (other, nodes) in nodes
            .into_iter()
            .enumerate()
            .filter(|(other, _)| *other != region)
        {
            let addresses = Vec::from_iter(nodes.map(peer_address)).join(",");
            for (db, strategy) in [(DB, "increments"), (EVICTING_DB, "values")] {
                // The regions start with keys, and their clients also use `SETNX` and `APPEND`.
                let line = format!(
                    "REGION LINK r{other} {addresses} STRATEGY {strategy} LOSSY ALLOW MERGEKEYS"
                );
                self.command(group, db, &line)?;
            }
        }
        Ok(())
    }

    /// Repeats an idempotent command until a leader accepts it.
    fn command(&mut self, group: u16, db: u16, line: &str) -> Result<(), String> {
        let mut replies = Vec::new();
        for _ in 0..20 {
            self.wait_for("a leader", |cluster| cluster.leader(group).is_some())?;
            let mut client = Client::connect(
                &self.leader(group).expect("just found").1.machine,
                MAIN.parse().expect("an address"),
            );
            [&format!("SELECT {db}"), line]
                .into_iter()
                .for_each(|line| client.send(line));
            replies.clear();
            for _ in 0..100 {
                self.run_for(2 * MS)?;
                client.pump();
                replies.extend(
                    std::iter::from_fn(|| client.take_reply()).map(|reply| reply.to_string()),
                );
                // An earlier attempt to unlink may have succeeded without a reply.
                if replies.len() == 2
                    && (!replies[1].starts_with('-') || replies[1].contains("has no link to"))
                {
                    return Ok(());
                }
            }
        }
        Err(format!("{line}: {replies:?}"))
    }

    fn disturb_regions(&mut self) -> Result<(), String> {
        let count = self.groups.len();
        let region = self.world.rng.below(6) as usize;
        let group = self.world.rng.below(4) as u16;
        let routes = (0..count).flat_map(|from| (0..count).map(move |to| (from, to)));
        let cut = routes.filter(|(from, to)| {
            (self.region_of(*from) == region) != (self.region_of(*to) == region)
        });
        self.world.network.partition(cut.collect());
        self.world
            .note(format!("region {region} is cut off, if it exists"));
        let [before_ns, during_ns, after_ns] =
            [100, 700, 700].map(|ms| self.world.rng.below(ms * MS));
        self.run_for(before_ns)?;
        self.world
            .inject_any_fault(self.leader(group).map_or(0, |(node, _)| node));
        self.run_for(during_ns)?;
        self.world.heal();
        self.correct_clocks();
        self.run_for(after_ns)
    }

    /// A fork outlasts the leader that knew of it, and its writes reach no other region, not even
    /// when it rejoins.
    fn fork_and_rejoin(&mut self) -> Result<(), String> {
        let [_, forked, survivor] = REGIONS.map(|groups| groups[0]);
        let (node, leader) = self.leader(forked).ok_or("the region has no leader")?;
        leader.shared.adopt_timeline(
            Timeline::default().forked(leader.machine.now().wall.0, Counters::Keep),
        );
        // The reply waits until all definitions are committed.
        self.command(forked, DB, "REGION COUNTER count")?;
        self.world.crash(node, true);
        self.command(survivor, DB, "SET price real")?;
        self.command(forked, DB, "SET price drill")?;
        self.run_for(1000 * MS)?;
        self.wait_for("separate prices", |cluster| {
            cluster.has_prices(["real", "drill", "real"])
        })?;
        self.correct_clocks();
        for line in [
            "REGION UNLINK r0",
            "REGION UNLINK r2",
            "REGION NOCOUNTERS",
            "FLUSHDB",
        ] {
            self.command(forked, DB, line)?;
        }
        self.command(forked, EVICTING_DB, "REGION RESUME NOTHING-LOST")?;
        self.define_region(1, self.groups.len() - 5)?;
        self.wait_for("the surviving price", |cluster| {
            cluster.has_prices(["real"; 3])
        })?;
        self.check_regions()
    }

    fn has_prices(&self, prices: [&str; 3]) -> bool {
        let has = |shard: &Shard, price: &str| {
            shard
                .peek_key(Db(DB), &shard.key(b"price"), 0)
                .is_some_and(|found| found.value == price.as_bytes())
        };
        REGIONS
            .iter()
            .zip(prices)
            .all(|(groups, price)| self.shards_of(groups).any(|shard| has(shard, price)))
    }

    /// Keeps drift and jumps from adding up to the skew at which links pause.
    fn correct_clocks(&self) {
        for (node, process) in self.processes() {
            let wanted_ms =
                SimOptions::default().wall_start_ms + self.now_ns() / MS + 150 * node as u64;
            process
                .machine
                .move_wall_clock(wanted_ms as i64 - process.machine.now().wall.0 as i64);
        }
    }

    fn shards_of(&self, groups: &[u16]) -> impl Iterator<Item = &Shard> {
        groups
            .iter()
            .filter_map(|group| self.leader(*group))
            .flat_map(|(_, leader)| leader.cores().map(|core| core.shard()))
    }

    fn check_regions(&mut self) -> Result<(), String> {
        for session in self
            .world
            .nodes
            .iter_mut()
            .flat_map(|node| &mut node.sessions)
        {
            std::mem::replace(session, Session::new(Mix::Idle)).disconnect(&mut self.world.history);
        }
        // The regions must agree twice in a row, the second time with their members' digests
        // verified.
        let mut outcomes = vec![Err(String::new())];
        while !outcomes.ends_with(&[Ok(()), Ok(())]) {
            match outcomes.last() {
                Some(Err(error)) if outcomes.len() > 60 => return Err(error.clone()),
                Some(Ok(())) => (0..4).try_for_each(|group| self.verify(group))?,
                _ => self.run_for(500 * MS)?,
            }
            self.correct_clocks();
            outcomes.push(self.compare_regions());
        }
        self.processes()
            .flat_map(|(_, process)| process.cores())
            .for_each(|core| core.shard().check());
        Ok(())
    }

    fn compare_regions(&self) -> Result<(), String> {
        let stores = self
            .shards_of(&[0, 1, 2, 3])
            .flat_map(|shard| shard.stores().iter());
        let changes: usize = stores
            .map(|(_, store)| store.rows(&KeyRange::prefix(b"z")).len())
            .sum();
        if changes > 0 || (0..4).any(|group| self.leader(group).is_none()) {
            return Err(format!(
                "{changes} changes are left, or a group has no leader"
            ));
        }
        let operations = self.world.history.operations();
        let later_ms = SimOptions::default().wall_start_ms + 3_600_000;
        let words = operations.iter().flat_map(|op| {
            op.args
                .iter()
                .flat_map(|arg| arg.split(' '))
                .map(|word| (op.db, word))
        });
        for (db, key) in words
            .filter(|(_, word)| word.starts_with(char::is_lowercase))
            .collect::<BTreeSet<_>>()
        {
            let read = |shard: &Shard| {
                let key = shard.key(key.as_bytes());
                let found = shard.peek_key(Db(db), &key, later_ms)?;
                // The regions may store the same elements in different orders.
                Some(match shard.type_name(Db(db), &key, later_ms) {
                    Some("string") => found.value.escape_ascii().to_string(),
                    _ => format!("{:x}", shard.digest_of_value(Db(db), &key, later_ms)),
                })
            };
            let values = REGIONS.map(|groups| self.shards_of(groups).find_map(read));
            let distinct: BTreeSet<_> = values
                .iter()
                .filter(|value| db == DB || value.is_some())
                .collect();
            let history: Vec<&Operation> = operations
                .iter()
                .filter(|op| op.db == db && op.args[1] == key)
                .collect();
            if distinct.len() > 1
                || (self.world.is_strict
                    && !self.is_explained(key, values.iter().flatten().next(), &history))
            {
                return Err(format!(
                    "{key} in database {db} is {values:?} after {history:?}"
                ));
            }
        }
        Ok(())
    }

    fn is_explained(&self, key: &str, value: Option<&String>, history: &[&Operation]) -> bool {
        let replied = |op: &Operation, text: &str| {
            matches!(
                &op.outcome,
                Outcome::Replied(reply) if reply.trim_matches([':', '"']) == text
            )
        };
        let possible = || {
            history
                .iter()
                .filter(|op| !matches!(op.outcome, Outcome::Refused))
        };
        if key.starts_with("count{") || key.starts_with("plain{") {
            let certain = possible().filter(
                |op| matches!(&op.outcome, Outcome::Replied(reply) if !reply.starts_with('-')),
            );
            return (certain.count()..=possible().count())
                .contains(&value.map_or(0, |value| value.parse().expect("a number")));
        }
        if !key.starts_with("once") {
            return true;
        }
        let returned = |deleted: &Operation| {
            let is_later = |op: &Operation| {
                op.called > deleted.returned
                    && self.region_of(op.node) == self.region_of(deleted.node)
            };
            value.is_some()
                || history
                    .iter()
                    .any(|op| is_later(op) && replied(op, "value"))
        };
        let is_lost = value.is_none()
            && possible().all(|op| op.args[0] != "DEL")
            && history.iter().any(|op| op.db == DB && replied(op, "1"));
        !is_lost
            && !history
                .iter()
                .any(|op| op.args[0] == "DEL" && replied(op, "1") && returned(op))
    }
}
