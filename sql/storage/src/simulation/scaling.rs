//! Counts the requests of TPC-C's reads and writes as groups are added. Each group has one store
//! and one busy SQL process.
//!
//! `COREWHEEL_SIM_GROUPS` lists the sizes.

use super::cluster::{Backend, with};
use super::{below, open, simulate};
use crate::{
    Database, Isolation, KeyRange, LockMode, LockWait, Place, ScanOptions, Transaction, View,
};
use bytes::Bytes;
use futures::future::join_all;
use sql_types::Result;

/// The sessions of a process, each with its own warehouse.
const SESSIONS: usize = 4;
/// Each session runs the standard mix once: 45 new orders, 43 payments, and 4 each of the other
/// three.
const TRANSACTIONS: usize = 100;

#[derive(Clone, Copy)]
enum Statement {
    /// By primary key.
    Read,
    Write,
    Scan,
}

/// The statements of one transaction, each with the number by which its row is partitioned.
fn statements(kind: usize, own: usize, warehouses: usize) -> Vec<(Statement, usize)> {
    use Statement::*;
    let rarely_other = |percent| {
        if below(100) < percent {
            (own + 1 + below(warehouses - 1)) % warehouses
        } else {
            own
        }
    };
    let local = |statements: &[Statement]| {
        Vec::from_iter(statements.iter().map(|statement| (*statement, own)))
    };
    let by_name = |warehouse| vec![(Scan, warehouse); if below(100) < 60 { 2 } else { 0 }];
    match kind {
        ..45 => {
            let lines = (0..5 + below(11)).flat_map(|_| {
                [
                    (Read, below(100_000)),
                    (Write, rarely_other(1)),
                    (Write, own),
                ]
            });
            local(&[Scan, Read, Write, Write, Write])
                .into_iter()
                .chain(lines)
                .collect()
        }
        45..88 => {
            let customer = rarely_other(15);
            [
                local(&[Write, Write]),
                by_name(customer),
                vec![(Write, customer), (Write, own)],
            ]
            .concat()
        }
        88..92 => [by_name(own), local(&[Read, Scan, Scan])].concat(),
        92..96 => local(&[Scan, Write, Write, Scan, Write, Scan, Write]).repeat(10),
        _ => local(&[Read, Scan, Read]),
    }
}

async fn execute(transaction: &Transaction, statement: Statement, key: Bytes) -> Result<()> {
    if !matches!(statement, Statement::Scan) {
        transaction.expect_point_access();
    }
    match statement {
        Statement::Read => transaction.get(&[key], View::Statement).await.map(drop),
        Statement::Scan => transaction
            .scan(KeyRange::prefix(&key), ScanOptions::default())
            .next_page()
            .await
            .map(drop),
        Statement::Write => {
            transaction
                .lock_rows(
                    std::slice::from_ref(&key),
                    LockMode::Update,
                    LockWait::Block,
                )
                .await?;
            transaction.put(key, "row".into())
        }
    }
}

async fn session(database: &Database, warehouse: usize, groups: usize) -> Result<()> {
    let catalog = database
        .begin(Isolation::ReadCommitted)
        .catalog_version()
        .await?;
    for number in 0..TRANSACTIONS {
        let transaction = database.begin(Isolation::ReadCommitted);
        let kind = (37 * number + warehouse) % 100;
        for (row, (statement, owner)) in statements(kind, warehouse, groups * SESSIONS)
            .into_iter()
            .enumerate()
        {
            let key = [
                Place::other((owner % groups) as u8).storage(100),
                warehouse as u32,
                (10 * row + below(10)) as u32,
            ];
            transaction.start_statement();
            transaction.expect_catalog(catalog);
            execute(
                &transaction,
                statement,
                key.map(u32::to_be_bytes).concat().into(),
            )
            .await?;
        }
        transaction.commit().await?;
    }
    Ok(())
}

/// Per transaction, including leases and sweeps.
fn requests(groups: usize) -> f64 {
    simulate(Backend::Model, 1, None, false, async |first| {
        let setup = first.begin(Isolation::ReadCommitted);
        join_all((0..groups).map(|group| first.add_place(Place::other(group as u8))))
            .await
            .into_iter()
            .for_each(Result::unwrap);
        setup.change_catalog();
        setup.commit().await.unwrap();
        let processes = Vec::from_iter((1..=groups as u64).map(|node| open(node << 32)));
        with(|cluster| cluster.requests.clear());
        let sessions = (0..groups * SESSIONS)
            .map(|warehouse| session(&processes[warehouse % groups], warehouse, groups));
        join_all(sessions)
            .await
            .into_iter()
            .for_each(Result::unwrap);
        let counts = with(|cluster| {
            [
                cluster.requests.values().sum(),
                cluster.requests[&b"db"[..]],
            ]
        });
        let [all, home] =
            counts.map(|count: usize| count as f64 / (groups * SESSIONS * TRANSACTIONS) as f64);
        println!(
            "{groups} groups: {all:.1} requests per transaction, {home:.2} of them to the home \
             store"
        );
        all
    })
}

#[test]
fn requests_per_transaction_do_not_grow_with_the_cluster() {
    let sizes = std::env::var("COREWHEEL_SIM_GROUPS").unwrap_or("4".into());
    let smallest = requests(2);
    for groups in sizes.split(',').map(|groups| groups.parse().unwrap()) {
        assert!(requests(groups) < smallest * 1.1, "{groups} groups");
    }
}
