//! Keeps a sink from replacing a row with a value that was computed without it.
//!
//! That takes a row whose key is missing from memory: `INCR` then starts from zero, and the sink
//! cannot tell the result from that of a `SET`. So unless it reads through, the sink refuses to go
//! on wherever such rows arise: under eviction, after a flush, and in a table that it did not fill.

use super::follow::may_have_keys;
use super::page::Page;
use super::table::Table;
use super::{SinkOptions, cursor};
use crate::corewheel::cluster::Cluster;
use crate::corewheel::namespace::Settings;
use crate::corewheel::partition;
use crate::error::{Error, Result};

const RISK: &str = "INCR or HSET on a missing key would replace its row with a new value";
const OVERRIDE: &str = "If clients only write whole values, as SET does, pass --allow-overwrite";

/// Fails if the leader of one of these partitions can evict keys.
pub(super) fn check_eviction(
    options: &SinkOptions,
    cluster: &mut Cluster,
    partitions: impl Iterator<Item = usize>,
) -> Result<()> {
    if options.read_through || options.allow_overwrite {
        return Ok(());
    }
    let namespace = cluster.config.namespace.clone();
    match Settings::read(cluster, partitions) {
        Ok(settings) if settings.evicts => Err(Error::Fatal(format!(
            "namespace {namespace} evicts keys, so {RISK}; pass --read-through, or run `NAMESPACE \
             CONFIG {namespace} eviction noeviction` and then `connect load` for the keys that are \
             already evicted. {OVERRIDE}"
        ))),
        Err(Error::Fatal(cause)) => Err(Error::Fatal(format!(
            "cannot read the eviction policy, which needs +info and +namespace|info ({cause}). \
             {OVERRIDE}"
        ))),
        outcome => outcome.map(drop),
    }
}

/// Fails if a new sink's keys could replace rows that the table already has.
pub(super) fn check_new_sink(
    options: &SinkOptions,
    table: &mut Table<'_>,
    cluster: &mut Cluster,
) -> Result<()> {
    if !options.read_through {
        return check_rows(options, table, "the sink is new");
    }
    if options.takes_over() || !table.has_rows()? || !may_have_keys(cluster, table.prefix)? {
        return Ok(());
    }
    Err(Error::Fatal(format!(
        "the keys in memory were written without the rows of {}, and would replace them; delete \
         the keys to continue from the rows, or pass --take-over",
        table.name
    )))
}

/// Fails if the table has rows, whose keys may be missing because of `cause`.
pub(super) fn check_rows(options: &SinkOptions, table: &mut Table<'_>, cause: &str) -> Result<()> {
    if options.may_replace_rows() || !table.has_rows()? {
        return Ok(());
    }
    Err(refusal(table, cause))
}

/// The cursor to read with, given the stored one.
pub(super) fn cursor_to_send(options: &SinkOptions, stored: &[u8]) -> Result<Vec<u8>> {
    let (cursor, stopped) = cursor::split(stored);
    if options.read_through && !stopped.is_empty() {
        return Err(Error::Fatal(
            "the sink has stopped at a flush; pass --reset --discard-keys to continue from the \
             rows, or --reset --take-over to keep the keys"
                .into(),
        ));
    }
    if options.may_replace_rows() || options.delete_on_flush {
        // Their changes since the flush were dropped.
        return Ok(cursor::restart_copies(cursor, &stopped));
    }
    Ok(cursor.into())
}

/// Leaves in `page.flushed` the partitions whose rows are to be deleted. A partition whose rows
/// stay *stops*: the new cursor records it, and its changes are dropped. The others go on, since
/// their changes from before the flush may exist nowhere else.
pub(super) fn handle_flushes(
    options: &SinkOptions,
    table: &mut Table<'_>,
    stored: &[u8],
    page: &mut Page,
) -> Result<()> {
    let (_, mut stopped) = cursor::split(stored);
    if options.delete_on_flush {
        page.flushed.extend(stopped);
        return Ok(());
    }
    let flushed = std::mem::take(&mut page.flushed);
    if options.read_through || options.may_replace_rows() {
        if !flushed.is_empty() {
            log!(
                "warning: the namespace was flushed or swapped, but its rows stay; \
                 --delete-on-flush would have deleted them"
            );
        }
        return Ok(());
    }
    if !flushed.is_empty() && table.has_rows()? {
        stopped.extend(flushed);
    }
    page.changes
        .retain(|key, _| !stopped.contains(&partition::of_key(key)));
    page.rewound
        .retain(|partition| !stopped.contains(partition));
    cursor::append_stopped(&mut page.cursor, &stopped);
    Ok(())
}

/// Call it once the sink has caught up. Fails if a partition has stopped at a flush.
pub(super) fn check_stopped(table: &Table<'_>, stored: &[u8]) -> Result<()> {
    if cursor::split(stored).1.is_empty() {
        return Ok(());
    }
    let cause = "the namespace was flushed or swapped without --delete-on-flush";
    Err(refusal(table, cause))
}

fn refusal(table: &Table<'_>, cause: &str) -> Error {
    Error::Fatal(format!(
        "{cause}, and the rows of {} may lack their keys, so {RISK}; to continue from the rows, \
         run `connect load --replace`. Then, or to let the keys win, start once with --take-over. \
         {OVERRIDE}",
        table.name
    ))
}
