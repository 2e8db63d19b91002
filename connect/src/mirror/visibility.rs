//! Orders a mirror's queries and its replication stream.
//!
//! PostgreSQL streams a transaction once its commit is flushed, but queries see it only after the
//! synchronous standbys have it. With `synchronous_commit = off`, queries see it first.

use super::catalog::{self, Table, parse_number};
use crate::error::Result;
use crate::postgres::connection::Connection;
use crate::postgres::pgoutput::Lsn;
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A longer wait for writers is logged.
const QUIET_WAIT: Duration = Duration::from_secs(5);

/// The transactions that may have changed the relations `$1`. A lock is released only after the
/// commit is visible.
const WRITERS: &str = "
    SELECT DISTINCT virtualtransaction FROM pg_locks
    WHERE locktype = 'relation' AND granted AND relation = ANY ($1::oid[])
    AND database = (SELECT oid FROM pg_database WHERE datname = current_database())
    AND mode IN ('RowExclusiveLock', 'AccessExclusiveLock')";

/// Taking a transaction ID adds a commit record, which makes PostgreSQL flush and stream the WAL up
/// to this position even if it is otherwise idle.
const WAL_MARK: &str = "SELECT pg_current_wal_insert_lsn(), pg_current_xact_id()";

/// Waits, without blocking the stream, until both the stream and queries have all changes that a
/// table had when the wait began.
#[derive(Default)]
pub(super) enum Barrier {
    #[default]
    New,
    Writers(Writers),
    Wal(Lsn),
    Passed,
}

pub(super) struct Writers {
    transactions: Vec<String>,
    polled: Instant,
    /// `None` once it has been logged.
    began: Option<Instant>,
}

impl Barrier {
    /// Waits only for the changes that queries have seen.
    pub(super) fn behind_queries(connection: &mut Connection) -> Result<Barrier> {
        let [lsn, _] = connection.query_one(WAL_MARK, &[])?;
        Lsn::parse(&lsn).map(Barrier::Wal)
    }

    /// Returns whether it has been passed. The stream has all transactions before `received`.
    pub(super) fn poll(
        &mut self,
        connection: &mut Connection,
        table: &Table,
        received: Lsn,
    ) -> Result<bool> {
        match self {
            Barrier::New => {
                let now = Instant::now();
                let transactions = writers(connection, table)?;
                *self = Barrier::Writers(Writers {
                    transactions,
                    polled: now,
                    began: Some(now),
                });
            }
            Barrier::Writers(waited) if waited.polled.elapsed() >= POLL_INTERVAL => {
                let current = writers(connection, table)?;
                waited
                    .transactions
                    .retain(|transaction| current.contains(transaction));
                waited.polled = Instant::now();
                if waited
                    .began
                    .take_if(|began| began.elapsed() >= QUIET_WAIT)
                    .is_some()
                {
                    log!(
                        "{}: waiting for open transactions that write to it",
                        table.name
                    );
                }
            }
            Barrier::Wal(lsn) if received >= *lsn => *self = Barrier::Passed,
            _ => {}
        }
        if matches!(self, Barrier::Writers(waited) if waited.transactions.is_empty()) {
            *self = Barrier::behind_queries(connection)?;
        }
        Ok(self.is_passed())
    }

    pub(super) fn is_passed(&self) -> bool {
        matches!(self, Barrier::Passed)
    }
}

fn writers(connection: &mut Connection, table: &Table) -> Result<Vec<String>> {
    let relations = catalog::array(&table.relation_oids);
    Ok(connection.query::<1>(WRITERS, &[&relations])?.concat())
}

/// The streamed transactions that queries may not see yet.
#[derive(Default)]
pub(super) struct Unseen(Vec<u32>);

impl Unseen {
    /// A caller that adds without end must prune at this length.
    const LENGTH_MAX: usize = 1 << 16;

    pub(super) fn add(&mut self, xid: u32) {
        if self.0.last() != Some(&xid) {
            self.0.push(xid);
        }
    }

    pub(super) fn is_full(&self) -> bool {
        self.0.len() >= Unseen::LENGTH_MAX
    }

    /// Removes the visible ones, and returns whether that was all.
    pub(super) fn prune(&mut self, connection: &mut Connection) -> Result<bool> {
        if self.0.is_empty() {
            return Ok(true);
        }
        // `xmin:xmax:running,...`. The stream has only the low 32 bits of an ID.
        let [snapshot] = connection.query_one("SELECT pg_current_snapshot()", &[])?;
        let low_bits = |text| parse_number::<u64>(text).map(|xid| xid as u32);
        let mut fields = snapshot.split_terminator([':', ',']).skip(1);
        let first_unfinished = low_bits(fields.next().unwrap_or_default())?;
        let running = fields.map(low_bits).collect::<Result<Vec<_>>>()?;
        self.0.retain(|xid| {
            let is_later = xid.wrapping_sub(first_unfinished).cast_signed() >= 0;
            is_later || running.contains(xid)
        });
        Ok(self.0.is_empty())
    }
}
