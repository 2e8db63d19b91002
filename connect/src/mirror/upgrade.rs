//! Builds the ownership sets for rows that release 0.2.0 wrote. It kept no record of them, so they are recognized by their contents.

use super::catalog::Table;
use super::key;
use super::row::Operation;
use super::target::Target;
use crate::corewheel::partition;
use crate::corewheel::resp::{Args, Reply};
use crate::error::{Error, Result};

/// Safe to interrupt: the state keys keep their old format until the end.
pub(super) fn run(tables: &[Table], target: &mut Target<'_>) -> Result<()> {
    for table in tables {
        log!("{}: recording the keys that an earlier release wrote", table.name);
        scan(table, target)?;
    }
    target.finish_upgrade()
}

fn scan(table: &Table, target: &mut Target<'_>) -> Result<()> {
    let pattern = key::pattern(&table.prefix);
    // A cursor is valid on one node, and a scan can miss a partition that moves. Either failure repeats the scan. Errors of `adopt`
    // are nested, so that they end the retries.
    target.cluster.clone().retry(|cluster| {
        let epochs = cluster.settled_epochs()?;
        for partitions in cluster.by_group(0..partition::COUNT) {
            let mut cursor = Some("0".to_owned());
            while let Some(from) = cursor {
                let page = cluster.owner(partitions[0])?.call(&Args::of(&["SCAN", &from, "MATCH", &pattern, "COUNT", "1000"]))?;
                if let Err(error) = adopt(table, page.item(1).items(), target) {
                    return Ok(Err(error));
                }
                cursor = Some(page.item(0).text().to_owned()).filter(|next| next != "0");
            }
        }
        if cluster.settled_epochs()? != epochs {
            return Err(Error::Transient("partitions moved during the scan".into()));
        }
        Ok(Ok(()))
    })?
}

fn adopt(table: &Table, keys: &[Reply], target: &mut Target<'_>) -> Result<()> {
    for key in keys {
        if let Some(values) = table.primary_key_of(key.bytes()) {
            target.push(key.bytes().to_vec(), Operation::adopt(table, &values), None)?;
        }
    }
    Ok(())
}
