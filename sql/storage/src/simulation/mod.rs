//! Runs this crate's transactions in simulated time, with faults at each step of a commit.
//!
//! `COREWHEEL_SIM_SEEDS` sets the number of runs, and `COREWHEEL_SIM_SEED` repeats one on Raft.

mod checker;
mod cluster;
mod raft;
mod scaling;

pub(crate) use cluster::send;

use crate::{
    Config, Database, Isolation, KeyRange, LockMode, LockWait, Place, ScanOptions, Transaction,
    View, lock,
};
use bytes::Bytes;
use checker::{End, Record};
use cluster::{Backend, Bug, FAULTS, STEPS, pause, with};
use futures::future::{join, join_all};
use raft::Totals;
use sql_types::{Result, sqlstate};
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::runtime::{Builder, Handle};
use tokio::time::{Instant, sleep, timeout};

const DATABASE: &str = "db";
const STORES: usize = 3;
const KEYS: usize = 9;
const TRANSACTIONS: usize = 150;
/// On Raft, the last fault may outlast the workload by this much.
const LONGEST_FAULT: Duration = Duration::from_secs(12);

const NOT_SERIALIZABLE: &str = "no serial order fits";
const NOT_ATOMIC: &str = "took effect";

type History = Mutex<Vec<Record>>;

fn below(bound: usize) -> usize {
    with(|cluster| cluster.rng.below(bound))
}

fn table(key: usize, counter: u32) -> [u8; 4] {
    Place((key % STORES) as u16).storage(counter).to_be_bytes()
}

/// The names of the stores, from the home store on.
fn stores() -> Vec<String> {
    let others = (1..STORES as u16).map(|number| Place(number).store_name(DATABASE));
    [DATABASE.to_owned()].into_iter().chain(others).collect()
}

fn key_of(key: usize) -> Bytes {
    [&table(key, 100)[..], &[key as u8]].concat().into()
}

fn decode(value: Option<&Bytes>) -> Vec<usize> {
    value
        .into_iter()
        .flatten()
        .map(|number| usize::from(*number))
        .collect()
}

fn open(client: u64) -> Database {
    let config = Arc::new(Config {
        socket: client.to_string(),
        secret: String::new(),
        is_replica_set: true,
    });
    Database::open(&config, DATABASE, client, &Handle::current())
}

fn simulate<T>(
    backend: Backend,
    seed: u64,
    bug: Option<Bug>,
    is_periodic: bool,
    run: impl AsyncFnOnce(Database) -> T,
) -> T {
    Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()
        .unwrap()
        .block_on(async {
            cluster::start(backend, seed, bug, is_periodic);
            let database = open(1);
            let places = (1..STORES as u16).map(Place);
            let setup = database.begin(Isolation::ReadCommitted);
            setup
                .lock_keys(&[key_of(0)], LockMode::Update, LockWait::Block)
                .await
                .unwrap();
            join_all(places.map(|place| database.add_place(place)))
                .await
                .into_iter()
                .for_each(Result::unwrap);
            setup.change_catalog();
            setup.commit().await.unwrap();
            timeout(Duration::from_secs(3600), run(database))
                .await
                .expect("a transaction hangs")
        })
}

/// Returns the keys that it read, with their lists.
async fn read(
    transaction: &Transaction,
    key: usize,
    scans: bool,
) -> Result<Vec<(usize, Vec<usize>)>> {
    if !scans {
        return Ok(vec![(
            key,
            decode(transaction.get(&[key_of(key)], View::Statement).await?[0].as_ref()),
        )]);
    }
    let options = ScanOptions {
        reverse: below(2) == 0,
        ..ScanOptions::default()
    };
    let page = transaction
        .scan(KeyRange::prefix(&table(key, 100)), options)
        .next_page()
        .await?
        .unwrap_or_default();
    let value = |key| {
        page.iter()
            .find(|(own, _)| *own == key_of(key))
            .map(|(_, value)| value)
    };
    Ok((key % STORES..KEYS)
        .step_by(STORES)
        .map(|key| (key, decode(value(key))))
        .collect())
}

/// Below SERIALIZABLE, a transaction reads only what it locks, or only from one snapshot, so that
/// it has a place in the order of commits.
async fn transact(
    database: &Database,
    catalog: u64,
    history: &History,
    number: usize,
    is_periodic: bool,
) -> Result<()> {
    let isolation = [
        Isolation::ReadCommitted,
        Isolation::RepeatableRead,
        Isolation::Serializable,
    ][below(3)];
    // A periodic log may lose a commit in one phase.
    let transaction = database.begin(isolation);
    lock(history)[number].is_serializable = isolation == Isolation::Serializable;
    let first = below(KEYS);
    let writes = [0, 0, 1 + usize::from(is_periodic), 2, 3][below(5)];
    let reads = if writes == 0 || isolation == Isolation::Serializable {
        1 + below(4)
    } else {
        0
    };
    let is_point = isolation == Isolation::ReadCommitted && reads <= 1 && below(2) == 0;
    transaction.expect_catalog(catalog);
    if is_point {
        transaction.expect_point_access();
    }
    for _ in 0..reads {
        let seen = read(&transaction, below(KEYS), !is_point && below(2) == 0).await?;
        lock(history)[number].reads.extend(seen);
        pause(&[0, 1, 30]).await;
    }
    for key in (first..first + writes).map(|key| key % KEYS) {
        let old = transaction
            .lock_rows(&[key_of(key)], LockMode::Update, LockWait::Block)
            .await?
            .remove(0)
            .value;
        transaction.put(
            key_of(key),
            [old.as_deref().unwrap_or_default(), &[number as u8]]
                .concat()
                .into(),
        )?;
        // Further rows make the list part of a staged commit.
        for row in 0..if below(12) == 0 { 2 } else { 0 } {
            transaction.put(
                [&table(key, 101)[..], &[key as u8, row]].concat().into(),
                vec![0; 66_000].into(),
            )?;
        }
        lock(history)[number]
            .reads
            .push((key, decode(old.as_ref())));
        lock(history)[number].appends.push(key);
    }
    transaction.commit().await
}

async fn session(database: &Database, catalog: u64, history: &History, is_periodic: bool) {
    while database.places().await.is_err() {}
    while let number @ ..TRANSACTIONS = { lock(history).len() } {
        lock(history).push(Record::default());
        let result = transact(database, catalog, history, number, is_periodic).await;
        let history = &mut lock(history);
        history[number].end = match result {
            Ok(()) => End::Committed(history.len()),
            Err(error) if error.code == sqlstate::TRANSACTION_RESOLUTION_UNKNOWN => End::Unknown,
            Err(error) if error.code.starts_with("40") => End::Aborted,
            // A group had no leader for as long as a request waits for one.
            Err(error) if error.code == sqlstate::CANNOT_CONNECT_NOW => End::Aborted,
            // A leader's log had no space. The checker verifies that nothing was committed.
            Err(error) if error.code == sqlstate::DISK_FULL => End::Aborted,
            Err(error) => panic!("{error}"),
        };
    }
}

/// Runs a process with two sessions, and another after each crash.
async fn node(node: u64, catalog: u64, history: &History, is_periodic: bool) {
    for client in node << 32.. {
        let database = open(client);
        let mut sessions =
            join_all([(); 2].map(|()| session(&database, catalog, history, is_periodic)));
        while !with(|cluster| cluster.crashed.contains(client.to_string().as_bytes())) {
            if timeout(Duration::from_millis(200), &mut sessions)
                .await
                .is_ok()
            {
                return;
            }
        }
    }
}

/// Returns the number of acknowledged commits in several stores.
fn run(backend: Backend, seed: u64, bug: Option<Bug>) -> Result<(usize, Totals), String> {
    let is_periodic = seed.is_multiple_of(3);
    simulate(backend, seed, bug, is_periodic, async |database| {
        let catalog = database
            .begin(Isolation::ReadCommitted)
            .catalog_version()
            .await
            .unwrap();
        let history = History::default();
        with(|cluster| cluster.has_faults = true);
        join_all((1..=3).map(|number| node(number, catalog, &history, is_periodic))).await;
        with(|cluster| cluster.has_faults = false);
        // A process that reads no table must be enough to finish every commit.
        let observer = open(2).begin(Isolation::ReadCommitted);
        let keys = Vec::from_iter((0..KEYS).map(key_of));
        observer.catalog_version().await.unwrap();
        if backend == Backend::Raft {
            sleep(LONGEST_FAULT).await;
        }
        sleep(Duration::from_secs(25)).await;
        observer.start_statement();
        let totals = with(|cluster| match backend {
            Backend::Raft => cluster.raft().finish(),
            Backend::Model => Totals {
                unfinished_rows: cluster.unfinished_rows(),
                ..Totals::default()
            },
        });
        let lists = Vec::from_iter(
            observer
                .get(&keys, View::Statement)
                .await
                .unwrap()
                .iter()
                .map(|value| decode(value.as_ref())),
        );
        let splits = open(3).find_splits().await.unwrap();
        let history = lock(&history);
        checker::check(&history, &lists)?;
        assert_eq!(totals.unfinished_rows, 0, "seed {seed}");
        assert!(
            bug.is_some() || splits == (Vec::new(), true),
            "seed {seed}: {splits:?}"
        );
        let commits = history
            .iter()
            .filter(|record| record.appends.len() > 1 && matches!(record.end, End::Committed(_)))
            .count();
        Ok((commits, totals))
    })
}

fn variable(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|value| value.parse().unwrap())
}

#[test]
fn histories_on_raft_are_strictly_serializable() {
    let seeds = match variable("COREWHEEL_SIM_SEED") {
        Some(seed) => seed..seed + 1,
        None => 0..variable("COREWHEEL_SIM_SEEDS").unwrap_or(3),
    };
    let mut counts = [0; 4];
    for seed in seeds.clone() {
        let (commits, totals) = run(Backend::Raft, seed, None)
            .unwrap_or_else(|violation| panic!("seed {seed}: {violation}"));
        println!("seed {seed}: {commits} commits in several stores, {totals:?}");
        let of_seed = [commits, totals.elections, totals.crashes, totals.moves];
        counts = std::array::from_fn(|position| counts[position] + of_seed[position]);
    }
    let minimum = seeds.count() / 2;
    assert!(counts.iter().all(|count| *count >= minimum), "{counts:?}");
}

#[test]
fn breaking_a_rule_is_detected_on_raft() {
    // The seed to start from only saves time.
    for (bug, symptom, first_seed) in [
        (Bug::TimestampBeforePrepare, NOT_SERIALIZABLE, 0),
        (Bug::ResolvingDoesNotAbort, NOT_ATOMIC, 0),
        (Bug::NoValidation, NOT_SERIALIZABLE, 0),
    ] {
        detect(Backend::Raft, bug, symptom, first_seed);
    }
}

fn detect(backend: Backend, bug: Bug, symptom: &str, first_seed: u64) {
    let has_symptom = |seed: &u64| {
        run(backend, *seed, Some(bug)).is_err_and(|violation| violation.contains(symptom))
    };
    let seed = (first_seed..first_seed + 300)
        .find(has_symptom)
        .unwrap_or_else(|| panic!("no seed detects {bug:?}"));
    println!("{bug:?} is detected by seed {seed}");
    run(backend, seed, None).expect("the seed passes without the bug");
}

#[test]
fn histories_are_strictly_serializable_under_every_fault() {
    let seeds = variable("COREWHEEL_SIM_SEEDS").unwrap_or(40);
    let mut commits = 0;
    let mut injected = BTreeSet::new();
    for seed in 0..seeds.max(40) {
        let (of_seed, _) = run(Backend::Model, seed, None)
            .unwrap_or_else(|violation| panic!("seed {seed}: {violation}"));
        commits += of_seed;
        with(|cluster| injected.append(&mut cluster.injected));
    }
    println!("{commits} commits in several stores");
    assert!(commits as u64 > 10 * seeds);
    assert_eq!(
        injected.len(),
        STEPS.len() * 2 * FAULTS.len(),
        "{injected:?}"
    );
}

#[test]
fn breaking_any_rule_is_detected() {
    // The seed to start from only saves time.
    let bugs = [
        (Bug::TimestampBeforePrepare, NOT_SERIALIZABLE, 0),
        (Bug::ReadsIgnoreThePrimary, NOT_SERIALIZABLE, 44),
        (Bug::ResolvingDoesNotAbort, NOT_ATOMIC, 13),
        (Bug::PrepareRegisters, NOT_ATOMIC, 4),
        (Bug::DecisionDeletedEarly, NOT_ATOMIC, 1),
        (Bug::NoQuorum, NOT_ATOMIC, 0),
        (Bug::NoValidation, NOT_SERIALIZABLE, 0),
    ];
    for (bug, symptom, first_seed) in bugs {
        detect(Backend::Model, bug, symptom, first_seed);
    }
}

#[test]
fn commits_in_progress_and_failovers_are_not_taken_for_splits() {
    for seed in 0..6 {
        let is_periodic = seed % 2 == 0;
        simulate(Backend::Model, seed, None, is_periodic, async |database| {
            let catalog = database
                .begin(Isolation::ReadCommitted)
                .catalog_version()
                .await
                .unwrap();
            let history = History::default();
            with(|cluster| cluster.has_faults = true);
            let work = join_all((1..=3).map(|number| node(number, catalog, &history, is_periodic)));
            let watch = async {
                // A fault can end the checking process, so each check is a new one.
                for client in (9 << 32..).take_while(|_| lock(&history).len() < TRANSACTIONS) {
                    if let Ok(Ok((splits, _))) =
                        timeout(Duration::from_secs(1), open(client).find_splits()).await
                    {
                        assert_eq!(splits, [], "seed {seed}");
                    }
                    pause(&[100, 500]).await;
                }
            };
            join(work, watch).await;
        });
    }
}

#[test]
fn a_store_that_loses_commits_is_reported_until_they_are_written_off() {
    // Store 2 is the primary.
    for lost in [1, 2] {
        simulate(Backend::Model, 1, None, false, async |database| {
            let commit_in_both = async || {
                let writer = database.begin(Isolation::ReadCommitted);
                [1, 2]
                    .into_iter()
                    .for_each(|key| writer.put(key_of(key), "v".into()).unwrap());
                writer.commit().await.unwrap();
                pause(&[1000]).await;
            };
            let store = Bytes::from(Place(lost).store_name(DATABASE));
            commit_in_both().await;
            let backup = with(|cluster| cluster.back_up(&store));
            commit_in_both().await;
            commit_in_both().await;
            assert_eq!(database.known_splits().await, None);
            with(|cluster| cluster.restore(&store, backup));
            commit_in_both().await;
            let splits = database.known_splits().await.unwrap();
            let found = Vec::from_iter(
                splits
                    .iter()
                    .map(|split| (split.lost_in, split.retained_in, split.transactions)),
            );
            assert_eq!(found, [(Place(lost), Place(3 - lost), 2)]);
            assert_eq!(database.accept_splits().await.unwrap(), *splits);
            assert_eq!(open(2).find_splits().await.unwrap(), (Vec::new(), true));
        });
    }
}

#[test]
fn a_deadlock_across_stores_fails_only_the_younger_transaction() {
    simulate(Backend::Model, 1, None, false, async |database| {
        let cross = async |transaction: Transaction, keys: [usize; 2]| {
            for key in keys {
                transaction
                    .lock_keys(&[key_of(key)], LockMode::Update, LockWait::Block)
                    .await
                    .map_err(|error| error.code)?;
                pause(&[200]).await;
            }
            Ok(())
        };
        let [older, younger] = [(); 2].map(|()| database.begin(Isolation::ReadCommitted));
        let started = Instant::now();
        assert_eq!(
            join(cross(older, [1, 2]), cross(younger, [2, 1])).await,
            (Ok(()), Err(sqlstate::DEADLOCK_DETECTED))
        );
        println!("{:?} of simulated time", started.elapsed());
    });
}

#[test]
fn an_old_snapshot_can_read_a_store_for_the_first_time() {
    simulate(Backend::Model, 1, None, false, async |database| {
        let reader = open(1 << 32).begin(Isolation::RepeatableRead);
        reader.catalog_version().await.unwrap();
        for value in 0..30 {
            let writer = database.begin(Isolation::ReadCommitted);
            writer.put(key_of(1), vec![value].into()).unwrap();
            writer.commit().await.unwrap();
            pause(&[1000]).await;
        }
        assert_eq!(
            reader.get(&[key_of(1)], View::Statement).await.unwrap(),
            [None]
        );
    });
}
