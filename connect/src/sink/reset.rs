//! `--reset`: starts a read-through sink over, without a moment in which the server lacks it.
//!
//! The server gives the sink a new ID, which discards its backlog. The next start copies the keys
//! that are in memory, as for a new sink.

use super::follow::{create_request, lock_existing, may_have_keys};
use super::table::Table;
use super::{SinkOptions, registry};
use crate::corewheel::cluster::Cluster;
use crate::corewheel::resp::Reply;
use crate::corewheel::scan;
use crate::error::{Error, Result};
use wire::ArgList;

/// How often keys are deleted before the reset gives up on clients that keep writing.
const PASSES_MAX: usize = 5;

pub(super) fn run(
    options: &SinkOptions,
    table: &mut Table<'_>,
    cluster: &mut Cluster,
) -> Result<()> {
    let name = lock_existing(options, table, cluster)?;
    let create = create_request(options, &name);
    let mut reset = create_request(options, &name);
    reset.push("RESET");
    if options.discard_keys {
        // A server that refuses the sink must keep its keys.
        cluster.owner(0)?.call(&create)?;
        // The deletions enter the backlog. No connector may write them, even if this one crashes.
        registry::fence(table)?;
        table.database.execute("COMMIT")?;
        discard_keys(cluster, table.prefix, &reset)?;
        lock_existing(options, table, cluster)?;
    } else if options.takes_over() || !may_have_keys(cluster, table.prefix)? {
        cluster.owner(0)?.call(&reset)?;
    } else {
        return Err(Error::Fatal(format!(
            "the keys in memory could overwrite newer rows of {}; pass --discard-keys to continue \
             from the rows, or --take-over to keep the keys",
            table.name
        )));
    }
    registry::remove(table)?;
    registry::insert(table, &cluster.config.namespace, &name)?;
    table.database.execute("COMMIT")?;
    log!("reset sink {name}; start its connector again");
    Ok(())
}

/// Ends with no key in memory and an empty backlog. Unless the sink is suspended, clients can write
/// between a pass and its reset. The next pass finds such keys.
fn discard_keys(cluster: &mut Cluster, prefix: &str, reset: &ArgList) -> Result<()> {
    for pass in 0..PASSES_MAX {
        let deleted = delete_keys(cluster, prefix)?;
        if pass > 0 && deleted == 0 {
            return Ok(());
        }
        log!("discarded {deleted} keys from memory");
        cluster.owner(0)?.call(reset)?;
    }
    Err(Error::Fatal(format!(
        "clients keep writing the prefix {prefix:?}; stop them, and run this command again"
    )))
}

/// Returns the number of keys that it has found.
fn delete_keys(cluster: &mut Cluster, prefix: &str) -> Result<usize> {
    let epochs = cluster.settled_epochs()?;
    let mut deleter = cluster.clone();
    let mut count = 0;
    scan::keys(cluster, &scan::prefix_pattern(prefix), |keys| {
        count += keys.len();
        let keys = keys.iter().map(Reply::bytes);
        scan::call_for_each(&mut deleter, &["SINK", "DISCARD"], keys).map(drop)
    })?;
    if cluster.settled_epochs()? != epochs {
        return Err(Error::Transient("partitions moved during the scan".into()));
    }
    Ok(count)
}
