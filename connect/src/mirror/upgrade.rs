//! Builds the ownership sets for rows that release 0.2.0 wrote. It kept no record of them, so they
//! are recognized by their contents.

use super::catalog::Table;
use super::row::Operation;
use super::target::Target;
use crate::corewheel::resp::Reply;
use crate::corewheel::scan;
use crate::error::{Error, Result};

/// Safe to interrupt: the state keys keep their old format until the end.
pub(super) fn run(tables: &[Table], target: &mut Target<'_>) -> Result<()> {
    for table in tables {
        log!(
            "{}: recording the keys that an earlier release wrote",
            table.name
        );
        adopt_rows(table, target)?;
    }
    target.finish_upgrade()
}

fn adopt_rows(table: &Table, target: &mut Target<'_>) -> Result<()> {
    let pattern = scan::prefix_pattern(&table.prefix, 0);
    target.cluster.clone().retry(|cluster| {
        let epochs = cluster.settled_epochs()?;
        scan::keys(cluster, &pattern, |keys| adopt(table, keys, target))?;
        if cluster.settled_epochs()? != epochs {
            return Err(Error::Transient("partitions moved during the scan".into()));
        }
        Ok(())
    })
}

fn adopt(table: &Table, keys: &[Reply], target: &mut Target<'_>) -> Result<()> {
    for key in keys {
        if let Some(values) = table.primary_key_of(key.bytes()) {
            target.push(key.bytes().to_vec(), Operation::adopt(table, &values), None)?;
        }
    }
    Ok(())
}
