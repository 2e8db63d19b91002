//! `corewheel connect load`: streams the rows and sends one `RESTORE` for each, in pipelined
//! batches.

use super::database::Cell;
use super::retry::retry;
use super::row::StoredRow;
use super::table::Table;
use super::{LoadOptions, PROGRESS_INTERVAL, describe_key, load_check};
use crate::corewheel::cluster::Cluster;
use crate::corewheel::partition;
use crate::corewheel::resp::Reply;
use crate::error::{Error, Result};
use std::collections::BTreeMap;
use std::fmt;
use std::time::Instant;
use wire::{ArgList, Code};

const BATCH_ROWS: usize = 500;
const BATCH_BYTES: usize = 1 << 20;
const REJECTED_ROWS_MAX: u64 = 100;
/// A `DUMP` payload lacks an item's prefix. Unlike `MULTI`, a script stops if the key exists.
const RESTORE_ITEM: &str = "redis.call('RESTORE', KEYS[1], unpack(ARGV, 2)) \
    return redis.call('CACHE.ANNOTATE', KEYS[1], ARGV[1])";

pub(crate) fn run(options: &LoadOptions) -> Result<()> {
    let (location, mut cluster) = options.endpoints.resolve(&options.prefix)?;
    let limit = options.endpoints.retry_limit(false);
    let mut most_rows = 0;
    // A failure of the database restarts the scan. A failure of Corewheel repeats only the
    // unconfirmed keys.
    let counts = retry(limit, |has_progressed| {
        let mut table = Table {
            database: location.open(false)?,
            name: &options.endpoints.table,
            prefix: &options.prefix,
        };
        cluster.attempt(|cluster| load_check::check(&mut table, cluster))?;
        let mut batch = Batch::default();
        let mut counts = Counts::default();
        let mut rows = 0u64;
        let mut reported_at = Instant::now();
        let mut flush = |mut batch: Batch, counts: &mut Counts| {
            retry(limit, |has_progressed| {
                cluster.attempt(|cluster| batch.send(cluster, counts, has_progressed))
            })
        };
        table.scan(&mut |row| {
            rows += 1;
            *has_progressed = rows > most_rows;
            most_rows = rows.max(most_rows);
            match Restore::of_row(row, options.replace) {
                Ok(restore) => batch.push(restore),
                Err(cause) => counts.reject(row[0].unwrap_or_default(), &cause)?,
            }
            if batch.rows >= BATCH_ROWS || batch.bytes >= BATCH_BYTES {
                flush(std::mem::take(&mut batch), &mut counts)?;
            }
            if reported_at.elapsed() >= PROGRESS_INTERVAL {
                log!("loading: {counts}");
                reported_at = Instant::now();
            }
            Ok(())
        })?;
        flush(batch, &mut counts).map(|()| counts)
    })?;
    if counts.rejected > 0 {
        return Err(Error::Fatal(format!("the load is incomplete: {counts}")));
    }
    log!("done: {counts}");
    Ok(())
}

struct Restore {
    key: Vec<u8>,
    expires_at: Option<i64>,
    request: Vec<u8>,
}

impl Restore {
    fn of_row(row: &[Cell<'_>], replace: bool) -> std::result::Result<Restore, String> {
        let row = StoredRow::parse(row)?;
        let mut args = if row.item_prefix.is_empty() {
            let mut restore = ArgList::of(&["RESTORE"]);
            restore.push(row.key);
            restore
        } else {
            let mut script = ArgList::of(&["EVAL", RESTORE_ITEM, "1"]);
            script.push(row.key);
            script.push(row.item_prefix);
            script
        };
        args.push(row.key_expires_at.to_string());
        args.push(row.payload);
        args.push("ABSTTL");
        if replace {
            args.push("REPLACE");
        }
        Ok(Restore {
            key: row.key.into(),
            expires_at: row.expires_at,
            request: args.request(),
        })
    }
}

#[derive(Default)]
struct Batch {
    /// The unconfirmed requests, by partition and row number.
    pending: BTreeMap<(usize, usize), Restore>,
    rows: usize,
    bytes: usize,
}

impl Batch {
    fn push(&mut self, restore: Restore) {
        self.rows += 1;
        self.bytes += restore.request.len();
        self.pending
            .insert((partition::of_key(&restore.key), self.rows), restore);
    }

    fn send(
        &mut self,
        cluster: &mut Cluster,
        counts: &mut Counts,
        has_progressed: &mut bool,
    ) -> Result<()> {
        self.skip_expired(cluster, counts)?;
        let mut result = Ok(());
        for share in cluster.by_group(self.pending.keys().map(|(partition, _)| *partition)) {
            let leader = cluster.owner(share[0])?;
            let ids: Vec<_> = self
                .pending
                .keys()
                .copied()
                .filter(|(partition, _)| share.binary_search(partition).is_ok())
                .collect();
            leader.send(
                &Vec::from_iter(ids.iter().map(|id| &self.pending[id].request[..])).concat(),
            )?;
            for id in ids {
                match leader.receive_unchecked()? {
                    Reply::Error(text) if Code::of(&text) == Code::BusyKey => counts.existing += 1,
                    reply => match leader.check(reply) {
                        Ok(_) => counts.loaded += 1,
                        Err(Error::Fatal(cause)) => {
                            counts.reject(&self.pending[&id].key, &cause)?
                        }
                        Err(error) => {
                            result = Err(error.about(describe_key(&self.pending[&id].key)));
                            continue;
                        }
                    },
                }
                self.pending.remove(&id);
                *has_progressed = true;
            }
        }
        result
    }

    /// The server would not create these keys either, but `REPLACE` would delete existing ones.
    fn skip_expired(&mut self, cluster: &mut Cluster, counts: &mut Counts) -> Result<()> {
        let time = cluster.owner(0)?.call(&ArgList::of(&["TIME"]))?;
        let [Ok(seconds), Ok(micros)] =
            [0, 1].map(|index| time.item(index).text().parse::<u32>().map(i64::from))
        else {
            return Err(Error::Fatal("the reply to TIME is malformed".into()));
        };
        let before = self.pending.len();
        self.pending.retain(|_, restore| {
            restore
                .expires_at
                .is_none_or(|at| at > seconds * 1000 + micros / 1000)
        });
        counts.expired += (before - self.pending.len()) as u64;
        Ok(())
    }
}

#[derive(Default)]
struct Counts {
    loaded: u64,
    existing: u64,
    expired: u64,
    rejected: u64,
}

impl Counts {
    fn reject(&mut self, key: &[u8], cause: &str) -> Result<()> {
        log!("cannot load {}: {cause}", describe_key(key));
        self.rejected += 1;
        if self.rejected < REJECTED_ROWS_MAX {
            Ok(())
        } else {
            Err(Error::Fatal(format!(
                "stopped after too many errors: {self}"
            )))
        }
    }
}

impl fmt::Display for Counts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Counts {
            loaded,
            existing,
            expired,
            rejected,
        } = self;
        write!(
            f,
            "{loaded} keys loaded, {existing} already existed, {expired} expired, {rejected} \
             rejected"
        )
    }
}
