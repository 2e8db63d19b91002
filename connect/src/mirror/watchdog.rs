//! Drops the publication when DDL makes PostgreSQL refuse the application's updates because of it.
//!
//! PostgreSQL allows such DDL on a published table and sends no message for it. Only an event
//! trigger could react within its transaction, and that needs a superuser and runs in all DDL of
//! the database. So a thread polls, whatever the rest of the connector is waiting for.

use super::source::connect;
use crate::error::{Backoff, Result};
use crate::postgres::config::Config;
use crate::postgres::connection::Connection;
use std::sync::Mutex;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, TryRecvError};
use std::thread;
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// With thousands of partitions, the query is slow. The pause after it is then this many times its
/// duration.
const PAUSE_FACTOR: u32 = 10;
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(2);

/// A table or partition whose updates and deletes PostgreSQL refuses because of the publication: it
/// has no replica identity, or one with an unpublished generated column. The second rule came with
/// `pubgencols` in version 18. Before that, the comparison is NULL.
const BLOCKED_TABLE: &str = "
    WITH RECURSIVE tree(oid, published_kind) AS (
        SELECT prrelid, pg_catalog.to_jsonb(p) ->> 'pubgencols' FROM pg_publication p JOIN \
    pg_publication_rel ON prpubid = p.oid
        WHERE pubname = $1 AND (pubupdate OR pubdelete)
        UNION ALL
        SELECT inhrelid, published_kind FROM tree JOIN pg_inherits ON inhparent = tree.oid
        WHERE (SELECT relispartition FROM pg_class WHERE oid = inhrelid))
    SELECT c.oid::regclass FROM tree JOIN pg_class c USING (oid)
    LEFT JOIN pg_index ON indrelid = c.oid AND indimmediate
        AND CASE relreplident WHEN 'd' THEN indisprimary WHEN 'i' THEN indisreplident END
    WHERE relkind = 'r' AND ((relreplident <> 'f' AND indrelid IS NULL) OR EXISTS (
        SELECT FROM pg_attribute WHERE attrelid = c.oid AND attgenerated::text NOT IN ('', \
    published_kind)
        AND (relreplident = 'f' OR attnum = ANY (indkey[0:indnkeyatts - 1]))))
    LIMIT 1";

/// Keeps the thread from dropping a publication that the main thread has just replaced.
static UNBLOCKING: Mutex<()> = Mutex::new(());

/// Dropping it ends the thread.
pub(super) struct Watchdog {
    _stop: mpsc::Sender<()>,
}

impl Watchdog {
    pub(super) fn start(config: Config, publication: String) -> Watchdog {
        let (_stop, stopped) = mpsc::channel();
        thread::spawn(move || {
            let mut backoff = Backoff::default();
            while let Err(error) = poll(&config, &publication, &stopped)
                && stopped.try_recv() == Err(TryRecvError::Empty)
            {
                backoff.wait(&error.about("checking the replica identities"));
            }
        });
        Watchdog { _stop }
    }
}

fn poll(config: &Config, publication: &str, stopped: &Receiver<()>) -> Result<()> {
    // The planner overestimates a recursive query, and would scan whole catalogs.
    let mut catalog = connect(
        config,
        &[("enable_hashjoin", "off"), ("enable_mergejoin", "off")],
    )?;
    // Planning takes longer than running.
    catalog.execute(&format!("PREPARE blocked_table AS {BLOCKED_TABLE}"))?;
    let query = format!("EXECUTE blocked_table('{publication}')");
    loop {
        let started = Instant::now();
        let is_blocked = !catalog.query::<1>(&query, &[])?.is_empty();
        let pause = (started.elapsed() * PAUSE_FACTOR).clamp(POLL_INTERVAL, POLL_INTERVAL_MAX);
        if is_blocked {
            unblock_writes(&mut catalog, config, publication)?;
        }
        if stopped.recv_timeout(pause) != Err(RecvTimeoutError::Timeout) {
            return Ok(());
        }
    }
}

/// Drops the publication if it makes writes fail. That changes the mirror's digest, so the mirror
/// copies before it goes on.
pub(super) fn unblock_writes(
    catalog: &mut Connection,
    config: &Config,
    publication: &str,
) -> Result<()> {
    let _guard = UNBLOCKING.lock().expect("no holder panics");
    let Some([table]) = catalog.query(BLOCKED_TABLE, &[publication])?.pop() else {
        return Ok(());
    };
    let statement = format!("DROP PUBLICATION IF EXISTS {publication}");
    // The role may not own the publication. That failure must leave `catalog` usable.
    let dropped = connect(config, &[])?.execute(&statement);
    dropped.map_err(|error| {
        error.about(format!(
            "PostgreSQL refuses updates of {table} until you run {statement}"
        ))
    })?;
    log!(
        "dropped the publication {publication}, because it made PostgreSQL refuse updates of \
         {table}"
    );
    Ok(())
}
