//! Repairs a table that has lost commits, as in a restore or an asynchronous failover.
//!
//! The server has discarded those changes, and copies their partitions again. A copy brings no
//! deletion, so the rows whose keys are missing are deleted here. The others stay readable.

use super::table::Table;
use super::{SinkOptions, overwrite};
use crate::corewheel::cluster::Cluster;
use crate::corewheel::{partition, scan};
use crate::error::{Error, Result};
use std::collections::BTreeSet;

/// Call it in the transaction that starts the new copy of these partitions, which are from one
/// group. A key that is written after its check has a change, which writes its row again.
pub(super) fn delete_rows_without_key(
    options: &SinkOptions,
    table: &mut Table<'_>,
    cluster: &mut Cluster,
    partitions: &BTreeSet<usize>,
) -> Result<()> {
    let cause = format!("{} has lost commits", table.name);
    if options.allow_overwrite && !options.takes_over() {
        return Err(Error::Fatal(format!(
            "{cause}, and with --allow-overwrite, the row of a deleted key looks like that of an \
             evicted one; recover those commits, or start once with --take-over to keep such rows"
        )));
    }
    log!(
        "warning: {cause}; copying {} partitions again",
        partitions.len()
    );
    if options.allow_overwrite {
        return Ok(());
    }
    overwrite::check_eviction(options, cluster, partitions.iter().copied())?;
    table.delete_chosen(table.prefix.as_bytes(), &mut |keys| {
        keys.retain(|key| partitions.contains(&partition::of_key(key)));
        let replies = scan::call_for_each(cluster, &["EXISTS"], keys.iter().map(Vec::as_slice))?;
        let mut replies = replies.iter();
        keys.retain(|_| replies.next().is_some_and(|count| count.text() == "0"));
        Ok(())
    })
}
